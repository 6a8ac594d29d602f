//! Walks ahead in the buffer of a capture file, so that lanes can borrow many frames at once. The file moves on afterwards.

use sluice_base::sync::prefetch::prefetch;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::packet::LinkType;

use super::Format;

/// A cursor takes only steps of time that no check of the file would note: back by at most a second, forward by less than an hour.
const BACK_NS: i64 = NANOS_PER_SECOND;
const STEP_NS: u64 = 3_600 * NANOS_PER_SECOND as u64;
/// About a dozen small packets. They may be in the cache of another CPU.
const AHEAD_BYTES: usize = 2048;

/// The place of a cursor. See [`super::FileSource::skip`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Skipped {
    /// Packets that the cursor has left.
    pub packets: u64,
    /// The capture time of the last of them.
    pub last_ns: i64,
    /// Bytes from the end of the first one to the record of the cursor's packet.
    pub(super) bytes: usize,
}

/// A whole Ethernet frame of a file, and the way to the next ones.
#[derive(Clone, Copy)]
pub struct Cursor<'a> {
    pub frame: &'a [u8],
    pub capture_ns: i64,
    pub interface: u32,
    /// No packet may be later than this.
    pub until_ns: i64,
    format: &'a Format,
    /// The buffer after its first packet, and after its present one.
    all: &'a [u8],
    rest: &'a [u8],
    skipped: Skipped,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(
        frame: &'a [u8],
        capture_ns: i64,
        (format, interface): (&'a Format, u32),
        rest: &'a [u8],
    ) -> Self {
        Cursor {
            frame,
            capture_ns,
            until_ns: i64::MAX,
            format,
            interface,
            all: rest,
            rest,
            skipped: Skipped::default(),
        }
    }

    /// Goes to the next packet. `None`, and no change, if the file must read that itself.
    #[inline(always)]
    pub fn advance(&mut self) -> Option<()> {
        let (next, record_bytes) = self.format.ordinary(self.rest)?;
        let capture_ns = next.capture_ns.filter(|ns| (1..=self.until_ns).contains(ns))?;
        let is_near = (capture_ns.wrapping_sub(self.capture_ns).wrapping_add(BACK_NS) as u64) < STEP_NS;
        (is_near && next.link == LinkType::Ethernet && next.bytes == next.original_bytes as usize).then_some(())?;
        if let Some(ahead) = self.rest.get(AHEAD_BYTES..).and_then(<[u8]>::first_chunk::<192>) {
            [0, 64, 128].into_iter().for_each(|at| prefetch(&ahead[at..=at]));
        }
        let (packets, bytes) = (self.skipped.packets + 1, self.all.len() - self.rest.len());
        self.skipped = Skipped { packets, last_ns: self.capture_ns, bytes };
        (self.frame, self.capture_ns) = (&self.rest[next.at..][..next.bytes], capture_ns);
        self.interface = next.interface;
        self.rest = &self.rest[record_bytes..];
        Some(())
    }

    pub fn skipped(&self) -> Skipped {
        self.skipped
    }
}
