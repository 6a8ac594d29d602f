//! `sluice store query`: prints records by stream and sequence range, or by time range.

use std::io::Write;
use std::path::PathBuf;

use sluice_base::sys::clock;
use sluice_base::units::counted;
use sluice_history::tables::absent::Reading;
use sluice_history::tables::formats::output::TableFormat;
use sluice_history::tables::{Schemas, StoreDecoder, TableAnswer};
use sluice_runtime::values::path_argument;
use sluice_store::FoundRecord;
use sluice_store::export::csv;

use super::jsonl::{Lines, Numbers};
use super::messages::{Messages, Stopped, add_fields, judge_symbols, write_table};
use super::select::{Records, refused};
use super::source::{Asked, Decoding, Definitions, Source};
use super::{Interrupt, empty, failure, has_sound_files, judge, print_damage};
use crate::appliance::output;
use crate::cli::{Exit, Failure, Outcome};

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
    /// A store's directory, one .tri file, a capture, a folder of captures, or a day file of Nasdaq's ITCH.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    /// Which records to print.
    #[command(flatten)]
    pub records: Records,
    #[command(flatten)]
    pub(crate) messages: Messages,
    #[command(flatten)]
    pub(crate) decoding: Decoding,
    #[command(flatten)]
    pub(crate) definitions: Definitions,
    /// The format of the records.
    #[arg(long, value_enum, default_value = "csv", default_value_if("json", "true", "jsonl"))]
    pub format: Format,
    /// Print one JSON object in each line, as --format jsonl does.
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Format of 64-bit integers, such as capture_ns, in JSON.
    #[arg(long, value_enum, default_value = "plain")]
    pub numbers: Numbers,
    /// With --json: add the decoded messages of each record, under the key `messages`.
    #[arg(long, conflicts_with = "table")]
    pub(crate) fields: bool,
    /// Add the header of the packet that brought each message, in hexadecimal, as `header`.
    ///
    /// It is empty, or null, for other records and for messages that an earlier release has stored.
    #[arg(long, conflicts_with = "table")]
    pub(crate) header: bool,
    /// Stop after this many records, or rows of a table.
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Print on standard error how long the query took, and how much it has read.
    #[arg(long)]
    pub stats: bool,
    /// Exit with code 0 even if selected records are missing or damaged.
    #[arg(long)]
    pub(crate) partial: bool,
}

pub fn run(args: Args) -> Outcome {
    if args.fields && args.format != Format::Jsonl {
        return Err(Failure::usage("--fields needs --format jsonl; for columns in CSV, give --table"));
    }
    args.definitions.check(&args.messages)?;
    let schemas = args.definitions.added_to(args.decoding.schemas()?)?;
    let asked = Asked {
        messages: &args.messages,
        records: &args.records,
        schemas: &schemas,
        limit: args.limit,
        has_rows: args.format != Format::Hex,
        prints_rows: true,
    };
    let source = match Source::open(&args.path, &args.decoding, &asked)? {
        Ok(source) => source,
        Err(exit) => return Ok(exit),
    };
    let opened_at = clock::monotonic_ns();
    let table = source.table(&asked).map_err(refused)?;
    let outcome = match table {
        Some(table) => print_table(&args, &source, table, opened_at),
        None => print_records(&args, &source, &schemas, opened_at),
    };
    source.judge(outcome, args.partial)
}

fn print_table(args: &Args, source: &Source, mut table: TableAnswer, opened_at: i64) -> Outcome {
    table.source().readers().for_each(super::say_left_out);
    table.limit(args.limit);
    let format = match args.format {
        Format::Jsonl => TableFormat::Jsonl { as_text: args.numbers == Numbers::Text },
        _ => TableFormat::Csv,
    };
    let (interrupt, mut damage) = (Interrupt::watch()?, Vec::new());
    let written = write_table(&mut table, format, std::io::stdout(), |_, found| {
        damage.extend(found.map(|found| source.shown(found)));
        if interrupt.came() { Err(()) } else { Ok(()) }
    });
    let rows = match written {
        Ok(rows) => Some(rows),
        Err(Stopped::Store(error)) => return Err(failure(error)),
        Err(Stopped::Output(error)) => output::written(Err(error)).map(|_| None)?,
        Err(Stopped::Caller(())) => return Err(Failure { message: "interrupted".into(), exit: Exit::Damage }),
    };
    if rows.is_none() && damage.is_empty() {
        damage.extend(source.unread_damage()?);
    }
    if args.stats {
        let (micros, cost) = ((clock::monotonic_ns() - opened_at) as f64 / 1000.0, table.source().cost());
        let (rows, records) = (counted(rows.unwrap_or(0), "row"), counted(table.records(), "record"));
        eprintln!("{rows} of {records} in {micros:.1} us; {} read", counted(cost.bytes, "byte"));
    }
    super::warn(&table.schema_warnings(true));
    if rows == Some(0) && args.limit != Some(0) && has_sound_files(&damage) {
        let has_records = table.records() > 0;
        let nothing = args.messages.nothing_in(&args.records, table.source(), has_records);
        return Err(empty(nothing, table.source(), args.partial));
    }
    let exit = judge(table.source(), &damage, args.partial, true);
    if rows.is_some() && args.limit != Some(0) {
        judge_symbols(table.absent_symbols())?;
    }
    Ok(exit)
}

fn print_records(args: &Args, source: &Source, schemas: &Schemas, opened_at: i64) -> Outcome {
    let mut answer = args.records.open(&source.path, &source.notes).map_err(refused)?;
    let mut kept = args.messages.filter(&answer, schemas).map_err(refused)?;
    let mut decoder = args.fields.then(|| StoreDecoder::new(&answer, schemas));
    let mut has_others = false;
    answer.readers().for_each(super::say_left_out);
    let mut damage = Vec::new();
    let (mut out, mut lines) = (std::io::stdout().lock(), Lines::new(args.numbers));
    let mut rows = Vec::with_capacity(2 * OUTPUT_BYTES);
    if args.format == Format::Csv {
        rows.extend_from_slice(csv::head().as_bytes());
        if args.header {
            rows.pop();
            rows.extend_from_slice(b",header\n");
        }
    }
    let keys: Vec<String> = answer.streams().iter().map(|stream| stream.key.clone()).collect();
    let begun_at = clock::monotonic_ns();
    let (mut records, mut first_at) = (0, None);
    let is_plain_csv = args.format == Format::Csv && !args.header && !args.fields;
    let takes_batches = is_plain_csv && kept.is_all();
    let interrupt = Interrupt::watch()?;
    while args.limit.is_none_or(|limit| records < limit) && !interrupt.came() {
        // The rows before an error are written too.
        let step = answer.next_batch(args.limit.map_or(usize::MAX, |limit| (limit - records) as usize));
        match step.inspect_err(|_| drop(out.write_all(&rows))).map_err(failure)? {
            None => break,
            Some(Err(found)) => damage.push(source.shown(*found)),
            Some(Ok(batch)) if takes_batches => {
                first_at.get_or_insert_with(clock::monotonic_ns);
                csv::rows(&mut rows, &keys, &batch);
                records += batch.records.len() as u64;
            }
            Some(Ok(mut batch)) => {
                for record in batch.records {
                    let found = batch.found(record);
                    if !kept.keeps(&found).map_err(failure)? {
                        has_others = true;
                        continue;
                    }

                    first_at.get_or_insert_with(clock::monotonic_ns);
                    let key = &keys[found.stream];
                    match args.format {
                        Format::Csv => csv::row(&mut rows, key, &found),
                        Format::Jsonl => lines.push(&mut rows, key, &found),
                        Format::Hex => hex_dump(&mut rows, key, &found),
                    }
                    if args.header {
                        add_header(&mut rows, args.format, batch.envelope(record).map(|envelope| envelope.head));
                    }
                    if let Some(decoder) = &mut decoder {
                        add_fields(&mut rows, decoder, &found, args.numbers == Numbers::Text).map_err(refused)?;
                    }
                    records += 1;
                }
            }
        }
        if rows.len() >= OUTPUT_BYTES && !write(&mut out, &mut rows)? {
            damage.extend(source.unread_damage()?);
            return Ok(judge(&answer, &damage, args.partial, true));
        }
    }
    super::warn(&kept.warnings());
    damage.extend(kept.doubts().map(|doubt| source.shown(doubt)));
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
    if records == 0 && args.limit != Some(0) && has_sound_files(&damage) && !interrupt.came() {
        print_damage(answer.harmless(), true);
        return Err(empty(args.messages.nothing_in(&args.records, &answer, has_others), &answer, args.partial));
    }
    let exit = judge(&answer, &damage, args.partial, true);
    if interrupt.came() {
        return Err(Failure {
            message: format!("interrupted after {}", counted(records, "record")),
            exit: Exit::Damage,
        });
    }
    if args.limit != Some(0) {
        judge_symbols(kept.absent_symbols(Reading::of(args.limit != Some(records), !damage.is_empty())))?;
    }
    Ok(exit)
}

/// Adds the header of a packet to the row at the end of `out`.
fn add_header(out: &mut Vec<u8>, format: Format, head: Option<&[u8]>) {
    let (end, before, after) = match (format, head) {
        (Format::Csv, _) => ("\n", ",", "\n"),
        (Format::Jsonl, Some(_)) => ("}\n", ",\"header\":\"", "\"}\n"),
        (Format::Jsonl, None) => ("}\n", ",\"header\":null", "}\n"),
        (Format::Hex, Some(_)) => ("", "  header ", "\n"),
        (Format::Hex, None) => return,
    };
    out.truncate(out.len() - end.len());
    out.extend_from_slice(before.as_bytes());
    csv::hex(out, head.unwrap_or_default());
    out.extend_from_slice(after.as_bytes());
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
