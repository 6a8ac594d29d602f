//! A run over files is an import. Its records are compared with those of the store, and the manifest learns whether it has ended.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use sluice_base::sys::file::AlignedBuffer;
use sluice_base::wire::framing::segment::Messages;
use sluice_runtime::runtime::worker::Turn;

use super::StoreWorker;
use crate::coverage::{FileProgress, Import, Notes};
use crate::repair::import::{Importer, Step, end_reached};
use crate::{RecordMeta, StoreError, StoreWriter};

/// Records that one turn places: some milliseconds.
const BATCH_RECORDS: usize = 4096;
/// Records of a slow pipe wait at most so long for later ones.
const HOLD_NS: i64 = 1_000_000_000;

/// The comparison with the store.
pub(super) struct Comparison {
    pub importer: Box<Importer>,
    /// For each stream number: the data records that wait, and those that the store had.
    pub counts: Vec<(u64, u64)>,
    pub flush_at: Option<i64>,
    has_failed: bool,
}

impl Comparison {
    #[cold]
    fn push(&mut self, meta: &RecordMeta, body: &[u8], now: i64) {
        self.counts[meta.stream.0 as usize].0 += u64::from(meta.kind.is_data());
        self.flush_at.get_or_insert(now + HOLD_NS);
        self.importer.push(meta, body);
    }

    #[cold]
    pub fn push_all(&mut self, meta: RecordMeta, bodies: Messages<'_>, now: i64) {
        self.importer.note_arrival();
        for (body, sequence) in bodies.zip(meta.sequence..=u64::MAX) {
            self.push(&RecordMeta { sequence, ..meta }, body, now);
        }
    }
}

/// Gives a record to the comparison, or else to the writer. The writer counts records that it cannot store.
#[inline(always)]
pub(super) fn append(
    (comparison, writer): (&mut Option<Comparison>, &mut StoreWriter<AlignedBuffer>),
    meta: &RecordMeta,
    body: &[u8],
    now: i64,
) {
    match comparison {
        Some(comparison) => comparison.push(meta, body, now),
        None => _ = writer.append(meta, body, now),
    }
}

impl StoreWorker {
    /// Sets the comparison, before the first record.
    pub fn compare_with(&mut self, importer: Option<Box<Importer>>) {
        let counts = vec![(0, 0); self.taken.len()];
        self.comparison = importer.map(|importer| Comparison { importer, counts, flush_at: None, has_failed: false });
    }

    /// `begin` writes an import into the manifest. Those that it returns can end when the files are read and all records are stored.
    pub fn begin_import(
        &mut self,
        begin: impl FnOnce(&Notes) -> Result<Vec<Import>, StoreError>,
        files: Arc<FileProgress>,
    ) -> Result<(), StoreError> {
        self.imports = (begin(self.files.notes())?, files);
        Ok(())
    }

    /// Ends the imports once, when their files are read and all records are written.
    pub(super) fn end_import(&mut self) {
        let (imports, files) = &self.imports;
        let is_due = if self.closed { &files.is_read } else { &files.is_stored };
        if imports.is_empty() || !is_due.load(Ordering::Relaxed) {
            return;
        }
        let has_failed = self.comparison.as_ref().is_some_and(|comparison| comparison.has_failed);
        let is_idle = self.parts.inputs.iter().all(|link| link.is_empty()) && !self.is_comparing();
        let is_written = self.closed || (is_idle && self.writer.in_flight_data() == 0);
        if is_written && !has_failed && self.writer.losses().data_records() == 0 {
            let importer = self.comparison.as_ref().map(|comparison| &*comparison.importer);
            for line in end_reached(&std::mem::take(&mut self.imports.0), importer, self.files.notes()) {
                sluice_base::log::warn!("{line}");
            }
            self.files.notes().imports_end_at(self.writer.arrival_next());
        }
    }

    /// Logs the result of the comparison. Its faults also decide the exit code.
    pub(super) fn report_comparison(&mut self) {
        let lines = self.comparison.as_ref().map(|comparison| comparison.importer.lines());
        for (line, is_fault) in lines.into_iter().flatten() {
            if is_fault {
                self.imports.1.faults().push(format!("store \"{}\": {line}", self.parts.settings.name));
            }
            self.tell(line);
        }
    }

    /// Whether records wait in the comparison.
    pub(super) fn is_comparing(&self) -> bool {
        self.comparison.as_ref().is_some_and(|comparison| !comparison.has_failed && !comparison.importer.is_empty())
    }

    /// Writes the records that are due. Returns their number, and whether the comparison takes new ones.
    #[cold]
    pub(super) fn place_compared(&mut self, turn: &mut Turn<'_>) -> (usize, bool) {
        let Some(mut own) = self.comparison.take_if(|comparison| !comparison.has_failed) else { return (0, true) };
        let (now, is_idle) = (turn.now, self.parts.inputs.iter().all(|link| link.is_empty()));
        let flush = is_idle && (self.stopped || own.flush_at.is_some_and(|at| at <= now));
        let (mut placed, mut is_due) = (0, true);
        while is_due && placed < BATCH_RECORDS && !self.file_waits(now) {
            let step = own.importer.step(flush, &mut |step| self.write_step(step, &mut own.counts, now));
            is_due = step.unwrap_or_else(|error| {
                turn.fail(error.to_string());
                own.has_failed = true;
                false
            });
            placed += usize::from(is_due);
        }
        if placed > 0 || is_due || own.has_failed {
            own.flush_at = (!own.importer.is_empty()).then_some(now + HOLD_NS);
        }
        self.comparison = Some(own);
        (placed, !is_due)
    }

    fn write_step(&mut self, step: Step<'_>, counts: &mut [(u64, u64)], now: i64) {
        match step {
            Step::Key(stream, key) => {
                self.register_run(stream, key);
                self.taken_before[stream.0 as usize] -= counts[stream.0 as usize].0;
            }
            Step::Record(meta, body, envelope) => {
                self.writer.set_envelope(envelope);
                counts[meta.stream.0 as usize].0 -= u64::from(meta.kind.is_data());
                let _ = self.writer.append(meta, body, now);
            }
            Step::Arrival(meta) => self.writer.watch_time(meta, now),
            Step::Known(stream) => {
                let (waiting, known) = &mut counts[stream.0 as usize];
                (*waiting, *known) = (*waiting - 1, *known + 1);
                self.taken_before[stream.0 as usize] += 1;
            }
        }
    }
}
