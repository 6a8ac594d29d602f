//! What a stream does for its lanes while it waits for missing messages: the *hole*.
//!
//! Lanes never declare a gap. They work only while a side that counts for the gap rule can still bring the next message. No packet in a
//! lane changes that: this side either brings the next message, or stays below it.

use std::ops::Range;

use super::{Context, SideSet, Stream};
use crate::arbiter::{Arrival, Sink};
use crate::session_runs::PacketRange;

impl Stream {
    /// Whether it knows of messages that it has not passed on.
    #[inline(always)]
    pub(in crate::arbiter) fn waits(&self) -> bool {
        self.next < self.counts.frontier
    }

    /// Whether it waits, and a packet with this first message continues the leading side.
    #[inline(always)]
    pub(in crate::arbiter) fn is_led_by(&self, first: u64) -> bool {
        self.waits() && first == self.counts.frontier
    }

    /// Whether one of these sides can still bring the next message.
    pub(in crate::arbiter) fn expects_next_from(&self, sides: SideSet) -> bool {
        self.holders(sides).iter().any(|side| self.sides[side.index()].frontier <= self.next)
    }

    /// Whether its next step needs no packet: the next message is held, or the sink must get the end mark.
    pub(in crate::arbiter) fn has_output(&self) -> bool {
        self.index.contains(self.next) || self.unannounced_end() == Some(self.next)
    }

    /// Sets the end of the hole. Lanes fill it up to there, and then the stream [has output](Stream::has_output), or waits no more.
    pub(in crate::arbiter) fn find_hole_end(&mut self) {
        self.hole_end = 0;
        if self.waits() {
            let end_mark = self.unannounced_end().filter(|end| *end > self.next);
            let ends = [self.index.first_held(self.next), end_mark];
            self.hole_end = ends.into_iter().flatten().fold(self.counts.frontier, u64::min);
            assert!(self.hole_end > self.next, "lanes have passed on all that follows the last hole");
        }
    }

    /// The new messages of a packet that has the stream's next one, and ends before `end`.
    ///
    /// `None` if the stream waits and the caller may not fill its hole, or if the packet has new messages beyond that hole too.
    #[inline(always)]
    pub(in crate::arbiter) fn new_until(&self, end: u64, may_fill: bool) -> Option<Range<u64>> {
        if self.hole_end == 0 {
            return Some(self.next..end);
        }
        let is_held = |sequence| self.index.contains(sequence);
        let fills = may_fill && end <= self.counts.frontier && (self.hole_end..end).all(is_held);
        fills.then_some(self.next..end.min(self.hole_end))
    }

    /// Counts the messages that a side has lost before a packet, as [`Stream::deliver`] does. Its lane then takes that packet.
    pub(in crate::arbiter) fn skip_to(&mut self, arrival: &Arrival<'_>, claim: &PacketRange) {
        self.note_return(arrival.side, claim);
        let side = &mut self.sides[arrival.side.index()];
        side.detector.skip_to(claim);
        side.frontier = side.frontier.max(claim.first);
        if claim.first > self.counts.frontier {
            self.note_jump(arrival);
            self.counts.frontier = claim.first;
            self.find_hole_end();
        }
    }

    /// A lane has copied these messages into the window, and has prepared the index for them.
    #[inline(always)]
    pub(in crate::arbiter) fn note_held(&mut self, sequences: Range<u64>, now: i64) {
        self.counts.frontier = sequences.end;
        self.note_accepted(now, sequences.end);
        self.index.insert_all(sequences);
    }

    /// A lane has passed on so many held messages.
    #[inline(always)]
    pub(in crate::arbiter) fn note_released(&mut self, messages: u64) {
        self.index.take_all(self.next..self.next + messages);
        self.next += messages;
        self.counts.next = self.next;
        self.counts.held -= messages;
        self.counts.unique += messages;
    }

    /// Gives [its output](Stream::has_output) to the sink: the held messages of one packet, and then the end mark if none follows.
    pub(in crate::arbiter) fn emit_packet<S: Sink>(&mut self, cx: &mut Context<'_, S>) {
        if self.index.contains(self.next) {
            self.emit_held(cx);
        }
        while self.index.get(self.next).is_some_and(|slot| cx.pool.follows(slot)) {
            self.emit_held(cx);
        }
        if !self.index.contains(self.next) {
            self.announce_end(cx.sink);
        }
        self.counts.next = self.next;
    }
}
