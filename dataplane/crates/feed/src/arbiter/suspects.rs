//! Packets with an implausible number or time: copied, until others confirm them or they become unplaced.

use core::net::SocketAddr;

use sluice_base::units::Side;
use sluice_base::wire::framing::cut::{blank, is_blank};
use sluice_base::wire::framing::envelope::{EnvelopeOf, range_in};
use sluice_base::wire::framing::segment::Segment;

use super::findings::{Notice, tell};
use super::reorder_window::Stored;
use super::unplaced::{Frame, Reason};
use super::{Arbiter, Arrival, Packet, SIDE_TIMEOUT_NS_LIVE, Sink};
use crate::gap::is_plausible;
use crate::session_runs::{Contents, FIRST_MAX, JumpLimits, PacketRange, RunList, RunMatch, UnconfirmedPacket};

/// A packet waits no longer than this while its side continues without it.
const PASSED_NS: i64 = SIDE_TIMEOUT_NS_LIVE;

/// What is known of a copied frame besides its bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Kept {
    /// The place of the messages in the frame; `None` if they were not captured.
    block_at: Option<u32>,
    block_bytes: u32,
    cut: u16,
    to: Option<SocketAddr>,
    /// With the start and the length of each part in the frame.
    envelope: Option<EnvelopeOf<(u32, u16)>>,
    since: i64,
}

impl Arbiter {
    /// Keeps a copy of an unconfirmed packet. The counters of the run that its sequence number fits best include it.
    #[cold]
    pub(super) fn keep<S: Sink>(&mut self, at: usize, packet: &Packet<'_>, now: i64, sink: &mut S) {
        let (Arrival { side, segment, .. }, Packet { claim, frame, .. }) = (*packet.arrival, *packet);
        // Repeats leave half of the room of unconfirmed packets free.
        while self.suspects.free() < self.settings.suspect_slots() / 2
            && let Some((rank, _)) = self.sessions[at].session.runs.position(side)
            && let Some(oldest) = self.sessions[at].session.next_repeat(side)
        {
            self.with_copy(at, &oldest, |arbiter, oldest| arbiter.book(at, RunMatch::In(rank), oldest, now, sink));
        }
        let session = &mut self.sessions[at].session;
        let runs = session.runs.as_slice();
        let place = session.runs.place_on(side, &claim);
        let stream = runs[place.rank().min(runs.len() - 1)].handle;
        let stored = Stored { side, clock: self.clock, capture_ns: claim.capture_ns, send_ns: 0, body: frame.bytes };
        let Some(copy) = self.suspects.store(stored) else {
            if !session.runs.doubted(place, &claim, &self.doubt) {
                return self.book(at, place, packet, now, sink);
            }
            self.streams[stream as usize].refuse(&segment);
            return self.keep_whole(packet.arrival, frame, Reason::Implausible);
        };
        let offset = segment.block.as_ptr().addr().wrapping_sub(frame.bytes.as_ptr().addr());
        let block_at = (!is_blank(segment.block)).then_some(if segment.block.is_empty() { 0 } else { offset as u32 });
        let locate = |part: &[u8]| (range_in(frame.bytes, part).start as u32, part.len() as u16);
        let envelope = frame.envelope.map(|envelope| envelope.map(locate));

        // Only an arbiter for files can lack the entry.
        if self.kept.len() <= copy as usize {
            self.kept.resize(copy as usize + 1, Kept::default());
        }
        self.kept[copy as usize] = Kept {
            block_at,
            block_bytes: segment.block.len() as u32,
            cut: frame.cut,
            to: frame.to,
            envelope,
            since: now,
        };
        let counts = &mut self.streams[stream as usize].counts;
        counts.offered += u64::from(segment.count);
        counts.pending += u64::from(segment.count);
        let (count, kind, framing) = (segment.count, segment.kind, segment.framing);
        let suspect = UnconfirmedPacket { claim, side, count, kind, framing, copy, stream, believed: false };
        match session.keep(suspect) {
            Some(oldest) if is_plausible(&session.runs, &oldest, &self.doubt) => self.again(at, &oldest, now, sink),
            Some(oldest) => self.reject(at, &oldest),
            None => {}
        }
    }

    /// Delivers the waiting repeats of `side`, if they belong at `place` with `claim`. Returns the place of `claim` after that.
    #[cold]
    pub(super) fn book_repeats<S: Sink>(
        &mut self,
        at: usize,
        mut place: RunMatch,
        side: Side,
        claim: &PacketRange,
        now: i64,
        sink: &mut S,
    ) -> RunMatch {
        let session = &mut self.sessions[at].session;
        let Some(given_up) = session.release_repeats(side, claim, place) else { return place };
        if given_up > 0 && matches!(place, RunMatch::Open(_)) {
            let (session, run) = (session.key, session.runs.next_id());
            tell(&mut self.notices, Notice::LongRepeat { session, run, last: given_up - 1 });
        }
        while let Some(repeat) = self.sessions[at].session.next_repeat(side) {
            let id = self.sessions[at].session.runs.next_id();
            self.with_copy(at, &repeat, |arbiter, packet| arbiter.book(at, place, packet, now, sink));
            place = self.sessions[at].session.runs.place_after(place, id);
        }
        place
    }

    /// Takes a packet out of the pool and of the counters, and calls `work` with it.
    fn with_copy(&mut self, at: usize, suspect: &UnconfirmedPacket, work: impl FnOnce(&mut Arbiter, &Packet<'_>)) {
        let mut buffer = self.buffers.pop().unwrap_or_default();
        let stored = self.suspects.view(suspect.copy);
        buffer.clear();
        buffer.extend_from_slice(stored.body);
        let clock = std::mem::replace(&mut self.clock, stored.clock);
        self.suspects.release(suspect.copy);
        let counts = &mut self.streams[suspect.stream as usize].counts;
        counts.pending -= u64::from(suspect.count);
        counts.offered -= u64::from(suspect.count);
        let (claim, kept) = (suspect.claim, self.kept[suspect.copy as usize]);
        let bytes = kept.block_bytes as usize;
        let segment = Segment {
            session: self.sessions[at].session.key,
            kind: suspect.kind,
            first: claim.first,
            count: suspect.count,
            offset: claim.offset,
            send_ns: claim.send_ns,
            reset: claim.reset,
            framing: suspect.framing,
            block: kept.block_at.map_or(blank(bytes), |at| &buffer[at as usize..][..bytes]),
        };
        let arrival = Arrival { side: suspect.side, capture_ns: claim.capture_ns, segment };
        let envelope = kept.envelope.map(|envelope| envelope.map(|(at, bytes)| &buffer[at as usize..][..bytes.into()]));
        let frame = Frame { bytes: &buffer, cut: kept.cut, to: kept.to, envelope };
        work(self, &Packet { arrival: &arrival, claim, frame, copied: true });
        self.clock = clock;
        self.buffers.push(buffer);
    }

    /// Gives up a packet that nothing has confirmed. It becomes unplaced, unless it is a copy of messages that its side has sent.
    pub(super) fn reject(&mut self, at: usize, suspect: &UnconfirmedPacket) {
        if self.sessions[at].session.release_repeats(suspect.side, &suspect.claim, RunMatch::In(0)).is_some() {
            while let Some(repeat) = self.sessions[at].session.next_repeat(suspect.side) {
                self.reject(at, &repeat);
            }
        }
        self.with_copy(at, suspect, |arbiter, packet| {
            let (runs, segment) = (&arbiter.sessions[at].session.runs, &packet.arrival.segment);
            let run = runs.position(suspect.side).map(|(rank, _)| &runs.as_slice()[rank]).or(runs.as_slice().last());
            let contents = run.map_or(Contents::Unknown, |run| arbiter.contents(run, segment));
            arbiter.streams[suspect.stream as usize].refuse(segment);
            match contents {
                Contents::Equal => {}
                Contents::Other => arbiter.keep_whole(packet.arrival, packet.frame, Reason::Differs),
                Contents::Unknown => arbiter.keep_whole(packet.arrival, packet.frame, Reason::Implausible),
            }
        });
    }

    /// Processes a segment that confirms earlier packets, and these, in the order of their sequences.
    #[cold]
    pub(super) fn confirm<S: Sink>(&mut self, at: usize, packet: &Packet<'_>, now: i64, sink: &mut S) {
        let (side, claim) = (packet.arrival.side, &packet.claim);
        let mut believed = std::mem::take(&mut self.believed);
        self.sessions[at].session.believe(side, claim, &mut believed);
        let split = believed.partition_point(|suspect| suspect.claim.first <= claim.first);
        let loops = claim.first <= FIRST_MAX && believed[..split].iter().any(|suspect| suspect.claim.end > claim.first);
        for suspect in &believed[..split] {
            self.again(at, suspect, now, sink);
        }
        match self.place_of(at, packet) {
            // It has confirmed the loop before it, and needs a confirmation itself.
            _ if loops => self.place(at, packet, now, sink),
            place => self.book(at, place, packet, now, sink),
        }
        for suspect in &believed[split..] {
            self.again(at, suspect, now, sink);
        }
        self.believed = believed;
        self.release_cleared(at, side, now, sink);
    }

    /// Processes the packets that need no confirmation now, because `side` has moved its run.
    pub(super) fn release_cleared<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let session = &mut self.sessions[at].session;
        let Some((rank, _)) = session.runs.position(side) else { return };
        let mut cleared = std::mem::take(&mut self.believed);
        session.cleared(rank, &self.doubt, &mut cleared);
        for suspect in &cleared {
            self.again(at, suspect, now, sink);
        }
        self.believed = cleared;
    }

    /// `side` continues in its run. Its copies that waited were no restart, and its old unconfirmed packets will stay so.
    pub(super) fn settle_passed<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let doubt = self.doubt;
        let is_copy =
            |runs: &RunList, suspect: &UnconfirmedPacket| suspect.side == side && is_plausible(runs, suspect, &doubt);
        while let Some(suspect) = self.sessions[at].session.take_suspect(is_copy) {
            self.again(at, &suspect, now, sink);
        }
        while let Some(suspect) = self.sessions[at].session.take_suspect(|_, suspect| {
            suspect.side == side && now.saturating_sub(self.kept[suspect.copy as usize].since) >= PASSED_NS
        }) {
            self.reject(at, &suspect);
        }
    }

    /// The end of the input. A side's last packet can have no confirmation: it is accepted if only its time is wrong, or if it begins
    /// a numbering.
    pub(super) fn settle_all<S: Sink>(&mut self, at: usize, now: i64, sink: &mut S) {
        let (heard_ns, doubt) = (self.sessions[at].heard_ns, JumpLimits { send_skew_max_ns: None, ..self.doubt });
        let mut left = std::mem::take(&mut self.believed);
        self.sessions[at].session.drain(&mut left);
        for suspect in &left {
            let is_last = heard_ns[suspect.side.index()] <= self.kept[suspect.copy as usize].since;
            let begins = suspect.count > 0 && (suspect.claim.first <= FIRST_MAX || suspect.claim.reset);
            if (is_last && begins) || is_plausible(&self.sessions[at].session.runs, suspect, &doubt) {
                self.again(at, &UnconfirmedPacket { believed: true, ..*suspect }, now, sink);
            } else {
                self.reject(at, suspect);
            }
        }
        self.believed = left;
    }

    /// Processes a packet that was unconfirmed. If it is still in doubt, it waits again.
    pub(super) fn again<S: Sink>(&mut self, at: usize, suspect: &UnconfirmedPacket, now: i64, sink: &mut S) {
        self.with_copy(at, suspect, |arbiter, packet| {
            let runs = &arbiter.sessions[at].session.runs;
            let place = arbiter.place_of(at, packet);
            if suspect.believed || !runs.doubted(place, &packet.claim, &arbiter.doubt) {
                arbiter.book(at, place, packet, now, sink);
            } else {
                arbiter.keep(at, packet, now, sink);
            }
        });
    }
}
