//! `[feed.hours]`: the times in which a feed is expected to send.
//!
//! Never does: stop a capture, or read a clock. The zone's rules are read once, with the configuration.

mod days;
mod site;

use std::fmt;
use std::marker::PhantomData;

use jiff::civil::{Date, Weekday};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sluice_base::units::NANOS_PER_SECOND;

pub use self::site::SiteHours;
use crate::config::report::TimeOfDay;

/// Most sessions: nine for each weekday.
const OPEN_MAX: usize = 63;
/// Most closed dates: the holidays of some decades.
const CLOSED_MAX: usize = 1_024;
const DAY_S: u32 = 86_400;
const DAY_NS: i64 = DAY_S as i64 * NANOS_PER_SECOND;
/// How far back the opening is searched. A feed that closes once a week has opened within this time.
const OPEN_NS_MAX: i64 = 8 * DAY_NS;
const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
/// The hyphen, and the dashes and the minus that a venue's web page or a word processor puts in its place.
const DASHES: [char; 9] =
    ['-', '\u{2010}', '\u{2011}', '\u{2012}', '\u{2013}', '\u{2014}', '\u{2015}', '\u{2212}', '\u{ff0d}'];

/// `[feed.hours]`: the trading hours of a feed. Outside them silence is healthy. sluice captures at all times.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Hours {
    /// The IANA time zone of all times and dates here, such as `"America/Chicago"`.
    #[cfg_attr(feature = "cli", schemars(with = "String"))]
    zone: Written<TimeZone>,
    /// The sessions, such as `"Mon-Fri 09:30-16:00"` or `"Monday-Friday 9:30-16:00"`. The weekdays are those on which a session begins.
    /// `"Sun-Thu 17:00-16:00"` ends on the next day. At most 63.
    #[serde(deserialize_with = "sessions")]
    #[cfg_attr(feature = "cli", schemars(with = "Vec<String>"))]
    open: Vec<Written<Session>>,
    /// Holidays. `"2026-12-25"` removes each session that ends on this date. `"2026-11-27 13:00-24:00"` removes only that time.
    /// At most 1,024.
    #[serde(default, deserialize_with = "holidays")]
    #[cfg_attr(feature = "cli", schemars(with = "Vec<String>"))]
    closed: Vec<Written<Holiday>>,
}

impl Eq for Hours {}

impl Hours {
    /// The time of the last opening, UTC ns; `None` while the feed is closed.
    pub fn open_since(&self, utc_ns: i64) -> Option<i64> {
        let open = self.open_between(utc_ns.saturating_sub(OPEN_NS_MAX), utc_ns.saturating_add(1));
        open.last().filter(|last| utc_ns < last.1).map(|last| last.0)
    }

    /// The open parts of a time, in order and apart. Times are UTC ns, and no range includes its end.
    pub fn open_between(&self, from_ns: i64, to_ns: i64) -> Vec<(i64, i64)> {
        // A session of the day before can reach into the time.
        let dates = self.date_at(from_ns.saturating_sub(2 * DAY_NS))..=self.date_at(to_ns.saturating_add(DAY_NS));
        let holidays = self.closed.iter().map(|holiday| &holiday.value);
        let holidays = Vec::from_iter(holidays.filter(|holiday| dates.contains(&holiday.date)));
        let mut open = Vec::new();
        let all = std::iter::successors(Some(*dates.start()), |date| date.tomorrow().ok());
        for date in all.take_while(|date| dates.contains(date)) {
            for Session { weekdays, times } in self.open.iter().map(|session| &session.value) {
                let ends = if times.ends_next_day() { date.tomorrow().unwrap_or(date) } else { date };
                if weekdays.contains(&date.weekday()) && !holidays.contains(&&Holiday { date: ends, times: None }) {
                    let (from, to) = self.on(date, *times);
                    open.push((from.max(from_ns), to.min(to_ns)));
                }
            }
        }
        for (closes, opens) in holidays.iter().filter_map(|holiday| Some(self.on(holiday.date, holiday.times?))) {
            open = joined(open.into_iter().flat_map(|(from, to)| [(from, to.min(closes)), (from.max(opens), to)]));
        }
        joined(open)
    }

    fn date_at(&self, utc_ns: i64) -> Date {
        self.zone.value.to_datetime(Timestamp::from_nanosecond(utc_ns.into()).expect("each i64 is in range")).date()
    }

    fn on(&self, date: Date, times: Times) -> (i64, i64) {
        (self.instant(date, times.from_s), self.instant(date, times.to_s))
    }

    /// The first moment at which the zone's clocks show this time or a later one.
    fn instant(&self, date: Date, seconds: u32) -> i64 {
        let zone = &self.zone.value;
        let time = date.at(0, 0, 0, 0).saturating_add(SignedDuration::from_secs(seconds.into()));
        let time = zone.to_ambiguous_timestamp(time);
        let is_skipped = matches!(time.offset(), AmbiguousOffset::Gap { .. });
        let mut instant = time.earlier().expect("the dates of an i64 are in range");
        if is_skipped {
            instant = zone.following(instant).next().map_or(instant, |change| change.timestamp());
        }
        instant.as_second().saturating_mul(NANOS_PER_SECOND)
    }
}

/// Sorts ranges, leaves out the empty ones, and joins those that touch.
pub fn joined(ranges: impl IntoIterator<Item = (i64, i64)>) -> Vec<(i64, i64)> {
    let mut ranges = Vec::from_iter(ranges.into_iter().filter(|range| range.0 < range.1));
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.0 <= kept.1;
        if touches {
            kept.1 = kept.1.max(next.1);
        }
        touches
    });
    ranges
}

/// Two clock times as seconds after the same midnight. The end is at most one day after the beginning.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Times {
    from_s: u32,
    to_s: u32,
}

impl Times {
    fn ends_next_day(self) -> bool {
        self.to_s > DAY_S
    }
}

#[derive(Clone, PartialEq, Debug)]
struct Session {
    weekdays: Vec<Weekday>,
    times: Times,
}

#[derive(Clone, PartialEq, Debug)]
struct Holiday {
    date: Date,
    times: Option<Times>,
}

/// A value that is text in the TOML.
trait Parse: Sized {
    fn parse(text: &str) -> Result<Self, String>;
}

impl Parse for TimeZone {
    fn parse(name: &str) -> Result<TimeZone, String> {
        if name == "UTC" {
            return Ok(TimeZone::UTC);
        }
        // The database also has "EST", which is wrong by one hour in each summer.
        if !name.contains('/') {
            return Err(format!(
                "{name:?} is not the zone of a place: write for example \"America/New_York\", or \"UTC\""
            ));
        }
        TimeZone::get(name).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
            format!(
                "this host does not know the time zone {name:?}: correct the name, or install the package tzdata \
                 (for an old name such as \"US/Eastern\", also tzdata-legacy if your distribution has it)"
            )
        })
    }
}

impl Parse for Times {
    fn parse(text: &str) -> Result<Times, String> {
        let wrong = || format!("{text:?} is not two times of day: write for example \"09:30-16:00\"");
        let (from, to) = text.split_once('-').ok_or_else(wrong)?;
        let from_s = from.trim().parse::<TimeOfDay>()?.seconds;
        let to_s = if to.trim() == "24:00" { DAY_S } else { to.trim().parse::<TimeOfDay>()?.seconds };

        // "9:30-4:00" is how people write a day that ends in the afternoon. "18:00-4:00" can only be a night.
        let (from, to) = (from.trim(), to.trim());
        if to_s <= from_s && from_s < 13 * 3_600 && to.find(':') == Some(1) {
            return Err(format!(
                "{text:?} would end on the next day: use the 24-hour clock, or write \"{from}-0{to}\" for the next morning"
            ));
        }

        Ok(Times { from_s, to_s: if to_s <= from_s { to_s + DAY_S } else { to_s } })
    }
}

impl Parse for Weekday {
    fn parse(name: &str) -> Result<Weekday, String> {
        let mut days = Weekday::Monday.cycle_forward().zip(WEEKDAYS);
        let name = name.trim();
        let is_named = |known: &str| [known, &known[..3]].iter().any(|known| known.eq_ignore_ascii_case(name));
        let day = days.find_map(|(day, known)| is_named(known).then_some(day));
        day.ok_or_else(|| format!("{name:?} is not a weekday: write for example Mon or Monday"))
    }
}

impl Parse for Session {
    fn parse(text: &str) -> Result<Session, String> {
        let wrong = || format!("{text:?} needs weekdays and times: write for example \"Mon-Fri 09:30-16:00\"");
        let (days, times) =
            text.split_at(text.find(|c: char| c.is_ascii_digit()).filter(|at| *at > 0).ok_or_else(wrong)?);
        let mut weekdays = Vec::new();
        for range in days.trim_end().split_terminator(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (Weekday::parse(first)?, Weekday::parse(last)?);
            for day in first.cycle_forward().take(last.since(first) as usize + 1) {
                if !weekdays.contains(&day) {
                    weekdays.push(day);
                }
            }
        }
        Ok(Session { weekdays, times: Times::parse(times)? })
    }
}

impl Parse for Holiday {
    fn parse(text: &str) -> Result<Holiday, String> {
        let (day, times) = text.split_once(char::is_whitespace).map_or((text, None), |(day, times)| (day, Some(times)));
        // The library also takes a date with a time, and ignores the time.
        let date = day.parse().ok().filter(|date: &Date| date.to_string() == day).ok_or_else(|| {
            format!("{day:?} is not a date: write for example \"2026-12-25\" or \"2026-11-27 13:00-24:00\"")
        })?;
        Ok(Holiday { date, times: times.map(Times::parse).transpose()? })
    }
}

/// A value with the text that it was read from.
#[derive(Clone, PartialEq, Debug)]
struct Written<T> {
    text: String,
    value: T,
}

impl<T: Parse> Parse for Written<T> {
    fn parse(text: &str) -> Result<Written<T>, String> {
        Ok(Written { text: text.into(), value: T::parse(&text.trim().replace(DASHES, "-"))? })
    }
}

impl<T> Serialize for Written<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de, T: Parse> Deserialize<'de> for Written<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Written<T>, D::Error> {
        deserializer.deserialize_str(TextVisitor(PhantomData))
    }
}

/// An error inside a visitor gets the line of its entry, also in a long list.
struct TextVisitor<T>(PhantomData<T>);

impl<'de, T: Parse> Visitor<'de> for TextVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        T::parse(text).map_err(E::custom)
    }

    /// The crate `toml` passes a date without quotes as a map.
    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        match toml::value::Datetime::deserialize(MapAccessDeserializer::new(map)) {
            Ok(date) => self.visit_str(&date.to_string()),
            Err(_) => Err(A::Error::invalid_type(Unexpected::Map, &self)),
        }
    }
}

/// Reads the list as one value. Otherwise a list of one wrong entry would also be reported as empty.
fn sessions<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Written<Session>>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    if !(1..=OPEN_MAX).contains(&texts.len()) {
        return Err(D::Error::custom(format!("must be 1 to {OPEN_MAX} sessions, such as \"Mon-Fri 09:30-16:00\"")));
    }
    texts.iter().map(|text| Written::parse(text).map_err(D::Error::custom)).collect()
}

fn holidays<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Written<Holiday>>, D::Error> {
    let holidays = Vec::deserialize(deserializer)?;
    if holidays.len() > CLOSED_MAX {
        return Err(D::Error::custom(format!("must be at most {CLOSED_MAX} dates: remove the past ones")));
    }
    Ok(holidays)
}
