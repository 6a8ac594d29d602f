//! Checks the records of one block in one pass: their checksums, their format, and the index area against them. No I/O.

use sluice_base::wire::tri::{
    BlockError, BlockHeader, BlockIndex, Codec, IndexedRecord, RangeClass, RangeEntry, for_each_indexed,
};

use crate::segments::scan::unpack;
use crate::{RecordKind, is_header};

/// The records in the sound chunks of a block, without its header records.
pub(super) struct Counted {
    pub records: u64,
    pub data_records: u64,
    /// The numbers of the chunks with a wrong checksum, in order. A query still reads the others.
    pub bad_chunks: Vec<usize>,
}

/// It keeps its memory from block to block.
#[derive(Default)]
pub(super) struct BlockChecker {
    unpacked: Vec<u8>,
    ranges: Vec<RangeEntry>,
    /// By stream and class: the index of its last entry in `ranges`.
    last_ranges: Vec<[usize; 3]>,
}

impl BlockChecker {
    pub fn check(&mut self, header: &BlockHeader, index: &BlockIndex, stored: &[u8]) -> Result<Counted, BlockError> {
        let BlockChecker { unpacked, ranges, last_ranges } = self;
        let is_plain = header.codec == Codec::None && stored.len() == header.records_bytes as usize;
        let records = if is_plain { stored } else { unpack(header, stored, unpacked).map(|()| &unpacked[..])? };
        ranges.clear();
        last_ranges.clear();
        last_ranges.resize(index.streams.len(), [usize::MAX; 3]);

        let mut headers = 0;
        let mut bad_chunks = Vec::new();
        let mut block_times = (i64::MAX, i64::MIN);
        for (number, chunk) in index.chunks.iter().enumerate() {
            block_times = (block_times.0.min(chunk.time_min), block_times.1.max(chunk.time_max));
            let span = index.chunk_span(header, number);
            if index.check_chunk(number, &records[span.clone()]).is_err() {
                bad_chunks.push(number);
                continue;
            }

            let first_range = ranges.len();
            let mut times = (i64::MAX, i64::MIN);
            let mut has_unknown_stream = false;
            for_each_indexed(&records[span.clone()], |IndexedRecord { header: record, sequence_last: max, count }| {
                let local = usize::from(record.local);
                let Some(by_class) = last_ranges.get_mut(local) else { return has_unknown_stream = true };
                headers += u64::from(record.kind == RecordKind::Raw && is_header(&index.streams[local].1));
                times = (times.0.min(record.capture_ns), times.1.max(record.capture_ns));

                let class = RangeClass::of(record.kind, record.flags);
                let at = &mut by_class[class as usize];
                if let Some(range) = ranges.get_mut(*at).filter(|_| *at >= first_range) {
                    range.count += count;
                    range.min = range.min.min(record.sequence);
                    range.max = range.max.max(max);
                } else {
                    *at = ranges.len();
                    ranges.push(RangeEntry {
                        local: record.local,
                        chunk: number as u16,
                        class,
                        count,
                        min: record.sequence,
                        max,
                    });
                }
            })?;

            if has_unknown_stream || records_in(&ranges[first_range..]) != u64::from(chunk.records) {
                return Err(BlockError::Record(span.start as u32));
            }
            if times != (chunk.time_min, chunk.time_max) {
                return Err(BlockError::Index("a chunk's times differ from its records"));
            }
        }

        let of_sound_chunks =
            index.ranges.iter().filter(|range| bad_chunks.binary_search(&range.chunk.into()).is_err());
        if !ranges.iter().eq(of_sound_chunks) {
            return Err(BlockError::Index("sequence ranges differ from the records"));
        }
        if block_times != (header.time_min, header.time_max) {
            return Err(BlockError::Index("the block's times differ from its records"));
        }

        let data_records = records_in(ranges.iter().filter(|range| range.class != RangeClass::Mark)) - headers;
        Ok(Counted { records: records_in(&*ranges) - headers, data_records, bad_chunks })
    }
}

fn records_in<'a>(ranges: impl IntoIterator<Item = &'a RangeEntry>) -> u64 {
    ranges.into_iter().map(|range| u64::from(range.count)).sum()
}
