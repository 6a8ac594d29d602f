//! Reads the blocks that a store had before an import, and keeps the hashes of the last ones in memory.
//!
//! An import has nearly the order of the store, so most blocks are read once. A damaged record counts as missing.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use crate::read::query::narrow::{blocks_with, candidates};
use crate::{
    FoundRecord, NO_TIME, QueryResult, RAW_PREFIX, Reader, RecordKind, RecordMeta, Select, StoreError, is_unplaced,
};

/// Records in memory: 48 MiB.
const RECORDS_MAX: usize = 1 << 20;
/// Open segments, each with a descriptor and its index.
const READERS_MAX: usize = 32;

/// A message, or a number that an event record names.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    stream: u32,
    pub kind: RecordKind,
    pub sequence: u64,
    pub capture_ns: i64,
    pub send_ns: i64,
    pub hash: u128,
}

/// The capture time and the hash of a whole frame.
pub(crate) type FrameName = (i64, u128);

/// Side and reason of an unplaced packet depend on the other inputs, so its key does not count.
pub(crate) fn frame_name(key: &str, capture_ns: i64, frame: &[u8]) -> FrameName {
    (capture_ns, xxh3_128_with_seed(frame, if is_unplaced(key) { 0 } else { xxh3_64(key.as_bytes()) }))
}

pub(crate) fn has_frames(key: &str) -> bool {
    is_unplaced(key) || key.starts_with(RAW_PREFIX)
}

/// A block: its segment, and its first and last arrival index.
pub(crate) type BlockName = (usize, u64, u64);
/// A block with its earliest and latest capture time.
pub(crate) type TimedBlock = (BlockName, i64, i64);

/// The records of a block. Both lists are sorted.
#[derive(Default)]
pub(crate) struct Block {
    entries: Vec<Entry>,
    pub frames: Vec<FrameName>,
}

/// An open segment.
struct Open {
    reader: Reader,
    /// The ids of each stream. A segment of snapshot loops has thousands, so a search would be slow.
    ids: Vec<Vec<usize>>,
}

impl Open {
    fn new(mut reader: Reader) -> Open {
        reader.selects_both = true;
        reader.share_memory(READERS_MAX);
        let mut ids = vec![Vec::new(); reader.streams().len()];
        for (id, stream) in reader.segments().iter().flat_map(|segment| &segment.to_stream).enumerate() {
            ids.get_mut(*stream).into_iter().for_each(|ids| ids.push(id));
        }
        Open { reader, ids }
    }
}

#[derive(Default)]
pub(crate) struct Blocks {
    pub paths: Vec<PathBuf>,
    /// Another process writes to the store.
    pub is_live: bool,
    /// The segments that retention has taken before they were read.
    pub deleted: BTreeSet<usize>,
    /// The one that was used last comes first.
    readers: VecDeque<(usize, Open)>,
    cached: HashMap<BlockName, Arc<Block>>,
    oldest_first: VecDeque<BlockName>,
    records: usize,
}

impl Block {
    fn add(&mut self, key: &str, FoundRecord { stream, header, body, .. }: FoundRecord<'_>) {
        let (kind, capture_ns, send_ns) = (header.kind, header.capture_ns, header.send_ns);
        let entry = Entry { stream: stream as u32, kind, sequence: header.sequence, capture_ns, send_ns, hash: 0 };
        match kind {
            RecordKind::Message => self.entries.push(Entry { hash: xxh3_128(body), ..entry }),
            RecordKind::StreamBegin => self.entries.push(entry),
            RecordKind::Gap | RecordKind::Lost => {
                self.entries.extend([entry, Entry { sequence: header.sequence_last(body), ..entry }])
            }
            RecordKind::Raw if has_frames(key) => self.frames.push(frame_name(key, capture_ns, body)),
            _ => {}
        }
    }

    fn records(&self) -> usize {
        self.entries.len() + self.frames.len()
    }
}

impl Blocks {
    /// `None` if retention has deleted the segment meanwhile.
    fn reader(&mut self, segment: usize) -> Result<Option<&mut Open>, StoreError> {
        let known = self.readers.iter().position(|(own, _)| *own == segment).and_then(|at| self.readers.remove(at));
        let path = &self.paths[segment];
        // The writer seals the segment of a killed process at the same time.
        let open = || match Reader::open_segment(path, self.is_live) {
            Err(_) if !path.exists() => Reader::open(&path.with_extension("")),
            opened => opened,
        };
        let reader = match known.map_or_else(|| open().map(Open::new), |(_, reader)| Ok(reader)) {
            Err(error) if error.is_not_found() => {
                self.deleted.insert(segment);
                return Ok(None);
            }
            reader => reader?,
        };
        self.readers.truncate(READERS_MAX - 1);
        self.readers.push_front((segment, reader));
        Ok(Some(&mut self.readers[0].1))
    }

    pub fn block(&mut self, name: BlockName) -> Result<Arc<Block>, StoreError> {
        if let Some(block) = self.cached.get(&name) {
            return Ok(Arc::clone(block));
        }
        let ((segment, first, last), mut block) = (name, Block::default());
        if let Some(Open { reader, .. }) = self.reader(segment)? {
            let keys = reader.streams().iter().enumerate().filter(|(_, stream)| has_frames(&stream.key));
            let keys: Vec<(usize, String)> = keys.map(|(at, stream)| (at, stream.key.clone())).collect();
            let mut query = reader.query(Select::Arrival { first, last });
            while let Some(result) = query.step()? {
                let QueryResult::Record(found) = result else { continue };
                block.add(keys.iter().find(|(at, _)| *at == found.stream).map_or("", |(_, key)| key), found);
            }
        }
        block.entries.sort_by_key(|entry| (entry.stream, entry.sequence));
        block.entries.shrink_to_fit();
        block.frames.sort_unstable();
        self.records += block.records();
        while self.records > RECORDS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.records -= self.cached.remove(&oldest).map_or(0, |block| block.records());
        }
        self.oldest_first.push_back(name);
        let block = Arc::clone(self.cached.entry(name).or_insert(Arc::new(block)));
        self.invariants();
        Ok(block)
    }

    /// Checks the limits of memory and descriptors, in debug builds.
    fn invariants(&self) {
        debug_assert_eq!(self.cached.len(), self.oldest_first.len(), "each cached block can be evicted");
        debug_assert!(self.records <= RECORDS_MAX || self.cached.len() == 1, "only a single block exceeds the limit");
        debug_assert!(self.readers.len() <= READERS_MAX);
    }

    /// The entries `first..=last` of a stream, from the first `blocks_max` blocks of a segment that have some.
    pub fn entries(
        &mut self,
        (segment, key): (usize, &str),
        (first, last): (u64, u64),
        blocks_max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let mut found = Vec::new();
        let Some(Open { reader, ids }) = self.reader(segment)? else { return Ok(found) };
        let Some(stream) = reader.stream_with_key(key) else { return Ok(found) };
        let index = reader.index(0)?;
        let blocks: BTreeSet<u32> =
            ids[stream].iter().flat_map(|id| blocks_with(index, &index.ranges[*id], first, last)).collect();
        let blocks: Vec<_> = blocks.into_iter().take(blocks_max).map(|at| index.index.blocks[at as usize]).collect();
        for entry in blocks {
            let block = self.block((segment, entry.arrival_first, entry.arrival_last))?;
            let place = |entry: &Entry| (entry.stream as usize, entry.sequence);
            let rest = &block.entries[block.entries.partition_point(|entry| place(entry) < (stream, first))..];
            found.extend(rest.iter().take_while(|entry| place(entry) <= (stream, last)));
        }
        Ok(found)
    }

    /// The blocks of a segment with a capture time in `from..=to`.
    pub fn between(&mut self, segment: usize, from: i64, to: i64) -> Result<Vec<TimedBlock>, StoreError> {
        let Some(file) = self.reader(segment)?.and_then(|open| open.reader.segments().first()) else {
            return Ok(Vec::new());
        };
        let index = file.index.load()?;
        let blocks = candidates(file, index, &Select::Time { from, to, stream: None }).into_iter();
        let blocks = blocks.map(|at| index.index.blocks[at as usize]);
        Ok(blocks.map(|at| ((segment, at.arrival_first, at.arrival_last), at.time_min, at.time_max)).collect())
    }
}

/// By one clock, the copies of a message are usually so close.
const CLOSE_NS: u64 = 10_000_000;

pub(crate) fn is_far(stored: &Entry, meta: &RecordMeta) -> bool {
    since(stored, meta).unsigned_abs() > CLOSE_NS
}

/// The time from a stored record to one of the import. The sender's clock is the same in all captures, so it comes first.
pub(crate) fn since(stored: &Entry, meta: &RecordMeta) -> i64 {
    match stored.send_ns != NO_TIME && meta.send_ns != NO_TIME {
        true => meta.send_ns.saturating_sub(stored.send_ns),
        false => meta.capture_ns.saturating_sub(stored.capture_ns),
    }
}
