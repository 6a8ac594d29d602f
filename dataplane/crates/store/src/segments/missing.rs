//! Finds what a store lacks between its readable segments: missing segments, and the records of damaged ones.
//!
//! For a missing segment, two signs must agree: a number is absent between two segments, and the arrival indexes of these two do not follow each other. A crash
//! can skip a number, and a writer can lose records, but neither does both. Deleted oldest segments are no sign: retention does that.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use sluice_base::wire::tri::{RangeClass, StampSource};

use crate::segments::holes::{Extent, Hole, arrivals_between, times_between};
use crate::segments::scan::{Damage, LostSequences, whole_file};
use crate::segments::summary::SegmentSummary;

/// One or more segments that are missing between two others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingSegments {
    /// Number of the first missing segment.
    pub first: u64,
    /// Number of the last missing segment.
    pub last: u64,
    /// Records that the store received between the two existing segments.
    pub records: u64,
    /// Capture times around the missing records, UTC ns.
    pub times: (i64, i64),
    /// Missing sequences of each stream. `first` is 0 if the stream's beginning is missing too.
    pub lost: Vec<LostSequences>,
}

/// The last position of a stream in the segments read so far.
#[derive(Clone, Copy, Debug)]
struct LastSeen {
    sequence: u64,
    segment: u64,
    /// The stream has ended there.
    ended: bool,
    /// The number of gaps before it.
    gaps: usize,
}

/// The sequences of one stream in one segment.
#[derive(Clone, Copy, Debug, Default)]
struct Spans {
    data: Option<(u64, u64)>,
    marks: Option<(u64, u64)>,
    ended: bool,
}

impl Spans {
    fn last(&self) -> u64 {
        self.data.into_iter().chain(self.marks).map(|span| span.1).max().unwrap_or(0)
    }

    /// The first sequence after `last`. A gap record counts, because the capture has reported those messages as lost.
    fn first_after(&self, last: u64) -> Option<u64> {
        let gap = self.marks.map(|span| span.0).filter(|&first| first > last);
        self.data.map(|span| span.0).into_iter().chain(gap).min()
    }
}

/// A gap between two readable segments, where segments are missing or damaged.
#[derive(Debug)]
struct SegmentGap {
    /// The numbers of the two segments; `None` at the beginning and at the end of the store.
    before: Option<u64>,
    after: Option<u64>,
    /// The jump of the arrival indexes.
    records: u64,
    /// Its sequences are those that may be lost. `lost` has those that probably are.
    extent: Extent,
    lost: Vec<LostSequences>,
    damage: Vec<Damage>,
}

/// Takes the segments of a store in order and collects what is missing between them.
#[derive(Debug, Default)]
pub(crate) struct MissingFinder {
    present: BTreeSet<u64>,
    /// Number, next arrival index and latest capture time of the newest segment so far.
    newest: Option<(u64, u64, i64)>,
    streams: HashMap<String, LastSeen>,
    gaps: Vec<SegmentGap>,
    /// Damage since the newest segment.
    damage: Vec<Damage>,
    /// Whether a segment has the times of a capture file.
    has_files: bool,
}

impl MissingFinder {
    /// Records the number of an existing segment file, readable or not.
    pub(crate) fn note(&mut self, number: u64) {
        self.present.insert(number);
    }

    /// Takes damage that lies behind the records so far, and before those of the next segment.
    pub(crate) fn add_damage(&mut self, damage: Damage) {
        self.damage.push(damage);
    }

    /// Takes the next segment, or its next piece behind a jump of the arrival index.
    pub(crate) fn add(&mut self, number: u64, summary: &SegmentSummary) {
        self.note(number);
        let (Some(times), (arrival_first, arrival_last)) = (summary.times(), summary.arrivals) else { return };
        if self.newest.is_some_and(|(before, next, _)| number < before || (number == before && arrival_first < next)) {
            // A renamed file comes late. Its number is recorded, so it does not count as missing.
            return;
        }
        self.has_files |= summary.stamp_source == StampSource::File;
        let skips = self.newest.is_some_and(|(_, next, _)| arrival_first > next);
        if skips || !self.damage.is_empty() {
            self.add_gap(Some((number, arrival_first, times.0)));
        }
        for (key, spans) in spans(summary) {
            let known = self.streams.get(key).copied();
            let is_resolved = self.resolve(key, known, &spans, number);
            let gaps = known.filter(|_| !is_resolved).map_or(self.gaps.len(), |known| known.gaps);
            let sequence = spans.last().max(known.map_or(0, |known| known.sequence));
            self.streams.insert(key.into(), LastSeen { sequence, segment: number, ended: spans.ended, gaps });
        }
        self.newest = Some((number, arrival_last.saturating_add(1), times.1));
    }

    /// Adds a gap before a segment with this number, first arrival index and earliest time.
    fn add_gap(&mut self, after: Option<(u64, u64, i64)>) {
        let (next, time) = self.newest.map_or((0, i64::MIN), |(_, next, time)| (next, time));
        let (arrivals, times) = match after {
            Some((_, first, later)) => (arrivals_between(next, first), times_between(time, later)),
            // With the last record, so that a reader meets it that stops there.
            None => ((next.saturating_sub(1), u64::MAX), (time, i64::MAX)),
        };
        self.gaps.push(SegmentGap {
            before: self.newest.map(|newest| newest.0),
            after: after.map(|after| after.0),
            records: self.newest.and(after).map_or(0, |after| after.1.saturating_sub(next)),
            extent: Extent { arrivals, times, sequences: Vec::new(), has_others: false },
            lost: Vec::new(),
            damage: std::mem::take(&mut self.damage),
        });
    }

    /// Gives the sequences that a stream skips to the gaps since its last record. Returns false if the segment does not show them.
    fn resolve(&mut self, key: &str, known: Option<LastSeen>, spans: &Spans, number: u64) -> bool {
        let Some(seen) = known else {
            // A stream whose beginning is not there began earlier.
            let begins_here =
                |first: u64| first <= 1 || spans.marks.is_some_and(|marks| marks.0 <= first && !spans.ended);
            if let Some((first, _)) = spans.data.filter(|data| !begins_here(data.0)) {
                self.gaps.iter_mut().for_each(|gap| gap.lose(key, 0, Some(first - 1), gap.after == Some(number)));
            }
            return true;
        };
        let Some(next) = spans.first_after(seen.sequence) else { return false };
        let first = seen.sequence.saturating_add(1);
        if next > first {
            self.gaps[seen.gaps..].iter_mut().for_each(|gap| gap.lose(key, first, Some(next - 1), true));
        }
        true
    }

    /// The missing segments of the store in `directory`, and the holes, oldest first. `counts` selects the damage.
    /// Each other jump, and the end, is a hole without damage: it only says which sequences are skipped there.
    pub(crate) fn finish(
        mut self,
        directory: &Path,
        counts: impl Fn(&Damage) -> bool,
    ) -> (Vec<MissingSegments>, Vec<Hole>) {
        self.add_gap(None);
        // A stream that does not continue behind a gap may end in it. One that has just ended may be continued in it, by a restart.
        for (key, seen) in &self.streams {
            for gap in &mut self.gaps[seen.gaps..] {
                let ends_later = gap.after.is_some_and(|after| seen.segment >= after);
                let is_next = gap.before == Some(seen.segment);
                if !seen.ended || ends_later || is_next {
                    gap.lose(key, seen.sequence.saturating_add(1), None, ends_later || (is_next && !seen.ended));
                }
            }
        }
        let (mut missing, mut holes) = (Vec::new(), Vec::new());
        for mut gap in self.gaps {
            gap.lost.sort_by(|a, b| a.stream.cmp(&b.stream));
            let absent = gap.missing(&self.present);
            // Users store capture files in any order. So only a stream that runs into the gap shows its time.
            if self.has_files && gap.lost.is_empty() {
                gap.extent.times = (i64::MIN, i64::MAX);
            }
            gap.damage.retain(&counts);
            gap.damage.extend(absent.iter().map(|absent| absent.damage(directory)));
            missing.extend(absent);
            if let Some(first) = gap.damage.first_mut() {
                first.lost = gap.lost;
            }
            holes.push(Hole { at: (gap.after.unwrap_or(u64::MAX), 0), extent: gap.extent, damage: gap.damage });
        }
        (missing, holes)
    }
}

impl SegmentGap {
    fn lose(&mut self, key: &str, first: u64, last: Option<u64>, is_likely: bool) {
        let lost = LostSequences { stream: key.into(), first, last };
        self.lost.extend(is_likely.then(|| lost.clone()));
        self.extent.sequences.push(lost);
    }

    fn missing(&self, present: &BTreeSet<u64>) -> Option<MissingSegments> {
        let mut absent = (self.before? + 1..self.after?).filter(|number| !present.contains(number));
        let first = absent.next().filter(|_| self.records > 0)?;
        let (last, times) = (absent.next_back().unwrap_or(first), self.extent.times);
        Some(MissingSegments { first, last, records: self.records, times, lost: self.lost.clone() })
    }
}

impl MissingSegments {
    /// `segment 3 is missing`.
    pub fn headline(&self) -> String {
        match self.last - self.first {
            0 => format!("segment {} is missing", self.first),
            _ => format!("segments {} to {} are missing", self.first, self.last),
        }
    }

    fn damage(&self, directory: &Path) -> Damage {
        let what = format!("{} (deleted, moved or lost)", self.headline());
        Damage { records: Some(self.records), ..whole_file(directory, 0, what) }
    }
}

/// The sequences of each stream of a segment. Late fills fill older gaps, and do not count.
fn spans(summary: &SegmentSummary) -> HashMap<&str, Spans> {
    let mut all: HashMap<&str, Spans> = HashMap::new();
    let join =
        |known: Option<(u64, u64)>, more| known.into_iter().chain(more).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    for stream in summary.streams.iter().filter(|stream| !stream.key.is_empty()) {
        let (data, marks) = (stream.class(RangeClass::Data).span(), stream.class(RangeClass::Mark).span());
        if data.is_some() || marks.is_some() {
            // A run that was continued is in the segment's table twice.
            let known = all.entry(&*stream.key).or_default();
            // An end is a mark with the sequence 0.
            let ended = marks.is_some_and(|marks| marks.0 == 0) && data.is_none_or(|data| data.0 > 0);
            *known = Spans { data: join(known.data, data), marks: join(known.marks, marks), ended };
        }
    }
    all
}
