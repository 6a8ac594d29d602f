//! The keys of a ring's streams, for a reader: from the records that it reads, and from a search of the ring.

use std::collections::BTreeMap;

use sluice_base::sync::slots::{self, SlotRead};
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};

use super::part_files::PART_COUNT_SHIFT;
use crate::mapping::MappedRing;
use crate::raw::append_record;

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
    /// The sequence after the last message or gap that the reader got of it; 0 before that.
    next: u64,
    /// The reader got such a record from this ring.
    is_read: bool,
    /// Its beginning has [`FeedMeta::FLAG_CONTINUED`].
    is_continued: bool,
    /// The reader got its end.
    has_ended: bool,
}

/// How far a reader has come in a stream of an earlier ring.
#[derive(Clone, Copy, Debug)]
struct Reached {
    next: u64,
    has_ended: bool,
}

/// How a record follows those of earlier rings.
pub(super) enum Continuity {
    Next,
    /// The messages from this sequence up to the record are missing.
    Jump(u64),
    /// An earlier ring had it.
    Repeated,
    /// An earlier ring had the sequences below this one. The record is a gap or a beginning.
    From(u64),
}

/// The next sequence of each stream that a reader had in earlier rings, by key.
#[derive(Clone, Default, Debug)]
pub(super) struct Earlier(BTreeMap<String, Reached>);

impl Earlier {
    /// Adds the streams of a ring. Beyond 65,536 streams, those of the rings before it are forgotten.
    pub fn add(&mut self, keys: &StreamKeys) {
        if self.0.len() > 16 * STREAMS_MAX {
            self.0.clear();
        }
        let read = keys.by_index.all().filter(|known| known.next > 0);
        self.0.extend(read.map(|known| (known.key.clone(), Reached { next: known.next, has_ended: known.has_ended })));
    }
}

/// The streams by their index. A reader looks one up for each record.
#[derive(Default, Debug)]
struct ByIndex {
    /// Indexes below [`STREAMS_MAX`].
    table: Vec<Option<Known>>,
    /// Rings of earlier releases can have higher ones.
    higher: BTreeMap<u32, Known>,
    count: usize,
}

impl ByIndex {
    #[inline(always)]
    fn get(&self, index: u32) -> Option<&Known> {
        match self.table.get(index as usize) {
            Some(known) => known.as_ref(),
            None => self.get_higher(index),
        }
    }

    #[cold]
    fn get_higher(&self, index: u32) -> Option<&Known> {
        self.higher.get(&index)
    }

    fn all(&self) -> impl Iterator<Item = &Known> {
        self.table.iter().flatten().chain(self.higher.values())
    }

    fn get_mut(&mut self, index: u32) -> Option<&mut Known> {
        self.table.get_mut(index as usize).map_or_else(|| self.higher.get_mut(&index), Option::as_mut)
    }

    fn insert(&mut self, index: u32, known: Known) {
        let at = index as usize;
        let before = if at < STREAMS_MAX {
            self.table.resize_with(self.table.len().max(at + 1), || None);
            self.table[at].replace(known)
        } else {
            self.higher.insert(index, known)
        };
        self.count += usize::from(before.is_none());
    }
}

#[derive(Default, Debug)]
pub(super) struct StreamKeys {
    by_index: ByIndex,
    /// The number of the feed's rings, as its producer states it; 0 if unknown.
    pub part_count: u16,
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
        self.part_count = self.part_count.max(meta.flags >> PART_COUNT_SHIFT);
        let is_continued = meta.flags & FeedMeta::FLAG_CONTINUED != 0;
        let has_room = self.by_index.count < STREAMS_MAX;
        match self.by_index.get_mut(meta.stream_index) {
            Some(known) if known.pad == meta.pad && known.key.as_bytes() == blob => {
                known.search = self.searches;
                known.is_continued |= is_continued;
            }
            None if !has_room => {}
            _ => {
                let key = String::from_utf8_lossy(blob).into_owned();
                self.by_index.insert(
                    meta.stream_index,
                    Known {
                        pad: meta.pad,
                        key,
                        search: self.searches,
                        next: 0,
                        is_read: false,
                        is_continued,
                        has_ended: false,
                    },
                );
            }
        }
    }

    /// The key of a record's stream, if it is known.
    #[inline(always)]
    pub fn key(&self, meta: &FeedMeta) -> Option<&str> {
        self.by_index.get(meta.stream_index).filter(|known| known.pad == meta.pad).map(|known| known.key.as_str())
    }

    /// Notes a message. Returns false, and notes nothing, if it needs [`StreamKeys::pass`].
    #[inline(always)]
    pub fn pass_message(&mut self, meta: &FeedMeta) -> bool {
        match self.by_index.table.get_mut(meta.stream_index as usize) {
            Some(Some(known)) if known.pad == meta.pad && known.is_read => {
                known.next = meta.sequence.wrapping_add(1);
                true
            }
            _ => false,
        }
    }

    /// Notes a record. If its stream has jumped since an earlier ring, it notes only the jump.
    pub fn pass(&mut self, meta: &FeedMeta, gap_last: Option<u64>, earlier: &Earlier) -> Continuity {
        let Some(known) = self.by_index.get_mut(meta.stream_index).filter(|known| known.pad == meta.pad) else {
            return Continuity::Next;
        };
        let has_messages = match FeedRecord::of(meta.kind) {
            Some(FeedRecord::Message | FeedRecord::Gap) => true,
            Some(FeedRecord::StreamBegin) => false,
            kind => {
                known.has_ended |= kind == Some(FeedRecord::StreamEnd);
                return Continuity::Next;
            }
        };

        let last = gap_last.unwrap_or(meta.sequence);
        let mut continuity = Continuity::Next;
        if !known.is_read
            && let Some(reached) = earlier.0.get(&known.key)
        {
            let next = known.next.max(reached.next);
            if next < meta.sequence {
                known.next = meta.sequence;
                return Continuity::Jump(next);
            }

            // Only a crash leaves the store behind the ring. A name alone proves nothing: a second replay has the same one.
            if next > meta.sequence && known.is_continued && !reached.has_ended {
                if has_messages && last < next {
                    return Continuity::Repeated;
                }
                continuity = Continuity::From(next);
            }
        }

        if has_messages {
            known.next = last.wrapping_add(1);
            known.is_read = true;
        }
        continuity
    }

    /// The reader leaves out records on purpose, so the next ring shows no loss.
    pub fn forget_sequences(&mut self) {
        let ByIndex { table, higher, .. } = &mut self.by_index;
        table.iter_mut().flatten().chain(higher.values_mut()).for_each(|known| known.next = 0);
    }

    pub fn all(&self) -> impl Iterator<Item = &str> {
        self.by_index.all().map(|known| known.key.as_str())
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
                        || self.by_index.get(meta.stream_index).is_none_or(|known| known.search != self.searches)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_and_high_indexes_share_one_limit() {
        let begin =
            |stream_index| FeedMeta { stream_index, kind: FeedRecord::StreamBegin as u8, ..FeedMeta::default() };
        let mut keys = StreamKeys::default();
        for index in [u32::MAX - 1, 4_096].into_iter().chain((0..4_096).rev()) {
            keys.take(&begin(index), b"first");
            keys.take(&begin(index), index.to_string().as_bytes());
        }
        let found = [1, 2, 4_095, 4_096, 4_097].map(|index| keys.key(&begin(index)));
        assert_eq!(found, [None, Some("2"), Some("4095"), Some("4096"), None]);
        assert_eq!((keys.all().count(), keys.all().next(), keys.all().last()), (4_096, Some("2"), Some("4294967294")));
        assert_eq!(keys.key(&FeedMeta { pad: [1; 6], ..begin(2) }), None, "a later stream with this index");
    }
}
