//! The stretches of a run that a slow side has brought alone. Their capture times are later than the other side's would have been.

use super::marks::Point;
use crate::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

/// A slow side is behind by at most this, also if it has TAI. If two capture times differ by more, a clock was set.
pub const LAG_NS_MAX: i64 = 60 * NANOS_PER_SECOND;
/// A writer repeats a lag after this time, so that retention and restarts leave none without its beginning or its end.
pub const RENEW_NS: i64 = 60 * NANOS_PER_SECOND;
/// A lag has ended if it is older. The two sides of a file can have clocks that are [`LAG_NS_MAX`] apart.
const LASTS_NS: u64 = (RENEW_NS + LAG_NS_MAX) as u64;

/// From one message on, each can have come so late. That holds until the run's next lag, which can be 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lag {
    /// The number and the capture time of that message.
    pub from: Point,
    pub millis: u16,
}

impl Lag {
    pub fn ns(self) -> i64 {
        i64::from(self.millis) * NANOS_PER_MILLI
    }
}

/// How late a message can have come. `lags` are those of its run, in order.
pub fn lag_ns(lags: &[Lag], sequence: u64, capture_ns: i64) -> i64 {
    let latest = lags[..lags.partition_point(|lag| lag.from.next <= sequence)].last();
    latest.filter(|lag| lag.from.at_ns.abs_diff(capture_ns) <= LASTS_NS).map_or(0, |lag| lag.ns())
}
