//! The trading hours that were valid for a channel at each time.

use std::collections::HashMap;

use super::channels::Channel;
use super::time_set::TimeSet;
use crate::config::capture::hours::Hours;
use crate::store::coverage::time_range::TimeRange;
use crate::values::day::DAY_NS;

/// The day on which summer time ends has 25 hours. A longer period has several sessions, so no mark proves all of it.
const PERIOD_NS_MAX: i64 = DAY_NS + DAY_NS / 24;

/// The open times of each set of hours, by its id.
pub(super) struct OpenTimes(HashMap<u64, TimeSet>);

impl OpenTimes {
    pub(super) fn new(hours: &HashMap<u64, Hours>, needed: TimeRange) -> OpenTimes {
        // So the periods at both ends are whole, and one lies before the first packet.
        let from = needed.from_ns.saturating_sub(8 * DAY_NS);
        let to = needed.to_ns.saturating_add(2 * DAY_NS);
        let open = |hours: &Hours| TimeSet::of(hours.open_between(from, to).into_iter().map(TimeRange::from));
        OpenTimes(hours.iter().map(|(&id, hours)| (id, open(hours))).collect())
    }
}

pub(super) struct Calendar {
    /// Packets are expected. Without hours, they always are.
    pub open: TimeSet,
    pub without_hours: TimeSet,
}

impl Calendar {
    pub(super) fn new(channel: &Channel, open_times: &OpenTimes) -> Calendar {
        let mut changes = Vec::from_iter(
            channel.capture_periods.iter().filter_map(|period| Some((period.times.from_ns, period.config?.hours_id))),
        );
        changes.dedup_by_key(|(_, id)| *id);
        let mut open = Vec::new();
        // The first hours also hold before the first start, unless an import or an earlier release has data of that time.
        if let Some((start_ns, _)) = changes.first_mut().filter(|(start_ns, _)| !channel.has_data_before(*start_ns)) {
            *start_ns = TimeRange::ALWAYS.from_ns;
        }
        let mut without_hours = vec![TimeRange::between(None, changes.first().map(|first| first.0))];
        without_hours.retain(|times| times.has_length());
        for (nth, (start_ns, id)) in changes.iter().enumerate() {
            let valid = TimeRange::between(Some(*start_ns), changes.get(nth + 1).map(|next| next.0));
            match open_times.0.get(id) {
                Some(times) => open.extend(times.within(valid).ranges()),
                None => without_hours.push(valid),
            }
        }
        open.extend(&without_hours);
        Calendar { open: TimeSet::of(open), without_hours: TimeSet::of(without_hours) }
    }

    /// The period of the hours around a moment; only the moment itself while the feed is closed. `None` if no hours give days.
    pub(super) fn period_at(&self, ns: i64) -> Option<TimeRange> {
        let period = self.open.overlapping(TimeRange::at(ns)).first().copied().unwrap_or(TimeRange::at(ns));
        (!self.without_hours.overlaps(TimeRange::at(ns)) && period.length_ns() <= PERIOD_NS_MAX).then_some(period)
    }

    /// The period around a moment, or else its UTC date.
    pub(super) fn day_at(&self, ns: i64) -> TimeRange {
        self.period_at(ns).unwrap_or_else(|| TimeRange::at(ns).dates())
    }
}
