//! The times of the first and the last frame that this host has dropped of a feed. They show which gaps it cannot have caused.

use crate::capture::host_loss::HostLoss;
use crate::units::NANOS_PER_SECOND;

/// The counters of NICs and sockets are read once a second, so a drop can be older than the last look that did not show it.
const COUNTED_WITHIN_NS: i64 = 3 * NANOS_PER_SECOND / 2;
/// A gap shows only with the next packet of its channel, which can be a slow heartbeat.
const GAP_WITHIN_NS: i64 = 60 * NANOS_PER_SECOND;

/// All times are UTC ns.
#[derive(Clone, Copy, Default)]
pub(super) struct DropTimes {
    frames: u64,
    /// The last look without any drop.
    clean_ns: i64,
    /// The last look that found a new one.
    last_ns: Option<i64>,
}

impl DropTimes {
    /// Takes the feed's drops since the start.
    pub fn look<'a>(&mut self, drops: impl Iterator<Item = &'a HostLoss>, now_ns: i64) {
        // A filter that drops a whole side has no count.
        let frames: Option<u64> = drops.map(|dropped| dropped.frames).sum();
        if frames.is_none_or(|frames| frames > self.frames) {
            self.frames = frames.unwrap_or(self.frames);
            self.last_ns = Some(now_ns);
        } else if self.last_ns.is_none() {
            self.clean_ns = now_ns;
        }
    }

    /// Whether there are drops, and the first or the last gap lies outside their time.
    pub fn leaves_gaps_open(&self, (first_gap_ns, last_gap_ns): (i64, i64)) -> bool {
        self.last_ns.is_some_and(|last_ns| {
            first_gap_ns < self.clean_ns - COUNTED_WITHIN_NS || last_gap_ns > last_ns + GAP_WITHIN_NS
        })
    }
}
