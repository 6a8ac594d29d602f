//! The short text of `sluice feed arbitrate`: the totals over all streams, and the next step.

use std::path::Path;

use sluice_base::units::counted;
use sluice_feed::arbiter::{SUM_OF_ENDED, StreamReport};

use super::report::{forced, gaps, print_result, print_unattributed};
use crate::cli::next_step::check_store;
use crate::offline::arbitrate::Merged;
use crate::offline::arbitrate::report::{NamedStream, Report};

/// Most streams whose gaps are listed. With more, the totals would leave a small terminal.
const STREAMS_SHOWN: usize = 3;

pub fn print(merged: &Merged, out: Option<&Path>) {
    let Merged { ref report, has_side_b, .. } = *merged;
    if !merged.is_whole() {
        println!("The merge has a problem, so these counts may be incomplete: read the warnings.");
    }
    println!("{}", answer(report, has_side_b));
    print_gaps(&report.streams);
    print_sides(report, has_side_b);
    print_unusual(report);
    print_result(report, out);
    println!();
    match out {
        Some(out) if report.stored.is_some() => println!("{}", check_store(out)),
        Some(_) => {}
        None => println!("next: add --out DIR to store the merged messages"),
    }
    let has_gaps = total(report, |stream| stream.counts.gap) > 0;
    println!("Add --details to print all counters{}.", if has_gaps { ", or --csv to list each gap" } else { "" });
}

fn total(report: &Report, count: impl Fn(&StreamReport) -> u64) -> u64 {
    report.streams.iter().map(|named| count(&named.stream)).sum()
}

/// A merge sees no loss before the first packet or after the last one, so the answer never says "complete".
fn answer(report: &Report, has_side_b: bool) -> String {
    let messages = counted(total(report, |stream| stream.counts.unique + stream.counts.late_fill), "message");
    let streams = total(report, |stream| u64::from(stream.stream != SUM_OF_ENDED)) + report.ended_streams;
    let merged = format!("Merged {messages} of {}", counted(streams, "stream"));
    match total(report, |stream| stream.counts.gap) {
        0 => format!("{merged}, with no gap between them. The start and the end were not checked."),
        lost if has_side_b => format!("{} lost on every side. {merged}.", counted(lost, "message")),
        // The other line, or the store of `--out`, may have them.
        lost => format!("The input lacks {}. {merged}.", counted(lost, "message")),
    }
}

fn print_gaps(streams: &[NamedStream]) {
    let streams = streams.iter().map(|named| &named.stream);
    let mut lossy: Vec<&StreamReport> = streams.filter(|stream| !stream.gaps.is_empty()).collect();
    lossy.sort_by_key(|stream| std::cmp::Reverse(stream.counts.gap));
    for stream in lossy.iter().take(STREAMS_SHOWN) {
        let last = if stream.truncated { "last " } else { "" };
        println!("  {last}gaps in {}: {}", stream.stream, gaps(&stream.gaps));
    }
    if lossy.len() > STREAMS_SHOWN {
        println!("  and gaps in {}", counted((lossy.len() - STREAMS_SHOWN) as u64, "more stream"));
    }
}

fn print_sides(report: &Report, has_side_b: bool) {
    for (at, (name, other)) in [("A", "B"), ("B", "A")].into_iter().enumerate() {
        let copies = report.streams.iter().filter(|named| !named.has_first_copies);
        let sides = copies.filter_map(|named| named.stream.sides.get(at));
        let lost: u64 = sides.clone().map(|side| side.lost).sum();
        let recovered: u64 = sides.map(|side| side.recovered).sum();
        if has_side_b && lost > 0 {
            println!(
                "  side {name} missed {}, and side {other} supplied {recovered} of them",
                counted(lost, "message")
            );
        }
        let frames = &report.frames[at];
        // If one input has both sides, each side skips the frames of the other.
        if frames.skipped.keys().any(|reason| *reason != "other_side") && (at == 0 || has_side_b) {
            println!("  side {name}: {}", frames.told());
        }
    }
}

/// The counts that are 0 in most merges.
fn print_unusual(report: &Report) {
    let counts = [
        (total(report, |stream| stream.counts.late_fill), "message", "arrived late and filled a gap"),
        (total(report, |stream| stream.counts.late), "message", "arrived too late to be merged"),
        (report.unplaced.values().sum(), "packet", "unplaced"),
    ];
    for (count, unit, what) in counts.into_iter().filter(|(count, ..)| *count > 0) {
        println!("  {} {what}", counted(count, unit));
    }
    forced(report.streams.iter().map(|named| &named.stream)).for_each(|line| println!("  {line}"));
    print_unattributed(report);
}
