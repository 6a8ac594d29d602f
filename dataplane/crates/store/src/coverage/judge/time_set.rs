//! Sets of capture times.

use sluice_runtime::config::capture::hours::joined;

use crate::coverage::time_range::TimeRange;

/// A moment counts as one nanosecond, so that it does not vanish.
fn with_length(range: TimeRange) -> TimeRange {
    if range.from_ns == range.to_ns { TimeRange::new(range.from_ns, range.to_ns.saturating_add(1)) } else { range }
}

/// Ranges that are in order and apart.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct TimeSet(Vec<TimeRange>);

impl TimeSet {
    pub(super) fn of(ranges: impl IntoIterator<Item = TimeRange>) -> TimeSet {
        let pairs = ranges.into_iter().map(|range| with_length(range).into());
        TimeSet(joined(pairs).into_iter().map(TimeRange::from).collect())
    }

    pub(super) fn one(range: TimeRange) -> TimeSet {
        TimeSet::of([range])
    }

    pub(super) fn ranges(&self) -> &[TimeRange] {
        &self.0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn hull(&self) -> Option<TimeRange> {
        Some(TimeRange::new(self.0.first()?.from_ns, self.0.last()?.to_ns))
    }

    pub(super) fn length_ns(&self) -> i64 {
        self.0.iter().map(|range| range.length_ns()).fold(0, i64::saturating_add)
    }

    /// The whole ranges that have a time in common with `other`.
    pub(super) fn overlapping(&self, other: TimeRange) -> &[TimeRange] {
        let other = with_length(other);
        let later = &self.0[self.0.partition_point(|range| range.to_ns <= other.from_ns)..];
        &later[..later.partition_point(|range| range.from_ns < other.to_ns && other.has_length())]
    }

    pub(super) fn overlaps(&self, other: TimeRange) -> bool {
        !self.overlapping(other).is_empty()
    }

    pub(super) fn within(&self, limits: TimeRange) -> TimeSet {
        let TimeRange { from_ns, to_ns } = with_length(limits);
        let cut = |range: &TimeRange| TimeRange::new(range.from_ns.max(from_ns), range.to_ns.min(to_ns));
        TimeSet(self.overlapping(limits).iter().map(cut).collect())
    }

    pub(super) fn and(&self, other: &TimeSet) -> TimeSet {
        TimeSet(self.0.iter().flat_map(|&range| other.within(range).0).collect())
    }

    pub(super) fn without(&self, other: &TimeSet) -> TimeSet {
        let mut rest = Vec::new();
        for &range in &self.0 {
            let mut from_ns = range.from_ns;
            for taken in other.overlapping(range) {
                rest.push(TimeRange::new(from_ns, taken.from_ns));
                from_ns = taken.to_ns;
            }
            rest.push(TimeRange::new(from_ns, range.to_ns));
        }
        rest.retain(|range| range.has_length());
        TimeSet(rest)
    }

    /// Closes each pause that is shorter than `pause_ns`.
    pub(super) fn bridged(mut self, pause_ns: i64) -> TimeSet {
        self.0.dedup_by(|next, kept| {
            let is_near = next.from_ns.saturating_sub(kept.to_ns) < pause_ns;
            if is_near {
                kept.to_ns = next.to_ns;
            }
            is_near
        });
        self
    }
}
