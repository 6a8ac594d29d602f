//! The parsers of values, as commands call them.

use sluice::internal::values::{TimeRange, duration, size, time, time_range};

/// 2024-03-15T13:30:00Z, where the messages of the reported store begin.
const BEGIN: i64 = 1_710_509_400_000_000_000;

#[track_caller]
fn holds_the_messages(text: &str) {
    let TimeRange { first, last } = time_range(text).unwrap_or_else(|error| panic!("{error}"));
    // 398 messages, 2 a millisecond.
    assert!(first <= BEGIN && last >= BEGIN + 199_000_000, "{text}: {first} to {last}");
    assert!(last < BEGIN + 2 * 86_400_000_000_000, "{text}: {last}");
}

#[test]
fn the_size_of_a_number_gives_its_time_unit() {
    for text in [
        "1710509400..1710509401",
        "1710509400000..1710509401000",
        "1710509400000000..1710509401000000",
        "1710509400000000000..1710509401000000000",
        "20240315..20240316",
        "2024-03-15",
    ] {
        holds_the_messages(text);
    }
}

#[test]
fn a_time_may_have_any_offset() {
    for text in [
        "2024-03-15T09:30:00-04:00..2024-03-15T09:31:00-04:00",
        "2024-03-15 19:00+05:30..2024-03-15 19:01+05:30",
        "2024-03-15T13:30:00Z..2024-03-15T13:31:00Z",
        "2024-03-15 13:30..2024-03-15 13:31",
    ] {
        holds_the_messages(text);
    }
}

#[test]
fn a_long_text_is_refused_in_a_short_line() {
    let long = "9".repeat(1 << 20);
    for error in [time(&long).map(drop), size(&long).map(drop), duration(&long).map(drop)] {
        assert!(error.expect_err("too long").len() < 400);
    }
}
