//! Lends the open block to the lanes of an arbiter, and the memory of the blocks to another core.

use std::ops::Range;

use sluice_base::units::CaptureClock;
use sluice_base::wire::tri::clock_flag;
use sluice_base::wire::tri::fill::loan::{Block, Loan};

use super::settings::BlockBuffer;
use super::{Slot, StoreWriter};

impl<B: BlockBuffer> StoreWriter<B> {
    /// The open block, for the streams with these numbers. `None` if no block is open: the next record that is appended opens one.
    #[inline]
    pub fn lend(&mut self, streams: Range<usize>, clock: CaptureClock) -> Option<Loan<'_>> {
        let (flags, known) = (clock_flag(clock), self.streams.len());
        let watched = self.watched(flags);
        let Slot { fill, buffer, .. } = &mut self.slots[self.filling?];
        let totals = [&mut self.arrival_next, &mut self.counters.appended_data];
        let block = Block { fill, headers: &mut self.headers, buffer, serial: self.block_serial, totals };
        Some(Loan::new(block, &mut self.streams[streams.start.min(known)..streams.end.min(known)], flags, watched))
    }

    /// Exchanges the memory of a block. The caller brings it back before the block is opened.
    pub(crate) fn swap_buffer(&mut self, slot: usize, other: &mut B) {
        std::mem::swap(&mut self.slots[slot].buffer, other);
    }

    /// Adds the messages that lanes have appended since the last call to `counts`, which has a place for each stream's number.
    pub(crate) fn count_lanes(&mut self, streams: Range<usize>, counts: &mut [u64]) {
        for (stream, count) in self.streams.iter_mut().zip(counts).take(streams.end).skip(streams.start) {
            *count += stream.as_mut().map_or(0, |stream| std::mem::take(&mut stream.from_lanes));
        }
    }
}
