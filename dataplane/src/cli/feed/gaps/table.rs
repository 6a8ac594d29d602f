//! The text of `feed gaps`.

use std::collections::HashMap;

use super::Report;
use super::sessions::Stream;
use crate::cli::feed::segments::print_rows;
use crate::cli::feed::sides::listed;
use crate::feed::gap::StreamGaps;
use crate::feed::intervals::Range;
use crate::metrics::text;
use crate::units::counted;

/// Most gap ranges of a stream in the text.
const RANGES_SHOWN: usize = 5;
/// Most streams with a row of their own. If there are more, each group has a row with the sums of its streams.
const STREAMS_SHOWN: usize = 20;

pub(super) fn print(report: &Report) {
    let mut lossy: Vec<&Stream> = report.streams.iter().filter(|stream| !stream.gaps.gaps.is_empty()).collect();
    if report.streams.len() > STREAMS_SHOWN {
        print_sums(&report.streams);
        lossy.sort_by_key(|stream| std::cmp::Reverse(stream.gaps.lost()));
    } else {
        print_streams(&report.streams);
    }
    for stream in lossy.iter().take(STREAMS_SHOWN) {
        let (StreamGaps { name, run, gaps, truncated, .. }, count) = (&stream.gaps, stream.gaps.gap_count());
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
        println!("{} to {}", line.1, line.0.group);
    }
    println!("{}", report.frames.told());
}

fn name(stream: &Stream) -> String {
    stream.copy.as_ref().map_or(stream.gaps.name.clone(), |copy| format!("{} at {copy}", stream.gaps.name))
}

/// The numbers of a stream that can be added up.
fn counts(stream: &StreamGaps) -> [u64; 9] {
    let StreamGaps { segments, heartbeats, messages, duplicates, reordered, unconfirmed, bytes_lost, .. } = *stream;
    [segments, heartbeats, messages, stream.gap_count(), stream.lost(), duplicates, reordered, unconfirmed, bytes_lost]
}

const COUNTS: [&str; 9] =
    ["segments", "heartbeats", "messages", "gaps", "lost", "duplicates", "reordered", "unconfirmed", "bytes lost"];

fn print_streams(streams: &[Stream]) {
    // A name with a path has the group already.
    let groups = streams.iter().any(|stream| stream.copy.is_none());
    let heads = [&["stream", "run"], &COUNTS[..3], &["first", "last"], &COUNTS[3..]].concat();
    let mut rows: Vec<Vec<String>> =
        vec![heads.into_iter().chain(groups.then_some("groups")).map(String::from).collect()];
    for stream in streams {
        let (gaps, counts) = (&stream.gaps, counts(&stream.gaps));
        let numbers =
            [&[gaps.run as u64], &counts[..3], &[gaps.first_sequence, gaps.last_sequence], &counts[3..]].concat();
        let cells = std::iter::once(name(stream)).chain(numbers.iter().map(u64::to_string));
        rows.push(cells.chain(groups.then(|| listed(&stream.groups))).collect());
    }
    if !streams.is_empty() {
        print_rows(&rows);
    }
}

/// A row for each group or copy, and a line for all.
fn print_sums(streams: &[Stream]) {
    let (mut sums, mut places) = (Vec::<(String, u64, [u64; 9])>::new(), HashMap::new());
    for stream in streams {
        let path = stream.copy.clone().unwrap_or_else(|| listed(&stream.groups));
        let name = format!("{} at {path}", stream.gaps.protocol);
        let at = *places.entry(name.clone()).or_insert(sums.len());
        if at == sums.len() {
            sums.push((name, 0, [0; 9]));
        }
        sums[at].1 += 1;
        sums[at].2.iter_mut().zip(counts(&stream.gaps)).for_each(|(sum, count)| *sum = sum.saturating_add(count));
    }
    let mut rows: Vec<Vec<String>> = vec![["group", "streams"].into_iter().chain(COUNTS).map(String::from).collect()];
    for (name, streams, counts) in sums {
        rows.push([name, streams.to_string()].into_iter().chain(counts.iter().map(u64::to_string)).collect());
    }
    print_rows(&rows);
    let is_quiet = |gaps: &StreamGaps| [gaps.lost(), gaps.duplicates, gaps.reordered, gaps.unconfirmed] == [0; 4];
    let (all, quiet) = (streams.len(), streams.iter().filter(|stream| is_quiet(&stream.gaps)).count());
    if quiet == all {
        return println!("{all} streams: no message lost or repeated (--json lists all)");
    }
    let lost = counted(streams.iter().fold(0, |sum, stream| stream.gaps.lost().saturating_add(sum)), "message");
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
        println!("{session}: the input has {count} copies, each with its own line; {lost} lost on all of them");
    }
    if !others.is_empty() {
        let lost = counted(others.iter().map(|copies| copies.lost_on_all).sum(), "message");
        println!("{} with copies: {lost} lost on all of them", counted(others.len() as u64, "more session"));
    }
}

/// The first of `count` gaps, and where to find the others. `truncated`: `gaps` has only the last ones.
pub fn ranges(gaps: &[Range], count: u64, truncated: bool) -> String {
    let range = |range: &Range| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}–{}", range.first, range.last),
    };
    let listed: Vec<String> = gaps.iter().take(RANGES_SHOWN).map(range).collect();
    let (listed, more) = (listed.join(", "), count - listed.len() as u64);
    match (more, truncated) {
        (0, _) => listed,
        (_, false) => format!("{listed} and {} (--json lists all)", counted(more, "more range")),
        (_, true) => format!("{listed} and {} (--json lists the last {})", counted(more, "more range"), gaps.len()),
    }
}
