//! Puts the beginning, the gaps and the end of a run in their places among its late messages. These records are stored elsewhere.

use std::collections::VecDeque;

use sluice_base::wire::tri::{RecordHeader, RecordKind};

use super::runs::Run;
use super::scope::Parts;
use crate::{FoundRecord, Select, StoreError};

/// A copy of a record that is no message.
#[derive(Clone)]
pub(super) struct Mark {
    record: FoundRecord<'static>,
    body: Vec<u8>,
}

impl Mark {
    pub fn of(found: &FoundRecord<'_>) -> Mark {
        let FoundRecord { stream, arrival, header, body, stamp_source, clock_epoch } = *found;
        Mark {
            record: FoundRecord { stream, arrival, header, body: &[], stamp_source, clock_epoch },
            body: body.to_vec(),
        }
    }

    pub fn stream(&self) -> usize {
        self.record.stream
    }

    pub fn last(&self) -> u64 {
        self.record.header.sequence_last(&self.body)
    }

    fn record(&self) -> FoundRecord<'_> {
        FoundRecord { body: &self.body, ..self.record }
    }

    fn is_gap(&self) -> bool {
        matches!(self.record.header.kind, RecordKind::Gap | RecordKind::Lost)
    }
}

/// The marks that come before all other records.
pub(super) struct Marks {
    /// See [`Scope::is_for_ring`](super::scope::Scope::is_for_ring).
    pub is_for_ring: bool,
    ready: VecDeque<Mark>,
    taken: Option<Mark>,
}

impl Marks {
    pub fn new(is_for_ring: bool) -> Marks {
        Marks { is_for_ring, ready: VecDeque::new(), taken: None }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    pub fn first(&self) -> Option<FoundRecord<'_>> {
        self.ready.front().map(Mark::record)
    }

    pub fn take(&mut self) -> FoundRecord<'_> {
        self.taken.insert(self.ready.pop_front().expect("a mark is ready")).record()
    }

    /// Adds what comes before a late message: the beginning of its run, and the gaps that no fill has closed.
    #[inline]
    pub fn add_before(
        &mut self,
        run: &mut Run,
        first: &FoundRecord<'_>,
        parts: &mut impl Parts,
    ) -> Result<(), StoreError> {
        let sequence = first.header.sequence;
        if !self.is_for_ring || (!run.has_begun && sequence > run.lowest) {
            return Ok(());
        }

        if !run.has_begun {
            let before = sequence.saturating_sub(1);
            let gaps = stored(run, first.stream, (before, before), parts)?.into_iter().filter(Mark::is_gap);
            run.marked = gaps.map(|gap| gap.record.header.sequence).fold(sequence, u64::min).max(run.marked);
            run.has_begun = true;
        }
        if !std::mem::replace(&mut run.is_open, true) {
            let header = RecordHeader::of_event(RecordKind::StreamBegin, run.unexplained(), first.header.capture_ns);
            self.ready.push_back(Mark::of(&FoundRecord { header, body: &[], ..*first }));
        }
        self.add_gaps(run, first.stream, sequence, parts)
    }

    /// Adds the recorded gaps among the numbers that a run skips before `end`.
    #[inline]
    pub fn add_gaps(
        &mut self,
        run: &mut Run,
        stream: usize,
        end: u64,
        parts: &mut impl Parts,
    ) -> Result<(), StoreError> {
        if self.is_for_ring && run.has_begun && run.session.is_some() && run.unexplained() < end {
            for gap in stored(run, stream, (run.unexplained(), end - 1), parts)?.into_iter().filter(Mark::is_gap) {
                self.add_rest(run, gap, end - 1);
            }
        }
        Ok(())
    }

    /// Adds a gap whose fills have come.
    pub fn add_held(&mut self, run: &mut Run, gap: &Mark, parts: &mut impl Parts) -> Result<(), StoreError> {
        self.add_gaps(run, gap.stream(), gap.record.header.sequence, parts)?;
        if self.is_for_ring {
            self.add_rest(run, gap.clone(), u64::MAX);
        } else {
            self.ready.push_back(gap.clone());
        }
        Ok(())
    }

    /// If a late message is the highest of its run, adds the gaps and the end that are recorded after it.
    #[inline]
    pub fn add_end(&mut self, run: &mut Run, last: &FoundRecord<'_>, parts: &mut impl Parts) -> Result<(), StoreError> {
        if !self.is_for_ring || last.header.sequence < run.highest {
            return Ok(());
        }

        // The record of an end has the sequence 0. A capture that has stopped before the message has left one too.
        self.add_gaps(run, last.stream, u64::MAX, parts)?;
        let is_end = |Mark { record, .. }: &Mark| {
            let is_later = record.arrival > last.arrival || record.header.capture_ns >= last.header.capture_ns;
            record.header.kind == RecordKind::StreamEnd && is_later
        };
        let end = stored(run, last.stream, (0, 0), parts)?.into_iter().find(is_end);
        run.is_open &= end.is_none();
        self.ready.extend(end);
        Ok(())
    }

    /// Adds the part of a gap up to `last` that its run has not passed.
    fn add_rest(&mut self, run: &mut Run, mut gap: Mark, last: u64) {
        let (first, last) = (gap.record.header.sequence.max(run.unexplained()), gap.last().min(last));
        if first <= last {
            gap.record.header.sequence = first;
            gap.body = last.to_le_bytes().into();
            run.marked = last.saturating_add(1);
            self.ready.push_back(gap);
        }
    }
}

/// The marks of a run that meet these numbers, by their first number.
#[cold]
fn stored(
    run: &Run,
    stream: usize,
    (first, last): (u64, u64),
    parts: &mut impl Parts,
) -> Result<Vec<Mark>, StoreError> {
    let mut marks = Vec::new();
    for reader in parts.readers() {
        let Some(own) = reader.stream_with_key(&run.key) else { continue };
        reader.find_record(Select::Sequence { stream: own, first, last }, |found| {
            marks.extend((!found.header.kind.is_data()).then(|| Mark::of(&FoundRecord { stream, ..*found })));
            None::<()>
        })?;
    }
    marks.sort_by_key(|mark| mark.record.header.sequence);
    Ok(marks)
}
