//! Lends received frames to a reader on this thread. They get no token: their descriptors go straight back to the fill ring.

use std::mem::MaybeUninit;

use super::{BATCH, Buffer, METADATA_BYTES, TIME_NS_END, XskQueue, prefetch};

use crate::units::CaptureClock;
use crate::wire::packet::lent::{LENT_MAX, Lent, LentFrame};

/// Places for staged descriptors. They move to the front only when the end is near.
pub(super) const STAGED_MAX: usize = 8 * BATCH;

/// The bytes of each frame that are loaded one batch ahead. Most frames have no more.
const LOADED_BYTES: usize = 3 * 64;

const _: () = assert!(BATCH <= LENT_MAX);

impl XskQueue {
    /// Shows the next frames to `read`, which returns how many of the first ones it has taken. The others stay for the next call, or
    /// for [`XskQueue::receive`]. All have one buffer, and a timestamp of the same clock.
    #[inline]
    #[doc(hidden)]
    pub fn lend(&mut self, tai_offset_ns: i64, read: impl FnOnce(&mut [LentFrame<'_>], CaptureClock) -> usize) -> Lent {
        self.lends = true;
        self.wake_driver();
        self.stage_ahead();
        if self.staged_from == self.staged_to {
            return Lent::default();
        }
        let mut frames = [const { MaybeUninit::uninit() }; BATCH];
        let (count, clock) = self.usual_frames(&mut frames, tai_offset_ns);
        // SAFETY: `usual_frames` has written so many.
        let frames = unsafe { std::slice::from_raw_parts_mut(frames.as_mut_ptr().cast::<LentFrame<'_>>(), count) };
        let taken = if count > 0 { read(frames, clock).min(count) } else { 0 };
        let has_stopped = taken < BATCH.min(self.staged_to - self.staged_from);
        self.give_back(taken);
        Lent { taken, has_stopped }
    }

    /// The places in the fill ring that free frames may take. Frames that wait for a lane keep theirs.
    #[inline]
    pub(super) fn fill_places(&mut self) -> usize {
        if self.lends { self.fill.nb_free_exact().saturating_sub(self.available()) as usize } else { usize::MAX }
    }

    /// Stages two batches, as far as they have come. Loads the frames of the first one that no lane has loaded.
    #[inline]
    fn stage_ahead(&mut self) {
        if self.staged_from == self.staged_to || self.staged_from + 2 * BATCH > STAGED_MAX {
            let from = std::mem::take(&mut self.staged_from);
            self.staged.copy_within(from..self.staged_to, 0);
            (self.staged_to, self.loaded_to) =
                (self.staged_to - from, self.loaded_to.min(self.staged_to).saturating_sub(from));
        }
        let free = &mut self.staged[self.staged_to..self.staged_from + 2 * BATCH];
        // SAFETY: these are descriptors of this UMEM that were looked at already; the ring overwrites them.
        let count = unsafe { self.receive.consume(free) };
        self.staged_to += count;
        self.wake_limit.moved(count);
        let end = self.staged_to.min(self.staged_from + BATCH);
        // All at once, so that the waits for their pages overlap.
        let cold = &self.staged[self.loaded_to.clamp(self.staged_from, end)..end];
        for frame in cold.iter().map(|descriptor| self.memory.base.wrapping_add(descriptor.addr())) {
            [0, 64, 128].into_iter().for_each(|line| prefetch(frame.wrapping_add(line)));
        }
        self.loaded_to = self.loaded_to.max(end);
        // Frames mostly come in the order of their addresses, so the marks of a batch share a line.
        if let Some(last) = self.staged[..self.staged_to].last() {
            prefetch(self.with_kernel.as_ptr().wrapping_add(last.addr() >> self.frame_shift));
        }
        // One line of a page table serves eight pages: 16 frames of 2 KiB. The lanes would wait for each line in turn.
        for descriptor in self.staged[end..self.staged_to].iter().rev().step_by(16) {
            prefetch(self.memory.base.wrapping_add(descriptor.addr()));
        }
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
        let frame_bytes = 1_usize << shift;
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
        // Without a whole next batch, the lanes load nothing new.
        let (mut count, later) = (0, staged.get(BATCH..2 * BATCH).unwrap_or(staged));
        for ((descriptor, later), frame) in staged.iter().zip(later).zip(frames) {
            let (offset, bytes) = (descriptor.addr(), descriptor.lengths().data());
            let is_inside = bytes > METADATA_BYTES && (offset & (frame_bytes - 1)) + bytes <= frame_bytes;
            if !is_inside || with_kernel.get(offset >> shift) != Some(&true) || descriptor.has_more_frames() {
                break;
            }
            let [time_ns, rest] = metadata(offset);
            if rest != usual || time_ns >= TIME_NS_END {
                break;
            }
            let at = memory.base.wrapping_add(offset);
            // The rest of a long frame comes while the lanes take the frames before it. One more line needs no branch.
            prefetch(at.wrapping_add(bytes - 1));
            if bytes > LOADED_BYTES + 64 {
                std::hint::cold_path();
                (LOADED_BYTES..bytes).step_by(64).for_each(|byte| prefetch(at.wrapping_add(byte)));
            }
            // SAFETY: the bytes lie in that frame too. Nobody writes it before `give_back`.
            let bytes = unsafe { std::slice::from_raw_parts(at.add(METADATA_BYTES), bytes - METADATA_BYTES) };
            let upcoming = memory.base.addr().wrapping_add(later.addr());
            frame.write(LentFrame { upcoming, ..LentFrame::new(bytes, time_ns as i64 - ahead_ns, input) });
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
        if self.staged_to - self.staged_from >= 2 * BATCH {
            self.loaded_to = self.loaded_to.max(self.staged_from + frames + BATCH);
        }
        self.staged_from += frames;
        self.counters.received += frames as u64;
    }
}
