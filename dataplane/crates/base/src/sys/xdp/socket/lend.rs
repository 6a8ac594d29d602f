//! Lends received frames to a reader on this thread. They get no token: their descriptors go straight back to the fill ring.

use std::mem::MaybeUninit;

use super::{BATCH, Buffer, METADATA_BYTES, TIME_NS_END, XskQueue, prefetch};

use crate::units::CaptureClock;
use crate::wire::packet::lent::{LENT_MAX, Lent, LentFrame};

const _: () = assert!(BATCH <= LENT_MAX);

impl XskQueue {
    /// Shows the next frames to `read`, which returns how many of the first ones it has taken. The others stay for the next call, or
    /// for [`XskQueue::receive`]. All have one buffer, and a timestamp of the same clock.
    #[inline]
    #[doc(hidden)]
    pub fn lend(&mut self, tai_offset_ns: i64, read: impl FnOnce(&mut [LentFrame<'_>], CaptureClock) -> usize) -> Lent {
        self.wake_driver();
        if self.staged_from == self.staged_to && !self.stage(BATCH) {
            return Lent::default();
        }
        let mut frames = [const { MaybeUninit::uninit() }; BATCH];
        let (count, clock) = self.usual_frames(&mut frames, tai_offset_ns);
        // SAFETY: `usual_frames` has written so many.
        let frames = unsafe { std::slice::from_raw_parts_mut(frames.as_mut_ptr().cast::<LentFrame<'_>>(), count) };
        let taken = if count > 0 { read(frames, clock).min(count) } else { 0 };
        self.give_back(taken);
        Lent { taken, has_stopped: self.staged_from < self.staged_to }
    }

    /// Describes the staged frames while they are usual. Returns their number and their clock.
    ///
    /// The bytes are valid until [`XskQueue::give_back`].
    #[inline(never)]
    fn usual_frames<'a>(
        &self,
        frames: &mut [MaybeUninit<LentFrame<'a>>; BATCH],
        tai_offset_ns: i64,
    ) -> (usize, CaptureClock) {
        let (memory, shift, input) = (self.memory, self.frame_shift, self.settings.area.0);
        let (staged, with_kernel) = (&self.staged[self.staged_from..self.staged_to], &self.with_kernel[..]);
        let first = Buffer::of(&staged[0], shift).filter(|it| with_kernel.get(it.frame as usize) == Some(&true));
        let stamp = first.and_then(|Buffer { offset, bytes, .. }| memory.take_stamp(offset, bytes));
        let Some((_, clock)) = stamp.filter(|_| self.assembly.is_none() && self.settings.stamped) else {
            return (0, CaptureClock::Recorder);
        };
        assert!(with_kernel.len() << shift <= memory.bytes, "a frame outside the UMEM");
        let ahead_ns = if clock == CaptureClock::Nic { self.settings.nic_ahead_ns } else { tai_offset_ns };
        // struct Metadata: tai_ns (8), then queue, clock and magic (8). The second word must be that of the first frame.
        // SAFETY: the callers have checked that the 16 bytes lie in a frame that has come from the kernel, and has no token.
        let metadata = |offset: usize| unsafe { memory.base.add(offset).cast::<[u64; 2]>().read_unaligned() };
        let [_, usual] = metadata(staged[0].addr());
        let mut count = 0;
        for (descriptor, frame) in staged.iter().zip(frames) {
            let (offset, bytes) = (descriptor.addr(), descriptor.lengths().data());
            let is_inside = bytes > METADATA_BYTES && (offset ^ (offset + bytes - 1)) >> shift == 0;
            if !is_inside || with_kernel.get(offset >> shift) != Some(&true) || descriptor.has_more_frames() {
                break;
            }
            let [time_ns, rest] = metadata(offset);
            if rest != usual || time_ns >= TIME_NS_END {
                break;
            }
            let at = memory.base.wrapping_add(offset);
            // `stage` has loaded the first line. Most frames have three.
            [64, 128].into_iter().for_each(|line| prefetch(at.wrapping_add(line)));
            // SAFETY: the bytes lie in that frame too. Nobody writes it before `give_back`.
            let bytes = unsafe { std::slice::from_raw_parts(at.add(METADATA_BYTES), bytes - METADATA_BYTES) };
            frame.write(LentFrame::new(bytes, time_ns as i64 - ahead_ns, input));
            count += 1;
        }
        (count, clock)
    }

    /// Returns the first staged frames to the kernel.
    #[inline(always)]
    fn give_back(&mut self, frames: usize) {
        let (taken, shift) = (&self.staged[self.staged_from..][..frames], self.frame_shift);
        // The kernel cuts each address to the start of its frame (Linux, `xp_check_aligned`).
        // SAFETY: the descriptors are of this UMEM, and their frames are in no ring and have no token.
        let filled = unsafe { self.fill.produce(taken) };
        let left = taken[filled..].iter().map(|descriptor| descriptor.addr() >> shift);
        let with_kernel = &mut self.with_kernel[..];
        self.free.extend(left.filter(|frame| std::mem::take(&mut with_kernel[*frame])).map(|frame| frame as u32));
        self.wake_limit.moved(filled);
        self.staged_from += frames;
        self.counters.received += frames as u64;
    }
}
