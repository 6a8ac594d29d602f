//! Frames that a queue or a file lends to the lanes of an arbiter. They stay where they are.

use crate::units::Side;

/// Most frames of one loan.
pub const LENT_MAX: usize = 64;
/// Frames of a queue that are on their way into the cache while one is read. They lie 2 KiB apart, so the fastest cache holds few.
pub const AHEAD_FRAMES: usize = 5;

/// An Ethernet frame.
#[derive(Clone, Copy, Debug)]
pub struct LentFrame<'a> {
    pub bytes: &'a [u8],
    /// Capture time, UTC ns.
    pub capture_ns: i64,
    /// The address of a later frame. The lane loads it meanwhile, so that work and waiting overlap.
    pub upcoming: usize,
    /// The queue or the file that has it. A lane serves one input.
    pub input: u16,
    /// The lane that takes the frame writes these: its number of messages, its side, and the caller's number for its destination.
    pub messages: u16,
    pub side: Side,
    pub place: u16,
}

impl<'a> LentFrame<'a> {
    #[inline(always)]
    pub fn new(bytes: &'a [u8], capture_ns: i64, input: u16) -> LentFrame<'a> {
        LentFrame { bytes, capture_ns, upcoming: bytes.as_ptr().addr(), input, messages: 0, side: Side::A, place: 0 }
    }
}

/// Frames in their order. A lender can describe each frame just before a lane takes it, so that both share one loop.
pub trait Lender<'a> {
    /// Shows the frames to `take`, until it refuses one. Returns the number of taken frames.
    fn lend(&mut self, take: impl FnMut(&mut LentFrame<'a>) -> bool) -> usize;
}

impl<'a> Lender<'a> for [LentFrame<'a>] {
    #[inline(always)]
    fn lend(&mut self, mut take: impl FnMut(&mut LentFrame<'a>) -> bool) -> usize {
        let all = self.len();
        let mut rest = self.iter_mut();
        while let Some(frame) = rest.next() {
            if !take(frame) {
                return all - rest.len() - 1;
            }
        }
        all
    }
}
