//! Totals of one segment, without the list of its blocks. They show whether a query needs the segment.

use std::sync::Arc;

use sluice_base::wire::tri::{BlockEntry, RangeClass, SegmentIndex, StampSource};

use crate::is_header;

/// Records and sequences of one stream and class in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClassTotals {
    /// Records; 0 if the segment has none of this class.
    pub records: u64,
    /// Lowest sequence.
    pub min: u64,
    /// Highest sequence (for a gap, its last one).
    pub max: u64,
}

impl ClassTotals {
    fn add(&mut self, records: u64, min: u64, max: u64) {
        (self.min, self.max) = match self.records {
            0 => (min, max),
            _ => (self.min.min(min), self.max.max(max)),
        };
        self.records += records;
    }

    /// Lowest and highest sequence, if there is a record.
    pub fn span(&self) -> Option<(u64, u64)> {
        (self.records > 0).then_some((self.min, self.max))
    }

    fn meets(&self, first: u64, last: u64) -> bool {
        self.records > 0 && self.max >= first && self.min <= last
    }
}

/// Totals of one stream in a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamTotals {
    /// Its key; empty if the only block with the key is lost, and for header records.
    pub key: Arc<str>,
    /// By [`RangeClass`]: data, late fills, marks.
    pub classes: [ClassTotals; 3],
}

impl StreamTotals {
    /// The totals of a class.
    pub fn class(&self, class: RangeClass) -> &ClassTotals {
        &self.classes[class as usize]
    }

    /// Whether a record's sequence can be in `first..=last`.
    pub fn meets(&self, first: u64, last: u64) -> bool {
        self.classes.iter().any(|class| class.meets(first, last))
    }
}

/// Totals of a segment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SegmentSummary {
    /// Blocks of records.
    pub blocks: u32,
    /// Records in them, without the header records.
    pub records: u64,
    /// Bytes of the blocks in the file.
    pub bytes: u64,
    /// First and last arrival index. This and the next fields have no meaning without a block.
    pub arrivals: (u64, u64),
    /// Earliest and latest capture time.
    pub time_span: (i64, i64),
    /// The source of the capture times in the last block.
    pub stamp_source: StampSource,
    /// Clock epoch of the last block.
    pub clock_epoch: u8,
    /// TAI − UTC of the last block, in seconds.
    pub tai_offset_s: i16,
    /// The streams, in the order of their ids in the segment.
    pub streams: Vec<StreamTotals>,
}

impl SegmentSummary {
    /// The totals of a segment's index.
    pub fn of(index: &SegmentIndex) -> SegmentSummary {
        let streams = index.streams.iter();
        let mut streams: Vec<StreamTotals> =
            streams.map(|key| StreamTotals { key: key.as_str().into(), classes: Default::default() }).collect();
        for range in &index.ranges {
            if let Some(stream) = streams.get_mut(range.stream as usize) {
                stream.classes[range.class as usize].add(range.count.into(), range.min, range.max);
            }
        }
        let (Some(first), Some(last)) = (index.blocks.first(), index.blocks.last()) else {
            return SegmentSummary { streams, ..SegmentSummary::default() }.without_headers();
        };
        let blocks = index.blocks.iter();
        SegmentSummary {
            blocks: index.blocks.len() as u32,
            records: index.records(),
            bytes: blocks.clone().map(BlockEntry::padded_bytes).sum(),
            arrivals: (first.arrival_first, blocks.clone().map(|block| block.arrival_last).max().unwrap_or(0)),
            time_span: blocks
                .fold((i64::MAX, i64::MIN), |(min, max), block| (min.min(block.time_min), max.max(block.time_max))),
            stamp_source: last.stamp_source,
            clock_epoch: last.clock_epoch,
            tai_offset_s: last.tai_offset_s,
            streams,
        }
        .without_headers()
    }

    /// Hides the header records. All readers get their streams from here, and skip the records of a stream without a key.
    pub(crate) fn without_headers(mut self) -> SegmentSummary {
        for stream in self.streams.iter_mut().filter(|stream| is_header(&stream.key)) {
            let headers = stream.class(RangeClass::Data).records;
            self.records = self.records.saturating_sub(headers);
            *stream = StreamTotals { key: Arc::default(), classes: Default::default() };
            // No reader uses the sequences of a class without records. So one of them keeps the number, also in the store's index.
            stream.classes[RangeClass::Data as usize].max = headers;
        }
        self
    }

    /// The arrival indexes in its blocks: those of the records, and those of the header records.
    pub(crate) fn arrival_count(&self) -> u64 {
        let data = self.streams.iter().map(|stream| stream.class(RangeClass::Data));
        data.filter(|data| data.records == 0).fold(self.records, |sum, data| sum.saturating_add(data.max))
    }

    /// Earliest and latest capture time; `None` without a record.
    pub fn times(&self) -> Option<(i64, i64)> {
        (self.blocks > 0).then_some(self.time_span)
    }

    /// Whether a record can be captured in `from..=to`.
    pub fn meets_time(&self, from: i64, to: i64) -> bool {
        self.times().is_some_and(|(min, max)| max >= from && min <= to)
    }
}
