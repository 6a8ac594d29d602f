//! The text of `feed gaps`.

use std::collections::HashMap;
use std::io::IsTerminal;

use sluice_base::units::{NANOS_PER_SECOND, counted};
use sluice_feed::gap::StreamGaps;
use sluice_runtime::metrics::number_text::{bit_rate, grouped};
use sluice_runtime::metrics::text;
use sluice_runtime::values::day::instant;

use crate::offline::gap_rows::ranges;
use crate::offline::gaps::Report;
use crate::offline::gaps::load::GROUPS_MAX;
use crate::offline::gaps::verdict::Verdict;
use crate::offline::segments::print_rows;
use crate::offline::sides::listed;

/// Most streams with a row of their own. If there are more, each group has a row with the sums of its streams.
const STREAMS_SHOWN: usize = 20;

pub(super) fn print(verdict: &Verdict, report: &Report) {
    verdict.lines.iter().chain(&verdict.closed_time).for_each(|line| println!("{line}"));
    println!();
    let mut lossy: Vec<&StreamGaps> = report.streams.iter().filter(|stream| !stream.gaps.is_empty()).collect();
    if report.streams.len() > STREAMS_SHOWN {
        print_sums(&report.streams);
        lossy.sort_by_key(|stream| std::cmp::Reverse(stream.lost()));
    } else {
        print_streams(&report.streams);
    }
    for stream in lossy.iter().take(STREAMS_SHOWN) {
        let (StreamGaps { name, run, gaps, truncated, .. }, count) = (stream, stream.gap_count());
        let at = stream.copy.as_ref().map_or(String::new(), |copy| format!(" at {copy}"));
        println!("{name} run {run}{at}: lost {}", ranges(gaps, count, *truncated));
    }
    if lossy.len() > STREAMS_SHOWN {
        println!("and gaps in {} (--csv lists all)", counted((lossy.len() - STREAMS_SHOWN) as u64, "more stream"));
    }
    print_copies(report);
    for repairs in &report.resent {
        let (packets, filled) = (counted(repairs.packets, "resent packet"), counted(repairs.filled, "lost message"));
        println!("{}: {packets} with {filled}", repairs.group);
    }
    let busiest = report.bursts.iter().max_by_key(|group| group.peaks[1].messages);
    if let Some(line) =
        busiest.and_then(|group| Some((group, text::burst(&serde_json::to_value(group.peaks[1]).ok()?)?)))
    {
        let limit =
            if report.bursts_truncated { format!(", among the first {GROUPS_MAX} groups") } else { String::new() };
        println!("{} to {}{limit}", line.1, line.0.group);
    }
    print_feed_bursts(verdict, report);
    println!("{}", report.frames.told());
}

/// The most packets and the most bytes can be of different moments.
fn print_feed_bursts(verdict: &Verdict, report: &Report) {
    let sides = match verdict.sessions().iter().map(|session| session.sides).max() {
        None | Some(..=1) => "one side",
        Some(2) => "both sides together",
        Some(_) => "all sides together",
    };

    for (peak, window) in report.feed_bursts.iter().flatten().zip(["100 µs", "1 ms"]) {
        let bound = if report.feed_bursts_left_out > 0 { "at least " } else { "" };
        let rate = grouped(peak.packets * (NANOS_PER_SECOND / peak.window_ns) as u64);
        let packets = format!("{bound}{}, {rate}/s", counted(peak.packets, "packet"));
        let bits = format!("{} (at {})", bit_rate(peak.bytes, peak.window_ns), instant(peak.bytes_at_ns));
        let own_time =
            (peak.packets_at_ns != peak.bytes_at_ns).then(|| format!(" (at {})", instant(peak.packets_at_ns)));
        println!("whole feed, {sides}, busiest {window}: {packets}{}, {bits}", own_time.unwrap_or_default());
    }

    if report.feed_bursts_left_out > 0 {
        let packets = counted(report.feed_bursts_left_out, "packet");
        println!("these bursts leave out {packets} whose time goes back: sort the file, for example with reordercap");
    }
}

fn name(stream: &StreamGaps) -> String {
    stream.copy.as_ref().map_or(stream.name.clone(), |copy| format!("{} at {copy}", stream.name))
}

/// A column of numbers.
struct Column {
    head: &'static str,
    value: fn(&StreamGaps) -> u64,
    /// Combines the values of two streams for the row of their group. `None`: such rows do not have the column.
    combine: Option<fn(u64, u64) -> u64>,
}

const SUM: Option<fn(u64, u64) -> u64> = Some(u64::saturating_add);

const COLUMNS: &[Column] = &[
    Column { head: "run", value: |stream| stream.run as u64, combine: None },
    Column { head: "packets", value: |stream| stream.segments, combine: SUM },
    Column { head: "heartbeats", value: |stream| stream.heartbeats, combine: SUM },
    Column { head: "messages", value: |stream| stream.messages, combine: SUM },
    Column { head: "first", value: |stream| stream.first_sequence, combine: None },
    Column { head: "last", value: |stream| stream.last_sequence, combine: None },
    Column { head: "gaps", value: |stream| stream.gap_count(), combine: SUM },
    Column { head: "lost", value: |stream| stream.lost(), combine: SUM },
    Column { head: "duplicates", value: |stream| stream.duplicates, combine: SUM },
    Column { head: "reordered", value: |stream| stream.reordered, combine: SUM },
    Column { head: "unconfirmed", value: |stream| stream.unconfirmed, combine: SUM },
    Column { head: "bytes lost", value: |stream| stream.bytes_lost, combine: SUM },
];

/// The columns to print. A terminal is narrow, so it does not get rare counts that are 0. A script may count the columns.
fn columns(streams: &[StreamGaps]) -> Vec<&'static Column> {
    const RARE: [&str; 4] = ["duplicates", "reordered", "unconfirmed", "bytes lost"];

    let is_terminal = std::io::stdout().is_terminal();
    let is_zero = |column: &Column| streams.iter().all(|stream| (column.value)(stream) == 0);
    COLUMNS.iter().filter(|column| !(is_terminal && RARE.contains(&column.head) && is_zero(column))).collect()
}

fn print_streams(streams: &[StreamGaps]) {
    let columns = columns(streams);
    // A name with a path has the group already.
    let groups = streams.iter().any(|stream| stream.copy.is_none());
    let heads = std::iter::once("stream").chain(columns.iter().map(|column| column.head)).chain(["time (UTC)"]);
    let mut rows: Vec<Vec<String>> = vec![heads.chain(groups.then_some("groups")).map(String::from).collect()];
    for stream in streams {
        let numbers = columns.iter().map(|column| (column.value)(stream).to_string());
        let cells = std::iter::once(name(stream))
            .chain(numbers)
            .chain([stream.first_capture_ns.zip(stream.last_capture_ns).map_or(String::new(), clock_times)]);
        rows.push(cells.chain(groups.then(|| listed(&stream.groups))).collect());
    }
    if !streams.is_empty() {
        print_rows(&rows);
    }
}

/// Two times of day. The verdict has the date.
fn clock_times((first_ns, last_ns): (i64, i64)) -> String {
    let clock = |ns: i64| {
        let second = ns.div_euclid(NANOS_PER_SECOND).rem_euclid(86_400);
        format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
    };
    format!("{}..{}", clock(first_ns), clock(last_ns))
}

/// A row for each group or copy, and a line for all.
fn print_sums(streams: &[StreamGaps]) {
    let (mut groups, mut indexes) = (Vec::<(String, Vec<&StreamGaps>)>::new(), HashMap::new());
    for stream in streams {
        let path = stream.copy.clone().unwrap_or_else(|| listed(&stream.groups));
        let name = format!("{} at {path}", stream.protocol);
        let index = *indexes.entry(name.clone()).or_insert(groups.len());
        if index == groups.len() {
            groups.push((name, Vec::new()));
        }
        groups[index].1.push(stream);
    }
    let columns = columns(streams);
    let heads = columns.iter().filter(|column| column.combine.is_some()).map(|column| column.head);
    let mut rows: Vec<Vec<String>> = vec![["group", "streams"].into_iter().chain(heads).map(String::from).collect()];
    for (name, members) in groups {
        let combined = |column: &Column| members.iter().copied().map(column.value).reduce(column.combine?);
        let numbers = columns.iter().copied().filter_map(combined).map(|number| number.to_string());
        rows.push([name, members.len().to_string()].into_iter().chain(numbers).collect());
    }
    print_rows(&rows);
    let is_quiet = |gaps: &StreamGaps| [gaps.lost(), gaps.duplicates, gaps.reordered, gaps.unconfirmed] == [0; 4];
    let (all, quiet) = (streams.len(), streams.iter().filter(|stream| is_quiet(stream)).count());
    if quiet == all {
        return println!("{all} streams: no message lost or repeated (--json lists all)");
    }
    let lost = counted(streams.iter().fold(0, |sum, stream| stream.lost().saturating_add(sum)), "message");
    let quiet = counted(quiet as u64, "stream");
    println!("{all} streams: {lost} lost; {quiet} lost and repeated nothing (--json lists all)");
}

fn print_copies(report: &Report) {
    let mut sessions: Vec<_> = report.copies.iter().collect();
    if sessions.len() > STREAMS_SHOWN {
        sessions.sort_by_key(|copies| std::cmp::Reverse(copies.lost_on_all));
    }
    let (first_sessions, others) = sessions.split_at(sessions.len().min(STREAMS_SHOWN));
    for copies in first_sessions {
        let (session, count, lost) = (&copies.session, copies.copies.len(), counted(copies.lost_on_all, "message"));
        println!("{session}: the input has {count} copies, each with its own row; {lost} lost on all of them");
    }
    if !others.is_empty() {
        let lost = counted(others.iter().map(|copies| copies.lost_on_all).sum(), "message");
        println!("{} with copies: {lost} lost on all of them", counted(others.len() as u64, "more session"));
    }
}
