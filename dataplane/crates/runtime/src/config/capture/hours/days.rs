//! The trading days of some hours. A day has the date on which its sessions end, in the zone of the hours.

use jiff::SignedDuration;
use jiff::civil::{Date, date};

use super::{Hours, Session, joined};
use crate::values::day::Day;

const EPOCH: Date = date(1970, 1, 1);

impl Hours {
    /// The sessions of `open` that end on a date, also if `closed` removes them. They are in order and apart.
    pub fn sessions_ending_on(&self, day: Day) -> Vec<(i64, i64)> {
        let end_date = EPOCH.saturating_add(SignedDuration::from_hours(24 * day.0));
        joined(self.open.iter().filter_map(|session| {
            let Session { weekdays, times } = &session.value;
            let begin_date = if times.ends_next_day() { end_date.yesterday().ok()? } else { end_date };
            weekdays.contains(&begin_date.weekday()).then(|| self.on(begin_date, *times))
        }))
    }

    /// The date that the clocks of the zone show at a moment.
    pub fn day_at(&self, utc_ns: i64) -> Day {
        Day(self.date_at(utc_ns).duration_since(EPOCH).as_hours() / 24)
    }

    /// These hours with the holidays of a later configuration, from the first date of its list on.
    /// So an operator can add a closure afterwards, and can also delete past years from the list.
    #[must_use]
    pub fn corrected_by(&self, newer: &Hours) -> Hours {
        let mut corrected = self.clone();
        if let Some(first_date) = newer.closed.iter().map(|holiday| holiday.value.date).min() {
            corrected.closed.retain(|holiday| holiday.value.date < first_date);
            corrected.closed.extend_from_slice(&newer.closed);
        }
        corrected
    }
}
