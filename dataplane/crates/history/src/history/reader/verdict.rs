//! Reports the losses of the store's verdict that no record shows: a missing start as a gap, and a missing time as an error.

use std::collections::HashMap;

use sluice_store::coverage::{self, ALL_TIMES, Cause, Question, Reason, Span};

use super::{Begin, Host, Reader};
use crate::history::streams::Extent;
use crate::history::{HistoryError, ring_key};

/// The losses that the reader has not reached yet.
#[derive(Default)]
pub(super) struct Ahead {
    /// By the key of a stream: the first number that is missing before its first record.
    pub starts: HashMap<String, u64>,
    /// The capture time from which each is due, and its text. The earliest is the last.
    outages: Vec<(i64, String)>,
}

/// Whether a loss has no numbers or lies between two runs, so that no gap shows it. The reader meets damage in the files.
fn is_outage(loss: &Span) -> bool {
    let is_outside_runs = loss.messages.is_none() || loss.is(Reason::BetweenRuns);
    matches!(loss.cause, Cause::NotRunning | Cause::EndMissing) && is_outside_runs
}

impl<H: Host> Reader<H> {
    /// Asks for the verdict of the time from the reader's beginning on.
    pub(super) fn note_coverage(&mut self, begin: &Begin) {
        let from_ns = match begin {
            Begin::Oldest => i64::MIN,
            Begin::Time(time) => *time,
            Begin::After(position) => position.capture_ns.saturating_add(1),
            Begin::Sequence(sequence) => match self.time_of(*sequence) {
                Some(capture_ns) => capture_ns.saturating_add(1),
                None => return,
            },
            Begin::Ring(_) => return,
        };
        // A position and a sequence name the next message, so the numbers show exactly what is missing there.
        let (is_by_time, times) = (matches!(begin, Begin::Time(_)), (from_ns, i64::MAX));
        let question = Question::of_reader(if is_by_time { times } else { ALL_TIMES });

        let mut selected = self.store.keys().filter(|key| self.settings.stream.is_some() && self.is_ours(key));
        let only = selected.next().filter(|first| selected.all(|key| key == *first));
        drop(selected);
        let comes_as_gap = |loss: &Span| {
            let stored = loss.stream.as_deref().and_then(ring_key).and_then(|key| self.store.sequences(&key));
            let is_inside =
                stored.zip(loss.first).is_some_and(|((lowest, highest), first)| lowest < first && first < highest);
            is_inside && loss.messages.is_some() && (loss.from_ns >= from_ns || !is_by_time)
        };
        let is_ours = |loss: &Span| loss.stream.as_deref().and_then(ring_key).is_none_or(|key| self.is_ours(&key));
        let is_selected = |loss: &Span| is_ours(loss) && !comes_as_gap(loss);
        let mut verdict = coverage::warnings(&self.store.path, &question, times, only, is_selected);

        for start in &verdict.missing_starts {
            let Some(key) = ring_key(&start.stream) else { continue };
            if self.streams.progress(&key).1.is_none() {
                let first = self.ahead.starts.entry(key).or_insert(start.first);
                *first = start.first.min(*first);
            }
        }

        // Retention can have taken whole sessions, which leave no gap.
        let has_start_gap = !self.ahead.starts.is_empty();
        let is_due = |loss: &mut Span| is_outage(loss) || (loss.cause == Cause::Pruned && !has_start_gap);
        let outages = Vec::from_iter(verdict.losses.extract_if(.., is_due));
        let command = coverage::verdict_command(&self.store.path);
        // The channels share most outages.
        for shared in outages.chunk_by(|a, b| a.cause == b.cause && b.from_ns <= a.to_ns) {
            let shortfall = verdict.shortfall(&Vec::from_iter(shared), &self.store.path, &command);
            self.ahead.outages.push((shortfall.due_ns, shortfall.damage.what));
        }
        self.ahead.outages.reverse();
        self.report_outages(from_ns.saturating_add(1));

        self.outages.judged_until_ns = self.stored_times().map(|(_, latest)| latest);
        self.store_warnings = verdict.lines(&command);
        if let Some(order) = &mut self.order {
            let lap = verdict.losses.iter().find(|loss| loss.is_lap());
            order.lap = lap.map(|lap| format!("records are missing: {}: {}", lap.cause.text(), lap.detail));
        }
    }

    /// Before the first record of a stream is offered: makes the stream expect its missing start, which then comes as a gap.
    #[inline]
    pub(super) fn expect_missing_start(&mut self, record: &Extent) {
        if record.first > 1 && self.streams.next(record.stream).is_none() {
            self.expect_start_of_lost_beginning(record);
        }
        if self.ahead.starts.is_empty() || !record.has_sequence() {
            return;
        }

        let Some(key) = self.streams.key(record.stream) else { return };
        let Some((key, first)) = self.ahead.starts.remove_entry(key) else { return };
        if first < record.first && self.streams.progress(&key).0.is_none() {
            self.streams.begin_at(&key, first);
        }
    }

    /// A stream can have begun in the records that the ring has lost. A store that records the ring may lack its start too.
    /// Or the store has lost a repaired morning, whose damage stands behind the messages that follow it.
    #[cold]
    fn expect_start_of_lost_beginning(&mut self, record: &Extent) {
        let key = self.key(record.stream);
        let lost_ahead =
            self.store.all().filter_map(|part| part.lost(&key).filter(|lost| lost.ends.0 > part.next_arrival()));
        let in_ring = (self.outages.has_ring_lost && record.has_sequence()).then_some(1);
        if let Some(first) = lost_ahead.map(|lost| lost.numbers.0).chain(in_ring).min()
            && self.store.sequences(&key).is_none_or(|(lowest, _)| lowest >= record.first)
        {
            self.ahead.starts.entry(key).or_insert(first);
        }
    }

    /// The reader has reached a capture time. The outages before it come next.
    #[inline]
    pub(super) fn report_outages(&mut self, capture_ns: i64) {
        while let Some((_, what)) = self.ahead.outages.pop_if(|(due_ns, _)| *due_ns <= capture_ns) {
            self.faults.push_back(HistoryError::Outage { store: self.store.path.clone(), what });
        }
    }
}
