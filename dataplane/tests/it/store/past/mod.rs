//! Readers of a feed's past when something is wrong: no ring, a damaged store, a part of another feed, a signal.

mod cursor;
mod damage;
mod identity;
mod numberings;
mod order;
mod parts;
mod promise;
mod repaired;
mod ringless;
mod signals;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice::internal::history::{Begin, CursorReader, HistoryError, HistorySettings, Save};
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::{Received, Wait};
use sluice::internal::store::{FLAG_LATE_FILL, RecordKind, RecordMeta, SyncSettings, SyncStore, parse_key};
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};

use crate::support::command::{sluice, text};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::BOUND;

const MONDAY: &str = "moldudp64/SESSION001/r0";
const TUESDAY: &str = "moldudp64/SESSION002/r0";
const IEX: &str = "iex-tp/0x8004/1/0x00000007/r0";
/// A path without a ring.
const NO_RING: &str = "/dev/shm/sluice-test-no-ring";
/// 2024-03-15T13:30:00Z.
const START_NS: i64 = 1_710_509_400_000_000_000;
const DAY_NS: i64 = 86_400_000_000_000;

/// The later days of these tests continue the numbers of the first one, so that a range shows the order of all days.
/// That makes each of them a late start. The helpers leave it out, and `reading::whole` tests it.
fn is_start_of_later_day(key: Option<&str>, (first, last): (u64, Option<u64>), flags: u16) -> bool {
    let is_later_day = key.is_some_and(|key| key.contains("SESSION002") || key.contains("SESSION003"));
    is_later_day && first == 1 && last < Some(10) && flags & FeedMeta::FLAG_NOT_HELD != 0
}

/// The exit code of a reader without these late starts. `others` has the words of each other cause of its code 3.
fn code_without_late_starts(code: Option<i32>, said: &str, ranges: &str, others: &[&str]) -> Option<i32> {
    let has_other_loss = ranges.contains(['l', 'g', '?']) || others.iter().any(|words| said.contains(words));
    code.map(|code| if code == 3 && said.contains("late start") && !has_other_loss { 0 } else { code })
}

/// A stream whose messages have a time and a body for each sequence.
#[derive(Clone, Copy)]
struct Stream {
    key: &'static str,
    start_ns: i64,
    content: u8,
}

const FIRST_DAY: Stream = Stream { key: MONDAY, start_ns: START_NS, content: 0 };
const SECOND_DAY: Stream = Stream { key: TUESDAY, start_ns: START_NS + DAY_NS, content: 0 };

impl Stream {
    fn time(&self, sequence: u64) -> i64 {
        self.start_ns + 1_000_000 * sequence as i64
    }

    fn body(&self, sequence: u64) -> Vec<u8> {
        [&sequence.to_be_bytes()[..], &[self.content]].concat()
    }

    /// A ring that got these messages, and still has the last 256 records.
    fn publish(&self, ring: &Shm, sequences: RangeInclusive<u64>) -> FeedPublisher {
        let (path, stamp) = (ring.path().into(), StampOrigin::Software);
        let settings =
            PublishSettings { path, capacity: 256, arena_bytes: 1 << 20, huge_pages: false, numa_node: None, stamp };
        let (mut ring, (session, run)) = (FeedPublisher::new(settings), parse_key(self.key).expect("a key"));
        ring.start().expect("a ring");
        ring.stream_begin(StreamId(0), &session, run, *sequences.start(), self.time(*sequences.start()));
        self.publish_more(&mut ring, sequences);
        ring
    }

    fn publish_more(&self, ring: &mut FeedPublisher, sequences: RangeInclusive<u64>) {
        for sequence in sequences {
            let (stream, side, clock, send_ns) = (StreamId(0), Side::A, CaptureClock::Recorder, None);
            let (capture_ns, body) = (self.time(sequence), &self.body(sequence));
            ring.message(&PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body });
            ring.turn(sequence as i64);
        }
    }
}

/// A writer of one segment.
struct Segment {
    store: SyncStore,
    stream: Stream,
}

impl Segment {
    fn record(mut self, kind: RecordKind, flags: u16, (sequence, at): (u64, u64), body: &[u8]) -> Segment {
        let meta =
            RecordMeta { kind, flags, ..RecordMeta::message(StreamId(0), Side::A, sequence, self.stream.time(at)) };
        self.store.append(&meta, body).expect("stored");
        self
    }

    fn messages(self, sequences: RangeInclusive<u64>) -> Segment {
        let stream = self.stream;
        sequences.fold(self, |segment, at| segment.record(RecordKind::Message, 0, (at, at), &stream.body(at)))
    }

    fn gap(self, first: u64, last: u64) -> Segment {
        self.record(RecordKind::Gap, 0, (first, last), &last.to_le_bytes())
    }

    /// A late fill that arrives at the time of message `at`.
    fn late(self, sequence: u64, at: u64) -> Segment {
        let body = self.stream.body(sequence);
        self.record(RecordKind::Message, FLAG_LATE_FILL, (sequence, at), &body)
    }

    fn end(self, at: u64) -> Segment {
        self.record(RecordKind::StreamEnd, 0, (0, at), &[])
    }

    fn flush(mut self) -> Segment {
        self.store.flush().expect("written");
        self
    }

    fn close(self) {
        self.store.close().expect("closed");
    }
}

/// A store and a cursor file in a folder of their own.
struct Site {
    folder: tempfile::TempDir,
    store: PathBuf,
    cursor: String,
}

impl Site {
    fn new() -> Site {
        let folder = tempfile::tempdir().expect("a folder");
        let cursor = folder.path().join("cursor").to_str().expect("text").to_owned();
        Site { store: folder.path().join("store"), cursor, folder }
    }

    /// A store with segments of 100 messages each.
    fn with_segments(count: u64) -> Site {
        let site = Site::new();
        (0..count).for_each(|at| site.segment(FIRST_DAY).messages(100 * at + 1..=100 * at + 100).close());
        site
    }

    fn path(&self) -> &str {
        self.store.to_str().expect("text")
    }

    fn segment(&self, stream: Stream) -> Segment {
        let settings = SyncSettings { block_bytes: 16 << 10, segment_bytes: 4 << 20, ..SyncSettings::default() };
        let mut store = SyncStore::create(&self.store, settings).expect("a store");
        store.stream_begin_key(StreamId(0), stream.key);
        Segment { store, stream }
    }

    /// The sealed segments, oldest first.
    fn files(&self) -> Vec<PathBuf> {
        let paths = std::fs::read_dir(&self.store).expect("a store").map(|entry| entry.expect("an entry").path());
        let mut files: Vec<_> = paths.filter(|path| path.extension().is_some_and(|suffix| suffix == "tri")).collect();
        files.sort();
        files
    }

    fn delete(&self, places: std::ops::Range<usize>) {
        self.files()[places].iter().for_each(|file| std::fs::remove_file(file).expect("deleted"));
    }

    fn zero(&self, place: usize) {
        let file = &self.files()[place];
        std::fs::write(file, vec![0; file.metadata().expect("a file").len() as usize]).expect("written");
    }

    /// Runs `ring tail --store`. Returns its exit code, its [`Ranges`] and its error output.
    fn tail(&self, ring: &str, more: &[&str]) -> (i32, String, String) {
        let output =
            sluice(&[&["ring", "tail", ring, "--json", "--idle", "100ms", "--store", self.path()], more].concat());
        let (ranges, said) = (Ranges::of_lines(&text(&output.stdout)), text(&output.stderr));
        let others =
            ["repaired messages may be missing", "of the store missing", "in an outage", "late fill", "ring missed"];
        (code_without_late_starts(output.status.code(), &said, &ranges, &others).expect("a code"), ranges, said)
    }

    #[track_caller]
    fn expect(&self, ring: &str, more: &[&str], code: i32, ranges: &str) -> String {
        let (found, printed, errors) = self.tail(ring, more);
        assert_eq!((found, printed.as_str()), (code, ranges), "{more:?}: {errors}");
        errors
    }

    fn open(&self, ring: &Path, begin: Begin, save: Save) -> Result<CursorReader, HistoryError> {
        CursorReader::open(ring, &self.store, &begin, HistorySettings::default(), Some(Path::new(&self.cursor)), save)
    }
}

/// Messages and gaps as text: `1..10 gap 11..12 lost 13..14`. `lost` is a gap that is not held, `?` a loss without sequences.
#[derive(Default)]
struct Ranges(Vec<(&'static str, u64, u64)>);

impl Ranges {
    fn add(&mut self, first: u64, gap_last: Option<u64>, flags: u16) {
        match (self.0.last_mut(), gap_last) {
            (Some(("", _, last)), None) if *last + 1 == first => *last = first,
            (_, None) => self.0.push(("", first, first)),
            (_, Some(last)) if flags & FeedMeta::FLAG_NOT_HELD != 0 => self.0.push(("lost ", first, last)),
            (_, Some(last)) => self.0.push(("gap ", first, last)),
        }
    }

    fn text(&self) -> String {
        let part = |&(kind, first, last): &(&str, u64, u64)| match kind {
            "?" => kind.into(),
            _ => format!("{kind}{first}..{last}"),
        };
        self.0.iter().map(part).collect::<Vec<_>>().join(" ")
    }

    fn of_lines(lines: &str) -> String {
        let mut ranges = Ranges::default();
        for row in lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
            if row["marker"] == "records are missing" {
                ranges.0.push(("?", 0, 0));
            } else if row["kind"] == "message" || row["kind"] == "gap" {
                let sequence = row["sequence"].as_u64().expect("a number");
                let body = row["body"].as_str().expect("text");
                assert!(row["kind"] == "gap" || body.starts_with(&format!("{sequence:016x}")), "{row}");
                let flags = row["flags"].as_u64().expect("a number") as u16;
                if !is_start_of_later_day(row["stream"].as_str(), (sequence, row["last"].as_u64()), flags) {
                    ranges.add(sequence, row["last"].as_u64(), flags);
                }
            }
        }
        ranges.text()
    }

    /// Reads until the end, or until it has a message with this sequence.
    fn read(reader: &mut CursorReader, until: u64) -> String {
        let mut ranges = Ranges::default();
        loop {
            match reader.recv(Wait::default(), BOUND) {
                Ok(Received::Record { record, .. }) => {
                    if matches!(record.record, Some(FeedRecord::Message | FeedRecord::Gap))
                        && !is_start_of_later_day(
                            record.stream,
                            (record.meta.sequence, record.gap_last),
                            record.meta.flags,
                        )
                    {
                        ranges.add(record.meta.sequence, record.gap_last, record.meta.flags);
                    }
                    if record.record == Some(FeedRecord::Message) && record.meta.sequence == until {
                        return ranges.text();
                    }
                }
                Ok(Received::Died) => return ranges.text(),
                Ok(Received::Stalled | Received::Resumed) => {}
                Err(error) if error.is_loss() => ranges.0.push(("?", 0, 0)),
                other => panic!("{other:?} after {}", ranges.text()),
            }
        }
    }
}

/// Asserts that the reader has nothing now.
fn is_waiting(reader: &mut CursorReader) {
    assert_eq!(reader.recv(Wait::default(), Duration::from_millis(20)).expect("readable"), Received::TimedOut);
}
