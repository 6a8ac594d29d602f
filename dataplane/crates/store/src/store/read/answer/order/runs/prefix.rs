//! Finds the beginning of a run, or a whole run, that a repair has added as late fills.
//!
//! The store then has a beginning, a gap and its late fills, all behind the capture's own messages.

use crate::store::read::answer::Part;
use crate::store::read::numberings::RunExtent;
use crate::store::read::numberings::edges::{Edge, Edges, Stored};
use crate::store::{QueryResult, Select, StoreError};
use crate::wire::tri::{RecordHeader, RecordKind, StampSource};

/// The sequences from `first` to before `end`.
#[derive(Clone, Copy)]
pub(in super::super) struct Prefix {
    first: u64,
    pub end: u64,
    /// The run has nothing else.
    pub is_whole: bool,
    /// A reader that begins after this message needs none of it: the capture's first one, or else the run's last one.
    pub limit: Stored,
}

impl Prefix {
    pub(super) fn find(run: &RunExtent, parts: &mut [Part]) -> Result<Option<Prefix>, StoreError> {
        let Some(Edges { lowest: fill, highest: last_fill }) = run.fills else { return Ok(None) };
        let in_order = run.in_order.map(|edges| edges.lowest);
        let end = in_order.map_or(last_fill.sequence.saturating_add(1), |edge| edge.sequence);
        if fill.sequence >= end {
            return Ok(None);
        }

        let limit = in_order.unwrap_or(last_fill);
        let Some(limit) = limit.read(&mut parts[limit.part].reader)? else { return Ok(None) };
        let is_whole = in_order.is_none();

        // A gap that is stored before the first message has its place already.
        let Edge { sequence: first, part, stream, .. } = fill;
        // Damage leaves no gap. Neither does retention, but its fills are no beginning.
        let is_lost = parts[part].reader.lost_streams.get(&*run.key).is_some_and(|lost| lost.numbers.0 <= first);
        let mut query = parts[part].reader.query(Select::Sequence { stream, first, last: first });
        while let Some(result) = query.step()? {
            if let QueryResult::Record(found) = result
                && (found.header.kind == RecordKind::Gap || is_lost && found.header.kind == RecordKind::Message)
            {
                let is_behind = is_whole || part != limit.part || found.arrival > limit.arrival;
                let is_repair = found.stamp_source == StampSource::File;
                return Ok((is_behind && is_repair).then_some(Prefix { first, end, is_whole, limit }));
            }
        }
        Ok(None)
    }

    /// Whether a record leaves its stored place.
    pub fn has(&self, header: &RecordHeader) -> bool {
        match header.kind {
            RecordKind::Message | RecordKind::Gap => header.sequence < self.end,
            RecordKind::StreamBegin => header.sequence <= self.end,
            RecordKind::StreamEnd => self.is_whole,
            _ => false,
        }
    }

    /// Whether such a record is given. The sequences of the messages show what is left of the gap.
    pub fn gives(&self, header: &RecordHeader) -> bool {
        match header.kind {
            RecordKind::Gap => false,
            RecordKind::StreamBegin => header.sequence <= self.first,
            _ => true,
        }
    }
}
