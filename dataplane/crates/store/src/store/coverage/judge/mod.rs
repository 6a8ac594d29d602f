//! The one rule for "Complete", for captures and stores. It reads no file and no clock.
//!
//! A channel's time is proved between two of its packets if no number is missing between them. That sluice was listening
//! proves nothing. So the work is at the [boundaries](boundary): before, between and behind the sessions of a channel.
//!
//! [`judge`] sorts the facts into [`channels`], judges each one in [`channel_verdict`], and joins the results in [`overall_verdict`].

mod boundary;
mod calendar;
mod channel_verdict;
mod channels;
mod facts;
mod overall_verdict;
mod session;
#[cfg(test)]
mod tests;
mod time_set;
mod timeline;

use self::calendar::OpenTimes;
use self::channel_verdict::{ChannelVerdict, Context, judge_channel};
use self::channels::Channel;
pub(crate) use self::channels::addresses;
pub(crate) use self::facts::{CapturePeriod, ChannelConfig};
pub use self::facts::{Facts, Question, Rules, Run};
use self::time_set::TimeSet;
use self::timeline::Timeline;
use super::report::{Cause, Report, Span};
use super::time_range::TimeRange;
use crate::units::counted;
use crate::values::day::{DAY_NS, Day};

/// Answers a question about a capture or a store.
pub fn judge(facts: Facts, question: &Question) -> Report {
    let Facts { runs, capture_periods, silences, hours, mut spans, kept_from, is_running, has_open_end } = facts;
    let asked = question.asked();
    let mut channels = channels::collect(runs, capture_periods, silences);
    let timeline = Timeline::of(&channels, is_running);
    let mut warnings = unknown_names(&channels, question);
    channels.retain(|channel| !question.without.iter().any(|name| channel.is_called(name)));

    spans.retain(|span| span.times().touches(asked));
    let pruned = TimeSet::of(spans.iter().filter(|span| span.cause == Cause::Pruned).map(Span::times));
    let open_times = OpenTimes::new(&hours, timeline.extent.hull(asked.closed_by(timeline.extent)));
    let context = Context { question, timeline: &timeline, open_times, pruned: &pruned, kept_from, is_running };
    let verdicts = Vec::from_iter(channels.into_iter().map(|channel| judge_channel(channel, &context)));

    if verdicts.is_empty() && !question.without.is_empty() {
        warnings.push("--without leaves out all channels".into());
    } else {
        spans.extend(without_capture(&verdicts, &context));
    }
    for span in &mut spans {
        let closed = span.times().closed_by(timeline.extent);
        span.from_ns = closed.from_ns;
        span.to_ns = closed.to_ns;
    }
    spans.sort_by_key(Span::times);
    warnings.extend(skipped_text(&verdicts));
    overall_verdict::join(verdicts, Report { spans, warnings, ..Report::default() }, asked, has_open_end)
}

/// The warnings about the names in a question that no channel has.
fn unknown_names(channels: &[Channel], question: &Question) -> Vec<String> {
    let names = question.without.iter().chain(&question.quiet);
    let unknown = names.filter(|name| !channels.iter().any(|channel| channel.is_called(name)));
    unknown.map(|name| format!("no channel has the name or the group {name}")).collect()
}

/// The spans of the asked time in which no channel is expected, because nothing has captured it.
fn without_capture(verdicts: &[ChannelVerdict], context: &Context<'_>) -> Vec<Span> {
    let expected = verdicts.iter().flat_map(|verdict| verdict.expected.ranges());
    let explained = TimeSet::of(expected.chain(context.pruned.ranges()).copied());
    let unknown = context.timeline.needing_capture(context.question).without(&explained);
    let span = |&times: &TimeRange| Span::during(Cause::NotRunning, times.into(), boundary::NO_CAPTURE.into());
    unknown.ranges().iter().map(span).collect()
}

/// The warning about the dates that a question without times leaves out.
fn skipped_text(verdicts: &[ChannelVerdict]) -> Option<String> {
    let skipped = verdicts.iter().flat_map(|verdict| {
        let dates = verdict.proof.iter().flat_map(|proof| &proof.skipped_dates);
        dates.map(|&dates| (dates, &verdict.listed.channel))
    });
    let (earliest, channel) = skipped.clone().min()?;
    let first = Day::at(earliest.from_ns, 0);
    let dates = TimeSet::of(skipped.map(|(dates, _)| dates));
    let more = match dates.length_ns() / DAY_NS {
        ..=1 => String::new(),
        count => format!(", and channels have none on {}", counted(count as u64 - 1, "later date")),
    };
    Some(format!("channel {channel} has no session on {first}{more}: judge a trading day with --time DATE"))
}
