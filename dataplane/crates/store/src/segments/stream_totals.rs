//! Totals of the streams of a store, also for segments that a reader does not keep because they cannot have the answer.

use std::collections::HashMap;
use std::sync::Arc;

use sluice_base::wire::tri::RangeClass;

use crate::segments::summary::{SegmentSummary, StreamTotals};

/// Totals of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamInfo {
    /// Its key.
    pub key: String,
    /// Messages or raw frames, with late fills.
    pub data_records: u64,
    /// Late fills among them.
    pub late_fills: u64,
    /// Gaps, begins, ends, states, losses.
    pub mark_records: u64,
    /// Lowest and highest sequence of the data.
    pub sequences: Option<(u64, u64)>,
    /// The positions of its segments in the reader's list.
    pub segments: Vec<usize>,
}

/// Totals of the segments that the reader does not keep.
#[derive(Default)]
pub(crate) struct SkippedTotals {
    pub(crate) segments: usize,
    pub(crate) times: Option<(i64, i64)>,
    pub(crate) streams: Vec<StreamInfo>,
    by_key: HashMap<Arc<str>, usize>,
}

impl SkippedTotals {
    pub(crate) fn add(&mut self, summary: &SegmentSummary) {
        self.segments += 1;
        self.times = span(self.times.into_iter().chain(summary.times()));
        for totals in &summary.streams {
            let place = match self.by_key.get(&totals.key) {
                Some(&known) => known,
                None => {
                    self.streams.push(StreamInfo { key: totals.key.to_string(), ..StreamInfo::default() });
                    self.by_key.insert(totals.key.clone(), self.streams.len() - 1);
                    self.streams.len() - 1
                }
            };
            count(&mut self.streams[place], totals);
        }
    }
}

pub(crate) fn span(times: impl Iterator<Item = (i64, i64)>) -> Option<(i64, i64)> {
    times.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

/// Notes that a segment has the stream. Its table has a continued run twice.
pub(crate) fn add_segment(stream: &mut StreamInfo, place: usize) {
    if stream.segments.last() != Some(&place) {
        stream.segments.push(place);
    }
}

/// Adds a stream's records in one segment.
pub(crate) fn count(stream: &mut StreamInfo, totals: &StreamTotals) {
    let [data, late, marks] = [RangeClass::Data, RangeClass::Late, RangeClass::Mark].map(|class| totals.class(class));
    stream.data_records += data.records + late.records;
    stream.late_fills += late.records;
    stream.mark_records += marks.records;
    widen(stream, data.span().into_iter().chain(late.span()));
}

/// Subtracts the records that [`count`] added, except for the range of sequences. The segment has grown, and is counted again.
pub(crate) fn discount(stream: &mut StreamInfo, totals: &StreamTotals) {
    let [data, late, marks] = [RangeClass::Data, RangeClass::Late, RangeClass::Mark].map(|class| totals.class(class));
    stream.data_records -= data.records + late.records;
    stream.late_fills -= late.records;
    stream.mark_records -= marks.records;
}

pub(crate) fn merge(stream: &mut StreamInfo, other: &StreamInfo) {
    stream.data_records += other.data_records;
    stream.late_fills += other.late_fills;
    stream.mark_records += other.mark_records;
    widen(stream, other.sequences.into_iter());
}

fn widen(stream: &mut StreamInfo, spans: impl Iterator<Item = (u64, u64)>) {
    stream.sequences = stream.sequences.into_iter().chain(spans).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
}

/// The place of a stream in a list. Adds a new stream; `None` without a key.
pub(crate) fn stream_place(
    streams: &mut Vec<StreamInfo>,
    by_key: &mut HashMap<String, usize>,
    key: &str,
) -> Option<usize> {
    if let Some(&known) = by_key.get(key) {
        return Some(known);
    }
    if key.is_empty() {
        return None;
    }
    streams.push(StreamInfo { key: key.into(), ..StreamInfo::default() });
    by_key.insert(key.into(), streams.len() - 1);
    Some(streams.len() - 1)
}
