//! Writes the records of a replay into its ring, with the names of their streams.

use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};
use sluice_ring::feed::indexes::{StreamIndex, StreamIndexes};
use sluice_ring::feed::names::{Put, StreamNames};
use sluice_ring::{BytesProducer, RingError};
use sluice_store::FoundRecord;
use zerocopy::IntoBytes;

use super::BEAT_NS;

/// The ring that the player writes.
pub(super) struct Stage {
    ring: BytesProducer,
    /// Of a feed: the indexes of the streams that have not ended, by their numbers in the store.
    open: Vec<(usize, StreamIndex)>,
    indexes: StreamIndexes,
    names: StreamNames,
    pub unpublished: u32,
    pub beat_at: i64,
}

impl Stage {
    pub fn new(ring: BytesProducer, capacity: u64, arena_bytes: u64) -> Stage {
        let names = StreamNames::new(capacity, arena_bytes);
        Stage { ring, open: Vec::new(), indexes: StreamIndexes::default(), names, unpublished: 0, beat_at: 0 }
    }

    /// Publishes the records so far, or a heartbeat.
    pub fn show(&mut self, now: i64) {
        if self.ring.is_served() {
            let (names, mut put) = self.output();
            names.serve(now, &mut put);
        }
        match std::mem::take(&mut self.unpublished) {
            0 => self.ring.beat(),
            _ => drop(self.ring.publish()),
        }
        self.beat_at = now + BEAT_NS;
    }

    /// Returns `false` if the blob is too long for the ring.
    pub fn write(&mut self, record: &[u8], flags: u32, blob: &[u8]) -> Result<bool, RingError> {
        match self.ring.write_next(record, flags, blob) {
            Err(RingError::BlobTooLong { .. }) => return Ok(false),
            written => written?,
        }
        self.unpublished += 1;
        Ok(true)
    }

    /// Writes a record of a feed, and before it the names of the streams if necessary.
    pub fn write_feed(
        &mut self,
        found: &FoundRecord<'_>,
        key: &str,
        mut meta: FeedMeta,
        record: FeedRecord,
    ) -> Result<bool, RingError> {
        let index = self.index(found.stream, key, &meta);
        meta = index.mark(meta);
        let blob = match record {
            FeedRecord::StreamBegin => key.as_bytes(),
            FeedRecord::StreamEnd => &[],
            FeedRecord::SideState => {
                meta.flags = if found.body.first() == Some(&1) { FeedMeta::FLAG_LIVE } else { 0 };
                &[]
            }
            FeedRecord::Message | FeedRecord::Gap => found.body,
        };
        let taken = self.write_named(&meta, blob);
        if record == FeedRecord::StreamEnd {
            self.open.retain(|(stream, ..)| *stream != found.stream);
            self.indexes.give_back(index);
        }
        Ok(taken)
    }

    /// The index of a stream. Publishes its key before its first record.
    fn index(&mut self, stream: usize, key: &str, meta: &FeedMeta) -> StreamIndex {
        if let Some((_, index)) = self.open.iter().find(|(known, _)| *known == stream) {
            return *index;
        }
        let index = self.indexes.take(stream);
        self.open.push((stream, index));
        if meta.kind != FeedRecord::StreamBegin as u8 {
            let begin =
                FeedMeta { kind: FeedRecord::StreamBegin as u8, flags: FeedMeta::FLAG_REPEATED, ..index.mark(*meta) };
            self.write_named(&begin, key.as_bytes());
        }
        index
    }

    /// Returns `false` if the blob is too long for the ring.
    fn write_named(&mut self, meta: &FeedMeta, blob: &[u8]) -> bool {
        let (names, mut put) = self.output();
        names.write(meta, blob, &mut put)
    }

    /// The names of a feed's streams, and the way into the ring.
    fn output(&mut self) -> (&mut StreamNames, impl Put) {
        let Stage { ring, names, unpublished, .. } = self;
        let put = move |meta: &FeedMeta, blob: &[u8]| {
            let is_written = ring.write_next(meta.as_bytes(), 0, blob).is_ok();
            *unpublished += u32::from(is_written);
            is_written
        };
        (names, put)
    }
}
