//! The sessions whose runs only a merge can find or match, and their rows after the merge.

use sluice_base::units::Side;
use sluice_feed::arbiter::StreamReport;
use sluice_feed::copies::{Joined, ROUTES_MAX};
use sluice_feed::gap::{GapCounts, GapScanner, StreamGaps};
use sluice_feed::intervals::{self, Range};

/// Resent packets come in shorter rows than this. A longer row of old numbers is a replay or a new run.
const RESENT_ROW_MAX: u64 = 256;

fn uncompared(session: &Joined<'_>) -> u64 {
    session.paths.iter().map(|(_, scanner)| scanner.uncompared()).max().unwrap_or(0)
}

/// Whether a session has several runs and several sources, or duplicates that may be another run.
pub fn needs_merge(session: &Joined<'_>) -> bool {
    let has_sources = session.paths.len() > 1 || session.groups.len() > 1;
    // A restart needs two packets.
    uncompared(session) >= 2 || (has_sources && session.paths.iter().any(|(_, scanner)| scanner.edges().len() > 1))
}

/// Whether the capture times prove that all copies have the same runs: each run begins on all before the next one begins on any.
fn are_in_step(session: &Joined<'_>) -> bool {
    let begins = |scanner: &GapScanner| scanner.edges().iter().filter_map(|run| Some(run.times()?[0])).collect();
    let copies: Vec<Vec<i64>> = session.paths.iter().map(|(_, scanner)| begins(scanner)).collect();
    let precedes = |own: &[i64], other: &[i64]| {
        own.len() == other.len() && own.iter().zip(other.iter().skip(1)).all(|(own, next)| own < next)
    };
    copies.len() < 2 || copies.iter().all(|own| copies.iter().all(|other| precedes(own, other)))
}

/// The line for a session whose result is not proved.
pub fn limit(session: &Joined<'_>, is_merged: bool) -> Option<String> {
    let again = "this needs a second reading: write the input to a file";
    let what = match () {
        () if session.has_more_paths && !session.gaps.copies.is_empty() => {
            format!("only {ROUTES_MAX} paths to a group are compared: further ones may have the lost messages")
        }
        () if is_merged => return None,
        () if !are_in_step(session) => {
            format!("the copies have different runs, so the loss on all is unknown: {again}")
        }
        () if uncompared(session) > RESENT_ROW_MAX => format!("its duplicates may be another run: {again}"),
        () => return None,
    };
    Some(format!("{}: {what}", session.key.in_group(0)))
}

/// The rows of one side, or of all sides together. `own` are the rows of the first reading.
pub fn rows(own: &[StreamGaps], runs: &[StreamReport], side: Option<Side>) -> Option<Vec<StreamGaps>> {
    let sum = |run: &StreamReport, count: fn(&GapCounts) -> u64| match side {
        Some(side) => count(&run.sides[side.index()].counts),
        None => run.sides.iter().map(|side| count(&side.counts)).sum(),
    };
    let has_packets = |run: &StreamReport| sum(run, |counts| counts.segments) > 0;
    let (oldest, newest) = (runs.iter().position(has_packets)?, runs.iter().rposition(has_packets)?);
    let (names, last) = (StreamGaps { gaps: Vec::new(), ..own.first()?.clone() }, own.last()?);
    let row = |at: usize| {
        let run = &runs[at];
        let report = side.map(|side| &run.sides[side.index()]);
        let (all, lost) = report.map_or((&run.gaps, run.counts.gap), |side| (&side.gaps, side.lost));
        let (mut first, mut end) = (run.counts.base, run.counts.frontier);
        // A copy has lost nothing before its capture began, or after it ended.
        if let Some(gap) = all.first().filter(|gap| side.is_some() && at == oldest && gap.first == first) {
            first = names.first_sequence.clamp(first, gap.last + 1);
        }
        if let Some(&Range { first: from, .. }) =
            all.last().filter(|gap| side.is_some() && at == newest && gap.last + 1 == end)
        {
            end = (last.last_sequence + u64::from(last.messages > 0)).clamp(from, end);
        }
        let (gaps, unlisted) = (intervals::clip(all, first, end), lost - intervals::count(all));
        let messages = sum(run, |counts| counts.messages);
        StreamGaps {
            run: run.run,
            segments: sum(run, |counts| counts.segments),
            heartbeats: sum(run, |counts| counts.heartbeats),
            messages,
            first_sequence: first,
            last_sequence: if end > first { end - 1 } else { end },
            gap_count: None,
            lost: (unlisted > 0).then(|| unlisted + intervals::count(&gaps)),
            truncated: unlisted > 0,
            duplicates: report.map_or(run.counts.duplicate, |side| side.counts.duplicates),
            reordered: sum(run, |counts| counts.reordered),
            unconfirmed: run.counts.rejected_segments,
            bytes_lost: if gaps.is_empty() { 0 } else { sum(run, |counts| counts.bytes_lost) },
            gaps,
            ..names.clone()
        }
    };
    Some((oldest..=newest).map(row).collect())
}
