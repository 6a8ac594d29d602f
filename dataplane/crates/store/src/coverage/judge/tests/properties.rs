//! Holds the judge against the model, with random captures and questions.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use sluice_runtime::values::day::DAY_NS;

use super::model::{
    ALL_MARKS, CHANNELS_MAX, Capture, DAYS, HOUR, Live, MINUTE, Outage, Packet, Sent, feed, groups_of, judge,
};
use crate::cause::{Cause, State};
use crate::coverage::judge::{Question, Rules};
use crate::coverage::report::{Report, Span};

const HOURS: i64 = 24 * DAYS;

fn captures() -> impl Strategy<Value = Capture> {
    let rules = any::<(bool, bool)>();
    let rules =
        rules.prop_map(|(has_session_id, has_end_mark)| Rules { first_number: 1, has_session_id, has_end_mark });
    let outage = (prop::option::of(0..CHANNELS_MAX), 0..HOURS, prop_oneof![1..4_i64, 1..30_i64]);
    let outage = outage.prop_map(|(channel, first, count)| Outage { channel, hours: first..first + count });
    let live =
        (any::<bool>(), prop::option::weighted(0.4, 1..HOURS / 2), prop::option::weighted(0.4, HOURS / 2..HOURS));
    let live = live.prop_map(|(has_hours, kept_hour, present_hour)| Live {
        has_hours,
        kept_from_ns: kept_hour.map(|hour| hour * HOUR - 10 * MINUTE),
        now_ns: present_hour.map(|hour| hour * HOUR + 10 * MINUTE),
    });
    (rules, 1..=CHANNELS_MAX, prop::collection::vec(outage, 0..3), 0..HOURS, prop::option::weighted(0.7, live))
        .prop_map(|(rules, channels, outages, split_hour, live)| Capture {
            rules,
            channels,
            outages,
            split_ns: split_hour * HOUR,
            live,
        })
}

/// Random ranges of time. A start or an end is the time of a packet, differs from it by 1 ns, or lies between two packets.
fn times() -> impl Strategy<Value = (i64, i64)> {
    let offset = || prop::sample::select(vec![15 * MINUTE, 45 * MINUTE, 0, -1, 1, MINUTE]);
    (0..HOURS, offset(), prop_oneof![1..7_i64, 1..40_i64], offset())
        .prop_map(|(hour, from_ns, hours, to_ns)| (hour * HOUR + from_ns, (hour + hours) * HOUR + to_ns))
}

/// With both ends, with one open end, or without times.
fn questions() -> impl Strategy<Value = Question> {
    let times = prop_oneof![
        3 => times().prop_map(Some),
        1 => times().prop_map(|(from_ns, _)| Some((from_ns, i64::MAX))),
        1 => times().prop_map(|(_, to_ns)| Some((i64::MIN, to_ns))),
        1 => Just(None),
    ];
    (times, prop::bool::weighted(0.25)).prop_map(|(times, is_between_packets)| Question {
        times,
        begins_with_data: is_between_packets,
        ends_with_data: is_between_packets,
        ..Question::default()
    })
}

fn report_of(capture: &Capture, question: &Question) -> Report {
    judge(capture.facts(question), question)
}

fn asked(question: &Question) -> (i64, i64) {
    question.times.unwrap_or((i64::MIN, i64::MAX))
}

fn contains((from_ns, to_ns): (i64, i64), packet: &Packet) -> bool {
    (from_ns..=to_ns).contains(&packet.at_ns)
}

fn spans_of(report: &Report, channel: usize) -> Vec<&Span> {
    let own = report.channels.iter().filter(|each| each.groups == groups_of(channel));
    own.flat_map(|each| &each.spans).collect()
}

/// Whether the question asks for a lost message, by the rules that the manual gives to users.
fn is_asked_for(capture: &Capture, question: &Question, channel: usize, lost: &Packet) -> bool {
    let stored = capture.stored(channel);
    let (from_ns, to_ns) = asked(question);
    let has_earlier = stored.iter().any(|packet| packet.at_ns < lost.at_ns);
    let has_later = stored.iter().any(|packet| packet.at_ns > lost.at_ns);
    let touches_session = stored.iter().any(|packet| packet.day() == lost.day());
    // Files have no configuration, so a channel is expected only from the date of its first packet.
    let is_expected = capture.live.is_some() || stored.iter().any(|packet| packet.day() <= lost.day());
    // Without a beginning, a live store begins at its first packet. The report then names that time.
    let is_after_start = has_earlier || (!question.begins_with_data && (from_ns != i64::MIN || capture.live.is_none()));
    // Without an end, only an end mark shows that something is missing behind the last packet. A running store still waits for it.
    let needs_end_mark = capture.rules.has_end_mark && capture.now_ns().is_none();
    let is_before_end = has_later || (!question.ends_with_data && (to_ns != i64::MAX || needs_end_mark));
    let has_both_ends = from_ns != i64::MIN && to_ns != i64::MAX;
    contains((from_ns, to_ns), lost)
        && is_expected
        && is_after_start
        && is_before_end
        && (has_both_ends || touches_session)
}

/// The times of a channel's last packet before a time and its first packet behind it, if both are of one session.
fn packets_around(stored: &[Packet], (from_ns, to_ns): (i64, i64)) -> Option<(i64, i64)> {
    let before = stored.iter().rfind(|packet| packet.at_ns < from_ns)?;
    let after = stored.iter().find(|packet| packet.at_ns > to_ns)?;
    (before.day() == after.day()).then_some((before.at_ns, after.at_ns))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_500, rng_seed: RngSeed::Fixed(58), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_time_with_a_lost_message_is_complete(capture in captures(), question in questions()) {
        let report = report_of(&capture, &question);
        let proved = report.proved_ns.unwrap_or(asked(&question));
        for channel in 0..capture.channels {
            for lost in capture.lost(channel).iter().filter(|lost| contains(proved, lost)) {
                prop_assert!(!report.complete || !is_asked_for(&capture, &question, channel, lost), "{lost:?} {report:?}");
            }
        }
    }

    #[test]
    fn a_report_has_each_stored_message_of_its_time_and_the_time_of_each_lost_one(capture in captures(), times in times()) {
        let question = Question { times: Some(times), ..Question::default() };
        let report = report_of(&capture, &question);
        for channel in 0..capture.channels {
            let spans = spans_of(&report, channel);
            let messages = capture.stored(channel).into_iter().filter(|packet| packet.kind == Sent::Message);
            let expected: Vec<i64> = messages.filter(|packet| contains(times, packet)).map(|packet| packet.at_ns).collect();
            let listed: Vec<i64> = spans.iter().filter(|span| span.cause == Cause::Complete).map(|span| span.from_ns).collect();
            prop_assert_eq!(listed, expected);
            // The report proves a shorter time if a file was cut at an edge.
            let judged = report.proved_ns.unwrap_or(times);
            for lost in capture.lost(channel).iter().filter(|lost| is_asked_for(&capture, &question, channel, lost)) {
                let mut doubts = spans.iter().copied().chain(&report.spans).filter(|span| span.cause.state() != State::Complete);
                let is_named = doubts.any(|span| contains((span.from_ns, span.to_ns), lost));
                prop_assert!(is_named || !contains(judged, lost), "{lost:?} {report:?}");
            }
        }
    }

    #[test]
    fn between_packets_of_one_session_the_numbers_decide(
        capture in captures(),
        (hour, hours, offset_ns) in (8..16_i64, 0..6_i64, prop::sample::select(vec![0, 1, 2 * MINUTE + 1, 15 * MINUTE])),
        (day, is_between_packets) in (0..DAYS, any::<bool>()),
    ) {
        let from_ns = day * DAY_NS + hour * HOUR + offset_ns;
        let times = (from_ns, day * DAY_NS + (hour + 1 + hours) * HOUR - 1);
        let report = report_of(&capture, &Question { times: Some(times), begins_with_data: is_between_packets, ends_with_data: is_between_packets, ..Question::default() });
        let mut is_proved = true;
        for channel in 0..capture.channels {
            let loses = |times| capture.lost(channel).iter().any(|lost| contains(times, lost));
            let around = packets_around(&capture.stored(channel), times);
            is_proved &= around.is_some_and(|around| !loses(around));
            if around.is_some() && loses(times) {
                prop_assert_eq!(report.state, State::Incomplete, "{:?}", report);
            }
        }
        prop_assert!(!is_proved || report.complete, "{report:?}");
    }

    #[test]
    fn a_capture_without_an_outage_is_complete_from_its_start_to_its_end(
        capture in captures(),
        (hour, day) in (9..15_i64, 0..DAYS),
    ) {
        let capture = Capture { outages: Vec::new(), rules: ALL_MARKS, ..capture };
        let at_ns = day * DAY_NS + hour * HOUR + 30 * MINUTE;
        let whole = report_of(&capture, &Question::default());
        prop_assert!(whole.complete, "{whole:?}");
        if (0..capture.channels).all(|channel| packets_around(&capture.stored(channel), (at_ns, at_ns)).is_some()) {
            // Without hours, only a whole session proves its night. Retention and the present time can cut a session.
            let proves_nights = capture.live.is_none_or(|live| live.has_hours || live.kept_from_ns.or(live.now_ns).is_none());
            for times in [(i64::MIN, at_ns), (at_ns, i64::MAX)].into_iter().filter(|_| proves_nights) {
                let report = report_of(&capture, &Question { times: Some(times), ..Question::default() });
                prop_assert!(report.complete, "{times:?} {report:?}");
            }
        }
    }

    #[test]
    fn pruned_time_and_the_future_are_never_complete(capture in captures(), times in times()) {
        let report = report_of(&capture, &Question { times: Some(times), ..Question::default() });
        if capture.kept_from_ns().is_some_and(|kept_from_ns| times.0 < kept_from_ns) {
            prop_assert_eq!(report.state, State::Incomplete);
        }
        if let Some(now_ns) = capture.now_ns() {
            let has_future = feed(0, capture.rules).iter().any(|packet| {
                packet.kind == Sent::Message && packet.at_ns > now_ns && contains(times, packet)
            });
            prop_assert!(!(has_future && report.complete), "{report:?}");
            // A running capture can still get the messages of a future time, so that time must not be incomplete.
            let is_clean = capture.outages.is_empty() && times.0 > now_ns;
            prop_assert!(!is_clean || report.state != State::Incomplete, "{report:?}");
        }
    }

    #[test]
    fn leaving_out_other_channels_changes_nothing_of_a_channel(capture in captures(), question in questions()) {
        let all = report_of(&capture, &question);
        let mut worst = State::Complete;
        for channel in (0..capture.channels).filter(|&channel| !spans_of(&all, channel).is_empty()) {
            let without = (0..capture.channels).filter(|&other| other != channel).map(groups_of).collect();
            let alone = report_of(&capture, &Question { without, ..question.clone() });
            prop_assert_eq!(spans_of(&alone, channel), spans_of(&all, channel));
            prop_assert!(alone.channels.iter().all(|each| each.groups == groups_of(channel)));
            worst = spans_of(&alone, channel).iter().map(|span| span.cause.state()).fold(worst, State::max);
        }
        prop_assert!(all.state >= worst);
    }

    #[test]
    fn a_silence_is_listed_but_only_numbers_decide_about_a_time(capture in captures(), times in times()) {
        let question = Question { times: Some(times), ..Question::default() };
        let report = report_of(&capture, &question);
        let mut unaware = capture.facts(&question);
        unaware.silences.clear();
        prop_assert_eq!(report.state, judge(unaware, &question).state);
        for channel in (0..capture.channels).filter(|_| capture.live.is_some_and(|live| !live.has_hours)) {
            let mut expected = capture.silences(channel);
            expected.retain(|silence| silence.0 < times.1 && times.0 < silence.1);
            let silent = spans_of(&report, channel).into_iter().filter(|span| span.cause == Cause::Silent);
            prop_assert_eq!(Vec::from_iter(silent.map(|span| (span.from_ns, span.to_ns))), expected);
        }
    }
}
