//! Counts the records that a reader misses when it leaves a ring for another one, or ends in it.

use sluice_base::sys::shared_memory::RingFile;
use sluice_base::wire::ring::Geometry;

use super::moved::Move;
use super::{Reader, StartAt};
use crate::producer_liveness::Producer;

/// How a reader has gone from one ring to the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RingChange {
    /// The old ring's sequence after all records that the reader has read or counted as lapped.
    pub old_next: u64,
    /// The reader has counted all that it lacks between the two rings. Otherwise it can have missed a whole ring.
    pub is_counted: bool,
}

impl RingChange {
    /// Where the reader begins in the new ring. From record 1 on, it counts those that the ring lacks.
    pub fn start(self, ring: &Geometry) -> StartAt {
        if self.is_counted { StartAt::Sequence(1) } else { StartAt::Oldest.after_wait(ring) }
    }
}

impl Reader {
    /// Counts what the reader lacks before the first record of the ring with the incarnation `next`, or 0 for another path.
    pub(crate) fn leave_for(&mut self, next: u64) -> RingChange {
        let is_other = next != self.view.incarnation;
        let is_counted = self.view.state().is_counted && is_other;
        if is_counted {
            // A reader that only polls can leave before it has passed the gap at the end.
            let unread = self.lag();
            self.lapped = self.lapped.wrapping_add(unread);
            self.cursor += unread;
        }
        if is_other {
            self.count_unproved_end(Some(next));
        }
        RingChange { old_next: self.cursor.saturating_add(u64::from(self.moving == Move::GivenUp)), is_counted }
    }

    /// Counts one record for an unknown number, once for each file. `next` is as in [`Reader::may_lack_records`].
    pub(super) fn count_unproved_end(&mut self, next: Option<u64>) {
        if self.may_lack_records(next) {
            self.moving = Move::GivenUp;
            self.lapped = self.lapped.wrapping_add(1);
            self.skipped = self.skipped.wrapping_add(u64::from(self.is_sparse));
        }
    }

    /// Whether the reader lacks records that it has not counted, before the ring with the incarnation `next` or if it ends here.
    fn may_lack_records(&self, next: Option<u64>) -> bool {
        self.moving != Move::GivenUp && self.view.state().may_lack_records(self.view.incarnation, next)
    }

    /// Whether the reader is in a copy whose mirror has stopped before the end of its ring.
    pub(crate) fn has_unproved_end(&self) -> bool {
        let is_gone = || self.view.file.as_ref().is_some_and(RingFile::creator_is_gone);
        self.may_lack_records(None) && (matches!(self.reported, Producer::Died | Producer::Replaced) || is_gone())
    }
}
