//! Compares an arbiter's report with the losses that a split recorded.

use sluice_base::units::counted;

use super::arbiter::{ArbiterReport, StreamReport};
use super::intervals::{self, Range};
use super::split::{ExpectedLoss, StreamTruth};

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Comparison {
    /// Streams compared.
    pub streams: usize,
    /// Residual messages in the truth that an arbiter can know of.
    pub residual: u64,
    /// Messages that every side lost before the first or after the last sequence that any side received: no receiver
    /// can know of them.
    pub unseen: u64,
    /// Lists of gaps that the report does not hold in full (above 65,536 ranges). Of these the number of lost messages is
    /// compared, and the younger half of the ranges that are listed.
    #[serde(skip_serializing_if = "is_zero")]
    pub by_totals: u64,
    /// Each difference in words; empty when the report is true.
    pub differences: Vec<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Comparison {
    /// Whether the report is true.
    pub fn equal(&self) -> bool {
        self.differences.is_empty()
    }
}

/// Compares residual gaps and each side's losses, per stream, within the sequences that any side received.
pub fn compare(truth: &ExpectedLoss, report: &ArbiterReport) -> Comparison {
    let mut comparison = Comparison::default();
    let mut reported: Vec<&StreamReport> = report.streams.iter().collect();
    for group in sessions(truth) {
        // A run of which nothing arrived has no number in the report; those after it move down.
        let (arrived, silent): (Vec<&StreamTruth>, Vec<&StreamTruth>) = group.iter().partition(|s| s.arrived);
        comparison.unseen += silent.iter().map(|stream| stream.messages).sum::<u64>();
        for (run, stream) in arrived.iter().enumerate() {
            match reported.iter().position(|report| same_stream(stream, run, report)) {
                Some(place) => compare_stream(stream, reported.swap_remove(place), &mut comparison),
                None if intervals::count(&stream.residual) == stream.messages => comparison.unseen += stream.messages,
                None => comparison.differences.push(format!("{} run {run}: missing in the report", stream.session)),
            }
        }
    }
    let unknown =
        reported.iter().map(|report| format!("{} (run {}): missing in the truth file", report.stream, report.run));
    comparison.differences.extend(unknown);
    comparison
}

/// The truth's streams, grouped by session, runs in order.
fn sessions(truth: &ExpectedLoss) -> Vec<Vec<&StreamTruth>> {
    let mut groups: Vec<Vec<&StreamTruth>> = Vec::new();
    for stream in &truth.streams {
        let same = |group: &&mut Vec<&StreamTruth>| {
            let first = group[0];
            (&first.protocol, first.protocol_id, first.channel, first.group, &first.session)
                == (&stream.protocol, stream.protocol_id, stream.channel, stream.group, &stream.session)
        };
        match groups.iter_mut().find(same) {
            Some(group) => group.push(stream),
            None => groups.push(vec![stream]),
        }
    }
    groups
}

fn same_stream(truth: &StreamTruth, run: usize, report: &StreamReport) -> bool {
    let key = &report.key;
    (truth.protocol.as_str(), truth.protocol_id, truth.channel, truth.group, run)
        == (key.protocol.name(), key.message_protocol(), key.channel, key.group(), report.run)
        && truth.session == key.session_text()
}

fn compare_stream(truth: &StreamTruth, report: &StreamReport, comparison: &mut Comparison) {
    comparison.streams += 1;
    let (base, frontier) = (report.counts.base, report.counts.frontier);
    let seen = |ranges: &[Range]| intervals::clip(ranges, base, frontier);
    // Messages that are missing in the source do not count as a loss of a side.
    // A restart shows the numbers before the source's first one, and an end packet those after its last one.
    let before = truth.first_sequence.checked_sub(1).map(|last| Range { first: 0, last });
    let after = Range { first: truth.last_sequence.saturating_add(1), last: i64::MAX as u64 + 1 };
    let absent = intervals::joined(before.into_iter().chain(truth.absent.iter().copied()).chain([after]));
    let of_sides = |ranges: &[Range]| intervals::difference(ranges, &absent);
    let residual = seen(&truth.residual);
    comparison.residual += intervals::count(&residual);
    comparison.unseen += intervals::count(&truth.residual) - intervals::count(&residual);
    let absent = intervals::count(&seen(&absent));
    let mut differ = |what: String, wanted: &[Range], got: &[Range], unlisted: Option<u64>| {
        let name = format!("{} run {}: {what}", report.stream, report.run);
        let (mut wanted, mut got) = (wanted.to_vec(), got.to_vec());
        if let Some(lost) = unlisted {
            comparison.by_totals += 1;
            let (lost, in_truth) = (lost.saturating_sub(absent), intervals::count(&wanted));
            if lost != in_truth {
                let lost = counted(lost, "message");
                comparison.differences.push(format!("{name}: {lost}, but {in_truth} in the truth file"));
                return;
            }
            let listed_from = got.get(got.len() / 2).map_or(frontier, |range| range.first);
            wanted = intervals::clip(&wanted, listed_from, frontier);
            got = intervals::clip(&got, listed_from, frontier);
        }
        let (only_wanted, only_got) = (intervals::difference(&wanted, &got), intervals::difference(&got, &wanted));
        if !only_wanted.is_empty() || !only_got.is_empty() {
            let found =
                format!("missing in the report: {}; only in the report: {}", message(&only_wanted), message(&only_got));
            comparison.differences.push(format!("{name}: {found}"));
        }
    };
    differ("residual gaps".into(), &residual, &of_sides(&report.gaps), report.truncated.then_some(report.counts.gap));
    for (dropped, side) in truth.dropped.iter().zip(&report.sides) {
        let what = format!("losses of side {}", side.side);
        let unlisted = (side.lost != intervals::count(&side.gaps)).then_some(side.lost);
        differ(what, &seen(dropped), &of_sides(&side.gaps), unlisted);
    }
}

/// At most five ranges in words.
fn message(ranges: &[Range]) -> String {
    const SHOWN_MAX: usize = 5;
    let listed: Vec<String> = ranges.iter().take(SHOWN_MAX).map(|r| format!("{}..={}", r.first, r.last)).collect();
    match ranges.len() {
        0 => "nothing".to_string(),
        n if n > SHOWN_MAX => format!("{} and {}", listed.join(", "), counted((n - SHOWN_MAX) as u64, "more range")),
        _ => listed.join(", "),
    }
}
