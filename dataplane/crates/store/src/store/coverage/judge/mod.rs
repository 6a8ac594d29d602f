//! The one rule for "Complete", for captures and stores. It reads no file and no clock.
//!
//! A channel's time is proved between two of its packets if no number is missing between them. That sluice was listening
//! proves nothing. So the work is at the [boundaries](boundary): before, between and behind the sessions of a channel.

mod boundary;
mod calendar;
mod channel_verdict;
mod channels;
mod facts;
mod session;
#[cfg(test)]
mod tests;
mod time_set;
mod timeline;

use self::calendar::OpenTimes;
use self::channel_verdict::{ChannelVerdict, Context, Proof, judge_channel};
use self::channels::Channel;
pub(crate) use self::channels::addresses;
pub(crate) use self::facts::{CapturePeriod, ChannelConfig};
pub use self::facts::{Facts, Question, Rules, Run};
use self::time_set::TimeSet;
use self::timeline::Timeline;
use super::report::{self, Cause, Report, Span, State};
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
    join(verdicts, Report { spans, warnings, ..Report::default() }, asked, has_open_end)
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

/// Adds the channels to a report that has the spans of no single channel, and gives it its state.
fn join(verdicts: Vec<ChannelVerdict>, mut report: Report, asked: TimeRange, has_open_end: bool) -> Report {
    let proofs = || verdicts.iter().filter_map(|verdict| verdict.proof.as_ref());
    let has_proof = verdicts.iter().any(|verdict| verdict.proof.is_some() && verdict.expected.overlaps(asked));
    let is_due = proofs().any(|proof| proof.is_due);
    let late_start_ns = proofs().filter_map(|proof| proof.late_start_ns).max();
    let mut proved = judged_by_all(proofs(), asked);

    let is_listed = |verdict: &ChannelVerdict| verdict.expected.overlaps(asked) || !verdict.listed.spans.is_empty();
    report.channels = verdicts.into_iter().filter(is_listed).map(|verdict| verdict.listed).collect();
    report.channels.sort_by(|a, b| order(a).cmp(&order(b)));
    if !has_proof && !report.channels.is_empty() {
        report.warnings.push("no channel can prove this time: raw frames and quiet channels prove nothing".into());
    }

    let is_empty = report.all_spans().next().is_none();
    report.is_closed = has_proof && !is_due && is_empty;
    // Without an end, the question can also concern later sessions. An open question must touch a session.
    let has_doubt = (!asked.has_end() && has_open_end) || (asked.is_open() && is_empty && !report.is_closed);
    let best = if has_proof && !has_doubt { State::Complete } else { State::NotProved };
    report.state = report.all_spans().map(|span| span.cause.state()).fold(best, State::max);
    report.complete = report.state == State::Complete;
    report.end_proved = report.complete || (report.state == State::Incomplete && !has_open_end);

    if let Some(from_ns) = late_start_ns.filter(|_| report.complete) {
        let last_ns = report.all_spans().map(|span| span.to_ns).max().filter(|_| !asked.has_end());
        let to_ns = last_ns.unwrap_or(proved.unwrap_or(asked).to_ns);
        proved = Some(TimeRange::new(from_ns, to_ns.max(from_ns)));
    }
    report.proved_ns = proved.map(Into::into);
    assert!(!report.complete || !report.channels.is_empty(), "only a channel can prove a time");
    assert!(report.proved_ns.is_none_or(|(from, to)| asked.from_ns <= from && from <= to), "only asked time is proved");
    report
}

/// The time that all channels have judged; `None` if that is all of the asked time.
fn judged_by_all<'a>(proofs: impl Iterator<Item = &'a Proof>, asked: TimeRange) -> Option<TimeRange> {
    let shorter = proofs.map(|proof| proof.judged).filter(|&judged| judged != asked);
    shorter.fold(None, |common, judged| {
        let common = common.unwrap_or(asked);
        let from_ns = common.from_ns.max(judged.from_ns);
        Some(TimeRange::new(from_ns, common.to_ns.min(judged.to_ns).max(from_ns)))
    })
}

fn order(channel: &report::Channel) -> (usize, &str, &str) {
    (channel.channel.len(), &channel.channel, &channel.groups)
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
