//! Frames that a queue or a file lends to the lanes of an arbiter. They stay where they are.

/// Most frames of one loan.
pub const LENT_MAX: usize = 64;
/// Frames of a queue that are on their way into the cache while one is read. They lie 2 KiB apart, so a cache with 8 ways holds only
/// 16 of all queues together. With two queues on an AMD EPYC, 5 took up to 5 % longer, and 8 up to 9 % longer than that.
pub const AHEAD_FRAMES: usize = 3;

/// An Ethernet frame.
#[derive(Clone, Copy, Debug)]
pub struct LentFrame<'a> {
    pub bytes: &'a [u8],
    /// Capture time, UTC ns.
    pub capture_ns: i64,
    /// The queue or the file that has it. A lane serves one input.
    pub input: u16,
}

impl<'a> LentFrame<'a> {
    #[inline(always)]
    pub fn new(bytes: &'a [u8], capture_ns: i64, input: u16) -> LentFrame<'a> {
        LentFrame { bytes, capture_ns, input }
    }
}

/// Frames in their order. A lender can describe each frame just before a lane takes it, so that both share one loop.
/// It loads later frames meanwhile, so that work and waiting overlap.
pub trait Lender<'a> {
    /// Shows the frames to `take`, until it refuses one. Returns the number of taken frames.
    fn lend(&mut self, take: impl FnMut(&LentFrame<'a>) -> bool) -> usize;
}

impl<'a> Lender<'a> for &[LentFrame<'a>] {
    #[inline(always)]
    fn lend(&mut self, mut take: impl FnMut(&LentFrame<'a>) -> bool) -> usize {
        let mut rest = *self;
        while let [frame, later @ ..] = rest
            && take(frame)
        {
            rest = later;
        }
        std::mem::replace(self, rest).len() - rest.len()
    }
}
