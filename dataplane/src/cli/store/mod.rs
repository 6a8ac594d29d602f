//! `sluice store`: show, search, verify, export and prune a store, and write its tables.
//!
//! Never does: more than parse, call and print.

use std::path::PathBuf;

use serde_json::json;
use sluice_base::units::counted;
use sluice_store::segments::scan::{Damage, LostSequences};
use sluice_store::{Answer, MissingSegments, Reader, SegmentCopy, has_parts};

use self::interrupt::Interrupt;
use super::{Exit, Failure, Outcome};
use crate::offline::path_kind::{Kind, refuse_others};
use crate::offline::shown::{failure, time_text};

mod coverage;
mod damaged_segments;
pub mod export;
pub mod info;
pub(super) mod interrupt;
pub mod jsonl;
mod messages;
pub mod prune;
pub mod query;
mod repair;
mod restore;
pub mod select;
pub mod serve;
mod source;
mod tables;
mod totals;
pub mod verify;

const INCOMPLETE: &str = "the answer is incomplete; --partial accepts this";

/// The verbs of `sluice store`.
#[derive(clap::Subcommand, Debug)]
pub enum Command {
    /// Show the segments, streams, sequence numbers and times of a store.
    Info(info::Args),
    /// The long form of `sluice DIR`: check whether a store is complete, and say why any messages are missing.
    Coverage(coverage::Args),
    /// Print the trades, the book, other decoded messages or the records of a store or a capture.
    Query(query::Args),
    /// Check every checksum of a store, and the order of its records.
    Verify(verify::Args),
    /// Add the messages that a store lacks, from another host, a store or a capture. Or rebuild its manifest.
    Repair(repair::Args),
    /// Copy a time range from an archive into a local store.
    Restore(restore::Args),
    /// Write a store as pcapng, pcap, CSV, Parquet or Arrow.
    Export(export::Args),
    /// Write a Parquet table for each message type, to a directory or a bucket.
    Tables(tables::Args),
    /// Print the SQL that declares the output of `store tables` in DuckDB, ClickHouse, Spark or Trino.
    Sql(tables::SqlArgs),
    /// Delete the oldest segments until the store is within the limits.
    Prune(prune::Args),
    /// Answer queries and exports over HTTP.
    Serve(serve::Args),
}

pub fn run(command: Command) -> Outcome {
    let (path, takes_capture) = match &command {
        Command::Info(args) => (&args.path, false),
        Command::Coverage(args) => (&args.path, false),
        Command::Repair(args) => (&args.path, false),
        Command::Restore(args) => return restore::run(args),
        Command::Query(args) => (&args.path, true),
        Command::Verify(args) => (&args.path, false),
        Command::Export(args) => (&args.path, true),
        Command::Tables(args) => (&args.path, true),
        Command::Sql(args) => return tables::print_sql(args),
        Command::Prune(args) => (&args.path, false),
        Command::Serve(args) => (&args.path, false),
    };
    // The command itself decides whether another directory is an empty store.
    if !has_parts(path) {
        let right = [Kind::Store, Kind::Directory, Kind::Capture, Kind::DayFile];
        refuse_others(path, "a store", if takes_capture { &right[..] } else { &right[..2] })?;
    }
    match command {
        Command::Info(args) => info::run(args),
        Command::Coverage(args) => coverage::run(&args),
        Command::Repair(args) => repair::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Query(args) => query::run(args),
        Command::Verify(args) => verify::run(args),
        Command::Export(args) => export::run(args),
        Command::Tables(args) => tables::run(args),
        Command::Sql(args) => tables::print_sql(&args),
        Command::Prune(args) => prune::run(args),
        Command::Serve(args) => serve::run(args),
    }
}

/// Prints each damage on standard error if `aloud` is set. Returns the exit code.
fn print_damage(damage: &[Damage], aloud: bool) -> Exit {
    if aloud {
        // The warnings have the causes of the verdict.
        damage.iter().filter(|damage| !damage.is_of_verdict()).for_each(|damage| eprintln!("damage: {damage}"));
    }
    if damage.is_empty() { Exit::Done } else { Exit::Damage }
}

/// As [`print_damage`], for all of a store. Its reader lists the missing segments apart from the damage.
fn judge_store(damage: &[Damage], missing: &[MissingSegments], aloud: bool) -> Exit {
    let exit = print_damage(damage, aloud);
    if missing.is_empty() { exit } else { Exit::Damage }
}

/// Prints the causes of a partial answer, and the doubts about a whole one.
pub(super) fn print_warnings(answer: &Answer) {
    warn(&answer.warnings());
}

fn warn<'a>(warnings: impl IntoIterator<Item = &'a String>) {
    warnings.into_iter().for_each(|warning| eprintln!("sluice: warning: {warning}"));
}

/// Prints the damage of an answer if `aloud` is set. Returns the exit code. `partial`: the user has asked for what there is.
fn judge(answer: &Answer, damage: &[Damage], partial: bool, aloud: bool) -> Exit {
    print_warnings(answer);
    judge_damage(answer, damage, partial, aloud)
}

/// As [`judge`], without the warnings.
fn judge_damage(answer: &Answer, damage: &[Damage], partial: bool, aloud: bool) -> Exit {
    print_damage(answer.harmless(), true);
    match print_damage(damage, aloud) {
        Exit::Damage if partial => Exit::Done,
        Exit::Damage if aloud => {
            eprintln!("sluice: {INCOMPLETE}");
            Exit::Damage
        }
        exit => exit,
    }
}

/// Whether no file of the store explains an empty answer.
fn has_sound_files(damage: &[Damage]) -> bool {
    damage.iter().all(Damage::is_of_verdict)
}

/// The failure of an answer without a record. If it is partial, the lack of records proves nothing.
pub(super) fn empty(failure: Failure, answer: &Answer, partial: bool) -> Failure {
    let message = answer.warnings().iter().fold(failure.message, |message, warning| format!("{message}; {warning}"));
    if partial || failure.exit != Exit::NothingFound || !answer.is_incomplete() {
        return Failure { message, ..failure };
    }
    Failure { message: format!("{message}; {INCOMPLETE}"), exit: Exit::Damage }
}

fn damage_json(damage: &Damage) -> serde_json::Value {
    json!({
        "file": damage.file, "offset": damage.offset, "bytes": damage.bytes, "what": damage.what,
        "records": damage.records, "lost": lost_json(&damage.lost),
    })
}

/// A progress bar on standard error, only on a terminal.
fn progress_bar(bytes: bool) -> indicatif::ProgressBar {
    let text = if bytes { "{wide_bar} {bytes}/{total_bytes} {eta}" } else { "{wide_bar} {pos}/{len} {eta}" };
    crate::offline::styled_bar(0, text)
}

/// The value of `--threads`, or else the number of CPUs that the command may use.
fn threads(flag: Option<u16>, default_max: usize) -> usize {
    flag.map_or_else(|| sluice_base::sys::process::cpu::allowed().len().clamp(1, default_max), usize::from)
}

/// Names the files that are copies, and those without a record.
fn say_left_out(reader: &Reader) {
    for line in copies_text(reader.copies()).into_iter().chain(empty_text(reader.empty())) {
        eprintln!("sluice: {line}");
    }
}

/// One line that names the files without a record.
fn empty_text(empty: &[PathBuf]) -> Option<String> {
    let first = empty.first()?.display();
    let next = "a power failure can leave such files; the next capture renames them";
    Some(match empty.len() {
        1 => format!("{first} has no record: {next}"),
        more => format!("{more} files have no record, the first is {first}: {next}"),
    })
}

/// One line that names the copies of segments.
fn copies_text(copies: &[SegmentCopy]) -> Option<String> {
    let first = copies.first()?;
    let (path, original) = (first.path.display(), first.original.display());
    Some(match copies.len() {
        1 => format!("{path} is a copy of {original}: its records are read only once; delete the copy or move it away"),
        more => format!(
            "{more} files are copies of other segments: their records are read only once; delete the copies or move them away; \
             the first, {path}, is a copy of {original}"
        ),
    })
}

/// Most streams in one line about missing segments.
const STREAMS_NAMED: usize = 4;

/// One line about missing segments: numbers, sequences, times, and the likely cause.
fn missing_text(missing: &MissingSegments) -> String {
    let (segments, lost) = (missing.headline(), &missing.lost);
    let them = if missing.first == missing.last { "it was" } else { "they were" };
    let mut streams = String::new();
    for lost in lost.iter().take(STREAMS_NAMED) {
        streams += &match (lost.first, lost.last) {
            (0, Some(last)) => format!("{} up to {last}, ", lost.stream),
            (first, Some(last)) => format!("{} {first}..{last}, ", lost.stream),
            (first, None) => format!("{} from {first} on, ", lost.stream),
        };
    }
    if let Some(more @ 1..) = lost.len().checked_sub(STREAMS_NAMED) {
        streams += &format!("{}, ", counted(more as u64, "more stream"));
    }
    format!(
        "{segments} ({streams}{} between {} and {}): {them} deleted, moved or lost",
        counted(missing.records, "record"),
        time_text(missing.times.0),
        time_text(missing.times.1)
    )
}

fn copy_json(copy: &SegmentCopy) -> serde_json::Value {
    json!({ "file": copy.path, "original": copy.original })
}

fn missing_json(missing: &MissingSegments) -> serde_json::Value {
    json!({
        "first_segment": missing.first, "last_segment": missing.last, "records": missing.records,
        "after": time_text(missing.times.0), "before": time_text(missing.times.1), "lost": lost_json(&missing.lost),
    })
}

fn lost_json(lost: &[LostSequences]) -> Vec<serde_json::Value> {
    lost.iter().map(|lost| json!({ "stream": lost.stream, "first": lost.first, "last": lost.last })).collect()
}
