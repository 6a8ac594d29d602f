//! The records of stored ledgers in memory. The writer and all readers of a server share the pages of one index.

use super::format::{Damage, Record, Segment, SegmentHeader};
use crate::buffer::{LedgerLocation, StoredLedger};
use crate::paged::Paged;
use crate::ranges::Ranges;

/// Most memory of a server for each stored ledger: its entry here, its location in the buffer, and its share of pages and segments.
pub const INDEX_BYTES_PER_LEDGER: u64 = 96;

/// A record has at most 2¹⁸ frames. The other 45 bits reach 32 TiB into a segment.
const FRAME_BITS: u32 = 19;
const FRAME_MASK: u32 = (1 << FRAME_BITS) - 1;

/// A record without its sequence. No valid record has a number that is too large for it, and each read compares the two.
#[derive(Clone, Copy, Debug)]
struct Entry {
    segment: u64,
    offset_and_frames: u64,
    wire_bytes: u32,
    raw_bytes: u32,
    xxh64: u64,
    completed_ns: i64,
}

const _: () = assert!(size_of::<Entry>() + size_of::<LedgerLocation>() <= 80);

impl Entry {
    fn of(Record { stored, raw_bytes, xxh64, completed_ns }: Record) -> Entry {
        Entry {
            segment: stored.segment,
            offset_and_frames: stored.offset << FRAME_BITS | u64::from(stored.frames.min(FRAME_MASK)),
            wire_bytes: stored.wire_bytes.try_into().unwrap_or(u32::MAX),
            raw_bytes: raw_bytes.try_into().unwrap_or(u32::MAX),
            xxh64,
            completed_ns,
        }
    }

    fn record(&self, sequence: u32) -> Record {
        let stored = StoredLedger {
            sequence,
            frames: self.offset_and_frames as u32 & FRAME_MASK,
            wire_bytes: self.wire_bytes.into(),
            segment: self.segment,
            offset: self.offset_and_frames >> FRAME_BITS,
        };
        Record { stored, raw_bytes: self.raw_bytes.into(), xxh64: self.xxh64, completed_ns: self.completed_ns }
    }
}

/// Records by their sequence. [`Paged`] describes the methods.
#[derive(Clone, Default, Debug)]
pub(crate) struct Index(Paged<Entry>);

impl Index {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> &Ranges {
        self.0.ranges()
    }

    pub fn get(&self, sequence: u32) -> Option<Record> {
        Some(self.0.get(sequence)?.record(sequence))
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Record> + '_ {
        self.0.iter().map(|(sequence, entry)| entry.record(sequence))
    }

    pub fn first(&self) -> Option<Record> {
        self.iter().next()
    }

    pub fn last(&self) -> Option<Record> {
        self.iter().next_back()
    }

    pub fn insert(&mut self, record: Record) {
        self.0.insert(record.stored.sequence, Entry::of(record));
    }

    pub fn remove(&mut self, sequence: u32) -> Option<Record> {
        Some(self.0.remove(sequence)?.record(sequence))
    }

    /// Takes all records of `other`. They replace its own.
    pub fn add(&mut self, other: &Index) {
        self.0.add_from(&other.0, 0, u32::MAX);
    }

    /// The records from `first` to `last`.
    pub fn within(&self, first: u32, last: u32) -> Index {
        let mut part = Index::default();
        part.0.add_from(&self.0, first, last);
        part
    }

    /// The ledgers that are read from this segment. It looks at each record.
    pub fn in_segment(&self, segment: u64) -> Ranges {
        let inside = self.0.iter().filter(|(_, entry)| entry.segment == segment);
        inside.map(|(sequence, _)| (sequence, sequence)).collect()
    }

    pub fn catch_up(&mut self, original: &Index, changed: &Ranges) {
        self.0.catch_up(&original.0, changed);
    }

    pub fn shrink(&mut self) {
        self.0.shrink();
    }
}

impl FromIterator<Record> for Index {
    fn from_iter<I: IntoIterator<Item = Record>>(records: I) -> Index {
        let mut index = Index::default();
        records.into_iter().for_each(|record| index.insert(record));
        index
    }
}

/// A [`Segment`] whose records a directory's index can share.
#[derive(Debug)]
pub(crate) struct IndexedSegment {
    pub header: SegmentHeader,
    pub records: Index,
    pub end: u64,
    pub sealed: bool,
    pub damage: Option<Damage>,
}

impl IndexedSegment {
    pub fn of(Segment { header, records, end, sealed, damage }: Segment) -> IndexedSegment {
        IndexedSegment { header, records: records.into_iter().collect(), end, sealed, damage }
    }

    pub fn into_segment(self) -> Segment {
        let IndexedSegment { header, records, end, sealed, damage } = self;
        Segment { header, records: records.iter().collect(), end, sealed, damage }
    }
}
