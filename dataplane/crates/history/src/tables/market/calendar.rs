//! The venues' trading dates and wall clocks. The SQL view `trades` has the same rules, in `lake/trades.rs`.

use std::ops::Range;

use jiff::civil::{Date, Weekday, date};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use sluice_base::units::NANOS_PER_SECOND;

/// The rules since 2007 (15 U.S.C. §260a).
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
const CHICAGO: &str = "CST6CDT,M3.2.0,M11.1.0";
const HOUR_NS: i64 = 3_600 * NANOS_PER_SECOND;

/// Finds the trading date of a time, and remembers it.
pub(super) struct Calendar {
    /// A date begins at 17:00 in Chicago on the day before, and a weekend belongs to Monday. Otherwise it is the date in New York.
    is_cme: bool,
    /// The last date in days since 1970, and its times.
    days: i32,
    times: Range<i64>,
}

impl Calendar {
    pub fn new(is_cme: bool) -> Calendar {
        Calendar { is_cme, days: 0, times: 0..0 }
    }

    /// In days since 1970.
    #[inline]
    pub fn date(&mut self, ns: i64) -> i32 {
        if !self.times.contains(&ns) {
            self.find(ns);
        }
        self.days
    }

    /// The times of the trading date that has this time.
    pub fn times(&mut self, ns: i64) -> Range<i64> {
        self.date(ns);
        self.times.clone()
    }

    /// The time of day of a message in New York, as UTC. It gets the day that puts it nearest to its capture.
    #[inline]
    pub fn near(&mut self, time_of_day_ns: i64, capture_ns: i64) -> i64 {
        let midnight_ns = capture_ns.saturating_sub(time_of_day_ns);
        if midnight_ns.abs_diff(self.times.start) > 12 * HOUR_NS as u64 {
            self.find(midnight_ns.saturating_add(12 * HOUR_NS));
        }
        self.times.start.saturating_add(time_of_day_ns)
    }

    #[cold]
    fn find(&mut self, ns: i64) {
        const IN_RANGE: &str = "a year from 1677 to 2262";
        let (zone, early) = if self.is_cme { (CHICAGO, 7.hours()) } else { (NEW_YORK, 0.hours()) };
        let zone = TimeZone::posix(zone).expect("a valid rule");
        let begin_ns = |day: Date| {
            let begin = zone.to_timestamp(day.at(0, 0, 0, 0) - early).expect(IN_RANGE);
            begin.as_second().saturating_mul(NANOS_PER_SECOND)
        };

        let day = (zone.to_datetime(Timestamp::from_nanosecond(ns.into()).expect(IN_RANGE)) + early).date();
        let (before, after) = match day.weekday() {
            Weekday::Saturday if self.is_cme => (0, 2),
            Weekday::Sunday if self.is_cme => (1, 1),
            Weekday::Monday if self.is_cme => (2, 0),
            _ => (0, 0),
        };
        self.days = (day - date(1970, 1, 1)).get_days() + after;
        self.times = begin_ns(day - before.days())..begin_ns(day + (after + 1).days());
    }
}

/// The time with this fraction of a second that is nearest to `ns`. It serves until a feed names its second.
#[inline]
pub(super) fn nearest_second(fraction_ns: i64, ns: i64) -> i64 {
    let seconds = ns.saturating_sub(fraction_ns).saturating_add(NANOS_PER_SECOND / 2).div_euclid(NANOS_PER_SECOND);
    seconds.saturating_mul(NANOS_PER_SECOND).saturating_add(fraction_ns)
}
