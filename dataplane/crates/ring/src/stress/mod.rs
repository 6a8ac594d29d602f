//! The stress test of rings and mirrors: publishes records at a fixed rate and checks each one at the other end.
//!
//! Never does: let a reader, a mirror or a network slow the producer down; or allocate, log or send while a record is measured.
//!
//! [`local`] runs source, server, mirror and reader in one process. [`source`] and [`reader`] run on two hosts.

use std::sync::atomic::{AtomicBool, Ordering};

mod control_protocol;
pub mod local;
mod local_settings;
mod pace;
pub mod reader;
pub mod report;
mod run_reader;
pub mod source;

/// Sizes of a record, bytes. Records of 56, 120, 248, 504 and 1016 bytes fill cache lines together with their sequence number.
pub const SIZES: [u32; 11] = [32, 56, 64, 120, 128, 248, 256, 504, 512, 1016, 1024];
/// Highest rate. No producer reaches it, so a run can also show what happens when a schedule cannot be kept.
pub const RATE_MAX: u64 = 100_000_000;
/// Longest run, seconds.
pub const SECONDS_MAX: f64 = 3_600.0;
/// A reader stops this long after the last record that came, once all are published. A hundred repair requests fit in.
const SETTLE_NS: i64 = 2_000_000_000;
/// How often a wait checks whether the run was stopped.
const CHECK: std::time::Duration = std::time::Duration::from_millis(20);

// The words of a record. The words after them repeat its number, and the last one is the number's complement.
const STAMP: usize = 0;
const DUE: usize = 1;
const NUMBER: usize = 2;
const RUN: usize = 3;

/// Calls a function with the number of words of a record of `$bytes` bytes.
macro_rules! sized {
    ($bytes:expr, $function:ident($($argument:expr),* $(,)?)) => {
        match $bytes {
            32 => $function::<4>($($argument),*),
            56 => $function::<7>($($argument),*),
            64 => $function::<8>($($argument),*),
            120 => $function::<15>($($argument),*),
            128 => $function::<16>($($argument),*),
            248 => $function::<31>($($argument),*),
            256 => $function::<32>($($argument),*),
            504 => $function::<63>($($argument),*),
            512 => $function::<64>($($argument),*),
            1016 => $function::<127>($($argument),*),
            1024 => $function::<128>($($argument),*),
            other => Err($crate::stress::StressError::Size(other)),
        }
    };
}
use sized;

/// The records to publish.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Load {
    /// Records a second, 1 to [`RATE_MAX`].
    pub rate: u64,
    /// Length, seconds, up to [`SECONDS_MAX`].
    pub seconds: f64,
    /// Bytes of a record, one of [`SIZES`].
    pub size: u32,
    /// Each record at its own time; otherwise the records of 50 µs come at once.
    pub even: bool,
}

/// Length of a burst where records do not come evenly. A producer that reads packets gets them in such bursts.
const TICK_NS: u64 = 50_000;

impl Load {
    /// Records of the run.
    pub fn total(&self) -> u64 {
        ((self.rate as f64 * self.seconds).round() as u64).max(1)
    }

    /// Records that come at once.
    pub fn burst(&self) -> u64 {
        if self.even { 1 } else { (self.rate * TICK_NS).div_ceil(1_000_000_000).max(1) }
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// The value that is out of its limits, and the limits.
    pub fn check(&self) -> Result<(), StressError> {
        if !(1..=RATE_MAX).contains(&self.rate) {
            return Err(StressError::Settings(format!("--rate {}: must be 1 to {RATE_MAX}", self.rate)));
        }
        if !(self.seconds > 0.0 && self.seconds <= SECONDS_MAX) {
            return Err(StressError::Settings(format!(
                "--for {} s: must be above 0 s, at most {SECONDS_MAX} s",
                self.seconds
            )));
        }
        if !SIZES.contains(&self.size) {
            return Err(StressError::Size(self.size));
        }
        Ok(())
    }
}

/// Why a stress could not be run.
#[derive(Debug, thiserror::Error)]
pub enum StressError {
    /// A wrong setting.
    #[error("{0}")]
    Settings(String),
    /// An unknown record size.
    #[error("--size {0}: records have one of the sizes {SIZES:?}")]
    Size(u32),
    #[error(transparent)]
    Ring(#[from] super::RingError),
    /// An error of the server or the mirror.
    #[error(transparent)]
    Step(#[from] crate::replication::step::StepError),
    /// An error of a system call.
    #[error("{what}: {error}")]
    Io {
        /// The operation.
        what: String,
        error: std::io::Error,
    },
    /// The other end broke the protocol, or a step took too long.
    #[error("{0}")]
    Failed(String),
    /// The caller stopped the run.
    #[error("stopped before its end")]
    Stopped,
}

impl StressError {
    fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> StressError {
        let what = what.into();
        |error| StressError::Io { what, error }
    }

    /// Whether a wrong setting is the cause.
    pub fn is_usage(&self) -> bool {
        matches!(self, StressError::Settings(_) | StressError::Size(_))
    }
}

fn check_stop(stop: &AtomicBool) -> Result<(), StressError> {
    if stop.load(Ordering::Relaxed) { Err(StressError::Stopped) } else { Ok(()) }
}

fn pin(cpu: Option<usize>) -> Result<(), StressError> {
    match cpu {
        Some(cpu) if !sluice_base::sys::process::cpu::pin(cpu) => Err(StressError::Settings(format!(
            "--cpus {cpu}: cannot pin to it; this process may use {:?}",
            sluice_base::sys::process::cpu::cpuset()
        ))),
        _ => Ok(()),
    }
}

/// A random identity for the run: records of other runs in the same ring are not counted.
fn new_run() -> Result<u64, StressError> {
    let bytes: [u8; 8] = sluice_base::sys::random::bytes().map_err(StressError::io("getrandom"))?;
    Ok(u64::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(rate: u64, seconds: f64, even: bool) -> Load {
        Load { rate, seconds, size: 56, even }
    }

    #[test]
    fn a_load_has_records_and_bursts() {
        for (load, total, burst) in [
            (load(3, 2.0, true), 6, 1),
            (load(100_000, 5.0, false), 500_000, 5),
            (load(1, 0.1, false), 1, 1),
            (load(RATE_MAX, SECONDS_MAX, false), 360_000_000_000, 5_000),
        ] {
            assert_eq!((load.total(), load.burst()), (total, burst), "{load:?}");
        }
    }

    #[test]
    fn errors_name_the_limits() {
        for (bad, part) in [
            (load(0, 1.0, false), "--rate 0"),
            (load(RATE_MAX + 1, 1.0, false), "must be 1 to"),
            (load(1, 0.0, false), "--for 0"),
            (load(1, f64::NAN, false), "--for"),
            (load(1, 1e9, false), "at most 3600"),
            (Load { size: 57, ..load(1, 1.0, false) }, "--size 57"),
        ] {
            let error = bad.check().expect_err(part);
            assert!(error.is_usage() && error.to_string().contains(part), "{error}");
        }
        assert!(load(1, 1.0, false).check().is_ok());
    }
}
