//! The index area of a block: its chunks, the sequence ranges in them, and the streams.

use twox_hash::XxHash3_128;

use super::record::RangeClass;
use super::{BlockError, BlockHeader, BlockKind, Get, KEY_BYTES_MAX, Put, STREAM_ENTRY_BYTES};

/// Bytes of one entry of the chunk table.
pub const CHUNK_ENTRY_BYTES: usize = 40;
/// Bytes of one entry of the range table.
pub const RANGE_ENTRY_BYTES: usize = 24;

/// One chunk of a block's records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkEntry {
    /// First byte, from the start of the unpacked records.
    pub offset: u32,
    pub records: u32,
    /// Earliest capture time, UTC ns.
    pub time_min: i64,
    /// Latest capture time, UTC ns.
    pub time_max: i64,
    /// XXH3-128 of the chunk's unpacked bytes.
    pub checksum: u128,
}

impl ChunkEntry {
    /// Appends the entry's bytes.
    pub fn encode(&self, out: &mut [u8]) {
        let mut put = Put { bytes: out, at: 0 };
        put.u32(self.offset);
        put.u32(self.records);
        put.u64(self.time_min as u64);
        put.u64(self.time_max as u64);
        put.bytes(&self.checksum.to_le_bytes());
    }
}

/// The sequences of one stream and class in one chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeEntry {
    /// Place of the stream in the block's stream table.
    pub local: u16,
    pub chunk: u16,
    /// Which list it belongs to.
    pub class: RangeClass,
    /// Records.
    pub count: u32,
    /// Lowest sequence.
    pub min: u64,
    /// Highest sequence (a gap's last).
    pub max: u64,
}

impl RangeEntry {
    /// Writes the entry's [`RANGE_ENTRY_BYTES`].
    pub fn encode(&self, out: &mut [u8]) {
        let mut put = Put { bytes: out, at: 0 };
        put.u16(self.local);
        put.u16(self.chunk | (self.class as u16) << 14);
        put.u32(self.count);
        put.u64(self.min);
        put.u64(self.max);
    }
}

/// The parsed index area of a block of records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BlockIndex {
    /// The chunks, in order.
    pub chunks: Vec<ChunkEntry>,
    /// Sequence ranges per (chunk, stream, class), in order of their first record.
    pub ranges: Vec<RangeEntry>,
    /// The streams that the block uses: (segment-local id, key).
    pub streams: Vec<(u32, String)>,
}

impl BlockIndex {
    /// Parses the index area that `header` describes. Call [`BlockHeader::check`] first.
    pub fn parse(header: &BlockHeader, index: &[u8]) -> Result<BlockIndex, BlockError> {
        if index.len() != header.index_bytes as usize {
            return Err(BlockError::Short { need: header.index_bytes.into(), have: index.len() as u64 });
        }
        // A header of records has passed this already; one of another kind has not.
        if header.kind != BlockKind::Records || header.tables_bytes() > index.len() {
            return Err(BlockError::Index("not a block of records"));
        }
        let mut get = Get { bytes: index, at: 0 };
        let mut out = BlockIndex::default();
        out.chunks.reserve_exact(header.chunk_count.into());
        out.ranges.reserve_exact(header.range_count as usize);
        for _ in 0..header.chunk_count {
            out.chunks.push(ChunkEntry {
                offset: get.u32(),
                records: get.u32(),
                time_min: get.u64() as i64,
                time_max: get.u64() as i64,
                checksum: u128::from_le_bytes(get.array()),
            });
        }
        for _ in 0..header.range_count {
            let (local, place) = (get.u16(), get.u16());
            let class = RangeClass::from_u8((place >> 14) as u8).ok_or(BlockError::Index("range class"))?;
            out.ranges.push(RangeEntry {
                local,
                chunk: place & 0x3fff,
                class,
                count: get.u32(),
                min: get.u64(),
                max: get.u64(),
            });
        }
        for _ in 0..header.stream_count {
            out.streams.push(stream_entry(&mut get)?);
        }
        out.consistent(header)?;
        Ok(out)
    }

    fn consistent(&self, header: &BlockHeader) -> Result<(), BlockError> {
        let mut next = 0;
        for chunk in &self.chunks {
            if chunk.offset < next || (next == 0) != (chunk.offset == 0) || chunk.offset >= header.records_raw_bytes {
                return Err(BlockError::Index("chunk offset"));
            }
            next = chunk.offset.max(1);
        }
        let records: u64 = self.chunks.iter().map(|chunk| u64::from(chunk.records)).sum();
        if records != u64::from(header.record_count) {
            return Err(BlockError::Index("chunk records"));
        }
        for range in &self.ranges {
            if usize::from(range.local) >= self.streams.len() || usize::from(range.chunk) >= self.chunks.len() {
                return Err(BlockError::Index("range place"));
            }
        }
        Ok(())
    }

    /// The bytes of chunk `number` inside the unpacked records.
    pub fn chunk_span(&self, header: &BlockHeader, number: usize) -> std::ops::Range<usize> {
        let end = self.chunks.get(number + 1).map_or(header.records_raw_bytes, |next| next.offset);
        self.chunks[number].offset as usize..end as usize
    }

    /// Checks the bytes of chunk `number`.
    pub fn check_chunk(&self, number: usize, bytes: &[u8]) -> Result<(), BlockError> {
        if chunk_checksum(bytes) == self.chunks[number].checksum {
            Ok(())
        } else {
            Err(BlockError::Chunk(number as u32))
        }
    }
}

/// The checksum of a chunk's bytes: XXH3-128.
#[inline(never)]
pub fn chunk_checksum(bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot(bytes)
}

pub(super) fn stream_entry(get: &mut Get<'_>) -> Result<(u32, String), BlockError> {
    if get.left() < STREAM_ENTRY_BYTES {
        return Err(BlockError::Index("stream table"));
    }
    let (id, length) = (get.u32(), usize::from(get.u16()));
    get.at += 2;
    if length > KEY_BYTES_MAX || get.left() < length {
        return Err(BlockError::Index("stream name"));
    }
    let key = std::str::from_utf8(&get.bytes[get.at..get.at + length]).map_err(|_| BlockError::Index("stream name"))?;
    get.at += length;
    Ok((id, key.to_string()))
}

/// Writes one entry of a stream table; returns its bytes.
pub fn encode_stream(id: u32, key: &str, out: &mut [u8]) -> usize {
    assert!(key.len() <= KEY_BYTES_MAX, "stream key of {} bytes", key.len());
    let mut put = Put { bytes: out, at: 0 };
    put.u32(id);
    put.u16(key.len() as u16);
    put.u16(0);
    put.bytes(key.as_bytes());
    put.at
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The released versions check chunks with xxhash-rust. XXH3 has other code for each range of lengths, up to blocks of 1,024 bytes.
    #[test]
    fn the_checksum_is_that_of_the_released_library() {
        let bytes: Vec<u8> = (0..40_000u32).map(|at| (at.wrapping_mul(0x9e37_79b9) >> 24) as u8).collect();
        for length in (0..2_200).chain([16_384, 16_385, 32_768]) {
            let chunk = &bytes[length % 64..][..length];
            assert_eq!(chunk_checksum(chunk), xxhash_rust::xxh3::xxh3_128(chunk), "{length} bytes");
        }
    }
}
