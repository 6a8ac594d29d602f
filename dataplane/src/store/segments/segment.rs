//! A segment of an open store, and its index, which is read from the footer when a query first needs it.

use std::fs::File;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::store::StoreError;
use crate::store::segments::scan::{Damage, Scan, ScanMode, read_footer, read_info, scan};
use crate::store::segments::summary::SegmentSummary;
use crate::wire::tri::{BlockError, RangeClass, SegmentIndex, SegmentInfo};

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
    pub(crate) file: Option<File>,
    pub(crate) used: u64,
    pub(crate) to_stream: Vec<usize>,
}

impl Segment {
    pub(crate) fn new(path: &Path, info: SegmentInfo, summary: SegmentSummary, sealed: bool) -> Segment {
        let index = LazyIndex { path: path.into(), uuid: info.uuid, loaded: OnceLock::new() };
        Segment {
            path: path.into(),
            info,
            summary,
            index,
            sealed,
            scan: None,
            file: None,
            used: 0,
            to_stream: Vec::new(),
        }
    }

    /// The number of a stream in the reader, from its number in the segment.
    pub(crate) fn stream_of(&self, id: u32) -> Option<usize> {
        self.to_stream.get(id as usize).copied().filter(|&stream| stream != usize::MAX)
    }

    /// Adds the blocks that were written since the last scan of an unsealed segment.
    pub(crate) fn go_on(&mut self, depth: ScanMode, live: bool) -> Result<(), StoreError> {
        let Some(scan) = self.scan.as_mut().filter(|_| !self.sealed) else { return Ok(()) };
        let file = open(&self.path)?;
        // As in the first scan: read-ahead would make the unwritten end of the file look like data.
        let _ = crate::sys::file::set_read_ahead(&file, !live);
        scan.index = self.index.take();
        let result = scan.go_on(&file, &self.path, depth, live);
        self.summary = SegmentSummary::of(&scan.index);
        self.index.set(std::mem::take(&mut scan.index));
        result
    }

    /// Whether it uses a descriptor, or memory for an index that can be read again.
    pub(crate) fn is_open(&self) -> bool {
        self.file.is_some() || (self.scan.is_none() && self.index.is_loaded())
    }

    /// Closes the file and frees the index, if both can be read again.
    pub(crate) fn close(&mut self) {
        self.file = None;
        if self.scan.is_none() {
            self.index.take();
        }
    }
}

/// The index of a segment. The first use as a [`SegmentIndex`] reads the footer. If this fails, it is empty, and [`LazyIndex::load`]
/// returns the error.
#[derive(Debug)]
pub struct LazyIndex {
    path: PathBuf,
    uuid: [u8; 16],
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
        let file = open(path)?;
        let info = read_info(&file, path)?;
        if info.uuid != self.uuid {
            return Err(StoreError::format(path, 0, BlockError::Index("the file was replaced by another segment")));
        }
        let loaded = match read_footer(&file, path, &info)? {
            Some(index) => LoadedIndex::new(index, None),
            None => {
                let mut scanned = scan(&file, path, ScanMode::Index, false)?;
                let damage = missing_footer(path, &scanned);
                LoadedIndex::new(std::mem::take(&mut scanned.index), Some(damage))
            }
        };
        Ok(self.loaded.get_or_init(|| loaded))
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

pub(crate) fn open(path: &Path) -> Result<File, StoreError> {
    File::open(path).map_err(|source| StoreError::io("open", path, source))
}

pub(crate) fn missing_footer(path: &Path, scan: &Scan) -> Damage {
    Damage {
        file: path.into(),
        offset: scan.end,
        bytes: 0,
        what: "the footer of a sealed segment is missing or damaged; its blocks were read instead".into(),
        records: Some(0),
        lost: Vec::new(),
    }
}
