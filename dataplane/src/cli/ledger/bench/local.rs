//! `--mode local` and `localtap`: reads a pipe in this process and sends nothing. Shows how fast the source writes ledgers, and how
//! long it takes for each.

use std::time::Duration;

use sluice_base::sys::process::signal::{Signal, Signals};
use sluice_base::sys::{clock, wait};
use sluice_ledger::bench::sample::{Sample, Sampler};
use sluice_ledger::bench::summary::{Measured, Mode};
use sluice_ledger::source::{Poll, Source};

use super::settings::Settings;
use crate::cli::{Exit, Failure};

/// Pause if descriptors of the source are readable, but have no data.
const PAUSE: Duration = Duration::from_millis(1);
/// Bytes of one read: the requested size of the pipe.
const ROOM_BYTES: usize = 1 << 20;
/// Longest wait between two checks for signals.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// Longest wait for the end of the source's process. The source itself kills it after 5 s.
const STOP_NS_MAX: i64 = 15_000_000_000;

/// Runs until the source has no more ledgers, the range or the count is reached, or a signal comes.
pub fn run(settings: &Settings) -> Result<(Measured, Option<Failure>), Failure> {
    let signals = Signals::take().map_err(|error| Failure::host(format!("signalfd: {error}")))?;
    let storage = tempfile_dir(settings)?;
    let mut source = super::server::source(settings, storage.path())?;
    let mut watch = PipeMeasurement::new(settings);
    let ended = watch.follow(source.as_mut(), &signals);
    let mut failed = ended.err().map(|message| Failure { message, exit: Exit::Difference });
    if let Some(late) = stop(source.as_mut()) {
        failed.get_or_insert(late);
    }
    let measured = Measured {
        mode: settings.mode,
        samples: watch.samples,
        others: Vec::new(),
        window_ns: None,
        checksum_failures: 0,
        verified: None,
        raw_fallbacks: None,
        cpu: None,
        clock: None,
        ended_by: failed
            .as_ref()
            .map(|failure| failure.message.clone())
            .or(watch.interrupted.then(|| "interrupted".into())),
    };
    Ok((measured, failed))
}

/// Measures each ledger.
struct PipeMeasurement {
    tap: bool,
    count: Option<u32>,
    end: Option<u32>,
    sampler: Sampler,
    samples: Vec<Sample>,
    /// The complete ledger in mode `local`; in `localtap` only room for one read.
    ledger: Vec<u8>,
    interrupted: bool,
}

#[derive(Clone, Copy)]
struct OpenLedger {
    sequence: u32,
    bytes: usize,
    first_ns: i64,
    last_ns: i64,
}

impl PipeMeasurement {
    fn new(settings: &Settings) -> PipeMeasurement {
        PipeMeasurement {
            tap: settings.mode == Mode::LocalTap,
            count: settings.count,
            end: settings.range.end(),
            sampler: Sampler::new(clock::monotonic_ns()),
            samples: Vec::new(),
            ledger: vec![0; ROOM_BYTES],
            interrupted: false,
        }
    }

    /// An error is the source's own message.
    fn follow(&mut self, source: &mut dyn Source, signals: &Signals) -> Result<(), String> {
        let fds = source.start(clock::monotonic_ns()).map_err(|error| error.to_string())?;
        let mut open: Option<OpenLedger> = None;
        let mut waited = false;
        loop {
            let at = if self.tap { 0 } else { open.map_or(0, |open| open.bytes) };
            if self.ledger.len() < at + ROOM_BYTES {
                self.ledger.resize(at + ROOM_BYTES, 0);
            }
            match source.poll(&mut self.ledger[at..], clock::monotonic_ns()).map_err(|error| error.to_string())? {
                Poll::Begin { sequence, .. } => {
                    // Its first bytes have come: the source reads the sequence from them.
                    let now = clock::monotonic_ns();
                    open = Some(OpenLedger { sequence, bytes: 0, first_ns: now, last_ns: now });
                }
                Poll::Bytes(bytes) => {
                    if let Some(open) = &mut open {
                        open.bytes += bytes;
                        open.last_ns = clock::monotonic_ns();
                    }
                }
                Poll::End => {
                    if let Some(open) = open.take()
                        && self.ended(open)
                    {
                        return Ok(());
                    }
                    if self.is_interrupted(signals, Duration::ZERO)? {
                        return Ok(());
                    }
                }
                Poll::Wait => {
                    let now = clock::monotonic_ns();
                    let until = source.deadline().map_or(CHECK_EVERY, |at| {
                        Duration::from_nanos(u64::try_from(at - now).unwrap_or(0)).min(CHECK_EVERY)
                    });
                    let ready =
                        wait::readable(&fds, until).map_err(|error| format!("waiting for the source: {error}"))?;
                    if self.is_interrupted(signals, Duration::ZERO)? {
                        return Ok(());
                    }
                    // A pipe at its end stays readable: do not poll it without a pause.
                    if ready && std::mem::replace(&mut waited, true) {
                        clock::sleep(PAUSE);
                    }
                    continue;
                }
                Poll::Finished => return Ok(()),
            }
            waited = false;
        }
    }

    /// Adds a sample. Returns whether it was the last one.
    fn ended(&mut self, open: OpenLedger) -> bool {
        let emit_ns = self.tap.then_some(open.last_ns - open.first_ns);
        let sample = self.sampler.local(open.sequence, open.bytes as u64, emit_ns, clock::monotonic_ns());
        self.samples.push(sample);
        self.count.is_some_and(|count| self.samples.len() >= count as usize)
            || self.end.is_some_and(|end| open.sequence >= end)
    }

    fn is_interrupted(&mut self, signals: &Signals, bound: Duration) -> Result<bool, String> {
        let asked = signals.wait(bound).map_err(|error| format!("waiting for signals: {error}"))?;
        self.interrupted |= asked == Some(Signal::Stop);
        Ok(self.interrupted)
    }
}

/// Ends the source. Returns an error if it does not end.
fn stop(source: &mut dyn Source) -> Option<Failure> {
    let end = clock::monotonic_ns() + STOP_NS_MAX;
    while !source.stop(clock::monotonic_ns()) {
        if clock::monotonic_ns() > end {
            return Some(Failure::host("the source's process did not end within 15 s"));
        }
        clock::sleep(Duration::from_millis(2));
    }
    None
}

/// The directory of stellar-core's files: `--storage-dir`, or a temporary one.
fn tempfile_dir(settings: &Settings) -> Result<super::server::Folder, Failure> {
    super::server::Folder::new(settings.args.storage_dir.as_deref())
}
