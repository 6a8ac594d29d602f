//! Packets with an implausible number or time: copied, until others confirm them or they are rejected.

use super::reorder_window::Stored;
use super::{Arbiter, Arrival, Sink};
use crate::feed::session_runs::{PacketRange, UnconfirmedPacket};
use crate::wire::framing::segment::Segment;

impl Arbiter {
    /// Keeps a copy of an unconfirmed packet. The counters of the run that its sequence number fits best include it.
    #[cold]
    pub(super) fn keep(&mut self, at: usize, arrival: &Arrival<'_>, claim: &PacketRange) {
        let Arrival { side, segment, .. } = arrival;
        let side = *side;
        let session = &mut self.sessions[at].session;
        let runs = session.runs.as_slice();
        let rank = session.runs.place_on(side, claim).rank().min(runs.len() - 1);
        let stream = runs[rank].handle;
        let counts = &mut self.streams[stream as usize].counts;
        counts.offered += u64::from(segment.count);
        let stored = Stored { side, clock: self.clock, capture_ns: claim.capture_ns, send_ns: 0, body: segment.block };
        let Some(copy) = self.suspects.store(stored) else {
            counts.rejected_wild += u64::from(segment.count);
            counts.rejected_segments += 1;
            return;
        };
        counts.pending += u64::from(segment.count);
        let (count, kind, framing) = (segment.count, segment.kind, segment.framing);
        let suspect = UnconfirmedPacket { claim: *claim, side, count, kind, framing, copy, stream, believed: false };
        if let Some(oldest) = session.keep(suspect) {
            self.reject(&oldest);
        }
    }

    pub(super) fn reject(&mut self, suspect: &UnconfirmedPacket) {
        self.suspects.release(suspect.copy);
        let counts = &mut self.streams[suspect.stream as usize].counts;
        counts.pending -= u64::from(suspect.count);
        counts.rejected_wild += u64::from(suspect.count);
        counts.rejected_segments += 1;
    }

    /// Processes a segment that confirms earlier packets, and these, in the order of their sequences.
    #[cold]
    pub(super) fn confirm<S: Sink>(
        &mut self,
        at: usize,
        arrival: &Arrival<'_>,
        claim: &PacketRange,
        now: i64,
        sink: &mut S,
    ) {
        let mut believed = std::mem::take(&mut self.believed);
        self.sessions[at].session.believe(arrival.side, claim, &mut believed);
        let split = believed.partition_point(|suspect| suspect.claim.first <= claim.first);
        for suspect in &believed[..split] {
            self.again(at, suspect, now, sink);
        }
        let place = self.sessions[at].session.runs.place_on(arrival.side, claim);
        self.book(at, place, arrival, claim, false, now, sink);
        for suspect in &believed[split..] {
            self.again(at, suspect, now, sink);
        }
        self.sessions[at].session.cleared(place.rank(), &self.doubt, &mut believed);
        for suspect in &believed {
            self.again(at, suspect, now, sink);
        }
        self.believed = believed;
    }

    /// Processes a packet that was unconfirmed. If it is still in doubt, it is judged again.
    fn again<S: Sink>(&mut self, at: usize, suspect: &UnconfirmedPacket, now: i64, sink: &mut S) {
        let mut block = std::mem::take(&mut self.block);
        let clock = std::mem::replace(&mut self.clock, self.suspects.view(suspect.copy).clock);
        let bytes = self.suspects.take(suspect.copy, &mut block);
        let counts = &mut self.streams[suspect.stream as usize].counts;
        counts.pending -= u64::from(suspect.count);
        counts.offered -= u64::from(suspect.count);
        let claim = &suspect.claim;
        let session = &self.sessions[at].session;
        let segment = Segment {
            session: session.key,
            kind: suspect.kind,
            first: claim.first,
            count: suspect.count,
            offset: claim.offset,
            send_ns: claim.send_ns,
            reset: claim.reset,
            framing: suspect.framing,
            block: &block[..bytes],
        };
        let place = session.runs.place_on(suspect.side, claim);
        let arrival = Arrival { side: suspect.side, capture_ns: claim.capture_ns, segment };
        if suspect.believed || !session.runs.doubted(place, claim, &self.doubt) {
            self.book(at, place, &arrival, claim, true, now, sink);
        } else {
            self.keep(at, &arrival, claim);
        }
        (self.block, self.clock) = (block, clock);
    }
}
