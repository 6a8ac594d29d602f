//! The streams that are in several parts of a store: in which order to read them, and whether two parts have the same messages.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use sluice_base::wire::tri::RangeClass;

use crate::coverage::ranges::{around, count};
use crate::segments::scan::{Damage, whole_file};
use crate::{RAW_PREFIX, Reader, is_unplaced, split_run};

/// The messages of a stream in one segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Range<'a> {
    key: &'a str,
    sequences: (u64, u64),
    part: usize,
    segment: usize,
    messages: u64,
}

/// The ranges of the streams that are in several parts, in order. Each part numbers its raw frames by itself.
///
/// A stream can move to another part and back. But each start begins new segments, so the ranges of its segments never overlap.
fn moved_ranges<'a>(readers: impl Iterator<Item = &'a Reader> + Clone, class: RangeClass) -> Vec<Range<'a>> {
    if readers.clone().nth(1).is_none() {
        return Vec::new();
    }
    let is_numbered = |key: &str| split_run(key).is_some() && !key.starts_with(RAW_PREFIX) && !is_unplaced(key);
    let mut parts: HashMap<&str, usize> = HashMap::new();
    for stream in readers.clone().flat_map(Reader::streams).filter(|stream| is_numbered(&stream.key)) {
        *parts.entry(&stream.key).or_default() += 1;
    }
    parts.retain(|_, count| *count > 1);
    let mut ranges = Vec::new();
    for (part, reader) in readers.enumerate().filter(|_| !parts.is_empty()) {
        for (segment, file) in reader.segments().iter().enumerate() {
            for totals in file.summary.streams.iter().filter(|totals| parts.contains_key(&*totals.key)) {
                let messages = totals.class(class).records;
                let range = |sequences| Range { key: &totals.key, sequences, part, segment, messages };
                ranges.extend(totals.class(class).span().map(range));
            }
        }
    }
    ranges.sort_unstable();
    ranges
}

/// For each segment of a part: the other parts with earlier messages of its streams, each with the last such segment.
pub(crate) type Predecessors = Vec<BTreeMap<usize, usize>>;

/// The predecessors in each part. Capture times do not show them if the clock was set back between two starts.
pub(crate) fn predecessors<'a>(readers: impl Iterator<Item = &'a Reader> + Clone) -> Vec<Predecessors> {
    let mut all = vec![Predecessors::new(); readers.clone().count()];
    for ranges in moved_ranges(readers, RangeClass::Data).chunk_by(|a, b| a.key == b.key) {
        let mut earlier: BTreeMap<usize, &Range<'_>> = BTreeMap::new();
        for range in ranges {
            let own = &mut all[range.part];
            for before in
                earlier.values().filter(|before| before.part != range.part && before.sequences.1 < range.sequences.0)
            {
                own.resize(own.len().max(range.segment + 1), BTreeMap::new());
                let last = own[range.segment].entry(before.part).or_default();
                *last = before.segment.max(*last);
            }
            earlier.insert(range.part, range);
        }
    }
    all
}

/// The streams of which two parts have messages with the same sequences.
pub fn doubled<'a>(readers: impl Iterator<Item = &'a Reader> + Clone) -> Vec<&'a str> {
    // A repair fills a part without a writer through another one. Fills can lie between the messages, so only their count shows copies.
    let fills = moved_ranges(readers.clone(), RangeClass::Late);
    let is_refilled = |range: &Range<'_>| {
        let mut others = fills.iter().filter(|fill| fill.part != range.part && fill.key == range.key);
        others.any(|fill| fill.messages + range.messages > count(around(fill.sequences, range.sequences)))
    };

    let overlaps = |ranges: &&[Range<'_>]| {
        // The range that reaches highest so far.
        let (mut end, mut owner) = (ranges[0].sequences.1, ranges[0].part);
        ranges.iter().any(is_refilled)
            || ranges[1..].iter().any(|&Range { sequences: (first, last), part, .. }| {
                let is_doubled = first <= end && part != owner;
                (end, owner) = (end, owner).max((last, part));
                is_doubled
            })
    };
    let in_order = moved_ranges(readers, RangeClass::Data);
    in_order.chunk_by(|a, b| a.key == b.key).filter(overlaps).map(|ranges| ranges[0].key).collect()
}

/// The damage for one of the [`doubled`] streams.
pub fn doubled_damage(store: &Path, key: &str) -> Damage {
    whole_file(store, 0, format!("several parts have messages of {key} with the same sequence numbers"))
}
