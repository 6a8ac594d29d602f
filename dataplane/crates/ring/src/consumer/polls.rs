//! Takes a reader that only polls to the ring of a restarted producer. `include/sluice/wait.h` does the same in C.

use sluice_base::sys::clock::monotonic_ns;

use super::{Reader, Received};
use crate::producer_liveness::{BEAT_CHECK_EVERY_NS, CHECK_EVERY_NS};

/// Most empty polls between two readings of the clock, which takes about 30 ns.
const POLLS_MAX: u32 = 64;
/// A program that needs longer than this for these polls does not spin, so each of its polls reads the clock.
const SPIN_NS_MAX: i64 = 1_000_000;

/// Decides which empty polls check the producer.
#[derive(Debug, Default)]
pub(super) struct Polls {
    /// The program waits for events, or asks for the producer's state. A poll must not take a restart away from it.
    pub is_watched: bool,
    /// A poll has followed to a new ring, and no wait has reported that yet.
    pub has_followed: bool,
    /// A question for the producer's state has used up a check. The next wait must still report its result.
    pub owes_check: bool,
    left: u32,
    period: u32,
    clock_ns: i64,
    look_ns: i64,
    /// The ring's head and heartbeat, and since when it has had them.
    signs: Option<((u64, u32), i64)>,
}

impl Reader {
    #[inline(always)]
    pub fn note_empty_poll(&mut self) {
        match self.polls.left.checked_sub(1) {
            Some(left) => self.polls.left = left,
            None => self.follow_if_replaced(),
        }
    }

    #[cold]
    #[inline(never)]
    fn follow_if_replaced(&mut self) {
        let polls = &mut self.polls;
        // A writer states that its ring is live only after it has made the file.
        let may_follow = self.settings.follow || (self.settings.follow_live && self.view.geometry.is_feed());
        if polls.is_watched || !may_follow {
            polls.left = u32::MAX;
            return;
        }

        let now_ns = monotonic_ns();
        let spins = now_ns - std::mem::replace(&mut polls.clock_ns, now_ns) < SPIN_NS_MAX;
        polls.period = if spins { (2 * polls.period + 1).min(POLLS_MAX) } else { 0 };
        polls.left = polls.period;
        if now_ns < polls.look_ns {
            return;
        }

        // Records and heartbeats show a running producer without a system call.
        polls.look_ns = now_ns + BEAT_CHECK_EVERY_NS;
        let signs = (self.view.head(), self.view.life().1);
        polls.signs.take_if(|(known, _)| *known != signs);
        if now_ns - polls.signs.get_or_insert((signs, now_ns)).1 < CHECK_EVERY_NS {
            return;
        }

        // A poll can return neither an event nor an error, so they stay for a later wait.
        let reported = self.reported;
        let event = self.check_producer::<()>(now_ns);
        self.polls.has_followed |= matches!(event, Ok(Some(Received::Replaced { .. })));
        self.reported = reported;
    }

    /// The restart that a poll has followed. A wait returns it before its next record.
    #[inline(always)]
    pub fn take_restart<T>(&mut self) -> Option<Received<T>> {
        if !self.polls.has_followed {
            return None;
        }
        (self.polls.has_followed, self.polls.is_watched) = (false, true);
        Some(Received::Replaced { followed: true, incarnation: self.view.incarnation })
    }
}
