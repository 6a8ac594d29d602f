//! Decides when a source waits for the disk. No I/O and no clock.
//!
//! No subscriber gains from the speed of old ledgers, so their source waits between two of them. A live node never waits.

use std::sync::atomic::{AtomicBool, Ordering};

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

/// How soon a waiting source checks again: nothing wakes it.
pub(crate) const CHECK_AGAIN_NS: i64 = NANOS_PER_MILLI;
/// Old ledgers wait while more bytes are unwritten: two of the largest usual ledgers, so the disk always has work.
const FULL_BYTES: u64 = 32 << 20;
/// A ledger that closed longer ago is old: the time of twelve ledgers.
const LIVE_SECONDS_MAX: u64 = 60;
/// Writes fail after this many errors in a row. The first one may only make room on a full disk.
const ERRORS_MIN: u64 = 2;

/// Old ledgers wait above this many unwritten bytes. Half of `backlog_bytes` stays free for live ones.
pub(crate) fn full_bytes(backlog_bytes: u64) -> u64 {
    FULL_BYTES.min(backlog_bytes / 2)
}

/// Shared by the source and the fan-out. Each flag has one writer and orders nothing, so every access is relaxed.
#[derive(Default)]
pub(crate) struct Backlog {
    is_full: AtomicBool,
    is_old: AtomicBool,
    is_live: AtomicBool,
}

impl Backlog {
    /// For a source that can wait: a ledger is complete. Only a real one has a `close_time`.
    ///
    /// Its age at this moment counts: a pause of the network does not make a live node wait.
    pub fn note_ledger(&self, close_time: Option<u64>, utc_ns: i64) {
        let now = u64::try_from(utc_ns / NANOS_PER_SECOND).unwrap_or(0);
        let is_old = close_time.is_some_and(|closed| now.saturating_sub(closed) > LIVE_SECONDS_MAX);
        self.is_old.store(is_old, Ordering::Relaxed);
        self.is_live.store(close_time.is_some() && !is_old, Ordering::Relaxed);
    }

    /// Whether the last ledger was real and new.
    pub fn is_live(&self) -> bool {
        self.is_live.load(Ordering::Relaxed)
    }

    /// For the fan-out: whether more than [`full_bytes`] wait for a disk that works.
    pub fn set_full(&self, is_full: bool) {
        // A store in each turn would take the cache line from the source's core.
        if self.is_full.load(Ordering::Relaxed) != is_full {
            self.is_full.store(is_full, Ordering::Relaxed);
        }
    }

    /// Whether the source waits before its next ledger.
    pub fn holds_source(&self) -> bool {
        self.is_full.load(Ordering::Relaxed) && self.is_old.load(Ordering::Relaxed)
    }
}

/// Follows the writer's counters, to learn whether the disk works.
#[derive(Default)]
pub(crate) struct WriteProgress {
    written: u64,
    written_ns: i64,
    errors: u64,
    errors_before: u64,
}

impl WriteProgress {
    /// Takes the totals of written ledgers and of failed operations.
    pub fn update(&mut self, written: u64, errors: u64, now: i64) {
        self.errors = errors;
        if written != self.written {
            (self.written, self.written_ns, self.errors_before) = (written, now, errors);
        }
    }

    /// When the last ledger was written.
    pub fn written_ns(&self) -> i64 {
        self.written_ns
    }

    pub fn is_failing(&self) -> bool {
        self.errors - self.errors_before >= ERRORS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_real_ledgers_wait_for_a_full_backlog() {
        let backlog = Backlog::default();
        for (close_time, waits) in [(Some(939), true), (Some(940), false), (Some(u64::MAX), false), (None, false)] {
            backlog.note_ledger(close_time, 1_000 * NANOS_PER_SECOND);
            for is_full in [true, false] {
                backlog.set_full(is_full);
                assert_eq!(backlog.holds_source(), waits && is_full, "{close_time:?}");
            }
        }
    }

    #[test]
    fn writes_fail_from_the_second_error_until_a_ledger_is_written() {
        let mut progress = WriteProgress::default();
        for (written, errors, fails) in [(1, 0, false), (1, 1, false), (1, 2, true), (2, 2, false), (2, 3, false)] {
            progress.update(written, errors, 0);
            assert_eq!(progress.is_failing(), fails, "{written}, {errors}");
        }
    }
}
