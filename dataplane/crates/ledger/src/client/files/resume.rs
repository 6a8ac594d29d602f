//! Continues a directory of ledgers: after the last ledger in it, and only with ledgers of the same history.
//!
//! The headers of real ledgers show their history. Generated ledgers must be of the same run, which a file in the directory names.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{self, Durability};

use super::DumpError;
use crate::client::files;
use crate::client::query::Range;
use crate::meta_stream::PREFIX_BYTES;
use crate::meta_stream::chain::{Link, Suspect};
use crate::meta_stream::copies::{self, Copies};

/// The file that names the run. It has one line, which is empty if the server names no run.
pub const RUN_FILE: &str = ".sluice-run";

/// How to continue a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resume {
    directory: PathBuf,
    /// The ledger in the directory that is nearest to the missing ones.
    nearest: Option<u32>,
    /// The missing ledgers; `None` if the directory has all of them.
    pub range: Option<Range>,
    /// The last ledger in the directory before this range.
    pub held: Option<u32>,
    /// The run of the ledgers in the directory, if the directory names it. The inner value is `None` if their server named none.
    pub run: Option<Option<String>>,
    /// The last ledger in the directory, to request again and compare. A crash or a full disk may have cut its file.
    pub compare: Option<u32>,
}

impl Resume {
    /// Reads a directory, which need not exist, to continue it with `range`.
    ///
    /// # Errors
    /// An error of the directory.
    pub fn plan(directory: &Path, range: Range) -> Result<Resume, DumpError> {
        let failed = |source| DumpError::Io { path: directory.into(), source };
        let spans = match files::spans(directory) {
            Ok(spans) => spans,
            Err(DumpError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        let run = match fs::read_to_string(directory.join(RUN_FILE)) {
            Ok(line) => Some(Some(line.trim().to_string()).filter(|run| !run.is_empty())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(error)),
        };
        let start = range.start();
        let held =
            spans.iter().rfind(|&&(first, last)| start == 0 || (first..=last).contains(&start)).map(|span| span.1);
        let below = spans.iter().map(|span| span.1).rfind(|&last| last < start);
        let nearest = held.or(below).or(spans.first().map(|span| span.0));
        let mut resume = Resume { directory: directory.into(), nearest, range: Some(range), held, run, compare: None };
        if spans.is_empty() {
            // The ledgers were deleted, so their run does not matter.
            resume.run = None;
        }
        if let Some(held) = held {
            resume.compare = Some(held);
            resume.range = held.checked_add(1).and_then(|next| Range::new(next, range.end()).ok());
        }
        Ok(resume)
    }

    /// A real ledger in the directory that the missing ones must fit: the nearest, or the one before it if its header is cut.
    pub fn anchor(&self) -> Option<Link> {
        let nearest = self.nearest?;
        let is_short = || files::length(&self.directory, nearest).is_ok_and(|bytes| bytes < PREFIX_BYTES as u64);
        self.link(nearest).or_else(|| self.link(nearest - 1).filter(|_| is_short()))
    }

    /// The link of a ledger in the directory, if it is there and real.
    fn link(&self, sequence: u32) -> Option<Link> {
        let mut header = Vec::new();
        let file = fs::File::open(self.directory.join(files::file_name(sequence))).ok()?;
        file.take(PREFIX_BYTES as u64).read_to_end(&mut header).ok()?;
        Link::of(sequence, &header)
    }

    /// Whether the directory has a complete copy of a ledger that [`Resume::admit`] has accepted.
    pub fn has(&self, sequence: u32, bytes: &[u8]) -> bool {
        files::read(&self.directory, sequence).is_ok_and(|held| !is_incomplete(sequence, &held, bytes))
    }

    /// Compares a ledger of the server with the one in the directory. Two nodes write other bytes for a ledger, so its header decides.
    ///
    /// # Errors
    /// A text for the user: they differ, or the file cannot be read.
    pub fn judge(&self, sequence: u32, bytes: &[u8]) -> Result<(), String> {
        let held = files::read(&self.directory, sequence).map_err(|error| error.to_string())?;
        if bytes.starts_with(&held) {
            return Ok(());
        }
        match copies::compare(sequence, &held, bytes) {
            Copies::Same | Copies::HeldIsDamaged => {
                #[cfg(feature = "ledger")]
                {
                    static POORER: copies::PoorerCopy = copies::PoorerCopy::new();
                    POORER.stays(
                        &self.directory.to_string_lossy(),
                        sequence,
                        &held,
                        bytes,
                        "delete its file to fetch it again",
                    );
                }
                Ok(())
            }
            Copies::Other(Some(other)) => {
                let why = other.to_string();
                Err(self.wrong_file(&why, other.suspect(sequence)).unwrap_or_else(|| self.refusal(&why)))
            }
            Copies::Other(None) => Err(self.refusal(&format!("the server has another ledger {sequence}"))),
        }
    }

    /// If the file of the last ledger is incomplete, continues with that ledger. Returns whether it is.
    pub fn repair(&mut self, sequence: u32, bytes: &[u8], end: Option<u32>) -> bool {
        let cut = files::read(&self.directory, sequence).is_ok_and(|held| is_incomplete(sequence, &held, bytes));
        if cut {
            self.range = Range::new(sequence, end).ok();
        }
        cut
    }

    /// Checks that a ledger can be written: an existing file of it must be the same ledger, and the next file must follow it.
    ///
    /// # Errors
    /// As [`Resume::judge`].
    pub fn admit(&self, sequence: u32, bytes: &[u8]) -> Result<(), String> {
        if let Some(next) = sequence.checked_add(1).and_then(|next| self.link(next))
            && let Some(link) = Link::of(sequence, bytes)
        {
            link.after(&next).map_err(|other| self.refusal(&other.to_string()))?;
        }
        match self.directory.join(files::file_name(sequence)).exists() {
            true => self.judge(sequence, bytes),
            false => Ok(()),
        }
    }

    /// The message for ledgers that do not belong to those in the directory.
    pub fn refusal(&self, why: &str) -> String {
        let directory = self.directory.display();
        format!("{directory} has ledgers of another network or run: {why}; nothing was written, give another directory")
    }

    /// The message for a file that may be the only wrong one. `None` if the next file confirms it.
    pub fn wrong_file(&self, why: &str, suspect: Option<Suspect>) -> Option<String> {
        let suspect = suspect.filter(|suspect| self.link(suspect.sequence.saturating_add(1)).is_none())?;
        let file = self.directory.join(files::file_name(suspect.sequence));
        Some(format!(
            "{why}; {suspect}: move {} away, and follow again with --start {}",
            file.display(),
            suspect.sequence
        ))
    }

    /// The message for missing ledgers that the server has deleted.
    pub fn missing(&self, requested: u32, oldest: u32) -> String {
        let (directory, held, last) = (self.directory.display(), self.held.unwrap_or(0), oldest - 1);
        format!(
            "{directory} has ledgers up to {held}, but the server's oldest is {oldest}: {requested} to {last} are missing. Get them from \
             another server or a data lake, or continue without them: --start {oldest}"
        )
    }

    /// Writes the run of the ledgers into the directory, if it is not there yet.
    ///
    /// # Errors
    /// An error of the file.
    pub fn keep_run(&mut self, run: Option<&str>) -> Result<(), DumpError> {
        if self.run.as_ref().is_some_and(|kept| kept.as_deref() == run) {
            return Ok(());
        }
        let path = self.directory.join(RUN_FILE);
        let line = format!("{}\n", run.unwrap_or(""));
        let written = durable::write(&path, ".tmp", line.as_bytes(), Durability::Data);
        written.map_err(|source| DumpError::Io { path, source })?;
        self.run = Some(run.map(String::from));
        Ok(())
    }
}

/// Whether `held` is only the beginning of a ledger. `bytes` is the complete ledger, perhaps from another node.
fn is_incomplete(sequence: u32, held: &[u8], bytes: &[u8]) -> bool {
    if bytes.starts_with(held) {
        return held.len() < bytes.len();
    }
    matches!(copies::compare(sequence, held, bytes), Copies::HeldIsDamaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::files::DumpWriter;

    fn range(start: u32, end: Option<u32>) -> Range {
        Range::new(start, end).expect("a range")
    }

    #[test]
    fn a_directory_is_continued_after_its_last_ledger() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("dump");
        let plan = |start, end| Resume::plan(&path, range(start, end)).expect("a plan");
        assert_eq!(plan(0, None).range, Some(range(0, None)), "nothing is there yet");
        let writer = DumpWriter::open(&path).expect("made");
        for sequence in [5, 6, 9, 10, 11] {
            writer.put(sequence, &sequence.to_be_bytes()).expect("written");
        }
        let mut older = plan(0, None);
        assert_eq!((older.range, older.held, older.compare), (Some(range(12, None)), Some(11), Some(11)));
        assert_eq!(older.judge(11, &11_u32.to_be_bytes()), Ok(()));
        assert!(older.judge(11, b"x").expect_err("another").contains("another network or run"));
        older.keep_run(Some("a; net=1")).expect("written");
        for (start, end, wanted, held) in [
            (0, None, Some(range(12, None)), Some(11)),
            (9, None, Some(range(12, None)), Some(11)),
            (5, Some(8), Some(range(7, Some(8))), Some(6)),
            (5, Some(6), None, Some(6)),
            (0, Some(11), None, Some(11)),
            (7, None, Some(range(7, None)), None),
            (100, None, Some(range(100, None)), None),
        ] {
            let plan = plan(start, end);
            assert_eq!((plan.range, plan.held, plan.compare), (wanted, held, held), "{start} {end:?}");
            assert_eq!(plan.run, Some(Some("a; net=1".into())));
        }
        older.keep_run(None).expect("written");
        assert_eq!(plan(0, None).run, Some(None));
    }

    #[test]
    fn an_incomplete_last_ledger_is_fetched_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let writer = DumpWriter::open(directory.path()).expect("made");
        writer.put(14, b"whole").expect("written");
        for part in [&b""[..], b"who", b"whole"] {
            writer.put(15, part).expect("written");
            let mut plan = Resume::plan(directory.path(), range(0, None)).expect("a plan");
            assert_eq!((plan.compare, plan.range), (Some(15), Some(range(16, None))));
            assert_eq!(plan.judge(15, b"whole"), Ok(()));
            let cut = part.len() < 5;
            assert_eq!(plan.repair(15, b"whole", None), cut);
            assert_eq!(plan.range, Some(range(if cut { 15 } else { 16 }, None)));
            assert_eq!(plan.admit(15, b"whole"), Ok(()));
        }
    }
}
