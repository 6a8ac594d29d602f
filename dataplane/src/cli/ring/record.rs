//! `sluice ring record`: write a ring into a store.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use sluice_base::sys::clock;
use sluice_base::sys::process::signal::Signals;
use sluice_base::units::{NANOS_PER_MILLI, counted};
use sluice_history::history::{HistoryError, RingRecorder};
use sluice_ring::{ConsumerSettings, Received};
use sluice_runtime::values::{self, Span, path_argument};
use sluice_store::SyncSettings;

use super::{history_failure as failure, warn_of_new_ring};
use crate::cli::{Exit, Failure, Outcome, take_signals};

/// How long one wait for a record lasts.
const WAIT: Duration = Duration::from_millis(100);
/// The same during a repair.
const REPAIR_WAIT: Duration = Duration::from_micros(500);
/// Time between two checks for signals.
const LOOK_NS: i64 = 100 * NANOS_PER_MILLI;

/// After a signal, the records that the ring has are still read for this long.
const LAST_NS: i64 = 500 * NANOS_PER_MILLI;

/// Bytes of a segment. After a kill, the next start reads the unwritten rest of one.
const SEGMENT_BYTES: u64 = 256 << 20;

/// Arguments of `sluice ring record`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The ring's file. It can contain a published feed, or any other records. A directory with the rings of a feed's parts also works.
    #[arg(value_parser = path_argument())]
    pub ring: PathBuf,
    /// The store's directory. An existing store is continued; records that it already has are not written again.
    #[arg(long, value_name = "DIR", value_parser = path_argument())]
    pub out: PathBuf,
    /// Write all records to the disk at least this often. A crash loses the records since the last write.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = values::duration)]
    pub flush: Span,
    /// Wait for the ring if it does not exist yet, and continue after each restart of its producer.
    ///
    /// Without this flag, the command continues only after the restarts of a live capture.
    #[arg(long)]
    pub follow: bool,
    /// Print the result as one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// With `--follow`, waits for a ring that does not exist yet. `None`: a signal ended this.
fn open(
    args: &Args,
    attach: &ConsumerSettings,
    settings: SyncSettings,
    signals: &Signals,
) -> Result<Option<RingRecorder>, Failure> {
    let mut reported = false;
    loop {
        match RingRecorder::open(&args.ring, &args.out, attach, settings) {
            Err(HistoryError::Ring(error)) if args.follow && error.is_not_yet() => {}
            Ok(mut recorder) if reported => {
                recorder.count_from_first();
                return Ok(Some(recorder));
            }
            opened => return opened.map(Some).map_err(failure),
        }
        if !std::mem::replace(&mut reported, true) {
            eprintln!("sluice: waiting for a writer to make the ring {}", args.ring.display());
        }
        if matches!(signals.wait(WAIT), Ok(Some(_))) {
            return Ok(None);
        }
    }
}

pub fn run(args: Args) -> Outcome {
    let attach =
        ConsumerSettings { name: "sluice ring record".into(), follow: args.follow, ..ConsumerSettings::default() };
    let settings =
        SyncSettings { flush_ns: args.flush.nanos(), segment_bytes: SEGMENT_BYTES, ..SyncSettings::default() };
    let signals = take_signals()?;
    let Some(mut recorder) = open(&args, &attach, settings, &signals)? else { return Ok(Exit::Done) };
    recorder.open_inbox().map_err(failure)?;
    let mut faults = 0;
    let unread = record(&args, &mut recorder, &signals, &mut faults).map_err(failure)?;
    let (taken, unproved_ends) = (recorder.taken(), recorder.unproved_ends());
    let what = if recorder.is_feed() { "message" } else { "record" };
    let closed = recorder.close().map_err(failure)?;
    match args.json {
        true => println!("{}", json!({"out": args.out.to_string_lossy(), "recorded": taken.messages})),
        false => println!("{}: {} recorded", args.out.display(), counted(taken.messages, what)),
    }
    for damage in &closed.damage {
        eprintln!("damage: {damage}");
    }
    if taken.unnamed > 0 {
        let count = counted(taken.unnamed, what);
        eprintln!(
            "sluice: ring record: {count} stored under \"unnamed/\": the ring no longer had the name of their stream"
        );
    }
    let overwritten = "overwritten before they were read: make the ring larger (publish_capacity of a feed). In a mirror's copy, the mirror may have missed them: its log has the cause. At a restart of the producer, 1 can stand for an unknown number";
    let losses = [
        (taken.too_long, what, "not stored: a store takes records of at most 16 MiB"),
        (taken.missed, what, overwritten),
        // No later message of their streams showed the loss.
        (if taken.missed == 0 { taken.lapped } else { 0 }, "record", overwritten),
        (
            if taken.missed > 0 && taken.lapped > taken.missed { taken.lapped } else { 0 },
            "record",
            "of the ring missed in all, so the end of a run can lack more messages",
        ),
        (taken.unknown, "record", "not stored, because this version does not know their kind"),
        (unproved_ends, "mirror", "stopped before the end of the ring, so an unknown number of records can be missing"),
        (faults, "fault", "of the feed's parts, named above"),
        (unread, "record", "of the ring not read before the signal ended the recording"),
    ];
    let lines = losses.iter().filter(|(count, ..)| *count > 0);
    let lines: Vec<String> = lines.map(|(count, unit, why)| format!("{} {why}", counted(*count, unit))).collect();
    match lines.is_empty() {
        true => Ok(Exit::Done),
        false => Err(Failure { message: format!("ring record: {}", lines.join("; ")), exit: Exit::Damage }),
    }
}

/// Records until the ring ends or a signal comes. Returns the records that the ring had at the signal, and that are not read.
fn record(args: &Args, recorder: &mut RingRecorder, signals: &Signals, faults: &mut u64) -> Result<u64, HistoryError> {
    let (mut looked_at, mut flushed_at) = (0, clock::monotonic_ns());
    let mut repairs_until = 0;
    loop {
        let now = clock::monotonic_ns();
        if now - looked_at >= LOOK_NS {
            looked_at = now;
            if matches!(signals.wait(Duration::ZERO), Ok(Some(_))) {
                return read_rest(args, recorder, now + LAST_NS, faults);
            }
        }
        if now - flushed_at >= args.flush.nanos() {
            recorder.flush()?;
            flushed_at = now;
        }
        if recorder.serve_inbox()? {
            repairs_until = now + LOOK_NS;
        }
        match step(args, recorder, if now < repairs_until { REPAIR_WAIT } else { WAIT }, faults)? {
            Received::Died if !recorder.follows() => {
                recorder.end_with_writer();
                return Ok(0);
            }
            Received::Replaced { followed: false, .. } => return Ok(0),
            _ => {}
        }
    }
}

/// One step. After the fault of one part, the others are still recorded.
fn step(
    args: &Args,
    recorder: &mut RingRecorder,
    timeout: Duration,
    faults: &mut u64,
) -> Result<Received<()>, HistoryError> {
    match recorder.step(timeout) {
        Err(HistoryError::Ring(error)) if error.is_of_part() => {
            eprintln!("sluice: ring record: {error}");
            *faults += 1;
            Ok(Received::TimedOut)
        }
        Ok(event @ Received::Replaced { followed: true, .. }) if !recorder.has_counted_change() => {
            warn_of_new_ring(&args.ring);
            Ok(event)
        }
        received => received,
    }
}

/// Reads the records that the ring has now, until `end_ns`. Returns the number of the others.
fn read_rest(args: &Args, recorder: &mut RingRecorder, end_ns: i64, faults: &mut u64) -> Result<u64, HistoryError> {
    let mut unread = recorder.unread();
    while unread > 0 && clock::monotonic_ns() < end_ns {
        let is_record = matches!(step(args, recorder, Duration::ZERO, faults)?, Received::Record { .. });
        unread = (unread - u64::from(is_record)).min(recorder.unread());
    }
    Ok(unread)
}
