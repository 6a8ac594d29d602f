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
        self.give_back(count, taken);
        Lent { taken, has_stopped: self.staged_from < self.staged_to }
    }

    /// Takes staged frames from the kernel while they are usual. Returns their number and their clock.
    ///
    /// The bytes are valid until [`XskQueue::give_back`].
    #[inline(always)]
    fn usual_frames<'a>(
        &mut self,
        frames: &mut [MaybeUninit<LentFrame<'a>>; BATCH],
        tai_offset_ns: i64,
    ) -> (usize, CaptureClock) {
        let (memory, shift, input) = (self.memory, self.frame_shift, self.settings.area.0);
        let staged = &self.staged[self.staged_from..self.staged_to];
        let first = Buffer::of(&staged[0], shift).filter(|it| self.with_kernel.get(it.frame as usize) == Some(&true));
        let stamp = first.and_then(|Buffer { offset, bytes, .. }| memory.take_stamp(offset, bytes));
        let Some((_, clock)) = stamp.filter(|_| self.assembly.is_none() && self.settings.stamped) else {
            return (0, CaptureClock::Recorder);
        };
        let ahead_ns = if clock == CaptureClock::Nic { self.settings.nic_ahead_ns } else { tai_offset_ns };
        let (with_kernel, mut count) = (&mut self.with_kernel[..], 0);
        for (descriptor, frame) in staged.iter().zip(frames) {
            let Some(is_with_kernel @ true) = with_kernel.get_mut(descriptor.addr() >> shift) else { break };
            let buffer = Buffer::of(descriptor, shift).filter(|_| !descriptor.has_more_frames());
            let Some(Buffer { offset, bytes, .. }) = buffer else { break };
            let Some((time_ns @ ..TIME_NS_END, _)) = memory.take_stamp(offset, bytes).filter(|it| it.1 == clock) else {
                break;
            };
            *is_with_kernel = false;
            let (at, bytes) = (memory.base.wrapping_add(offset as usize), bytes as usize);
            // `stage` has loaded the first line. Most frames have three.
            [64, 128].into_iter().for_each(|line| prefetch(at.wrapping_add(line)));
            // SAFETY: `take_stamp` has checked that the bytes lie in the UMEM, and that there are more than the timestamp. The frame has
            // left the kernel and has no token, so nobody writes it before `give_back`.
            let bytes = unsafe { std::slice::from_raw_parts(at.add(METADATA_BYTES), bytes - METADATA_BYTES) };
            frame.write(LentFrame::new(bytes, time_ns as i64 - ahead_ns, input));
            count += 1;
        }
        (count, clock)
    }

    /// Ends the loan of `lent` frames. The first `taken` ones return to the kernel, and the others stay staged.
    #[inline(always)]
    fn give_back(&mut self, lent: usize, taken: usize) {
        let (lent, shift) = (&self.staged[self.staged_from..][..lent], self.frame_shift);
        lent.iter().for_each(|descriptor| self.with_kernel[descriptor.addr() >> shift] = true);
        let taken = &lent[..taken];
        // The kernel cuts each address to the start of its frame (Linux, `xp_check_aligned`).
        // SAFETY: the descriptors are of this UMEM, and their frames are in no ring and have no token.
        let filled = unsafe { self.fill.produce(taken) };
        for frame in taken[filled..].iter().map(|descriptor| descriptor.addr() >> shift) {
            self.with_kernel[frame] = false;
            self.free.push(frame as u32);
        }
        self.wake_limit.moved(filled);
        self.staged_from += taken.len();
        self.counters.received += taken.len() as u64;
    }
}
