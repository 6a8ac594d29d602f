//! Writes the copy of a segment. A block with a damaged chunk becomes one block for each row of sound chunks.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;

use sluice_base::wire::tri::{
    BlockHeader, BlockIndex, CHUNK_ENTRY_BYTES, ChunkEntry, Codec, Format, HEADER_BYTES, RANGE_ENTRY_BYTES, RangeEntry,
    SECTOR_BYTES, STREAM_ENTRY_BYTES, SegmentIndex, SegmentInfo, TRAILER_BYTES, encode_stream,
};

use super::remains::{Block, Remains};

pub(super) struct SegmentWriter<'a> {
    file: &'a File,
    info: SegmentInfo,
    format: Format,
    index: SegmentIndex,
    end: u64,
}

impl<'a> SegmentWriter<'a> {
    pub fn begin(mut file: &'a File, remains: &Remains<'_>) -> io::Result<SegmentWriter<'a>> {
        let Remains { info, format, .. } = *remains;
        file.write_all(&info.encode(format))?;

        // The streams keep their ids, also behind those that are lost.
        let index =
            SegmentIndex { streams: vec![String::new(); remains.index.streams.len()], ..SegmentIndex::default() };
        Ok(SegmentWriter { file, info, format, index, end: SECTOR_BYTES as u64 })
    }

    pub fn add(&mut self, block: &Block) -> io::Result<()> {
        if block.is_whole() {
            return self.write(block.header, &block.stored, &block.index);
        }

        let mut first = 0;
        for row in block.kept.chunk_by(bool::eq) {
            if row[0] {
                self.add_chunks(block, first..first + row.len())?;
            }
            first += row.len();
        }
        Ok(())
    }

    /// A chunk needs no other one, so its bytes and its checksum stay as they are (docs/formats/tri.md).
    fn add_chunks(&mut self, block: &Block, numbers: Range<usize>) -> io::Result<()> {
        let records = Vec::from_iter(numbers.clone().map(|number| block.chunk(number))).concat();
        let chunks = &block.index.chunks[numbers.clone()];
        let ranges = block.index.ranges.iter().filter(|range| numbers.contains(&range.chunk.into()));
        let index = BlockIndex {
            chunks: chunks
                .iter()
                .map(|chunk| ChunkEntry { offset: chunk.offset - chunks[0].offset, ..*chunk })
                .collect(),
            ranges: ranges.map(|range| RangeEntry { chunk: range.chunk - numbers.start as u16, ..*range }).collect(),
            streams: block.index.streams.clone(),
        };

        let records_in = |chunks: &[ChunkEntry]| chunks.iter().map(|chunk| chunk.records).sum::<u32>();
        let arrival_at =
            |number| block.header.arrival_first.wrapping_add(records_in(&block.index.chunks[..number]).into());
        let header = BlockHeader {
            codec: Codec::None,
            record_count: records_in(chunks),
            records_raw_bytes: records.len() as u32,
            arrival_first: arrival_at(numbers.start),
            arrival_last: arrival_at(numbers.end).wrapping_sub(1),
            time_min: chunks.iter().map(|chunk| chunk.time_min).fold(i64::MAX, i64::min),
            time_max: chunks.iter().map(|chunk| chunk.time_max).fold(i64::MIN, i64::max),
            ..block.header
        };
        self.write(header, &records, &index)
    }

    fn write(&mut self, header: BlockHeader, records: &[u8], index: &BlockIndex) -> io::Result<()> {
        let mut bytes = [&[0; HEADER_BYTES], records].concat();
        index.chunks.iter().for_each(|chunk| chunk.encode(grow(&mut bytes, CHUNK_ENTRY_BYTES)));
        index.ranges.iter().for_each(|range| range.encode(grow(&mut bytes, RANGE_ENTRY_BYTES)));
        for (id, key) in &index.streams {
            encode_stream(*id, key, grow(&mut bytes, STREAM_ENTRY_BYTES + key.len()));
        }

        let header = BlockHeader {
            block_index: self.index.blocks.len() as u32 + 1,
            records_bytes: records.len() as u32,
            index_bytes: (bytes.len() - HEADER_BYTES - records.len()) as u32,
            chunk_count: index.chunks.len() as u16,
            range_count: index.ranges.len() as u32,
            ..header
        };
        header.seal(self.format, &mut bytes);
        bytes.resize(header.padded_bytes(), 0);

        self.index.add(&header, self.end, index).map_err(io::Error::other)?;
        self.end += bytes.len() as u64;
        self.file.write_all(&bytes)
    }

    /// Writes the footer, and pads it until the file has none of these sizes.
    pub fn finish(mut self, taken_sizes: &[u64]) -> io::Result<()> {
        let mut footer = self.index.encode_footer(self.format, &self.info, self.end);
        let trailer_at = footer.len() - TRAILER_BYTES;
        while taken_sizes.contains(&(self.end + footer.len() as u64)) {
            footer.splice(trailer_at..trailer_at, [0; SECTOR_BYTES]);
        }
        self.file.write_all(&footer)
    }
}

/// Adds so many bytes, and returns them.
fn grow(bytes: &mut Vec<u8>, more: usize) -> &mut [u8] {
    let end = bytes.len();
    bytes.resize(end + more, 0);
    &mut bytes[end..]
}
