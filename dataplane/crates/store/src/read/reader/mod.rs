//! Reads a store: a directory of segments or one file, also after a crash or while a writer adds to it.

mod cache;
pub(super) mod listed;
pub(super) mod watermark;
use std::collections::{HashMap, HashSet, VecDeque};
use std::fs::File;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::wire::tri::{BlockEntry, BlockError};

use self::cache::{BlockCache, CheckedBlock};
use crate::coverage::manifest::file::ManifestState;
use crate::coverage::manifest::stored_descriptions::adopt_copies;
use crate::coverage::verdict::duplicates::Duplicates;
use crate::coverage::verdict::lost_segments::{LostStream, LostStreams};
use crate::segments::copies::SegmentCopy;
use crate::segments::file_list::{self, PARTIAL_SUFFIX, SEALED_SUFFIX, SegmentFile};
use crate::segments::holes::Hole;
use crate::segments::index_file::IndexedSegments;
use crate::segments::missing::MissingSegments;
use crate::segments::originals::salvaged_in;
use crate::segments::scan::{Damage, ScanMode, read_block};
use crate::segments::segment::{LoadedIndex, Segment, retry_on_shortage};
pub use crate::segments::stream_totals::StreamInfo;
use crate::segments::stream_totals::{SkippedTotals, add_segment, count, discount, merge, span, stream_place};
use crate::segments::summary::SegmentSummary;
use crate::streams::undescribed::is_undescribed;
use crate::{RAW_PREFIX, StoreError, is_unplaced, parts, reported_name, selects};

mod load;
mod missing;

/// Most indexes of sealed segments in memory, for all parts together. A store of 5 TB has 5,000 segments.
const INDEXES_MAX: usize = 256;
/// Each part may keep so many: a reading in order needs those of the gaps and those of their fills.
const INDEXES_MIN: usize = 8;
/// Most readings of the directory. A segment can get its final name between the listing and the opening.
const LIST_TRIES: u32 = 5;

/// Selects segments when a store is opened. The reader keeps no index of other segments.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Wanted {
    /// A stream's key, or a part of it. With `unplaced/`, the queries of all streams return the unplaced packets instead.
    pub stream: Option<String>,
    /// First and last sequence.
    pub sequence: Option<(u64, u64)>,
    /// Earliest and latest capture time, UTC ns.
    pub time: Option<(i64, i64)>,
}

impl Wanted {
    pub(super) fn may_be_in(&self, summary: &SegmentSummary) -> bool {
        let named = |key: &str| self.stream.as_ref().is_none_or(|wanted| selects(key, wanted));
        let (first, last) = self.sequence.unwrap_or((0, u64::MAX));
        let by_stream = self.stream.is_none() && self.sequence.is_none()
            || summary.streams.iter().any(|stream| stream.meets(first, last) && named(&stream.key));
        by_stream && self.time.is_none_or(|(from, to)| summary.meets_time(from, to))
    }
}

/// An open store. It keeps at most one file open.
pub struct Reader {
    path: PathBuf,
    single: bool,
    depth: ScanMode,
    live: bool,
    /// It is one segment of a directory that a writer has locked.
    is_of_live_store: bool,
    /// It was read before the files.
    manifest: ManifestState,
    /// The files at the last refresh, and their paths in order.
    files: Vec<SegmentFile>,
    paths: Vec<PathBuf>,
    /// Whether the store's index may replace the footers, and its entries that are not used yet.
    by_index: bool,
    index: IndexedSegments,
    segments: Vec<Segment>,
    streams: Vec<StreamInfo>,
    by_key: HashMap<String, usize>,
    damage: Vec<Damage>,
    empty: Vec<PathBuf>,
    copies: Vec<SegmentCopy>,
    missing: Vec<MissingSegments>,
    /// The capture times that a running import has not finished. A reader that follows the store only waits for them.
    pub(super) coming: Option<((i64, i64), Damage)>,
    /// In the order of the store.
    pub(crate) holes: Vec<Hole>,
    pub(crate) duplicates: Duplicates,
    pub(super) lost_streams: LostStreams,
    /// The number of segments at the beginning that are sealed, and whose arrival indexes rise.
    pub(crate) ordered: usize,
    wanted: Option<Wanted>,
    /// Queries of all streams return the unplaced packets and the other records together.
    pub selects_both: bool,
    /// Queries compare no message with those of other runs, because the caller uses only one, or compares them itself.
    #[doc(hidden)]
    pub keeps_runs_apart: bool,
    /// If set, queries of all streams return the raw frames of only these streams.
    pub(super) shown_frames: Option<Vec<String>>,
    /// For each stream, the capture times that queries return. Empty if that is all times.
    pub(crate) selected_times: Vec<(i64, i64)>,
    passed: SkippedTotals,
    /// The readers that share the memory for caches, with this one.
    readers: usize,
    pub(super) blocks: BlockCache,
    /// The segments whose index is in memory and can be freed, in the order of their reading.
    indexed: VecDeque<usize>,
    /// The segment that was read last, and its file.
    open: Option<(usize, File)>,
}

impl Reader {
    /// Opens a store for queries. Reads the footers, and the indexes of blocks in unsealed segments. A query checks the records that it
    /// reads. A store with parts is refused: [`Answer`](crate::Answer) reads it.
    pub fn open(path: &Path) -> Result<Reader, StoreError> {
        Reader::open_with(path, ScanMode::Index)
    }

    /// Opens a store. With [`ScanMode::Full`] it reads and checks every byte of unsealed segments.
    pub fn open_with(path: &Path, depth: ScanMode) -> Result<Reader, StoreError> {
        Reader::open_part(without_parts(path)?, depth, None)
    }

    /// Opens the segments of one directory, also if it has parts.
    pub fn open_part(path: &Path, depth: ScanMode, wanted: Option<Wanted>) -> Result<Reader, StoreError> {
        Reader::begin(path, depth, wanted, true, false)
    }

    /// Opens a store without its index file: reads and checks every footer.
    pub(super) fn open_segments(path: &Path) -> Result<Reader, StoreError> {
        Reader::begin(path, ScanMode::Index, None, false, false)
    }

    /// Opens one segment of a directory. If a writer runs there, the reserved space behind the last block is not searched.
    pub(crate) fn open_segment(path: &Path, is_of_live_store: bool) -> Result<Reader, StoreError> {
        Reader::begin(path, ScanMode::Index, None, false, is_of_live_store)
    }

    fn begin(
        path: &Path,
        depth: ScanMode,
        wanted: Option<Wanted>,
        by_index: bool,
        is_of_live_store: bool,
    ) -> Result<Reader, StoreError> {
        let metadata = std::fs::metadata(path).map_err(|source| StoreError::io("open", path, source))?;
        let readers = parts::number_of(path).and(path.parent()).and_then(parts::noted_count).unwrap_or(0).max(1);
        let by_index = by_index && metadata.is_dir();
        let mut reader =
            Reader { depth, is_of_live_store, by_index, wanted, ..Reader::unread(path, !metadata.is_dir(), readers) };

        reader.refresh()?;
        if reader.streams.iter().any(|stream| is_undescribed(&stream.key)) {
            adopt_copies(path, &reader.manifest);
        }

        if !reader.segments.is_empty() || !reader.empty.is_empty() || reader.passed.segments > 0 {
            return Ok(reader);
        }
        if reader.single {
            let first = reader.damage.first().map_or("not a .tri file".into(), ToString::to_string);
            return Err(StoreError::Unsupported(first));
        }
        if reader.damage.is_empty() && !reader.live {
            return Err(StoreError::NoStore(path.into()));
        }
        Ok(reader)
    }

    fn unread(path: &Path, single: bool, readers: usize) -> Reader {
        Reader {
            path: path.into(),
            single,
            depth: ScanMode::Index,
            live: false,
            is_of_live_store: false,
            manifest: ManifestState::Nothing,
            files: Vec::new(),
            paths: Vec::new(),
            by_index: false,
            index: IndexedSegments::default(),
            segments: Vec::new(),
            streams: Vec::new(),
            by_key: HashMap::new(),
            damage: Vec::new(),
            empty: Vec::new(),
            copies: Vec::new(),
            missing: Vec::new(),
            coming: None,
            holes: Vec::new(),
            duplicates: Duplicates::default(),
            lost_streams: LostStreams::new(),
            ordered: 0,
            wanted: None,
            selects_both: false,
            keeps_runs_apart: false,
            shown_frames: None,
            selected_times: Vec::new(),
            passed: SkippedTotals::default(),
            readers,
            blocks: BlockCache::new(readers),
            indexed: VecDeque::new(),
            open: None,
        }
    }

    /// Adds new segments and new blocks, and removes deleted segments.
    pub fn refresh(&mut self) -> Result<(), StoreError> {
        self.open = None;
        let (path, was_live) = (&self.path, self.live);
        self.live = self.is_of_live_store
            || retry_on_shortage(|| {
                file::is_locked(path).map_err(|source| StoreError::io("check the lock of", path, source))
            })?;
        let before = std::mem::replace(&mut self.manifest, ManifestState::read(&self.path)?);
        if was_live && self.live && before.agrees_with(&self.manifest) && self.grow()? {
            return Ok(());
        }
        // A reader for one query has not kept all segments, so it needs the index again. Others need only the newest segments.
        if self.by_index && (self.files.is_empty() || self.wanted.is_some()) {
            self.index = IndexedSegments::read(&self.path);
        }
        let loaded = self.list_and_load();
        self.index = IndexedSegments::default();
        self.rebuild();
        loaded
    }

    fn list_and_load(&mut self) -> Result<(), StoreError> {
        for _ in 0..LIST_TRIES {
            let files = retry_on_shortage(|| self.list())?;
            self.files.clear();
            self.paths.clear();
            if self.load(&files)? {
                self.paths = files.iter().map(|file| file.path.clone()).collect();
                self.paths.sort_unstable();
                self.files = files;
                break;
            }
        }
        Ok(())
    }

    /// Adds the new blocks of unsealed segments. Returns false if anything else may have changed.
    fn grow(&mut self) -> Result<bool, StoreError> {
        let is_plain = !self.files.is_empty() && self.copies.is_empty() && self.missing.is_empty();
        let list = || file_list::segment_paths(&self.path);
        Ok(is_plain && (self.single || retry_on_shortage(list)? == self.paths) && self.read_new_blocks())
    }

    /// As [`Reader::grow`], if the directory is known to have the same files.
    fn read_new_blocks(&mut self) -> bool {
        let unsealed = self.files.iter().filter(|file| !file.sealed).count();
        if unsealed != self.segments.iter().filter(|segment| !segment.sealed).count() {
            return false;
        }

        for place in 0..self.segments.len() {
            let segment = &mut self.segments[place];
            if segment.sealed {
                continue;
            }
            let (before, drops) = (segment.summary.clone(), missing::drops_in(segment));
            let went_on = segment.go_on(self.depth, self.live);
            let is_damaged =
                segment.scan.as_ref().is_none_or(|scan| !scan.damage.is_empty()) || missing::drops_in(segment) != drops;
            // The first block decides what is a copy, and what is missing before it.
            if went_on.is_err() || is_damaged || (before.blocks == 0 && segment.summary.blocks > 0) {
                return false;
            }
            self.recount(place, &before);
        }
        true
    }

    /// Updates the totals of the streams after a segment has grown.
    fn recount(&mut self, place: usize, before: &SegmentSummary) {
        let segment = &mut self.segments[place];
        for (id, totals) in segment.summary.streams.iter().enumerate() {
            if id >= segment.to_stream.len() {
                segment.to_stream.push(usize::MAX);
            }
            if segment.to_stream[id] == usize::MAX
                && let Some(stream) = stream_place(&mut self.streams, &mut self.by_key, &totals.key)
            {
                segment.to_stream[id] = stream;
                add_segment(&mut self.streams[stream], place);
            }
            if let Some(stream) = self.streams.get_mut(segment.to_stream[id]) {
                before.streams.get(id).into_iter().for_each(|before| discount(stream, before));
                count(stream, totals);
            }
        }
    }

    fn list(&self) -> Result<Vec<SegmentFile>, StoreError> {
        if !self.single {
            // Only a salvage changes a sealed file.
            let salvaged = if self.files.is_empty() { HashSet::new() } else { salvaged_in(&self.path) };
            let sealed = self.files.iter().filter(|file| file.sealed && !salvaged.contains(&file.path));
            return file_list::list_again(&self.path, sealed.map(|file| (file.path.clone(), file.clone())).collect());
        }
        let text = self.path.to_string_lossy();
        let (sealed, known) = (text.ends_with(SEALED_SUFFIX), text.ends_with(PARTIAL_SUFFIX));
        let sealed = sealed || !known;
        Ok(vec![SegmentFile { path: self.path.clone(), number: None, sealed, bytes: 0, disk_bytes: 0, modified_ns: 0 }])
    }

    /// Builds the list of streams from the segments.
    fn rebuild(&mut self) {
        self.streams.clear();
        self.by_key.clear();
        for (place, segment) in self.segments.iter_mut().enumerate() {
            segment.to_stream.clear();
            for totals in &segment.summary.streams {
                // A stream has no key if the only block with its key is lost. No record refers to it.
                let stream = stream_place(&mut self.streams, &mut self.by_key, &totals.key);
                segment.to_stream.push(stream.unwrap_or(usize::MAX));
                if let Some(stream) = stream {
                    add_segment(&mut self.streams[stream], place);
                    count(&mut self.streams[stream], totals);
                }
            }
        }
        for passed in &self.passed.streams {
            if let Some(stream) = stream_place(&mut self.streams, &mut self.by_key, &passed.key) {
                merge(&mut self.streams[stream], passed);
            }
        }
        self.indexed = (0..self.segments.len()).filter(|&place| self.segments[place].can_free_index()).collect();
        self.free_indexes();
        self.count_ordered();
    }

    /// Forgets the segments that a query does not need. The totals stay. Only for a reader that is not refreshed again.
    pub(super) fn keep_segments(&mut self, is_needed: impl Fn(&Segment) -> bool) {
        self.passed.times = self.times();
        self.open = None;
        // Until its seal, only the segment itself has the groups of a stream that begins in it.
        self.segments.retain(|segment| segment.scan.is_some() || is_needed(segment));
        self.indexed = (0..self.segments.len()).filter(|&place| self.segments[place].can_free_index()).collect();
        self.list_segments_of_streams();
    }

    fn list_segments_of_streams(&mut self) {
        self.streams.iter_mut().for_each(|stream| stream.segments.clear());
        for (index, segment) in self.segments.iter().enumerate() {
            for &stream in segment.to_stream.iter().filter(|&&stream| stream != usize::MAX) {
                add_segment(&mut self.streams[stream], index);
            }
        }
        self.count_ordered();
    }

    fn count_ordered(&mut self) {
        let mut next = 0;
        let follows = |segment: &&Segment| {
            let (first, last) = segment.summary.arrivals;
            segment.sealed
                && segment.summary.blocks > 0
                && first >= std::mem::replace(&mut next, last.saturating_add(1))
        };
        self.ordered = self.segments.iter().take_while(follows).count();
    }

    fn indexes_max(&self) -> usize {
        INDEXES_MIN.max(INDEXES_MAX / self.readers)
    }

    fn free_all_indexes(&mut self) {
        self.indexed.drain(..).for_each(|place| drop(self.segments[place].index.take()));
    }

    fn free_indexes(&mut self) {
        let too_many = self.indexed.len().saturating_sub(self.indexes_max());
        self.indexed.drain(..too_many).for_each(|place| drop(self.segments[place].index.take()));
    }

    /// The path of the store.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The segments in order.
    pub fn segments(&self) -> &[Segment] {
        &self.segments
    }

    /// The streams in order of their first appearance.
    pub fn streams(&self) -> &[StreamInfo] {
        &self.streams
    }

    /// Earliest and latest capture time of the store's records.
    pub fn times(&self) -> Option<(i64, i64)> {
        span(self.segments.iter().filter_map(|segment| segment.summary.times()).chain(self.passed.times))
    }

    /// Files without a record, left by a power cut. The next writer of the store renames them.
    pub fn empty(&self) -> &[PathBuf] {
        &self.empty
    }

    /// Files that are copies of other segments. Their records are read once, from the original.
    pub fn copies(&self) -> &[SegmentCopy] {
        &self.copies
    }

    /// Segments that are missing in the middle of the store: deleted, moved or lost.
    pub fn missing(&self) -> &[MissingSegments] {
        &self.missing
    }

    /// What a stream had in segments that are damaged or missing now.
    pub fn lost_stream(&self, key: &str) -> Option<LostStream> {
        self.lost_streams.get(key).copied()
    }

    /// Damage that was found while opening, and in refreshes.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// Whether another process was writing to the store at the last refresh.
    pub fn is_live(&self) -> bool {
        self.live
    }

    /// The stream with exactly this key.
    pub fn stream_with_key(&self, key: &str) -> Option<usize> {
        self.by_key.get(key).copied()
    }

    /// Whether queries of all streams return the records of a stream: usually unplaced packets or the others, not both.
    #[inline(always)]
    pub(crate) fn is_selected(&self, stream: usize) -> bool {
        self.selects_key(&self.streams[stream].key)
    }

    #[inline(always)]
    fn selects_key(&self, key: &str) -> bool {
        let asked = self.wanted.as_ref().and_then(|wanted| wanted.stream.as_deref()).is_some_and(is_unplaced);
        self.selects_both || (is_unplaced(key) == asked && !self.leaves_out_frames(key))
    }

    #[inline(always)]
    pub(super) fn leaves_out_frames(&self, key: &str) -> bool {
        key.starts_with(RAW_PREFIX) && !self.shows_frames_of(key)
    }

    /// Not inlined, so that the loop over the records of messages stays small.
    #[inline(never)]
    fn shows_frames_of(&self, key: &str) -> bool {
        self.shown_frames.as_ref().is_none_or(|shown| shown.iter().any(|own| own == key))
    }

    /// The file of a segment. Opens it if necessary.
    pub(crate) fn file(&mut self, segment: usize) -> Result<&File, StoreError> {
        let file = match self.open.take().filter(|(open, _)| *open == segment) {
            Some((_, file)) => file,
            None => self.segments[segment].open()?,
        };
        Ok(&self.open.insert((segment, file)).1)
    }

    /// Lets its cache take only the share of one among so many readers.
    pub(super) fn share_memory(&mut self, readers: usize) {
        self.readers = readers;
        self.blocks = BlockCache::new(readers);
    }

    /// Closes its file until the next query. A deleted segment keeps its disk space while it is open.
    pub fn close_file(&mut self) {
        self.open = None;
    }

    /// The index of a segment. Reads it if necessary.
    pub(crate) fn index(&mut self, segment: usize) -> Result<&LoadedIndex, StoreError> {
        if !self.segments[segment].index.is_loaded() {
            self.open = None;
            self.segments[segment].index.load()?;
            self.indexed.push_back(segment);
            self.free_indexes();
        }
        self.segments[segment].index.load()
    }

    /// The entry of a block in the segment's index.
    pub(crate) fn entry(&mut self, segment: usize, block: u32) -> Result<BlockEntry, StoreError> {
        let entry = self.index(segment)?.index.blocks.get(block as usize).copied();
        // If the file was damaged meanwhile, its index can be shorter now.
        entry
            .ok_or_else(|| StoreError::format(&self.segments[segment].path, 0, BlockError::Index("a block is missing")))
    }

    /// Header and index of a block, from memory if they were read before.
    pub(crate) fn block(&mut self, segment: usize, block: u32) -> Result<Result<CheckedBlock, BlockError>, StoreError> {
        let (entry, uuid) = (self.entry(segment, block)?, self.segments[segment].info.uuid);
        if let Some(known) = self.blocks.index((uuid, entry.offset)) {
            return Ok(Ok(known));
        }
        let read = read_block(self.file(segment)?, &entry, &uuid);
        let read = read.map_err(|source| StoreError::io("read", &self.segments[segment].path, source))?;
        Ok(read.map(|read| self.blocks.add_index((uuid, entry.offset), read)))
    }

    /// Empties the caches of the reader and of the kernel, to measure reads from the disk.
    pub fn drop_caches(&mut self) -> Result<(), StoreError> {
        self.blocks = BlockCache::new(self.readers);
        for segment in 0..self.segments.len() {
            let dropped = file::drop_cache(self.file(segment)?);
            dropped.map_err(|source| StoreError::io("drop the cache of", &self.segments[segment].path, source))?;
        }
        Ok(())
    }
}

/// Refuses a store with parts. The segments of its own directory would look like all of it.
pub fn without_parts(path: &Path) -> Result<&Path, StoreError> {
    if !path.join("part-0").is_dir() && !path.join("parts").is_file() {
        return Ok(path);
    }
    let path = path.display();
    Err(StoreError::Unsupported(format!("store {path} has several parts: give one of them, such as {path}/part-0")))
}

/// The only stream that the text [`selects`], among those that `is_selected` accepts.
pub(super) fn find_stream(
    streams: &[StreamInfo],
    wanted: &str,
    is_selected: impl Fn(usize) -> bool,
) -> Result<usize, StoreError> {
    let all = (0..streams.len()).filter(|&stream| is_unplaced(wanted) || is_selected(stream));
    let mut matches: Vec<usize> = all.clone().filter(|&stream| selects(&streams[stream].key, wanted)).collect();

    // A whole name means only its own stream, although `…/r1` is a part of `…/r10`.
    let is_whole_name = |stream: &usize| reported_name(&streams[*stream].key).is_some_and(|name| name == wanted);
    if matches.iter().any(is_whole_name) {
        matches.retain(is_whole_name);
    }

    if let [stream] = matches[..] {
        return Ok(stream);
    }
    let listed = if matches.is_empty() { all.collect() } else { matches };
    let candidates = listed.into_iter().map(|stream| streams[stream].key.clone()).collect();
    Err(StoreError::Stream { wanted: wanted.into(), candidates })
}
