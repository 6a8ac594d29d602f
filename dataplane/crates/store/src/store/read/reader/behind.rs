//! Finds the late fills that lack their flag, for the readers that give messages in the order of their numbers.
//!
//! A repair sets the flag by what it can read at that moment. A salvage or an archive can bring back higher numbers that it did
//! not see. So the ranges of the segments decide: an imported message is late if an earlier segment has passed its number.
//! Never does: change a file; take a flag away; read an index of a store without such messages.

use super::Reader;
use crate::store::coverage::verdict::lost_segments::LostStream;
use crate::store::segments::segment::Segment;
use crate::store::segments::stream_totals::StreamInfo;
use crate::store::streams::keys::is_of_feed;
use crate::wire::tri::{FLAG_LATE_FILL, RangeClass, RecordHeader, RecordKind, StampSource};

impl Reader {
    /// From now on, queries return such messages with the flag, and the totals count them as late fills.
    pub fn flag_by_numbers(&mut self) {
        if !std::mem::replace(&mut self.flags_by_numbers, true) {
            mark(&mut self.segments, &mut self.streams);
        }
    }

    /// What a stream had in segments that are damaged or missing now.
    pub fn lost_stream(&self, key: &str) -> Option<LostStream> {
        self.lost_streams.get(key).copied()
    }
}

/// Sets [`Segment::behind`], and counts these messages as late fills.
pub(super) fn mark(segments: &mut [Segment], streams: &mut [StreamInfo]) {
    // For each stream: the highest number of a message so far, and that of any record.
    let mut passed = vec![(None, 0); streams.len()];
    for segment in segments {
        segment.behind.clear();
        for (id, totals) in (0..).zip(&segment.summary.streams) {
            let Some((stream, (min, max))) = segment.stream_of(id).zip(totals.class(RangeClass::Data).span()) else {
                continue;
            };
            // The highest mark can be a beginning, which names a number without using it.
            let (message, record) = passed[stream];
            if (Some(min) <= message || min < record) && is_of_feed(&totals.key) && has_import(segment, id, record) {
                let last = max.min(record);
                streams[stream].late_fills +=
                    totals.class(RangeClass::Data).records.min((last - min).saturating_add(1));
                segment.behind.push((id, last));
            }
        }

        for (id, totals) in (0..).zip(&segment.summary.streams) {
            let Some((message, record)) = segment.stream_of(id).map(|stream| &mut passed[stream]) else { continue };
            let highest = |class| totals.class(class).span().map(|(_, max)| max);
            *message = (*message).max(highest(RangeClass::Data)).max(highest(RangeClass::Late));
            *record = (*record).max((*message).max(highest(RangeClass::Mark)).unwrap_or(0));
        }
    }
}

/// Whether a repair has stored messages up to this number. A capture repeats numbers only if its run has the key of another one.
fn has_import(segment: &Segment, id: u32, last: u64) -> bool {
    segment.info.stamp_source == StampSource::File
        || segment.index.ranges.iter().any(|range| {
            (range.stream, range.class) == (id, RangeClass::Data)
                && range.min <= last
                && segment.index.blocks[range.block as usize].stamp_source == StampSource::File
        })
}

impl Segment {
    /// The messages of a stream up to this number are late fills, whatever their flag says.
    pub(in crate::store) fn late_up_to(&self, id: u32) -> Option<u64> {
        self.behind.binary_search_by_key(&id, |(id, _)| *id).ok().map(|at| self.behind[at].1)
    }

    /// The lowest and the highest number of a stream's records, with these messages among the late fills.
    pub(in crate::store) fn span(&self, id: u32, class: RangeClass) -> Option<(u64, u64)> {
        let stored = |class| self.summary.streams[id as usize].class(class).span();
        let Some((last, (min, max))) = self.late_up_to(id).zip(stored(RangeClass::Data)) else { return stored(class) };
        match class {
            RangeClass::Data => (last < max).then(|| (last + 1, max)),
            RangeClass::Late => Some(stored(class).map_or((min, last), |late| (late.0.min(min), late.1.max(last)))),
            RangeClass::Mark => stored(class),
        }
    }

    /// Gives such a message its flag.
    #[inline(always)]
    pub(in crate::store) fn flag_if_late(&self, id: u32, record: &mut RecordHeader) {
        if !self.behind.is_empty() && record.kind == RecordKind::Message && Some(record.sequence) <= self.late_up_to(id)
        {
            record.flags |= FLAG_LATE_FILL;
        }
    }
}
