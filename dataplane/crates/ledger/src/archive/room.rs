//! Lets another thread ask the archive's owner for room on a full disk.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use crossbeam_channel::Sender;

/// Why the oldest segment stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// It has a ledger from the floor on.
    Floor,
    Other(&'static str),
}

/// Gets the bytes of the deleted segment.
pub(super) type Reply = Sender<Result<u64, Refusal>>;

/// The mutex orders the request and the floor before it. So the atomics are relaxed.
#[derive(Default)]
pub(crate) struct Room {
    /// A full disk deletes no ledger from this one on, until retention has deleted this one. 0: no limit.
    floor: AtomicU32,
    has_request: AtomicBool,
    request: Mutex<Option<Reply>>,
}

impl Room {
    pub fn set_floor(&self, floor: u32) {
        self.floor.store(floor, Ordering::Relaxed);
    }

    /// Whether the floor lets the ledgers up to `last` be deleted. Those before `kept_from` are deleted already.
    pub(super) fn allows(&self, kept_from: u32, last: u32) -> bool {
        !(kept_from.max(1)..=last).contains(&self.floor.load(Ordering::Relaxed))
    }

    pub(super) fn ask(&self, reply: Reply) {
        let mut request = self.request.lock().unwrap_or_else(PoisonError::into_inner);
        *request = Some(reply);
        self.has_request.store(true, Ordering::Relaxed);
    }

    pub(super) fn take_request(&self) -> Option<Reply> {
        if !self.has_request.load(Ordering::Relaxed) {
            return None;
        }
        let mut request = self.request.lock().unwrap_or_else(PoisonError::into_inner);
        self.has_request.store(false, Ordering::Relaxed);
        request.take()
    }
}
