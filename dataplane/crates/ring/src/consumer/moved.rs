//! Takes a reader to a new file of its ring, which a writer makes when the old one is deleted. The reader keeps its position.

use sluice_base::sys::shared_memory::RingFile;
use sluice_base::wire::ring::{MOVED, MOVING};

use super::{Reader, open_view};
use crate::mapping::{MappedRing, WritablePart};
use crate::producer_liveness::{Producer, ProducerWatch};
use crate::registration::Registration;

/// What a reader has done about a file that its writer has left.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Move {
    NotTried,
    /// Only the checks of the producer try again.
    Failed,
    /// The records behind this file are gone, and count as one.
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

    /// The state of the ring, if `found` is that of its file. `None`: the ring continues in another file. Moves the reader if it can.
    pub(super) fn state_of_ring(&mut self, found: Producer) -> Option<Producer> {
        let mark = self.view.move_mark();
        if mark == MOVED || (mark == MOVING && matches!(found, Producer::Died | Producer::Replaced)) {
            let is_held = |reader: &Reader| reader.view.file.as_ref().is_some_and(|file| !file.creator_is_gone());
            if self.has_unread() || self.move_on() || is_held(self) {
                return None;
            }
            if self.view.move_mark() == MOVED {
                self.count_unproved_end(None);
            }
        }

        // Only a mirror makes a ring again that an earlier process has written.
        if found != Producer::Replaced || !self.is_sparse || self.view.incarnation == 0 {
            return Some(found);
        }

        match MappedRing::open(&self.path, WritablePart::ReadOnly, false) {
            Ok(next) if self.view.is_continued_by(&next) => (!self.has_unread() && !self.move_on()).then_some(found),
            // Only its header will tell which ring the file has.
            Err(error) if error.is_not_yet() => {
                let is_coming = RingFile::open(&self.path, false).is_ok_and(|file| !file.creator_is_gone());
                (!is_coming).then_some(Producer::Died)
            }
            next => {
                if !self.has_unread() {
                    self.count_unproved_end(Some(next.map_or(0, |next| next.incarnation)));
                }
                Some(found)
            }
        }
    }

    /// Continues in the file at the path, if it has the same ring.
    fn move_on(&mut self) -> bool {
        // The first check maps no pages.
        if !MappedRing::open(&self.path, WritablePart::ReadOnly, false)
            .is_ok_and(|view| self.view.is_continued_by(&view))
        {
            return false;
        }

        let view = open_view(&self.path, &self.settings, self.expected.as_ref()).ok();
        let Some(view) = view.filter(|view| self.view.is_continued_by(view)) else { return false };
        self.move_to(view);
        true
    }

    /// `view` is another file of the reader's ring.
    pub(super) fn move_to(&mut self, view: MappedRing) {
        // A lossless producer must find the reader in one of the two registries at all times.
        let register = |_| Registration::new(&view, &self.settings.name, self.cursor);
        let registration = self.registration.as_ref().and_then(register);
        self.unregister();
        self.watch = ProducerWatch::new(&view);
        (self.view, self.registration, self.moving) = (view, registration, Move::NotTried);
    }
}
