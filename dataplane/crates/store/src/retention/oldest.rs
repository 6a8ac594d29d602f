//! The oldest segments of a directory, as its thread for files shows them to the others.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, TryLockError};

use crate::segments::inventory::Inventory;

/// The segments that a directory shows. It can delete about so many in a turn.
const SHOWN: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Oldest {
    /// Disk space of the directory, without the open segments.
    pub bytes: u64,
    /// Time and disk space of its oldest sealed segments, oldest first.
    segments: Vec<(i64, u64)>,
}

impl Oldest {
    pub fn of(inventory: &Inventory, open: &[&Path]) -> Oldest {
        let mut segments: Vec<(i64, u64)> =
            inventory.sealed_files().take(SHOWN).map(|file| (file.modified_ns, file.disk_bytes)).collect();
        // A segment is at least as old as the next one, whatever its date.
        for place in (1..segments.len()).rev() {
            segments[place - 1].0 = segments[place - 1].0.min(segments[place].0);
        }
        Oldest { bytes: inventory.disk_bytes_without(open), segments }
    }

    /// The most bytes of `other` that are older than this directory's oldest segment, after `deleted` deletions.
    pub fn older_in(&self, other: &Oldest, deleted: usize) -> u64 {
        let own_ns = self.segments.get(deleted).map_or(i64::MAX, |(time, _)| *time);
        match other.segments.partition_point(|(time, _)| *time < own_ns) {
            SHOWN => other.bytes,
            count => other.segments[..count].iter().map(|(_, bytes)| bytes).sum(),
        }
    }
}

/// `None` while another thread has its turn. A deletion can be slow, and this thread must stay free for its writer.
pub(super) fn try_turn<T>(state: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    match state.try_lock() {
        Ok(state) => Some(state),
        Err(TryLockError::Poisoned(state)) => Some(state.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}
