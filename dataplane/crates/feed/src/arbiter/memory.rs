//! The most memory that an arbiter needs.

use sluice_base::measure::histogram::Histogram;

use super::fingerprints::Fingerprints;
use super::lanes::Lanes;
use super::reorder_window::{BODY_BYTES_MAX, Index, SLOT_MEMORY_BYTES};
use super::settings::ArbiterSettings;
use super::stream::busy_bytes;
use super::suspects::Kept;
use crate::intervals::Range;
use crate::session_runs::{SUSPECTS_PER_SIDE_MAX, UnconfirmedPacket};

/// The most bytes of a stream without losses and held messages: its counters, histograms and recent arrivals.
const STREAM_IDLE_BYTES_MAX: u64 = 64 << 10;

/// An arbiter's memory in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArbiterMemory {
    /// Allocated by [`Arbiter::new`].
    pub reserved: u64,
    /// The most bytes of a stream without losses and held messages, with its session.
    pub stream_idle_max: u64,
    /// The most bytes of any stream.
    pub stream_max: u64,
}

impl ArbiterSettings {
    /// The bytes of the fingerprints, if `wanted` are asked for.
    #[doc(hidden)]
    pub fn fingerprints_bytes(&self, wanted: usize) -> u64 {
        Fingerprints::bytes(self.fingerprints(wanted))
    }

    /// The most bytes of an arbiter with these settings.
    pub fn memory(&self) -> ArbiterMemory {
        let slots = u64::from(self.slots()) + u64::from(self.suspect_slots());
        let lists = (1 + self.sides) * (self.gaps_max + 1) * size_of::<Range>();
        let index = Index::bytes(self.window_messages.max(BODY_BYTES_MAX as u32));
        let histograms = (2 + self.sides) * Histogram::BYTES_MAX;
        ArbiterMemory {
            reserved: slots * SLOT_MEMORY_BYTES
                + self.fingerprints_bytes(0)
                + u64::from(self.suspect_slots()) * size_of::<Kept>() as u64
                + (6 * BODY_BYTES_MAX
                    + 2 * size_of::<Vec<u8>>()
                    + 1024
                    + Lanes::RESERVED_BYTES
                    + self.sides * SUSPECTS_PER_SIDE_MAX * size_of::<UnconfirmedPacket>()) as u64,
            stream_idle_max: STREAM_IDLE_BYTES_MAX,
            stream_max: STREAM_IDLE_BYTES_MAX + (lists + index + histograms + busy_bytes(self.window_messages)) as u64,
        }
    }
}
