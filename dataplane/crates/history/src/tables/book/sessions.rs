//! Chooses the runs that a selection needs, and turns its times into sequences. A late fill then counts at its place.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::store::coverage::Span;
use crate::store::{Answer, Selection, StoreError, StreamInfo, is_unplaced};
use crate::tables::stream::name_and_run;
use crate::tables::streams::Lookup;
use crate::wire::tri::{FLAG_LATE_FILL, RecordHeader};

/// Each step of a search backwards is so many times longer than the one before.
const GROWTH: u8 = 16;
const FIRST_STEP_NS: i64 = 1_000_000;

pub(super) struct Run {
    pub key: String,
    /// Its index in the store's streams.
    pub stream: usize,
    /// The numbers of its channel begin again after it.
    pub is_before_restart: bool,
    sequences: (u64, u64),
    /// The capture times of its first and its last readable message.
    times: (i64, i64),
}

/// Runs of one channel whose numbers rise. Their books continue.
pub(super) struct Session {
    pub runs: Vec<Run>,
    pub times: (i64, i64),
    pub window: Window,
}

/// The selected part of a session.
#[derive(Clone, Copy)]
pub(super) struct Window {
    /// `None` if only the standing rows at the end are selected.
    pub first: Option<u64>,
    pub last: u64,
    /// They decide about a loss directly before `first`, or directly after `last`.
    pub times: Option<(i64, i64)>,
}

/// The sessions that meet a selection, the earliest first. `all` has the whole store, and `only` is the selected stream's key.
pub(super) fn selected(
    lookup: &mut Lookup,
    all: &Answer,
    selection: &Selection,
    only: Option<&str>,
) -> Result<Vec<Session>, StoreError> {
    let (from_ns, to_ns) = selection.time.unwrap_or((i64::MIN, i64::MAX));
    let mut channels = channels_between(all, from_ns, to_ns);
    channels.retain(|name, _| only.is_none_or(|key| name_and_run(key).0 == *name));
    for (stream, info) in all.streams().iter().enumerate() {
        if let Some(runs) = channels.get_mut(name_and_run(&info.key).0) {
            runs.extend(Run::read(lookup, stream, info)?);
        }
    }
    let mut sessions = Vec::new();
    for mut runs in channels.into_values().flat_map(split_at_restarts) {
        let Some(last) = runs.iter().rposition(|run| only.is_none_or(|key| run.key == key)) else { continue };
        runs.truncate(last + 1);
        let begin = &runs[if only.is_some() { last } else { 0 }];
        let end = &runs[last];
        let is_lost_end = |loss: &&Span| loss.stream.as_ref() == Some(&end.key) && loss.last > Some(end.sequences.1);
        let lost_end = all.losses().iter().rfind(is_lost_end);
        let times = (begin.times.0, lost_end.map_or(end.times.1, |loss| loss.to_ns));
        let highest = lost_end.and_then(|loss| loss.last).unwrap_or(end.sequences.1);
        let (mut first, mut last) = selection.sequence.unwrap_or((0, u64::MAX));
        if to_ns < times.0 || times.1 < from_ns || highest < first {
            continue;
        }
        let is_instant = first == last || from_ns == to_ns;
        if selection.time.is_some() {
            first = highest_until(lookup, &runs, from_ns.saturating_sub(1))?.saturating_add(1);
            last = highest_until(lookup, &runs, to_ns)?;
        }
        let first = (!is_instant).then_some(first.max(begin.sequences.0));
        sessions.push(Session { runs, times, window: Window { first, last, times: selection.time } });
    }
    sessions.sort_by_key(|session| session.times);
    Ok(sessions)
}

/// An empty list for each channel whose segments lie around some capture times.
fn channels_between(all: &Answer, from_ns: i64, to_ns: i64) -> BTreeMap<&str, Vec<Run>> {
    let mut spans = BTreeMap::new();
    for reader in all.readers() {
        for info in reader.streams().iter().filter(|info| !is_unplaced(&info.key)) {
            for (first, last) in info.segments.iter().map(|&segment| reader.segments()[segment].summary.time_span) {
                let span = spans.entry(name_and_run(&info.key).0).or_insert((first, last));
                *span = (span.0.min(first), span.1.max(last));
            }
        }
    }
    spans.retain(|_, span| span.0 <= to_ns && from_ns <= span.1);
    spans.into_keys().map(|name| (name, Vec::new())).collect()
}

fn split_at_restarts(mut runs: Vec<Run>) -> Vec<Vec<Run>> {
    runs.sort_by_key(|run| run.times.0);
    for later in 1..runs.len() {
        runs[later - 1].is_before_restart = runs[later].sequences.0 <= runs[later - 1].sequences.1;
    }
    let mut sessions: Vec<Vec<Run>> = Vec::new();
    for run in runs {
        match sessions.last_mut() {
            Some(session) if !session[session.len() - 1].is_before_restart => session.push(run),
            _ => sessions.push(vec![run]),
        }
    }
    sessions
}

/// The highest sequence that was captured up to a time; 0 if there is none.
fn highest_until(lookup: &mut Lookup, runs: &[Run], ns: i64) -> Result<u64, StoreError> {
    let Some(run) = runs.iter().rfind(|run| run.times.0 <= ns) else { return Ok(0) };
    let mut selection = Selection::of_stream(&run.key);
    let mut highest = 0;
    let mut step_ns = FIRST_STEP_NS;
    let mut to_ns = ns.min(run.times.1);
    loop {
        let from_ns = to_ns.saturating_sub(step_ns);
        let mut is_found = from_ns <= run.times.0;
        selection.time = Some((from_ns, to_ns));
        each_message(lookup, &selection, |header| {
            highest = highest.max(header.sequence);
            // Higher numbers can have come before a late fill.
            is_found |= header.flags & FLAG_LATE_FILL == 0;
        })?;
        if is_found {
            return Ok(highest);
        }
        to_ns = from_ns;
        step_ns = step_ns.saturating_mul(GROWTH.into());
    }
}

impl Run {
    /// `None` for a stream without numbers.
    fn read(lookup: &mut Lookup, stream: usize, info: &StreamInfo) -> Result<Option<Run>, StoreError> {
        let Some((lowest, highest)) = info.sequences else { return Ok(None) };
        let mut selection = Selection::of_stream(&info.key);
        let mut times: Option<(i64, i64)> = None;
        for end in [lowest, highest] {
            // Damage can hide the message at an end, and the first messages can have come late.
            let mut reach = 1u64;
            let mut is_found = false;
            while !is_found {
                is_found = reach >= highest - lowest;
                selection.sequence = Some((end.saturating_sub(reach), end.saturating_add(reach)));
                each_message(lookup, &selection, |&RecordHeader { capture_ns: ns, flags, .. }| {
                    times = Some(times.map_or((ns, ns), |(first, last)| (first.min(ns), last.max(ns))));
                    is_found |= end == highest || flags & FLAG_LATE_FILL == 0;
                })?;
                reach = reach.saturating_mul(GROWTH.into());
            }
        }
        // The replay of a run without a readable message reports its damage.
        let times = times.unwrap_or((i64::MIN, i64::MAX));
        Ok(Some(Run { key: info.key.clone(), stream, is_before_restart: false, sequences: (lowest, highest), times }))
    }
}

fn each_message(
    lookup: &mut Lookup,
    selection: &Selection,
    mut each: impl FnMut(&RecordHeader),
) -> Result<(), StoreError> {
    let scanned = lookup.scan(selection, |_, found| {
        if found.header.kind.is_data() {
            each(&found.header);
        }
        Ok(ControlFlow::Continue(()))
    });
    scanned.map(drop)
}
