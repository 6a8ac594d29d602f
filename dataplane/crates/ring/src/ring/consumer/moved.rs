//! Takes a reader to the new file of its ring, after the writer has made the file again. The reader keeps its position.

use super::{Reader, open_view};
use crate::ring::mapping::{MappedRing, WritablePart};
use crate::ring::producer_liveness::{Producer, ProducerWatch};
use crate::ring::registration::Registration;
use crate::wire::ring::{MOVED, MOVING};

/// What a reader has done about a file that its writer has left.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Move {
    NotTried,
    /// Only the checks of the producer try again.
    Failed,
    /// The new file is gone, and its records count as lost.
    GivenUp,
}

impl Reader {
    /// Handles a busy slot, which marks the end of a file that the writer has left. Returns whether the reader has moved.
    pub(super) fn move_at_end(&mut self) -> bool {
        if self.moving != Move::NotTried || self.view.move_mark() != MOVED {
            return false;
        }
        self.moving = Move::Failed;
        self.move_on()
    }

    /// Whether `found` is only about a file that the writer has left, and not about the ring. Moves the reader if it can.
    pub(super) fn ring_continues(&mut self, found: Producer) -> bool {
        let mark = self.view.move_mark();
        if mark != MOVED && (mark != MOVING || matches!(found, Producer::Alive | Producer::Stalled)) {
            return false;
        }
        if self.has_more() || self.move_on() || self.view.file.as_ref().is_some_and(|file| !file.creator_is_gone()) {
            return true;
        }
        // The number of records in the lost file is unknown.
        if self.view.move_mark() == MOVED && std::mem::replace(&mut self.moving, Move::GivenUp) != Move::GivenUp {
            self.lapped = self.lapped.wrapping_add(1);
        }
        false
    }

    /// Continues in the file at the path, if it has the same ring.
    pub(super) fn move_on(&mut self) -> bool {
        // The first check maps no pages.
        if !MappedRing::open(&self.path, WritablePart::ReadOnly, false)
            .is_ok_and(|view| self.view.is_continued_by(&view))
        {
            return false;
        }
        let view = open_view(&self.path, &self.settings, &self.expected).ok();
        let Some(view) = view.filter(|view| self.view.is_continued_by(view)) else { return false };
        // A lossless producer must find the reader in one of the two registries at all times.
        let register = |_| Registration::new(&view, &self.settings.name, self.cursor);
        let registration = self.registration.as_ref().and_then(register);
        self.unregister();
        self.watch = ProducerWatch::new(&view);
        (self.view, self.registration, self.moving) = (view, registration, Move::NotTried);
        true
    }
}
