//! Estimates how long an answer takes, with the formulas of RFC 6298, section 2.

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

/// The wait before the first measurement: a round trip across an ocean. The RFC's second is longer than a usual `hold`.
const FIRST_WAIT_NS: i64 = 100 * NANOS_PER_MILLI;
/// The least time that is added to a steady round trip. A busy server can be late by a time slice of 4 ms.
const MARGIN_NS_MIN: i64 = 5 * NANOS_PER_MILLI;
/// The longest wait, so that a server that returns is asked soon.
const WAIT_NS_MAX: i64 = 10 * NANOS_PER_SECOND;

/// The smoothed round trip and its variation, ns.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct RoundTrip(Option<(i64, i64)>);

impl RoundTrip {
    pub(super) fn measure(&mut self, sample_ns: i64) {
        self.0 = Some(match self.0 {
            None => (sample_ns, sample_ns / 2),
            Some((smoothed, variation)) => {
                ((7 * smoothed + sample_ns) / 8, (3 * variation + (smoothed - sample_ns).abs()) / 4)
            }
        });
    }

    pub(super) fn smoothed_ns(self) -> Option<i64> {
        self.0.map(|(smoothed, _)| smoothed)
    }

    /// How long a request waits for its answer. Each earlier copy of the request doubles the time.
    pub(super) fn wait_ns(self, earlier_copies: u32) -> i64 {
        let first = self.0.map_or(FIRST_WAIT_NS, |(smoothed, variation)| smoothed + MARGIN_NS_MIN.max(4 * variation));
        first.saturating_mul(1 << earlier_copies.min(32)).min(WAIT_NS_MAX)
    }
}
