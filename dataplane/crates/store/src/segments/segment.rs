//! A segment of an open store, and its index, which is read from the footer when a query first needs it.

use std::fs::File;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::file::{is_locked, read_at};
use sluice_base::wire::tri::{BlockError, BlockHeader, BlockKind, HEADER_BYTES, RangeClass, SegmentIndex, SegmentInfo};

use crate::StoreError;
use crate::segments::file_list::SegmentFile;
use crate::segments::originals::originals;
use crate::segments::scan::{Damage, DamageKind, Scan, ScanMode, read_footer, read_info, scan};
use crate::segments::summary::SegmentSummary;

/// A reader waits about half a second for descriptors or memory.
const SHORTAGE_TRIES: u32 = 50;
const SHORTAGE_PAUSE: Duration = Duration::from_millis(10);
const REPLACED: BlockError = BlockError::Index("the file was replaced by another segment");

/// A segment of an open store.
#[derive(Debug)]
pub struct Segment {
    /// Its file.
    pub path: PathBuf,
    /// The content of its first block.
    pub info: SegmentInfo,
    /// Its totals.
    pub summary: SegmentSummary,
    /// Its blocks, streams and ranges.
    pub index: LazyIndex,
    /// Whether it is sealed.
    pub sealed: bool,
    pub(crate) scan: Option<Scan>,
    pub(crate) to_stream: Vec<usize>,
}

impl Segment {
    /// `sealed_bytes` is the size of a sealed file.
    pub(crate) fn new(path: &Path, info: SegmentInfo, summary: SegmentSummary, sealed_bytes: Option<u64>) -> Segment {
        let sealed = sealed_bytes.is_some();
        let index = LazyIndex { path: path.into(), uuid: info.uuid, sealed_bytes, loaded: OnceLock::new() };
        Segment { path: path.into(), info, summary, index, sealed, scan: None, to_stream: Vec::new() }
    }

    /// The same segment for another reader. It has an index only if no footer has that.
    pub(crate) fn copy(&self) -> Segment {
        let mut copy = Segment::new(&self.path, self.info, self.summary.clone(), self.index.sealed_bytes);
        if self.scan.is_some() {
            copy.index.set(SegmentIndex::clone(&self.index));
        }
        Segment { scan: self.scan.clone(), to_stream: self.to_stream.clone(), ..copy }
    }

    /// The number of a stream in the reader, from its number in the segment.
    #[inline]
    pub(crate) fn stream_of(&self, id: u32) -> Option<usize> {
        self.to_stream.get(id as usize).copied().filter(|&stream| stream != usize::MAX)
    }

    /// Adds the blocks that were written since the last scan of an unsealed segment.
    pub(crate) fn go_on(&mut self, depth: ScanMode, live: bool) -> Result<(), StoreError> {
        let Some(scan) = self.scan.as_mut().filter(|_| !self.sealed) else { return Ok(()) };
        let file = open(&self.path)?;
        // As in the first scan: read-ahead would make the unwritten end of the file look like data.
        let _ = sluice_base::sys::file::set_read_ahead(&file, false);
        scan.index = self.index.take();
        let result = scan.go_on(&file, &self.path, depth, live);
        self.summary = SegmentSummary::of(&scan.index);
        self.index.set(std::mem::take(&mut scan.index));
        result
    }

    /// Opens its file. The writer may have given it the final name meanwhile.
    pub(crate) fn open(&self) -> Result<File, StoreError> {
        match self.index.open_file() {
            Err(error) if error.is_not_found() && !self.sealed => open(&self.path.with_extension("")),
            opened => opened,
        }
    }

    /// Whether it has an index in memory that can be read again.
    pub(crate) fn can_free_index(&self) -> bool {
        self.scan.is_none() && self.index.is_loaded()
    }
}

/// The index of a segment. The first use as a [`SegmentIndex`] reads the footer. If this fails, it is empty, and [`LazyIndex::load`]
/// returns the error.
#[derive(Debug)]
pub struct LazyIndex {
    path: PathBuf,
    uuid: [u8; 16],
    pub(crate) sealed_bytes: Option<u64>,
    loaded: OnceLock<LoadedIndex>,
}

/// An index with the tables that a search needs.
#[derive(Debug)]
pub struct LoadedIndex {
    pub(crate) index: SegmentIndex,
    pub(crate) ranges: Vec<StreamRanges>,
    pub(crate) time_max_so_far: Vec<i64>,
    pub(crate) time_min_from_here: Vec<i64>,
    /// Set if the footer could not be read, and the blocks were read instead.
    pub(crate) damage: Option<Damage>,
}

/// The ranges of one stream in one segment: places in the index's range list, by class.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamRanges {
    pub(crate) by_class: [Vec<u32>; 3],
    /// Whether the data ranges are in order, so that a binary search is possible.
    pub(crate) ordered: bool,
}

impl LazyIndex {
    /// The index. Reads the footer if necessary.
    ///
    /// # Errors
    /// When the file is gone or cannot be read, or when another segment has its place.
    pub fn load(&self) -> Result<&LoadedIndex, StoreError> {
        if let Some(loaded) = self.loaded.get() {
            return Ok(loaded);
        }
        let path = &self.path;
        let file = self.open_file()?;
        let info = read_info(&file, path)?;
        if info.uuid != self.uuid {
            return Err(StoreError::format(path, 0, REPLACED));
        }
        let loaded = match read_footer(&file, path, &info)? {
            Some(index) => LoadedIndex::new(index, None),
            None => {
                let mut scanned = scan(&file, path, ScanMode::Index, false)?;
                let damage = missing_footer(&file, path, &mut scanned);
                LoadedIndex::new(std::mem::take(&mut scanned.index), Some(damage))
            }
        };
        Ok(self.loaded.get_or_init(|| loaded))
    }

    /// After a salvage, a reader keeps to the original until its next refresh. It does not know yet what the copy lacks.
    fn open_file(&self) -> Result<File, StoreError> {
        let is_listed = |file: &File| file.metadata().is_ok_and(|metadata| Some(metadata.len()) == self.sealed_bytes);
        let file = open(&self.path)?;
        if self.sealed_bytes.is_none() || is_listed(&file) {
            return Ok(file);
        }

        if let Some(original) = originals(&self.path).filter_map(|path| open(&path).ok()).find(is_listed) {
            return Ok(original);
        }
        // A cut file has no footer, so the reader notices its loss.
        match read_footer(&file, &self.path, &read_info(&file, &self.path)?)? {
            Some(_) => Err(StoreError::format(&self.path, 0, REPLACED)),
            None => Ok(file),
        }
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded.get().is_some()
    }

    pub(crate) fn set(&mut self, index: SegmentIndex) {
        self.loaded = OnceLock::from(LoadedIndex::new(index, None));
    }

    pub(crate) fn take(&mut self) -> SegmentIndex {
        self.loaded.take().map(|loaded| loaded.index).unwrap_or_default()
    }
}

impl Deref for LazyIndex {
    type Target = SegmentIndex;

    fn deref(&self) -> &SegmentIndex {
        static NOTHING: SegmentIndex = SegmentIndex { streams: Vec::new(), blocks: Vec::new(), ranges: Vec::new() };
        self.load().map_or(&NOTHING, |loaded| &loaded.index)
    }
}

impl LoadedIndex {
    fn new(index: SegmentIndex, damage: Option<Damage>) -> LoadedIndex {
        let mut ranges = vec![StreamRanges { ordered: true, ..StreamRanges::default() }; index.streams.len()];
        for (place, range) in index.ranges.iter().enumerate() {
            let stream = &mut ranges[range.stream as usize];
            if range.class == RangeClass::Data
                && let Some(&before) = stream.by_class[0].last()
            {
                stream.ordered &= index.ranges[before as usize].max < range.min;
            }
            stream.by_class[range.class as usize].push(place as u32);
        }
        let blocks = index.blocks.iter();
        let mut so_far = i64::MIN;
        let time_max_so_far = blocks.clone().map(|block| {
            so_far = so_far.max(block.time_max);
            so_far
        });
        let time_max_so_far = time_max_so_far.collect();
        let mut from_here = i64::MAX;
        let time_min_from_here = blocks.rev().map(|block| {
            from_here = from_here.min(block.time_min);
            from_here
        });
        let mut time_min_from_here: Vec<i64> = time_min_from_here.collect();
        time_min_from_here.reverse();
        LoadedIndex { index, ranges, time_max_so_far, time_min_from_here, damage }
    }
}

/// Tries again while the host lacks descriptors or memory. Another thread or process may soon free some.
pub(crate) fn retry_on_shortage<T>(mut attempt: impl FnMut() -> Result<T, StoreError>) -> Result<T, StoreError> {
    for _ in 0..SHORTAGE_TRIES {
        match attempt() {
            Err(error) if error.is_shortage() => clock::sleep(SHORTAGE_PAUSE),
            result => return result,
        }
    }
    attempt()
}

pub(crate) fn open(path: &Path) -> Result<File, StoreError> {
    retry_on_shortage(|| File::open(path).map_err(|source| StoreError::io("open", path, source)))
}

/// The damage of a sealed segment without a readable footer. If the footer's header follows the last block, no record is lost there.
pub(crate) fn missing_footer(file: &File, path: &Path, scan: &mut Scan) -> Damage {
    let mut head = [0; HEADER_BYTES];
    let header = read_at(file, &mut head, scan.end).ok().and_then(|have| BlockHeader::parse(&head[..have]).ok());
    let has_all = header.is_some_and(|header| header.kind == BlockKind::Footer && header.uuid == scan.info.uuid);
    if has_all {
        scan.damage.retain(|damage| damage.offset < scan.end);
    }
    Damage {
        file: path.into(),
        offset: scan.end,
        bytes: 0,
        what: "the footer of a sealed segment is missing or damaged; its blocks were read instead".into(),
        records: has_all.then_some(0),
        lost: Vec::new(),
        kind: DamageKind::Other,
    }
}

/// The totals of one file: from its footer, or else from its blocks.
pub(crate) fn read_summary(listed: &SegmentFile) -> Result<SegmentSummary, StoreError> {
    let path = &listed.path;
    let file = open(path)?;
    let info = read_info(&file, path)?;
    if listed.sealed
        && let Some(index) = read_footer(&file, path, &info)?
    {
        return Ok(SegmentSummary::of(&index));
    }
    let is_live =
        !listed.sealed && is_locked(path).map_err(|source| StoreError::io("check the lock of", path, source))?;
    Ok(SegmentSummary::of(&scan(&file, path, ScanMode::Index, is_live)?.index))
}
