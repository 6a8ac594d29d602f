//! The first block of a segment, its footer and its trailer.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64;

use super::index::{BlockIndex, RangeEntry, encode_stream, stream_entry};
use super::record::RangeClass;
use super::{
    BLOCK_BYTES_MAX, BLOCK_STREAMS_MAX, BlockError, BlockHeader, BlockKind, CHUNK_BYTES, Codec, Format, Get,
    HEADER_BYTES, Put, SECTOR_BYTES, STREAM_ENTRY_BYTES, StampSource, pad,
};

/// First bytes of the trailer of a sealed segment.
pub const TRAILER_MAGIC: [u8; 8] = *b"TRISEALD";
/// Bytes of the trailer: the last of a sealed segment.
pub const TRAILER_BYTES: usize = 64;
const FOOTER_HEAD_BYTES: usize = 64;
const BLOCK_ENTRY_BYTES: usize = 72;
const SEGMENT_RANGE_BYTES: usize = 32;
const SEGMENT_BODY_BYTES: usize = 64;

/// The contents of a segment's first block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentInfo {
    /// The segment's identity.
    pub uuid: [u8; 16],
    /// The segment's number in its store, from 1.
    pub number: u64,
    /// When it was created, UTC ns.
    pub created_ns: i64,
    /// Block size that the writer was set to.
    pub block_bytes: u32,
    /// The clock of the capture times when the segment was created; each block has its own.
    pub stamp_source: StampSource,
}

impl SegmentInfo {
    /// The segment's first [`SECTOR_BYTES`] bytes.
    pub fn encode(&self, format: Format) -> [u8; SECTOR_BYTES] {
        let mut out = [0; SECTOR_BYTES];
        let mut put = Put { bytes: &mut out[HEADER_BYTES..HEADER_BYTES + SEGMENT_BODY_BYTES], at: 0 };
        put.u64(self.created_ns as u64);
        put.u32(self.block_bytes);
        put.u32(CHUNK_BYTES as u32);
        let version = concat!("sluice ", env!("CARGO_PKG_VERSION")).as_bytes();
        put.bytes(&version[..version.len().min(32)]);
        let mut header = plain_header(BlockKind::Segment, self.uuid, self.number, 0, SEGMENT_BODY_BYTES as u32);
        header.stamp_source = self.stamp_source;
        header.seal(format, &mut out);
        out
    }

    /// Reads and checks the first block of a segment.
    pub fn parse(bytes: &[u8]) -> Result<SegmentInfo, BlockError> {
        let header = BlockHeader::parse(bytes)?;
        if header.kind != BlockKind::Segment {
            return Err(BlockError::Field { name: "kind", value: header.kind as u64 });
        }
        let index = bytes
            .get(HEADER_BYTES..header.block_bytes())
            .filter(|index| index.len() >= 16)
            .ok_or(BlockError::Short { need: header.block_bytes() as u64, have: bytes.len() as u64 })?;
        BlockHeader::check(bytes, index)?;
        let mut get = Get { bytes: index, at: 0 };
        Ok(SegmentInfo {
            uuid: header.uuid,
            number: header.segment_number,
            created_ns: get.u64() as i64,
            block_bytes: get.u32(),
            stamp_source: header.stamp_source,
        })
    }
}

fn plain_header(kind: BlockKind, uuid: [u8; 16], number: u64, block_index: u32, index_bytes: u32) -> BlockHeader {
    BlockHeader {
        kind,
        codec: Codec::None,
        stamp_source: StampSource::Unknown,
        clock_epoch: 0,
        tai_offset_s: 0,
        uuid,
        segment_number: number,
        block_index,
        record_count: 0,
        records_bytes: 0,
        records_raw_bytes: 0,
        index_bytes,
        chunk_count: 0,
        stream_count: 0,
        range_count: 0,
        arrival_first: 0,
        arrival_last: 0,
        time_min: 0,
        time_max: 0,
    }
}

/// One block of records as the footer lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockEntry {
    /// Position of the block in the file, in bytes.
    pub offset: u64,
    /// The block's number in its segment.
    pub block_index: u32,
    pub record_count: u32,
    /// Bytes of the records as stored.
    pub records_bytes: u32,
    /// Bytes of the records, unpacked.
    pub records_raw_bytes: u32,
    /// Bytes of the index area.
    pub index_bytes: u32,
    /// How the records are stored.
    pub codec: Codec,
    /// The clock of the capture times.
    pub stamp_source: StampSource,
    pub clock_epoch: u8,
    /// TAI − UTC in seconds.
    pub tai_offset_s: i16,
    /// Arrival index of the first record.
    pub arrival_first: u64,
    /// Arrival index of the last record.
    pub arrival_last: u64,
    /// Earliest capture time, UTC ns.
    pub time_min: i64,
    /// Latest capture time, UTC ns.
    pub time_max: i64,
}

impl BlockEntry {
    /// The entry of a block with this header at byte `offset` of its file.
    pub fn of(header: &BlockHeader, offset: u64) -> BlockEntry {
        BlockEntry {
            offset,
            block_index: header.block_index,
            record_count: header.record_count,
            records_bytes: header.records_bytes,
            records_raw_bytes: header.records_raw_bytes,
            index_bytes: header.index_bytes,
            codec: header.codec,
            stamp_source: header.stamp_source,
            clock_epoch: header.clock_epoch,
            tai_offset_s: header.tai_offset_s,
            arrival_first: header.arrival_first,
            arrival_last: header.arrival_last,
            time_min: header.time_min,
            time_max: header.time_max,
        }
    }

    /// Bytes of the block in the file, with padding.
    pub fn padded_bytes(&self) -> u64 {
        pad(HEADER_BYTES + self.records_bytes as usize + self.index_bytes as usize) as u64
    }
}

/// The sequences of one stream and class in one block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentRange {
    /// Segment-local stream id.
    pub stream: u32,
    /// Place of the block in [`SegmentIndex::blocks`].
    pub block: u32,
    /// Which list it belongs to.
    pub class: RangeClass,
    /// Records.
    pub count: u32,
    /// Lowest sequence.
    pub min: u64,
    /// Highest sequence.
    pub max: u64,
}

/// The index of a segment, for finding records. It comes from the footer, or from a scan of the blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SegmentIndex {
    /// Stream keys by segment-local id.
    pub streams: Vec<String>,
    /// The blocks of records in file order.
    pub blocks: Vec<BlockEntry>,
    /// Ranges in block order.
    pub ranges: Vec<SegmentRange>,
}

impl SegmentIndex {
    /// Adds a block with its index area. A stream must have the same id in the whole segment.
    pub fn add(&mut self, header: &BlockHeader, offset: u64, index: &BlockIndex) -> Result<(), BlockError> {
        for (id, key) in &index.streams {
            self.name_stream(*id, key)?;
        }
        if index.streams.len() > BLOCK_STREAMS_MAX {
            return Err(BlockError::Index("stream table"));
        }
        self.add_block(BlockEntry::of(header, offset), &index.ranges, |local| index.streams[local].0);
        Ok(())
    }

    /// Adds a block, with one range for each stream and class. `id_of` gives the id of a stream in the block's table.
    pub fn add_block(&mut self, entry: BlockEntry, ranges: &[RangeEntry], id_of: impl Fn(usize) -> u32) {
        let (block, from) = (self.blocks.len() as u32, self.ranges.len());
        self.blocks.push(entry);
        let mut places = [[u16::MAX; 3]; BLOCK_STREAMS_MAX];
        for &RangeEntry { local, class, count, min, max, .. } in ranges {
            let place = &mut places[usize::from(local)][class as usize];
            // A new range goes to the end. So the search of `add_range` ends at its first step.
            *place = (*place).min((self.ranges.len() - from) as u16);
            let range = SegmentRange { stream: id_of(local.into()), block, class, count, min, max };
            self.add_range(from + usize::from(*place), range);
        }
    }

    /// Gives a segment-local id its key.
    pub fn name_stream(&mut self, id: u32, key: &str) -> Result<(), BlockError> {
        let place = id as usize;
        // Ids are dense: a jump is damage that passed the checksum, or a writer's bug.
        if place > self.streams.len() + BLOCK_STREAMS_MAX {
            return Err(BlockError::Index("stream id"));
        }
        if place >= self.streams.len() {
            self.streams.resize(place + 1, String::new());
        }
        match self.streams[place].as_str() {
            "" => self.streams[place] = key.to_string(),
            known if known == key => {}
            _ => return Err(BlockError::Index("one stream id has two names")),
        }
        Ok(())
    }

    /// Adds a range of the block whose ranges begin at `from`. Joins it with the last one of its stream and class.
    pub fn add_range(&mut self, from: usize, range: SegmentRange) {
        let known = self.ranges[from..].iter_mut().find(|r| r.stream == range.stream && r.class == range.class);
        match known {
            Some(known) => {
                known.count += range.count;
                known.min = known.min.min(range.min);
                known.max = known.max.max(range.max);
            }
            None => self.ranges.push(range),
        }
    }

    pub fn records(&self) -> u64 {
        self.blocks.iter().map(|block| u64::from(block.record_count)).sum()
    }

    /// Bytes of the padded footer after adding so many blocks, ranges and bytes of stream entries.
    pub fn footer_bytes(&self, blocks: usize, ranges: usize, stream_bytes: usize) -> usize {
        let streams: usize = self.streams.iter().map(|key| STREAM_ENTRY_BYTES + key.len()).sum();
        let body = FOOTER_HEAD_BYTES
            + (self.blocks.len() + blocks) * BLOCK_ENTRY_BYTES
            + (self.ranges.len() + ranges) * SEGMENT_RANGE_BYTES
            + streams
            + stream_bytes;
        pad(HEADER_BYTES + body + TRAILER_BYTES)
    }

    /// The footer: a block to be written at byte `offset`, padded, with the trailer as its last bytes.
    pub fn encode_footer(&self, format: Format, info: &SegmentInfo, offset: u64) -> Vec<u8> {
        let keys: usize = self.streams.iter().map(|key| STREAM_ENTRY_BYTES + key.len()).sum();
        let body =
            FOOTER_HEAD_BYTES + self.blocks.len() * BLOCK_ENTRY_BYTES + self.ranges.len() * SEGMENT_RANGE_BYTES + keys;
        let mut out = vec![0; pad(HEADER_BYTES + body + TRAILER_BYTES)];
        let block_index = self.blocks.last().map_or(1, |last| last.block_index + 1);
        let header = plain_header(BlockKind::Footer, info.uuid, info.number, block_index, body as u32);
        let mut put = Put { bytes: &mut out[HEADER_BYTES..HEADER_BYTES + body], at: 0 };
        put.u64(self.records());
        put.u32(self.blocks.len() as u32);
        put.u32(self.streams.len() as u32);
        put.u32(self.ranges.len() as u32);
        put.u32(0);
        put.u64(self.blocks.first().map_or(0, |b| b.arrival_first));
        put.u64(self.blocks.last().map_or(0, |b| b.arrival_last));
        put.u64(self.blocks.iter().map(|b| b.time_min).min().unwrap_or(0) as u64);
        put.u64(self.blocks.iter().map(|b| b.time_max).max().unwrap_or(0) as u64);
        put.u64(info.created_ns as u64);
        self.blocks.iter().for_each(|block| put_block_entry(&mut put, block));
        for range in &self.ranges {
            put.u32(range.stream);
            put.u32(range.block);
            put.u32(range.count);
            put.u32(range.class as u32);
            put.u64(range.min);
            put.u64(range.max);
        }
        for (id, key) in self.streams.iter().enumerate() {
            put.at += encode_stream(id as u32, key, &mut put.bytes[put.at..]);
        }
        assert!(put.at == body, "the footer's parts fill it");
        header.seal(format, &mut out);
        let at = out.len() - TRAILER_BYTES;
        Trailer { uuid: info.uuid, footer_offset: offset, footer_bytes: (HEADER_BYTES + body) as u32 }
            .encode(format, &mut out[at..]);
        out
    }

    /// Reads and checks a footer block.
    pub fn parse_footer(bytes: &[u8]) -> Result<(BlockHeader, SegmentIndex), BlockError> {
        let header = BlockHeader::parse(bytes)?;
        if header.kind != BlockKind::Footer {
            return Err(BlockError::Field { name: "kind", value: header.kind as u64 });
        }
        let index = bytes
            .get(HEADER_BYTES..header.block_bytes())
            .filter(|index| index.len() >= FOOTER_HEAD_BYTES)
            .ok_or(BlockError::Short { need: header.block_bytes() as u64, have: bytes.len() as u64 })?;
        BlockHeader::check(bytes, index)?;
        let mut get = Get { bytes: index, at: 8 };
        let (blocks, streams, ranges) = (get.u32() as usize, get.u32() as usize, get.u32() as usize);
        get.at = FOOTER_HEAD_BYTES;
        if blocks * BLOCK_ENTRY_BYTES + ranges * SEGMENT_RANGE_BYTES + streams * STREAM_ENTRY_BYTES > get.left() {
            return Err(BlockError::Index("footer counts"));
        }
        let mut out = SegmentIndex::default();
        for _ in 0..blocks {
            out.blocks.push(get_block_entry(&mut get)?);
        }
        for _ in 0..ranges {
            let (stream, block, count, class) = (get.u32(), get.u32(), get.u32(), get.u32());
            let class = RangeClass::from_u8(class as u8).ok_or(BlockError::Index("range class"))?;
            if stream as usize >= streams || block as usize >= blocks {
                return Err(BlockError::Index("range place"));
            }
            out.ranges.push(SegmentRange { stream, block, class, count, min: get.u64(), max: get.u64() });
        }
        for _ in 0..streams {
            out.streams.push(stream_entry(&mut get)?.1);
        }
        Ok((header, out))
    }
}

fn put_block_entry(put: &mut Put<'_>, block: &BlockEntry) {
    put.u64(block.offset);
    put.u32(block.block_index);
    put.u32(block.record_count);
    put.u32(block.records_bytes);
    put.u32(block.records_raw_bytes);
    put.u32(block.index_bytes);
    put.u8(block.codec as u8);
    put.u8(block.stamp_source as u8);
    put.u8(block.clock_epoch);
    put.u8(0);
    put.bytes(&block.tai_offset_s.to_le_bytes());
    put.bytes(&[0; 6]);
    put.u64(block.arrival_first);
    put.u64(block.arrival_last);
    put.u64(block.time_min as u64);
    put.u64(block.time_max as u64);
}

fn get_block_entry(get: &mut Get<'_>) -> Result<BlockEntry, BlockError> {
    let offset = get.u64();
    let (block_index, record_count, records_bytes) = (get.u32(), get.u32(), get.u32());
    let (records_raw_bytes, index_bytes) = (get.u32(), get.u32());
    let (codec, source, clock_epoch) = (get.u8(), get.u8(), get.u8());
    get.at += 1;
    let tai_offset_s = get.u16() as i16;
    get.at += 6;
    let most = BLOCK_BYTES_MAX as u32;
    if records_bytes > most
        || records_raw_bytes > most
        || index_bytes > most
        || !offset.is_multiple_of(SECTOR_BYTES as u64)
    {
        return Err(BlockError::Index("footer block entry"));
    }
    Ok(BlockEntry {
        offset,
        block_index,
        record_count,
        records_bytes,
        records_raw_bytes,
        index_bytes,
        codec: match codec {
            0 => Codec::None,
            1 => Codec::Zstd,
            _ => return Err(BlockError::Index("footer codec")),
        },
        stamp_source: StampSource::from_u8(source).ok_or(BlockError::Index("footer stamp source"))?,
        clock_epoch,
        tai_offset_s,
        arrival_first: get.u64(),
        arrival_last: get.u64(),
        time_min: get.u64() as i64,
        time_max: get.u64() as i64,
    })
}

/// The last bytes of a sealed segment: the position of its footer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trailer {
    /// The segment's identity.
    pub uuid: [u8; 16],
    /// Position of the footer block in the file, in bytes.
    pub footer_offset: u64,
    /// Bytes of the footer block before padding.
    pub footer_bytes: u32,
}

impl Trailer {
    /// Writes the trailer's [`TRAILER_BYTES`].
    fn encode(&self, format: Format, out: &mut [u8]) {
        let mut put = Put { bytes: out, at: 0 };
        put.bytes(&TRAILER_MAGIC);
        put.bytes(&self.uuid);
        put.u64(self.footer_offset);
        put.u32(self.footer_bytes);
        put.u32(format.version().into());
        put.bytes(&[0; 16]);
        let sum = xxh3_64(&put.bytes[..put.at]);
        put.u64(sum);
    }

    /// Reads and checks a trailer.
    pub fn parse(bytes: &[u8]) -> Result<Trailer, BlockError> {
        if bytes.len() != TRAILER_BYTES {
            return Err(BlockError::Short { need: TRAILER_BYTES as u64, have: bytes.len() as u64 });
        }
        if bytes[..8] != TRAILER_MAGIC {
            return Err(BlockError::Magic);
        }
        let mut get = Get { bytes, at: TRAILER_BYTES - 8 };
        if get.u64() != xxh3_64(&bytes[..TRAILER_BYTES - 8]) {
            return Err(BlockError::Checksum);
        }
        get.at = 8;
        Ok(Trailer { uuid: get.array(), footer_offset: get.u64(), footer_bytes: get.u32() })
    }
}

pub struct UuidText(
    /// The UUID's bytes.
    pub [u8; 16],
);

impl fmt::Display for UuidText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, byte) in self.0.iter().enumerate() {
            if matches!(place, 4 | 6 | 8 | 10) {
                f.write_str("-")?;
            }
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}
