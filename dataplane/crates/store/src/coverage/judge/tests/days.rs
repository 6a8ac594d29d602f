//! The rules for a trading day. The feed of the model sends from 08:00 to 16:00 UTC, and 1970-01-01 is a Thursday.

use State::{Complete, Incomplete, NotProved};
use sluice_runtime::config::capture::hours::SiteHours;
use sluice_runtime::values::day::{DAY_NS, Day};

use super::cases::{date, kept, live, state};
use super::model::{ALL_MARKS, DAYS, HOUR, LATER_NS, MINUTE, Packet, capture_period, feed, judge, runs_of};
use crate::cause::{Cause, State};
use crate::coverage::judge::{AskedDay, CapturePeriod, ChannelConfig, Facts, NEEDS_HOURS, Question, Rules};
use crate::coverage::report::Report;

/// They end before the feed does, as OPRA's do.
const SHORT: &str = "Mon-Sun 09:00-13:00";
const NO_MARKS: Rules = Rules { has_session_id: false, has_end_mark: false, ..ALL_MARKS };

fn question(day: AskedDay, hours: Option<&str>) -> Question {
    let hours = hours.map(|keys| SiteHours::parse(&format!("[feed.hours]\nzone = 'UTC'\n{keys}")).unwrap());
    Question { day: Some(day), hours, ..Question::default() }
}

fn day(facts: &Facts, number: i64, hours: Option<&str>) -> Report {
    judge(facts.clone(), &question(AskedDay::Date(Day(number)), hours))
}

fn states(facts: &Facts) -> [State; 3] {
    [0, 1, 2].map(|number| day(facts, number, None).state)
}

#[test]
fn a_longer_outage_never_gets_a_better_verdict() {
    for (lost, expected) in [
        (14..15, [Incomplete, Complete, Complete]),
        (14..24, [Incomplete, Complete, Complete]),
        (14..48, [Incomplete, Incomplete, Complete]),
        (24..36, [Complete, Incomplete, Complete]),
    ] {
        let imported = kept(ALL_MARKS, |hour| !lost.contains(&hour));
        let with_hours = live(imported.clone(), Some(SHORT));
        assert_eq!(states(&with_hours), expected, "{lost:?}");
        assert_eq!(states(&imported), expected, "{lost:?} without hours");
        assert_eq!([0, 1, 2].map(|number| state(&with_hours, date(number))), expected, "{lost:?} with --time");
    }
    let two_evenings = live(kept(ALL_MARKS, |hour| hour >= 48 || hour % 24 < 14), Some(SHORT));
    assert_eq!(states(&two_evenings), [Incomplete, Incomplete, Complete]);
    assert_eq!(state(&two_evenings, Some((38 * HOUR, 40 * HOUR))), Incomplete);
}

#[test]
fn only_a_day_needs_an_end_mark_that_the_venue_has_never_sent() {
    let facts = live(kept(ALL_MARKS, |hour| hour % 24 != 16), Some(SHORT));
    assert_eq!([day(&facts, 1, None).state, state(&facts, date(1))], [Incomplete, Complete]);
}

#[test]
fn an_edge_lies_in_the_middle_unless_a_run_moves_it() {
    let range =
        |open: &str| day(&kept(ALL_MARKS, |_| true), 1, Some(&format!("open = ['{open}']"))).day.unwrap().times_ns;
    assert_eq!(range(SHORT), Some((23 * HOUR, 47 * HOUR - 1)));
    // The middle is at 09:00, after the run has begun.
    assert_eq!(range("Mon-Sun 15:30-02:30"), Some((8 * HOUR, 32 * HOUR - 1)));
    // The middle is at 15:30, before the run has ended.
    assert_eq!(range("Mon-Sun 22:00-09:00"), Some((16 * HOUR + 1, 40 * HOUR)));
    assert_eq!(range("Thu 09:00-13:00"), None);
}

#[test]
fn a_holiday_is_closed_only_without_traffic() {
    let hours = Some("open = ['Mon-Sun 09:00-13:00']\nclosed = ['1970-01-02']");
    let silent = kept(ALL_MARKS, |hour| hour / 24 != 1);
    assert!(day(&silent, 1, hours).is_closed);
    assert_eq!(day(&kept(ALL_MARKS, |hour| !(36..48).contains(&hour)), 1, hours).state, Incomplete);

    let mut beside_traffic = silent;
    beside_traffic.runs.extend(runs_of(1, &feed(1, ALL_MARKS), ALL_MARKS, 0));
    assert_eq!(day(&beside_traffic, 1, hours).state, Incomplete);
}

#[test]
fn test_data_needs_no_marks_but_its_gaps_count() {
    let rules = Rules { has_session_id: false, ..ALL_MARKS };
    let with_test_data = |hours: &[i64]| {
        let mut packets = feed(0, rules);
        let is_sent = |packet: &&Packet| hours.contains(&(packet.at_ns / HOUR));
        let evening =
            Vec::from_iter(packets.iter().filter(is_sent).map(|&own| Packet { at_ns: own.at_ns + 8 * HOUR, ..own }));
        packets.splice(9..9, evening);
        Facts::new(runs_of(0, &packets, rules, 17 * HOUR), Vec::new(), LATER_NS)
    };
    let state = |hours| day(&with_test_data(hours), 0, Some("open = ['Mon-Sun 09:00-13:00']")).state;
    assert_eq!([state(&[11, 12, 13]), state(&[11, 13])], [Complete, Incomplete]);
}

#[test]
fn a_day_is_not_proved_until_it_is_over() {
    let at = |rules, last_hour: i64, now_ns| {
        let mut facts = Facts { is_running: true, now_ns, ..live(kept(rules, |hour| hour <= last_hour), Some(SHORT)) };
        facts.capture_periods[0].times.to_ns = now_ns;
        day(&facts, 0, None).state
    };
    assert_eq!(
        [12, 14, 22, 24].map(|now| at(ALL_MARKS, 12, now * HOUR)),
        [NotProved, NotProved, NotProved, Incomplete]
    );
    assert_eq!(at(ALL_MARKS, 16, 16 * HOUR), Complete);
    assert_eq!([at(NO_MARKS, 12, 12 * HOUR), at(NO_MARKS, 13, 13 * HOUR)], [NotProved, Complete]);
}

#[test]
fn the_last_day_follows_from_the_hours_and_not_from_the_data() {
    let last = |now_ns, hours| {
        let facts = Facts { now_ns, ..kept(ALL_MARKS, |hour| hour < 24) };
        crate::coverage::judge(facts, &question(AskedDay::Last, hours))
            .map(|report| (report.day.unwrap().date.0, report.state))
    };
    let weekdays = Some("open = ['Mon-Fri 09:00-13:00']");
    assert_eq!(last(37 * HOUR - MINUTE, weekdays).unwrap(), (0, Complete));
    assert_eq!(last(37 * HOUR, weekdays).unwrap(), (1, Incomplete));
    assert_eq!(last(4 * DAY_NS, weekdays).unwrap(), (1, Incomplete), "on Monday morning it is Friday");
    assert!(last(37 * HOUR, None).unwrap_err().to_string().contains("[feed.hours]"));
}

#[test]
fn a_day_without_hours_and_end_marks_is_unknown() {
    let report = day(&kept(NO_MARKS, |_| true), 1, None);
    let doubts = report.all_spans().filter(|span| span.cause != Cause::Complete);
    assert_eq!(Vec::from_iter(doubts.map(|span| (span.cause, &*span.detail))), [(Cause::NotProved, NEEDS_HOURS)]);
}

#[test]
fn hours_can_be_given_and_corrected_later() {
    // The feed sends nothing on the second day. Each start is at a midnight, and has a list of holidays or no hours.
    let second_day = |starts: &[Option<&[&str]>]| {
        let mut facts = kept(ALL_MARKS, |hour| hour / 24 != 1);
        for (nth, closed) in (0..).zip(starts) {
            let hours = closed.map(|closed| serde_json::json!({ "zone": "UTC", "open": [SHORT], "closed": closed }));
            let hours_id = nth as u64 + 1;
            facts.hours.extend(hours.map(|hours| (hours_id, serde_json::from_str(&hours.to_string()).unwrap())));
            let period = capture_period(0, (nth * DAYS * DAY_NS, (nth + 1) * DAYS * DAY_NS), true);
            let config = period.config.map(|config| ChannelConfig { hours_id, ..config });
            facts.capture_periods.push(CapturePeriod { config, ..period });
        }
        day(&facts, 1, None).state
    };
    let holiday = Some(&["1970-01-02"][..]);
    assert_eq!(second_day(&[Some(&[])]), Incomplete);
    assert_eq!(second_day(&[None, holiday]), Complete);
    assert_eq!(second_day(&[Some(&[]), holiday]), Complete);
    assert_eq!(second_day(&[holiday, Some(&["1970-12-25"])]), Complete, "past dates may leave the list");
    assert_eq!(second_day(&[holiday, Some(&["1970-01-01"])]), Incomplete);
}

/// A live store whose capture has stopped at the end of the third day, a Saturday.
fn stopped(open: Option<&str>, now_ns: i64) -> Facts {
    Facts { is_original: true, now_ns, ..live(kept(ALL_MARKS, |_| true), open) }
}

#[test]
fn an_open_end_reaches_the_last_closed_day() {
    let sunday = |hour| 3 * DAY_NS + hour * HOUR;
    let at = |now_ns| state(&stopped(Some(SHORT), now_ns), None);
    assert_eq!([sunday(13) - 1, sunday(13)].map(at), [Complete, Incomplete]);

    let dead = stopped(Some(SHORT), LATER_NS);
    let since = |from_ns| state(&dead, Some((from_ns, i64::MAX)));
    assert_eq!([since(DAY_NS), since(20 * DAY_NS)], [Incomplete, Incomplete]);
    assert_eq!(state(&dead, Some((i64::MIN, sunday(0)))), Complete);

    let report = judge(stopped(Some(SHORT), sunday(24 + 12)), &Question::default());
    let losses = report.all_spans().filter(|span| span.cause != Cause::Complete);
    let losses = Vec::from_iter(losses.map(|span| (span.cause, span.from_ns, span.to_ns)));
    assert_eq!(losses, [(Cause::NotRunning, sunday(9), sunday(13))]);
}

#[test]
fn an_open_end_asks_only_for_the_days_that_a_capture_owes() {
    let dead = stopped(Some(SHORT), LATER_NS);
    let of_reader = Question { begins_with_data: true, ends_with_data: true, ..Question::default() };
    assert_eq!(judge(dead.clone(), &of_reader).state, Complete);
    assert_eq!(state(&Facts { is_original: false, ..dead.clone() }, None), Complete, "a copy");
    assert_eq!(state(&stopped(None, LATER_NS), None), Complete, "no hours");

    let with_hours = |facts: Facts, keys: &str| {
        let hours = question(AskedDay::Last, Some(&format!("open = ['{SHORT}']\n{keys}"))).hours;
        judge(facts, &Question { hours, ..Question::default() }).state
    };
    assert_eq!(with_hours(Facts { is_original: true, ..kept(ALL_MARKS, |_| true) }, ""), Complete, "imports");
    let holidays = ["", "closed = ['1970-01-04']"].map(|keys| with_hours(stopped(None, 4 * DAY_NS), keys));
    assert_eq!(holidays, [Incomplete, Complete]);

    // The next start has another channel, which is quiet.
    let mut retired = dead;
    let period = capture_period(1, (DAYS * DAY_NS + HOUR, DAYS * DAY_NS + 2 * HOUR), true);
    let config = period.config.map(|config| ChannelConfig { is_quiet: true, ..config });
    retired.capture_periods.push(CapturePeriod { config, ..period });
    assert_eq!(state(&retired, None), Complete);
}
