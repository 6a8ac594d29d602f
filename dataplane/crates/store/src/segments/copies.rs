//! Finds files that have the content of another segment of the same store.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::wire::tri::{RangeClass, StampSource};

use crate::segments::holes::{DISORDER_NS, Extent, Hole};
use crate::segments::scan::{LostSequences, whole_file};
use crate::segments::summary::{SegmentSummary, StreamTotals};

/// A file that has the content of another segment of the store. The reader leaves it out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentCopy {
    /// The copy.
    pub path: PathBuf,
    /// The segment that is read.
    pub original: PathBuf,
}

/// The segments that are read, by UUID, with their number of records.
#[derive(Debug, Default)]
pub(crate) struct Originals {
    files: HashMap<[u8; 16], (PathBuf, u64)>,
}

impl Originals {
    pub(crate) fn has(&self, uuid: &[u8; 16]) -> bool {
        self.files.contains_key(uuid)
    }

    /// Notes a file with records. Returns the copy if another file has the same UUID: the one with fewer records, else the later one.
    pub(crate) fn add(&mut self, uuid: [u8; 16], path: &Path, records: u64) -> Option<SegmentCopy> {
        let shorter = match self.files.get(&uuid) {
            Some((original, known)) if records <= *known => {
                return Some(SegmentCopy { path: path.into(), original: original.clone() });
            }
            Some((shorter, _)) => Some(SegmentCopy { path: shorter.clone(), original: path.into() }),
            None => None,
        };
        self.files.insert(uuid, (path.into(), records));
        shorter
    }
}

/// Finds segments of another store that have the same messages as segments of this one, for example of a second capture box.
///
/// Two signs must agree: the segments are not those of one writer, and two of them have the same sequences of a stream. Segments of
/// other days show only the first sign. Two feeds with the same key in one store show only the second.
#[derive(Debug, Default)]
pub(crate) struct Overlaps {
    /// Number and next arrival index of the last segment.
    last: Option<(u64, u64)>,
    is_mixed: bool,
    /// A segment has more messages of a stream than numbers.
    has_repeats: bool,
    /// The latest capture time so far.
    latest_ns: Option<i64>,
    /// A segment has times that the earlier ones have passed, as that of a repair does.
    goes_back: bool,
    streams: HashMap<Arc<str>, SeenStream>,
    found: Vec<Hole>,
}

/// The sequences of a stream in the segments so far.
#[derive(Debug, Default)]
struct SeenStream {
    in_order: Covered,
    fills: Covered,
}

#[derive(Debug, Default)]
struct Covered {
    spans: Vec<(u64, u64)>,
    highest: u64,
}

impl Covered {
    fn meets(&self, (min, max): (u64, u64)) -> bool {
        min <= self.highest && self.spans.iter().rev().any(|span| span.0 <= max && span.1 >= min)
    }

    fn add(&mut self, span: Option<(u64, u64)>) {
        self.spans.extend(span);
        self.highest = self.highest.max(span.map_or(0, |(_, max)| max));
    }
}

impl Overlaps {
    /// Takes the next segment.
    pub(crate) fn add(&mut self, number: u64, path: &Path, summary: &SegmentSummary) {
        if summary.blocks == 0 {
            return;
        }
        let (first, last) = summary.arrivals;
        // Files that a user has renamed come last, and are in order among the older ones.
        let is_out_of_order = |(before, next): (u64, u64)| number == before || (number > before) != (first >= next);
        self.is_mixed |= self.last.is_some_and(is_out_of_order);
        self.last = Some((number, last.saturating_add(1)));

        let (from_ns, to_ns) = summary.time_span;
        let held_ns = if summary.stamp_source == StampSource::File { 0 } else { DISORDER_NS };
        self.goes_back |= self.latest_ns >= Some(from_ns.saturating_add(held_ns));
        self.latest_ns = self.latest_ns.max(Some(to_ns));

        let repeated = |totals: &StreamTotals| {
            let known = self.streams.get(&totals.key)?;
            let in_order = totals.class(RangeClass::Data).span().filter(|span| known.in_order.meets(*span));
            // Late fills lie between the messages in order, so only other fills count for them.
            let (first, last) =
                in_order.or(totals.class(RangeClass::Late).span().filter(|span| known.fills.meets(*span)))?;
            Some(LostSequences { stream: totals.key.to_string(), first, last: Some(last) })
        };
        let sequences = Vec::from_iter(summary.streams.iter().filter_map(repeated));
        if let Some(doubled) = sequences.first() {
            let what = format!(
                "another segment has messages of {} with the same sequence numbers: move away the segments of the other store",
                doubled.stream
            );
            let extent = Extent { arrivals: summary.arrivals, times: summary.time_span, sequences, has_others: false };
            self.found.push(Hole { at: (number, 0), extent, damage: vec![whole_file(path, 0, what)] });
        }

        for totals in &summary.streams {
            let known = self.streams.entry(totals.key.clone()).or_default();
            known.in_order.add(totals.class(RangeClass::Data).span());
            known.fills.add(totals.class(RangeClass::Late).span());

            let data = totals.class(RangeClass::Data);
            self.has_repeats |= data.records.saturating_sub(1) > data.max.saturating_sub(data.min);
        }
    }

    /// Whether some message can be stored a second time. Segments of two stores have their own report.
    pub(crate) fn may_have_refills(&self, has_late_fills: bool) -> bool {
        !self.is_mixed && (has_late_fills || self.goes_back || self.has_repeats || !self.found.is_empty())
    }

    pub(crate) fn finish(self) -> Vec<Hole> {
        if self.is_mixed { self.found } else { Vec::new() }
    }
}
