//! Decides when the writer of a feed's ring repeats the key of a stream.
//!
//! Three rules give every reader each key, wherever it starts:
//! - A *round* repeats the keys of the streams that had records, before the ring overwrites their last ones.
//! - A stream that was not in the last round gets its key before its next record.
//! - The end of a stream has the key too.

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};
use sluice_base::wire::ring::BLOB_ALIGN;

/// The most records between two rounds.
pub(super) const ROUND_RECORDS_MAX: u64 = 65_536;
/// Time between two rounds while the ring is served. A new mirror has no earlier records, so its readers wait for the next round.
const SERVED_ROUND_NS: i64 = 100 * NANOS_PER_MILLI;

/// Writes one record into the ring. Returns false if the blob is too long.
pub trait Put: FnMut(&FeedMeta, &[u8]) -> bool {}

impl<F: FnMut(&FeedMeta, &[u8]) -> bool> Put for F {}

struct OpenStream {
    /// The record that repeats its beginning.
    begin: FeedMeta,
    key: Vec<u8>,
    /// The round in which, or after which, its key was written last.
    round: u64,
    /// Whether it had records since then.
    is_active: bool,
}

impl OpenStream {
    fn repeat(&mut self, last: &FeedMeta, round: u64, put: &mut impl Put) {
        put(&FeedMeta { capture_ns: last.capture_ns, clock_epoch: last.clock_epoch, ..self.begin }, &self.key);
        (self.round, self.is_active) = (round, false);
    }
}

/// The open streams of one ring. All records of the ring pass through it.
pub struct StreamNames {
    capacity: u64,
    arena_bytes: u64,
    /// By their indexes in the ring.
    streams: Vec<Option<OpenStream>>,
    /// The indexes of the open ones.
    open: Vec<usize>,
    round: u64,
    /// Records and bytes of the arena that can be written before the next round.
    records_left: u64,
    bytes_left: u64,
    served_round_at: i64,
    /// A record with the time of the last one.
    last: FeedMeta,
}

impl StreamNames {
    pub fn new(capacity: u64, arena_bytes: u64) -> StreamNames {
        let mut names = StreamNames {
            capacity,
            arena_bytes,
            streams: Vec::new(),
            open: Vec::new(),
            round: 0,
            records_left: 0,
            bytes_left: 0,
            served_round_at: i64::MIN,
            last: FeedMeta::default(),
        };
        names.begin_period();
        names
    }

    /// Writes a record, and the keys that are due before it. Returns false if its blob is too long.
    #[inline]
    pub fn write(&mut self, meta: &FeedMeta, blob: &[u8], put: &mut impl Put) -> bool {
        self.make_room(blob.len(), put);
        self.last = *meta;
        let index = meta.stream_index as usize;
        if meta.kind == FeedRecord::StreamBegin as u8 {
            self.begin(meta, blob);
        } else if let Some(Some(stream)) = self.streams.get_mut(index)
            && stream.begin.pad == meta.pad
        {
            if meta.kind == FeedRecord::StreamEnd as u8 {
                return self.end(meta, put);
            }
            let is_late = stream.round != self.round;
            if is_late {
                stream.repeat(meta, self.round, put);
            }
            stream.is_active = true;
            if is_late {
                self.spend(BLOB_ALIGN);
            }
        }
        put(meta, blob)
    }

    /// Lets `write` put so many messages of one stream into the ring, if no key falls due before any of them. Returns whether it did.
    ///
    /// Their bodies have at most `bytes_max` together. `write` returns the bytes that they take in the arena.
    #[inline(always)]
    pub(super) fn without_keys(
        &mut self,
        first: &FeedMeta,
        count: u64,
        bytes_max: usize,
        write: impl FnOnce() -> u64,
    ) -> bool {
        let Some(Some(stream)) = self.streams.get_mut(first.stream_index as usize) else { return false };
        let is_named = stream.round == self.round && stream.begin.pad == first.pad;
        if !is_named || self.records_left < count || self.bytes_left < bytes_max as u64 + count * BLOB_ALIGN {
            return false;
        }

        self.bytes_left -= write();
        self.records_left -= count;
        self.last = *first;
        stream.is_active = true;
        true
    }

    /// Counts the next record, after the round that is due before it.
    #[inline(always)]
    fn make_room(&mut self, blob_bytes: usize, put: &mut impl Put) {
        let bytes = (blob_bytes as u64).next_multiple_of(BLOB_ALIGN);
        if self.records_left == 0 || self.bytes_left < bytes {
            self.full_round(put);
        }
        self.spend(bytes);
    }

    #[inline]
    fn spend(&mut self, bytes: u64) {
        self.records_left = self.records_left.saturating_sub(1);
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    #[cold]
    fn begin(&mut self, meta: &FeedMeta, key: &[u8]) {
        let index = meta.stream_index as usize;
        self.streams.resize_with(self.streams.len().max(index + 1), || None);
        let begin = FeedMeta { flags: meta.flags | FeedMeta::FLAG_REPEATED, ..*meta };
        let stream = OpenStream { begin, key: key.into(), round: self.round, is_active: false };
        if self.streams[index].replace(stream).is_none() {
            self.open.push(index);
            // The rounds grow, so this one must come earlier.
            if !self.has_few() {
                self.records_left = self.records_left.min(self.capacity / 4);
            }
        }
    }

    #[cold]
    fn end(&mut self, meta: &FeedMeta, put: &mut impl Put) -> bool {
        let key = self.remove(meta.stream_index).map(|stream| stream.key).unwrap_or_default();
        self.bytes_left = self.bytes_left.saturating_sub((key.len() as u64).next_multiple_of(BLOB_ALIGN));
        put(meta, &key) || put(meta, &[])
    }

    /// Repeats the key of an open stream with the flag of the end mark. Readers that do not know the flag see a usual repeat.
    pub(crate) fn end_mark(&mut self, meta: &FeedMeta, put: &mut impl Put) {
        let index = meta.stream_index as usize;
        let Some(Some(stream)) = self.streams.get(index) else { return };
        self.make_room(stream.key.len(), put);
        let key = &self.streams[index].as_ref().expect("a round closes no stream").key;
        put(&FeedMeta { flags: meta.flags | FeedMeta::FLAG_REPEATED | FeedMeta::FLAG_END_MARK, ..*meta }, key);
    }

    /// Closes a stream that gets no record for its end.
    pub(crate) fn abandon(&mut self, index: u32, put: &mut impl Put) {
        if let Some(mut stream) = self.remove(index).filter(|stream| stream.is_active) {
            stream.repeat(&self.last, self.round, put);
            self.spend(BLOB_ALIGN);
        }
    }

    fn remove(&mut self, index: u32) -> Option<OpenStream> {
        self.open.retain(|open| *open != index as usize);
        self.streams.get_mut(index as usize)?.take()
    }

    /// Whether the keys of all open streams take only a small part of the ring.
    fn has_few(&self) -> bool {
        let count = self.open.len() as u64;
        count <= self.capacity / 8 && count * BLOB_ALIGN <= self.arena_bytes / 8
    }

    /// A key must stay for the rest of its round, one period, and the next round. A round is no longer than its period.
    fn begin_period(&mut self) {
        let part = if self.has_few() { 2 } else { 4 };
        self.records_left = (self.capacity / part).clamp(1, ROUND_RECORDS_MAX);
        self.bytes_left = self.arena_bytes / 4;
    }

    /// If there are few streams, it also repeats the quiet ones. Then a reader can list all open streams.
    #[cold]
    fn full_round(&mut self, put: &mut impl Put) {
        self.repeat(self.has_few(), put);
        self.begin_period();
    }

    /// Returns the number of keys.
    fn repeat(&mut self, with_quiet: bool, put: &mut impl Put) -> u64 {
        self.round += 1;
        let mut count = 0;
        for &index in &self.open {
            if let Some(stream) = self.streams[index].as_mut().filter(|stream| with_quiet || stream.is_active) {
                stream.repeat(&self.last, self.round, put);
                count += 1;
            }
        }
        count
    }

    /// Call it regularly while the ring is served to mirrors. `now` is monotonic ns.
    pub fn serve(&mut self, now: i64, put: &mut impl Put) {
        if now < self.served_round_at {
            return;
        }
        self.served_round_at = now.saturating_add(SERVED_ROUND_NS);
        if self.open.iter().any(|&index| self.streams[index].as_ref().is_some_and(|stream| stream.is_active)) {
            for _ in 0..self.repeat(false, put) {
                self.spend(BLOB_ALIGN);
            }
        }
    }
}
