//! Limits the number and the memory of the answers that read ledgers. The others wait, in the order of their requests.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_SECOND;

/// The longest wait. A frozen reader loses its place after 30 s, and nginx gives up after 60 s (`proxy_read_timeout`).
const WAIT_NS_MAX: i64 = 50 * NANOS_PER_SECOND;
/// When a client has waited this long, the running pages end early.
const YIELD_AFTER_NS: i64 = 10 * NANOS_PER_SECOND;
/// Memory of an answer besides its ledger: frames from the disk, and the state of zstd.
const READER_BYTES: u64 = 2 << 20;
/// Memory for each byte of a ledger. Its buffer doubles, and the old one exists during the copy.
const BUFFER_FACTOR: u64 = 3;
/// The same with the decoded ledger. Measured with ledgers of pubnet and of a load test: 4 to 6.
const JSON_FACTOR: u64 = 8;

/// What an answer does with its ledgers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Latest,
    Base64Page,
    JsonPage,
}

pub(super) struct Budget {
    clients_max: usize,
    bytes_max: u64,
    used: Mutex<Used>,
}

#[derive(Default)]
struct Used {
    bytes: u64,
    /// The answers that have memory.
    clients: usize,
    /// Each has a connection, so the limit of those bounds this queue.
    queue: VecDeque<Waiter>,
}

struct Waiter {
    thread: Thread,
    since_ns: i64,
}

impl Used {
    fn wake_first(&self) {
        if let Some(first) = self.queue.front() {
            first.thread.unpark();
        }
    }
}

/// The part of the budget that one answer has.
pub(super) struct Reservation<'a> {
    budget: &'a Budget,
    bytes: u64,
}

impl Budget {
    pub(super) fn new(clients_max: usize, bytes_max: u64) -> Budget {
        Budget { clients_max, bytes_max, used: Mutex::default() }
    }

    /// An empty reservation.
    pub(super) fn reservation(&self) -> Reservation<'_> {
        Reservation { budget: self, bytes: 0 }
    }

    fn used(&self) -> MutexGuard<'_, Used> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An eighth of the memory stays free for the latest ledger.
    fn has_room(&self, used: &Used, bytes: u64, work: Work) -> bool {
        let spare = if work == Work::Latest { 0 } else { self.bytes_max / 8 };
        used.clients == 0 || used.clients < self.clients_max && used.bytes + bytes <= self.bytes_max - spare
    }

    /// Waits for a place and for `bytes` of memory.
    fn take(&self, bytes: u64, work: Work) -> Result<(), String> {
        let (own, since_ns) = (thread::current().id(), clock::monotonic_ns());
        let mut used = self.used();
        used.queue.push_back(Waiter { thread: thread::current(), since_ns });

        let taken = loop {
            let has_turn = work == Work::Latest || used.queue[0].thread.id() == own;
            if has_turn && self.has_room(&used, bytes, work) {
                used.clients += 1;
                used.bytes += bytes;
                break Ok(());
            }

            let Ok(left_ns) = u64::try_from(since_ns + WAIT_NS_MAX - clock::monotonic_ns()) else {
                let limit = if used.clients < self.clients_max { "memory_max" } else { "clients_max" };
                let seconds = WAIT_NS_MAX / NANOS_PER_SECOND;
                break Err(format!("other answers have used up the server's {limit} for {seconds} s: try again"));
            };
            drop(used);
            thread::park_timeout(Duration::from_nanos(left_ns));
            used = self.used();
        };

        used.queue.retain(|waiter| waiter.thread.id() != own);
        used.wake_first();
        taken
    }
}

impl Reservation<'_> {
    /// Grows until it is enough for a ledger of this size. The answer must hold no ledger now. The error is the text for the client.
    pub(super) fn cover(&mut self, ledger_bytes: u64, work: Work) -> Result<(), String> {
        let factor = if work == Work::JsonPage { JSON_FACTOR } else { BUFFER_FACTOR };
        let bytes = ledger_bytes.saturating_mul(factor).saturating_add(READER_BYTES);
        if bytes <= self.bytes {
            return Ok(());
        }
        if bytes > self.budget.bytes_max {
            let needed = bytes.div_ceil(1 << 20);
            return Err(format!("this answer needs {needed} MiB: raise the server's memory_max"));
        }

        // Two batches that kept their memory could wait for each other.
        self.release();
        self.budget.take(bytes, work)?;
        self.bytes = bytes;
        Ok(())
    }

    pub(super) fn should_yield(&self) -> bool {
        self.budget.used().queue.front().is_some_and(|first| clock::monotonic_ns() - first.since_ns > YIELD_AFTER_NS)
    }

    pub(super) fn release(&mut self) {
        if self.bytes > 0 {
            let mut used = self.budget.used();
            used.bytes -= std::mem::take(&mut self.bytes);
            used.clients -= 1;
            used.wake_first();
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
