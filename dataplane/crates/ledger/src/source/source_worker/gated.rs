//! Connects the source's worker with the gate: holds chunks back, and runs the validator on a thread.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::ledger::{Begin, End};
use sluice_runtime::disk::threads::DiskThreads;

use super::{Phase, SourceStep, SourceWorker};
use crate::archive::fill::Filler;
use crate::archive::history::History;
use crate::counters::SourceCounter;
use crate::encode::item::SourceEvent;
use crate::encode::message::RawChunk;
use crate::node::archives::Archives;
use crate::source::gate::{Candidate, ChainValidator, Decision, Ending, Gate};
use crate::source::replay_pace::ReplayPace;

/// A ledger that closed longer ago is replayed.
const LIVE_SECONDS_MAX: u64 = 60;

/// The gate of a source with its own sequences, and the ledger's parts that wait for it.
pub(crate) struct Gated {
    pub(super) gate: Gate,
    pub(super) history: History,
    validator: Arc<Mutex<(ChainValidator, Filler)>>,
    /// Its results are a decision, and whether the passphrase still needs a proof.
    thread: DiskThreads<Result<(Decision, bool), String>>,
    pub(super) begin: Option<Begin>,
    pub(super) chunks: VecDeque<RawChunk>,
    pub(super) end: Option<End>,
    /// The complete ledger may be sent.
    is_cleared: bool,
    replay: ReplayPace,
}

impl Gated {
    /// Starts the validator's thread on the caller's CPUs. `may_reset`: another history replaces the stored one.
    ///
    /// # Errors
    /// No thread, or no memory.
    pub(crate) fn new(
        history: &History,
        passphrase: Option<String>,
        archives: Option<Archives>,
        may_reset: bool,
    ) -> io::Result<Gated> {
        Ok(Gated {
            gate: Gate::new(history.clone(), passphrase.is_some(), may_reset),
            history: history.clone(),
            validator: Arc::new(Mutex::new((
                ChainValidator::new(passphrase).with_archives(archives),
                Filler::new(history)?,
            ))),
            thread: DiskThreads::start("sluice-referee", 1)?,
            begin: None,
            chunks: VecDeque::new(),
            end: None,
            is_cleared: false,
            replay: ReplayPace::default(),
        })
    }

    /// The open ledger is complete.
    pub(super) fn complete(&mut self, end: End) -> Result<(), String> {
        let ending = self.gate.end()?;
        (self.end, self.is_cleared) = (Some(end), !matches!(ending, Ending::Ask(_)));
        if let Ending::Ask(candidate) | Ending::PublishAndAsk(candidate) = ending {
            self.ask(candidate);
        }
        Ok(())
    }

    /// Logs the progress of a node that catches up.
    pub(super) fn log_replay(&mut self, end: &End) {
        let Some(per_minute) = self.replay.note(end.sequence, end.emit_end_ns) else { return };
        let now = (end.emit_end_ns / NANOS_PER_SECOND).unsigned_abs();
        let behind_seconds = self.gate.close_time().map_or(0, |closed| now.saturating_sub(closed));
        if behind_seconds > LIVE_SECONDS_MAX {
            sluice_base::log::info!(ledger = end.sequence, behind_seconds, per_minute, "the node replays old ledgers");
        }
    }

    fn ask(&mut self, candidate: Candidate) {
        let validator = self.validator.clone();
        self.thread.run(move || {
            let (validator, stored) = &mut *validator.lock().expect("a panic of the thread ends the process");
            Ok((validator.validate(&candidate, stored)?, validator.needs_proof()))
        });
    }
}

impl SourceWorker {
    /// Takes a decision, or sends one part that waited. `None`: nothing waits, and the source can be asked.
    pub(super) fn pass_gate(&mut self) -> Result<Option<SourceStep>, String> {
        let Some(gated) = &mut self.gated else { return Ok(None) };
        if let Some(result) = gated.thread.next(Duration::ZERO) {
            let (decision, needs_proof) = result?;
            match gated.gate.on_decision(decision, needs_proof) {
                Some(true) => gated.is_cleared = true,
                Some(false) => {
                    (gated.begin, gated.end, self.open) = (None, None, None);
                    gated.chunks.clear();
                    self.counters.set(SourceCounter::Open, 0);
                }
                None => {}
            }
            return Ok(Some(SourceStep::Moved(0)));
        }
        let may_send = gated.is_cleared || gated.gate.is_live();
        if let Some(begin) = gated.begin.take_if(|_| may_send) {
            self.say(SourceEvent::Begin(begin));
        } else if may_send && let Some(chunk) = gated.chunks.pop_front() {
            self.dispatch(chunk);
        } else if gated.is_cleared {
            gated.is_cleared = false;
            let end = gated.end.take().expect("a cleared ledger is complete");
            if !self.is_paced {
                gated.history.backlog().note_ledger(gated.gate.close_time(), end.emit_end_ns);
            }
            self.publish(end);
        } else {
            return Ok(gated.end.is_some().then_some(SourceStep::Wait));
        }
        Ok(Some(SourceStep::Moved(0)))
    }

    /// Whether the next ledger waits for the disk. A source that must stop is read to its end.
    pub(super) fn awaits_disk(&self) -> bool {
        let is_held = self.gated.as_ref().is_some_and(|gated| gated.history.backlog().holds_source());
        is_held && self.open.is_none() && self.phase == Phase::Running
    }

    /// Whether a complete ledger is not passed on yet.
    pub(super) fn has_complete(&self) -> bool {
        self.gated.as_ref().is_some_and(|gated| gated.end.is_some())
    }

    /// Whether the validator has a candidate. The source does not end before its decision.
    pub(super) fn is_asking(&self) -> bool {
        !self.over && self.gated.as_ref().is_some_and(|gated| gated.gate.is_asking())
    }
}
