//! The exact sums of a stream's delays. Two of them give the mean of the time between, which a report's rounded means cannot.

use sluice_base::measure::histogram::Histogram;
use sluice_base::units::{NANOS_PER_MILLI, SIDES_MAX};

/// A copy is late if it comes so long after the other one. Two lines in one data centre differ by microseconds.
pub const LATE_NS: i64 = NANOS_PER_MILLI;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Total {
    pub packets: u64,
    pub sum_ns: i64,
}

impl Total {
    pub(super) fn of(histogram: &Histogram, samples: u64) -> Total {
        let (sum_ns, left_out) = histogram.sum_ns();
        Total { packets: samples - left_out, sum_ns }
    }

    pub fn since(self, earlier: Total) -> Total {
        Total {
            packets: self.packets.saturating_sub(earlier.packets),
            sum_ns: self.sum_ns.wrapping_sub(earlier.sum_ns),
        }
    }

    pub fn mean_ns(self) -> Option<i64> {
        self.sum_ns.checked_div(self.packets as i64)
    }
}

/// Since the beginning of a stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    /// Of side A over side B.
    pub lead: Total,
    /// The packets of `lead` whose copy on side A was late, and those of side B.
    pub late: [u64; 2],
    /// Capture time minus send time, by side.
    pub latency: [Total; SIDES_MAX],
}
