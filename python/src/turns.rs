//! A lock between a loop that waits for records, and short calls of other threads.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::sync::MutexExt;
use sluice::internal::sys::clock;

use crate::wait::{PART, since};

/// After a call of another thread, the loop waits in this many short parts. So a series of calls is not slow.
const SHORT_PARTS: u32 = 500;
const SHORT_PART: Duration = Duration::from_millis(1);
/// The loop's pause while another thread takes the lock.
const PAUSE: Duration = Duration::from_micros(100);
/// How long a forked child tries the lock. A thread of the parent that held it does not exist in the child.
const CHILD_PATIENCE: Duration = Duration::from_millis(500);

/// A value that threads use in turns. The standard lock is not fair: a loop would take it again at once.
pub struct Turns<T> {
    value: Mutex<T>,
    /// Threads that wait in [`Turns::lock`].
    queued: AtomicU32,
    short_parts: AtomicU32,
    pid: u32,
}

impl<T> Turns<T> {
    pub fn new(value: T) -> Turns<T> {
        let (queued, short_parts) = (AtomicU32::new(0), AtomicU32::new(0));
        Turns { value: Mutex::new(value), queued, short_parts, pid: std::process::id() }
    }

    /// Whether this process is a forked child of the one that made the value (one system call).
    pub fn is_inherited(&self) -> bool {
        std::process::id() != self.pid
    }

    /// Takes the lock, before the loop takes it again.
    pub fn lock(&self, py: Python<'_>) -> PyResult<MutexGuard<'_, T>> {
        if let Some(guard) = self.try_lock() {
            return Ok(guard);
        }
        if self.is_inherited() {
            return self.lock_in_child(py);
        }
        self.short_parts.store(SHORT_PARTS, Ordering::Relaxed);
        self.queued.fetch_add(1, Ordering::Relaxed);
        let guard = self.value.lock_py_attached(py).unwrap_or_else(PoisonError::into_inner);
        self.queued.fetch_sub(1, Ordering::Relaxed);
        Ok(guard)
    }

    /// Takes the lock for one part of the loop, after the threads that wait for it. Also returns how long this part may be.
    pub fn lock_for_loop(&self, py: Python<'_>, part: Duration) -> PyResult<(MutexGuard<'_, T>, Duration)> {
        while self.queued.load(Ordering::Relaxed) > 0 && !self.is_inherited() {
            py.detach(|| clock::sleep(PAUSE));
        }
        let guard = self.lock(py)?;
        let left = if part.is_zero() { 0 } else { self.short_parts.load(Ordering::Relaxed) };
        if left > 0 {
            self.short_parts.store(left - 1, Ordering::Relaxed);
        }
        Ok((guard, part.min(if left > 0 { SHORT_PART } else { PART })))
    }

    fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        match self.value.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    fn lock_in_child(&self, py: Python<'_>) -> PyResult<MutexGuard<'_, T>> {
        let begun = clock::monotonic_ns();
        while since(begun) < CHILD_PATIENCE {
            py.detach(|| clock::sleep(PAUSE));
            if let Some(guard) = self.try_lock() {
                return Ok(guard);
            }
        }
        Err(PyRuntimeError::new_err("the feed was in use when this process was forked: open it again in the child"))
    }
}
