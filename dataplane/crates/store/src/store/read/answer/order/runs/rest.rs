//! Finds the end of a run that has only late fills, and no gap record to bring them.
//!
//! A repair has stored them while the store knew higher numbers. Damage has taken the records with these.

use crate::store::read::answer::Part;
use crate::store::read::numberings::RunExtent;
use crate::store::read::numberings::edges::{Edge, Stored};
use crate::store::{Select, StoreError};
use crate::wire::tri::{RecordHeader, RecordKind};

/// Late fills that stand for records which the store has lost: the sequences from `first` to before `end`.
#[derive(Clone, Copy)]
pub struct Refill {
    pub first: u64,
    pub end: u64,
}

#[derive(Clone, Copy)]
pub(in super::super) struct Rest {
    pub fills: Refill,
    /// The run's last message that is stored in order.
    pub after: Stored,
    /// Its last message.
    pub limit: Stored,
}

impl Rest {
    pub(super) fn find(run: &RunExtent, parts: &mut [Part]) -> Result<Option<Rest>, StoreError> {
        let Some((in_order, last)) = run.in_order.zip(run.fills).map(|(a, b)| (a.highest, b.highest)) else {
            return Ok(None);
        };
        let mut reached = in_order.sequence;
        while reached < last.sequence
            && let Some(gap_last) = end_of_gap(parts, &run.key, reached + 1)?
        {
            reached = gap_last;
        }
        if reached >= last.sequence {
            return Ok(None);
        }

        let mut read = |edge: Edge| edge.read(&mut parts[edge.part].reader);
        let Some((after, limit)) = read(in_order)?.zip(read(last)?) else { return Ok(None) };
        let fills = Refill { first: reached + 1, end: last.sequence.saturating_add(1) };
        Ok(Some(Rest { fills, after, limit }))
    }

    /// Whether a record leaves its stored place.
    pub fn has(&self, header: &RecordHeader) -> bool {
        header.kind == RecordKind::Message && header.sequence >= self.fills.first
    }
}

/// The last number of the gap record that has this one.
pub(super) fn end_of_gap(parts: &mut [Part], key: &str, number: u64) -> Result<Option<u64>, StoreError> {
    let mut last = None;
    for Part { reader, .. } in parts {
        let Some(stream) = reader.stream_with_key(key) else { continue };
        last = last.max(reader.find_record(Select::Sequence { stream, first: number, last: number }, |found| {
            let is_gap = matches!(found.header.kind, RecordKind::Gap | RecordKind::Lost);
            is_gap.then(|| found.header.sequence_last(found.body))
        })?);
    }
    Ok(last)
}
