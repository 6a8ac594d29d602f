//! Ranges: `A..B` with both ends, `A..`, `..B`, or one value.

use super::shown;
use super::time::{Written, written};

/// Capture times, UTC ns since 1970, with both ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeRange {
    /// The first ns; `i64::MIN` for an open range.
    pub first: i64,
    /// The last ns; `i64::MAX` for an open range.
    pub last: i64,
}

/// The two ends of `A..B` or `A..=B`; `None` without dots.
pub(super) fn ends(text: &str) -> Option<(Option<&str>, Option<&str>)> {
    let (first, last) = text.split_once("..")?;
    let (first, last) = (first.trim(), last.trim_prefix('=').trim());
    Some(((!first.is_empty()).then_some(first), (!last.is_empty()).then_some(last)))
}

/// Reads a range of times, such as `2024-03-15..2024-03-16` or `1710509400..1710509401`. A date means the complete day. A single value
/// means all of its year, month, day, minute or second.
pub fn time_range(text: &str) -> Result<TimeRange, String> {
    let Some((first, last)) = ends(text) else {
        let Written { first, covers, .. } = written(text)?;
        return Ok(TimeRange { first, last: first.saturating_add(covers - 1) });
    };
    let first = first.map(|first| in_zone_of(first, last));
    let first = first.as_deref();
    let last = last.map(|last| on_day_of(first, last).unwrap_or_else(|| last.into()));
    let last = last.as_deref().map(written).transpose()?.map_or(i64::MAX, |end| match end.is_date {
        true => end.first.saturating_add(end.covers - 1),
        false => end.first,
    });
    let range = TimeRange { first: first.map(written).transpose()?.map_or(i64::MIN, |begin| begin.first), last };
    if range.first <= range.last {
        return Ok(range);
    }
    Err(format!("{} ends before it begins; write the earlier time first", shown(text)))
}

/// The beginning of a range with the zone that follows a clock time as its end: `2026-11-24 04:00..20:00 America/New_York`.
fn in_zone_of(first: &str, last: Option<&str>) -> String {
    let is_without_zone = |(_, clock): &(&str, &str)| clock.trim_start().chars().all(is_clock);
    let zone = last.filter(|last| on_day_of(Some(first), last).is_some()).map(|last| last.trim_start_matches(is_clock));
    match first.split_once(['T', 't', ' ', '_']).filter(is_without_zone).zip(zone) {
        Some(((day, clock), zone)) if !zone.is_empty() => format!("{day}T{}{zone}", clock.trim_start()),
        _ => first.into(),
    }
}

fn is_clock(c: char) -> bool {
    c.is_ascii_digit() || ":.,".contains(c)
}

/// The end of a range with the day and the zone of its beginning: `13:31` in `2024-03-15 13:30..13:31`. `None` if it has its own day.
fn on_day_of(first: Option<&str>, last: &str) -> Option<String> {
    let hour = last.split(':').next().filter(|hour| (1..=2).contains(&hour.len()) && hour.len() < last.len())?;
    hour.bytes().all(|byte| byte.is_ascii_digit()).then_some(())?;
    let (day, begin) = first?.split_once(['T', 't', ' ', '_'])?;
    let zone = if last.chars().all(is_clock) { begin.trim_start().trim_start_matches(is_clock) } else { "" };
    Some(format!("{day}T{last}{zone}"))
}

/// Reads a range of sequence numbers, such as `100..200`, with both ends.
pub fn range(text: &str) -> Result<(u64, u64), String> {
    let wrong = |why: String| format!("{} is not a range: {why}; write A..B, such as 100..200", shown(text));
    let number = |part: &str| {
        let number = super::number::decimal(part).filter(|(number, rest)| !number.point && rest.is_empty());
        number.map(|(number, _)| number.whole).ok_or_else(|| wrong(format!("{} is not a number", shown(part))))
    };
    let range = match ends(text) {
        Some((first, last)) => (first.map_or(Ok(0), number)?, last.map_or(Ok(u64::MAX), number)?),
        None => {
            let one = number(text.trim())?;
            (one, one)
        }
    };
    if range.0 > range.1 { Err(wrong("the first number is larger than the last".into())) } else { Ok(range) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn ranges_of_numbers_have_both_ends() {
        for (text, of) in [
            ("100..200", (100, 200)),
            ("100..=200", (100, 200)),
            ("100 .. 200", (100, 200)),
            ("1_000..", (1_000, u64::MAX)),
            ("..5", (0, 5)),
            ("..", (0, u64::MAX)),
            ("7", (7, 7)),
        ] {
            assert_eq!(range(text), Ok(of), "{text}");
        }
        for wrong in ["", "9..3", "x", "1-5", "1,5", "1.5", "-1..5", "1...5"] {
            let error = range(wrong).expect_err(wrong);
            assert!(error.contains("100..200"), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_range_of_times_has_whole_days_and_exact_instants() {
        const SECOND: i64 = 1_000_000_000;
        let (day, at) = (1_710_460_800 * SECOND, 1_710_509_400 * SECOND);
        for (text, first, last) in [
            ("1710509400..1710509401", at, at + SECOND),
            ("1710509400000..1710509401000", at, at + SECOND),
            ("1710509400000000..1710509401000000", at, at + SECOND),
            ("1710509400000000000..1710509401000000000", at, at + SECOND),
            ("20240315..20240316", day, day + 2 * 86_400 * SECOND - 1),
            ("2024-03-15", day, day + 86_400 * SECOND - 1),
            ("2024-03-15 13:30..13:31", at, at + 60 * SECOND),
            ("2024-03-15T09:30:00-04:00..09:31:00", at, at + 60 * SECOND),
            ("2024-03-15 09:30 America/New_York..9:31", at, at + 60 * SECOND),
            ("2024-03-15 15:30..15:31+02:00", at, at + 60 * SECOND),
            ("2024-03", day - 14 * 86_400 * SECOND, day + 17 * 86_400 * SECOND - 1),
            ("2024", day - 74 * 86_400 * SECOND, day + 292 * 86_400 * SECOND - 1),
            ("2024-03-15..2024", day, day + 292 * 86_400 * SECOND - 1),
            ("2024-03-15T09:30:00-04:00..2024-03-15T09:31:00-04:00", at, at + 60 * SECOND),
            ("2024-03-15 13:30", at, at + 60 * SECOND - 1),
            ("2024-03-15T13:30:00Z..", at, i64::MAX),
            ("..2024-03-15T13:30:00Z", i64::MIN, at),
            ("..", i64::MIN, i64::MAX),
            ("2024-03-15T13:30:00.000000001Z", at + 1, at + 1),
        ] {
            assert_eq!(time_range(text), Ok(TimeRange { first, last }), "{text}");
        }
        assert!(time_range("2024-03-16..2024-03-15").expect_err("reversed").contains("ends before it begins"));
        let in_new_york = time_range("2026-11-24T09:00Z..2026-11-25T01:00Z");
        for end in ["20:00 America/New_York", "20:00-05:00", "20:00 -05:00"] {
            assert_eq!(time_range(&format!("2026-11-24 04:00..{end}")), in_new_york, "{end}");
        }
        assert!(time_range("yesterday..").is_err());
        assert!(time_range("2024-03-15..10:30").expect_err("no time of day").contains("the date is missing"));
        assert!(time_range("2024-03-15 9:30-10:30").expect_err("an offset or an end").contains("write A..B"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_range_reads_as_its_ends(one: u64, other: u64) {
            let (first, last) = (one.min(other), one.max(other));
            prop_assert_eq!(range(&format!("{first}..{last}")), Ok((first, last)));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9.:TZ_= -]{0,60}|\\PC{0,40}") {
            let _ = range(&text);
            prop_assert!(time_range(&text).map_or(true, |range| range.first <= range.last));
        }
    }
}
