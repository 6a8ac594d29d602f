//! The general path: finds the run of a packet, compares its messages, and delivers it or keeps it as unplaced.

mod choice;

use sluice_base::units::Side;
use sluice_base::wire::framing::cut::is_blank;
use sluice_base::wire::framing::segment::{Framing, Segment, SegmentKind};

use super::findings::{Notice, tell};
use super::short_path::Steady;
use super::stream::{Delivery, SideSet, Speaker, Verdict};
use super::stream_slots::Beginning;
use super::unplaced::{Frame, Reason};
use super::{Arbiter, Arrival, LINGER_NS, Packet, SIDE_TIMEOUT_NS_LIVE, Sink, WINDOW_MESSAGES_DEFAULT};
use crate::session_runs::{PacketRange, RunDecision, RunMatch};

impl Arbiter {
    /// Processes any packet.
    #[inline(never)]
    pub(super) fn on_any<S: Sink>(&mut self, arrival: &Arrival<'_>, frame: Frame<'_>, now: i64, sink: &mut S) {
        if now >= self.deadline {
            self.on_tick(now, sink);
        }
        let (side, segment) = (arrival.side, &arrival.segment);
        let Some(claim) = PacketRange::of(segment, arrival.capture_ns) else {
            self.overflow(segment);
            return self.keep_whole(arrival, frame, Reason::Implausible);
        };
        let is_end = segment.kind == SegmentKind::EndOfSession;
        let known = self.index.find(&segment.session);
        if is_end {
            self.unattributed.ends_of_session += 1;
            self.end_groups(known, side, frame.to, now);
        }
        let at = match known {
            Some(at) => at,
            None if is_end && !self.has_run_to_end(arrival, frame, now) => return,
            None if segment.count == 0 && self.stream_slots.knows(segment) => return,
            None => match self.add_session(&segment.session, now, sink) {
                Some(at) => at,
                None => return self.refuse_at_limit(arrival, frame),
            },
        };
        self.close_lanes(at);
        let live = &mut self.sessions[at];
        live.steady = Steady::default();
        live.groups[side.index()] = live.groups[side.index()].or(frame.to);
        let runs = &live.session.runs;
        let newest = || runs.as_slice().last().map(|run| (runs.as_slice().len() - 1, run.end));
        if is_end
            && let Some((rank, end)) = runs.position(side).or_else(newest)
            && claim.first <= end
        {
            self.touch(at, side, now, sink);
            // An end with a lower number does not show which message was the last.
            if claim.first == end {
                self.note_marks(at, rank, arrival, now, sink);
            }
        } else {
            self.place(at, &Packet { arrival, claim, frame, copied: false }, now, sink);
        }
        if is_end || segment.count > 0 {
            self.note_end(at, side, is_end);
        }
    }

    /// Whether an end packet opens its session: it ends a stored run, or a session that this capture has missed.
    fn has_run_to_end(&self, arrival: &Arrival<'_>, frame: Frame<'_>, now: i64) -> bool {
        match self.stream_slots.next_of(&arrival.segment.session) {
            Some(next) => arrival.segment.first >= next,
            None if self.stream_slots.is_live => self.is_later_session(arrival, frame.to, now),
            None => arrival.segment.first > arrival.segment.session.protocol.first_number(),
        }
    }

    /// Notes whether a side has ended its session. A session is over when all live sides have.
    fn note_end(&mut self, at: usize, side: Side, is_end: bool) {
        let live = &mut self.sessions[at];
        if is_end {
            live.said_end.insert(side);
            self.stream_slots.search_at = i64::MIN;
        } else {
            live.said_end.remove(side);
        }
        let is_over = !live.said_end.is_empty() && live.live.without(live.said_end).is_empty();
        self.stream_slots.over = self.stream_slots.over + usize::from(is_over) - usize::from(live.is_over);
        live.is_over = is_over;
    }

    pub(super) fn place<S: Sink>(&mut self, at: usize, packet: &Packet<'_>, now: i64, sink: &mut S) {
        let (side, claim) = (packet.arrival.side, &packet.claim);
        if let Some(repeat) = self.sessions[at].session.take_overtaken(side, claim) {
            self.again(at, &repeat, now, sink);
        }
        match self.decide(at, packet) {
            RunDecision::Believe(place) => {
                let runs = &self.sessions[at].session.runs;
                let leaps = match place {
                    RunMatch::In(rank) => claim.first > runs.as_slice()[rank].end,
                    _ => true,
                };
                let goes_on = runs.position(side).is_some_and(|(_, end)| claim.end > end || claim.first == end);
                self.book(at, place, packet, now, sink);
                if leaps && !self.sessions[at].session.suspects().is_empty() {
                    self.release_cleared(at, side, now, sink);
                }
                if goes_on {
                    self.settle_passed(at, side, now, sink);
                }
            }
            RunDecision::Doubt => self.keep(at, packet, now, sink),
            RunDecision::Confirm => self.confirm(at, packet, now, sink),
        }
    }

    fn speaker(&self, at: usize, packet: &Packet<'_>) -> Speaker {
        let side = packet.arrival.side;
        let is_guest = packet.frame.to.is_some() && packet.frame.to != self.sessions[at].groups[side.index()];
        Speaker { side, is_guest }
    }

    /// Counts and delivers an accepted packet. Opens its run if necessary.
    pub(super) fn book<S: Sink>(&mut self, at: usize, place: RunMatch, packet: &Packet<'_>, now: i64, sink: &mut S) {
        let (side, claim) = (packet.arrival.side, &packet.claim);
        self.touch(at, side, now, sink);
        let has_repeats = self.sessions[at].session.has_repeats(side);
        let place = if has_repeats { self.book_repeats(at, place, side, claim, now, sink) } else { place };
        let rank = match place {
            RunMatch::Open(rank) => match self.open(at, rank, packet, now, sink) {
                Some(rank) => rank,
                None => return self.refuse_at_limit(packet.arrival, packet.frame),
            },
            _ => place.rank(),
        };
        let Some(equal) = self.check(at, rank, packet, now, sink) else {
            return self.sessions[at].session.runs.note_side(side, rank, claim);
        };
        let runs = &mut self.sessions[at].session.runs;
        let opens = matches!(place, RunMatch::Open(_));
        // One copy with a wrong time must not switch off the check of all later packets.
        if opens || !runs.as_slice()[rank].has_passed(claim) {
            runs.note_clock(claim, &self.doubt);
        }
        if !opens {
            runs.accept_on(side, place, claim);
        }
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        let enters = stream.enter(side, now);
        let wins = stream.side_wins(side);
        let envelope = packet.frame.envelope.as_ref();
        stream.deliver(&mut cx, Delivery { arrival: packet.arrival, claim, envelope, copied: packet.copied });
        let new = stream.side_wins(side) - wins;
        self.account(at, rank, packet, equal, new);
        self.note_marks(at, rank, packet.arrival, now, sink);
        if enters {
            self.leave_older(at, rank, side, now, sink);
        }
        if !self.sessions[at].returned.is_empty() {
            self.caught_up(at, rank, side);
        }
    }

    /// Compares a packet with its run. Returns how many of its messages are copies; `None` if the run does not take it.
    fn check<S: Sink>(&mut self, at: usize, rank: usize, packet: &Packet<'_>, now: i64, sink: &mut S) -> Option<u32> {
        let (segment, speaker) = (&packet.arrival.segment, self.speaker(at, packet));
        if is_blank(segment.block) {
            return Some(segment.count);
        }
        let live = &self.sessions[at];
        let stream = &mut self.streams[live.session.runs.as_slice()[rank].handle as usize];
        let sources = |other: Side| [(other, live.groups[other.index()]), (speaker.side, packet.frame.to)];
        let far = u64::from(self.settings.window_messages.max(WINDOW_MESSAGES_DEFAULT));
        let is_far_below = |other: &Side| {
            let speaks =
                live.live.has(*other) && now.saturating_sub(live.heard_ns[other.index()]) < SIDE_TIMEOUT_NS_LIVE;
            speaks
                && stream.side_counts(*other).messages > 0
                && segment.first.saturating_sub(stream.counts.frontier) > far
        };
        let is_new = !stream.entered.has(speaker.side) && !stream.apart.has(speaker.side) && !stream.agreed;
        if let Some(other) = stream.entered.iter().filter(|_| is_new).find(is_far_below) {
            let sequences = [stream.counts.frontier, segment.first];
            tell(&mut self.notices, Notice::Apart { session: stream.key, sources: sources(other), sequences });
            stream.set_apart(speaker);
        }
        let reason = match stream.weigh(&self.prints, speaker, segment, live.live) {
            Verdict::Take { equal } => return Some(equal),
            // A publisher may write the time into each copy of its mark.
            Verdict::Differs { .. } if segment.reset => Reason::Unnumbered,
            Verdict::Differs { sequence, other: Some(other) } => {
                tell(&mut self.notices, Notice::Differ { session: stream.key, sources: sources(other), sequence });
                Reason::Differs
            }
            Verdict::Differs { .. } | Verdict::Apart => Reason::Differs,
        };
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        stream.refuse(segment);
        stream.reconsider(&mut cx);
        self.keep_whole(packet.arrival, packet.frame, reason);
        None
    }

    /// After a delivery: notes the fingerprints, and keeps a packet with messages that are neither `new` nor `equal`.
    pub(super) fn account(&mut self, at: usize, rank: usize, packet: &Packet<'_>, equal: u32, new: u64) {
        let segment = &packet.arrival.segment;
        if equal == segment.count {
            return;
        }
        let stream = &mut self.streams[self.sessions[at].session.runs.as_slice()[rank].handle as usize];
        self.prints.note_unknown(stream.owner, &mut stream.sides[packet.arrival.side.index()].cursor, segment);
        let is_whole = matches!(segment.framing, Framing::Whole(_));
        if u64::from(equal) + new < u64::from(segment.count) && !(is_whole && new > 0) {
            self.keep_whole(packet.arrival, packet.frame, Reason::Old);
        }
    }

    /// Keeps a packet as unplaced, if it has messages.
    pub(super) fn keep_whole(&mut self, arrival: &Arrival<'_>, frame: Frame<'_>, reason: Reason) {
        if arrival.segment.count > 0 {
            self.unplace(arrival.side, arrival.capture_ns, frame, reason);
        }
    }

    fn refuse_at_limit(&mut self, arrival: &Arrival<'_>, frame: Frame<'_>) {
        self.unattributed.limit(&arrival.segment);
        self.keep_whole(arrival, frame, Reason::Limit);
    }

    /// Opens a run at `rank`, and returns the rank that it has then. `None` when there is no slot for it.
    fn open<S: Sink>(&mut self, at: usize, rank: usize, packet: &Packet<'_>, now: i64, sink: &mut S) -> Option<usize> {
        let (side, claim) = (packet.arrival.side, &packet.claim);
        let session = &self.sessions[at].session;
        let (key, before) = (session.key, session.runs.as_slice().len());
        let first_number = key.protocol.first_number();
        let base = session.runs.base(side, rank, claim, first_number);
        if let Some((old, end)) = session.runs.cut_by_rollover(side, claim) {
            let (stream, mut cx) = self.stream(at, old, now, sink);
            stream.end_at(&mut cx, end);
        }
        if before > 0 && !self.room_for_run(at, rank == before, now, sink) {
            return None;
        }
        let rank = rank.saturating_sub(before - self.sessions[at].session.runs.as_slice().len());
        let Beginning { continues, owner } = match before {
            0 => self.beginning(at, packet),
            _ => Beginning { continues: None, owner: self.stream_slots.new_owner() },
        };
        let base = continues.or(base).or(self.settings.start_session.then_some(first_number));
        let is_later = before == 0 && self.is_later_session(packet.arrival, packet.frame.to, now);
        let base = base.or(is_later.then_some(first_number.min(claim.first)));
        let missed = self.resume(key, continues, claim);
        let handle = self.add_stream();
        let live = &mut self.sessions[at];
        let mut left = SideSet::default();
        let newer = live.session.runs.as_slice()[rank..].iter().map(|run| &self.streams[run.handle as usize]);
        newer.for_each(|stream| stream.entered.iter().for_each(|side| left.insert(side)));
        let (run_id, returned) = (live.session.runs.open_on(side, rank, claim, handle), live.returned);
        live.session.runs.number_from(self.stream_slots.run_after(&key, run_id));
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        (stream.key, stream.run_id, stream.owner) = (key, run_id, owner);
        (stream.left, stream.behind, stream.missed) = (left, returned, missed);
        stream.open(&mut cx, claim.first, base);
        Some(rank)
    }

    /// Closes and frees old runs of a session until there is a slot for another one. A run that is not the newest displaces none.
    fn room_for_run<S: Sink>(&mut self, at: usize, is_newest: bool, now: i64, sink: &mut S) -> bool {
        let oldest_of_too_many = |arbiter: &Arbiter| {
            let runs = arbiter.sessions[at].session.runs.as_slice().iter().enumerate();
            let mut open = runs.filter(|(_, run)| !arbiter.streams[run.handle as usize].closed);
            open.next().filter(|_| open.count() + 1 >= arbiter.settings.runs_max).map(|(rank, _)| rank)
        };
        if oldest_of_too_many(self).is_some() {
            self.close_left(at, now, 0, sink);
        }
        match oldest_of_too_many(self) {
            Some(rank) if is_newest => self.close(at, rank, now, sink),
            Some(_) => return false,
            None => {}
        }
        if self.make_room(Some(at), now, sink) {
            return true;
        }
        if is_newest {
            self.close(at, 0, now, sink);
        }
        // The packets that wait are counted in the newest run, which may be this one.
        let handle = self.sessions[at].session.runs.as_slice()[0].handle;
        self.streams[handle as usize].closed && self.streams[handle as usize].counts.pending == 0 && {
            self.free_oldest_run(at);
            true
        }
    }

    /// `side` delivered its first packet of the run at `rank`, so it has left all older runs.
    fn leave_older<S: Sink>(&mut self, at: usize, rank: usize, side: Side, now: i64, sink: &mut S) {
        for older in 0..rank {
            let (stream, mut cx) = self.stream(at, older, now, sink);
            if !stream.closed && !stream.left.has(side) {
                stream.left.insert(side);
                stream.reconsider(&mut cx);
            }
        }
        self.close_left(at, now, LINGER_NS, sink);
    }

    /// Closes all runs, except the newest, that each live side left `linger_ns` ago.
    pub(super) fn close_left<S: Sink>(&mut self, at: usize, now: i64, linger_ns: i64, sink: &mut S) {
        let newest = self.sessions[at].session.runs.as_slice().len().saturating_sub(1);
        for rank in 0..newest {
            let (stream, cx) = self.stream(at, rank, now, sink);
            if stream.closed || !cx.live.without(stream.left).is_empty() {
                continue;
            }
            let due = stream.left_ns.get_or_insert(now).saturating_add(linger_ns);
            if due <= now {
                self.close(at, rank, now, sink);
            } else {
                *cx.deadline = (*cx.deadline).min(due);
            }
        }
    }

    pub(super) fn close<S: Sink>(&mut self, at: usize, rank: usize, now: i64, sink: &mut S) {
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        if !stream.closed {
            stream.close(&mut cx);
            self.stream_slots.over += 1;
            self.stream_slots.search_at = i64::MIN;
        }
    }

    /// Names two sides of the newest run that have sent beside each other for longer than `overlap_ns`, and have never met.
    pub(super) fn check_strangers(&mut self, at: usize, overlap_ns: i64) {
        let live = &self.sessions[at];
        let Some(stream) = live.session.runs.as_slice().last().map(|run| &self.streams[run.handle as usize]) else {
            return;
        };
        let Some(sides) = stream.strangers() else { return };
        let ([from_a, from_b], [to_a, to_b]) =
            (sides.map(|side| stream.sides[side.index()].entered_ns), sides.map(|side| live.heard_ns[side.index()]));
        if to_a.min(to_b).saturating_sub(from_a.max(from_b)) > overlap_ns {
            let sources = sides.map(|side| (side, live.groups[side.index()]));
            let sequences = sides.map(|side| stream.sides[side.index()].frontier);
            tell(&mut self.notices, Notice::Apart { session: stream.key, sources, sequences });
        }
    }

    #[cold]
    fn overflow(&mut self, segment: &Segment<'_>) {
        let messages = u64::from(segment.count);
        let known = self.index.find(&segment.session).map(|at| &self.sessions[at]);
        match known.and_then(|live| live.session.runs.as_slice().last()) {
            Some(run) => {
                let counts = &mut self.streams[run.handle as usize].counts;
                counts.offered += messages;
                counts.rejected_overflow += messages;
                counts.rejected_segments += 1;
            }
            None => {
                self.unattributed.segments += 1;
                self.unattributed.offered += messages;
                self.unattributed.rejected_overflow += messages;
            }
        }
    }
}
