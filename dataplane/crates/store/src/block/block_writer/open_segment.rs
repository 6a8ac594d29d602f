//! A segment that is not sealed yet: where its next block goes, its index, and its syncs.

use std::collections::HashMap;

use sluice_base::wire::tri::{BLOCK_STREAMS_MAX, Format, SegmentIndex, SegmentInfo, SegmentRange};

use super::settings::{SegmentGrant, SyncPolicy, WriterSettings};

/// Most blocks that a new segment's index reserves memory for: 4 GiB of default blocks; about 1 MB of entries.
const INDEX_BLOCKS_RESERVED_MAX: u64 = 4096;

pub struct OpenSegment {
    pub info: SegmentInfo,
    pub next_offset: u64,
    pub next_index: u32,
    /// When its first record came.
    pub begun: Option<i64>,
    pub index: SegmentIndex,
    /// The id of each stream in the segment, by the serial of its registration.
    pub stream_ids: HashMap<u64, u32>,
    /// Blocks whose write failed, by their place in the index.
    pub failed_blocks: Vec<u32>,
    pub in_flight: u32,
    pub closing: bool,
    pub sealing: bool,
    pub seal_tries: u32,
    /// When to repeat a seal that failed for lack of space.
    pub seal_again: Option<i64>,
    /// The last write that the sync in progress covers.
    pub sync: Option<u64>,
    /// When the oldest write finished that is not synced yet.
    pub unsynced: Option<i64>,
    /// The disk can lack blocks that the index names.
    pub has_failed_sync: bool,
}

impl OpenSegment {
    pub fn new(grant: &SegmentGrant, index: SegmentIndex) -> OpenSegment {
        OpenSegment {
            info: grant.info,
            next_offset: grant.begin,
            next_index: 1,
            begun: None,
            stream_ids: HashMap::with_capacity(index.streams.capacity()),
            index,
            failed_blocks: Vec::new(),
            in_flight: 0,
            closing: false,
            sealing: false,
            seal_tries: 0,
            seal_again: None,
            sync: None,
            unsynced: None,
            has_failed_sync: false,
        }
    }

    /// Whether its completed writes must be synced now.
    pub fn sync_due(&self, policy: SyncPolicy, now: i64) -> bool {
        let due = match (policy, self.unsynced) {
            (SyncPolicy::EveryBlock, Some(_)) => true,
            (SyncPolicy::Interval(interval), Some(at)) => now - at >= interval,
            _ => false,
        };
        due && self.sync.is_none() && !self.closing
    }

    /// Whether all its writes and syncs are done and it can be sealed now.
    pub fn seal_due(&self, now: i64) -> bool {
        let waits = self.sealing || self.in_flight > 0 || self.sync.is_some();
        self.closing && !waits && self.seal_again.is_none_or(|at| now >= at)
    }

    /// The footer, without the blocks whose write failed.
    pub fn footer(&mut self) -> Vec<u8> {
        self.drop_failed_blocks();
        self.index.encode_footer(Format::NEW, &self.info, self.next_offset)
    }

    fn drop_failed_blocks(&mut self) {
        if self.failed_blocks.is_empty() {
            return;
        }
        let mut index = SegmentIndex { streams: std::mem::take(&mut self.index.streams), ..SegmentIndex::default() };
        let mut place = vec![u32::MAX; self.index.blocks.len()];
        for (ordinal, block) in self.index.blocks.iter().enumerate() {
            if !self.failed_blocks.contains(&(ordinal as u32)) {
                place[ordinal] = index.blocks.len() as u32;
                index.blocks.push(*block);
            }
        }
        for range in &self.index.ranges {
            if place[range.block as usize] != u32::MAX {
                index.ranges.push(SegmentRange { block: place[range.block as usize], ..*range });
            }
        }
        self.index = index;
        self.failed_blocks.clear();
    }
}

/// An index with memory for a segment of full blocks, so that only a new segment allocates. Each block usually has data,
/// late fills and marks of one stream. Blocks that were flushed early can make it grow.
pub fn reserved_index(settings: &WriterSettings) -> SegmentIndex {
    let blocks = (settings.segment_bytes / settings.block_bytes as u64 + 1).min(INDEX_BLOCKS_RESERVED_MAX) as usize;
    SegmentIndex {
        streams: Vec::with_capacity(BLOCK_STREAMS_MAX),
        blocks: Vec::with_capacity(blocks),
        ranges: Vec::with_capacity(3 * blocks),
    }
}
