//! Days and moments as text, by the proleptic Gregorian calendar.

use std::fmt;
use std::str::FromStr;

use jiff::civil::{Date, date};
use jiff::{SignedDuration, Timestamp};
use sluice_base::units::NANOS_PER_SECOND;

pub const DAY_NS: i64 = 86_400 * NANOS_PER_SECOND;
const EPOCH: Date = date(1970, 1, 1);
/// The days of 400 years. Then the calendar repeats.
const CYCLE_DAYS: i64 = 146_097;

/// A day, in days since 1970-01-01. If days do not begin at midnight, a day has the date on which it begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Day(pub i64);

impl Day {
    /// The day of a moment, if days begin this many seconds after midnight UTC.
    pub fn at(utc_ns: i64, begins_s: u32) -> Day {
        Day((utc_ns - i64::from(begins_s) * NANOS_PER_SECOND).div_euclid(DAY_NS))
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // jiff ends with the year 9999, but a `Day` can be any number.
        let date = EPOCH + SignedDuration::from_hours(24 * self.0.rem_euclid(CYCLE_DAYS));
        let year = i64::from(date.year()) + 400 * self.0.div_euclid(CYCLE_DAYS);
        write!(f, "{year:04}-{:02}-{:02}", date.month(), date.day())
    }
}

impl FromStr for Day {
    type Err = String;

    fn from_str(text: &str) -> Result<Day, String> {
        let day = text.parse().ok().map(|date: Date| Day(date.duration_since(EPOCH).as_hours() / 24));
        // jiff also reads other forms, such as 20261130.
        day.filter(|day| day.to_string() == text)
            .ok_or_else(|| format!("\"{text}\" is not a day: write for example 2026-11-30"))
    }
}

/// A moment as RFC 3339 in UTC with nanoseconds: always of one length (of years with four digits), so that texts sort as
/// moments do.
pub fn instant(utc_ns: i64) -> String {
    format!("{:.9}", Timestamp::UNIX_EPOCH + SignedDuration::from_nanos(utc_ns))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_and_moments_go_to_text_and_back() {
        for (text, number) in [("1970-01-01", 0), ("2000-02-29", 11_016), ("2026-11-30", 20_787), ("1969-12-31", -1)] {
            assert_eq!(Day(number).to_string(), text);
            assert_eq!(text.parse(), Ok(Day(number)));
        }
        for number in (-800_000..800_000).step_by(17).chain(19_000..21_000) {
            let text = Day(number).to_string();
            assert!(!(0..=2_932_896).contains(&number) || text.parse() == Ok(Day(number)), "{text}");
        }
        for wrong in ["2026-11-31", "2026-02-29", "2026-1-01", "26-11-30", "2026-13-01", "", "2026-11-30T", "20261130"]
        {
            assert!(wrong.parse::<Day>().is_err(), "{wrong}");
        }
        let moment = 1_795_996_799_000_000_001;
        assert_eq!(instant(moment), "2026-11-29T23:59:59.000000001Z");
    }

    #[test]
    fn each_number_has_a_text() {
        assert_eq!(Day(2_932_897).to_string(), "10000-01-01");
        for (moment, text) in [
            (i64::MIN, "1677-09-21T00:12:43.145224192Z"),
            (-1, "1969-12-31T23:59:59.999999999Z"),
            (0, "1970-01-01T00:00:00.000000000Z"),
            (i64::MAX, "2262-04-11T23:47:16.854775807Z"),
        ] {
            assert_eq!(instant(moment), text);
        }
    }

    #[test]
    fn a_day_may_begin_at_another_time() {
        let moment = crate::values::time("2026-11-30T05:59:59.999999999Z").expect("a moment");
        assert_eq!(Day::at(moment, 0).to_string(), "2026-11-30");
        assert_eq!(Day::at(moment, 6 * 3_600).to_string(), "2026-11-29");
        assert_eq!(Day::at(moment + 1, 6 * 3_600).to_string(), "2026-11-30");
    }
}
