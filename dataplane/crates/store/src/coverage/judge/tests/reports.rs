//! Which channels a report has, and what it says beside its state.

use sluice_runtime::values::day::DAY_NS;

use super::cases::{date, kept, live, state};
use super::model::{ALL_MARKS, DAYS, HOUR, MINUTE, capture_period, feed, groups_of, judge, runs_of};
use crate::cause::{Cause, State};
use crate::coverage::judge::{Facts, Question};
use crate::coverage::report::{Report, Span};

const OPEN: Option<&str> = Some("Mon-Sun 07:00-17:00");

fn report(facts: &Facts, times: Option<(i64, i64)>) -> Report {
    judge(facts.clone(), &Question { times, ..Question::default() })
}

/// Adds the packets of a second channel, from an hour on.
fn with_second_channel(mut facts: Facts, first_hour: i64) -> Facts {
    let packets = Vec::from_iter(feed(1, ALL_MARKS).into_iter().filter(|packet| packet.at_ns >= first_hour * HOUR));
    facts.runs.extend(runs_of(1, &packets, ALL_MARKS, 0));
    facts
}

#[test]
fn a_channel_stays_one_if_it_gains_a_side_or_moves_to_other_groups() {
    let both = format!("{} B=239.2.2.2:1", groups_of(0));
    let mut widened = kept(ALL_MARKS, |_| true);
    widened.runs[1].groups = vec![(0, both.clone())];
    let mut moved = kept(ALL_MARKS, |_| true);
    moved.runs[1].groups.push((DAY_NS, groups_of(5)));
    moved.runs[2].groups = vec![(2 * DAY_NS, groups_of(5))];
    for (facts, groups) in [(&widened, both), (&moved, groups_of(5))] {
        let report = report(facts, Some((0, DAYS * DAY_NS - 1)));
        assert!(report.complete, "{report:?}");
        assert_eq!(Vec::from_iter(report.channels.iter().map(|channel| &channel.groups)), [&groups]);
    }
    let without = vec!["239.2.2.2:1".to_owned()];
    assert_eq!(judge(widened, &Question { without, ..Question::default() }).channels, []);
}

#[test]
fn an_imported_channel_is_expected_from_its_first_date_on() {
    let facts = with_second_channel(kept(ALL_MARKS, |_| true), 24);
    let reports = [0, 1].map(|day| report(&facts, date(day)));
    assert_eq!(
        reports.map(|report| (report.state, report.channels.len())),
        [(State::Complete, 1), (State::Complete, 2)]
    );
}

#[test]
fn a_configured_channel_without_a_packet_is_not_proved() {
    let mut facts = live(kept(ALL_MARKS, |_| true), None);
    facts.capture_periods.push(capture_period(1, (0, DAYS * DAY_NS - 1), false));
    assert_eq!([None, date(1)].map(|times| state(&facts, times)), [State::NotProved; 2]);
}

#[test]
fn only_pruned_time_needs_no_proof() {
    for (cause, expected) in
        [(Cause::Pruned, vec![Cause::Pruned]), (Cause::Damaged, vec![Cause::Damaged, Cause::NotProved])]
    {
        let mut facts = live(kept(ALL_MARKS, |hour| hour >= 24), None);
        facts.spans.push(Span::during(cause, (0, DAY_NS), String::new()));
        assert_eq!(Vec::from_iter(report(&facts, date(0)).all_spans().map(|span| span.cause)), expected);
    }
}

#[test]
fn a_warning_names_each_flag_that_has_no_effect_or_leaves_nothing() {
    let facts = with_second_channel(kept(ALL_MARKS, |_| true), 0);
    let warnings = |without: &[String], quiet: &[String]| {
        judge(facts.clone(), &Question { without: without.into(), quiet: quiet.into(), ..Question::default() }).warnings
    };
    let both = [groups_of(0), groups_of(1)];
    assert_eq!(warnings(&both[..1], &[]), Vec::<String>::new());
    assert_eq!(warnings(&["other".into()], &[]), ["no channel has the name or the group other"]);
    assert_eq!(warnings(&both, &[]), ["--without leaves out all channels"]);
    assert_eq!(warnings(&[], &both), ["no channel can prove this time: raw frames and quiet channels prove nothing"]);
}

#[test]
fn a_warning_names_the_first_date_without_a_session_unless_hours_judge_it() {
    let mut facts = with_second_channel(kept(ALL_MARKS, |hour| hour < 24), 0);
    facts.runs.remove(3);
    facts.runs.extend(runs_of(2, &feed(2, ALL_MARKS), ALL_MARKS, 0));
    let expected = "channel own/c0/0 has no session on 1970-01-02, and channels have none on 1 later date: \
        check a trading day with --day DATE";
    assert_eq!(report(&facts, None).warnings, [expected]);
    assert_eq!(report(&live(kept(ALL_MARKS, |hour| hour / 24 != 1), OPEN), None).warnings, Vec::<String>::new());
}

#[test]
fn a_time_is_closed_only_if_no_channel_is_due_and_none_has_a_message() {
    let night = Some((18 * HOUR, 20 * HOUR));
    let mut facts = live(kept(ALL_MARKS, |_| true), OPEN);
    assert!(report(&facts, night).is_closed);
    assert!(!report(&facts, Some((7 * HOUR, 8 * HOUR))).is_closed);
    assert!(
        !report(&live(kept(ALL_MARKS, |_| true), Some("Mon-Sun 07:00-10:00")), Some((11 * HOUR, 12 * HOUR))).is_closed
    );
    // A channel without hours is always due.
    facts = with_second_channel(facts, 0);
    facts.capture_periods.push(capture_period(1, (0, DAYS * DAY_NS - 1), false));
    let report = report(&facts, night);
    assert!(report.complete && !report.is_closed, "{report:?}");
}

#[test]
fn the_end_is_proved_if_the_state_is_certain_and_no_record_can_follow() {
    let end_proved = |lost_hour, has_open_end| {
        report(&Facts { has_open_end, ..kept(ALL_MARKS, |hour| hour != lost_hour) }, None).end_proved
    };
    // Nothing is sent in hour 0.
    assert_eq!([false, true].map(|has_open_end| end_proved(0, has_open_end)), [true, false]);
    assert_eq!([false, true].map(|has_open_end| end_proved(12, has_open_end)), [true, false]);
    assert!(!report(&live(kept(ALL_MARKS, |hour| hour <= 12), None), date(1)).end_proved);
}

#[test]
fn the_proof_of_a_store_that_starts_late_begins_when_each_channel_has_a_packet() {
    let mut facts = with_second_channel(kept(ALL_MARKS, |hour| hour >= 10), 10);
    let times = (10 * HOUR, DAYS * DAY_NS);
    facts.capture_periods = [0, 1].map(|channel| capture_period(channel, times, false)).into();
    assert_eq!(report(&facts, None).proved_ns, Some((10 * HOUR + MINUTE, 2 * DAY_NS + 15 * HOUR + MINUTE)));
}
