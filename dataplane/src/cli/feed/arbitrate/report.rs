//! The full text of `sluice feed arbitrate`.

use std::path::Path;

use sluice_base::measure::histogram::Summary;
use sluice_feed::arbiter::{SUM_OF_ENDED, StreamReport};
use sluice_feed::intervals::Range;
use sluice_runtime::metrics::fields::counted;
use sluice_runtime::metrics::number_text::bucketed;

use crate::offline::arbitrate::Merged;
use crate::offline::arbitrate::report::{ChannelLead, NamedStream, Report};
use crate::offline::gap_rows::{RANGES_MAX, ranges};
use crate::offline::segments;
use crate::offline::sides::listed;

/// Most differences from the truth in the text; `--json` shows all.
const DIFFERENCES_SHOWN: usize = 20;

/// Most streams with their own text. If there are more, a table shows those with the most losses.
const STREAMS_SHOWN: usize = 12;

pub fn print_report(merged: &Merged, out: Option<&Path>) {
    let report = &merged.report;
    let sides = 1 + usize::from(merged.has_side_b);
    match &report.streams[..] {
        streams if streams.len() > STREAMS_SHOWN || report.ended_streams > 0 => {
            print_streams(streams, report.ended_streams);
            print_latencies(streams);
        }
        streams => streams.iter().for_each(|stream| print_stream(stream, sides)),
    }
    print_leads(&report.leads);
    print_unattributed(report);
    for ((side, frames), store) in ["A", "B"].iter().zip(&report.frames).zip(&merged.stores_read).take(sides) {
        println!("side {side}: {}", store.clone().unwrap_or_else(|| frames.told()));
    }
    print_result(report, out);
}

pub fn print_unattributed(report: &Report) {
    let none = &report.unattributed;
    if none.offered + none.segments > 0 {
        println!("in no stream: {}, {}", counted(none.segments, "packet"), counted(none.offered, "message"));
    }
}

/// Prints the number of stored messages, and the comparison with `--truth`.
pub fn print_result(report: &Report, out: Option<&Path>) {
    if let (Some(stored), Some(out)) = (report.stored, out) {
        println!("{} stored in {}", counted(stored, "message"), out.display());
    }
    let Some(truth) = &report.truth else { return };
    let unseen = match truth.unseen {
        0 => String::new(),
        n => format!("; {n} more were lost on every side, but no side shows this"),
    };
    if truth.by_totals > 0 {
        let lists = counted(truth.by_totals, "list");
        println!(
            "truth: {lists} of gaps had more than {RANGES_MAX} entries: for older gaps, only the number of messages is compared"
        );
    }
    if truth.equal() {
        let (streams, lost) = (counted(truth.streams as u64, "stream"), counted(truth.residual, "message"));
        println!("truth: equal ({streams}, {lost} lost on every side{unseen})");
        return;
    }
    println!("truth: {}{unseen}", counted(truth.differences.len() as u64, "difference"));
    truth.differences.iter().take(DIFFERENCES_SHOWN).for_each(|difference| println!("  {difference}"));
    if truth.differences.len() > DIFFERENCES_SHOWN {
        println!("  and more (--json lists all)");
    }
}

fn print_leads(leads: &[ChannelLead]) {
    let heads = ["channel", "group A", "group B", "compared", "A first", "B first", "mean lead of A", "mean lead of B"];
    let mut rows = vec![heads.map(String::from).to_vec()];
    for lead in leads {
        let groups = lead.groups.map(|group| group.map_or("–".into(), |group| group.to_string()));
        let shares = lead.first_share.map(|share| format!("{:.1} %", 100.0 * share));
        let means = lead.mean_lead_ns.map(|mean_ns| mean_ns.map_or("–".into(), bucketed));
        rows.push([&[lead.channel.clone()][..], &groups, &[lead.compared.to_string()], &shares, &means].concat());
    }
    if !leads.is_empty() {
        segments::print_rows(&rows);
    }
}

/// One row for each channel, from its longest run.
fn print_latencies(streams: &[NamedStream]) {
    let mut timed = Vec::from_iter(
        streams.iter().filter(|named| named.stream.sides.iter().any(|side| side.capture_minus_send.samples > 0)),
    );
    let channel = |named: &NamedStream| {
        (named.stream.key.group(), named.stream.key.channel, listed(named.groups.iter().flatten()))
    };
    timed.sort_by_cached_key(|named| (channel(named), std::cmp::Reverse(named.stream.counts.unique)));
    timed.dedup_by_key(|named| channel(named));

    let mut rows =
        vec![["stream", "A latency p50", "p99", "B latency p50", "p99", "groups"].map(String::from).to_vec()];
    for NamedStream { stream, groups, .. } in &timed {
        let [a, b] = [0, 1].map(|side| match stream.sides.get(side).map(|side| side.capture_minus_send) {
            Some(Summary { samples: 1.., p50_ns, p99_ns, .. }) => [p50_ns, p99_ns].map(bucketed),
            _ => ["–", "–"].map(String::from),
        });
        rows.push([&[stream.stream.clone()][..], &a, &b, &[listed(groups.iter().flatten())]].concat());
    }
    if !timed.is_empty() {
        segments::print_rows(&rows);
    }
}

/// For many streams: a row for each stream with losses, and a line for all. One entry can have the sums of `ended` streams.
fn print_streams(streams: &[NamedStream], ended: u64) {
    let lost = |stream: &StreamReport| stream.sides.iter().map(|side| side.lost).sum::<u64>();
    let lossy = streams.iter().filter(|named| lost(&named.stream) + named.stream.counts.gap > 0);
    let (sum, mut most): (Vec<&NamedStream>, Vec<&NamedStream>) =
        lossy.partition(|named| named.stream.stream == SUM_OF_ENDED);
    most.sort_by_key(|named| std::cmp::Reverse((named.stream.counts.gap, lost(&named.stream))));
    let heads =
        ["stream", "run", "messages", "lost on A", "lost on B", "lost on every side", "groups"].map(String::from);
    let side = |stream: &StreamReport, at: usize| stream.sides.get(at).map_or(0, |side| side.lost).to_string();
    let row = |NamedStream { stream, groups, .. }: &NamedStream| {
        let messages = stream.counts.unique + stream.counts.late_fill;
        let numbers = [stream.run.to_string(), messages.to_string(), side(stream, 0), side(stream, 1)];
        [&[stream.stream.clone()][..], &numbers, &[stream.counts.gap.to_string(), listed(groups.iter().flatten())]]
            .concat()
    };
    let (first_streams, mut rows) = (&most[..most.len().min(STREAMS_SHOWN)], vec![heads.to_vec()]);
    rows.extend(first_streams.iter().copied().map(row));
    if !first_streams.is_empty() {
        segments::print_rows(&rows);
    }
    for NamedStream { stream, .. } in first_streams.iter().filter(|named| !named.stream.gaps.is_empty()) {
        println!("{}: lost on every side: {}", stream.stream, gaps(&stream.gaps));
    }
    let total =
        |count: fn(&StreamReport) -> u64| counted(streams.iter().map(|named| count(&named.stream)).sum(), "message");
    let messages = total(|stream| stream.counts.unique + stream.counts.late_fill);
    let all = (streams.len() as u64).saturating_sub(u64::from(ended > 0)) + ended;
    // The sums do not say which of their streams had the losses.
    let (at_least, unknown) = if sum.is_empty() { ("", 0) } else { ("at least ", ended) };
    let (whole, lost) = (counted(all - most.len() as u64 - unknown, "stream"), total(|stream| stream.counts.gap));
    println!(
        "{}: {messages}; {lost} lost on every side; {at_least}{whole} lost nothing (--csv lists all gaps)",
        counted(all, "stream")
    );
}

/// A line for each limit that has ended a wait of the arbiter.
pub fn forced<'a>(streams: impl Iterator<Item = &'a StreamReport> + Clone) -> impl Iterator<Item = String> {
    let counts =
        streams.map(|stream| [stream.counts.forced_window, stream.counts.forced_slots, stream.counts.forced_hold]);
    ["window", "slots", "hold"].into_iter().enumerate().filter_map(move |(at, limit)| {
        let count: u64 = counts.clone().map(|counts| counts[at]).sum();
        (count > 0).then(|| {
            format!("the arbiter stopped waiting {}, because of the limit \"{limit}\"", counted(count, "time"))
        })
    })
}

pub fn gaps(gaps: &[Range]) -> String {
    ranges(gaps, gaps.len() as u64, false).replace("--json", "--csv")
}

fn print_stream(NamedStream { stream, groups, has_first_copies }: &NamedStream, given_sides: usize) {
    let given = || stream.sides.iter().take(given_sides);
    let c = &stream.counts;
    println!("{} (run {}): {} to {}", stream.stream, stream.run, c.base, c.frontier.saturating_sub(1));
    let sides = ["A", "B"].iter().zip(groups).filter(|(_, groups)| !groups.is_empty());
    let sides: Vec<String> = sides.map(|(side, groups)| format!("side {side} {}", listed(groups))).collect();
    if !sides.is_empty() {
        println!("  groups: {}", sides.join(", "));
    }
    let at_least = if stream.truncated { "at least " } else { "" };
    let count = counted(stream.gaps.len() as u64, "gap");
    println!("  merged {}, arrived late {}, lost {} in {at_least}{count}", c.unique, c.late_fill, c.gap);
    let rejected = c.rejected_wild + c.rejected_overflow + c.rejected_limit;
    println!("  duplicates {}, late {}, unplaced {rejected}", c.duplicate, c.late);
    forced(std::iter::once(stream)).for_each(|line| println!("  {line}"));
    let heads = ["", "packets", "heartbeats", "messages", "lost", "recovered", "wins", "duplicates", "reordered"];
    let mut rows = vec![heads.map(str::to_string).to_vec()];
    for side in given() {
        let counts = &side.counts;
        let numbers = [
            counts.segments,
            counts.heartbeats,
            counts.messages,
            side.lost,
            side.recovered,
            side.wins,
            counts.duplicates,
            counts.reordered,
        ];
        let name = format!("  side {}", side.side);
        rows.push(std::iter::once(name).chain(numbers.iter().map(u64::to_string)).collect());
    }
    segments::print_rows(&rows);
    let of_sides = given().map(|side| (side.side.to_string(), &side.gaps));
    for (side, list) in of_sides
        .filter(|_| !has_first_copies)
        .chain([("every side".into(), &stream.gaps)])
        .filter(|(_, list)| !list.is_empty())
    {
        println!("  lost on {side}: {}", gaps(list));
    }
    print_times("A ahead of B", &stream.lead_a_over_b);
    for side in &stream.sides {
        print_times(&format!("capture − send, {}", side.side), &side.capture_minus_send);
    }
    print_times("send − message", &stream.send_minus_message);
}

fn print_times(name: &str, summary: &Summary) {
    if summary.samples > 0 {
        let s = summary;
        let [p50, p90, p99] = [s.p50_ns, s.p90_ns, s.p99_ns].map(bucketed);
        println!(
            "  {name:<19} min {} ns, p50 {p50}, p90 {p90}, p99 {p99}, max {} ns ({} of {} negative)",
            s.min_ns, s.max_ns, s.negative, s.samples
        );
    }
}
