//! The rules for the times before, between and behind the sessions of a channel.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::marks::Point;
use sluice_runtime::values::day::DAY_NS;

use super::cases::{date, kept, live, state};
use super::model::{ALL_MARKS, HOUR, LATER_NS, MINUTE, Packet, capture_period, feed, judge, runs_of};
use crate::cause::{Cause, State};
use crate::coverage::judge::{Facts, Question, Rules};

const NO_SESSION_ID: Rules = Rules { has_session_id: false, ..ALL_MARKS };

/// The cause and the times of each span that keeps the report from being complete.
fn doubts(facts: &Facts, question: &Question) -> Vec<(Cause, i64, i64)> {
    let report = judge(facts.clone(), question);
    let doubts = report.all_spans().filter(|span| span.cause.state() != State::Complete);
    doubts.map(|span| (span.cause, span.from_ns, span.to_ns)).collect()
}

fn whole_doubts(facts: &Facts) -> Vec<(Cause, i64, i64)> {
    doubts(facts, &Question::default())
}

/// Adds a second channel, whose first day is moved by `shift_ns`.
fn with_neighbour(mut facts: Facts, shift_ns: i64) -> Facts {
    let day = feed(0, ALL_MARKS).into_iter().filter(|packet| packet.day() == 0);
    let moved = Vec::from_iter(day.map(|packet| Packet { at_ns: packet.at_ns + shift_ns, ..packet }));
    facts.runs.extend(runs_of(1, &moved, ALL_MARKS, 0));
    facts
}

#[test]
fn a_reader_warns_of_an_imported_channel_that_stops_while_another_one_goes_on() {
    let question = Question { begins_with_data: true, ends_with_data: true, ..Question::default() };
    let facts = with_neighbour(kept(ALL_MARKS, |hour| hour <= 12), 0);
    assert_eq!(doubts(&facts, &question), [(Cause::NotProved, 12 * HOUR, 16 * HOUR)]);
    // The rest can still come.
    assert_eq!(doubts(&Facts { is_running: true, ..facts.clone() }, &question), []);
    // A live capture notes such a silence itself.
    assert_eq!(doubts(&live(facts.clone(), None), &question), []);
    // An earlier release may have dropped the end mark.
    let mut unmarked = facts;
    unmarked.runs[0].rules = None;
    assert_eq!(doubts(&unmarked, &question), []);
    // The default timeout is 10 s.
    let stopping_early = |ns| with_neighbour(kept(ALL_MARKS, |hour| hour <= 12), ns - 4 * HOUR);
    let counts = [0, 1].map(|ns| doubts(&stopping_early(10 * NANOS_PER_SECOND + ns), &question).len());
    assert_eq!(counts, [0, 1]);
}

#[test]
fn a_reader_warns_of_the_day_after_an_end_mark_only_if_its_time_has_an_end() {
    let facts = with_neighbour(kept(ALL_MARKS, |hour| hour < 24), DAY_NS);
    let until = |to_ns| Question {
        times: Some((9 * HOUR, to_ns)),
        begins_with_data: true,
        ends_with_data: true,
        ..Question::default()
    };
    assert_eq!(doubts(&facts, &until(i64::MAX)), []);
    assert_eq!(doubts(&facts, &until(2 * DAY_NS)), [(Cause::NotProved, 32 * HOUR, 40 * HOUR)]);
}

#[test]
fn the_first_packet_of_a_live_store_may_take_one_timeout() {
    let started = |start_ns| {
        let mut facts = live(kept(ALL_MARKS, |hour| hour >= 10), None);
        facts.capture_periods[0].times.from_ns = start_ns;
        facts
    };
    let report = judge(started(9 * HOUR), &Question::default());
    assert_eq!((report.state, report.proved_ns), (State::Complete, Some((10 * HOUR, 2 * DAY_NS + 15 * HOUR))));
    assert_eq!(whole_doubts(&started(9 * HOUR - 1)), [(Cause::NotProved, 9 * HOUR - 1, 10 * HOUR)]);
    // The store begins where retention ends.
    let pruned = |kept_from| Facts { kept_from: Some(kept_from), ..started(0) };
    assert_eq!(whole_doubts(&pruned(9 * HOUR)), []);
    assert_eq!(whole_doubts(&pruned(8 * HOUR)), [(Cause::NotProved, 8 * HOUR, 10 * HOUR)]);
    // The first day is an import from before the first start.
    assert_eq!(whole_doubts(&started(DAY_NS)), [(Cause::LateStart, 10 * HOUR, 10 * HOUR)]);
}

#[test]
fn retention_excuses_the_late_start_of_an_import_only_if_it_has_taken_the_beginning() {
    let mut facts = Facts { kept_from: Some(DAY_NS), ..kept(ALL_MARKS, |hour| hour >= 10) };
    assert_eq!(whole_doubts(&facts), [(Cause::LateStart, 10 * HOUR, 10 * HOUR)]);
    facts.runs[0].base = None;
    let report = judge(facts.clone(), &Question::default());
    assert_eq!((report.state, report.proved_ns.map(|times| times.0)), (State::Complete, Some(10 * HOUR)));
    assert_eq!(state(&Facts { kept_from: None, ..facts }, None), State::Incomplete);
}

#[test]
fn a_late_start_can_have_lost_messages_from_the_start_of_the_asked_time() {
    let question = Question { times: Some((5 * HOUR, 12 * HOUR)), ..Question::default() };
    let facts = kept(ALL_MARKS, |hour| hour >= 10);
    assert_eq!(doubts(&facts, &question), [(Cause::LateStart, 5 * HOUR, 10 * HOUR)]);
}

#[test]
fn a_session_without_its_end_mark_is_incomplete_if_the_next_day_begins_again() {
    for rules in [ALL_MARKS, NO_SESSION_ID] {
        let facts = kept(rules, |hour| !(13..24).contains(&hour));
        assert_eq!(whole_doubts(&facts), [(Cause::EndMissing, 12 * HOUR, DAY_NS)], "{rules:?}");
    }
}

#[test]
fn numbers_that_begin_again_on_the_same_day_can_be_a_failover() {
    let day = Vec::from_iter(feed(0, NO_SESSION_ID).into_iter().filter(|packet| packet.day() == 0));
    let again = day.iter().map(|packet| Packet { at_ns: packet.at_ns + 5 * HOUR, ..*packet });
    let packets = Vec::from_iter(day.iter().copied().filter(|packet| packet.at_ns <= 12 * HOUR).chain(again));
    let report =
        judge(Facts::new(runs_of(0, &packets, NO_SESSION_ID, 13 * HOUR), Vec::new(), LATER_NS), &Question::default());
    assert_eq!(report.state, State::NotProved);
    let doubt = report.all_spans().find(|span| span.cause == Cause::NotProved).unwrap();
    assert_eq!((doubt.from_ns, doubt.to_ns), (12 * HOUR, 13 * HOUR));
    assert!(doubt.detail.starts_with("the sequence numbers restart"), "{doubt:?}");
}

#[test]
fn higher_numbers_of_another_session_are_a_late_start_and_no_gap() {
    let facts = kept(ALL_MARKS, |hour| hour <= 10 || hour >= 37);
    let report = judge(facts, &Question::default());
    let numbered = report.all_spans().filter(|span| span.cause.is_incomplete() && span.first.is_some());
    let numbered = Vec::from_iter(numbered.map(|span| (span.cause, span.first, span.last)));
    assert_eq!(numbered, [(Cause::LateStart, Some(1), Some(4))]);
}

#[test]
fn a_late_heartbeat_proves_nothing_of_a_run_that_has_only_its_reset() {
    let rules = Rules { first_number: 0, ..NO_SESSION_ID };
    let reset = Packet { number: 0, ..feed(0, rules)[1] };
    let with_heartbeat = |hours: i64| {
        let mut facts = Facts::new(runs_of(0, &[reset], rules, 0), Vec::new(), LATER_NS);
        facts.runs[0].heartbeats.push(Point { next: 1, at_ns: reset.at_ns + hours * HOUR });
        state(&facts, Some((10 * HOUR, 11 * HOUR)))
    };
    assert_eq!([20, 21].map(with_heartbeat), [State::Complete, State::Incomplete]);
}

#[test]
fn a_gap_at_an_edge_of_a_session_reaches_to_the_mark_beyond_it() {
    let mut facts = kept(ALL_MARKS, |hour| hour < 24 && hour != 9 && hour != 15);
    // A store knows only the times of the messages beside these gaps.
    facts.runs[0].spans[0].from_ns = 10 * HOUR;
    facts.runs[0].spans.last_mut().unwrap().to_ns = 14 * HOUR;
    let expected = [(Cause::LostOnAllSides, 8 * HOUR, 10 * HOUR), (Cause::LostOnAllSides, 14 * HOUR, 16 * HOUR)];
    assert_eq!(whole_doubts(&facts), expected);
    // The heartbeat shows that nothing was sent before it.
    assert_eq!(state(&facts, Some((HOUR, 7 * HOUR))), State::Complete);
}

#[test]
fn a_configuration_holds_until_the_next_start() {
    let mut facts = with_neighbour(kept(ALL_MARKS, |_| true), MINUTE);
    let first = (0, DAY_NS - HOUR);
    let periods = [(0, first), (1, first), (0, (DAY_NS, 3 * DAY_NS))];
    facts.capture_periods = periods.map(|(channel, times)| capture_period(channel, times, false)).into();
    assert_eq!(state(&facts, date(1)), State::Complete);
    facts.capture_periods.push(capture_period(1, (DAY_NS, 3 * DAY_NS), false));
    assert_eq!(state(&facts, date(1)), State::NotProved);
}

#[test]
fn a_question_with_one_open_end_must_touch_a_session() {
    let facts = kept(ALL_MARKS, |hour| hour < 24);
    let times = [(i64::MIN, 7 * HOUR), (17 * HOUR, i64::MAX), (HOUR, 7 * HOUR)];
    assert_eq!(times.map(|times| state(&facts, Some(times))), [State::NotProved, State::NotProved, State::Complete]);
}

#[test]
fn a_heartbeat_before_a_gap_shortens_its_time() {
    let mut facts = kept(ALL_MARKS, |hour| hour != 12);
    facts.runs[0].heartbeats.push(Point { next: 4, at_ns: 11 * HOUR + MINUTE });
    assert_eq!(whole_doubts(&facts), [(Cause::LostOnAllSides, 11 * HOUR + MINUTE, 13 * HOUR)]);
}

#[test]
fn without_a_session_id_no_message_continues_a_run_behind_its_end_mark() {
    for (rules, expected) in [(ALL_MARKS, State::Complete), (NO_SESSION_ID, State::Incomplete)] {
        let day = Vec::from_iter(feed(0, rules).into_iter().filter(|packet| packet.day() == 0));
        let mut facts = Facts::new(runs_of(0, &day, rules, 13 * HOUR), Vec::new(), LATER_NS);
        facts.runs[0].ends.push(Point { next: 5, at_ns: 12 * HOUR + 1 });
        assert_eq!(state(&facts, None), expected, "{rules:?}");
    }
}

#[test]
fn a_run_of_opening_heartbeats_joins_its_repaired_day_whichever_host_heard_them_first() {
    for rules in [ALL_MARKS, NO_SESSION_ID] {
        let with_own_heartbeats = |times: [i64; 2]| {
            let own = times.map(|at_ns| Packet { at_ns, ..feed(0, rules)[0] });
            let mut facts = kept(rules, |hour| hour < 24);
            facts.runs[0].key = facts.runs[0].key.replace("/r0", "/r1");
            facts.runs.extend(runs_of(0, &own, rules, 0));
            state(&facts, date(0).map(|(_, end_ns)| (8 * HOUR, end_ns)))
        };

        let last_ns = 9 * HOUR - MINUTE;
        assert_eq!(with_own_heartbeats([8 * HOUR - 1, last_ns]), State::Complete, "{rules:?}");
        assert_eq!(with_own_heartbeats([8 * HOUR + 1, last_ns]), State::Complete, "{rules:?}");
        // The first number cannot still be due among the messages, unless it belongs to another numbering.
        assert_ne!(with_own_heartbeats([8 * HOUR + 1, 12 * HOUR]), State::Complete, "{rules:?}");
    }
}

#[test]
fn a_killed_capture_is_no_cut_file() {
    let last_ns = 12 * HOUR;
    let mut facts = live(kept(ALL_MARKS, |hour| hour <= 12), None);
    facts.capture_periods[0].times.to_ns = last_ns - NANOS_PER_SECOND / 2;
    assert_eq!(state(&facts, Some((10 * HOUR, last_ns + NANOS_PER_SECOND / 2))), State::Incomplete);
}
