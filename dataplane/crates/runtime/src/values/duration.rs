//! Durations: `20ms`, `1.5s`, `1h 30min`, `1h2m0.5s`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::number::{decimal, has_comma};
use super::range::ends;
use super::shown;

/// A duration, written `"250us"`, `"20ms"`, `"3s"`, `"1h"`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Span(pub Duration);

impl Span {
    /// The duration in ns.
    pub fn nanos(self) -> i64 {
        self.0.as_nanos().min(i64::MAX as u128) as i64
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = humantime::format_duration(self.0).to_string();
        f.write_str(&text.replace(' ', ""))
    }
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Span, String> {
        duration(text)
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Span, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = Span;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration in quotes, for example \"20ms\"")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Span, E> {
                text.parse().map_err(E::custom)
            }
        }
        deserializer.deserialize_str(Text)
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

const SECOND: u64 = 1_000_000_000;
const DAY: u64 = 86_400 * SECOND;

/// Names of units, and their ns. A month has 30.44 days and a year 365.25 days, as in the `humantime` crate.
const UNITS: [(&[&str], u64); 10] = [
    (&["ns", "nsec", "nsecs", "nanos", "nanosecond", "nanoseconds"], 1),
    (&["us", "\u{b5}s", "\u{3bc}s", "usec", "usecs", "micros", "microsecond", "microseconds"], 1_000),
    (&["ms", "msec", "msecs", "millis", "millisecond", "milliseconds"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND),
    (&["d", "day", "days"], DAY),
    (&["w", "wk", "wks", "week", "weeks"], 7 * DAY),
    (&["month", "months"], 2_630_016 * SECOND),
    (&["y", "yr", "yrs", "year", "years"], 31_557_600 * SECOND),
];

/// Reads a duration: numbers with units, which are added. Also reads the formats of Go.
pub fn duration(text: &str) -> Result<Span, String> {
    let wrong = |why: &str| format!("{} is not a duration{why}; write for example \"20ms\" or \"3s\"", shown(text));
    let plain = text.trim();
    if plain.strip_prefix('-').is_some_and(|rest| rest != "0" && sum(rest).is_ok()) {
        return Err(format!("{} is negative: write 0s or more", shown(text)));
    }
    let nanos = sum(plain.trim_prefix('+')).map_err(|cause| match cause {
        Cause::Form if has_comma(plain) => wrong(" (write a fraction with a point)"),
        Cause::Form => wrong(""),
        Cause::TooLong => wrong(" (it is too long)"),
        Cause::NoUnit(number) => format!(
            "{} is not a duration: the unit is missing; write for example \"{number}ms\", \"{number}s\" or \"{number}days\"",
            shown(text)
        ),
        Cause::Month(number) => format!(
            "{} is not a duration: M can be a minute or a month; write \"{number}min\" or \"{number}month\"",
            shown(text)
        ),
        Cause::Unit(unit) => wrong(&format!(
            " ({} is not a unit: use ns, us, ms, s, min, h, days, weeks, months or years)",
            shown(&unit)
        )),
    })?;
    let seconds = u64::try_from(nanos / u128::from(SECOND)).map_err(|_| wrong(" (it is too long)"))?;
    Ok(Span(Duration::new(seconds, (nanos % u128::from(SECOND)) as u32)))
}

/// Why a text is not a duration.
enum Cause {
    Form,
    TooLong,
    /// A number alone.
    NoUnit(String),
    /// A number with "M".
    Month(String),
    Unit(String),
}

/// The ns of all parts.
fn sum(text: &str) -> Result<u128, Cause> {
    if text == "0" {
        return Ok(0);
    }
    let (mut rest, mut sum) = (text, 0_u128);
    while !rest.is_empty() {
        let (number, behind) = match decimal(rest) {
            Some(found) => found,
            None if rest.starts_with(|c: char| c.is_ascii_digit()) => return Err(Cause::TooLong),
            None => return Err(Cause::Form),
        };
        let written = || rest[..rest.len() - behind.len()].to_string();
        let behind = behind.trim_start();
        let end = behind.find(|c: char| !c.is_alphabetic()).unwrap_or(behind.len());
        let unit = match &behind[..end] {
            "" if behind.is_empty() => return Err(Cause::NoUnit(written())),
            "" => return Err(Cause::Form),
            "M" => return Err(Cause::Month(written())),
            name => nanos_of(name).ok_or_else(|| Cause::Unit(name.into()))?,
        };
        sum = sum.checked_add(number.times(unit)).ok_or(Cause::TooLong)?;
        rest = behind[end..].trim_start();
    }
    if text.is_empty() { Err(Cause::Form) } else { Ok(sum) }
}

/// The ns of a unit. Only "M" depends on its case, and never comes here.
fn nanos_of(name: &str) -> Option<u64> {
    let named = |names: &[&str]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    UNITS.iter().find(|(names, _)| named(names)).map(|(_, nanos)| *nanos)
}

/// Reads a duration to ns.
///
/// # Errors
/// As [`duration`], and beyond 292 years.
pub fn nanos(text: &str) -> Result<i64, String> {
    let nanos = duration(text)?.0.as_nanos();
    i64::try_from(nanos).map_err(|_| format!("{} is longer than 292 years; write for example \"20ms\"", shown(text)))
}

/// Reads a range of durations to ns, as `50s..60s`; the end is not part of it. Either end may be left out.
pub fn duration_range(text: &str) -> Result<(i64, i64), String> {
    let wrong = |why: &str| format!("{} is not a range of times{why}; write for example \"50s..60s\"", shown(text));
    let Some((from, to)) = ends(text) else { return Err(wrong("")) };
    let end = |part: Option<&str>, open| part.map_or(Ok(open), nanos);
    let range = (end(from, 0)?, end(to, i64::MAX)?);
    if range.0 < range.1 { Ok(range) } else { Err(wrong(": it ends before it begins")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn durations_are_gos_humantimes_and_fractions_of_any_unit() {
        for (text, nanos) in [
            ("7500us", 7_500_000_u64),
            ("1h2m0.5s", 3_720_500_000_000),
            ("1.5h", 5_400_000_000_000),
            ("1h 30min", 5_400_000_000_000),
            ("500 ms", 500_000_000),
            ("3\u{b5}s", 3_000),
            ("3\u{3bc}s", 3_000),
            (" 5 Sec ", 5_000_000_000),
            ("1_000ms", 1_000_000_000),
            ("0", 0),
            ("1month", 2_630_016_000_000_000),
            ("1year", 31_557_600_000_000_000),
        ] {
            assert_eq!(duration(text), Ok(Span(Duration::from_nanos(nanos))), "{text}");
        }
        for (text, part) in [
            ("1M", "write \"1min\" or \"1month\""),
            ("5", "the unit is missing; write for example \"5ms\", \"5s\" or \"5days\""),
            ("1h 30", "the unit is missing"),
            ("1,5s", "write a fraction with a point"),
            ("-5ms", "is negative: write 0s or more"),
            ("5 parsecs", "\"parsecs\" is not a unit"),
            ("99999999999999999999h", "too long"),
            ("9999999999999y", "too long"),
            ("1:30", "is not a duration"),
            ("", "is not a duration"),
        ] {
            let error = duration(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn ranges_of_durations_are_open_on_either_end() {
        assert_eq!(duration_range("50s..60s"), Ok((50_000_000_000, 60_000_000_000)));
        assert_eq!(duration_range("1s.."), Ok((1_000_000_000, i64::MAX)));
        assert_eq!(duration_range("..1s"), Ok((0, 1_000_000_000)));
        for wrong in ["", "5s", "6s..5s", "5s..5s", "x..5s"] {
            assert!(duration_range(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_printed_duration_reads_as_itself(seconds in 0..=u64::MAX / 2, nanos in 0..1_000_000_000_u32) {
            let span = Span(Duration::new(seconds, nanos));
            prop_assert_eq!(duration(&span.to_string()), Ok(span));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9._+µsMmhyn -]{0,40}|\\PC{0,40}") {
            let _ = (duration(&text), duration_range(&text));
        }
    }
}
