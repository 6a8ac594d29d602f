//! The settings of a receive queue.

use crate::sys::xdp::frame_size::FrameChoice;
use crate::units::AreaId;

/// Most jumbo slots by default; a slot is out while its packet is, so this bounds multi-buffer packets in flight.
pub const JUMBO_SLOTS_DEFAULT: u32 = 1024;

/// Whether frames may be written by the NIC straight into the UMEM.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ZeroCopy {
    /// Zero-copy, or fail.
    Require,
    /// Zero-copy if the driver supports it, else copies; [`XskQueue::zero_copy`] shows the result.
    #[default]
    Prefer,
    Off,
}

/// Busy polling of the queue by the receiving thread, in place of the interrupt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BusyPoll {
    /// `SO_BUSY_POLL` in µs.
    pub microseconds: u32,
    /// `SO_BUSY_POLL_BUDGET` in frames.
    pub budget: u32,
}

#[derive(Clone, Debug)]
pub struct XskSettings {
    pub queue: u32,
    /// The area id that the queue's tokens carry.
    pub area: AreaId,
    /// Number of frames. At least fill ring + receive ring + the frames in the links.
    pub frame_count: u32,
    /// Chunk size, multi-buffer and longest packet (from [`crate::sys::xdp::frame_size::FrameRequest::sizes`]).
    pub frames: FrameChoice,
    /// Entries of the fill ring, a power of two.
    pub fill_ring: u32,
    /// Entries of the receive ring, a power of two.
    pub receive_ring: u32,
    /// Jumbo slots, when frames may span several buffers.
    pub jumbo_slots: u32,
    pub zero_copy: ZeroCopy,
    /// Wake the driver only when it asks for it (off only for drivers with an error here).
    pub need_wakeup: bool,
    pub busy_poll: Option<BusyPoll>,
    /// Try huge pages, fall back to ordinary ones.
    pub huge_pages: bool,
    /// Use the XDP program's timestamps, and count the frames without one; `false` uses `sys::clock` for all.
    pub stamped: bool,
    /// Subtracted from each timestamp of the NIC, ns. Leave it at 0: sluice's XDP program gives UTC.
    pub nic_ahead_ns: i64,
}

impl XskSettings {
    /// Defaults for one queue: rings of 8,192 and 16,384 frames (what the measured rates need), need_wakeup, stamps.
    pub fn new(queue: u32, area: AreaId, frames: FrameChoice) -> XskSettings {
        XskSettings {
            queue,
            area,
            frame_count: 24_576,
            frames,
            fill_ring: 8192,
            receive_ring: 8192,
            jumbo_slots: JUMBO_SLOTS_DEFAULT,
            zero_copy: ZeroCopy::Prefer,
            need_wakeup: true,
            busy_poll: None,
            huge_pages: true,
            stamped: true,
            nic_ahead_ns: 0,
        }
    }

    /// Frames in one jumbo slot; 0 without multi-buffer.
    pub(super) fn frames_per_slot(&self) -> u32 {
        if self.frames.multi_buffer { self.frames.packet_bytes_max.div_ceil(self.frames.frame_bytes) } else { 0 }
    }

    /// Frames of the UMEM: those that circulate, and the jumbo slots.
    pub fn umem_frames(&self) -> u64 {
        u64::from(self.frame_count) + u64::from(self.frames_per_slot()) * u64::from(self.jumbo_slots)
    }

    /// Bytes of the UMEM, which are locked into memory.
    pub fn umem_bytes(&self) -> u64 {
        self.umem_frames() * u64::from(self.frames.frame_bytes)
    }
}
