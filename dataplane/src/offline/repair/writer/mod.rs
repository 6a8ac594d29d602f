//! Reads the planned messages from the source, and gives them to the store's importer.
//!
//! A running store, or one with parts, gets records through temporary files. So a long repair stores them in batches.
//! A batch that ends within a run also stores the run's last messages and its marks. The rest of the loss is then an ordinary gap,
//! which the next batches fill, or the next repair after an interruption.

mod batch;
mod run;

use std::collections::HashSet;
use std::path::Path;

use indicatif::ProgressBar;
use sluice_base::units::counted;
use sluice_store::repair::difference::runs::{Times, count};
use sluice_store::repair::import::Counts;
use sluice_store::repair::import::target::Mornings;
use sluice_store::repair::import::target::shares::{Share, SharedStore};

use self::batch::Batch;
use self::run::RunWriter;
use super::edges::Checked;
use super::source::{Access, Item, Request, Source};
use crate::appliance::import_inputs::ImportInputs;
use crate::offline::arbitrate::doubts::Doubt;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::finding::Finding;

/// Messages between two updates of the progress bar.
const MESSAGES_PER_UPDATE: u64 = 1 << 14;
/// A generous size of a message, for the size of a new segment.
const MESSAGE_BYTES: u64 = 256;

/// The result of a repair so far.
#[derive(Default)]
pub(crate) struct Added {
    /// The source's runs and messages that were read for the importer.
    pub runs: u64,
    pub fetched: u64,
    pub stored: u64,
    pub findings: Vec<Finding>,
    counts: Counts,
}

impl Added {
    /// Takes the result of another thread.
    pub(super) fn append(&mut self, other: Added) {
        self.runs += other.runs;
        self.fetched += other.fetched;
        self.stored += other.stored;
        self.findings.extend(other.findings);
        self.counts.add(other.counts);
    }

    /// Adds the lines for the counts of all batches, and keeps each other line once.
    pub(super) fn sum_up(&mut self) {
        let counts = std::mem::take(&mut self.counts);
        self.findings.splice(0..0, counts.lines().map(Finding::note));
        self.findings.extend(counts.fault_after(self.stored).map(Finding::fault));

        let mut seen = HashSet::new();
        self.findings.retain(|finding| seen.insert(finding.text.clone()));
    }
}

/// Where a thread stores its batches.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub store: &'a Path,
    /// `None` for all of the store.
    pub share: Option<(&'a SharedStore, &'a Share)>,
    /// So many share the room for temporary files.
    pub threads: usize,
    pub is_compressed: bool,
    /// Those of the source, by its clock.
    pub doubts: &'a [Doubt],
}

impl Destination<'_> {
    pub fn whole(store: &Path) -> Destination<'_> {
        Destination { store, share: None, threads: 1, is_compressed: false, doubts: &[] }
    }
}

/// The writer of one round.
struct Writer<'a> {
    destination: Destination<'a>,
    added: &'a mut Added,
    /// In the order of their times.
    runs: Vec<RunWriter<'a>>,
    /// The runs before this index are written, or wait for the source.
    reached: usize,
    batch: Option<Batch>,
    planned_messages: u64,
    bar: &'a ProgressBar,
}

/// Adds the messages of one round. What has arrived before a failure of the source is stored too.
pub(super) fn write(
    checked: Vec<Checked<'_>>,
    source: &mut Source,
    access: Access,
    destination: Destination<'_>,
    bar: &ProgressBar,
    added: &mut Added,
) -> Result<(), MergeError> {
    let rest = checked.iter().enumerate().flat_map(|(run, checked)| checked.rest.iter().map(move |&rest| (run, rest)));
    let rest = Vec::from_iter(rest);
    let unread = rest.iter().map(|(_, request)| count(request.numbers)).fold(0, u64::saturating_add);
    let planned_messages = checked.iter().map(|checked| checked.sampled.len() as u64).fold(unread, u64::saturating_add);
    added.runs += checked.iter().filter(|checked| !checked.fetch.is_continuation).count() as u64;

    let runs = checked.into_iter().map(RunWriter::new).collect();
    let mut writer = Writer { destination, added, runs, reached: 0, batch: None, planned_messages, bar };
    let read = writer.read_all(source, rest, access);

    // A source that was read whole repeats an interrupted import of the same input.
    let is_read = read.is_ok() && source.last_merge().is_none_or(|(merged, _)| merged.report.unread.is_empty());
    let inputs = (is_read && access == Access::Everything).then(|| source.inputs());
    let opened = if inputs.is_some() { writer.make_room().map(drop) } else { Ok(()) };
    let stored = opened.and_then(|()| writer.store_batch(inputs.as_ref()));
    writer.added.fetched += writer.runs.iter().map(|run| run.messages).sum::<u64>();
    stored.and(read)
}

/// Notes in the store that all messages of these times are there now.
pub(super) fn end_laps(laps: &[Times], store: &Path, added: &mut Added) -> Result<(), MergeError> {
    let mut batch = Batch::open(Destination::whole(store), 0, Mornings::OwnRun)?;
    laps.iter().for_each(|&times| batch.notes().lap_repaired(times));
    batch.store(store, None, added)
}

impl<'a> Writer<'a> {
    /// Each request comes with the index of its run.
    fn read_all(
        &mut self,
        source: &mut Source,
        rest: Vec<(usize, Request<'a>)>,
        access: Access,
    ) -> Result<(), MergeError> {
        self.read(source, rest, access)?;

        // A message can lie outside the time of its neighbours, for example after a step of the source's clock.
        if access == Access::ByTime && source.has_index() {
            let streamed = self.runs.iter().enumerate().filter(|(_, run)| !run.checked.rest.is_empty());
            let again = streamed.flat_map(|(index, run)| run.unsent().map(move |(request, _)| (index, request)));
            self.read(source, again.collect(), Access::ByNumber)?;
        }

        for index in 0..self.runs.len() {
            self.finish(index)?;
            for (Request { run, numbers: (first, last), .. }, messages) in self.runs[index].unsent() {
                self.added.findings.push(Finding::fault(format!(
                    "the source has not sent {} of {}, {first}..{last}: \"sluice store verify\" shows whether the source has damage",
                    counted(messages, "message"),
                    run.key
                )));
            }
        }
        Ok(())
    }

    fn read(
        &mut self,
        source: &mut Source,
        requests: Vec<(usize, Request<'a>)>,
        access: Access,
    ) -> Result<(), MergeError> {
        let (runs, requests): (Vec<usize>, Vec<Request<'a>>) = requests.into_iter().unzip();
        let mut messages = 0_u64;
        source.read(&requests, access, &mut |item| {
            match item {
                Item::Message(request, message) => {
                    let index = runs[request];
                    self.write_runs_before(index)?;
                    self.make_room()?;
                    self.runs[index].add(message, self.batch.as_mut().expect("it has room"));

                    messages += 1;
                    if messages.is_multiple_of(MESSAGES_PER_UPDATE) {
                        self.bar.inc(MESSAGES_PER_UPDATE);
                    }
                }
                Item::Unplaced { feed, packet } => self.make_room()?.add_unplaced(feed, packet),
                Item::Damaged { packets, times } => self.make_room()?.notes().kept_damaged(packets, times),
                Item::Unreadable(line) => self.added.findings.push(Finding::fault(line)),
            }
            Ok(())
        })
    }

    /// Writes the earlier runs that are all in memory. So the store numbers new runs in the order of their times.
    #[inline]
    fn write_runs_before(&mut self, index: usize) -> Result<(), MergeError> {
        while self.reached < index {
            if self.runs[self.reached].checked.rest.is_empty() {
                self.finish(self.reached)?;
            }
            self.reached += 1;
        }
        Ok(())
    }

    fn finish(&mut self, index: usize) -> Result<(), MergeError> {
        if !self.runs[index].is_finished {
            self.make_room()?;
            self.runs[index].finish(self.batch.as_mut().expect("it has room"));
        }
        Ok(())
    }

    /// Returns a batch that can take the next record.
    #[inline]
    fn make_room(&mut self) -> Result<&mut Batch, MergeError> {
        if self.batch.as_ref().is_none_or(Batch::must_end) {
            self.begin_batch()?;
        }
        Ok(self.batch.as_mut().expect("it has begun"))
    }

    #[cold]
    fn begin_batch(&mut self) -> Result<(), MergeError> {
        self.store_batch(None)?;

        // Waiting costs a second write, so only a repair that can bring a morning pays for it.
        let has_morning = self.runs.iter().any(|run| !run.is_finished && run.checked.fetch.may_be_morning);
        let mornings = if has_morning { Mornings::Fills } else { Mornings::OwnRun };
        let mut batch = Batch::open(self.destination, self.planned_messages.saturating_mul(MESSAGE_BYTES), mornings)?;
        batch.output.has_unknown_ends = self.runs.iter().any(|run| run.checked.fetch.marks.is_none());

        let clocks = self.runs.iter().flat_map(|run| {
            let edges = run.checked.fetch.windows.iter().map(|window| window.numbers.0);
            edges.chain([0, u64::MAX]).map(|number| run.checked.offset_ns(number))
        });
        batch.add_doubts(self.destination.doubts, clocks);
        self.batch = Some(batch);
        Ok(())
    }

    fn store_batch(&mut self, inputs: Option<&ImportInputs>) -> Result<(), MergeError> {
        let Some(mut batch) = self.batch.take() else { return Ok(()) };
        self.runs.iter_mut().for_each(|run| run.pause(&mut batch));
        batch.store(self.destination.store, inputs, self.added)
    }
}
