//! Sets of capture times.

use crate::config::capture::hours::joined;
use crate::values::day::DAY_NS;

/// A beginning and an end, UTC ns. Two ranges that only share an end have no common time.
pub(super) type Times = (i64, i64);

pub(super) const ALWAYS: Times = (i64::MIN, i64::MAX);

/// The whole UTC dates that a time touches.
pub(super) fn dates_of((from, to): Times) -> Times {
    let midnight = |ns: i64| ns.saturating_sub(ns.rem_euclid(DAY_NS));
    (midnight(from), midnight(to).saturating_add(DAY_NS))
}

/// A moment counts as one nanosecond, so that it does not vanish.
fn with_length((from, to): Times) -> Times {
    (from, if from == to { to.saturating_add(1) } else { to })
}

/// Ranges that are in order and apart.
#[derive(Clone, Debug, Default)]
pub(super) struct TimeSet(Vec<Times>);

impl TimeSet {
    pub(super) fn of(ranges: impl IntoIterator<Item = Times>) -> TimeSet {
        TimeSet(joined(ranges.into_iter().map(with_length)))
    }

    pub(super) fn one(times: Times) -> TimeSet {
        TimeSet::of([times])
    }

    pub(super) fn ranges(&self) -> &[Times] {
        &self.0
    }

    pub(super) fn hull(&self) -> Option<Times> {
        Some((self.0.first()?.0, self.0.last()?.1))
    }

    pub(super) fn length(&self) -> i64 {
        self.0.iter().map(|range| range.1.saturating_sub(range.0)).fold(0, i64::saturating_add)
    }

    /// The whole ranges that have a part of a time.
    pub(super) fn meeting(&self, times: Times) -> &[Times] {
        let (from, to) = with_length(times);
        let later = &self.0[self.0.partition_point(|range| range.1 <= from)..];
        &later[..later.partition_point(|range| range.0 < to && from < to)]
    }

    pub(super) fn meets(&self, times: Times) -> bool {
        !self.meeting(times).is_empty()
    }

    pub(super) fn within(&self, times: Times) -> TimeSet {
        let (from, to) = with_length(times);
        TimeSet(self.meeting(times).iter().map(|range| (range.0.max(from), range.1.min(to))).collect())
    }

    pub(super) fn and(&self, other: &TimeSet) -> TimeSet {
        TimeSet(self.0.iter().flat_map(|&times| other.within(times).0).collect())
    }

    pub(super) fn without(&self, other: &TimeSet) -> TimeSet {
        let mut rest = Vec::new();
        for &(mut from, to) in &self.0 {
            for taken in other.meeting((from, to)) {
                rest.push((from, taken.0));
                from = taken.1;
            }
            rest.push((from, to));
        }
        rest.retain(|range| range.0 < range.1);
        TimeSet(rest)
    }

    /// Closes each pause that is shorter than `pause_ns`.
    pub(super) fn bridged(mut self, pause_ns: i64) -> TimeSet {
        self.0.dedup_by(|next, kept| {
            let is_near = next.0.saturating_sub(kept.1) < pause_ns;
            if is_near {
                kept.1 = next.1;
            }
            is_near
        });
        self
    }
}
