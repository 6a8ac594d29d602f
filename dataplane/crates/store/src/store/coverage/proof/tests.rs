//! Holds the judge against a model that knows each packet that the feed has sent.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::wire::framing::marks::{Marks, Point};

const HOUR: i64 = DAY_NS / 24;
const DAYS: i64 = 3;
const GROUPS: &str = "A=239.1.1.1:1";

#[derive(Clone, Copy, PartialEq, Debug)]
enum Sent {
    Message,
    Heartbeat,
    End,
}

#[derive(Clone, Copy, Debug)]
struct Packet {
    kind: Sent,
    number: u64,
    at_ns: i64,
}

/// One session a day, with a packet in each hour: a heartbeat at 8, messages from 9 to 15, and the last packet at 16.
fn feed(rules: Rules) -> Vec<Packet> {
    let packet = |day: i64, hour: i64| {
        let kind = match hour {
            9..=15 => Sent::Message,
            16 if rules.has_end_mark => Sent::End,
            _ => Sent::Heartbeat,
        };
        Packet { kind, number: (hour - 8).max(1) as u64, at_ns: day * DAY_NS + hour * HOUR }
    };
    (0..DAYS).flat_map(|day| (8..=16).map(move |hour| packet(day, hour))).collect()
}

/// What a writer keeps of some packets of one session.
fn run_of(packets: &[Packet], rules: Rules, nth: usize) -> Run {
    let day = packets[0].at_ns / DAY_NS;
    let key = if rules.has_session_id { format!("own/{day}/r{nth}") } else { format!("own/r{nth}") };
    let mut spans = Vec::new();
    let mut marks = Marks::default();
    let mut reached = Point { next: packets[0].number, at_ns: packets[0].at_ns };
    for &Packet { kind, number, at_ns } in packets {
        let span =
            |cause, from_ns, numbers| Span::during(cause, (from_ns, at_ns), String::new()).with_numbers(&key, numbers);
        if number > reached.next {
            spans.push(span(Cause::LostOnAllSides, reached.at_ns, (reached.next, number - 1)));
        }
        reached = Point { next: number + u64::from(kind == Sent::Message), at_ns };
        match kind {
            Sent::Message => spans.push(span(Cause::Complete, at_ns, (number, number))),
            Sent::Heartbeat => marks.note_heartbeat(reached),
            Sent::End => marks.note_end(reached),
        }
    }
    Run {
        key,
        groups: vec![(0, GROUPS.into())],
        rules: Some(rules),
        base: Some(packets[0].number),
        spans,
        heartbeats: marks.first_heartbeat.into_iter().chain(marks.last_heartbeat).collect(),
        ends: Vec::from_iter(marks.end),
    }
}

/// An import that begins another run at `split_ns`.
fn imported(packets: &[Packet], rules: Rules, split_ns: i64) -> Facts {
    let piece = |packet: &Packet| (packet.at_ns / DAY_NS, packet.at_ns < split_ns);
    let runs = packets.chunk_by(|a, b| piece(a) == piece(b)).enumerate();
    Facts { runs: runs.map(|(nth, packets)| run_of(packets, rules, nth)).collect(), ..Facts::default() }
}

/// A capture that has run on all days.
fn live(mut facts: Facts, open: Option<&str>) -> Facts {
    let hours = open.map(|open| serde_json::json!({ "zone": "UTC", "open": [open] }).to_string());
    facts.hours.extend(hours.map(|hours| (1, serde_json::from_str(&hours).unwrap())));
    let terms = Some(Terms { hours_id: open.is_some().into(), timeout_ns: HOUR, is_quiet: false });
    facts.watches.push(Watch { groups: GROUPS.into(), times: (0, DAYS * DAY_NS - 1), last_packet_ns: 0, terms });
    facts
}

fn state(facts: &Facts, times: Option<Times>) -> State {
    judge(facts.clone(), &Question { times, ..Question::default() }).state
}

fn date(day: i64) -> Option<Times> {
    Some((day * DAY_NS, (day + 1) * DAY_NS - 1))
}

const ALL_MARKS: Rules = Rules { first_number: 1, has_session_id: true, has_end_mark: true };

fn kept(rules: Rules, keeps_hour: impl Fn(i64) -> bool) -> Facts {
    imported(&Vec::from_iter(feed(rules).into_iter().filter(|packet| keeps_hour(packet.at_ns / HOUR))), rules, 0)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, rng_seed: RngSeed::Fixed(58), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_time_with_a_lost_message_fails_and_one_between_packets_without_a_loss_passes(
        (has_session_id, has_end_mark, is_live, has_hours) in any::<(bool, bool, bool, bool)>(),
        outages in prop::collection::vec((0..24 * DAYS, prop_oneof![1..4_i64, 1..30_i64]), 0..3),
        (from_hour, hours, split_hour) in (0..24 * DAYS, prop_oneof![1..7_i64, 1..40_i64], 0..24 * DAYS),
    ) {
        let rules = Rules { first_number: 1, has_session_id, has_end_mark };
        let is_lost = |packet: &Packet| outages.iter().any(|&(from, hours)| (from..from + hours).contains(&(packet.at_ns / HOUR)));
        let (mut lost, received): (Vec<_>, Vec<_>) = feed(rules).into_iter().partition(is_lost);
        lost.retain(|packet| packet.kind == Sent::Message);
        let mut facts = imported(&received, rules, split_hour * HOUR);
        if is_live {
            facts = live(facts, has_hours.then_some("Mon-Sun 08:30-15:30"));
        }
        let loses = |(from, to): Times| lost.iter().any(|packet| (from..=to).contains(&packet.at_ns));
        let from = from_hour * HOUR + HOUR / 4;
        let asked = (from, from + hours * HOUR);
        let answer = state(&facts, Some(asked));
        prop_assert!(!loses(asked) || answer != State::Complete);
        let before = received.iter().rfind(|packet| packet.at_ns <= asked.0);
        let after = received.iter().find(|packet| packet.at_ns >= asked.1);
        if let Some((before, after)) = before.zip(after).filter(|(a, b)| a.at_ns / DAY_NS == b.at_ns / DAY_NS) {
            if !loses((before.at_ns, after.at_ns)) {
                prop_assert_eq!(answer, State::Complete);
            } else if loses(asked) {
                prop_assert_eq!(answer, State::Incomplete);
            }
        }
        let touched = received.iter().any(|packet| loses(dates_of((packet.at_ns, packet.at_ns))));
        prop_assert!(!touched || state(&facts, None) != State::Complete);
        prop_assert!(!(outages.is_empty() && has_end_mark) || state(&facts, None) == State::Complete);
    }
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
            [State::Complete, State::NotProved, State::NotProved]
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
        facts.watches[0].times.1 = hour * HOUR;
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
        facts.silences.push((GROUPS.into(), Span::during(Cause::Silent, times, String::new())));
        assert_eq!(state(&facts, None), expected, "day {day}");
    }
}

#[test]
fn a_repaired_morning_or_evening_in_pruned_time_is_not_the_beginning_of_a_live_store() {
    for repaired in [8..11, 14..17] {
        let mut facts = live(kept(ALL_MARKS, |hour| repaired.contains(&hour) || hour >= 36), None);
        facts.kept_from = Some(35 * HOUR);
        facts.watches[0].times.0 = 35 * HOUR;
        facts.runs[1].base = None;
        let report = judge(facts, &Question::default());
        assert!(report.complete && report.proved_ns.is_some_and(|times| times.0 == 35 * HOUR), "{report:?}");
    }
}
