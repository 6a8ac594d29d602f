//! Reads the records of a feed's ring, with the names of their streams.

mod parts;
mod whole;

use std::path::Path;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};

pub use self::whole::FeedFollower;
use super::keys::{Continuity, Earlier, StreamKeys};
use crate::blob::BlobConsumer;
use crate::consumer::{ConsumerSettings, Received, StartAt};
use crate::error::RingError;
use crate::producer_liveness::Producer;
use crate::wait::Wait;

/// Longest wait for a key that a mirror has not received yet. The producer notices its server within 200 ms, and then repeats keys
/// every 100 ms.
const KEY_WAIT_NS: i64 = NANOS_PER_SECOND;
/// Pause between two searches for it.
const KEY_PAUSE: Duration = Duration::from_micros(50);

/// Reads one ring of a feed.
#[derive(Debug)]
struct RingFollower {
    consumer: BlobConsumer<FeedMeta>,
    keys: StreamKeys,
    earlier: Earlier,
    /// Begins with the body of the last record.
    body: Vec<u8>,
    /// A record that waits for its key, or behind the gap of a jump. Its body is in `body`.
    held: Option<Held>,
    /// [`FeedFollower::skipped`] when a wait for a key failed. The reader waits again only after the mirror's next gap.
    gave_up_at: Option<u64>,
}

/// A record that was read from the ring.
#[derive(Clone, Copy, Debug)]
struct Taken {
    sequence: u64,
    meta: FeedMeta,
    body_bytes: usize,
}

impl Taken {
    /// The gap from `first` up to this record. It has no sequence in the ring.
    fn gap_before(self, first: u64) -> Taken {
        assert!(first < self.meta.sequence, "a gap is not empty");
        let meta = FeedMeta {
            kind: FeedRecord::Gap as u8,
            flags: FeedMeta::FLAG_NOT_HELD,
            sequence: first,
            send_ns: FeedMeta::NO_SEND_TIME,
            ..self.meta
        };
        Taken { sequence: 0, meta, body_bytes: 0 }
    }
}

#[derive(Clone, Copy, Debug)]
struct Held {
    taken: Taken,
    until_ns: i64,
}

/// One record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Followed<'a> {
    /// The record's sequence in the ring; 0 if the record is not from a ring.
    pub ring_sequence: u64,
    /// The fixed part.
    pub meta: FeedMeta,
    /// The kind of the record; `None` if this version does not know it.
    pub record: Option<FeedRecord>,
    /// The stream's key. `None` if the ring does not have it: in a side state without a stream, or in a ring of an earlier release.
    pub stream: Option<&'a str>,
    /// The body of a message; else empty.
    pub body: &'a [u8],
    /// The last sequence of a gap.
    pub gap_last: Option<u64>,
    /// [`FeedFollower::lapped`] at this record. The difference to the record before was lost between the two.
    pub lapped: u64,
    /// [`FeedFollower::skipped`] at this record.
    pub skipped: u64,
}

impl RingFollower {
    /// Attaches to the ring at `path`.
    ///
    /// # Errors
    /// There is no ring, or it is not the ring of a feed.
    pub fn open(path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<RingFollower, RingError> {
        let mut keys = StreamKeys::default();
        // The search comes before the start is fixed, so that the ring does not overwrite the start meanwhile.
        let unseen = ConsumerSettings { register: false, sleeps: false, ..settings.staying() };
        let before = BlobConsumer::<FeedMeta>::open(path, start, &unseen)?;
        keys.search(before.ring(), before.cursor(), None, 0);
        let consumer = BlobConsumer::open(path, start, settings)?;
        if consumer.incarnation() == before.incarnation() {
            keys.search(consumer.ring(), consumer.cursor(), None, 0);
        } else {
            keys = StreamKeys::default();
        }
        Ok(RingFollower { consumer, keys, earlier: Earlier::default(), body: Vec::new(), held: None, gave_up_at: None })
    }

    /// Waits for the next record, at most `timeout`. A new ring has its own stream numbers, so the known names are then deleted.
    ///
    /// A new mirror can get a message before its key. The message then waits for the key, at most one second.
    ///
    /// # Errors
    /// As [`BlobConsumer::recv`].
    #[inline(always)]
    pub fn recv(&mut self, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, RingError> {
        // A waiting message of a known stream needs no call, so its parts stay in the caller's registers.
        let taken = match self.take() {
            Some(taken) if taken.meta.kind == FeedRecord::Message as u8 && self.keys.pass_message(&taken.meta) => taken,
            other => match self.recv_other(other, wait, timeout)?.into_record() {
                Ok(taken) => taken,
                Err(event) => return Ok(event),
            },
        };
        Ok(Received::Record { sequence: taken.sequence, record: self.followed(taken) })
    }

    /// The next record, if it is in the ring and none waits for its key.
    #[inline(always)]
    fn take(&mut self) -> Option<Taken> {
        if self.held.is_some() {
            return None;
        }
        let (record, body_bytes) = self.consumer.copy_next(&mut self.body)?;
        Some(Taken { sequence: record.sequence, meta: record.meta, body_bytes })
    }

    /// Waits for a record unless one is `taken`, and compares it with the earlier rings.
    #[inline(never)]
    fn recv_other(
        &mut self,
        mut first: Option<Taken>,
        wait: Wait,
        timeout: Duration,
    ) -> Result<Received<Taken>, RingError> {
        let mut left = timeout;
        let mut repeats_since_ns = None;
        loop {
            let mut taken = match self.recv_with_key(first.take(), wait, left)?.into_record() {
                Ok(taken) => taken,
                Err(event) => return Ok(event),
            };

            self.held = None;
            match self.keys.pass(&taken.meta, self.followed(taken).gap_last, &self.earlier) {
                Continuity::Next => {}
                Continuity::From(sequence) => taken.meta.sequence = sequence,
                Continuity::Jump(first) => {
                    self.held = Some(Held { taken, until_ns: 0 });
                    taken = taken.gap_before(first);
                }
                Continuity::Repeated => {
                    let now_ns = clock::monotonic_ns();
                    let passed_ns = now_ns - *repeats_since_ns.get_or_insert(now_ns);
                    left = timeout.saturating_sub(Duration::from_nanos(passed_ns as u64));
                    continue;
                }
            }
            return Ok(Received::Record { sequence: taken.sequence, record: taken });
        }
    }

    /// Waits for a record unless one is `taken`, and learns or finds its key.
    fn recv_with_key(
        &mut self,
        taken: Option<Taken>,
        wait: Wait,
        timeout: Duration,
    ) -> Result<Received<Taken>, RingError> {
        let taken = match taken.or(self.held.map(|held| held.taken)) {
            Some(taken) => taken,
            None => match self.consumer.recv(wait, timeout, &mut self.body)?.into_record() {
                Ok(record) => Taken { sequence: record.sequence, meta: record.meta, body_bytes: self.body.len() },
                Err(event) => {
                    if matches!(event, Received::Replaced { followed: true, .. }) {
                        self.earlier.add(&std::mem::take(&mut self.keys));
                        self.gave_up_at = None;
                    }
                    return Ok(event);
                }
            },
        };
        self.keys.take(&taken.meta, &self.body[..taken.body_bytes]);
        if self.keys.key(&taken.meta).is_none() && !self.find_key(taken, timeout) {
            return Ok(Received::TimedOut);
        }
        Ok(Received::Record { sequence: taken.sequence, record: taken })
    }

    #[inline(always)]
    fn followed(&self, Taken { sequence, meta, body_bytes }: Taken) -> Followed<'_> {
        let (record, bytes) = (FeedRecord::of(meta.kind), &self.body[..body_bytes]);
        let gap_last = match record {
            Some(FeedRecord::Gap) if sequence == 0 => self.held.map(|held| held.taken.meta.sequence - 1),
            Some(FeedRecord::Gap) => bytes.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)),
            _ => None,
        };
        let body = if record == Some(FeedRecord::Message) { bytes } else { &[] };
        let (stream, lapped, skipped) = (self.keys.key(&meta), self.lapped(), self.skipped());
        Followed { ring_sequence: sequence, meta, record, stream, body, gap_last, lapped, skipped }
    }

    /// Searches the ring for the key of a record. Returns false if the record still waits for its key after `timeout`.
    #[cold]
    fn find_key(&mut self, taken: Taken, timeout: Duration) -> bool {
        let Taken { sequence, meta, .. } = taken;
        if meta.stream_index == FeedMeta::NO_STREAM {
            return true;
        }
        let begun_ns = clock::monotonic_ns();
        let until_ns = self.held.take().map_or(begun_ns + KEY_WAIT_NS, |held| held.until_ns);
        loop {
            let now_ns = clock::monotonic_ns();
            // Before the search, which then sees all records of a producer that has ended.
            let may_come = self.key_may_come(&meta);
            self.keys.search(self.consumer.ring(), sequence, Some(&meta), self.consumer.lapped());
            if self.keys.key(&meta).is_some() || !may_come {
                return true;
            }
            if now_ns >= until_ns {
                self.gave_up_at = Some(self.skipped());
                return true;
            }
            if Duration::from_nanos((now_ns - begun_ns) as u64) >= timeout {
                self.held = Some(Held { taken, until_ns });
                return false;
            }
            clock::sleep(KEY_PAUSE);
        }
    }

    /// Whether a later record of a mirror can bring the key, before the mirror overwrites unread records.
    fn key_may_come(&mut self, meta: &FeedMeta) -> bool {
        matches!(FeedRecord::of(meta.kind), Some(FeedRecord::Message | FeedRecord::Gap))
            && self.consumer.geometry().is_sparse()
            && self.gave_up_at != Some(self.skipped())
            && self.consumer.lag() < self.capacity() - self.capacity() / 8
            && matches!(self.consumer.producer(), Producer::Alive | Producer::Stalled)
    }

    /// Records that were overwritten before this reader read them.
    #[inline]
    pub fn lapped(&self) -> u64 {
        self.consumer.lapped()
    }

    /// Sequences that the ring never had, because it is a mirror.
    #[inline]
    pub fn skipped(&self) -> u64 {
        self.consumer.skipped()
    }

    /// Published records that this reader has not read yet.
    pub fn lag(&self) -> u64 {
        self.consumer.lag() + u64::from(self.held.is_some())
    }

    /// Slots of the ring.
    pub fn capacity(&self) -> u64 {
        self.consumer.geometry().capacity
    }

    /// The known stream keys.
    pub fn streams(&self) -> impl Iterator<Item = &str> {
        self.keys.all()
    }

    /// The ring's incarnation.
    pub fn incarnation(&self) -> u64 {
        self.consumer.incarnation()
    }
}
