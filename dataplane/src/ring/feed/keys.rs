//! The keys of a ring's streams, for a reader: from the records that it reads, and from a search of the ring.

use std::collections::BTreeMap;

use crate::ring::mapping::MappedRing;
use crate::ring::raw::append_record;
use crate::sync::slots::{self, SlotRead};
use crate::wire::feed_record::{FeedMeta, FeedRecord};

/// Longest stream key to store. The longest known keys have about 60 bytes.
const KEY_BYTES_MAX: usize = 256;
/// Most streams to store: a feed has no more.
const STREAMS_MAX: usize = 4_096;

#[derive(Debug)]
struct Known {
    /// [`FeedMeta::pad`], which differs between the streams of one index.
    pad: [u8; 6],
    key: String,
    /// [`StreamKeys::searches`] when it was found.
    search: u64,
}

#[derive(Default, Debug)]
pub(super) struct StreamKeys {
    by_index: BTreeMap<u32, Known>,
    /// Searches of the complete ring.
    searches: u64,
    /// The last search has seen the records below this sequence.
    searched: u64,
    /// The reader's lapped records at that time.
    lapped: u64,
    record: Vec<u8>,
}

/// Whether a record of this kind has the key of its stream as its blob.
#[inline]
fn has_key(meta: &FeedMeta) -> bool {
    meta.kind == FeedRecord::StreamBegin as u8 || meta.kind == FeedRecord::StreamEnd as u8
}

impl StreamKeys {
    /// Takes the key from a record that has one.
    #[inline]
    pub fn take(&mut self, meta: &FeedMeta, blob: &[u8]) {
        // In rings of earlier releases, the end of a stream has no key.
        if !has_key(meta) || blob.len() > KEY_BYTES_MAX || (blob.is_empty() && meta.kind == FeedRecord::StreamEnd as u8)
        {
            return;
        }
        let has_room = self.by_index.len() < STREAMS_MAX;
        match self.by_index.get_mut(&meta.stream_index) {
            Some(known) if known.pad == meta.pad && known.key.as_bytes() == blob => known.search = self.searches,
            None if !has_room => {}
            _ => {
                let key = String::from_utf8_lossy(blob).into_owned();
                self.by_index.insert(meta.stream_index, Known { pad: meta.pad, key, search: self.searches });
            }
        }
    }

    /// The key of a record's stream, if it is known.
    #[inline]
    pub fn key(&self, meta: &FeedMeta) -> Option<&str> {
        self.by_index.get(&meta.stream_index).filter(|known| known.pad == meta.pad).map(|known| known.key.as_str())
    }

    pub fn all(&self) -> impl Iterator<Item = &str> {
        self.by_index.values().map(|known| known.key.as_str())
    }

    /// Takes the keys that the ring has, for a reader at sequence `at`. Of the streams of one index it takes `wanted`, or else the
    /// last one before `at`, or else the first one after it. It reads each slot once, until the reader is lapped.
    #[cold]
    pub fn search(&mut self, ring: &MappedRing, at: u64, wanted: Option<&FeedMeta>, lapped: u64) {
        if std::mem::replace(&mut self.lapped, lapped) != lapped {
            (self.searches, self.searched) = (self.searches + 1, 0);
        }
        let head = ring.head();
        let mut record = std::mem::take(&mut self.record);
        self.searched = self.searched.max(ring.geometry.oldest(head));
        // The writer publishes its head after a batch, and continues during the search. So there can be records after the head.
        for sequence in self.searched..=head.saturating_add(2 * ring.geometry.capacity).min(slots::BUSY - 2) {
            let read = slots::read::<_, FeedMeta>(ring.slot(sequence), sequence);
            if sequence > head && matches!(read, SlotRead::Older | SlotRead::Busy) {
                break;
            }
            self.searched = sequence + 1;
            let SlotRead::Record(meta) = read else { continue };
            if !has_key(&meta) {
                continue;
            }
            let is_taken = match wanted.filter(|wanted| wanted.stream_index == meta.stream_index) {
                Some(wanted) => wanted.pad == meta.pad,
                None => {
                    sequence < at
                        || self.by_index.get(&meta.stream_index).is_none_or(|known| known.search != self.searches)
                }
            };
            record.clear();
            if is_taken && append_record(ring, sequence, &mut record) == SlotRead::Record(true) {
                self.take(&meta, &record[ring.geometry.payload_bytes()..]);
            }
        }
        self.record = record;
    }
}
