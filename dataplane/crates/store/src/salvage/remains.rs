//! Reads what is left of a sealed segment, also without its header or its footer.

use std::fs::File;
use std::path::Path;

use sluice_base::wire::tri::{
    BLOCK_BYTES_MAX, BlockEntry, BlockError, BlockHeader, BlockIndex, Codec, Format, HEADER_BYTES, SECTOR_BYTES,
    SegmentIndex, SegmentInfo, StampSource,
};

use super::{Condition, MustStop, check_stop};
use crate::StoreError;
use crate::coverage::manifest::part::{Name, name_of};
use crate::coverage::manifest::segment_facts::tag_of;
use crate::segments::bad_sectors::read_around;
use crate::segments::file_list::read_metadata;
use crate::segments::index_file::IndexedSegments;
use crate::segments::recover::holds_nothing;
use crate::segments::scan::{Scan, ScanMode, find_footer, read_block, read_info_and_format, unpack};
use crate::segments::segment::open;

pub(super) struct Remains<'a> {
    path: &'a Path,
    pub file: File,
    pub info: SegmentInfo,
    pub format: Format,
    /// From the footer if possible. A block that the footer leaves out has counted as lost, and can be stored again.
    pub index: SegmentIndex,
    has_header: bool,
    footer_offset: Option<u64>,
}

/// A block whose header and index are readable.
pub(super) struct Block {
    pub header: BlockHeader,
    pub index: BlockIndex,
    /// Its records as the file has them.
    pub stored: Vec<u8>,
    /// Empty unless they are compressed.
    unpacked: Vec<u8>,
    /// For each chunk, whether the copy gets it.
    pub kept: Vec<bool>,
}

impl Block {
    pub fn chunk(&self, number: usize) -> &[u8] {
        let records = if self.header.codec == Codec::None { &self.stored } else { &self.unpacked };
        &records[self.index.chunk_span(&self.header, number)]
    }

    pub fn is_whole(&self) -> bool {
        !self.kept.contains(&false)
    }
}

impl<'a> Remains<'a> {
    /// `None` if nothing shows that the file is the segment of its name. `is_described`: the manifest has that name.
    pub fn open(path: &'a Path, is_described: bool) -> Result<Option<Remains<'a>>, StoreError> {
        let Some(name) = name_of(path) else { return Ok(None) };
        let file = open(path)?;
        let header = read_info_and_format(&file, path);
        let has_header = header.is_ok();

        let (info, format) = match header {
            Ok(header) => header,
            Err(error) if !error.is_bad_sector() && !matches!(error, StoreError::Format { .. }) => return Err(error),
            Err(error) => {
                let block = first_block(&file, name).map_err(|source| StoreError::io("read", path, source))?;
                let is_later_format = matches!(error, StoreError::Format { source: BlockError::Version(_), .. });
                let is_wiped = || is_described || error.is_bad_sector() || holds_nothing(&file, path).unwrap_or(true);
                if block.is_none() && (is_later_format || !is_wiped()) {
                    return Ok(None);
                }
                rebuilt_header(path, name, block)
            }
        };
        if (info.number, tag_of(&info.uuid)) != name {
            return Ok(None);
        }

        let (index, footer_offset) = match find_footer(&file, path, &info)? {
            Some((index, offset)) => (index, Some(offset)),
            None => {
                let start = SECTOR_BYTES as u64;
                let mut scan =
                    Scan { info, index: SegmentIndex::default(), end: start, resume: start, damage: Vec::new() };
                scan.go_on(&file, path, ScanMode::Index, false)?;
                (scan.index, None)
            }
        };
        Ok(Some(Remains { path, file, info, format, index, has_header, footer_offset }))
    }

    /// Whether it has its header and its footer.
    fn is_framed(&self) -> bool {
        self.has_header && self.footer_offset.is_some()
    }

    pub fn condition(&self, must_stop: MustStop<'_>) -> Result<Condition, StoreError> {
        if !self.is_framed() {
            return Ok(Condition::Damaged);
        }
        for block in self.blocks(must_stop) {
            if !block?.is_some_and(|block| block.is_whole()) {
                return Ok(Condition::Damaged);
            }
        }

        let bytes: u64 = self.index.blocks.iter().map(BlockEntry::padded_bytes).sum();
        Ok(if self.footer_offset == Some(SECTOR_BYTES as u64 + bytes) {
            Condition::Sound
        } else {
            Condition::WithRemains
        })
    }

    /// `None` stands for a block of which nothing is left.
    pub fn blocks(&self, must_stop: MustStop<'_>) -> impl Iterator<Item = Result<Option<Block>, StoreError>> {
        self.index.blocks.iter().map(move |entry| {
            check_stop(self.path, must_stop)?;
            self.block(entry).map_err(|source| StoreError::io("read", self.path, source))
        })
    }

    fn block(&self, entry: &BlockEntry) -> std::io::Result<Option<Block>> {
        let Ok((header, index)) = read_block(&self.file, entry, &self.info.uuid)? else { return Ok(None) };
        let mut stored = vec![0; header.records_bytes as usize];
        read_around(&self.file, &mut stored, entry.offset + HEADER_BYTES as u64)?;

        let mut unpacked = Vec::new();
        if header.codec != Codec::None && unpack(&header, &stored, &mut unpacked).is_err() {
            return Ok(None);
        }

        let block = Block { header, index, stored, unpacked, kept: Vec::new() };
        let is_sound = |number| block.index.check_chunk(number, block.chunk(number)).is_ok();
        Ok(Some(Block { kept: (0..block.index.chunks.len()).map(is_sound).collect(), ..block }))
    }
}

/// The first block with a sound header that belongs to the segment of this name.
fn first_block(file: &File, name: Name) -> std::io::Result<Option<(BlockHeader, Format)>> {
    for offset in (0..file.metadata()?.len()).step_by(SECTOR_BYTES).skip(1) {
        let mut head = [0; HEADER_BYTES];
        read_around(file, &mut head, offset)?;
        if let (Ok(header), Ok(format)) = (BlockHeader::parse(&head), Format::of_block(&head))
            && (header.segment_number, tag_of(&header.uuid)) == name
            && header.block_bytes() <= BLOCK_BYTES_MAX
            && read_block(file, &BlockEntry::of(&header, offset), &header.uuid)?.is_ok()
        {
            return Ok(Some((header, format)));
        }
    }
    Ok(None)
}

/// The store's index has the exact header. Without it, a block or the name gives all that readers need.
fn rebuilt_header(path: &Path, (number, tag): Name, block: Option<(BlockHeader, Format)>) -> (SegmentInfo, Format) {
    let part = path.parent().unwrap_or(path);
    let listed = read_metadata(path);
    let indexed = listed.as_ref().and_then(|listed| IndexedSegments::read(part).take(listed));
    let (header, format) = block.unzip();

    let rebuilt = SegmentInfo {
        uuid: header.map_or((u128::from(tag) << 96).to_be_bytes(), |header| header.uuid),
        number,
        created_ns: header.map_or(0, |header| header.time_min),
        block_bytes: BLOCK_BYTES_MAX as u32,
        stamp_source: header.map_or(StampSource::Unknown, |header| header.stamp_source),
    };
    (indexed.map_or(rebuilt, |entry| entry.info), format.unwrap_or(Format::NEW))
}
