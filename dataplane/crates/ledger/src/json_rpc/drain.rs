//! Lets a server that stops complete the answers that have begun.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_MILLI;

/// A client that has just connected, or was just promised `Keep-Alive`, gets this time for its request.
const REQUEST_NS: i64 = 250 * NANOS_PER_MILLI;

#[derive(Default)]
pub(super) struct Drain {
    is_stopped: AtomicBool,
    answers: AtomicUsize,
    /// Until then a request may be on its way, monotonic ns.
    expects_until_ns: AtomicI64,
}

/// An answer that counts as long as this exists.
pub(super) struct RunningAnswer<'a>(&'a Drain);

impl Drain {
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }

    pub(super) fn expect_request(&self) {
        self.expects_until_ns.fetch_max(clock::monotonic_ns() + REQUEST_NS, Ordering::SeqCst);
    }

    pub(super) fn begin_answer(&self) -> RunningAnswer<'_> {
        self.answers.fetch_add(1, Ordering::SeqCst);
        RunningAnswer(self)
    }

    pub(super) fn answers(&self) -> usize {
        self.answers.load(Ordering::SeqCst)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.answers() == 0 && clock::monotonic_ns() >= self.expects_until_ns.load(Ordering::SeqCst)
    }
}

impl Drop for RunningAnswer<'_> {
    fn drop(&mut self) {
        self.0.answers.fetch_sub(1, Ordering::SeqCst);
    }
}
