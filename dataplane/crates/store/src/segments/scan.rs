//! Reads the structure of a segment from its blocks. Recovery, `verify` and readers of unsealed segments use this.
//!
//! It uses the block headers and their checksums, and never relies on the file's size or name.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use sluice_base::sys::file::{next_data, read_at, read_soon, set_read_ahead};
use sluice_base::units::counted;
use sluice_base::wire::tri::{
    BLOCK_BYTES_MAX, BlockEntry, BlockError, BlockHeader, BlockIndex, BlockKind, Codec, Format, HEADER_BYTES, MAGIC,
    RangeClass, SECTOR_BYTES, SegmentIndex, SegmentInfo, TRAILER_BYTES, Trailer, for_each_indexed,
};

use crate::cause::Cause;
use crate::error::{STREAMS_SHOWN, StoreError};
use crate::is_header;
use crate::segments::bad_sectors::{Read, read_around};
use crate::segments::file_list::PARTIAL_SUFFIX;
use crate::segments::prefetch::{Prefetch, ReadAhead};
use crate::segments::written::{end_of_data, forget_zeros, is_written_to_end, is_zero};

/// Bytes that are read at once to find the next block.
const WINDOW_BYTES: usize = 1024 * 1024;
/// How far a reader searches behind a hole in a segment that is being written. A writer writes several blocks at once, and the first one
/// can be finished last.
const LIVE_SEARCH_BYTES: u64 = 1024 * 1024;
/// Largest footer: 24 million blocks or ranges, far more than any configured segment has.
const FOOTER_BYTES_MAX: u64 = 1 << 30;

/// How much of a segment is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScanMode {
    /// Headers and index areas. This is enough to find records; a query checks the chunks that it reads.
    Index,
    /// Every byte.
    Full,
}

/// Sequences of a stream that may be lost because of damage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostSequences {
    /// The stream's key.
    pub stream: String,
    /// The first that may be lost.
    pub first: u64,
    /// The last one; `None` if no later sequence is known.
    pub last: Option<u64>,
}

/// A damaged part of a file, or other selected messages that a store lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file.
    pub file: PathBuf,
    /// First byte.
    pub offset: u64,
    /// Bytes.
    pub bytes: u64,
    /// The damage.
    pub what: String,
    /// Records lost there, where known.
    pub records: Option<u64>,
    /// Possible losses of each stream there.
    pub lost: Vec<LostSequences>,
    #[doc(hidden)]
    pub kind: DamageKind,
}

/// The kinds of damage that readers treat differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamageKind {
    /// The store lacks records that its manifest names.
    Missing(Cause),
    /// The verdict for the selection is "Incomplete". The damage stands for all losses of this cause, and its text is a warning too.
    Verdict(Cause),
    /// This host has lost only raw frames or unplaced packets, and no message.
    OnlyFrames,
    /// Two records have different messages under one number, or one message in two runs. Their files are sound.
    StoredTwice,
    Other,
}

impl Damage {
    /// Whether two copies of a message differ, or are in two runs.
    #[doc(hidden)]
    pub fn is_of_second_copies(&self) -> bool {
        self.kind == DamageKind::StoredTwice
    }

    /// Whether the verdict has shown it, and no file.
    #[doc(hidden)]
    pub fn is_of_verdict(&self) -> bool {
        matches!(self.kind, DamageKind::Verdict(_))
    }
}

/// Damage of a complete file.
pub fn whole_file(path: &Path, bytes: u64, what: String) -> Damage {
    Damage { file: path.into(), offset: 0, bytes, what, records: None, lost: Vec::new(), kind: DamageKind::Other }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.file.display())?;
        if (self.offset, self.bytes) != (0, 0) {
            write!(f, "{} at {}: ", counted(self.bytes, "byte"), self.offset)?;
        }
        f.write_str(&self.what)?;
        if self.is_of_verdict() {
            return Ok(());
        }
        if let Some(records) = self.records {
            write!(f, "; {}", counted(records, "record"))?;
        }
        for lost in self.lost.iter().take(STREAMS_SHOWN) {
            match lost.last {
                Some(last) => write!(f, "; {} {}..={last}", lost.stream, lost.first)?,
                None => write!(f, "; {} from {}", lost.stream, lost.first)?,
            }
        }
        match self.lost.len().saturating_sub(STREAMS_SHOWN) {
            0 => Ok(()),
            more => write!(f, "; {}", counted(more as u64, "more stream")),
        }
    }
}

/// The content of a segment, read from its blocks.
#[derive(Clone, Debug)]
pub struct Scan {
    /// The first block.
    pub info: SegmentInfo,
    /// The blocks without damage.
    pub index: SegmentIndex,
    /// First byte after the last complete block.
    pub end: u64,
    /// Where a later scan must continue: before the first hole, otherwise at `end`.
    pub resume: u64,
    /// Holes and damaged blocks.
    pub damage: Vec<Damage>,
}

/// Reads the segment header.
pub fn read_info(file: &File, path: &Path) -> Result<SegmentInfo, StoreError> {
    Ok(read_info_and_format(file, path)?.0)
}

pub(crate) fn read_info_and_format(file: &File, path: &Path) -> Result<(SegmentInfo, Format), StoreError> {
    let mut sector = [0; SECTOR_BYTES];
    let have = read_at(file, &mut sector, 0).map_err(|source| StoreError::io("read", path, source))?;
    let damaged = |source| StoreError::format(path, 0, source);
    Ok((SegmentInfo::parse(&sector[..have]).map_err(damaged)?, Format::of_block(&sector).map_err(damaged)?))
}

/// Reads the footer of a sealed segment; `Ok(None)` when there is none.
pub fn read_footer(file: &File, path: &Path, info: &SegmentInfo) -> Result<Option<SegmentIndex>, StoreError> {
    Ok(find_footer(file, path, info)?.map(|(index, _)| index))
}

/// The footer at the end of a file, and its offset.
pub(crate) fn find_footer(
    file: &File,
    path: &Path,
    info: &SegmentInfo,
) -> Result<Option<(SegmentIndex, u64)>, StoreError> {
    let io = |source| StoreError::io("read", path, source);
    let bytes = file.metadata().map_err(io)?.len();
    let Some(at) = bytes.checked_sub(TRAILER_BYTES as u64) else { return Ok(None) };
    let mut tail = [0; TRAILER_BYTES];
    let have = read_around(file, &mut tail, at).map_err(io)?.bytes;
    let trailer = match Trailer::parse(&tail[..have]) {
        Ok(trailer) if trailer.uuid == info.uuid => trailer,
        _ => return Ok(None),
    };
    let length = u64::from(trailer.footer_bytes);
    if length > FOOTER_BYTES_MAX || trailer.footer_offset.saturating_add(length) > bytes {
        return Ok(None);
    }
    let mut footer = vec![0; length as usize];
    let have = read_around(file, &mut footer, trailer.footer_offset).map_err(io)?.bytes;
    match SegmentIndex::parse_footer(&footer[..have]) {
        Ok((header, index)) if header.uuid == info.uuid && stands_before(&index, trailer.footer_offset) => {
            Ok(Some((index, trailer.footer_offset)))
        }
        _ => Ok(None),
    }
}

/// Whether the blocks follow one another between the segment header and byte `end`.
fn stands_before(index: &SegmentIndex, end: u64) -> bool {
    let mut at = SECTOR_BYTES as u64;
    index.blocks.iter().all(|block| {
        let in_order = block.offset >= at;
        at = block.offset.saturating_add(block.padded_bytes());
        in_order && at <= end
    })
}

/// Scans all blocks of a segment. `live`: another process is writing it, so holes and an incomplete end are no damage yet.
pub fn scan(file: &File, path: &Path, depth: ScanMode, live: bool) -> Result<Scan, StoreError> {
    scan_with(file, path, depth, live, &mut plain_check)
}

/// A block with a sound header and index, and its records as the file has them.
pub(crate) struct StoredBlock<'a> {
    pub offset: u64,
    pub header: &'a BlockHeader,
    pub index: &'a BlockIndex,
    pub records: &'a [u8],
    pub read: Read,
}

/// Checks the stored records of a block, or ends the scan before that block.
pub(crate) type RecordCheck<'a> = dyn FnMut(&StoredBlock<'_>) -> CheckResult + 'a;
type CheckResult = ControlFlow<(), Result<(), BlockError>>;

fn plain_check(block: &StoredBlock<'_>) -> CheckResult {
    ControlFlow::Continue(check_records(block.header, block.index, block.records))
}

/// As [`scan`] of every byte, with `check` in place of [`check_records`].
pub(crate) fn scan_checking(
    file: &File,
    path: &Path,
    live: bool,
    check: &mut RecordCheck<'_>,
) -> Result<Scan, StoreError> {
    scan_with(file, path, ScanMode::Full, live, check)
}

fn scan_with(
    file: &File,
    path: &Path,
    depth: ScanMode,
    live: bool,
    check: &mut RecordCheck<'_>,
) -> Result<Scan, StoreError> {
    // A crash leaves a segment with all its preallocated space, which can be several GiB.
    let is_left_over = !live && path.as_os_str().as_encoded_bytes().ends_with(PARTIAL_SUFFIX.as_bytes());
    if is_left_over {
        forget_zeros(file);
    }

    // A full scan of a left-over segment needs read-ahead for its speed. It ends at the last written byte all the same.
    let reads_exactly = live || (is_left_over && depth == ScanMode::Index);
    if reads_exactly {
        // Read-ahead would fill the page cache behind the last block with zeros, and `end_of_data` would take them for data. Without
        // this advice, a scan is only slower.
        let _ = set_read_ahead(file, false);
    }

    let info = read_info(file, path)?;
    // The writer adds the footer after the last block, and then syncs the file before it renames it.
    let may_have_footer = live && depth == ScanMode::Index;
    let is_full = may_have_footer && is_written_to_end(file).map_err(|source| StoreError::io("seek", path, source))?;
    let footer = if is_full { find_footer(file, path, &info)? } else { None };
    let (index, end) = footer.unwrap_or((SegmentIndex::default(), SECTOR_BYTES as u64));
    let mut scan = Scan { info, index, end, resume: end, damage: Vec::new() };
    let scanned = scan.walk(file, path, depth, live, check);
    if reads_exactly {
        // Queries use the same descriptor, and read whole blocks in order.
        let _ = set_read_ahead(file, true);
    }
    scanned.map(|()| scan)
}

impl Scan {
    /// Continues the last scan of the same file, for a segment that is still being written.
    pub fn go_on(&mut self, file: &File, path: &Path, depth: ScanMode, live: bool) -> Result<(), StoreError> {
        self.walk(file, path, depth, live, &mut plain_check)
    }

    fn walk(
        &mut self,
        file: &File,
        path: &Path,
        depth: ScanMode,
        live: bool,
        check: &mut RecordCheck<'_>,
    ) -> Result<(), StoreError> {
        let keep = self.index.blocks.partition_point(|block| block.offset < self.resume);
        self.index.blocks.truncate(keep);
        self.index.ranges.retain(|range| (range.block as usize) < keep);
        self.damage.retain(|damage| damage.offset < self.resume);
        let data_end = end_of_data(file).map_err(|source| StoreError::io("seek", path, source))?;
        let (mut prefetch, mut ahead) = (Prefetch::default(), ReadAhead::default());
        let mut walk = Walk {
            file,
            path,
            depth,
            live,
            hole: None,
            stale_end: 0,
            bytes: Vec::new(),
            records: Vec::new(),
            data_end,
            next_head: None,
            last_read: Read::default(),
        };
        let mut at = self.resume;
        loop {
            match walk.block(self, at, check)? {
                Step::Stop => break,
                Step::Block(header, index) => {
                    walk.end_hole(self, at, Some((&header, &index)));
                    let next = at + header.padded_bytes() as u64;
                    if depth == ScanMode::Index {
                        let index_at = at + HEADER_BYTES as u64 + u64::from(header.records_bytes);
                        let guessed = prefetch.after(at..next, index_at, data_end);
                        guessed.chain(ahead.after(at..next, data_end)).for_each(|part| read_soon(file, part));
                    }
                    match self.index.add(&header, at, &index) {
                        Ok(()) => self.end = next,
                        Err(error) => self.report(&walk, at, next - at, error.to_string()),
                    }
                    at = next;
                }
                Step::Torn(header, index, error) => {
                    walk.end_hole(self, at, Some((&header, &index)));
                    self.report_block(&walk, at, &header, &index, error);
                    at += header.padded_bytes() as u64;
                }
                Step::Footer => {
                    walk.end_hole(self, at, None);
                    self.end = at;
                    break;
                }
                Step::Nothing => match walk.next_candidate(at)? {
                    Some(next) => at = next,
                    None => {
                        walk.tail(self);
                        break;
                    }
                },
            }
        }
        self.resume = walk.hole.map_or(self.end, |hole| hole.begin.min(self.end));
        Ok(())
    }

    fn report(&mut self, walk: &Walk<'_>, offset: u64, bytes: u64, what: String) {
        let damage = Damage { offset, ..whole_file(walk.path, bytes, what) };
        self.damage.push(damage);
    }

    fn report_block(&mut self, walk: &Walk<'_>, at: u64, header: &BlockHeader, index: &BlockIndex, error: BlockError) {
        if walk.live {
            return;
        }
        self.damage.push(block_damage(walk.path, at, header, index, error));
    }

    /// The highest data sequence of each stream so far.
    fn last_sequences(&self) -> Vec<(String, u64)> {
        let mut last: Vec<Option<u64>> = vec![None; self.index.streams.len()];
        for range in self.index.ranges.iter().filter(|range| range.class == RangeClass::Data) {
            let known = &mut last[range.stream as usize];
            *known = Some(known.map_or(range.max, |max| max.max(range.max)));
        }
        let named = self.index.streams.iter().zip(last).filter(|(key, _)| !is_header(key));
        named.filter_map(|(key, last)| last.map(|last| (key.clone(), last))).collect()
    }
}

/// The damage of a block with a readable index area and damaged records.
pub fn block_damage(path: &Path, offset: u64, header: &BlockHeader, index: &BlockIndex, error: BlockError) -> Damage {
    let (mut lost, mut records) = (Vec::<LostSequences>::new(), header.record_count);
    for range in index.ranges.iter().filter(|range| range.class != RangeClass::Mark) {
        let key = &index.streams[usize::from(range.local)].1;
        match lost.iter_mut().find(|known| &known.stream == key) {
            Some(known) => {
                known.first = known.first.min(range.min);
                known.last = known.last.max(Some(range.max));
            }
            None if is_header(key) => records = records.saturating_sub(range.count),
            None => lost.push(LostSequences { stream: key.clone(), first: range.min, last: Some(range.max) }),
        }
    }
    Damage {
        file: path.into(),
        offset,
        bytes: header.padded_bytes() as u64,
        what: error.to_string(),
        kind: DamageKind::Other,
        records: Some(records.into()),
        lost,
    }
}

enum Step {
    Block(BlockHeader, BlockIndex),
    Torn(BlockHeader, BlockIndex, BlockError),
    Footer,
    Nothing,
    Stop,
}

#[derive(Clone, Copy)]
struct Hole {
    begin: u64,
    dirty_end: u64,
    reason: BlockError,
}

struct Walk<'a> {
    file: &'a File,
    path: &'a Path,
    depth: ScanMode,
    live: bool,
    hole: Option<Hole>,
    /// Bytes before this one belong to an old block of another segment, and are no sign of an incomplete write.
    stale_end: u64,
    bytes: Vec<u8>,
    /// Apart from `bytes`, so that it is not filled with zeros for each block.
    records: Vec<u8>,
    /// Nothing was written after this byte, so the search for later blocks ends here.
    data_end: u64,
    /// The header after the last block. It was read together with the block's index, because a disk needs the same time for both.
    next_head: Option<(u64, [u8; HEADER_BYTES])>,
    last_read: Read,
}

impl Walk<'_> {
    fn read(&mut self, at: u64, bytes: usize) -> Result<usize, StoreError> {
        self.bytes.resize(bytes, 0);
        let read = read_around(self.file, &mut self.bytes, at);
        self.last_read = read.map_err(|source| StoreError::io("read", self.path, source))?;
        Ok(self.last_read.bytes)
    }

    /// Reads the block at `at`. If there is none, a hole begins there, unless one is already open.
    fn block(&mut self, scan: &mut Scan, at: u64, check: &mut RecordCheck<'_>) -> Result<Step, StoreError> {
        let have = match self.next_head.take() {
            Some((place, head)) if place == at => {
                self.bytes.clear();
                self.bytes.extend_from_slice(&head);
                HEADER_BYTES
            }
            _ => self.read(at, HEADER_BYTES)?,
        };
        let parsed = BlockHeader::parse(&self.bytes[..have]);
        let header = match parsed {
            Ok(header) if header.uuid != scan.info.uuid => {
                self.stale_end = at + header.padded_bytes() as u64;
                return Ok(self.nothing(at, BlockError::Magic, false));
            }
            Ok(header) => header,
            Err(error) => {
                let have = self.read(at, SECTOR_BYTES)?;
                let dirty = !is_zero(&self.bytes[..have]);
                return Ok(self.nothing(at, error, dirty));
            }
        };
        let mut head = [0; HEADER_BYTES];
        head.copy_from_slice(&self.bytes);
        let index_at = at + (HEADER_BYTES + header.records_bytes as usize) as u64;
        if header.index_bytes as u64 > FOOTER_BYTES_MAX {
            return Ok(self.nothing(
                at,
                BlockError::Field { name: "index_bytes", value: header.index_bytes.into() },
                true,
            ));
        }
        let have = self.read_index(at, &header, index_at)?;
        let index = match BlockHeader::check(&head, &self.bytes[..have]) {
            Ok(()) if header.kind == BlockKind::Footer => return Ok(Step::Footer),
            Ok(()) if header.kind == BlockKind::Records => BlockIndex::parse(&header, &self.bytes[..have]),
            Ok(()) => return Ok(self.nothing(at, BlockError::Magic, true)),
            Err(error) => return Ok(self.nothing(at, error, true)),
        };
        let index = match index {
            Ok(index) => index,
            Err(error) => return Ok(self.nothing(at, error, true)),
        };
        if self.depth == ScanMode::Index {
            return Ok(Step::Block(header, index));
        }

        self.records.resize(header.records_bytes as usize, 0);
        let read = read_around(self.file, &mut self.records, at + HEADER_BYTES as u64);
        let read = read.map_err(|source| StoreError::io("read", self.path, source))?;
        let block =
            StoredBlock { offset: at, header: &header, index: &index, records: &self.records[..read.bytes], read };
        Ok(match check(&block) {
            ControlFlow::Continue(Ok(())) => Step::Block(header, index),
            ControlFlow::Continue(Err(error)) => Step::Torn(header, index, read.cause_of(error)),
            ControlFlow::Break(()) => Step::Stop,
        })
    }

    /// Reads a block's index area, and the header after the block. Returns the size of the index.
    fn read_index(&mut self, at: u64, header: &BlockHeader, index_at: u64) -> Result<usize, StoreError> {
        let (next, index_bytes) = (at + header.padded_bytes() as u64, header.index_bytes as usize);
        if header.kind != BlockKind::Records || next + HEADER_BYTES as u64 > self.data_end {
            return self.read_bounded(index_at, index_bytes);
        }
        let bytes = (next - index_at) as usize + HEADER_BYTES;
        let have = self.read(index_at, bytes)?;
        if let Some((_, head)) = self.bytes[..have].split_last_chunk().filter(|_| have == bytes) {
            self.next_head = Some((next, *head));
        }
        Ok(have.min(index_bytes))
    }

    /// Reads no more than the file has, because a damaged length must not use memory.
    fn read_bounded(&mut self, at: u64, bytes: usize) -> Result<usize, StoreError> {
        if bytes > BLOCK_BYTES_MAX {
            let length = self.file.metadata().map_err(|source| StoreError::io("stat", self.path, source))?.len();
            if at + bytes as u64 > length {
                self.bytes.clear();
                return Ok(0);
            }
        }
        self.read(at, bytes)
    }

    fn nothing(&mut self, at: u64, reason: BlockError, dirty: bool) -> Step {
        let hole = self.hole.get_or_insert(Hole { begin: at, dirty_end: at, reason: self.last_read.cause_of(reason) });
        if dirty {
            hole.dirty_end = at + SECTOR_BYTES as u64;
        }
        Step::Nothing
    }

    /// The next sector after `at` that can begin a block: it starts with the magic number.
    fn next_candidate(&mut self, at: u64) -> Result<Option<u64>, StoreError> {
        let mut from = at + SECTOR_BYTES as u64;
        let mut room = if self.live { LIVE_SEARCH_BYTES } else { u64::MAX };
        while from < self.data_end {
            let Some(data) = next_data(self.file, from).map_err(|source| StoreError::io("seek", self.path, source))?
            else {
                return Ok(None);
            };
            from = from.max(data & !(SECTOR_BYTES as u64 - 1));
            let have = self.read(from, WINDOW_BYTES.min(self.data_end.saturating_sub(from) as usize))?;
            if have == 0 {
                return Ok(None);
            }
            for (place, sector) in self.bytes[..have].chunks(SECTOR_BYTES).enumerate() {
                let sector_at = from + (place * SECTOR_BYTES) as u64;
                if sector.starts_with(&MAGIC) {
                    return Ok(Some(sector_at));
                }
                if let Some(hole) = self.hole.as_mut().filter(|_| !self.live)
                    && sector_at >= self.stale_end
                    && !is_zero(sector)
                {
                    hole.dirty_end = sector_at + sector.len() as u64;
                }
            }
            from += have.next_multiple_of(SECTOR_BYTES) as u64;
            room = room.saturating_sub(have as u64);
            if room == 0 {
                let Some(next) = self.leap(from)? else { return Ok(None) };
                (from, room) = (next, u64::MAX);
            }
        }
        Ok(None)
    }

    /// Finds where to continue the search for later blocks, in a segment that is being written. Reads samples at growing distances until
    /// one has content. So a block is found when the writer has written as much behind a hole as the hole has.
    fn leap(&mut self, from: u64) -> Result<Option<u64>, StoreError> {
        let (mut before, mut step) = (from, LIVE_SEARCH_BYTES);
        while before + step < self.data_end {
            let have = self.read(before + step, SECTOR_BYTES)?;
            if !is_zero(&self.bytes[..have]) {
                return Ok(Some(before));
            }
            (before, step) = (before + step, 2 * step);
        }
        Ok(None)
    }

    /// Ends a hole at `at`, where a block or the footer follows. Reports the hole as damage, with the sequences that it must have had.
    fn end_hole(&mut self, scan: &mut Scan, at: u64, next: Option<(&BlockHeader, &BlockIndex)>) {
        if self.live {
            return;
        }
        let Some(hole) = self.hole.take() else { return };
        let arrival = scan.index.blocks.last().map(|block| block.arrival_last.saturating_add(1));
        let records = next.and_then(|(header, _)| Some(header.arrival_first.saturating_sub(arrival?)));
        let mut lost = Vec::new();
        for (stream, last) in scan.last_sequences() {
            let first_after = next.and_then(|(_, index)| first_of(index, &stream));
            match first_after {
                Some(after) if after <= last.saturating_add(1) => {}
                Some(after) => lost.push(LostSequences { stream, first: last + 1, last: Some(after - 1) }),
                // The next block has no record of the stream, so its loss is unknown.
                None => {}
            }
        }
        let what = if hole.dirty_end > hole.begin {
            format!("missing data before a readable block ({})", hole.reason)
        } else {
            "missing data before a readable block (never written, or zeroed)".to_string()
        };
        scan.damage.push(Damage {
            file: self.path.into(),
            offset: hole.begin,
            bytes: at - hole.begin,
            what,
            kind: DamageKind::Other,
            records,
            lost,
        });
    }

    /// No block follows: reports an incomplete end if there are bytes.
    fn tail(&mut self, scan: &mut Scan) {
        let Some(hole) = self.hole else { return };
        if self.live || hole.dirty_end <= hole.begin {
            self.hole = self.hole.filter(|_| self.live);
            return;
        }
        let lost = scan.last_sequences().into_iter().map(|(stream, last)| LostSequences {
            stream,
            first: last.saturating_add(1),
            last: None,
        });
        scan.damage.push(Damage {
            file: self.path.into(),
            offset: hole.begin,
            bytes: hole.dirty_end - hole.begin,
            what: format!("incomplete last record ({})", hole.reason),
            records: None,
            lost: lost.collect(),
            kind: DamageKind::Other,
        });
    }
}

fn first_of(index: &BlockIndex, stream: &str) -> Option<u64> {
    let local = index.streams.iter().position(|(_, key)| key == stream)?;
    let ranges = index.ranges.iter().filter(|r| usize::from(r.local) == local && r.class == RangeClass::Data);
    ranges.map(|range| range.min).min()
}

/// Decompresses the records of a block into `out`, or copies them.
pub fn unpack(header: &BlockHeader, stored: &[u8], out: &mut Vec<u8>) -> Result<(), BlockError> {
    if stored.len() != header.records_bytes as usize {
        return Err(BlockError::Short { need: header.records_bytes.into(), have: stored.len() as u64 });
    }
    match header.codec {
        Codec::None => stored.clone_into(out),
        Codec::Zstd => {
            out.resize(header.records_raw_bytes as usize, 0);
            super::codec::unpack(stored, out)?;
        }
    }
    Ok(())
}

/// Checks all records of a block: the checksums, the format and the number of records.
pub fn check_records(header: &BlockHeader, index: &BlockIndex, stored: &[u8]) -> Result<(), BlockError> {
    let mut unpacked = Vec::new();
    let records = match header.codec {
        Codec::None if stored.len() == header.records_bytes as usize => stored,
        _ => {
            unpack(header, stored, &mut unpacked)?;
            &unpacked
        }
    };
    for number in 0..index.chunks.len() {
        let span = index.chunk_span(header, number);
        index.check_chunk(number, &records[span.clone()])?;
        let mut count = 0;
        let mut streams = 0;
        for_each_indexed(&records[span.clone()], |record| {
            count += record.count;
            streams = streams.max(usize::from(record.header.local) + 1);
        })?;
        if count != index.chunks[number].records || streams > index.streams.len() {
            return Err(BlockError::Record(span.start as u32));
        }
    }
    Ok(())
}

/// Reads header and index area of a block from the index.
pub fn read_block(
    file: &File,
    entry: &BlockEntry,
    uuid: &[u8; 16],
) -> io::Result<Result<(BlockHeader, BlockIndex), BlockError>> {
    let mut head = [0; HEADER_BYTES];
    let read = read_around(file, &mut head, entry.offset)?;
    let header = match BlockHeader::parse(&head[..read.bytes]) {
        Ok(header) => header,
        Err(error) => return Ok(Err(read.cause_of(error))),
    };
    if header.uuid != *uuid || BlockEntry::of(&header, entry.offset) != *entry {
        return Ok(Err(BlockError::Index("block and footer do not match")));
    }
    let mut index = vec![0; header.index_bytes as usize];
    let at = entry.offset + (HEADER_BYTES + header.records_bytes as usize) as u64;
    let read = read_around(file, &mut index, at)?;
    if let Err(error) = BlockHeader::check(&head, &index[..read.bytes]) {
        return Ok(Err(read.cause_of(error)));
    }
    Ok(BlockIndex::parse(&header, &index[..read.bytes]).map(|index| (header, index)))
}
