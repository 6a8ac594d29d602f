//! Chooses the runs that a selection needs, and turns its times into sequences. A late fill then counts at its place.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;

use sluice_base::units::{NANOS_PER_SECOND, message_range};
use sluice_base::wire::framing::lags::LAG_NS_MAX;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::tri::{FLAG_LATE_FILL, RecordHeader};
use sluice_store::coverage::{ALL_TIMES, Cause, Span};
use sluice_store::{Answer, Selection, StoreError, StreamInfo, is_unplaced};

use super::calendar::Calendar;
use super::venues::Plain;
use crate::tables::stream::name_and_run;
use crate::tables::streams::Lookup;

/// Each step of a search backwards is so many times longer than the one before.
const GROWTH: u8 = 16;
const FIRST_STEP_NS: i64 = 1_000_000;
/// The longest interval of heartbeats. Where a capture ends, the verdict lets a channel be silent for its interval.
const QUIET_NS: i64 = 60 * NANOS_PER_SECOND;

pub(super) struct Run {
    pub key: String,
    /// Its index in the store's streams.
    pub stream: usize,
    /// The numbers of its channel begin again after it.
    pub is_before_restart: bool,
    sequences: (u64, u64),
    /// The capture times of its first and its last readable message.
    times: (i64, i64),
    /// As `times`. But where damage hides an end, it has the time of the run's segments.
    outer_times: (i64, i64),
}

/// Runs of one channel whose numbers rise. Their books continue.
pub(super) struct Session {
    pub runs: Vec<Run>,
    pub times: (i64, i64),
    pub window: Window,
    /// The capture time up to which its books stand after the last message. A day file has none.
    pub until_ns: Option<i64>,
}

impl Session {
    /// A loss up to the end of the selection that is not among the selection's own losses, `told`.
    pub fn earlier_loss(&self, losses: &[Span], told: &[Span]) -> Option<String> {
        let begin = &self.runs[0];
        let name = name_and_run(&begin.key).0.escape_debug();
        if begin.sequences.0 > 1 {
            return Some(format!("late start: {name} begins with message {}", begin.sequences.0));
        }
        let is_own = |loss: &&Span| self.runs.iter().any(|run| loss.stream.as_ref() == Some(&run.key));
        let loss = losses.iter().filter(is_own).find(|loss| loss.first.is_some_and(|at| at <= self.window.last))?;
        let (first, last) = loss.first.zip(loss.last).filter(|_| !told.contains(loss))?;
        Some(format!("{}: {} of {name}", loss.cause.text(), message_range(first, last)))
    }

    /// A loss after the selection that can hide a break of a selected trade. `calendar` is that of its venue.
    pub fn later_loss(&self, losses: &[Span], told: &[Span], mut calendar: Calendar) -> Option<String> {
        let Window { last, times, .. } = self.window;
        let end_ns = times.map_or(self.times.1, |(_, to_ns)| to_ns.min(self.times.1));
        let until_ns = calendar.times(end_ns).end;

        let is_own = |loss: &Span| self.runs.iter().any(|run| loss.stream.as_ref() == Some(&run.key));
        let is_later =
            |loss: &Span| loss.last.map_or(loss.to_ns > end_ns, |lost| lost > last) && loss.from_ns < until_ns;
        let hides = |loss: &&Span| is_own(loss) && is_later(loss) && !told.contains(loss);
        let loss = losses.iter().filter(|loss| loss.cause != Cause::LateStart || last == 0).find(hides)?;
        let name = name_and_run(&self.runs[0].key).0.escape_debug();
        let lost = loss.first.zip(loss.last).map_or("a part".into(), |(first, last)| message_range(first, last));
        Some(format!("{}: {lost} of {name}", loss.cause.text()))
    }
}

/// The selected part of a session.
#[derive(Clone, Copy)]
pub(super) struct Window {
    /// `None` if only the standing rows at the end are selected.
    pub first: Option<u64>,
    pub last: u64,
    /// They decide about a loss directly before `first`, or directly after `last`.
    pub times: Option<(i64, i64)>,
    /// It is an instant at which the messages after `last` can have been sent already, although they came later.
    pub is_before_late: bool,
}

/// The sessions that meet the selection of `asked`, the earliest first. `all` has the whole store.
///
/// A break can follow its trade after the selection. So with `is_trades`, a session has its later runs too, and at NYSE the
/// sessions after a failover follow with an empty window.
pub(super) fn selected(
    all: &mut Answer,
    asked: &Answer,
    sequences: Option<(u64, u64)>,
    is_trades: bool,
) -> Result<Vec<Session>, StoreError> {
    let (from_ns, to_ns) = asked.selected_times().unwrap_or(ALL_TIMES);
    if let Some(file) = asked.notes().message_file() {
        let (key, times) = (file.key().into(), file.times());
        let run = Run { key, stream: 0, is_before_restart: false, sequences: (1, u64::MAX), times, outer_times: times };
        let window = Window { first: Some(0), last: u64::MAX, times: None, is_before_late: false };
        return Ok(vec![Session { runs: vec![run], times, window, until_ns: None }]);
    }

    let lookup = &mut Lookup::of(asked);
    let marks = all.marks()?;
    let mut channels = channels_between(&segment_times(all), &marks, from_ns, to_ns);
    let named = all.streams().iter().filter(|info| asked.has_selected(&info.key));
    let named: HashSet<&str> = named.map(|info| name_and_run(&info.key).0).collect();
    channels.retain(|name| named.contains(name.as_str()));
    let numberings = all.numberings(|key| channels.contains(name_and_run(key).0))?;

    let stored = segment_times(all);
    let streams: HashMap<&str, usize> = all.streams().iter().map(|info| info.key.as_str()).zip(0..).collect();
    let mut sessions: Vec<Session> = Vec::new();
    for numbering in numberings.iter() {
        let mut runs = Vec::new();
        for key in numbering.runs.iter().map(|run| &*run.key) {
            let times = stored.get(key).copied().unwrap_or(ALL_TIMES);
            runs.extend(Run::read(lookup, streams[key], &all.streams()[streams[key]], times)?);
        }
        runs.last_mut().into_iter().for_each(|run| run.is_before_restart = numbering.is_before_restart);

        let Some(run) = runs.first() else { continue };
        let follows_failover = sessions.last().is_some_and(|before| {
            let is_same_day = run.times.0 < Calendar::new(false).times(before.times.1).end;
            name_and_run(&before.runs[0].key).0 == name_and_run(&run.key).0 && is_same_day
        });
        let mut read_on = |runs: Vec<Run>| {
            if is_trades && follows_failover && Plain::of(&runs[0].key) == Some(Plain::Pillar) {
                let window = Window { first: None, last: 0, times: None, is_before_late: false };
                sessions.push(Session { times: runs[0].times, runs, window, until_ns: None });
            }
        };

        let is_selected = |run: &Run| asked.has_selected(&run.key);
        let Some((first, last)) = runs.iter().position(is_selected).zip(runs.iter().rposition(is_selected)) else {
            read_on(runs);
            continue;
        };
        let later_runs = runs.split_off(last + 1);
        let is_continued = !later_runs.is_empty();
        let begin = &runs[first];
        let end = &runs[last];
        let (from_ns, to_ns) = asked.selected_times_of(&end.key);
        let window_times = asked.selected_times().map(|_| (from_ns, to_ns));
        let is_lost_end = |loss: &&Span| loss.stream.as_ref() == Some(&end.key) && loss.last > Some(end.sequences.1);
        let lost_end = all.losses().iter().rfind(is_lost_end);
        let times = (begin.times.0, lost_end.map_or(end.times.1, |loss| loss.to_ns));
        let highest = lost_end.and_then(|loss| loss.last).unwrap_or(end.sequences.1);
        let (mut first, mut last) = sequences.unwrap_or((0, u64::MAX));
        let own_marks = marks.get(&end.key).cloned().unwrap_or_default();
        let own_marks = own_marks.filter_map(|mark| (mark.next <= highest.saturating_add(1)).then_some(mark));
        let mut until_ns = last_packet_ns(&own_marks, lost_end.map_or(end.outer_times.1, |loss| loss.to_ns));
        if own_marks.end.is_none() && !end.is_before_restart && !is_continued {
            let quiet_ns =
                all.times().map_or(until_ns, |store| store.1.clamp(until_ns, until_ns.saturating_add(QUIET_NS)));
            // A stop writes records too, but only packets show that the capture still received the feed.
            let ends_in_quiet = (until_ns..=quiet_ns).contains(&to_ns);
            if !ends_in_quiet || has_packet_since(lookup, &marks, to_ns)? {
                until_ns = quiet_ns;
            }
        }
        if to_ns < from_ns.max(begin.outer_times.0) || until_ns < from_ns || highest < first {
            read_on(runs.into_iter().chain(later_runs).collect());
            continue;
        }
        let is_instant = !is_trades && (first == last || from_ns == to_ns);
        if window_times.is_some() {
            first = highest_until(lookup, &runs, from_ns.saturating_sub(1), FIRST_STEP_NS)?.saturating_add(1);
            // The newest messages can be those of a slow side, which higher numbers have overtaken.
            let step_ns = if to_ns == ALL_TIMES.1 { FIRST_STEP_NS } else { LAG_NS_MAX };
            last = highest_until(lookup, &runs, to_ns, step_ns)?;
        }
        let late = runs.iter().filter_map(|run| asked.last_late_message(&run.key)).max().filter(|&late| late > last);
        let last = late.filter(|_| !is_instant).unwrap_or(last);
        let first = (!is_instant).then_some(first.max(begin.sequences.0));
        let mut window = Window { first, last, times: window_times, is_before_late: is_instant && late.is_some() };
        if is_trades && is_continued {
            window.last = last.min(end.sequences.1);
            runs.extend(later_runs);
        }
        sessions.push(Session { runs, times, window, until_ns: Some(until_ns) });
    }
    sessions.sort_by_key(|session| session.times);
    Ok(sessions)
}

/// A book stands after its last message, as long as its channel sends heartbeats.
fn last_packet_ns(marks: &Marks, message_ns: i64) -> i64 {
    marks.last_heartbeat.iter().chain(&marks.end).map(|mark| mark.at_ns).fold(message_ns, i64::max)
}

/// Whether any channel has a message or a heartbeat at this time, or later.
fn has_packet_since(lookup: &mut Lookup, marks: &HashMap<String, Marks>, ns: i64) -> Result<bool, StoreError> {
    let mut is_found = marks.values().any(|marks| last_packet_ns(marks, i64::MIN) >= ns);
    if !is_found {
        lookup.scan(&Selection::between(ns, i64::MAX), |_, found| {
            is_found = found.header.kind.is_data();
            Ok(if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    Ok(is_found)
}

fn widen<'a>(spans: &mut BTreeMap<&'a str, (i64, i64)>, name: &'a str, (first, last): (i64, i64)) {
    let span = spans.entry(name).or_insert((first, last));
    *span = (span.0.min(first), span.1.max(last));
}

/// By the key of each run: the capture times of its segments.
fn segment_times(all: &Answer) -> BTreeMap<&str, (i64, i64)> {
    let mut spans = BTreeMap::new();
    for reader in all.readers() {
        for info in reader.streams().iter().filter(|info| !is_unplaced(&info.key)) {
            for &segment in &info.segments {
                widen(&mut spans, &info.key, reader.segments()[segment].summary.time_span);
            }
        }
    }
    spans
}

/// The channels that can have a book between some capture times.
fn channels_between(
    stored: &BTreeMap<&str, (i64, i64)>,
    marks: &HashMap<String, Marks>,
    from_ns: i64,
    to_ns: i64,
) -> HashSet<String> {
    let mut spans = BTreeMap::new();
    for (&key, &(first, last)) in stored {
        let last = marks.get(key).map_or(last, |marks| last_packet_ns(marks, last));
        widen(&mut spans, name_and_run(key).0, (first, last.saturating_add(QUIET_NS)));
    }
    spans.retain(|_, span| span.0 <= to_ns && from_ns <= span.1);
    spans.into_keys().map(String::from).collect()
}

/// The highest sequence that was captured up to a time; 0 if there is none. It looks back by at least `step_ns`.
fn highest_until(lookup: &mut Lookup, runs: &[Run], ns: i64, mut step_ns: i64) -> Result<u64, StoreError> {
    let Some(run) = runs.iter().rfind(|run| run.times.0 <= ns) else { return Ok(0) };
    let mut selection = Selection::of_stream(&run.key);
    let mut highest = 0;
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
    /// `None` for a stream without numbers. `stored` has the times of its segments.
    fn read(
        lookup: &mut Lookup,
        stream: usize,
        info: &StreamInfo,
        stored: (i64, i64),
    ) -> Result<Option<Run>, StoreError> {
        let Some((lowest, highest)) = info.sequences else { return Ok(None) };
        let mut selection = Selection::of_stream(&info.key);
        let mut times: Option<(i64, i64)> = None;
        let mut readable = (u64::MAX, 0);
        for end in [lowest, highest] {
            // Damage can hide the message at an end, and the first messages can have come late.
            let mut reach = 1u64;
            let mut is_found = false;
            while !is_found {
                is_found = reach >= highest - lowest;
                selection.sequence = Some((end.saturating_sub(reach), end.saturating_add(reach)));
                each_message(lookup, &selection, |&RecordHeader { capture_ns: ns, flags, sequence, .. }| {
                    readable = (readable.0.min(sequence), readable.1.max(sequence));
                    times = Some(times.map_or((ns, ns), |(first, last)| (first.min(ns), last.max(ns))));
                    is_found |= end == highest || flags & FLAG_LATE_FILL == 0;
                })?;
                reach = reach.saturating_mul(GROWTH.into());
            }
        }
        // The replay of a run without a readable message reports its damage.
        let times = times.unwrap_or(ALL_TIMES);
        let first_ns = if readable.0 == lowest { times.0 } else { stored.0 };
        let last_ns = if readable.1 == highest { times.1 } else { stored.1 };
        Ok(Some(Run {
            key: info.key.clone(),
            stream,
            is_before_restart: false,
            sequences: (lowest, highest),
            times,
            outer_times: (first_ns, last_ns),
        }))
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
