//! Judges one channel. Its verdict does not depend on that of another channel.

use super::boundary::Boundaries;
use super::calendar::{Calendar, OpenTimes};
use super::channels::Channel;
use super::facts::Question;
use super::time_set::TimeSet;
use super::timeline::Timeline;
use crate::store::coverage::report;
use crate::store::coverage::time_range::TimeRange;

/// What is the same for all channels.
pub(super) struct Context<'a> {
    pub question: &'a Question,
    pub timeline: &'a Timeline,
    pub open_times: OpenTimes,
    /// Retention has deleted these times, so they need no proof.
    pub pruned: &'a TimeSet,
    pub kept_from: Option<i64>,
    pub is_running: bool,
}

pub(super) struct ChannelVerdict {
    /// Its entry in the report, with its spans of the judged time.
    pub listed: report::Channel,
    /// The times in which the channel should have packets. They are not limited to the time of the question.
    pub expected: TimeSet,
    /// `None` for a quiet channel and for raw frames, which prove nothing.
    pub proof: Option<Proof>,
}

/// What the report must know of a channel's proof, beside its spans.
pub(super) struct Proof {
    /// The asked time, without the edges at which a file was cut.
    pub judged: TimeRange,
    /// The whole dates without a session that a question without times leaves out.
    pub skipped_dates: Vec<TimeRange>,
    /// For a question without a start: the proof begins here, in the middle of a session or behind the remains of pruned time.
    pub late_start_ns: Option<i64>,
    /// Some asked time is expected, and lies within the trading hours.
    pub is_due: bool,
}

pub(super) fn judge_channel(channel: Channel, context: &Context<'_>) -> ChannelVerdict {
    let Context { question, timeline, kept_from, is_running, .. } = *context;
    let asked = question.asked();
    let expected = timeline.expected(&channel).without(context.pruned);
    let is_quiet = channel.is_quiet_at(asked.to_ns) || question.quiet.iter().any(|name| channel.is_called(name));
    if is_quiet || !channel.can_prove() {
        return ChannelVerdict { listed: channel.into_report(asked, Vec::new()), expected, proof: None };
    }

    let calendar = Calendar::new(&channel, &context.open_times);
    let due = calendar.open.and(&expected);
    let captured = &timeline.captured;
    let mut boundaries =
        Boundaries { channel: &channel, calendar: &calendar, due: &due, captured, asked, kept_from, is_running };
    let mut spans = boundaries.judge(question.is_between_packets);
    spans.extend(channel.silences.iter().filter(|span| calendar.open.within(span.times()).overlaps(asked)).cloned());
    let proof = Proof {
        judged: boundaries.asked,
        skipped_dates: boundaries.skipped_dates(timeline.extent.to_ns),
        late_start_ns: late_start_ns(&channel, kept_from).filter(|_| !asked.has_start()),
        is_due: due.overlaps(asked.closed_by(timeline.extent)),
    };
    ChannelVerdict { listed: channel.into_report(proof.judged, spans), expected, proof: Some(proof) }
}

fn late_start_ns(channel: &Channel, kept_from: Option<i64>) -> Option<i64> {
    let first = channel.sessions.first()?;
    let first_ns = first.times.from_ns;
    let retention_ns = kept_from.filter(|&kept_from| !channel.capture_periods.is_empty() && first_ns < kept_from);
    retention_ns.or(first.is_late().then_some(first_ns))
}
