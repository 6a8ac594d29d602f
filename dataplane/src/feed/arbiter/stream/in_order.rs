//! The short path of a stream that waits for nothing.

use super::Stream;
use crate::feed::arbiter::contents::Contents;
use crate::feed::arbiter::fingerprints::Fingerprints;
use crate::feed::intervals::Known;
use crate::feed::session_runs::PacketRange;
use crate::units::{Side, StreamId};

/// A packet that continues its side exactly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InOrder {
    /// Its messages are the next ones of this stream. The caller passes them on.
    Next(StreamId),
    /// It is a heartbeat, or another side has delivered the same messages.
    NothingNew,
}

impl Stream {
    /// Whether all messages of a packet were passed on.
    #[inline(always)]
    fn has_passed(&self, claim: &PacketRange) -> bool {
        let is_below = self.counts.base <= claim.first && claim.end <= self.next;
        is_below && self.gaps.known(claim.first, claim.end) == (Known::Outside, claim.end)
    }

    /// Counts a data packet or a heartbeat as [`Stream::deliver`] does. `None`, and no change, if it needs more than counting.
    #[inline(always)]
    pub(in crate::feed::arbiter) fn in_order(
        &mut self,
        from: Side,
        claim: &PacketRange,
        contents: impl Contents,
        prints: &mut Fingerprints,
    ) -> Option<InOrder> {
        let settled =
            !self.closed && !self.starting && self.calm && self.behind.is_empty() && self.counts.frontier == self.next;
        let is_next = claim.first == self.next;
        if !(settled && self.entered.has(from) && (is_next || self.has_passed(claim))) {
            return None;
        }
        let side = &mut self.sides[from.index()];
        if !(is_next || prints.proves(self.owner, &mut side.cursor, claim, contents.prints()))
            || !side.detector.take_next(claim)
        {
            return None;
        }
        side.note(claim);
        let messages = claim.end - claim.first;
        if messages == 0 {
            return Some(InOrder::NothingNew);
        }
        self.counts.offered += messages;
        if !is_next {
            self.counts.duplicate += messages;
            self.agreed = true;
            self.note_times(from, claim.capture_ns, claim.end, false, contents);
            return Some(InOrder::NothingNew);
        }
        prints.note(self.owner, &mut side.cursor, claim, contents.prints());
        side.wins += messages;
        self.counts.unique += messages;
        (self.next, self.counts.next, self.counts.frontier) = (claim.end, claim.end, claim.end);
        self.note_times(from, claim.capture_ns, claim.end, true, contents);
        Some(InOrder::Next(self.id))
    }
}
