//! Retention and segments that wait for a destination: how urgent a deletion is, and who decides about it.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use super::free_space::FREED_AFTER_NS;

/// Why retention wants to delete a segment, least urgent first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Urgency {
    /// The store is larger or older than its limit. The disk has room.
    Limit,
    /// The file system has less free space than its limit.
    FreeMin,
    /// A limit is exceeded, and the writer soon has no room for its next segment.
    Room,
}

/// The deliveries of a store, as the thread for files sees them. No call waits for a destination.
pub(crate) trait Deliveries: Debug + Send + Sync + RefUnwindSafe {
    /// A segment has its final name.
    fn sealed(&self, path: &Path);
    /// Whether a segment must stay, because it waits, or because its destination may have lost it.
    fn keeps(&self, path: &Path, need: Urgency) -> bool;
    /// Retention has deleted a segment.
    fn deleted(&self, path: &Path);
    /// The result of a run of retention: the need that a waiting segment blocks, if there is one.
    fn blocks(&self, need: Option<Urgency>);
}

/// Asks the deliveries before each deletion.
#[derive(Debug)]
pub(crate) struct Guard {
    pub(crate) deliveries: Arc<dyn Deliveries>,
    /// Free space that the writer needs, in bytes.
    reserve_bytes: u64,
    /// The writer could not create a segment. A quota does this although the file system has room.
    pub(crate) is_starved: bool,
    /// After a deletion for room, `is_starved` counts again at this time, or after the next seal.
    again_ns: i64,
    /// The need that a waiting segment blocked in the last run.
    pub(crate) blocked: Option<Urgency>,
}

impl Guard {
    pub(crate) fn new(deliveries: Arc<dyn Deliveries>, reserve_bytes: u64) -> Guard {
        Guard { deliveries, reserve_bytes, is_starved: false, again_ns: i64::MIN, blocked: None }
    }

    pub(crate) fn sealed(&mut self, path: &Path) {
        self.again_ns = i64::MIN;
        self.deliveries.sealed(path);
    }

    /// Whether a segment may be deleted. `lacks_free`: the limit on free space is exceeded.
    pub(super) fn allows(&mut self, segment: &Path, lacks_free: bool, available_bytes: u64, now: i64) -> bool {
        let need = if lacks_free { Urgency::FreeMin } else { Urgency::Limit };
        if !self.deliveries.keeps(segment, need) {
            return true;
        }

        let lacks_room = available_bytes < self.reserve_bytes || (self.is_starved && now >= self.again_ns);
        let need = if lacks_room { Urgency::Room } else { need };
        if self.deliveries.keeps(segment, need) {
            self.blocked = Some(need);
            return false;
        }
        self.again_ns = now + FREED_AFTER_NS;
        true
    }
}
