//! The runs and frames that a store had before an import. Finds runs by time, and their messages by number.

pub(crate) mod blocks;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::tri::RangeClass;

use self::blocks::{Blocks, Entry, FrameName, TimedBlock, has_frames};
use crate::coverage::manifest::part::Part;
use crate::coverage::verdict::lost_segments::{LostStream, LostStreams, add_lost_streams, read_lowest_lost};
use crate::read::reader::Reader;
use crate::read::stream_groups;
use crate::segments::known_runs::KnownFiles;
use crate::segments::scan::ScanMode;
use crate::streams::groups::SideGroups;
use crate::{NO_TIME, RecordKind, SegmentSummary, StampSource, StoreError, StreamTotals, parse_key, stream_key};

/// The clocks of two captures can differ by so much, and so long can a run pause. It is the default of `resume_max`.
pub(crate) const NEAR_NS: i64 = 600 * NANOS_PER_SECOND;
/// A repair of a running store numbers missed runs from the next multiple of this. With a run each second, a capture needs 115 days for so many.
pub(crate) const RUNS_APART: u32 = 10_000_000;
/// So many runs before a time and after it are compared, and so many of the newest.
const NEIGHBOURS: usize = 4;
/// Messages that one search reads: 12 KiB for each run that is being compared.
const PAGE_MESSAGES: u64 = 256;
/// Equal frames with one capture time are counted if fewer stored frames lie between them.
const FRAMES_COUNTED: usize = 1 << 16;
/// The blocks of so many seconds stay listed. Each input can have its own clock.
const SECONDS_LISTED: usize = 64;

/// A run of the store: its session and its number.
pub(crate) type RunName = (SessionKey, u32);

/// How far a run reaches.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    pub base: u64,
    /// Retention has left its records from this number on. A late fill can outlive the messages around it.
    pub kept: u64,
    /// The number after its last message or gap.
    pub next: u64,
    /// Its lowest and its highest message. Without any, event records stand for them.
    pub first: Entry,
    pub last: Entry,
}

#[derive(Default)]
struct Run {
    totals: Vec<(usize, StreamTotals)>,
    /// `Some` once it was read.
    extent: Option<Option<Extent>>,
}

struct Segment {
    times: (i64, i64),
    arrival_first: u64,
    is_imported: bool,
    has_frames: bool,
    /// Its runs, until their extents are read.
    unread: Vec<RunName>,
}

/// The messages of a run around the one that was searched last.
#[derive(Default)]
pub(crate) struct Page {
    first: Option<u64>,
    messages: Vec<Entry>,
}

/// All parts of a store, as they were when it was locked.
#[derive(Default)]
pub(crate) struct Snapshot {
    /// If set, the import leaves out the time before it, which retention has deleted.
    pub(crate) kept_from_ns: Option<i64>,
    blocks: Blocks,
    segments: Vec<Segment>,
    runs: BTreeMap<RunName, Run>,
    /// The runs with a known extent: by the capture times of both ends, and by their send times.
    by_time: [BTreeSet<(SessionKey, i64, u32)>; 2],
    seconds: HashMap<i64, Vec<TimedBlock>>,
    /// How often the import has brought each stored frame: the newest frames, and those before.
    seen_frames: [HashMap<FrameName, usize>; 2],
    parts: Vec<PathBuf>,
    /// By stream key. They are read at the first need.
    lowest_lost: Option<BTreeMap<String, u64>>,
    /// The streams of all segments that the manifest describes, because it cannot see a damaged block.
    described: Option<LostStreams>,
    vanished: BTreeSet<RunName>,
    /// They are read at the first need.
    groups: Option<HashMap<RunName, SideGroups>>,
}

impl Snapshot {
    /// Adds the segments of a part.
    pub fn add(&mut self, directory: &Path, files: &KnownFiles) {
        let imported = imported(files);
        self.parts.push(directory.into());
        self.blocks.is_live |= files.is_live;
        for (path, summary) in in_order(directory, files) {
            let mut unread = Vec::new();
            for totals in &summary.streams {
                let Some(name) = parse_key(&totals.key) else { continue };
                self.runs.entry(name).or_default().totals.push((self.segments.len(), totals.clone()));
                unread.push(name);
            }
            let has_frames = summary.streams.iter().any(|totals| has_frames(&totals.key));
            let (arrival_first, is_imported) = (summary.arrivals.0, imported.contains(&summary.arrivals.0));
            self.segments.push(Segment { times: summary.time_span, arrival_first, is_imported, has_frames, unread });
            self.blocks.paths.push(path);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(crate) fn has_live_segment(&self) -> bool {
        self.segments.iter().any(|segment| !segment.is_imported)
    }

    /// The numbers of a session's runs, the highest first.
    pub(crate) fn runs_of(&self, session: SessionKey) -> impl Iterator<Item = u32> {
        self.runs.range((session, 0)..=(session, u32::MAX)).rev().map(|((_, run), _)| *run)
    }

    /// No record of the run has a later capture time.
    pub(crate) fn latest_ns(&self, name: RunName) -> Option<i64> {
        self.runs.get(&name)?.totals.iter().map(|(segment, _)| self.segments[*segment].times.1).max()
    }

    /// Whether the run can have records near these capture times.
    pub(crate) fn is_near(&self, name: RunName, (from, to): (i64, i64)) -> bool {
        let mut times =
            self.runs.get(&name).into_iter().flat_map(|run| &run.totals).map(|(at, _)| self.segments[*at].times);
        times.any(|(min, max)| min <= to.saturating_add(NEAR_NS) && max >= from.saturating_sub(NEAR_NS))
    }

    /// The run of a session that was sent last. It has the highest number, unless an import has added older messages.
    pub fn last_sent(&mut self, session: SessionKey) -> Result<Option<u32>, StoreError> {
        // Runs that begin in one segment are in order. A live run follows all before it, whatever its clock says.
        let (mut rivals, mut seen) = (Vec::new(), None);
        for (name, run) in self.runs.range((session, 0)..=(session, u32::MAX)).rev() {
            let at = run.totals[0].0;
            // Such a run lies in a live segment, and begins with late fills.
            let is_of_repair = name.1 >= RUNS_APART && run.totals[0].1.class(RangeClass::Data).records == 0;
            if is_of_repair || seen.replace(at) != Some(at) {
                rivals.push((name.1, self.segments[at].times.0, self.latest_ns(*name)));
            }
            if !self.segments[at].is_imported && !is_of_repair {
                break;
            }
        }
        let Some(&(highest, from_ns, _)) = rivals.first() else { return Ok(None) };
        rivals.retain(|(.., to_ns)| *to_ns >= Some(from_ns));
        rivals.sort_by_key(|(.., to_ns)| Reverse(*to_ns));
        let mut last = (None, highest);
        for &(run, _, to_ns) in &rivals {
            if rivals.len() > 1 && to_ns >= last.0 {
                last = last.max((self.extent((session, run))?.map(|extent| extent.last.capture_ns), run));
            }
        }
        Ok(Some(last.1))
    }

    /// Whether an import came as far as the segments of a part with these arrival indexes.
    ///
    /// `reached` has the highest stored number that it brought of each run. Its `times` count for a segment with only frames.
    pub(crate) fn is_reached(
        &self,
        part: &Path,
        (first, next): (u64, u64),
        reached: &BTreeMap<RunName, Option<u64>>,
        times: Option<(i64, i64)>,
    ) -> bool {
        let is_meant = |at: usize| {
            (first..next).contains(&self.segments[at].arrival_first) && self.blocks.paths[at].parent() == Some(part)
        };
        let mut only_frames: BTreeSet<usize> =
            (0..self.segments.len()).filter(|at| is_meant(*at) && self.segments[*at].has_frames).collect();
        for (name, run) in &self.runs {
            for (at, totals) in run.totals.iter().filter(|(at, _)| is_meant(*at)) {
                let Some(highest) = messages(totals).map(|(_, max)| max).max() else { continue };
                if reached.get(name).copied().flatten() < Some(highest) {
                    return false;
                }
                only_frames.remove(at);
            }
        }
        only_frames.iter().all(|at| times.is_some_and(|(from, to)| (from..=to).contains(&self.segments[*at].times.1)))
    }

    /// Reads the extents of all runs near these capture times.
    pub(crate) fn load_extents(&mut self, from: i64, to: i64) -> Result<(), StoreError> {
        let (from, to) = (from.saturating_sub(NEAR_NS), to.saturating_add(NEAR_NS));
        let near = self.segments.iter_mut().filter(|segment| segment.times.0 <= to && segment.times.1 >= from);
        let names: Vec<RunName> = near.flat_map(|segment| std::mem::take(&mut segment.unread)).collect();
        names.into_iter().try_for_each(|name| self.extent(name).map(drop))
    }

    /// The runs of a session that can have messages of these capture times and send times.
    pub(crate) fn candidates(&self, session: SessionKey, times: [(i64, i64); 2]) -> BTreeSet<u32> {
        let mut runs: BTreeSet<u32> = self.runs_of(session).take(NEIGHBOURS).collect();
        for (known, (from, to)) in self.by_time.iter().zip(times).filter(|(_, (from, _))| *from != NO_TIME) {
            let at = |time_ns| (session, time_ns, 0);
            let before = known.range(at(i64::MIN)..at(from)).rev().take(2 * NEIGHBOURS);
            let after = known.range(at(to)..at(i64::MAX)).take(2 * NEIGHBOURS);
            runs.extend(before.chain(known.range(at(from)..at(to.max(from)))).chain(after).map(|(.., run)| *run));
        }
        runs
    }

    /// The sessions that have a run with a known extent.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = SessionKey> {
        let known = &self.by_time[0];
        let next_session = |&&(session, ..): &&(SessionKey, i64, u32)| {
            known.range((Bound::Excluded((session, i64::MAX, u32::MAX)), Bound::Unbounded)).next()
        };
        std::iter::successors(known.first(), next_session).map(|(session, ..)| *session)
    }

    /// The groups of a run's sides, as far as the store knows them.
    pub(crate) fn groups(&mut self, name: RunName) -> Result<SideGroups, StoreError> {
        let all = self.groups.take().map_or_else(|| read_groups(&self.parts), Ok)?;
        Ok(self.groups.insert(all).get(&name).copied().unwrap_or_default())
    }

    /// The lowest number that the run had in a damaged or missing segment.
    pub(crate) fn lowest_lost(&mut self, name: RunName) -> Result<Option<u64>, StoreError> {
        let all = self.lowest_lost.take().map_or_else(|| read_lowest_lost(&self.parts), Ok)?;
        Ok(self.lowest_lost.insert(all).get(&stream_key(&name.0, name.1)).copied())
    }

    /// The runs of a session that have had messages, and have no readable one. Load the extents of their time first.
    pub(crate) fn vanished_runs(&mut self, session: SessionKey) -> Result<Vec<(u32, LostStream)>, StoreError> {
        if self.described.is_none() {
            let mut all = LostStreams::new();
            self.parts.iter().try_for_each(|part| add_lost_streams(&Part::open(part)?, |_| true, &mut all))?;
            let names = all.keys().filter_map(|key| parse_key(key));
            self.vanished.extend(names.filter(|name| !self.runs.get(name).is_some_and(Run::has_messages)));
            self.described = Some(all);
        }

        let described = |&(_, run): &RunName| Some((run, *self.described.as_ref()?.get(&stream_key(&session, run))?));
        Ok(self.vanished.range((session, 0)..=(session, u32::MAX)).filter_map(described).collect())
    }

    /// `None` if the store has no readable record of the run.
    pub(crate) fn extent(&mut self, name: RunName) -> Result<Option<Extent>, StoreError> {
        let Some(run) = self.runs.get_mut(&name) else { return Ok(None) };
        if run.extent.is_none()
            && let Some(Extent { first, last, .. }) = *run.extent.insert(run.read_extent(&mut self.blocks)?)
        {
            self.by_time[0].extend([first, last].map(|end| (name.0, end.capture_ns, name.1)));
            self.by_time[1].extend([first, last].map(|end| (name.0, end.send_ns, name.1)));
        }

        let extent = run.extent.flatten();
        if extent.is_none_or(|extent| extent.first.kind != RecordKind::Message) && run.has_messages() {
            self.vanished.insert(name);
        }
        Ok(extent)
    }

    /// The stored message with this number. `page` must be used for this run only.
    pub(crate) fn message(&mut self, name: RunName, page: &mut Page, number: u64) -> Result<Option<Entry>, StoreError> {
        let first = number - number % PAGE_MESSAGES;
        if page.first != Some(first) {
            let read = |run: &Run| run.entries(&mut self.blocks, (first, first + (PAGE_MESSAGES - 1)));
            let mut messages = self.runs.get(&name).map(read).transpose()?.unwrap_or_default();
            messages.retain(|entry| entry.kind == RecordKind::Message);
            messages.sort_by_key(|entry| entry.sequence);
            *page = Page { first: Some(first), messages };
        }
        Ok(page.messages.binary_search_by_key(&number, |entry| entry.sequence).ok().map(|at| page.messages[at]))
    }

    /// Whether a number from `since_ns` or later was in a segment that retention has taken during the import.
    /// That segment's time then counts as pruned.
    pub(crate) fn was_deleted(&mut self, session: SessionKey, number: u64, since_ns: i64) -> bool {
        let end_ns = self.blocks.deleted.iter().map(|at| self.segments[*at].times.1).max();
        let Some(end_ns) = end_ns.filter(|&end_ns| since_ns <= end_ns) else { return false };
        let mut all = self.runs.range((session, 0)..=(session, u32::MAX)).flat_map(|(_, run)| &run.totals);
        let was_there = all.any(|(at, totals)| {
            self.blocks.deleted.contains(at) && messages(totals).any(|(min, max)| (min..=max).contains(&number))
        });
        self.kept_from_ns = self.kept_from_ns.max(was_there.then(|| end_ns.saturating_add(1)));
        was_there
    }

    /// Whether the store has this frame. Each stored frame stands for one frame of the import.
    pub(crate) fn take_frame(&mut self, name: FrameName) -> Result<bool, StoreError> {
        let from = name.0.saturating_sub(name.0.rem_euclid(NANOS_PER_SECOND));
        if !self.seconds.contains_key(&from) {
            self.list_second(from)?;
        }
        let mut stored = 0;
        for (block, ..) in self.seconds[&from].iter().filter(|(_, min, max)| (*min..=*max).contains(&name.0)) {
            let frames = &self.blocks.block(*block)?.frames;
            stored += frames.partition_point(|own| *own <= name) - frames.partition_point(|own| *own < name);
        }
        if stored == 0 {
            return Ok(false);
        }
        let [newest, before] = &mut self.seen_frames;
        if newest.len() >= FRAMES_COUNTED {
            *before = std::mem::take(newest);
        }
        let seen_frames = newest.entry(name).or_insert_with(|| before.get(&name).copied().unwrap_or(0));
        *seen_frames += 1;
        Ok(*seen_frames <= stored)
    }

    fn list_second(&mut self, from: i64) -> Result<(), StoreError> {
        let (to, mut blocks) = (from.saturating_add(NANOS_PER_SECOND), Vec::new());
        for (at, Segment { times, has_frames, .. }) in self.segments.iter().enumerate() {
            if *has_frames && times.0 <= to && times.1 >= from {
                blocks.extend(self.blocks.between(at, from, to)?);
            }
        }
        if self.seconds.len() >= SECONDS_LISTED {
            self.seconds.clear();
        }
        self.seconds.insert(from, blocks);
        Ok(())
    }
}

impl Run {
    /// By the indexes of its segments.
    fn has_messages(&self) -> bool {
        self.totals.iter().any(|(_, totals)| messages(totals).next().is_some())
    }

    /// The entries of the segments whose messages reach into `first..=last`.
    fn entries(&self, blocks: &mut Blocks, (first, last): (u64, u64)) -> Result<Vec<Entry>, StoreError> {
        let (mut found, mut read) = (Vec::new(), None);
        for (segment, totals) in &self.totals {
            // The table of a segment can have a key twice.
            if messages(totals).any(|(min, max)| min <= last && max >= first) && read.replace(segment) != Some(segment)
            {
                found.extend(blocks.entries((*segment, &totals.key), (first, last), usize::MAX)?);
            }
        }
        Ok(found)
    }

    fn read_extent(&self, blocks: &mut Blocks) -> Result<Option<Extent>, StoreError> {
        let top_of = |totals: &StreamTotals| totals.classes.iter().map(|class| class.max).max().unwrap_or(0);
        let highest = self.totals.iter().max_by_key(|(_, totals)| top_of(totals));
        let Some(highest) = highest else { return Ok(None) };
        let top = top_of(&highest.1);
        let mut ends = blocks.entries((highest.0, &highest.1.key), (top, top), usize::MAX)?;
        // A base is the only number that a record names without using it.
        let top_is_free = !ends.is_empty() && ends.iter().all(|entry| entry.kind == RecordKind::StreamBegin);
        // After retention, the oldest segment can have only the run's end at a stop. That record names no number.
        for (segment, totals) in self.totals.iter().take(2) {
            let oldest = blocks.entries((*segment, &totals.key), (0, u64::MAX), 1)?;
            if !oldest.is_empty() {
                ends.extend(oldest);
                break;
            }
        }
        let spans = self.totals.iter().flat_map(|(_, totals)| messages(totals));
        let span = spans.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let in_order = self.totals.iter().filter_map(|(_, totals)| totals.class(RangeClass::Data).span());
        let in_order = in_order.map(|(min, _)| min).min().unwrap_or(u64::MAX);
        let first_fill = span.map(|(min, _)| min).filter(|min| *min < in_order);
        let events = ends.iter().filter(|entry| entry.kind != RecordKind::Message).map(|entry| entry.sequence);
        // Events that reach down to the first fill are those of a repaired morning. They outlive its day.
        let kept = events.min().filter(|lowest| Some(*lowest) > first_fill).unwrap_or(u64::MAX).min(in_order);
        for number in span.into_iter().flat_map(<[u64; 2]>::from) {
            ends.extend(self.entries(blocks, (number, number))?);
        }
        // Both ends can be damaged.
        let mut others = self
            .totals
            .iter()
            .flat_map(|(_, totals)| messages(totals))
            .flat_map(|(min, max)| (min..=max).step_by(((max - min) / PAGE_MESSAGES + 1) as usize));
        while ends.is_empty()
            && let Some(number) = others.next()
        {
            ends = self.entries(blocks, (number, number))?;
        }
        let base = ends.iter().map(|entry| entry.sequence).chain(span.map(|(min, _)| min)).min().unwrap_or(top);
        if ends.iter().any(|entry| entry.kind == RecordKind::Message) {
            ends.retain(|entry| entry.kind == RecordKind::Message);
        }
        ends.sort_by_key(|entry| (entry.sequence, entry.capture_ns));
        let next = top.saturating_add(u64::from(!top_is_free));
        Ok(ends.first().zip(ends.last()).map(|(&first, &last)| Extent { base, kept, next, first, last }))
    }
}

fn read_groups(parts: &[PathBuf]) -> Result<HashMap<RunName, SideGroups>, StoreError> {
    let mut all = HashMap::<RunName, SideGroups>::new();
    for part in parts {
        let mut reader = match Reader::open_part(part, ScanMode::Index, None) {
            Err(StoreError::NoStore(_)) => continue,
            reader => reader?,
        };

        let of_streams = stream_groups::of_streams(&mut reader);
        for (stream, groups) in reader.streams().iter().zip(of_streams) {
            if let Some(name) = parse_key(&stream.key) {
                all.entry(name).or_default().complete(groups);
            }
        }
    }
    Ok(all)
}

/// The lowest and the highest number of the messages in order, and of the late fills.
fn messages(totals: &StreamTotals) -> impl Iterator<Item = (u64, u64)> {
    [RangeClass::Data, RangeClass::Late].into_iter().filter_map(|class| totals.class(class).span())
}

/// The first arrival indexes of the segments from files. With the times of a device, only the header shows this.
pub(crate) fn imported(files: &KnownFiles) -> BTreeSet<u64> {
    let indexed = files.indexed.iter().map(|entry| (entry.info.stamp_source, &entry.summary));
    let all = indexed.chain(files.others.iter().map(|(_, summary)| (summary.stamp_source, summary)));
    all.filter(|(source, _)| *source == StampSource::File).map(|(_, summary)| summary.arrivals.0).collect()
}

/// The segments with records, the oldest first.
pub(crate) fn in_order<'a>(directory: &Path, files: &'a KnownFiles) -> Vec<(PathBuf, &'a SegmentSummary)> {
    let indexed = files.indexed.iter().map(|entry| (directory.join(entry.name()), &entry.summary));
    let mut segments: Vec<(PathBuf, &SegmentSummary)> =
        indexed.chain(files.others.iter().map(|(path, summary)| (path.clone(), summary))).collect();
    segments.sort_by_key(|(_, summary)| summary.arrivals);
    segments
}
