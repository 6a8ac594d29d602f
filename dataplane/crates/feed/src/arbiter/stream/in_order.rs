//! The short path of a stream that waits for nothing.

use sluice_base::units::{Side, StreamId};
use sluice_base::wire::framing::segment::Segment;

use super::Stream;
use crate::arbiter::fingerprints::Fingerprints;
use crate::arbiter::short_path::contents::{age_ns, prints_of};
use crate::session_runs::{PacketRange, Stretch};

/// A packet that continues its side exactly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InOrder {
    /// Its messages are the next ones of this stream. The caller passes them on.
    Next(StreamId),
    /// It is a heartbeat, or another side has delivered the same messages.
    NothingNew,
}

impl Stream {
    /// The sequence from which all messages below the next one were passed on. `None` if the stream has doubts about a side, or if
    /// it does not expect `end` from this one.
    pub(in crate::arbiter) fn passed_from(&self, side: Side, end: u64) -> Option<u64> {
        let settled = !self.closed && !self.starting && self.calm && self.behind.is_empty();
        let is_steady = settled && self.entered.has(side) && self.sides[side.index()].detector.is_at(end);
        is_steady.then(|| self.counts.base.max(self.gaps.outside_from()))
    }

    /// Counts the packets of a lane, as [`Stream::deliver`] counts each. The lane has moved `next`, and has noted the times.
    pub(in crate::arbiter) fn count_stretch(&mut self, from: Side, stretch: &Stretch) {
        let (side, messages) = (&mut self.sides[from.index()], stretch.end - stretch.first);
        side.detector.take_stretch(stretch);
        side.frontier = side.frontier.max(stretch.end);
        let copies = messages - stretch.new - stretch.held;
        side.wins += stretch.new + stretch.held;
        self.counts.offered += messages;
        self.counts.unique += stretch.new;
        self.counts.held += stretch.held;
        self.counts.duplicate += copies;
        self.agreed |= copies > 0;
        self.counts.next = self.next;
        self.counts.frontier = self.counts.frontier.max(self.next);
    }

    /// Counts the next data packet or heartbeat of a side as [`Stream::deliver`] does, while the stream waits for nothing, and
    /// has [passed on all from a sequence](Stream::passed_from). `None`, and no change, if it needs more than counting.
    #[inline(always)]
    pub(in crate::arbiter) fn in_order(
        &mut self,
        from: Side,
        claim: &PacketRange,
        segment: &Segment<'_>,
        passed_from: u64,
        prints: &mut Fingerprints,
    ) -> Option<InOrder> {
        let (side, is_next) = (&mut self.sides[from.index()], claim.first == self.next);
        let has_passed = passed_from <= claim.first && claim.end <= self.next;
        if !(is_next || (has_passed && prints.proves(self.owner, &mut side.cursor, claim, prints_of(segment)))) {
            return None;
        }
        side.detector.take_next(claim);
        side.note(claim);
        let messages = claim.end - claim.first;
        if messages == 0 {
            self.note_single_heartbeat(claim.first, claim.capture_ns);
            return Some(InOrder::NothingNew);
        }
        self.counts.offered += messages;
        if !is_next {
            self.counts.duplicate += messages;
            self.agreed = true;
            self.note_later(from, claim.capture_ns, claim.end);
            return Some(InOrder::NothingNew);
        }
        prints.note(self.owner, &mut side.cursor, claim, prints_of(segment));
        side.wins += messages;
        self.counts.unique += messages;
        (self.next, self.counts.next, self.counts.frontier) = (claim.end, claim.end, claim.end);
        self.note_first(from, claim.capture_ns, claim.first..claim.end, age_ns(segment));
        Some(InOrder::Next(self.id))
    }
}
