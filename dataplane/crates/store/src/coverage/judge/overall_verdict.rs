//! Joins the verdicts of the channels into one: complete, closed, not proved or incomplete.

use super::channel_verdict::{ChannelVerdict, Proof};
use crate::cause::State;
use crate::coverage::report::{self, Report};
use crate::coverage::time_range::TimeRange;

/// Adds the channels to a report that has the spans of no single channel, and gives it its state.
pub(super) fn join(verdicts: Vec<ChannelVerdict>, mut report: Report, asked: TimeRange, has_open_end: bool) -> Report {
    let proofs = || verdicts.iter().filter_map(|verdict| verdict.proof.as_ref());
    let has_proof = verdicts.iter().any(|verdict| verdict.proof.is_some() && verdict.is_expected);
    let is_due = proofs().any(|proof| proof.is_due);
    let late_start_ns = proofs().filter_map(|proof| proof.late_start_ns).max();
    let mut proved = judged_by_all(proofs(), asked);

    let is_listed = |verdict: &ChannelVerdict| verdict.is_expected || !verdict.listed.spans.is_empty();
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
        // Without an end, the proof reaches the last stored message. The spans of these messages have the cause `Complete`.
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
    proofs.filter_map(|proof| proof.cut).fold(None, |common, judged| {
        let common = common.unwrap_or(asked);
        let from_ns = common.from_ns.max(judged.from_ns);
        Some(TimeRange::new(from_ns, common.to_ns.min(judged.to_ns).max(from_ns)))
    })
}

fn order(channel: &report::Channel) -> (usize, &str, &str) {
    (channel.channel.len(), &channel.channel, &channel.groups)
}
