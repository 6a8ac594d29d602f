//! Reads the standard error of one start of a node, on a thread of its own. Logs each line, and reports a node that has given up.

use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use sluice_base::sys::clock;
use sluice_base::sys::process::background;

use super::NodeHealth;
use super::archives::Archives;
use super::log_parser::{Cause, Failure, Line, RecentLines, Severity};
use crate::meta_stream::chain::{Evidence, Suspect};

/// The rest of a longer line is dropped.
const LINE_BYTES_MAX: u64 = 4096;
/// The archives are asked after each third miss of one checkpoint. The node's third try came after 3 s.
const MISSES_PER_QUESTION: u32 = 3;

#[derive(Default)]
struct LogState {
    recent: Mutex<RecentLines>,
    /// Why the node has given up.
    verdict: OnceLock<Failure>,
    /// All lines are in `recent`.
    is_closed: AtomicBool,
}

impl LogState {
    fn recent(&self) -> MutexGuard<'_, RecentLines> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The source's end. No call waits for input or output.
pub(crate) struct NodeOutput {
    pub health: NodeHealth,
    /// The node's standard error, until its start.
    pub writer: Option<PipeWriter>,
    state: Arc<LogState>,
}

impl NodeOutput {
    /// The thread ends with the last process that can write to it.
    pub fn start(health: &NodeHealth, archives: Option<Archives>) -> io::Result<NodeOutput> {
        let (reader, writer) = io::pipe()?;
        let state = Arc::<LogState>::default();
        let log_reader = LogReader {
            health: health.clone(),
            state: state.clone(),
            archives,
            missed: 0,
            misses: 0,
            is_in_message: false,
        };
        background::spawn("sluice-node-log", move || log_reader.run(reader))?;
        Ok(NodeOutput { health: health.clone(), writer: Some(writer), state })
    }

    pub fn has_given_up(&self) -> bool {
        self.state.verdict.get().is_some()
    }

    /// Whether the node's last line is read.
    pub fn is_closed(&self) -> bool {
        self.state.is_closed.load(Ordering::Acquire)
    }

    /// Reports the node's end to the health. Returns the event with the node's reason.
    pub fn report_end(&self, event: &str) -> String {
        let verdict = self.state.verdict.get().cloned();
        let failure = verdict.unwrap_or_else(|| self.state.recent().explain(event, clock::monotonic_ns()));
        self.health.fail(failure.clone());
        failure.text
    }
}

struct LogReader {
    health: NodeHealth,
    state: Arc<LogState>,
    archives: Option<Archives>,
    /// The checkpoint that the node has missed last, and how often.
    missed: u32,
    misses: u32,
    /// The last line with a level was the node's, and no error came with it or since.
    is_in_message: bool,
}

impl LogReader {
    fn run(mut self, reader: PipeReader) {
        let mut reader = BufReader::new(reader);
        let mut bytes = Vec::new();
        while matches!(reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes), Ok(1..)) {
            let line = self.parse(&bytes);
            self.hear(&line);
            if !bytes.ends_with(b"\n") {
                let _ = reader.skip_until(b'\n');
            }
            bytes.clear();
        }
        self.state.is_closed.store(true, Ordering::Release);
    }

    /// Only the first line of a message has a level. "Out of sync context" continues with some hundred lines of JSON.
    fn parse(&mut self, bytes: &[u8]) -> Line {
        let mut line = Line::parse(bytes);
        if line.severity != Severity::Unknown || line.is_error() {
            self.is_in_message =
                !matches!(line.severity, Severity::Error | Severity::Unknown) && line.partition != "start";
        } else if self.is_in_message && bytes.first().is_some_and(|first| b" \t{}[]\"".contains(first)) {
            line.severity = Severity::Debug;
        }
        line
    }

    /// Why the node has given up. It may ask the archives.
    fn verdict(&self, now: i64) -> Failure {
        let failure = self.state.recent().explain("the node cannot recover", now);
        let Some(last) = self.health.last_ledger().filter(|_| failure.cause == Cause::OtherHistory) else {
            return failure;
        };
        let segments_dir = self.health.directory();
        let data_dir = segments_dir.parent().unwrap_or(segments_dir);
        match self.archives.as_ref().and_then(|archives| archives.contradict(&last)) {
            Some((_, Some(suspect))) => failure.with_suspect(suspect, data_dir),
            Some((_, None)) => failure,
            None => {
                failure.with_suspect(Suspect { sequence: last.sequence, evidence: Evidence::NotFollowed }, data_dir)
            }
        }
    }

    fn hear(&mut self, line: &Line) {
        log(line, self.is_in_message);
        let now = clock::monotonic_ns();
        self.state.recent().note(line, now);
        if line.gives_up() {
            // The node repeats its line. A ledger from before it may have cleared the health meanwhile.
            let verdict = self.state.verdict.get_or_init(|| self.verdict(now));
            if self.health.failure().as_ref() != Some(verdict) {
                self.health.fail(verdict.clone());
                self.health.save();
                if !self.health.restarts() {
                    sluice_base::log::error!(
                        "{}; the stored ledgers are served, and node_restart is not set",
                        verdict.text
                    );
                }
            }
        } else if let Some(checkpoint) = line.missing_checkpoint() {
            self.misses = if checkpoint == self.missed { self.misses.saturating_add(1) } else { 1 };
            self.missed = checkpoint;
            let archives = self.archives.as_ref().filter(|_| self.misses.is_multiple_of(MISSES_PER_QUESTION));
            if let Some(lack) = archives.and_then(|archives| archives.lack(checkpoint)) {
                let failure = self.state.recent().explain(&lack, now);
                sluice_base::log::error!("{}", failure.text);
                self.health.fail(failure);
            }
        }
    }
}

fn log(Line { severity, partition, text }: &Line, is_in_message: bool) {
    let partition = partition.as_str();
    match severity {
        _ if text.is_empty() => {}
        Severity::Debug => sluice_base::log::debug!(partition, "node: {text}"),
        Severity::Info => sluice_base::log::info!(partition, "node: {text}"),
        Severity::Warning => sluice_base::log::warn!(partition, "node: {text}"),
        Severity::Error => sluice_base::log::error!(partition, "node: {text}"),
        // It can also be the line of a download command, so it stays in the usual log.
        Severity::Unknown if is_in_message => sluice_base::log::info!("node: {text}"),
        Severity::Unknown => sluice_base::log::warn!("node: {text}"),
    }
}
