//! The runs of a merge: their order within a session, how far each has come, and which of their segments a repair has displaced.

use std::collections::{BTreeSet, HashMap, HashSet};

use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::tri::RangeClass;

use super::scope::Progress;
use crate::read::numberings::edges::{self, Edges, Stored};
use crate::read::numberings::{Numberings, RunExtent};
use crate::{Reader, StoreError, is_of_feed};

/// Two imports that follow each other can overlap by the delay between the lines.
const OVERLAP_NS: i64 = 10 * NANOS_PER_MILLI;

/// The place of a message in its session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Place {
    /// The runs before its own.
    pub rank: usize,
    pub sequence: u64,
}

/// One stream of the caller.
#[derive(Default)]
pub(super) struct Run {
    pub key: Box<str>,
    /// `None` if it has no message to merge.
    pub session: Option<usize>,
    pub rank: usize,
    /// Its lowest and its highest stored message.
    pub lowest: u64,
    pub highest: u64,
    /// No lower number comes.
    next: u64,
    /// Its messages below this number need no choice.
    pub free_until: u64,
    /// The caller has got the gap records below this number.
    pub marked: u64,
    /// The caller has had a record of it.
    pub has_begun: bool,
    pub is_open: bool,
    /// The capture time of its last gap in the usual reading. The fills of a gap can be much older.
    pub gap_ns: Option<i64>,
}

impl Run {
    #[inline(always)]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// The lowest number that has come neither as a message nor in a gap record.
    pub fn unexplained(&self) -> u64 {
        self.next.max(self.marked)
    }

    /// The caller has the messages up to `last`. Only this function moves `next`.
    #[inline(always)]
    pub fn pass(&mut self, last: u64) {
        debug_assert!(last >= self.next, "each number comes once");
        self.next = last.saturating_add(1);
    }

    /// Takes over a progress that is further than its own.
    pub fn continue_at(&mut self, progress: Progress) {
        let (Progress::From(next) | Progress::Open(next) | Progress::Ended(next)) = progress else { return };
        if next > self.next {
            self.pass(next - 1);
        }
        self.has_begun |= !matches!(progress, Progress::From(_));
        self.is_open = matches!(progress, Progress::Open(_));
    }

    pub fn place(&self, sequence: u64) -> Place {
        Place { rank: self.rank, sequence }
    }
}

pub(super) struct Runs {
    /// In the caller's order.
    pub all: Vec<Run>,
    /// Those that have a session.
    pub by_key: HashMap<Box<str>, usize>,
    pub sessions: usize,
    /// A part, a segment and a stream's id in it. Its imported messages stand behind later ones.
    pub displaced: HashSet<(usize, usize, u32)>,
}

impl Runs {
    pub fn find(parts: &mut [&mut Reader], streams: &[(&str, Progress)]) -> Result<Runs, StoreError> {
        let mut all = Vec::new();
        let mut by_key = HashMap::new();
        for (stream, &(key, progress)) in streams.iter().enumerate() {
            let mut run = Run { key: key.into(), ..Run::default() };
            if progress != Progress::Unwanted && is_of_feed(key) {
                run.continue_at(progress);
                let infos = parts.iter().filter_map(|part| Some(&part.streams()[part.stream_with_key(key)?]));
                let stored = infos.filter_map(|info| info.sequences).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
                (run.lowest, run.highest) = stored.unwrap_or_default();
                by_key.extend((stored.is_some() && run.next <= run.highest).then(|| (key.into(), stream)));
            }
            all.push(run);
        }

        let numberings = Numberings::find(parts, |key| by_key.contains_key(key))?;
        for (session, extents) in numberings.sessions().enumerate() {
            for (rank, extent) in extents.iter().enumerate() {
                let run = &mut all[by_key[&*extent.key]];
                run.session = Some(session);
                run.rank = rank;
            }
        }
        by_key.retain(|_, stream| all[*stream].session.is_some());

        let displaced = displaced(parts, numberings.runs())?;
        Ok(Runs { all, by_key, sessions: numberings.sessions().count(), displaced })
    }
}

/// Finds the segments in which a run has imported messages behind later ones, such as Monday's evening behind Tuesday.
///
/// A live capture's clock can be set back, so its own messages never count. A mistake here costs speed, or order between sessions.
fn displaced(parts: &mut [&mut Reader], runs: &[RunExtent]) -> Result<HashSet<(usize, usize, u32)>, StoreError> {
    if runs.len() < 2 {
        return Ok(HashSet::new());
    }

    let by_key: HashMap<&str, &RunExtent> = runs.iter().map(|run| (&*run.key, run)).collect();
    let mut ends = further_ends(parts, &by_key)?;
    ends.extend(runs.iter().filter_map(|run| run.last));
    let imported_ends =
        BTreeSet::from_iter(ends.iter().filter(|end| end.is_imported).map(|end| (end.part, end.arrival)));

    let mut known_times = vec![Vec::new(); parts.len()];
    for record in runs.iter().filter_map(|run| run.first).chain(ends) {
        known_times[record.part].push((record.arrival, record.capture_ns));
    }
    for (times, reader) in known_times.iter_mut().zip(&*parts) {
        let summaries = reader.segments().iter().map(|segment| &segment.summary);
        times.extend(summaries.filter_map(|summary| Some((summary.arrivals.1, summary.times()?.1))));
        times.sort_unstable();
        times.dedup_by(|next, kept| next.1 <= kept.1);
    }
    let is_behind = |part: usize, arrival: u64, capture_ns: i64| {
        let before = known_times[part].partition_point(|&(other, _)| other < arrival).checked_sub(1);
        before.is_some_and(|before| capture_ns.saturating_add(OVERLAP_NS) < known_times[part][before].1)
    };
    let is_displaced = |message: Stored| is_behind(message.part, message.arrival, message.capture_ns);

    // The totals show a segment that reaches behind earlier ones. Within a segment, a repair stores each stream after the end of another.
    let (mut displaced, mut unread, mut firsts) = (HashSet::new(), Vec::new(), Vec::new());
    for (part, reader) in parts.iter().enumerate() {
        for (totals, Edges { lowest, highest }) in Edges::in_segments(part, reader, RangeClass::Data) {
            let Some(run) = by_key.get(&*totals.key) else { continue };
            let summary = &reader.segments()[lowest.segment].summary;
            let next_end = imported_ends.range((part, summary.arrivals.0)..).next();
            let has_end = next_end.is_some_and(|end| *end <= (part, summary.arrivals.1));
            if !has_end && !is_behind(part, summary.arrivals.0, summary.time_span.0) {
                continue;
            }

            if run.last.is_some_and(|last| last.is_imported && run.edges().highest == highest && is_displaced(last)) {
                displaced.insert((part, lowest.segment, lowest.id));
            } else if run.first.is_some() && run.edges().lowest == lowest {
                firsts.push((lowest, run.first));
            } else {
                unread.push(lowest);
            }
        }
    }

    firsts.extend(unread.iter().copied().zip(edges::read_all(parts, &unread)?));
    for (edge, first) in firsts {
        // If the segment has a second copy, the reading has found the first one.
        let begin = parts[edge.part].segments()[edge.segment].summary.arrivals.0;
        if first.is_some_and(|first| !first.is_imported || first.arrival < begin || is_displaced(first)) {
            displaced.insert((edge.part, edge.segment, edge.id));
        }
    }
    Ok(displaced)
}

/// The imported ends of streams in other segments than their last messages. Fills leave one, and so does a source that lacks the rest.
fn further_ends(parts: &mut [&mut Reader], by_key: &HashMap<&str, &RunExtent>) -> Result<Vec<Stored>, StoreError> {
    let mut ends = Vec::new();
    for (part, reader) in parts.iter_mut().enumerate() {
        // The record of an end has the sequence 0.
        let marks = Edges::in_segments(part, reader, RangeClass::Mark).filter(|(_, edges)| edges.lowest.sequence == 0);
        let further = Vec::from_iter(marks.filter_map(|(totals, Edges { lowest, .. })| {
            let run = by_key.get(&*totals.key)?;
            let (last, has_fills) = (run.edges().highest, totals.class(RangeClass::Late).records > 0);
            let may_be_imported = has_fills || run.last.is_some_and(|last| last.is_imported);
            (may_be_imported && (last.part, last.segment) != (part, lowest.segment)).then_some(lowest)
        }));

        for of_segment in further.chunk_by(|a, b| a.segment == b.segment) {
            ends.extend(edges::read_imported_ends(reader, of_segment)?);
        }
    }
    Ok(ends)
}
