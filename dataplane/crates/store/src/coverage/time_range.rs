//! A range of capture times, as the judge and its callers compute with it.

use sluice_runtime::values::day::{DAY_NS, Day};

/// All times, as the files write it.
pub const ALL_TIMES: (i64, i64) = (i64::MIN, i64::MAX);

/// The time from one moment until another, in UTC ns.
///
/// The end is not part of the range, so two ranges that only share an edge have no time in common.
/// A packet can lie on such an edge. Where that packet counts, the code asks whether the ranges [touch](Self::touches).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct TimeRange {
    pub from_ns: i64,
    pub to_ns: i64,
}

impl TimeRange {
    pub(crate) const ALWAYS: TimeRange = TimeRange::new(ALL_TIMES.0, ALL_TIMES.1);

    pub(crate) const fn new(from_ns: i64, to_ns: i64) -> TimeRange {
        TimeRange { from_ns, to_ns }
    }

    /// A moment, such as the time of one packet.
    pub(crate) fn at(ns: i64) -> TimeRange {
        TimeRange::new(ns, ns)
    }

    /// A date in UTC.
    pub(crate) fn of_date(date: Day) -> TimeRange {
        TimeRange::at(date.0.saturating_mul(DAY_NS)).dates()
    }

    /// A range without an end.
    pub(crate) fn since(from_ns: i64) -> TimeRange {
        TimeRange { from_ns, ..TimeRange::ALWAYS }
    }

    /// A range that has no start if `from_ns` is `None`, and no end if `to_ns` is `None`.
    pub(crate) fn between(from_ns: Option<i64>, to_ns: Option<i64>) -> TimeRange {
        TimeRange::new(from_ns.unwrap_or(ALL_TIMES.0), to_ns.unwrap_or(ALL_TIMES.1))
    }

    pub(crate) fn start(self) -> Option<i64> {
        self.has_start().then_some(self.from_ns)
    }

    pub(crate) fn end(self) -> Option<i64> {
        self.has_end().then_some(self.to_ns)
    }

    pub(crate) fn has_start(self) -> bool {
        self.from_ns != ALL_TIMES.0
    }

    pub(crate) fn has_end(self) -> bool {
        self.to_ns != ALL_TIMES.1
    }

    /// Whether it lacks a start or an end.
    pub(crate) fn is_open(self) -> bool {
        !self.has_start() || !self.has_end()
    }

    pub(crate) fn has_length(self) -> bool {
        self.from_ns < self.to_ns
    }

    pub(crate) fn length_ns(self) -> i64 {
        self.to_ns.saturating_sub(self.from_ns)
    }

    /// Whether the ranges have a time in common, or share an edge.
    pub(crate) fn touches(self, other: TimeRange) -> bool {
        self.from_ns <= other.to_ns && other.from_ns <= self.to_ns
    }

    /// The same time as a question gives it, which names the last nanosecond and not the one after it.
    pub(crate) fn inclusive(self) -> TimeRange {
        TimeRange::new(self.from_ns, self.to_ns.saturating_sub(1).max(self.from_ns))
    }

    /// The smallest range that contains both.
    pub(crate) fn hull(self, other: TimeRange) -> TimeRange {
        TimeRange::new(self.from_ns.min(other.from_ns), self.to_ns.max(other.to_ns))
    }

    /// Replaces a missing start or end by that of `extent`. The replaced edge never crosses the other edge.
    pub(crate) fn closed_by(self, extent: TimeRange) -> TimeRange {
        let from_ns = self.start().unwrap_or(extent.from_ns.min(self.to_ns));
        let to_ns = self.end().unwrap_or(extent.to_ns.max(self.from_ns));
        TimeRange { from_ns, to_ns }
    }

    /// The whole UTC dates that it touches.
    pub(crate) fn dates(self) -> TimeRange {
        let midnight = |ns: i64| ns.saturating_sub(ns.rem_euclid(DAY_NS));
        TimeRange::new(midnight(self.from_ns), midnight(self.to_ns).saturating_add(DAY_NS))
    }
}

impl From<(i64, i64)> for TimeRange {
    fn from((from_ns, to_ns): (i64, i64)) -> TimeRange {
        TimeRange { from_ns, to_ns }
    }
}

impl From<TimeRange> for (i64, i64) {
    fn from(range: TimeRange) -> (i64, i64) {
        (range.from_ns, range.to_ns)
    }
}
