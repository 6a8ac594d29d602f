//! From nanoseconds since midnight in New York to nanoseconds since the Unix epoch.

use super::DAY_NS;

const HOUR_NS: i64 = 3_600_000_000_000;
const DAY_HOURS: i64 = 24;

/// How far a message's time may be from its capture time. Beyond that the capture does not give the message's day: the
/// packets were sent again later, or the capture's clock was wrong.
const NEAR_NS: u64 = HOUR_NS as u64;

/// Gives the times of day of messages their date: that of the packet's capture.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NewYorkClock {
    /// Capture time of the packet, where it is known.
    capture_ns: Option<i64>,
    /// The hour since the Unix epoch that `midnight_ns` was found for: New York changes its clocks on full hours only.
    hour: Option<i64>,
    /// The last midnight in New York.
    midnight_ns: i64,
}

impl NewYorkClock {
    /// Sets the clock to a packet's capture time, ns since the Unix epoch; `None` where it is not known.
    #[inline]
    pub fn set(&mut self, capture_ns: Option<i64>) {
        self.capture_ns = capture_ns;
        let hour = capture_ns.map(|ns| ns.div_euclid(HOUR_NS));
        if hour != self.hour {
            self.hour = hour;
            self.midnight_ns = hour.map_or(0, |hour| midnight_hour(hour).saturating_mul(HOUR_NS));
        }
    }

    /// The time of day as ns since the Unix epoch; `None` where it is more than an hour from the capture time.
    #[inline]
    pub fn utc_ns(&self, time_of_day_ns: u64) -> Option<i64> {
        let (capture_ns, time_ns) = (self.capture_ns?, i64::try_from(time_of_day_ns).ok()?);
        // Around midnight the message may be of the day before or after.
        [0, -(DAY_NS as i64), DAY_NS as i64]
            .into_iter()
            .map(|day_ns| self.midnight_ns.saturating_add(day_ns).saturating_add(time_ns))
            .find(|utc_ns| utc_ns.abs_diff(capture_ns) <= NEAR_NS)
    }
}

/// The hour since the Unix epoch in which New York's day began that holds `hour`.
fn midnight_hour(hour: i64) -> i64 {
    let behind = if is_summer_time(hour) { 4 } else { 5 };
    (hour - behind).div_euclid(DAY_HOURS) * DAY_HOURS + behind
}

/// Whether New York has summer time in an hour since the Unix epoch, by the rule of 2007: from the second Sunday in
/// March to the first one in November, both at 2 o'clock on the clocks that end then.
fn is_summer_time(hour: i64) -> bool {
    let day = hour.div_euclid(DAY_HOURS);
    // Years have at least 365 days, so the first guess is never too early.
    let mut year = 1970 + day.div_euclid(365);
    while first_day(year) > day {
        year -= 1;
    }
    // Counted from the year's end, leap days do not matter: 8 March is 299 days before it, 1 November 61 days.
    let end = first_day(year + 1);
    let (begin, end) = (sunday_from(end - 299), sunday_from(end - 61));
    (begin * DAY_HOURS + 7..end * DAY_HOURS + 6).contains(&hour)
}

/// The first day of a year, in days since the Unix epoch.
fn first_day(year: i64) -> i64 {
    let before = year - 1;
    let leap_days = before.div_euclid(4) - before.div_euclid(100) + before.div_euclid(400);
    // 1 January 1970 is 719,162 days behind 1 January of the year 1.
    before * 365 + leap_days - 719_162
}

/// The first Sunday that is not before `day`. Day 0 was a Thursday.
fn sunday_from(day: i64) -> i64 {
    day + (3 - day).rem_euclid(7)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_NS: i64 = 1_000_000_000;

    fn utc_ns(capture_s: i64, time_of_day_s: u64) -> Option<i64> {
        let mut clock = NewYorkClock::default();
        clock.set(Some(capture_s * SECOND_NS));
        clock.utc_ns(time_of_day_s * SECOND_NS as u64)
    }

    /// Both changes of some years, as the dates of the calendar give them.
    #[test]
    fn summer_time_begins_and_ends_on_its_sundays() {
        let changes = [
            // 11 March 2007 07:00 UTC, 4 November 2007 06:00 UTC
            (1_173_596_400, 1_194_156_000),
            // 8 March 2015, 1 November 2015
            (1_425_798_000, 1_446_357_600),
            // 10 March 2024, 3 November 2024: a leap year
            (1_710_054_000, 1_730_613_600),
            // 8 March 2026, 1 November 2026
            (1_772_953_200, 1_793_512_800),
        ];
        for (begin, end) in changes {
            for (change, before, after) in [(begin, false, true), (end, true, false)] {
                assert_eq!(is_summer_time(change / 3_600 - 1), before, "{change}");
                assert_eq!(is_summer_time(change / 3_600), after, "{change}");
            }
        }
    }

    #[test]
    fn a_time_of_day_gets_the_date_of_its_capture() {
        // 22 August 2023, 13:30:00 UTC is 9:30 in New York; 16 January 2024, 14:30:00 UTC as well.
        assert_eq!(utc_ns(1_692_711_000, 34_200), Some(1_692_711_000 * SECOND_NS));
        assert_eq!(utc_ns(1_705_415_400, 34_201), Some(1_705_415_401 * SECOND_NS));
        // Midnight of 23 August 2023 in New York lies between message and capture, both ways.
        let midnight = 1_692_763_200;
        assert_eq!(utc_ns(midnight + 1, 86_399), Some((midnight - 1) * SECOND_NS));
        assert_eq!(utc_ns(midnight - 1, 1), Some((midnight + 1) * SECOND_NS));
    }

    #[test]
    fn a_capture_of_another_time_gives_no_date() {
        assert_eq!(utc_ns(1_692_711_000 + 3_601, 34_200), None);
        assert_eq!(NewYorkClock::default().utc_ns(34_200), None);
        for capture_ns in [i64::MIN, i64::MAX, 0] {
            let mut clock = NewYorkClock::default();
            clock.set(Some(capture_ns));
            for time in [0, DAY_NS - 1, u64::MAX] {
                let _ = clock.utc_ns(time);
            }
        }
    }
}
