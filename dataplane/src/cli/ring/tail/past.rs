//! `sluice ring tail --store`: prints a feed from its past into the live stream.

use std::path::Path;

use serde_json::json;
use sluice_base::sys::clock;
use sluice_base::units::{NANOS_PER_SECOND, counted};
use sluice_base::wire::feed_record::FeedMeta;
use sluice_history::history::{Begin, CursorReader, HistoryError, HistoryReader, HistorySettings, ReturnedGaps, Save};
use sluice_ring::{ConsumerSettings, Received, StartAt, Wait};
use sluice_runtime::values;

use super::{Args, Course, Ended, First, Idle, Out, WRITER_EVERY, is_over};
use crate::cli::ring::{history_failure, inspect_first};
use crate::cli::store::interrupt::Interrupt;
use crate::cli::{Exit, Failure};

/// How often the position is written.
const CURSOR_EVERY_NS: i64 = NANOS_PER_SECOND;
/// A number is ambiguous if it is also a time this near to those of the store: a day.
const NEAR_NS: i64 = 86_400 * NANOS_PER_SECOND;

fn begin(args: &Args) -> Begin {
    match args.from {
        First::Time(time) => Begin::Time(time),
        First::At(StartAt::Oldest) => Begin::Oldest,
        First::At(StartAt::Sequence(sequence)) => Begin::Sequence(sequence),
        First::At(start) => Begin::Ring(start),
    }
}

fn failed(error: HistoryError) -> Ended {
    Ended::Ring(history_failure(error))
}

/// Opens the feed. With `--follow`, waits for its store. Then the output begins with its first record.
fn open(args: &Args, store: &Path) -> Result<CursorReader, Ended> {
    let (path, began) = (args.ring.display(), clock::monotonic_ns());
    if inspect_first(&args.ring).is_ok_and(|found| !found.header.geometry.is_feed()) {
        let message = format!("ring tail: {path} is not the ring of a feed: leave out --store");
        return Err(Ended::Ring(Failure::usage(message)));
    }
    let ring = ConsumerSettings { name: "sluice ring tail".into(), follow: args.follow, ..ConsumerSettings::default() };
    let settings = HistorySettings { ring, stream: args.stream.clone(), ..HistorySettings::default() };
    let (mut begin, mut waits) = (begin(args), false);
    loop {
        match CursorReader::open(&args.ring, store, &begin, settings.clone(), args.cursor.as_deref(), Save::OnRequest) {
            Ok(reader) => return Ok(reader),
            Err(error) if args.follow && error.is_not_yet() && !is_over(args.idle, began) => {
                if let HistoryError::Store(_) = error {
                    if !std::mem::replace(&mut waits, true) {
                        eprintln!("sluice: waiting for a capture to make the store {}", store.display());
                    }
                    begin = if let Begin::Ring(_) = begin { Begin::Oldest } else { begin };
                } else if !std::mem::replace(&mut waits, true) {
                    eprintln!("sluice: waiting for a writer to make the ring {path}");
                }
                clock::sleep(WRITER_EVERY);
            }
            Err(error @ HistoryError::Cursor { .. }) => {
                return Err(Ended::Ring(Failure { exit: Exit::Usage, ..history_failure(error) }));
            }
            Err(error) => return Err(failed(error)),
        }
    }
}

/// Warns of a sequence number that was probably meant as a time.
fn warn_of_number(args: &Args, reader: &CursorReader) {
    if let First::At(StartAt::Sequence(sequence)) = args.from
        && let Ok(time) = values::time_range(&sequence.to_string())
        && let Some((earliest, latest)) = reader.reader().stored_times()
        && time.last >= earliest.saturating_sub(NEAR_NS)
        && time.first <= latest.saturating_add(NEAR_NS)
    {
        let time = crate::offline::shown::time_text(time.first);
        eprintln!("sluice: ring tail: --from {sequence} is a sequence number: for the time, write {time}");
    }
}

/// How many warnings of each kind were printed.
#[derive(Default)]
struct Warnings {
    of_reader: usize,
    of_store: usize,
}

impl Warnings {
    fn print_new(&mut self, reader: &CursorReader) {
        for warning in &reader.reader().warnings()[self.of_reader..] {
            eprintln!("sluice: ring tail: {warning}");
            self.of_reader += 1;
        }
        for warning in &reader.reader().store_warnings()[self.of_store..] {
            eprintln!("sluice: warning: {warning}");
            self.of_store += 1;
        }
    }
}

/// As [`save`], without a wait for the disk.
fn begin_save(reader: &mut CursorReader, out: &mut Out) -> Result<(), Ended> {
    out.flush()?;
    reader.begin_save().map_err(failed)
}

/// Flushes the output, then writes the position.
fn save(reader: &mut CursorReader, out: &mut Out) -> Result<(), Ended> {
    out.flush()?;
    reader.save().map_err(failed)
}

/// Prints the feed until its producer ends, a limit is reached or a signal comes.
pub(super) fn feed(args: &Args, store: &Path, out: &mut Out) -> Result<(), Ended> {
    let mut reader = open(args, store)?;
    let mut warnings = Warnings::default();
    warnings.print_new(&reader);
    warn_of_number(args, &reader);
    let has_ring = reader.reader().has_ring();
    let interrupt = Interrupt::watch().map_err(Ended::Ring)?;
    let (mut records, mut idle, mut saved_at) = (0, Idle::new(args), clock::monotonic_ns());
    let (mut gaps, mut in_gaps) = (ReturnedGaps::default(), 0_u64);
    let (mut losses, mut outages) = (0, 0);
    // A cursor has no place before the first message, so each start would print the same beginnings.
    let lacks_place =
        |reader: &HistoryReader| args.cursor.is_some() && reader.position().is_none() && reader.is_behind();
    while (args.count.is_none_or(|count| records < count) || (records > 0 && lacks_place(reader.reader())))
        && !interrupt.came()
    {
        // Before each save, because a saved position counts the warning as given.
        warnings.print_new(&reader);
        let wait = out.wait();
        if !wait.is_zero() && clock::monotonic_ns() - saved_at >= CURSOR_EVERY_NS {
            saved_at = clock::monotonic_ns();
            begin_save(&mut reader, out)?;
        }

        match reader.recv(Wait::Futex { spins: 0 }, wait) {
            Ok(Received::Record { record, .. }) => {
                out.record(&record)?;
                if let Some((key, last)) = record.stream.zip(record.gap_last) {
                    gaps.add(key, record.meta.sequence, last);
                    if record.meta.flags & FeedMeta::FLAG_NOT_HELD == 0 {
                        in_gaps = in_gaps.saturating_add(last.saturating_sub(record.meta.sequence)).saturating_add(1);
                    }
                }
                records += 1;
            }
            Ok(Received::TimedOut) => {
                let is_idle = idle.is_over(records);
                if wait.is_zero() {
                    out.flush()?;
                    continue;
                }

                warnings.print_new(&reader);
                begin_save(&mut reader, out)?;
                if is_idle && !reader.reader().is_behind() {
                    out.end_in_copies(reader.reader().unproved_ends())?;
                    break;
                }
            }
            // The line at the start has explained that there is no producer.
            Ok(Received::Died) if !args.follow && !has_ring => break,
            Ok(event) => {
                let Err(event) = event.into_record::<()>() else { continue };
                let feed = reader.reader();
                let (follows, has_counted_change) = (feed.follows(), feed.has_counted_change());
                let course = Course { follows, has_counted_change, unproved_ends: feed.unproved_ends() };
                if !out.producer_event(&event, course, args)? {
                    break;
                }
            }
            Err(HistoryError::Ring(error)) if error.is_of_part() => {
                out.part_fault(&error)?;
            }
            Err(error) if error.is_loss() => {
                eprintln!("sluice: ring tail: {error}");
                out.marker("records are missing", json!({"cause": error.to_string()}))?;
                *(if matches!(error, HistoryError::Outage { .. }) { &mut outages } else { &mut losses }) += 1;
            }
            Err(error) => {
                // The next start need not repeat what was printed.
                save(&mut reader, out)?;
                return Err(failed(error));
            }
        }
    }
    warnings.print_new(&reader);
    save(&mut reader, out)?;
    let reader = reader.reader();
    if reader.has_missed_repair() {
        out.missing.push("repaired messages may be missing, as the warning says".into());
    }
    if outages > 0 || reader.has_met_outage() {
        out.missing.push("messages can be missing in an outage, which is named above".into());
    }
    let fills = gaps.late_fills(store, &|| interrupt.came()).map_err(|error| failed(error.into()))?;
    for (count, unit, what) in [
        (in_gaps, "message", "in gaps of the feed"),
        (reader.not_held(), "message", "neither in the ring nor in the store"),
        (losses, "part", "of the store missing, damaged or left out"),
        (fills, "late fill", "stored after the gap was printed: read the range again"),
    ] {
        if count > 0 {
            out.missing.push(format!("{} {what}", counted(count, unit)));
        }
    }
    if interrupt.came() && (reader.is_behind() || args.count.is_some_and(|count| records < count)) {
        let message = "ring tail: interrupted before the last record".into();
        return Err(Ended::Ring(Failure { message, exit: Exit::Damage }));
    }
    Ok(())
}
