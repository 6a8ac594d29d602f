//! The bursts of a side whose channels are on several cores.

use serde::{Deserialize, Serialize};
use sluice_base::units::Side;
use sluice_feed::arbiter::SideBursts;
use sluice_feed::bursts::WINDOWS_NS;

/// The sums of the cores' peaks. These can be of different moments, so the side's own peak is at most so high.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BurstBound {
    pub window_ns: i64,
    pub packets: u64,
    pub bytes: u64,
}

impl BurstBound {
    /// One for each window.
    pub fn of(cores: &[Vec<SideBursts>], side: Side) -> [BurstBound; 2] {
        let mut bounds = WINDOWS_NS.map(|window_ns| BurstBound { window_ns, ..BurstBound::default() });
        for own in cores.iter().filter_map(|core| core.get(side.index())) {
            for (bound, peak) in bounds.iter_mut().zip(own.peaks) {
                bound.packets += peak.packets;
                bound.bytes += peak.bytes;
            }
        }
        bounds
    }
}
