//! Gives each stream its index in a ring.
//!
//! Readers have a table of 4,096 keys, so a long feed must use an index again. It takes them in turn, so that this happens as
//! late as possible. Each record says how often its index was used before: a reader that missed a beginning notices it.

use sluice_base::wire::feed_record::FeedMeta;

/// Indexes that readers have room for.
const INDEXES: usize = 4_096;

/// The index of a stream, and the number of streams that had it before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamIndex {
    index: u32,
    generation: u32,
}

impl StreamIndex {
    /// The first use of an index.
    pub(crate) fn first(index: u32) -> StreamIndex {
        StreamIndex { index, generation: 0 }
    }

    /// The number in the records.
    pub(crate) fn number(self) -> u32 {
        self.index
    }

    /// The record as one of this stream.
    #[inline]
    pub fn mark(self, meta: FeedMeta) -> FeedMeta {
        let [a, b, c, d] = self.generation.to_le_bytes();
        FeedMeta { stream_index: self.index, pad: [a, b, c, d, 0, 0], ..meta }
    }
}

#[derive(Clone, Copy, Default)]
struct Slot {
    uses: u32,
    is_open: bool,
}

/// The indexes of one ring.
pub struct StreamIndexes {
    slots: Vec<Slot>,
    next: usize,
}

impl Default for StreamIndexes {
    fn default() -> StreamIndexes {
        StreamIndexes { slots: vec![Slot::default(); INDEXES], next: 0 }
    }
}

impl StreamIndexes {
    /// The index of a stream that begins. It is the stream's `own` number, if no stream had that index yet.
    pub fn take(&mut self, own: usize) -> StreamIndex {
        let index = if self.slots.get(own).is_some_and(|slot| slot.uses == 0) { own } else { self.next_free() };
        let generation = self.slots[index].uses;
        self.slots[index] = Slot { uses: generation.wrapping_add(1), is_open: true };
        StreamIndex { index: index as u32, generation }
    }

    fn next_free(&mut self) -> usize {
        let count = self.slots.len();
        let free = (self.next..count).chain(0..self.next).find(|&index| !self.slots[index].is_open);
        let index = free.unwrap_or(count);
        self.slots.resize(count.max(index + 1), Slot::default());
        self.next = index + 1;
        index
    }

    /// The stream has ended.
    pub fn give_back(&mut self, stream: StreamIndex) {
        self.slots[stream.index as usize].is_open = false;
    }
}
