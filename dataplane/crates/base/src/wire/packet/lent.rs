//! Frames that a queue or a file lends to the lanes of an arbiter. They stay where they are.

use crate::units::Side;

/// Most frames of one loan.
pub const LENT_MAX: usize = 64;

/// An Ethernet frame.
#[derive(Clone, Copy, Debug)]
pub struct LentFrame<'a> {
    pub bytes: &'a [u8],
    /// Capture time, UTC ns.
    pub capture_ns: i64,
    /// The address of a frame of the next loan. The lane loads it meanwhile, so that work and waiting overlap.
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

/// The result of a loan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lent {
    /// The first frames, which are done with.
    pub taken: usize,
    /// Whether the frame after them waits for the general path.
    pub has_stopped: bool,
}
