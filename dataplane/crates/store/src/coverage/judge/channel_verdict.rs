//! Judges one channel. Its verdict does not depend on that of another channel.

use super::Case;
use super::boundary::Boundaries;
use super::channels::Channel;
use super::day_end::DayEnds;
use super::facts::Question;
use super::time_set::TimeSet;
use super::timeline::Timeline;
use super::trading_day::{Basis, ChannelDay, Numbering};
use crate::coverage::report::{self, Span};
use crate::coverage::time_range::TimeRange;

/// What is the same for all channels.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub question: &'a Question,
    pub timeline: &'a Timeline,
    /// For a trading day, each channel has its own part of this time.
    pub asked: TimeRange,
    /// Retention has deleted these times, so they need no proof.
    pub pruned: &'a TimeSet,
    pub kept_from: Option<i64>,
    pub is_running: bool,
    pub now_ns: i64,
}

pub(super) struct ChannelVerdict {
    /// Its entry in the report, with its spans of the judged time.
    pub listed: report::Channel,
    /// The times in which the channel should have packets. They are not limited to the time of the question.
    pub expected: TimeSet,
    /// Some of them are asked.
    pub is_expected: bool,
    /// The asked times in which its feed is open.
    pub open: TimeSet,
    /// `None` for a quiet channel and for raw frames, which prove nothing.
    pub proof: Option<Proof>,
}

/// What the report must know of a channel's proof, beside its spans.
pub(super) struct Proof {
    /// If a file was cut at an edge of the asked time: the asked time without these edges.
    pub cut: Option<TimeRange>,
    /// The whole dates without a session that a question without times leaves out.
    pub skipped_dates: Vec<TimeRange>,
    /// For a question without a start: the proof begins here, in the middle of a session or behind the remains of pruned time.
    pub late_start_ns: Option<i64>,
    /// Some asked time is expected, and lies within the trading hours.
    pub is_due: bool,
}

pub(super) fn judge_channel(mut case: Case, context: &Context<'_>) -> ChannelVerdict {
    let asked = case.day.as_ref().map_or(context.asked, |day| day.times);
    let open = case.day.as_ref().map_or_else(|| case.calendar.open.within(asked), ChannelDay::open);
    // Imports know nothing of a date without data. They need no data for closed time, but all of a day that they touch.
    let is_closed = open.is_empty() && !case.day.as_ref().is_some_and(ChannelDay::needs_hours);
    if !case.channel.is_live() && (is_closed || (case.day.is_some() && !case.expected.and(&open).is_empty())) {
        case.expected = TimeSet::one(asked);
    }
    case.expected = case.expected.without(context.pruned);

    if case.day.is_some() {
        forget_beginnings_of_test_data(&mut case);
    }

    let (proof, spans) = case.needs_proof.then(|| prove(&case, asked, context)).unzip();
    let Case { channel, expected, day, .. } = case;
    let judged = proof.as_ref().and_then(|proof| proof.cut).or(day.as_ref().map_or(Some(asked), ChannelDay::judged));
    let listed = channel.into_report(judged, spans.unwrap_or_default());
    let listed = report::Channel { day: day.as_ref().map(ChannelDay::report), ..listed };
    ChannelVerdict { listed, is_expected: expected.overlaps(asked), expected, open, proof }
}

/// After a restart, the arbiter records the numbers before the first packet as a gap. But test data needs no first number.
fn forget_beginnings_of_test_data(Case { channel, calendar, .. }: &mut Case) {
    let numberings = Numbering::all_of(channel).into_iter().filter(|own| own.is_test_data(calendar));
    let beginnings = Vec::from_iter(numberings.map(|own| own.times.from_ns));
    for session in channel.sessions.iter_mut().filter(|session| session.begins_with_gap) {
        if beginnings.binary_search(&session.times.from_ns).is_ok() {
            session.spans.remove(0);
        }
    }
}

/// The proof of a channel, with the spans of the asked times that lack one.
fn prove(case: &Case, asked: TimeRange, context: &Context<'_>) -> (Proof, Vec<Span>) {
    let Context { question, timeline, kept_from, is_running, .. } = *context;
    let Case { channel, calendar, expected, day, .. } = case;
    let numberings = Numbering::all_of(channel);
    let ends = open_ends(case, &numberings, context);
    let due = calendar.open.and(expected);
    let in_closed_time = numberings.iter().filter(|own| own.is_test_data(calendar)).map(|own| own.times);
    let test_runs = day.as_ref().map(|_| TimeSet::of(in_closed_time));
    let mut boundaries = Boundaries {
        channel,
        calendar,
        due: &due,
        captured: &timeline.captured,
        asked,
        first_packet_ns: timeline.first_packet_ns,
        kept_from,
        is_running,
        open_ends: &TimeSet::of(ends.iter().map(Span::times)),
        test_runs: test_runs.as_ref(),
    };
    // Without hours, the edges of a day are its own packets.
    if !question.is_between_packets() && day.as_ref().is_none_or(|day| matches!(day.basis, Basis::Hours(_))) {
        boundaries.allow_cuts();
    }
    let judged = boundaries.asked;
    let mut spans = Vec::new();
    if day.as_ref().is_none_or(|day| day.records().is_some()) {
        spans = boundaries.judge(question);
        spans
            .extend(channel.silences.iter().filter(|span| calendar.open.within(span.times()).overlaps(asked)).cloned());
    }
    spans.extend(case.last_close_ns.into_iter().flat_map(|close_ns| boundaries.after_capture(close_ns)));
    spans.extend(ends.into_iter().filter(|span| day.is_some() || TimeSet::one(span.times()).overlaps(judged)));
    let proof = Proof {
        cut: (judged != asked).then_some(judged),
        skipped_dates: boundaries.skipped_dates(timeline.extent.to_ns),
        late_start_ns: late_start_ns(channel, kept_from).filter(|_| !asked.has_start()),
        is_due: due.overlaps(asked.closed_by(timeline.extent)),
    };
    (proof, spans)
}

/// The spans of the days that lack their end. For an open end of the question, the boundaries have their own rules.
fn open_ends(case: &Case, numberings: &[Numbering<'_>], context: &Context<'_>) -> Vec<Span> {
    let Context { question, timeline, asked, now_ns, .. } = *context;
    let Case { channel, calendar, expected, .. } = case;
    let ends =
        DayEnds { channel, numberings, calendar, expected, expects_end_marks: timeline.expects_end_marks, now_ns };
    match &case.day {
        Some(day) => ends.of_day(day).into_iter().chain(ends.without_restart(day)).collect(),
        None if asked == TimeRange::ALWAYS => Vec::new(),
        None if asked.has_end() && !question.ends_with_data => ends.of_time(asked),
        None => {
            let newest_ns = numberings.last().map_or(i64::MIN, |newest| newest.times.from_ns);
            let mut spans = ends.of_time(TimeRange::new(asked.from_ns, asked.to_ns.min(newest_ns)));
            spans.retain(|span| span.from_ns < newest_ns);
            spans
        }
    }
}

fn late_start_ns(channel: &Channel, kept_from: Option<i64>) -> Option<i64> {
    let first = channel.sessions.first()?;
    let first_ns = first.times.from_ns;
    let retention_ns = kept_from.filter(|&kept_from| channel.is_live() && first_ns < kept_from);
    retention_ns.or(first.is_late().then_some(first_ns))
}
