//! Checks the reader's promise where it enters and where it leaves a run: it returns each stored message that was asked for.
//!
//! The checks compare what is returned with the totals that the store had when the reader was opened. They do not use the code
//! that finds late fills and repaired runs, so a fault there is reported. They read a file only if a run's beginning is missing.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::part::Part;
use super::{Host, Reader};
use crate::history::streams::{Extent, Returned, Verdict};
use crate::history::{HistoryError, fills};
use crate::store::scan::Damage;
use crate::store::{RecordKind, Select, StoreError};
use crate::wire::feed_record::FeedRecord;

#[derive(Default)]
pub(super) struct Audit {
    /// The runs that the reader has not passed yet. The one that ends first is the last one.
    runs: Vec<StoredRun>,
    /// The late fills below the first returned sequence of their runs. The reader need not have reached them in the store.
    pub skipped_fills: u64,
}

/// The stored messages that come before the first returned record of a run.
#[derive(Default)]
struct Skipped {
    messages: u64,
    /// Those of them that are late fills.
    late_fills: u64,
}

/// What the store had of a run when the reader was opened.
struct StoredRun {
    key: String,
    /// Its messages, and the late fills among them.
    messages: u64,
    late_fills: u64,
    lowest: u64,
    highest: u64,
    /// The sequence from which the reader must return it. `None`: from the first one that it returns.
    start: Option<u64>,
    segments: Vec<Segments>,
    /// Around the capture times of those segments.
    times: (i64, i64),
}

/// The arrival indexes around a run's segments in one part.
struct Segments {
    part: usize,
    first: u64,
    last: u64,
}

impl StoredRun {
    fn is_unread(&self, parts: &[Part]) -> bool {
        self.segments.iter().all(|segments| parts[segments.part].offset() <= segments.first)
    }

    fn is_passed(&self, parts: &[Part]) -> bool {
        self.segments.iter().all(|segments| parts[segments.part].offset() > segments.last)
    }

    /// The least number of its messages that the reader has left out.
    fn left_out(&self, returned: Returned) -> u64 {
        let Some(start) = self.start.or(returned.first).filter(|start| *start <= self.highest) else { return 0 };

        // The store can have each number before the start.
        let asked = self.messages.saturating_sub(start.saturating_sub(self.lowest));
        let lacks_highest = returned.next <= Some(self.highest);
        asked.saturating_sub(returned.messages).max(lacks_highest.into())
    }

    fn loss_text(&self, left_out: u64) -> String {
        format!(
            "the reader has left out at least {left_out} of the {} stored messages of {}: \
             run \"sluice store verify\". A query gives all records in the order of arrival",
            self.messages, self.key
        )
    }
}

impl<H: Host> Reader<H> {
    /// Notes the runs that have segments behind the reader's first place.
    pub(super) fn begin_audit(&mut self) {
        if !self.in_store || self.store.all().any(|records| records.reader().hides_copies()) {
            return;
        }

        let mut runs = self.stored_runs();
        runs.retain(|run| !run.is_passed(&self.store.parts));
        for run in &mut runs {
            let (earliest_ns, _) = run.times;
            let is_asked = self.from_ns <= Some(earliest_ns) && self.later_repairs.is_asked(earliest_ns);
            // Retention can leave only the late fills of a run that an earlier reader has had.
            let has_own_place = self.wants_all_fills || run.late_fills < run.messages;
            let is_whole = is_asked && has_own_place && run.is_unread(&self.store.parts);

            let (_, next) = self.streams.progress(&run.key);
            run.start = next.or(is_whole.then_some(run.lowest));
        }

        runs.sort_by_key(|run| Reverse(run.times.1));
        self.audit.runs = runs;
    }

    fn stored_runs(&self) -> Vec<StoredRun> {
        let mut runs = BTreeMap::new();
        for (part, records) in
            self.store.parts.iter().enumerate().filter_map(|(at, it)| Some(at).zip(it.records.as_ref()))
        {
            for key in records.keys().filter(|key| self.is_ours(key)) {
                let Some(((_, info), (lowest, highest))) = records.stream(key).zip(self.store.sequences(key)) else {
                    continue;
                };
                let run = runs.entry(key).or_insert_with(|| StoredRun {
                    key: key.into(),
                    messages: 0,
                    late_fills: 0,
                    lowest,
                    highest,
                    start: None,
                    segments: Vec::new(),
                    times: (i64::MAX, i64::MIN),
                });
                run.messages += info.data_records;
                run.late_fills += info.late_fills;

                let mut segments = Segments { part, first: u64::MAX, last: 0 };
                let summaries = info.segments.iter().map(|&at| &records.reader().segments()[at].summary);
                for summary in summaries.filter(|summary| summary.blocks > 0) {
                    segments.first = segments.first.min(summary.arrivals.0);
                    segments.last = segments.last.max(summary.arrivals.1);
                    run.times = (run.times.0.min(summary.time_span.0), run.times.1.max(summary.time_span.1));
                }
                run.segments.extend((segments.first <= segments.last).then_some(segments));
            }
        }
        runs.into_values().collect()
    }

    /// Checks a record before it is offered, if its stream has not begun. A reader with a cursor can stop inside the run, and the
    /// next one cannot tell where this one began.
    ///
    /// # Errors
    /// A loss, once for each run. The reader can continue with the same record.
    #[cold]
    pub(super) fn audit_beginning(&mut self, record: &Extent) -> Result<(), HistoryError> {
        let has_number = record.has_sequence() || record.kind == FeedRecord::StreamBegin;
        if !has_number || self.streams.next(record.stream).is_some() || self.judge(record) != Verdict::Next {
            return Ok(());
        }

        let key = self.key(record.stream);
        let is_stored_before = self.store.sequences(&key).is_some_and(|(lowest, _)| lowest < record.first);
        let index = is_stored_before.then(|| self.audit.runs.iter().rposition(|run| run.key == key)).flatten();
        let start = index.and_then(|index| self.audit.runs[index].start).filter(|start| *start < record.first);

        // The next reader takes damage below its position for messages that this one has returned.
        if !self.is_loss_explained()
            && let Some(damage) = self.damage_before(&key, start, record.first)?
        {
            self.has_lost_records = true;
            return Err(HistoryError::loss(&self.store.path, format!("records are missing: {damage}")));
        }
        let Some((index, start)) = index.zip(start) else { return Ok(()) };

        // Retention can delete a gap and leave its late fills. A reader that begins there counts them, and has no loss.
        let skipped = self.stored_between(&key, start, record.first - 1)?;
        let counted = if self.wants_all_fills { skipped.late_fills } else { 0 };
        self.audit.skipped_fills += counted;
        if skipped.messages == counted || self.is_loss_explained() {
            return Ok(());
        }

        self.has_lost_records = true;
        let run = self.audit.runs.remove(index);
        Err(HistoryError::loss(&self.store.path, run.loss_text(skipped.messages - counted)))
    }

    /// Damage ahead of the reader that has taken messages below `end`, as in a repaired morning. `start`: as [`StoredRun::start`].
    fn damage_before(&mut self, key: &str, start: Option<u64>, end: u64) -> Result<Option<Box<Damage>>, StoreError> {
        for records in self.store.parts.iter_mut().filter_map(|part| part.records.as_mut()) {
            let lost_ahead = records.lost(key).filter(|lost| lost.ends.0 > records.next_arrival());
            let first = start.into_iter().chain(lost_ahead.map(|lost| lost.numbers.0)).min();
            let Some((first, (stream, _))) = first.filter(|first| *first < end).zip(records.stream(key)) else {
                continue;
            };

            let damage = records.first_damage(Select::Sequence { stream, first, last: end - 1 })?;
            if damage.is_some() {
                return Ok(damage);
            }
        }
        Ok(None)
    }

    fn stored_between(&mut self, key: &str, first: u64, last: u64) -> Result<Skipped, StoreError> {
        let mut skipped = Skipped::default();
        for records in self.store.parts.iter_mut().filter_map(|part| part.records.as_mut()) {
            let Some((stream, _)) = records.stream(key) else { continue };
            records.find(Select::Sequence { stream, first, last }, |found| {
                skipped.messages += u64::from(found.header.kind == RecordKind::Message);
                skipped.late_fills += u64::from(fills::is_late(&found.header));
                None::<()>
            })?;
        }
        Ok(skipped)
    }

    /// Checks the runs that the reader has passed, as far as they follow each other in time.
    pub(super) fn audit_passed_runs(&mut self) {
        while let Some(run) = self.audit.runs.pop_if(|run| run.is_passed(&self.store.parts)) {
            self.audit_run(&run);
        }
    }

    /// The reader leaves the store. The ring gives the rest of the runs that it has not passed.
    pub(super) fn end_audit(&mut self) {
        for run in std::mem::take(&mut self.audit.runs) {
            if run.is_passed(&self.store.parts) {
                self.audit_run(&run);
            }
        }
    }

    /// The reader has forgotten some streams, and with them what it has returned.
    pub(super) fn forget_audited(&mut self) {
        let is_known = |run: &StoredRun| self.streams.returned(&run.key).next.is_some();
        self.audit.runs.retain(|run| is_known(run) || run.is_unread(&self.store.parts));
    }

    fn audit_run(&mut self, run: &StoredRun) {
        let left_out = run.left_out(self.streams.returned(&run.key));
        if left_out > 0 && !self.is_loss_explained() && self.is_ours(&run.key) {
            self.note_loss(self.store.path.clone(), run.loss_text(left_out));
        }
    }

    /// Whether the caller knows of damage or of other missing messages.
    fn is_loss_explained(&self) -> bool {
        self.has_lost_records || self.not_held > 0 || self.fills_left_out > 0
    }
}
