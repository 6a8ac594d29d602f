//! Keeps a node's health current. With `node_restart` it starts the node again after its end, with growing pauses.
//!
//! Never does: restart after a refused ledger. Another history ends the server.

use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_runtime::disk::threads::DiskThreads;

use super::{Phase, SourceStep, SourceWorker};
use crate::counters::SourceCounter;
use crate::node::NodeHealth;
use crate::node::log_parser::{Cause, Failure};
use crate::source::Source;
use crate::source::common_disk::CommonDisk;

/// The pause doubles from 1 s up to this time. A repaired node is then late by twelve ledgers at most.
const PAUSE_SECONDS_MAX: i64 = 60;
/// How often the end of the old node, or the opening of the new one, is checked.
const CHECK_NS: i64 = 10 * NANOS_PER_MILLI;

type Opened = Result<Box<dyn Source>, String>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeState {
    Running,
    /// The processes of the old node are being stopped.
    Ending,
    Paused,
    Opening,
}

/// The steps of a restart that read and write files.
pub(crate) struct Restarter {
    /// Gets the last ledger of the earlier nodes.
    pub open: Box<dyn Fn(Option<u32>) -> Opened + Send + Sync>,
    pub disk: CommonDisk,
}

pub(crate) struct Supervisor {
    restarter: Option<Arc<Restarter>>,
    /// Does all work with files, in order. Only an opening has a result.
    thread: DiskThreads<Option<Opened>>,
    state: NodeState,
    /// When the next step of a restart is due.
    due_ns: i64,
    /// The last pause; 0 after a new ledger.
    pause_seconds: i64,
    /// The last ledger that was passed on.
    latest: Option<u32>,
    /// When it came.
    latest_ns: i64,
    /// The health calls the node silent after this time.
    silent_ns: i64,
    health: NodeHealth,
}

impl Supervisor {
    /// Starts its thread on the caller's CPUs.
    pub(crate) fn new(restarter: Option<Restarter>, health: NodeHealth, silent_ns: i64) -> Result<Supervisor, String> {
        let thread =
            DiskThreads::start("sluice-node", 1).map_err(|error| format!("no thread for the node: {error}"))?;
        Ok(Supervisor {
            restarter: restarter.map(Arc::new),
            thread,
            state: NodeState::Running,
            due_ns: 0,
            pause_seconds: 0,
            latest: None,
            latest_ns: 0,
            silent_ns,
            health,
        })
    }

    /// The time of the next step; `None` while the node runs.
    pub(super) fn deadline(&self) -> Option<i64> {
        (self.state != NodeState::Running).then_some(self.due_ns)
    }

    /// A new ledger was passed on.
    pub(super) fn note_ledger(&mut self, sequence: u32) {
        self.latest = Some(sequence);
        self.latest_ns = clock::monotonic_ns();
        self.pause_seconds = 0;
        if self.health.recover() {
            self.save(None);
            sluice_base::log::info!(ledger = sequence, "the node gives ledgers again");
        }
    }

    /// The server begins its stop. A node whose ledgers have stopped stays unhealthy after the next start.
    pub(super) fn note_stop(&self) {
        let is_silent = clock::monotonic_ns() - self.latest_ns > self.silent_ns;
        if let Some(latest) = self.latest.filter(|_| is_silent && self.health.failure().is_none()) {
            self.health
                .fail(Failure { cause: Cause::Silent, text: format!("the node fell silent after ledger {latest}") });
        }
    }

    /// Lets the thread save the health. A restarter makes room first.
    fn save(&mut self, restarter: Option<Arc<Restarter>>) {
        while self.thread.next(Duration::ZERO).is_some() {}
        let health = self.health.clone();
        self.thread.run(move || {
            restarter.iter().for_each(|restarter| restarter.disk.after_end());
            health.save();
            None
        });
    }

    fn note_end(&mut self, error: String, now: i64) {
        let pause = (2 * self.pause_seconds).clamp(1, PAUSE_SECONDS_MAX);
        sluice_base::log::error!("{error}; the stored ledgers are served, and the node starts again in {pause} s");
        // A source that ran has reported its own end, with the cause. Room helps no other.
        let is_reported = self.health.failure().is_some_and(|failure| failure.text == error);
        if !is_reported {
            self.health.fail(Failure { cause: Cause::Ended, text: error });
        }
        self.save(self.restarter.clone().filter(|_| is_reported));
        self.state = NodeState::Ending;
        self.due_ns = now;
        self.pause_seconds = pause;
    }
}

impl Drop for Supervisor {
    /// A restart of the server must not hide a failed node.
    fn drop(&mut self) {
        if self.health.failure().is_some() {
            self.save(None);
        }
    }
}

impl SourceWorker {
    /// The source is a node.
    pub(crate) fn supervised(self, supervisor: Option<Supervisor>) -> SourceWorker {
        SourceWorker { supervisor, ..self }
    }

    /// The source has ended, with or without an error.
    pub(super) fn source_ended(&mut self, result: Result<(), String>, now: i64) -> Result<SourceStep, String> {
        let restarting = self.supervisor.as_mut().filter(|supervisor| supervisor.restarter.is_some());
        let Some(supervisor) = restarting.filter(|_| self.phase == Phase::Running) else {
            self.is_exhausted = true;
            return result.map(|()| SourceStep::Moved(0));
        };
        supervisor.note_end(result.err().unwrap_or_else(|| "the node ended with exit code 0".into()), now);
        self.wake.watch(Vec::new());
        // The next BEGIN makes subscribers drop an incomplete ledger.
        if let (Some(_), Some(next)) = (self.open.take(), &mut self.renumber) {
            *next -= 1;
            self.sequences = Default::default();
        }
        self.counters.set(SourceCounter::Open, 0);
        if let Some(gated) = &mut self.gated {
            gated.begin = None;
            gated.chunks.clear();
            gated.gate.restart();
        }
        Ok(SourceStep::Moved(0))
    }

    /// Makes the next step of a restart. `None`: the node runs.
    pub(super) fn restart(&mut self, now: i64) -> Option<SourceStep> {
        let supervisor = self.supervisor.as_mut()?;
        if now < supervisor.deadline()? {
            return Some(SourceStep::Wait);
        }
        supervisor.due_ns = now + CHECK_NS;
        match supervisor.state {
            _ if self.phase != Phase::Running => {}
            NodeState::Ending if self.source.stop(now) => {
                supervisor.state = NodeState::Paused;
                supervisor.due_ns = now + supervisor.pause_seconds * NANOS_PER_SECOND;
            }
            NodeState::Paused => {
                let restarter = supervisor.restarter.clone().expect("only a restart pauses");
                let latest = supervisor.latest;
                supervisor.thread.run(move || Some((restarter.open)(latest)));
                supervisor.state = NodeState::Opening;
            }
            NodeState::Opening => {
                let start = |mut source: Box<dyn Source>| Ok((source.start(now).map_err(|error| error.0)?, source));
                match supervisor.thread.next(Duration::ZERO).flatten().map(|opened| opened.and_then(start)) {
                    Some(Ok((descriptors, source))) => {
                        (self.source, supervisor.state) = (source, NodeState::Running);
                        self.wake.watch(descriptors);
                    }
                    Some(Err(error)) => supervisor.note_end(error, now),
                    None => {}
                }
            }
            NodeState::Ending | NodeState::Running => {}
        }
        Some(SourceStep::Moved(0))
    }
}
