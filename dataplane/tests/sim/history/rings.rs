//! The rings of a feed in memory. A reader notices the end of their producer at once, so no real time passes.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use sluice::internal::history::Host;
use sluice::internal::ring::feed::follow::{FeedFollower, Followed};
use sluice::internal::ring::{ConsumerSettings, Received, RingError, StartAt, Wait};
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord};

use super::{KEYS, Record};

/// Small, so that a short burst laps the reader.
const CAPACITY: usize = 32;
/// Most records of one part in a row.
const TURN_RECORDS: usize = 8;

/// The rings of one start of the capture, with all records that they ever had.
#[derive(Default)]
struct Start {
    parts: Vec<RefCell<Vec<Record>>>,
    has_ended: Cell<bool>,
}

/// The newest rings, and the simulated time.
#[derive(Clone, Default)]
pub struct Rings {
    newest: Rc<RefCell<Rc<Start>>>,
    pub now_ns: Rc<Cell<i64>>,
    /// A planted fault: the rings do not count the records that they overwrite.
    pub hides_laps: bool,
}

impl Rings {
    pub fn start(&self, parts: usize) {
        self.newest.replace(Rc::new(Start { parts: vec![RefCell::default(); parts], ..Start::default() }));
    }

    pub fn stop(&self) {
        self.newest.borrow().has_ended.set(true);
    }

    pub fn publish(&self, record: Record) {
        let parts = &self.newest.borrow().parts;
        parts[record.stream % parts.len()].borrow_mut().push(record);
    }
}

/// A reader that follows to new rings.
pub struct Follower {
    rings: Rings,
    start: Rc<Start>,
    cursors: Vec<usize>,
    taken: usize,
    lapped: u64,
    has_died: bool,
    body: [u8; 8],
}

impl Follower {
    fn take(&mut self, part: usize) -> Received<Followed<'_>> {
        let records = self.start.parts[part].borrow();
        let index = self.cursors[part].max(records.len().saturating_sub(CAPACITY));
        self.lapped += if self.rings.hides_laps { 0 } else { (index - self.cursors[part]) as u64 };
        (self.cursors[part], self.taken, self.body) = (index + 1, self.taken + 1, records[index].body());
        let Record { kind, stream, first: sequence, last, capture_ns, .. } = records[index];
        let record = Followed {
            ring_sequence: index as u64 + 1,
            meta: FeedMeta {
                kind: kind as u8,
                stream_index: stream as u32,
                sequence,
                capture_ns,
                ..FeedMeta::default()
            },
            record: Some(kind),
            stream: Some(KEYS[stream]),
            body: if kind == FeedRecord::Message { &self.body } else { &[] },
            gap_last: (kind == FeedRecord::Gap).then_some(last),
            lapped: self.lapped,
            skipped: 0,
        };
        Received::Record { sequence: record.ring_sequence, record }
    }

    fn unread(&self, part: usize) -> usize {
        self.start.parts[part].borrow().len() - self.cursors[part]
    }
}

impl Host for Rings {
    type Ring = Follower;

    fn open(&self, path: &Path, at: StartAt, settings: &ConsumerSettings) -> Result<Follower, RingError> {
        let start = self.newest.borrow().clone();
        if start.has_ended.get() {
            return Err(FeedFollower::open(path, at, settings).expect_err("the path has no real ring"));
        }
        let cursor = |head: usize| match at {
            StartAt::Head => head,
            StartAt::Latest => head.saturating_sub(1),
            StartAt::Oldest => head.saturating_sub(CAPACITY),
            StartAt::Sequence(sequence) => sequence as usize - 1,
        };
        let cursors = start.parts.iter().map(|part| cursor(part.borrow().len())).collect();
        Ok(Follower { rings: self.clone(), start, cursors, taken: 0, lapped: 0, has_died: false, body: [0; 8] })
    }

    fn recv(ring: &mut Follower, _: Wait, _: Duration) -> Result<Received<Followed<'_>>, RingError> {
        let (count, turn) = (ring.cursors.len(), ring.taken / TURN_RECORDS);
        if let Some(part) = (turn..turn + count).map(|part| part % count).find(|&part| ring.unread(part) > 0) {
            return Ok(ring.take(part));
        }
        let newest = ring.rings.newest.borrow().clone();
        if ring.start.has_ended.get() && !newest.has_ended.get() {
            (ring.cursors, ring.start, ring.has_died) = (vec![0; newest.parts.len()], newest, false);
            return Ok(Received::Replaced { followed: true, incarnation: 0 });
        }
        let dies = ring.start.has_ended.get() && !std::mem::replace(&mut ring.has_died, true);
        Ok(if dies { Received::Died } else { Received::TimedOut })
    }

    fn lag(ring: &Follower) -> u64 {
        (0..ring.cursors.len()).map(|part| ring.unread(part) as u64).sum()
    }

    fn follows(_: &Follower) -> bool {
        true
    }

    fn capacity(_: &Follower) -> u64 {
        CAPACITY as u64
    }

    fn streams(ring: &Follower) -> impl Iterator<Item = &str> {
        let has = |stream: &usize| {
            ring.start.parts.iter().any(|part| part.borrow().iter().any(|record| record.stream == *stream))
        };
        (0..KEYS.len()).filter(has).map(|stream| KEYS[stream])
    }

    fn has_parts(&self, _: &Path) -> bool {
        self.newest.borrow().parts.len() > 1
    }

    fn utc_ns(&self) -> i64 {
        self.now_ns.get()
    }

    fn timed<T>(work: impl FnOnce() -> T) -> (T, i64) {
        (work(), 0)
    }
}
