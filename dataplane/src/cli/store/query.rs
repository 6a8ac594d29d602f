//! `sluice store query`: prints records by stream and sequence range, or by time range.

use std::io::Write;
use std::path::PathBuf;

use super::jsonl::{Lines, Numbers};
use super::select::{Records, refused};
use super::{Interrupt, failure, judge};
use crate::appliance::output;
use crate::cli::{Exit, Failure, Outcome};
use crate::store::export::csv;
use crate::store::{FoundRecord, QueryResult};
use crate::sys::clock;
use crate::units::counted;
use crate::values::path_argument;

/// Rows are written in pieces of about this size, which is that of a pipe.
const OUTPUT_BYTES: usize = 64 << 10;

/// The format of the records.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// One CSV row for each record, with a header line.
    Csv,
    /// One JSON object in each line.
    Jsonl,
    /// A line with the header of the record, then its body as a hex dump.
    Hex,
}

/// Arguments of `sluice store query`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    /// Which records to print.
    #[command(flatten)]
    pub records: Records,
    /// The format of the records.
    #[arg(long, value_enum, default_value = "csv")]
    pub format: Format,
    /// Format of 64-bit integers, such as capture_ns, in jsonl.
    #[arg(long, value_enum, default_value = "plain")]
    pub numbers: Numbers,
    /// Stop after this many records.
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Print on standard error how long the query took, and how much it has read.
    #[arg(long)]
    pub stats: bool,
    /// Accept what there is: end with 0 although selected records are missing or damaged.
    #[arg(long)]
    pub(crate) partial: bool,
}

pub fn run(args: Args) -> Outcome {
    let opened_at = clock::monotonic_ns();
    let mut answer = args.records.open(&args.path).map_err(refused)?;
    answer.readers().for_each(super::say_left_out);
    let mut damage = Vec::new();
    let (mut out, mut lines) = (std::io::stdout().lock(), Lines::new(args.numbers));
    let mut rows = Vec::with_capacity(2 * OUTPUT_BYTES);
    if args.format == Format::Csv {
        rows.extend_from_slice(csv::head().as_bytes());
    }
    let keys: Vec<String> = answer.streams().iter().map(|stream| stream.key.clone()).collect();
    let begun_at = clock::monotonic_ns();
    let (mut records, mut first_at) = (0, None);
    let interrupt = Interrupt::watch()?;
    while args.limit.is_none_or(|limit| records < limit) && !interrupt.came() {
        // The rows before an error are written too.
        let Some(step) = answer.step().map_err(failure).inspect_err(|_| drop(out.write_all(&rows)))? else { break };
        match step {
            QueryResult::Record(found) => {
                first_at.get_or_insert_with(clock::monotonic_ns);
                let key = &keys[found.stream];
                match args.format {
                    Format::Csv => csv::row(&mut rows, key, &found),
                    Format::Jsonl => lines.push(&mut rows, key, &found),
                    Format::Hex => hex_dump(&mut rows, key, &found),
                }
                records += 1;
            }
            QueryResult::Damage(found) => damage.push(*found),
        }
        if rows.len() >= OUTPUT_BYTES && !write(&mut out, &mut rows)? {
            return Ok(judge(&answer, &damage, args.partial, true));
        }
    }
    let (ended_at, cost) = (clock::monotonic_ns(), answer.cost());
    if !write(&mut out, &mut rows)? || !output::written(out.flush())? {
        return Ok(judge(&answer, &damage, args.partial, true));
    }
    if args.stats {
        let micros = |from: i64, to: i64| (to - from) as f64 / 1000.0;
        eprintln!(
            "opened in {:.1} us; first record after {:.1} us; {} in {:.1} us; {}, {}, {} read",
            micros(opened_at, begun_at),
            micros(begun_at, first_at.unwrap_or(ended_at)),
            counted(records, "record"),
            micros(begun_at, ended_at),
            counted(cost.blocks, "block"),
            counted(cost.chunks, "chunk"),
            counted(cost.bytes, "byte")
        );
    }
    let exit = judge(&answer, &damage, args.partial, true);
    if interrupt.came() {
        return Err(Failure {
            message: format!("interrupted after {}", counted(records, "record")),
            exit: Exit::Damage,
        });
    }
    if records == 0 && args.limit != Some(0) && damage.is_empty() {
        return Err(args.records.nothing_in(&answer));
    }
    Ok(exit)
}

/// Writes and empties the rows. Returns false if the reader has closed the pipe (`| head`).
fn write(out: &mut impl Write, rows: &mut Vec<u8>) -> Result<bool, Failure> {
    let result = out.write_all(rows);
    rows.clear();
    output::written(result)
}

fn hex_dump(out: &mut Vec<u8>, key: &str, found: &FoundRecord<'_>) {
    let header = &found.header;
    let time = super::time_text(header.capture_ns);
    let head = format!(
        "{key} {} {} side {} {time} {}\n",
        header.kind.name(),
        header.sequence,
        header.side,
        counted(found.body.len() as u64, "byte")
    );
    out.extend_from_slice(head.as_bytes());
    for (row, bytes) in found.body.chunks(16).enumerate() {
        out.extend_from_slice(format!("  {:04x} ", row * 16).as_bytes());
        for byte in bytes {
            out.push(b' ');
            csv::hex(out, &[*byte]);
        }
        let text = bytes.iter().map(|&byte| if (0x20..0x7f).contains(&byte) { char::from(byte) } else { '.' });
        let padding = " ".repeat(3 * (16 - bytes.len()) + 2);
        out.extend_from_slice(format!("{padding}{}\n", text.collect::<String>()).as_bytes());
    }
}
