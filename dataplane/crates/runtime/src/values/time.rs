//! Points in time: RFC 3339 with any offset, dates, and numbers since 1970. The size of a number shows its unit.

use jiff::ToSpan;
use jiff::civil::{self, Date};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;

use super::number::decimal;
use super::shown;

const SECOND: i64 = 1_000_000_000;
const MINUTE: i64 = 60 * SECOND;
const DAY: i64 = 86_400 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Written {
    /// Its first ns, UTC since 1970.
    pub first: i64,
    /// Its length in ns: a year, a month, a day, a minute, a second, or 1 ns.
    pub covers: i64,
    /// Whether it is a year, a month or a date, without a time.
    pub is_date: bool,
}

/// Reads a time as UTC ns since 1970. Without a zone it is UTC. A date means its first ns.
pub fn time(text: &str) -> Result<i64, String> {
    written(text).map(|written| written.first)
}

/// Reads a date, as `2024-03-15` or `20240315`, to days since 1970.
pub fn date(text: &str) -> Result<i64, String> {
    let found = read(text.trim()).and_then(|written| match written {
        Written { first, covers: DAY, is_date: true } => Ok(first / DAY),
        Written { is_date: true, .. } => Err("it is more than one day".into()),
        _ => Err(String::new()),
    });
    found.map_err(|why| format!("{} is not a date{}; write for example 2024-03-15", shown(text), in_brackets(&why)))
}

pub(super) fn written(text: &str) -> Result<Written, String> {
    read(text.trim()).map_err(|why| {
        let why = in_brackets(&why);
        format!("{} is not a time{why}; write for example 2024-03-15T13:29:50Z, 2024-03-15 or 1710509400", shown(text))
    })
}

fn in_brackets(why: &str) -> String {
    if why.is_empty() { String::new() } else { format!(" ({why})") }
}

/// Reads a time. The error has only the cause, or is empty.
fn read(text: &str) -> Result<Written, String> {
    match text.starts_with(|c: char| c.is_ascii_digit() || c == '-') && is_number(text) {
        true => number(text),
        false => date_and_time(text),
    }
}

/// Units of a number since 1970, and their ns.
const UNITS: [(&str, i64); 6] =
    [("s", SECOND), ("ms", 1_000_000), ("us", 1_000), ("\u{b5}s", 1_000), ("\u{3bc}s", 1_000), ("ns", 1)];
/// Limits between seconds, milliseconds and microseconds. Each unit covers the years from 1973 to after 2262.
const SIZES: [(u64, i64); 3] =
    [(100_000_000_000, SECOND), (100_000_000_000_000, 1_000_000), (100_000_000_000_000_000, 1_000)];
/// The smallest number that is read as seconds, in 1973. No capture is older.
const SECONDS_MIN: u64 = 100_000_000;

/// Years that are complete in ns since 1970.
const YEARS: std::ops::Range<u64> = 1_970..2_262;

/// Whether a text is one number, with a unit or without.
fn is_number(text: &str) -> bool {
    let rest = decimal(text.trim_prefix('-')).map(|(_, rest)| rest.trim());
    rest.is_some_and(|rest| rest.is_empty() || UNITS.iter().any(|(name, _)| *name == rest))
}

fn number(text: &str) -> Result<Written, String> {
    if text.starts_with('-') {
        // sluice prints a time before 1970 as such a number.
        let first = text.parse().map_err(|_| "write a time before 1970 as a whole number of ns")?;
        return Ok(Written { first, covers: 1, is_date: false });
    }
    let (number, unit) = decimal(text).ok_or("")?;
    let unit = match UNITS.iter().find(|(name, _)| *name == unit.trim()) {
        Some((_, unit)) => *unit,
        None => match whole_digits(text) {
            Some(digits) => return compact(digits),
            None if number.whole == 0 && !number.point => 1,
            // No capture is from 1970, so four digits are a year.
            None if text.len() == 4 && YEARS.contains(&number.whole) => return months(text, "1", 12),
            None if number.whole < SECONDS_MIN => {
                return Err(format!("it is too small for seconds since 1970: write {text}s, or {text}ns"));
            }
            None => SIZES.iter().find(|(below, _)| number.whole < *below).map_or(1, |(_, unit)| *unit),
        },
    };
    let first = i64::try_from(number.times(unit as u64)).map_err(|_| "it is after the year 2262")?;
    Ok(Written { first, covers: number.step(unit as u64) as i64, is_date: false })
}

/// The digits of a number that is a date (`20240315`), or a date and a time (`202403151330`, `20240315133000`).
fn whole_digits(text: &str) -> Option<&str> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let is_date = match text.len() {
        8 | 14 => true,
        // Milliseconds before 2001 have the same number of digits. They are read as a date only if the date is plausible.
        12 => text.starts_with("20") && compact(text).is_ok(),
        _ => false,
    };
    (digits && is_date).then_some(text)
}

fn compact(digits: &str) -> Result<Written, String> {
    let (date, time) = digits.split_at(8);
    let date = date_of(&date[..4], &date[4..6], &date[6..])?;
    match time.is_empty() {
        true => day(date),
        false => at(date, time, ""),
    }
}

fn two(text: &str) -> Option<i8> {
    ((1..=2).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.parse().ok())?
}

fn date_of(year: &str, month: &str, day: &str) -> Result<Date, String> {
    let date = || Date::new(year.parse().ok()?, two(month)?, two(day)?).ok();
    date().ok_or_else(|| format!("the day {year}-{month}-{day} does not exist"))
}

fn day(date: Date) -> Result<Written, String> {
    Ok(Written { covers: DAY, is_date: true, ..in_zone(date.at(0, 0, 0, 0), "", DAY)? })
}

/// `count` months from the beginning of one on.
fn months(year: &str, month: &str, count: i64) -> Result<Written, String> {
    let first = date_of(year, month, "1").map_err(|_| format!("the month {year}-{month} does not exist"))?;
    let next = first.checked_add(count.months()).map_err(|_| "it is after the year 2262")?;
    let (first, next) = (day(first)?, day(next)?);
    Ok(Written { covers: next.first - first.first, ..first })
}

/// A date with `-`, with `/` or without, then a time and a zone.
fn date_and_time(text: &str) -> Result<Written, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (date, rest) = match digits {
        8 => (date_of(&text[..4], &text[4..6], &text[6..8])?, &text[8..]),
        4 => {
            let separator = text[4..].chars().next().filter(|c| "-/".contains(*c)).ok_or("")?;
            let Some((month, rest)) = text[5..].split_once(separator) else { return months(&text[..4], &text[5..], 1) };
            let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
            (date_of(&text[..4], month, &rest[..end])?, &rest[end..])
        }
        1 | 2 if text[digits..].starts_with(':') => return Err("the date is missing".into()),
        1 | 2 if text[digits..].starts_with(['/', '.', '-']) => return Err("write the year first".into()),
        _ => return Err(String::new()),
    };
    if rest.is_empty() {
        return day(date);
    }
    // FIX puts "-" between a date without separators and the time.
    let separators: &[char] =
        if digits == 8 && rest.contains(':') { &['T', 't', ' ', '_', '-'] } else { &['T', 't', ' ', '_'] };
    let is_standard = rest.starts_with(['T', 't']);
    let rest = rest.strip_prefix(separators).ok_or("")?.trim_start();
    let end = rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c)).unwrap_or(rest.len());
    let (time, zone) = rest.split_at(end);
    if !is_standard && may_be_range(time, zone) {
        return Err(format!("{} can be a range or an offset: write A..B, or T before the time", shown(rest)));
    }
    at(date, time, zone.trim())
}

/// Whether `9:30` and `-10:30` can be two times of one day. An offset is rarely larger than the time.
fn may_be_range(time: &str, zone: &str) -> bool {
    let minutes = |text: &str| {
        let (hour, minute) = text.split_once(':')?;
        Some(i32::from(two(hour)?) * 60 + i32::from(two(minute)?))
    };
    zone.strip_prefix('-').and_then(minutes).zip(minutes(time)).is_some_and(|(end, begin)| end > begin)
}

/// A time of day (`13:30`, `13:30:00.5`, `133000`) on a date.
fn at(date: Date, time: &str, zone: &str) -> Result<Written, String> {
    let wrong = || format!("{} is not a time of day", shown(time));
    let (clock, fraction) = time.split_once(['.', ',']).map_or((time, None), |(clock, rest)| (clock, Some(rest)));
    let parts: Vec<&str> = match clock.contains(':') {
        true => clock.split(':').collect(),
        false => clock.as_bytes().chunks(2).filter_map(|two| std::str::from_utf8(two).ok()).collect(),
    };
    let (hour, minute, second) = match parts[..] {
        [hour, minute] if fraction.is_none() => (hour, minute, None),
        [hour, minute, second] => (hour, minute, Some(second)),
        _ => return Err(wrong()),
    };
    let fraction = fraction.unwrap_or_default();
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) || time.ends_with(['.', ',']) {
        return Err(wrong());
    }
    // Ignore digits below a ns.
    let digits = &fraction[..fraction.len().min(9)];
    let step = 10_i32.pow(9 - digits.len() as u32);
    let nanos = if digits.is_empty() { 0 } else { digits.parse::<i32>().map_err(|_| wrong())? * step };
    // Read a leap second as the second before it, because the clocks of captures do not have it.
    let second = second.map_or(Some(0), |second| two(second).map(|second| if second == 60 { 59 } else { second }));
    let time = || civil::Time::new(two(hour)?, two(minute)?, second?, nanos).ok();
    let covers = if parts.len() == 2 { MINUTE } else { i64::from(step) };
    in_zone(date.to_datetime(time().ok_or_else(wrong)?), zone, covers)
}

/// A time on the clocks of a zone.
fn in_zone(time: civil::DateTime, zone: &str, covers: i64) -> Result<Written, String> {
    // RFC 9557 has a name in brackets, after an offset or alone. The offset has priority.
    let name = match zone.split_once('[') {
        Some(("", name)) => name.trim_end_matches(']'),
        Some((offset, _)) => offset.trim(),
        None => zone,
    };
    let zone = match name {
        _ if name.is_empty() || ["Z", "UTC", "GMT"].iter().any(|utc| utc.eq_ignore_ascii_case(name)) => TimeZone::UTC,
        _ if name.starts_with(['+', '-']) || name.contains('/') => {
            let unknown =
                |_| format!("this host does not know the time zone {}: write the offset, such as -04:00", shown(name));
            DateTimeParser::new().parse_time_zone(name).map_err(unknown)?
        }
        _ => {
            let what = shown(name);
            return Err(format!("{what} is not a time zone: write Z, an offset such as -04:00, or America/New_York"));
        }
    };
    let instant = zone.to_ambiguous_timestamp(time).unambiguous();
    let instant = instant
        .map_err(|_| "the clocks of this time zone were changed at that time: write the offset, such as -04:00")?;
    match i64::try_from(instant.as_nanosecond()) {
        Ok(0..) => Ok(Written { first: instant.as_nanosecond() as i64, covers, is_date: false }),
        _ if instant.as_nanosecond() < 0 => Err("it is before 1970".into()),
        _ => Err("it is after the year 2262".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// 2024-03-15T13:30:00Z.
    const AT: i64 = 1_710_509_400 * SECOND;

    #[test]
    fn one_time_is_written_in_many_ways() {
        for text in [
            "2024-03-15T13:30:00Z",
            "2024-03-15T13:30:00",
            "2024-03-15 13:30:00",
            "2024-03-15t13:30:00z",
            "2024-03-15 13:30",
            "2024-03-15T13:30Z",
            "2024-03-15T13:30:00.000Z",
            "2024-03-15T13:30:00,000000000Z",
            "2024-03-15 13:30:00 UTC",
            "2024-03-15T09:30:00-04:00",
            "2024-03-15T09:30:00-0400",
            "2024-03-15T09:30:00 -04",
            "2024-03-15T19:00:00+05:30",
            "2024-03-15 09:30 America/New_York",
            "2024-03-15T09:30:00[America/New_York]",
            "2024-03-15T09:30:00-04:00[America/New_York]",
            "2024/03/15 13:30",
            "2024-3-15 13:30",
            "20240315T133000Z",
            "20240315T1330",
            "20240315-13:30:00.000",
            "20240315133000",
            "202403151330",
            "1710509400",
            "1710509400.000",
            "1710509400s",
            "1_710_509_400",
            "1710509400000",
            "1710509400000 ms",
            "1710509400000000",
            "1710509400000000us",
            "1710509400000000000",
            "1710509400000000000ns",
            " 1710509400 ",
        ] {
            assert_eq!(time(text), Ok(AT), "{text}");
        }
        assert_eq!(time("1710509400.123456"), Ok(AT + 123_456_000));
        assert_eq!(time("2024-03-15T13:30:00.123456789Z"), Ok(AT + 123_456_789));
        assert_eq!(time("2016-12-31T23:59:60Z"), time("2016-12-31T23:59:59Z"));
        assert_eq!((time("0"), time("5ns"), time("-5")), (Ok(0), Ok(5), Ok(-5)));
        assert_eq!(time("2024-03-15"), Ok(1_710_460_800 * SECOND));
        assert_eq!(time("20240315"), time("2024-03-15"));
        assert_eq!((time("2024"), time("2024-03")), (time("2024-01-01"), time("2024-03-01")));
    }

    #[test]
    fn a_date_is_one_day() {
        for text in ["2024-03-15", "20240315", "2024/3/15", " 2024-03-15 "] {
            assert_eq!(date(text), Ok(19_797), "{text}");
        }
        for (text, part) in [
            ("2024-03", "it is more than one day"),
            ("2024-03-15 13:30", "is not a date; write for example 2024-03-15"),
            ("1710509400", "is not a date; write for example 2024-03-15"),
            ("2024-02-30", "the day 2024-02-30 does not exist"),
            ("yesterday", "is not a date; write for example 2024-03-15"),
        ] {
            let error = date(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn what_is_no_time_is_refused_with_its_cause() {
        for (text, part) in [
            ("", "is not a time; write"),
            ("yesterday", "is not a time; write"),
            ("2024-02-30", "the day 2024-02-30 does not exist"),
            ("20241301", "the day 2024-13-01 does not exist"),
            ("2024-13", "the month 2024-13 does not exist"),
            ("2300", "write 2300s, or 2300ns"),
            ("03/15/2024", "write the year first"),
            ("15.03.2024", "write the year first"),
            ("09:30", "the date is missing"),
            ("2024-03-15 25:00", "\"25:00\" is not a time of day"),
            ("2024-03-15 1:30 PM", "\"PM\" is not a time zone"),
            ("2024-03-15 09:30 EST", "or America/New_York"),
            ("2024-03-15 09:30 Mars/Olympus", "write the offset"),
            ("2024-03-10 02:30 America/New_York", "the clocks of this time zone were changed"),
            ("1969-12-31", "before 1970"),
            ("2300-01-01", "after the year 2262"),
            ("99999999999", "after the year 2262"),
            ("5000", "write 5000s, or 5000ns"),
        ] {
            let error = time(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_printed_time_reads_as_itself(ns in 0..i64::MAX) {
            let at = std::time::UNIX_EPOCH + std::time::Duration::from_nanos(ns as u64);
            prop_assert_eq!(time(&humantime::format_rfc3339_nanos(at).to_string()), Ok(ns));
            prop_assert_eq!(time(&format!("{ns}ns")), Ok(ns));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9.,:/TZ+\\[\\] -]{0,40}|20[0-9]{2}-[01][0-9]-[0-3][0-9]\\PC{0,40}|\\PC{0,40}") {
            let _ = time(&text);
        }
    }
}
