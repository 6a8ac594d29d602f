//! Trading hours: their times in UTC, and the refusals of `check`.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::support::command::{sluice_in, text};
use crate::support::skip;

/// The three values are in lines 8, 9 and 10.
fn config(zone: &str, open: &str, closed: &str) -> String {
    format!(
        "core = [{{ name = 'c', cpu = 0 }}]\n[[feed]]\nname = 'f'\nprotocol = 'moldudp64'\ncore = 'c'\nside = []\n\
         [feed.hours]\nzone = '{zone}'\nopen = {open}\nclosed = {closed}\n"
    )
}

/// The expected days and times come from Python's `zoneinfo`, which gave the local time of each minute.
#[test]
fn sessions_follow_the_clocks_of_their_zone() {
    if !Path::new("/usr/share/zoneinfo/America").is_dir() {
        return skip("no time zones (Debian: tzdata)", true);
    }
    for (zone, open, closed, first, days, expected) in [
        // CME Globex, over the weekend on which summer time begins.
        (
            "America/Chicago",
            "['Sun-Thu 17:00-16:00']",
            "[]",
            "2026-03-06",
            4,
            "06T00:00..06T22:00 08T22:00..09T21:00 09T22:00..10T00:00",
        ),
        // The same when it ends.
        (
            "America/Chicago",
            "['Sun-Thu 17:00-16:00']",
            "[]",
            "2026-10-30",
            4,
            "30T00:00..30T21:00 01T23:00..02T22:00 02T23:00..03T00:00",
        ),
        // A holiday takes the evening before it, and leaves its own.
        (
            "America/Chicago",
            "['Sun-Thu 17:00-16:00']",
            "['2025-12-24 12:15-16:00', '2025-12-25']",
            "2025-12-24",
            4,
            "24T00:00..24T18:15 25T23:00..26T22:00",
        ),
        // New York at Thanksgiving.
        (
            "America/New_York",
            "['Mon-Fri 09:30-16:00']",
            "['2026-11-26', '2026-11-27 13:00-24:00']",
            "2026-11-25",
            5,
            "25T14:30..25T21:00 27T14:30..27T18:00",
        ),
        // A lunch break.
        (
            "Asia/Tokyo",
            "['mon,Wed-Fri 12:30-15:30', 'Mon-Fri 09:00-11:30']",
            "[]",
            "2026-06-07",
            3,
            "08T00:00..08T02:30 08T03:30..08T06:30 09T00:00..09T02:30",
        ),
        // Monday begins on a Sunday of UTC.
        ("Australia/Sydney", "['Mon-Fri 10:00-16:00']", "[]", "2026-10-02", 3, "02T00:00..02T06:00 04T23:00..05T00:00"),
        // Sessions that touch are one.
        ("America/New_York", "['Sun-Thu 17:00-17:00']", "[]", "2026-06-06", 8, "07T21:00..12T21:00"),
        // A session that ends at midnight belongs to the day before.
        ("UTC", "['Mon-Sun 20:00-00:00']", "['2028-02-29']", "2028-02-28", 3, "28T20:00..29T00:00 01T20:00..02T00:00"),
        // The clocks skip the opening.
        ("Europe/Berlin", "['Sun 02:30-03:15']", "[]", "2026-03-28", 2, "29T01:00..29T01:15"),
        // The clocks repeat the opening.
        ("Europe/Berlin", "['Sun 02:00-04:00']", "[]", "2026-10-24", 2, "25T00:00..25T03:00"),
    ] {
        let hours = sluice::internal::config::parse(&config(zone, open, closed)).expect("parses").feeds.remove(0).hours;
        let hours = hours.expect("hours");
        let first = humantime::parse_rfc3339(&format!("{first}T00:00:00Z")).expect("a date");
        let from = first.duration_since(UNIX_EPOCH).expect("after 1970").as_nanos() as i64;
        let to = from + days * 86_400_000_000_000;
        let shown =
            |ns| humantime::format_rfc3339(UNIX_EPOCH + Duration::from_nanos(ns as u64)).to_string()[8..16].to_owned();
        let found = hours.open_between(from, to);
        let texts = Vec::from_iter(found.iter().map(|open| format!("{}..{}", shown(open.0), shown(open.1))));
        assert_eq!(texts.join(" "), expected, "{zone} {open}");
        for (opens, closes) in found.into_iter().filter(|open| from < open.0 && open.1 < to) {
            let since = [opens - 1, opens, closes - 1, closes].map(|ns| hours.open_since(ns));
            assert_eq!(since, [None, Some(opens), Some(opens), None], "{zone} {open}");
        }
        assert!([i64::MIN, 0, i64::MAX].iter().all(|&ns| hours.open_since(ns) <= Some(ns)), "any clock is taken");
    }
}

#[test]
fn a_date_needs_no_quotes_and_a_feed_without_sides_is_named() {
    let folder = tempfile::tempdir().expect("a folder");
    let site = config("UTC", "['Mon-Fri 09:30-16:00']", "[2026-12-25, '2026-12-24 13:00-16:00']");
    std::fs::write(folder.path().join("site.toml"), site).expect("writable");

    let output = sluice_in(folder.path(), &["check", "site.toml"]);
    let all = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.code() == Some(2) && all.contains("side") && !all.contains("closed"), "{all}");
}

#[test]
fn hours_can_be_written_as_on_a_web_page() {
    let open = |open: &str, closed: &str| {
        let config = sluice::internal::config::parse(&config("UTC", open, closed)).expect("parses");
        config.feeds[0].hours.as_ref().expect("hours").open_between(0, 14 * 86_400_000_000_000)
    };
    let plain = open("['Mon-Fri 09:30-16:00']", "['1970-01-02 09:45-24:00']");
    for dash in ["-", "\u{2010}", "\u{2011}", " \u{2013} ", "\u{2014}", "\u{2212}"] {
        let written = format!("['Monday{dash}friday,\u{a0}9:30{dash}16:00']");
        assert_eq!(open(&written, &format!("['1970-01-02 9:45{dash}24:00']")), plain, "{written}");
    }
    assert_eq!(open("['Mon 18:00-4:00']", "[]"), open("['Mon 18:00-04:00']", "[]"));
}

#[test]
fn a_file_of_hours_names_a_character_that_only_looks_right() {
    let folder = tempfile::tempdir().expect("a folder");
    let text_of_hours = "[feed.hours]\nzone =\u{a0}'UTC'\nopen = ['Mon 9:30-16:00']";
    std::fs::write(folder.path().join("hours.toml"), text_of_hours).expect("writable");
    let told = text(&sluice_in(folder.path(), &["feed", "gaps", "a.pcap", "--hours", "hours.toml"]).stderr);
    assert!(told.contains("line 2, column 7: there is a no-break space"), "{told}");
}

#[test]
fn a_wrong_value_is_refused_once_with_its_line() {
    let (folder, day) = (tempfile::tempdir().expect("a folder"), "['Mon-Fri 09:30-16:00']");
    let many = format!("[{}]", "'2026-12-25',".repeat(1_025));
    for (zone, open, closed, line, part) in [
        ("EST", day, "[]", 8, "not the zone of a place"),
        ("America/Chikago", day, "[]", 8, "does not know the time zone"),
        ("UTC", "[]", "[]", 9, "1 to 63 sessions"),
        ("UTC", "['09:30-16:00']", "[]", 9, "needs weekdays and times"),
        ("UTC", "['Mo-Fr 09:30-16:00']", "[]", 9, "\"Mo\" is not a weekday"),
        ("UTC", "['Mon 09:30 to 16:00']", "[]", 9, "not two times of day"),
        ("UTC", "['Mon 9:30-4:00']", "[]", 9, "use the 24-hour clock, or write \"9:30-04:00\""),
        ("UTC", "['Mon 09:30-25:00']", "[]", 9, "\"25:00\" is not a time of day"),
        ("UTC", day, "[\n'2026-12-25',\n'2026-02-29']", 12, "\"2026-02-29\" is not a date"),
        ("UTC", day, "['2026-11-27T13:00']", 10, "is not a date"),
        ("UTC", day, "[2026-12-25T10:00:00]", 10, "is not a date"),
        ("UTC", day, "[20261225]", 10, "text in quotes"),
        ("UTC", day, &many, 10, "at most 1024 dates"),
    ] {
        std::fs::write(folder.path().join("site.toml"), config(zone, open, closed)).expect("writable");
        let output = sluice_in(folder.path(), &["check", "site.toml"]);
        let all = text(&output.stdout) + &text(&output.stderr);
        assert!(!output.status.success() && all.contains(&format!("line {line}: ")) && all.contains(part), "{all}");
        assert_eq!(all.matches(": line ").count(), 1, "{all}");
    }
}
