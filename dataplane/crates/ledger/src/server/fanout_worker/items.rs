//! Takes the source's items: ledgers, runs and the end. Also takes older ledgers that fill a gap.

use sluice_base::sys::clock;
use sluice_base::wire::ledger::{Begin, End};

use super::FanoutWorker;
use crate::archive::format::{LedgerFacts, run_parts};
use crate::backlog::full_bytes;
use crate::buffer::Outcome;
use crate::encode::item::SourceEvent;
use crate::encode::message::Encoded;
use crate::server::intake::refusal;

/// Items that one turn takes from the source. A ledger of 14.5 MiB has 60. They are sent in the same turn.
const ITEMS_PER_TURN: usize = 64;

impl FanoutWorker {
    /// Takes items from the source, at most to the end of one ledger. Returns their number. END waits until live subscribers have
    /// BEGIN: a subscriber that begins with a completed ledger gets a replay.
    pub(super) fn publish(&mut self) -> usize {
        let mut taken = 0;
        while taken < ITEMS_PER_TURN {
            if let Some(encoder) = self.awaited {
                // The message will come: its encoder is not done yet.
                let Some(message) = self.parts.encoders[encoder].pop() else { break };
                self.awaited = None;
                self.chunk(message);
            } else if let Some(end) = self.held.take_if(|_| !self.begun) {
                self.end(&end);
                return taken + 1;
            } else if self.held.is_some() {
                break;
            } else {
                let Some(item) = self.parts.order.pop() else { break };
                self.take(item);
            }
            taken += 1;
        }
        taken
    }

    fn take(&mut self, item: SourceEvent) {
        if matches!(item, SourceEvent::Begin(_) | SourceEvent::Run(_)) && std::mem::take(&mut self.parts.awaits_run) {
            self.connections.iter_mut().for_each(|connections| connections.shut(None));
        }
        match item {
            // A ledger was refused here, and the sender does not know it.
            _ if self.finished.is_some() => {}
            SourceEvent::Begin(begin) => self.begin(&begin),
            SourceEvent::Message(message) => self.chunk(message),
            SourceEvent::Fallback(message) => {
                self.ledgers.count_raw_fallback();
                self.chunk(message);
            }
            SourceEvent::Packed(encoder) => {
                assert!(encoder < self.parts.encoders.len(), "there is no encoder {encoder}");
                self.awaited = Some(encoder);
            }
            SourceEvent::End(end) if self.stamps_drained => {
                self.held = Some(End { emit_end_ns: clock::utc_ns(), ..end })
            }
            SourceEvent::End(end) => self.held = Some(end),
            SourceEvent::Run(run) => self.change_run(run),
            SourceEvent::Finished(outcome, reason) => self.finish_source(outcome, reason),
        }
    }

    fn begin(&mut self, begin: &Begin) {
        self.begun = true;
        if self.intake.begin(&mut self.ledgers, begin) {
            self.begin_run(None, None, begin.sequence);
        }
    }

    /// The ledgers are deleted: another run begins.
    fn begin_run(&mut self, id: Option<[u8; 16]>, network: Option<[u8; 8]>, start: u32) {
        if let Some(archive) = &mut self.archive {
            archive.reset(id, network, start);
            self.parts.run = archive.run().to_string();
        }
        self.tell_run();
    }

    fn chunk(&mut self, message: Encoded) {
        if let Some(connections) = &mut self.connections {
            connections.counters.chunks += 1;
            connections.counters.raw_bytes += message.raw_bytes() as u64;
            connections.counters.packed_bytes += message.frame().len() as u64;
        }
        // A ledger of 2 KB must not wait for the disk in a buffer of 256 KiB. While the disk keeps up, nothing is copied.
        let message = if self.ledgers.memory_bytes() > 0 { message.compact() } else { message };
        self.intake.chunk(&mut self.ledgers, message);
    }

    fn end(&mut self, end: &End) {
        let replay = match self.intake.end(&mut self.ledgers, end) {
            Ok(Some(replay)) => replay,
            Ok(None) => return,
            Err(reason) => return self.finish_source(Outcome::Failed, Some(reason)),
        };
        if let Some(archive) = &mut self.archive {
            let completed_ns = if end.emit_end_ns > 0 { end.emit_end_ns } else { clock::utc_ns() };
            let facts = LedgerFacts { sequence: end.sequence, raw_bytes: end.bytes, xxh64: end.xxh64, completed_ns };
            archive.offer(facts, replay);
        }
        if let Some(connections) = &mut self.connections {
            connections.counters.ledgers += 1;
            self.survey = true;
        }
    }

    /// Takes an older ledger, if the disk keeps up. Returns how many it took.
    pub(super) fn take_added(&mut self) -> usize {
        let most = full_bytes(self.parts.settings.backlog_bytes);
        let has_room = self.ledgers.memory_bytes() <= most || self.stopping.or(self.finished).is_some();
        let Some((facts, replay)) = has_room.then(|| self.intake.history().next_added()).flatten() else { return 0 };
        let is_missing = self.ledgers.kept(facts.sequence).is_none();
        if let Some(archive) = self.archive.as_mut().filter(|_| is_missing) {
            self.ledgers.insert(facts.sequence, replay.clone());
            archive.offer(facts, replay);
        }
        1
    }

    fn change_run(&mut self, run: String) {
        // Real ledgers keep their run under any upstream: the next ledger shows whether it continues them.
        if !self.intake.history().take_reset() && self.intake.interrupt(&mut self.ledgers) {
            let network = |run: &str| run_parts(run).map(|parts| parts.1).filter(|network| *network != [0; 8]);
            if network(&run).zip(network(&self.parts.run)).is_some_and(|(theirs, ours)| theirs != ours) {
                let why = format!("the run \"{run}\" is of another network than the stored run \"{}\"", self.parts.run);
                self.finish_source(Outcome::Failed, Some(refusal(why)));
            }
            return;
        }
        // The same run with missing ledgers: the stored ones are deleted already, and the name stays.
        let empty = self.ledgers.bounds() == (0, 0) && self.ledgers.open_sequence().is_none();
        if run == self.parts.run && empty {
            return;
        }
        let parts = run_parts(&run);
        let (before, now) =
            (&self.parts.run, if parts.is_some() { run.as_str() } else { "a run without a valid name" });
        // Users alert on the first words of the second line.
        if self.ledgers.bounds() == (0, 0) {
            sluice_base::log::info!(before, now, "following the run of the source");
        } else {
            sluice_base::log::info!(
                before,
                now,
                "retention reset: the source has another run; deleted all stored ledgers"
            );
        }
        self.intake.reset(&mut self.ledgers);
        self.begin_run(parts.map(|parts| parts.0), parts.map(|parts| parts.1), 0);
        if self.archive.is_none() {
            // Header fields and JSON have no escapes, so a name in another form is replaced.
            self.parts.run = parts.map_or_else(|| uuid::Uuid::new_v4().to_string(), |_| run);
            self.tell_run();
        }
    }

    pub(super) fn tell_run(&self) {
        if let Ok(mut shown) = self.parts.books.run.lock() {
            shown.clone_from(&self.parts.run);
        }
    }

    fn finish_source(&mut self, outcome: Outcome, reason: Option<String>) {
        let skipped = self.intake.history().take_undecided();
        match outcome {
            Outcome::Ended if !skipped.is_empty() => {
                self.failure.get_or_insert(format!(
                    "ledgers {skipped} of the source are not stored: they lie before the stored ones, and prove no other history; \
                     nothing is deleted: use `sluice ledger reset`, or set another data_dir"
                ));
            }
            // The source has logged it.
            Outcome::Ended => {}
            Outcome::Failed => {
                let reason = reason.unwrap_or_else(|| "it gave no reason".into());
                // The process ends, and its last line is the reason.
                sluice_base::log::debug!(%reason, "the source failed");
                self.failure.get_or_insert(reason);
            }
        }
        self.ledgers.finish(outcome);
        self.finished.get_or_insert(self.now);
    }
}
