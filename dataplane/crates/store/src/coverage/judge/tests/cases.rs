//! Single rules of docs/formats/proof.md, and the helpers of all such tests.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::marks::Point;
use sluice_runtime::values::day::DAY_NS;

use super::model::{
    ALL_MARKS, DAYS, HOUR, LATER_NS, Packet, capture_period, feed, groups_of, judge, runs_of, with_hours,
};
use crate::cause::{Cause, State};
use crate::coverage::judge::{Facts, Question, Rules, Run};
use crate::coverage::report::Span;

/// An import of the packets of some hours. The hours count from the first midnight.
pub(super) fn kept(rules: Rules, keeps_hour: impl Fn(i64) -> bool) -> Facts {
    let packets: Vec<Packet> = feed(0, rules).into_iter().filter(|packet| keeps_hour(packet.at_ns / HOUR)).collect();
    Facts::new(runs_of(0, &packets, rules, 0), Vec::new(), LATER_NS)
}

/// A capture that has run on all days.
pub(super) fn live(facts: Facts, open: Option<&str>) -> Facts {
    let mut facts = with_hours(facts, open);
    facts.capture_periods.push(capture_period(0, (0, DAYS * DAY_NS - 1), open.is_some()));
    facts
}

pub(super) fn state(facts: &Facts, times: Option<(i64, i64)>) -> State {
    judge(facts.clone(), &Question { times, ..Question::default() }).state
}

pub(super) fn date(day: i64) -> Option<(i64, i64)> {
    Some((day * DAY_NS, (day + 1) * DAY_NS - 1))
}

#[test]
fn marks_prove_their_own_date_and_no_other() {
    let facts = kept(ALL_MARKS, |hour| hour / 24 != 1);
    assert_eq!([0, 1, 2].map(|day| state(&facts, date(day))), [State::Complete, State::Incomplete, State::Complete]);
    let whole = judge(facts.clone(), &Question::default());
    assert!(whole.complete && whole.warnings[0].contains("1970-01-02"), "{whole:?}");
    for open in ["Mon-Sun 07:00-17:00", "Mon-Sun 00:00-24:00"] {
        let facts = live(facts.clone(), Some(open));
        assert_eq!(
            [date(0), date(1), None].map(|times| state(&facts, times)),
            [State::Complete, State::Incomplete, State::NotProved]
        );
    }
    // 1970-01-02 was a Friday.
    let closed = judge(live(facts, Some("Thu,Sat 07:00-17:00")), &Question { times: date(1), ..Question::default() });
    assert!(closed.complete && closed.is_closed, "{closed:?}");
}

#[test]
fn a_first_number_without_a_session_id_needs_an_end_mark_before_it() {
    let facts = live(kept(Rules { has_session_id: false, ..ALL_MARKS }, |_| true), Some("Mon-Sun 07:00-17:00"));
    assert_eq!([0, 1].map(|day| state(&facts, date(day))), [State::NotProved, State::Complete]);
}

#[test]
fn only_a_file_may_lack_a_heartbeat_interval_at_an_edge() {
    let facts = kept(ALL_MARKS, |hour| (10..=12).contains(&hour));
    let wider = |ns| Some((10 * HOUR - ns, 12 * HOUR + ns));
    let report = judge(facts.clone(), &Question { times: wider(NANOS_PER_SECOND), ..Question::default() });
    assert_eq!((report.state, report.proved_ns), (State::Complete, wider(0)));
    assert_eq!(state(&facts, wider(NANOS_PER_SECOND + 1)), State::Incomplete);
    assert_eq!(state(&live(facts, None), wider(1_000)), State::Incomplete);
}

#[test]
fn the_end_of_a_released_store_is_not_proved_and_not_incomplete() {
    let mut facts = kept(ALL_MARKS, |hour| hour % 24 < 12);
    assert_eq!([None, date(1)].map(|times| state(&facts, times)), [State::Incomplete; 2]);
    facts.runs.iter_mut().for_each(|run| run.rules = None);
    assert_eq!([None, date(1)].map(|times| state(&facts, times)), [State::NotProved; 2]);
}

#[test]
fn a_running_store_ends_at_its_newest_packet_until_the_timeout() {
    let mut facts = Facts { is_running: true, ..live(kept(ALL_MARKS, |hour| hour <= 12), Some("Mon-Sun 07:00-17:00")) };
    for (hour, expected) in [(13, State::Complete), (14, State::NotProved), (18, State::Incomplete)] {
        facts.capture_periods[0].times.to_ns = hour * HOUR;
        assert_eq!(state(&facts, None), expected, "at {hour}");
    }
}

#[test]
fn a_session_does_not_prove_another_one_in_its_group() {
    let mut facts = kept(ALL_MARKS, |hour| hour < 24);
    facts.runs.push(Run { key: "own/dead/r0".into(), ..kept(ALL_MARKS, |hour| hour < 12).runs.remove(0) });
    let times = Some((13 * HOUR, 14 * HOUR));
    assert_eq!(state(&facts, times), State::NotProved);
    let names = vec!["own/dead".to_owned()];
    assert!(judge(facts.clone(), &Question { times, without: names.clone(), ..Question::default() }).complete);
    assert!(judge(facts, &Question { times, quiet: names, ..Question::default() }).complete);
}

#[test]
fn equal_heartbeats_of_two_mornings_do_not_prove_the_day_between_them() {
    let mut facts = kept(Rules { has_session_id: false, ..ALL_MARKS }, |hour| hour >= 24);
    facts.runs[0].heartbeats.push(Point { next: 1, at_ns: 8 * HOUR });
    let hours = |day| Some((day * DAY_NS + 9 * HOUR, day * DAY_NS + 15 * HOUR));
    assert_eq!([0, 1].map(|day| state(&facts, hours(day))), [State::Incomplete, State::Complete]);
}

#[test]
fn an_old_end_mark_does_not_excuse_a_silence_beside_live_channels() {
    for (day, expected) in [(0, State::Complete), (2, State::NotProved)] {
        let mut facts = live(kept(ALL_MARKS, |hour| hour < 24), None);
        let times = (day * DAY_NS + 17 * HOUR, day * DAY_NS + 20 * HOUR);
        facts.silences.push((groups_of(0), Span::during(Cause::Silent, times, String::new())));
        assert_eq!(state(&facts, None), expected, "day {day}");
    }
}

#[test]
fn a_repaired_morning_or_evening_in_pruned_time_is_not_the_beginning_of_a_live_store() {
    for repaired in [8..11, 14..17] {
        let mut facts = live(kept(ALL_MARKS, |hour| repaired.contains(&hour) || hour >= 36), None);
        facts.kept_from = Some(35 * HOUR);
        facts.capture_periods[0].times.from_ns = 35 * HOUR;
        facts.runs[1].base = None;
        let report = judge(facts, &Question::default());
        assert!(report.complete && report.proved_ns.is_some_and(|times| times.0 == 35 * HOUR), "{report:?}");
    }
}

#[test]
fn a_gap_counts_from_the_packet_before_it_to_the_packet_behind_it() {
    let facts = kept(ALL_MARKS, |hour| hour != 12);
    let ending = |to_ns| state(&facts, Some((10 * HOUR, to_ns)));
    assert_eq!([11 * HOUR - 1, 11 * HOUR].map(ending), [State::Complete, State::Incomplete]);
    let beginning = |from_ns| state(&facts, Some((from_ns, 14 * HOUR)));
    assert_eq!([13 * HOUR, 13 * HOUR + 1].map(beginning), [State::Incomplete, State::Complete]);
}

#[test]
fn the_last_packet_of_a_live_store_proves_its_own_time_and_no_later_one() {
    let facts = live(kept(ALL_MARKS, |hour| hour <= 12), None);
    let ending = |to_ns| state(&facts, Some((10 * HOUR, to_ns)));
    assert_eq!([12 * HOUR, 12 * HOUR + 1].map(ending), [State::Complete, State::NotProved]);
}

#[test]
fn a_closed_feed_needs_no_proof_until_its_hours_begin() {
    // A day without its end mark is a loss also after the close, so this protocol has none.
    let rules = Rules { has_end_mark: false, ..ALL_MARKS };
    let facts = live(kept(rules, |hour| hour < 24), Some("Mon-Sun 07:00-17:00"));
    let opening_ns = DAY_NS + 7 * HOUR;
    let ending = |to_ns| state(&facts, Some((20 * HOUR, to_ns)));
    assert_eq!([opening_ns, opening_ns + 1].map(ending), [State::Complete, State::NotProved]);
    let closing_ns = DAY_NS + 17 * HOUR;
    let beginning = |from_ns| state(&facts, Some((from_ns, DAY_NS + 20 * HOUR)));
    assert_eq!([closing_ns - 1, closing_ns].map(beginning), [State::NotProved, State::Complete]);
}

#[test]
fn one_missing_number_between_two_runs_is_named() {
    let packets: Vec<Packet> = feed(0, ALL_MARKS).into_iter().filter(|packet| packet.at_ns != 12 * HOUR).collect();
    let facts = Facts::new(runs_of(0, &packets, ALL_MARKS, 12 * HOUR), Vec::new(), LATER_NS);
    let report = judge(facts, &Question::default());
    let losses = report.all_spans().filter(|span| span.cause.is_incomplete());
    let losses = Vec::from_iter(losses.map(|span| (span.cause, span.first, span.last, span.from_ns, span.to_ns)));
    assert_eq!(losses, [(Cause::NotRunning, Some(4), Some(4), 11 * HOUR, 13 * HOUR)]);
}

#[test]
fn a_session_that_lacks_only_its_first_message_is_incomplete() {
    let report = judge(kept(ALL_MARKS, |hour| hour >= 10), &Question::default());
    let losses = report.all_spans().filter(|span| span.cause.is_incomplete());
    assert_eq!(
        Vec::from_iter(losses.map(|span| (span.cause, span.first, span.last))),
        [(Cause::LateStart, Some(1), Some(1))]
    );
}

#[test]
fn a_store_whose_end_is_in_doubt_proves_only_a_time_with_an_end() {
    let facts = Facts { has_open_end: true, ..kept(ALL_MARKS, |_| true) };
    let times = [None, Some((10 * HOUR, i64::MAX)), Some((i64::MIN, 10 * HOUR)), date(0)];
    assert_eq!(
        times.map(|times| state(&facts, times)),
        [State::NotProved, State::NotProved, State::Complete, State::Complete]
    );
}

#[test]
fn an_end_mark_counts_only_directly_behind_the_last_message() {
    // The mark has reached the disk before the messages 5 to 7.
    let mut ahead = kept(ALL_MARKS, |hour| hour <= 12);
    ahead.runs[0].ends.push(Point { next: 8, at_ns: 16 * HOUR });
    assert_eq!(state(&ahead, None), State::Incomplete);
    // A second run has more messages of the session after its end mark, so that mark was not the end.
    let packets: Vec<Packet> = feed(0, ALL_MARKS).into_iter().filter(|packet| packet.at_ns <= 14 * HOUR).collect();
    let mut continued = Facts::new(runs_of(0, &packets, ALL_MARKS, 13 * HOUR), Vec::new(), LATER_NS);
    continued.runs[0].ends.push(Point { next: 5, at_ns: 12 * HOUR + 1 });
    assert_eq!(state(&continued, None), State::Incomplete);
}

#[test]
fn a_stop_outside_the_trading_hours_is_no_loss() {
    let mut facts = live(kept(ALL_MARKS, |_| true), Some("Mon-Sun 07:00-17:00"));
    let periods = [(0, 18 * HOUR), (30 * HOUR, 70 * HOUR)];
    facts.capture_periods = periods.map(|times| capture_period(0, times, true)).into();
    assert_eq!(state(&facts, Some((9 * HOUR, 39 * HOUR))), State::Complete);
}

#[test]
fn a_live_capture_may_lack_nothing_at_its_start_or_its_stop() {
    let mut facts = kept(ALL_MARKS, |hour| (10..=12).contains(&hour));
    facts.capture_periods.push(capture_period(0, (10 * HOUR - 10, 12 * HOUR + 10), false));
    assert_eq!(state(&facts, Some((10 * HOUR - 1_000, 12 * HOUR + 1_000))), State::Incomplete);
}

#[test]
fn a_session_that_begins_long_before_the_end_of_another_one_is_another_channel() {
    let mut facts = kept(ALL_MARKS, |hour| hour <= 15);
    let day = feed(0, ALL_MARKS).into_iter().filter(|packet| packet.day() == 0);
    let later = Vec::from_iter(day.map(|packet| Packet { at_ns: packet.at_ns + 4 * HOUR, ..packet }));
    facts.runs.push(Run { key: "own/later/r0".into(), ..runs_of(0, &later, ALL_MARKS, 0).remove(0) });
    assert_eq!(state(&facts, Some((17 * HOUR, 18 * HOUR))), State::NotProved);
}
