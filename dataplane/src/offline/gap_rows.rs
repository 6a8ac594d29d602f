//! The lists of gaps of `feed gaps` and `feed arbitrate`: as text, and with `--csv` as one row for each gap.

use std::io::{self, BufWriter, StdoutLock, Write};

use sluice_base::units::counted;
use sluice_feed::intervals::Range;

use super::Failure;
use super::shown::time_text;

/// Most gap ranges of a stream in memory, 16 bytes each. A day with a bad connection has fewer. The numbers of gaps and of missing messages
/// are exact in any case.
pub(crate) const RANGES_MAX: usize = 1 << 22;
/// Most gap ranges of a stream in the text.
const RANGES_SHOWN: usize = 5;
/// The side of a gap that no side could fill.
pub const ALL: &str = "all";

/// The columns that all gaps of one list have in common.
pub struct Source<'a> {
    pub group: &'a str,
    pub side: &'a str,
    pub stream: &'a str,
    pub run: usize,
}

/// The rows on standard output.
pub struct GapRows {
    out: BufWriter<StdoutLock<'static>>,
    /// The first and the last selected time, UTC ns. A gap that is known to lie outside gets no row.
    pub selected_ns: Option<(i64, i64)>,
}

impl GapRows {
    /// Writes the header, and then the rows of `write`.
    pub fn print(write: impl FnOnce(&mut GapRows) -> io::Result<()>) -> Result<(), Failure> {
        let mut rows = GapRows { out: BufWriter::new(io::stdout().lock()), selected_ns: None };
        let written = writeln!(rows.out, "group,side,first,last,count,time_before,time_after,stream,run");
        match written.and_then(|()| write(&mut rows)).and_then(|()| rows.out.flush()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(Failure::host(format!("standard output: {error}")))
            }
            _ => Ok(()),
        }
    }

    pub fn row(&mut self, source: &Source<'_>, gap: Range, times: [Option<i64>; 2]) -> io::Result<()> {
        if let Some((from_ns, to_ns)) = self.selected_ns
            && (times[0].is_some_and(|before| before > to_ns) || times[1].is_some_and(|after| after < from_ns))
        {
            return Ok(());
        }

        let ([before, after], count) = (times.map(|time| time.map(time_text).unwrap_or_default()), gap.count());
        let (Source { group, side, stream, run }, Range { first, last }) = (source, gap);
        writeln!(self.out, "{},{side},{first},{last},{count},{before},{after},{},{run}", text(group), text(stream))
    }
}

/// A field of text (RFC 4180). A spreadsheet must not take it for a formula.
fn text(field: &str) -> String {
    let guard = if field.starts_with(['=', '+', '-', '@']) { "'" } else { "" };
    match field.contains([',', '"', '\n', '\r']) {
        true => format!("\"{guard}{}\"", field.replace('"', "\"\"")),
        false => format!("{guard}{field}"),
    }
}

/// The first of `count` gaps, and where to find the others. `truncated`: `gaps` has only the last ones.
pub fn ranges(gaps: &[Range], count: u64, truncated: bool) -> String {
    let range = |range: &Range| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}–{}", range.first, range.last),
    };
    let listed: Vec<String> = gaps.iter().take(RANGES_SHOWN).map(range).collect();
    let (listed, more) = (listed.join(", "), count - listed.len() as u64);
    match (more, truncated) {
        (0, _) => listed,
        (_, false) => format!("{listed} and {} (--json lists all)", counted(more, "more range")),
        (_, true) => format!("{listed} and {} (--json lists the last {})", counted(more, "more range"), gaps.len()),
    }
}
