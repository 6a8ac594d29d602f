//! `sluice ring`: serve rings to other hosts, mirror their rings, show rings and print their records.
//!
//! Never does: more than parse, call and print.

use std::path::Path;
use std::time::Duration;

use sluice_history::history::HistoryError;
use sluice_ring::RingError;
use sluice_ring::feed::part_files::{has_ring_parts, ring_files};
use sluice_ring::inspect::{Inspected, inspect};
use sluice_runtime::values;
use sluice_store::has_parts;

use super::{Failure, Outcome};
use crate::offline::path_kind::{Kind, refuse_others};
use crate::offline::shown;

pub mod mirror;
pub mod play;
pub mod record;
mod run_worker;
pub mod serve;
pub mod stat;
pub mod stress;
pub mod tail;

/// The verbs of `sluice ring`.
#[derive(clap::Subcommand, Debug)]
pub enum Command {
    /// Serve a ring to mirrors on other hosts: TCP, UDP multicast, UDP unicast.
    Serve(serve::Args),
    /// Keep a copy of another host's ring: same sequence numbers, same order.
    Mirror(mirror::Args),
    /// Show a ring's layout, head, producer and readers.
    Stat(stat::Args),
    /// Print the records of a ring as they come. Records of a published feed are decoded.
    Tail(tail::Args),
    /// Write the records of a ring into a store.
    Record(record::Args),
    /// Replay a store into a ring: at its original speed, faster, or as fast as the readers can read.
    Play(play::Args),
    /// Publish records at a fixed rate, and measure how a ring and its mirror deliver them.
    ///
    /// Without a subcommand the test runs on this host. With --mirror it has a server, a mirror and a reader of the mirror's ring;
    /// without it the reader reads the source ring. The producer never waits for a reader. If it is late, it publishes at once, and the
    /// report shows how late it was. Records that were published before the mirror's first record do not count as missing.
    ///
    /// Exit codes: 0 every record came, in order; 1 records are missing without a report, out of order or damaged; 3 records are
    /// missing, and a gap or `lapped` counts them, or a mirror is late; 2 wrong usage; 4 an error of the host, an interrupted test, or
    /// a reader without a result.
    Stress(stress::Args),
}

pub fn run(command: Command) -> Outcome {
    match &command {
        Command::Tail(tail::Args { ring, hex: true, .. }) | Command::Serve(serve::Args { ring, .. })
            if has_ring_parts(ring) =>
        {
            let first = ring_files(ring).map_err(failure)?.swap_remove(0);
            let (ring, first) = (ring.display(), first.display());
            return Err(Failure::usage(format!(
                "{ring} has a ring for each part of a feed, but this takes one ring: run it for each file, such as {first}"
            )));
        }
        Command::Stat(stat::Args { ring, .. }) | Command::Serve(serve::Args { ring, .. }) => check_ring(ring, false)?,
        Command::Tail(args) => check_ring(&args.ring, args.follow || args.store.is_some())?,
        Command::Record(args) => check_ring(&args.ring, args.follow)?,
        _ => {}
    }
    if let Command::Play(play::Args { store, .. }) = &command
        && !has_parts(store)
    {
        refuse_others(store, "a store", &[Kind::Store, Kind::Directory])?;
    }
    match command {
        Command::Serve(args) => serve::run(args),
        Command::Mirror(args) => mirror::run(args),
        Command::Stat(args) => stat::run(args),
        Command::Tail(args) => tail::run(args),
        Command::Record(args) => record::run(args),
        Command::Play(args) => play::run(args),
        Command::Stress(args) => stress::run(args),
    }
}

/// Refuses a path that is neither a ring nor the directory of a feed's rings. That is empty while its writer does not run.
fn check_ring(path: &Path, may_be_empty: bool) -> Result<(), Failure> {
    if has_ring_parts(path) || (may_be_empty && ring_files(path).is_err_and(|error| error.is_not_yet())) {
        return Ok(());
    }
    refuse_others(path, "a ring", &[Kind::Ring])
}

/// The state of a ring. For a feed with parts: of the first one, if all are there.
fn inspect_first(path: &Path) -> Result<Inspected, RingError> {
    let all: Result<Vec<Inspected>, RingError> = ring_files(path)?.iter().map(|file| inspect(file)).collect();
    Ok(all?.swap_remove(0))
}

/// Warns that a reader continues with a new ring of a producer. Only a mirror names its next ring, so a missed ring leaves no trace.
fn warn_of_new_ring(ring: &Path) {
    let what = "records between two rings cannot be counted, so some can be missing";
    eprintln!("sluice: warning: {} is a new ring: {what}", ring.display());
}

fn duration(text: &str) -> Result<Duration, String> {
    values::duration(text).map(|span| span.0)
}

/// An integer rate, such as `100k`.
fn rate(text: &str) -> Result<u64, String> {
    // The load has its own limit.
    if let Ok(whole) = text.parse() {
        return Ok(whole);
    }
    let rate = values::rate(text)?;
    match rate.fract() == 0.0 && rate < u64::MAX as f64 {
        true => Ok(rate as u64),
        false => Err(format!("\"{text}\" is not an integer rate; write for example \"250\" or \"100k\"")),
    }
}

/// A ring that cannot be opened is an error of the host. The message has its path and the reason.
fn failure(error: RingError) -> Failure {
    Failure::host(error.to_string())
}

/// The failure of a feed that is read from its ring and its store.
fn history_failure(error: HistoryError) -> Failure {
    match error {
        HistoryError::Loss { .. } => Failure { message: error.to_string(), exit: super::Exit::Damage },
        HistoryError::Ring(error) => failure(error),
        HistoryError::Store(error) => shown::failure(error),
        HistoryError::Cursor { path, source } => Failure::host(format!("--cursor {}: {source}", path.display())),
        error @ HistoryError::Rings(_) => Failure::usage(format!("ring play: {error}")),
        error @ HistoryError::Streams { .. } => Failure::usage(format!("ring tail: --stream is missing: {error}")),
        error => Failure::host(error.to_string()),
    }
}
