//! A ring that a new one has replaced: its mirrors get it to its end, as a reader on this host does.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::mirror::reports::{Ended, Head};

use super::session::Phase;
use super::status::Delivery;
use super::{HEAD_STEP_NS, Sender};
use crate::mirror::head_history::HeadHistory;
use crate::mirror::{CloseReason, InjectedBug, SourceRing, head_of};

/// Longest time for which slow mirrors keep the memory of a ring that has ended. The next ring may need it.
pub(crate) const OLD_RING_NS_MAX: i64 = 10 * NANOS_PER_SECOND;

pub(super) struct OldRing<R> {
    pub(super) ring: R,
    pub(super) heads: HeadHistory,
    pub(super) until_ns: i64,
}

impl<R: SourceRing> Sender<R> {
    /// Ends the service of the present ring, because one with the incarnation `next` follows.
    pub(super) fn retire(&mut self, next: u64, now: i64) {
        self.watch_head(now);
        let Some(ring) = self.ring.take() else { return };
        self.drop_old_ring();
        let (incarnation, last) = (ring.incarnation(), head_of(&ring));
        // A producer that has made its file again continues its history. Mirrors resume in the new file.
        let continues = incarnation != 0 && incarnation == next;
        for at in 0..self.slots.len() {
            let Some(session) = self.slots[at].as_mut().filter(|session| session.phase != Phase::Hello) else {
                continue;
            };
            if self.settings.fault == InjectedBug::KeepSessions || session.closing.is_some() {
                continue;
            }
            // Without reports, nothing shows that a mirror with datagrams has the end.
            let can_finish = session.phase == Phase::Live && (session.reports || session.delivery == Delivery::Stream);
            if continues || !can_finish {
                self.finish(at, CloseReason::SourceReplaced);
                continue;
            }
            session.last = Some(last);
            if session.reports {
                session.outbox.extend_from_slice(&Head { is_last: true, ..Head::at(last) }.encode());
            }
            self.stop_datagrams(at);
        }
        if continues {
            return;
        }
        if incarnation != 0 {
            self.ended.drain(..self.ended.len().saturating_sub(Ended::COUNT_MAX - 1));
            self.ended.push(Ended { incarnation, last });
        }
        let heads = core::mem::replace(&mut self.heads, HeadHistory::new(HEAD_STEP_NS));
        self.old = Some(OldRing { ring, heads, until_ns: now + OLD_RING_NS_MAX });
        self.check_old_ring(now);
    }

    /// Drops the old ring when no session needs it, or when its time is over.
    pub(super) fn check_old_ring(&mut self, now: i64) {
        let is_needed =
            || self.slots.iter().flatten().any(|session| session.last.is_some() && session.closing.is_none());
        if self.old.as_ref().is_some_and(|old| now >= old.until_ns || !is_needed()) {
            self.drop_old_ring();
        }
    }

    fn drop_old_ring(&mut self) {
        self.old = None;
        for at in 0..self.slots.len() {
            let Some(session) = &self.slots[at] else { continue };
            let Some(last) = session.last.filter(|_| session.closing.is_none()) else { continue };
            self.counters.gaps += u64::from(session.lacks(last));
            self.finish(at, CloseReason::SourceReplaced);
        }
    }

    /// Whether a mirror may still need records of its ring.
    pub(crate) fn has_mirror_behind(&self) -> bool {
        self.slots.iter().flatten().any(|session| session.closing.is_none() && session.lacks(self.head_for(session)))
    }
}
