//! `sluice ring tail`: prints the records of a ring as they come. Records of a feed are decoded.

mod bytes;
mod lines;
mod past;

use std::io::{StdoutLock, Write};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::units::counted;
use sluice_base::wire::feed_record::FeedMeta;
use sluice_ring::feed::follow::{FeedFollower, Followed};
use sluice_ring::inspect::Inspected;
use sluice_ring::{ConsumerSettings, Received, RingError, StartAt, Wait};
use sluice_runtime::values;

use super::{duration, failure, inspect_first, warn_of_new_ring};
use crate::cli::{Exit, Failure, Outcome};

/// Longest wait for a record. A new record ends it early.
const WAIT: Duration = Duration::from_millis(100);
/// Checks before a sleep: printing need not be fast.
const SPINS: u32 = 0;
/// While records keep coming, their lines are written in pieces of about this size.
const LINES_BYTES: usize = 64 << 10;

/// Pause between two checks for the writer.
const WRITER_EVERY: Duration = Duration::from_millis(20);

/// Arguments of `sluice ring tail`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The ring's file, or the directory with the rings of a feed's parts.
    #[arg(value_parser = values::path_argument())]
    pub ring: PathBuf,
    /// The first record: `latest` (the newest one), `head` (the next one), `oldest`, or a sequence number.
    ///
    /// Without --store, this is the ring's own sequence number. With --store, it is the feed's sequence number, `oldest` is the oldest
    /// record of the store, and a time also works (as `2024-03-15T13:30:00Z` or `1710509400s`). Plain digits always mean a sequence
    /// number.
    #[arg(long, default_value = "latest", value_parser = first)]
    pub from: First,
    /// The store of the same feed. Records that the ring no longer has come from the store.
    ///
    /// Every message comes once, in order. The command waits for messages that the store has not written yet. Messages that neither the
    /// ring nor the store has are printed as a gap, and the exit code is 3.
    /// Without the ring, the command prints what the store has.
    #[arg(long, value_name = "DIR", value_parser = values::path_argument(), conflicts_with = "hex")]
    pub store: Option<PathBuf>,
    /// With --store: only streams whose name contains this text, or those of this multicast group.
    ///
    /// Without it: all streams of the ring's protocol. Needed if several feeds of one protocol write to the store.
    #[arg(long, value_name = "KEY", requires = "store")]
    pub stream: Option<String>,
    /// With --store: write the position to this file, and continue there at the next start.
    ///
    /// --from applies only to the first start. The file is written each second and at the end, after the output. After a crash, at most
    /// the records since then are printed again, and none is missing. Only one reader at a time can use the file.
    #[arg(long, value_name = "FILE", requires = "store", value_parser = values::path_argument())]
    pub cursor: Option<PathBuf>,
    /// End after this many records.
    #[arg(long = "limit", alias = "count", value_name = "RECORDS")]
    pub count: Option<u64>,
    /// End after this time without a record (as `500ms`, `2s`).
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub idle: Option<Duration>,
    /// Wait for a writer if there is none, and continue after each of its restarts.
    ///
    /// Without this flag, the command continues only after the restarts of a live capture.
    #[arg(long)]
    pub follow: bool,
    /// Exit with code 0 even if records are missing.
    #[arg(long)]
    pub partial: bool,
    /// Print one JSON object for each record.
    #[arg(long)]
    pub json: bool,
    /// Print records as bytes, also those of a feed.
    #[arg(long)]
    pub hex: bool,
}

/// The first record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum First {
    /// By position.
    At(StartAt),
    /// By capture time, UTC ns.
    Time(i64),
}

fn first(text: &str) -> Result<First, String> {
    let wrong = || String::from("write latest, head, oldest or a sequence number from 1; with --store also a time");
    let is_sequence = |sequence: &u64| (1..u64::MAX).contains(sequence);
    Ok(First::At(match text {
        "latest" => StartAt::Latest,
        "head" => StartAt::Head,
        "oldest" => StartAt::Oldest,
        number if number.bytes().all(|byte| byte.is_ascii_digit()) => {
            StartAt::Sequence(number.parse().ok().filter(is_sequence).ok_or_else(wrong)?)
        }
        other => match (values::time_range(other), values::range(other)) {
            (Ok(time), _) => {
                if other.contains("..") && time.last != i64::MAX {
                    eprintln!("sluice: ring tail: --from uses only the beginning of {other:?}");
                }
                return Ok(First::Time(time.first));
            }
            (_, Ok((first, last))) if is_sequence(&first) && [first, u64::MAX].contains(&last) => {
                StartAt::Sequence(first)
            }
            (Err(why), _) => return Err(format!("{} ({why})", wrong())),
        },
    }))
}

impl Args {
    fn start(&self) -> Result<StartAt, Failure> {
        match self.from {
            First::At(start) => Ok(start),
            First::Time(_) => {
                Err(Failure::usage("ring tail: --from with a time needs --store: a ring is not searched by time"))
            }
        }
    }
}

pub fn run(mut args: Args) -> Outcome {
    let mut out = Out {
        stdout: std::io::stdout().lock(),
        lines: Vec::new(),
        name: lines::StreamName::default(),
        json: args.json,
        has_store: args.store.is_some(),
        was_first: false,
        missed: 0,
        faults: 0,
        missing: Vec::new(),
    };
    let began = clock::monotonic_ns();
    let result = loop {
        if let Some(store) = &args.store {
            break past::feed(&args, store, &mut out);
        }
        let result = match ring_of(&mut args, began, &mut out)?.header.geometry.is_feed() && !args.hex {
            true => feed(&args, args.start()?, &mut out),
            false => bytes::print(&args, args.start()?, &mut out),
        };
        // The ring was deleted before it was opened.
        if !matches!(result, Err(Ended::NotYet)) {
            break result;
        }
    };
    let flushed = out.flush().map_err(Ended::Output);
    match result.and(flushed) {
        // The reader has closed the pipe.
        Err(Ended::Output(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(Exit::Done),
        Err(Ended::Output(error)) => Err(Failure::host(format!("stdout: {error}"))),
        Err(Ended::Ring(failure)) => Err(failure),
        Ok(()) | Err(Ended::NotYet) => out.finish(args.partial),
    }
}

/// The ring at the path. With `--follow`, waits for its writer. Then the output begins with its first record.
fn ring_of(args: &mut Args, began_ns: i64, out: &mut Out) -> Result<Inspected, Failure> {
    let mut reported = false;
    loop {
        let error = match inspect_first(&args.ring) {
            Ok(found) => {
                if reported && let First::At(start) = args.from {
                    args.from = First::At(start.after_wait(&found.header.geometry));
                    out.was_first = !found.header.geometry.is_sparse();
                }
                return Ok(found);
            }
            Err(error) => error,
        };
        if !args.follow || !error.is_not_yet() || is_over(args.idle, began_ns) {
            return Err(failure(error));
        }
        if !std::mem::replace(&mut reported, true) {
            eprintln!("sluice: waiting for a writer to make the ring {}", args.ring.display());
        }
        clock::sleep(WRITER_EVERY);
    }
}

/// The end after an error of opening the ring. With `--follow`, the command waits for a missing ring.
fn unopened(args: &Args, error: RingError) -> Ended {
    if args.follow && error.is_not_yet() { Ended::NotYet } else { Ended::Ring(failure(error)) }
}

/// The reason why printing ended early.
enum Ended {
    /// There is no ring now, and the command waits for one.
    NotYet,
    Output(std::io::Error),
    Ring(Failure),
}

impl From<std::io::Error> for Ended {
    fn from(error: std::io::Error) -> Ended {
        Ended::Output(error)
    }
}

struct Out {
    stdout: StdoutLock<'static>,
    /// The lines that are not written yet.
    lines: Vec<u8>,
    name: lines::StreamName,
    json: bool,
    /// The command reads a store too.
    has_store: bool,
    /// The command has waited for the producer, so records before the first printed one count as missed too.
    was_first: bool,
    /// Records that the ring had overwritten or never had, after the first printed one.
    missed: u64,
    /// Errors of single parts of a feed.
    faults: u64,
    /// Other records that the output lacks: one line for each cause.
    missing: Vec<String>,
}

impl Out {
    fn flush(&mut self) -> std::io::Result<()> {
        let written = self.stdout.write_all(&self.lines);
        self.lines.clear();
        written.and_then(|()| self.stdout.flush())
    }

    fn flush_if_full(&mut self) -> std::io::Result<()> {
        if self.lines.len() < LINES_BYTES { Ok(()) } else { self.flush() }
    }

    /// How long the command may wait for the next record. A line never waits, so it only looks while it has one.
    fn wait(&self) -> Duration {
        if self.lines.is_empty() { WAIT } else { Duration::ZERO }
    }

    fn record(&mut self, record: &Followed<'_>) -> std::io::Result<()> {
        match self.json {
            true => lines::push_json(&mut self.lines, record, &mut self.name),
            false => lines::push_text(&mut self.lines, record, self.has_store, &mut self.name),
        }
        self.flush_if_full()
    }

    /// Reports what the output lacks. `partial`: the user has asked for what there is.
    fn finish(mut self, partial: bool) -> Outcome {
        if self.missed > 0 {
            self.missing.push(format!("{} of the ring missed", counted(self.missed, "record")));
        }
        if self.faults > 0 {
            self.missing.push(format!("{} of the feed's parts, named above", counted(self.faults, "fault")));
        }
        self.missing.iter().for_each(|line| eprintln!("sluice: ring tail: {line}"));
        if self.missing.is_empty() || partial {
            return Ok(Exit::Done);
        }
        Err(Failure {
            message: "ring tail: the output is incomplete; --partial accepts this".into(),
            exit: Exit::Damage,
        })
    }

    /// Prints a line that is no record.
    pub fn marker(&mut self, what: &str, details: Value) -> std::io::Result<()> {
        match self.json {
            true => writeln!(self.lines, "{}", json!({"marker": what, "details": details}))?,
            false if details.is_null() => writeln!(self.lines, "-- {what}")?,
            false => writeln!(self.lines, "-- {what} {details}")?,
        }
        self.flush()
    }

    /// Reports that one part of a feed has failed. The others continue.
    fn part_fault(&mut self, error: &RingError) -> std::io::Result<()> {
        eprintln!("sluice: ring tail: {error}");
        self.faults += 1;
        self.marker("a part has failed", json!({"cause": error.to_string()}))
    }

    /// The command ends for lack of records. Reports the mirrors that have stopped before the end of their rings.
    fn end_in_copies(&mut self, unproved_ends: u64) -> std::io::Result<()> {
        if unproved_ends == 0 {
            return Ok(());
        }
        self.missing.push("the mirror has stopped before the end of its ring, so records can be missing".into());
        self.marker("records were missed", json!({"lapped": unproved_ends}))
    }

    /// Prints a change of the producer. Returns whether more records can come.
    fn producer_event<T>(&mut self, event: &Received<T>, course: Course, args: &Args) -> std::io::Result<bool> {
        let (what, details, continues) = match *event {
            Received::Record { .. } | Received::TimedOut => return Ok(true),
            Received::Died => {
                if !course.follows {
                    self.end_in_copies(course.unproved_ends)?;
                }
                ("the producer has ended", Value::Null, course.follows)
            }
            Received::Stalled => ("the producer stalls", Value::Null, true),
            Received::Resumed => ("the producer is back", Value::Null, true),
            Received::Replaced { followed, incarnation } => {
                if followed && !course.has_counted_change {
                    warn_of_new_ring(&args.ring);
                }
                ("another ring is at this path", json!({"incarnation": format!("{incarnation:#018x}")}), followed)
            }
        };
        self.marker(what, details).map(|()| continues)
    }
}

/// What a reader knows at a change of its producer.
#[derive(Clone, Copy)]
struct Course {
    follows: bool,
    has_counted_change: bool,
    unproved_ends: u64,
}

/// Prints and counts the records that a reader of a ring misses.
struct Losses {
    /// The reader's lapped and skipped records at the last marker.
    printed: (u64, u64),
    /// Records that were gone before it began are no loss.
    has_begun: bool,
}

impl Losses {
    fn new(out: &Out) -> Losses {
        Losses { printed: (0, 0), has_begun: out.was_first }
    }

    /// `now` has the reader's lapped and skipped records. `has_begun`: it has got a record, or has reached the head.
    fn note(&mut self, out: &mut Out, now: (u64, u64), has_begun: bool) -> std::io::Result<()> {
        let (lapped, skipped) = std::mem::replace(&mut self.printed, now);
        out.missed += if self.has_begun { now.0 - lapped } else { 0 };
        self.has_begun |= has_begun;

        if now == (lapped, skipped) {
            return Ok(());
        }
        out.marker("records were missed", json!({"lapped": now.0 - lapped, "skipped": now.1 - skipped}))
    }
}

fn feed(args: &Args, start: StartAt, out: &mut Out) -> Result<(), Ended> {
    let settings =
        ConsumerSettings { name: "sluice ring tail".into(), follow: args.follow, ..ConsumerSettings::default() };
    let mut follower = FeedFollower::open(&args.ring, start, &settings).map_err(|error| unopened(args, error))?;
    let (mut records, mut losses, mut not_held) = (0, Losses::new(out), 0_u64);
    let mut idle = Idle::new(args);

    while args.count.is_none_or(|count| records < count) {
        let received = match follower.recv(Wait::Futex { spins: SPINS }, out.wait()) {
            Err(error) if error.is_of_part() => {
                out.part_fault(&error)?;
                continue;
            }
            received => received.map_err(|error| Ended::Ring(failure(error)))?,
        };

        let event = match received.into_record::<()>() {
            Ok(record) => {
                losses.note(out, (record.lapped, record.skipped), true)?;
                out.record(&record)?;
                if let Some(last) = record.gap_last.filter(|_| record.meta.flags & FeedMeta::FLAG_NOT_HELD != 0) {
                    not_held = not_held.saturating_add(last.saturating_sub(record.meta.sequence)).saturating_add(1);
                }
                records += 1;
                continue;
            }
            Err(event) => event,
        };

        losses.note(out, (follower.lapped(), follower.skipped()), follower.lag() == 0)?;
        let (follows, has_counted_change) = (follower.follows(), follower.has_counted_change());
        let course = Course { follows, has_counted_change, unproved_ends: follower.unproved_ends() };
        let continues = out.producer_event(&event, course, args)?;
        out.flush()?;

        if !continues {
            break;
        }
        // In a new mirror, a message can wait for the key of its stream.
        if event == Received::TimedOut && idle.is_over(records) && follower.lag() == 0 {
            out.end_in_copies(course.unproved_ends)?;
            break;
        }
    }

    if not_held > 0 {
        out.missing.push(format!("{} missing between two rings, or in the played store", counted(not_held, "message")));
    }
    Ok(())
}

fn is_over(idle: Option<Duration>, since_ns: i64) -> bool {
    idle.is_some_and(|idle| clock::monotonic_ns() - since_ns >= idle.as_nanos() as i64)
}

/// Measures the time without a record. It reads the clock only when there is none.
struct Idle {
    limit: Option<Duration>,
    records: u64,
    since_ns: i64,
}

impl Idle {
    fn new(args: &Args) -> Idle {
        Idle { limit: args.idle, records: 0, since_ns: clock::monotonic_ns() }
    }

    /// The command has found no record, after so many in all. Returns whether it has waited enough.
    fn is_over(&mut self, records: u64) -> bool {
        if std::mem::replace(&mut self.records, records) == records {
            return is_over(self.limit, self.since_ns);
        }
        self.since_ns = clock::monotonic_ns();
        false
    }
}
