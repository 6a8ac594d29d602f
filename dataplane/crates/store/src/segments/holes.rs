//! The places where a store cannot give what it should have, and the queries that they concern.

use sluice_base::wire::tri::{RangeClass, SegmentIndex};

use crate::segments::scan::{Damage, LostSequences};
use crate::segments::summary::{SegmentSummary, StreamTotals};

/// A message can be a little older than the one before it, because it was held. More is a step of the clock.
pub(crate) const DISORDER_NS: i64 = 1_000_000_000;

/// A place in a store: the number of a segment, and a byte in it.
pub(crate) type Position = (u64, u64);

/// The records that a hole may have had.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    pub(crate) arrivals: (u64, u64),
    pub(crate) times: (i64, i64),
    pub(crate) sequences: Vec<LostSequences>,
    /// Streams that `sequences` does not name may have lost records too.
    pub(crate) has_others: bool,
}

impl Extent {
    /// The records of a segment.
    pub(crate) fn of(summary: &SegmentSummary) -> Extent {
        let sequences = summary.streams.iter().filter_map(sequences_of).collect();
        Extent { arrivals: summary.arrivals, times: summary.time_span, sequences, has_others: false }
    }

    /// Whether it may have records of a stream with a sequence in `first..=last`.
    pub(crate) fn has(&self, stream: &str, first: u64, last: u64) -> bool {
        let mut of_stream = self.sequences.iter().filter(|lost| lost.stream == stream).peekable();
        match of_stream.peek() {
            None => self.has_others,
            Some(_) => of_stream
                .any(|lost| lost.first <= last && lost.last.is_none_or(|end| end >= first && end >= lost.first)),
        }
    }
}

/// The sequences of a stream's messages in a segment, without late fills.
pub(crate) fn sequences_of(totals: &StreamTotals) -> Option<LostSequences> {
    let (first, last) = totals.class(RangeClass::Data).span()?;
    Some(LostSequences { stream: totals.key.to_string(), first, last: Some(last) })
}

/// Damaged, missing or doubled records.
#[derive(Clone, Debug)]
pub(crate) struct Hole {
    /// It comes before the records at this place.
    pub(crate) at: Position,
    pub(crate) extent: Extent,
    pub(crate) damage: Vec<Damage>,
}

impl Hole {
    /// A damaged file whose place in the store is unknown. A reader that continues by arrival index meets it at the beginning.
    pub(crate) fn anywhere(damage: Damage) -> Hole {
        let extent = Extent { arrivals: (0, 0), times: (i64::MIN, i64::MAX), sequences: Vec::new(), has_others: true };
        Hole { at: (0, 0), extent, damage: vec![damage] }
    }

    /// Damage between the blocks `after - 1` and `after` of a segment.
    pub(crate) fn between_blocks(number: u64, index: &SegmentIndex, after: usize, damage: Damage) -> Hole {
        let open = |key: &String| LostSequences { stream: key.clone(), first: 0, last: None };
        let mut sequences: Vec<LostSequences> = index.streams.iter().map(open).collect();
        for range in index.ranges.iter().filter(|range| range.class == RangeClass::Data) {
            let lost = &mut sequences[range.stream as usize];
            if (range.block as usize) < after {
                lost.first = lost.first.max(range.max.saturating_add(1));
            } else {
                lost.last = Some(range.min.saturating_sub(1).min(lost.last.unwrap_or(u64::MAX)));
            }
        }
        let (before, after) = (&index.blocks[after - 1], &index.blocks[after]);
        let arrivals = arrivals_between(before.arrival_last.saturating_add(1), after.arrival_first);
        let times = times_between(before.time_max, after.time_min);
        let extent = Extent { arrivals, times, sequences, has_others: true };
        Hole { at: (number, after.offset), extent, damage: vec![damage] }
    }

    /// A segment whose footer cannot be read now. `listed` is what it had, and `found` what its blocks still have.
    pub(crate) fn behind_footer(number: u64, listed: &SegmentSummary, found: &SegmentIndex, damage: &Damage) -> Hole {
        let (found, mut extent) = (SegmentSummary::of(found), Extent::of(listed));
        let records = listed.records.saturating_sub(found.records);
        let is_beginning = found.arrivals.1.wrapping_sub(listed.arrivals.0).wrapping_add(1) == found.records;
        if records > 0 && found.blocks > 0 && is_beginning {
            extent.arrivals.0 = found.arrivals.1.saturating_add(1);
            extent.times.0 = found.time_span.1;
            let rest = |(id, totals)| {
                let (lost, read) = (sequences_of(totals)?, found.streams.get(id).and_then(sequences_of));
                let first = read.and_then(|read| read.last).map_or(lost.first, |last| last.saturating_add(1));
                (Some(first) <= lost.last).then_some(LostSequences { first, ..lost })
            };
            extent.sequences = listed.streams.iter().enumerate().filter_map(rest).collect();
        }
        let lost = if records > 0 { extent.sequences.clone() } else { Vec::new() };
        let damage = Damage { records: Some(records), lost, ..damage.clone() };
        Hole { at: (number, u64::MAX), extent, damage: vec![damage] }
    }
}

/// The arrival indexes from `next` up to the record with the index `after`. If there is none, the one before them: a writer that
/// starts behind a damaged segment uses its indexes again.
pub(crate) fn arrivals_between(next: u64, after: u64) -> (u64, u64) {
    (next.min(after.saturating_sub(1)), after.saturating_sub(1))
}

/// The capture times between two records. The clock may have gone back.
pub(crate) fn times_between(before: i64, after: i64) -> (i64, i64) {
    (before.min(after), before.max(after))
}
