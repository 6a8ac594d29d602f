//! When a failed delivery is tried again. No I/O and no clock.

use sluice_base::units::NANOS_PER_SECOND;

/// Wait after the first failure. It doubles up to the longest wait.
const WAIT_NS: i64 = NANOS_PER_SECOND;
const WAIT_NS_MAX: i64 = 60 * NANOS_PER_SECOND;

/// The backoff of one destination.
#[derive(Debug)]
pub(super) struct Retry {
    /// No try begins before this time, monotonic ns.
    pub at_ns: i64,
    wait_ns: i64,
}

impl Retry {
    pub(super) const AT_ONCE: Retry = Retry { at_ns: 0, wait_ns: WAIT_NS };

    pub(super) fn failed(&mut self, now_ns: i64) {
        self.at_ns = now_ns + self.wait_ns;
        self.wait_ns = (self.wait_ns * 2).min(WAIT_NS_MAX);
    }

    /// The destination has accepted data, so its next failure gets the shortest wait again.
    pub(super) fn has_worked(&mut self) {
        self.wait_ns = WAIT_NS;
    }
}
