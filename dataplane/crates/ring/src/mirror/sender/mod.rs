//! One served ring and its mirrors: handshakes, TCP streams, answers to NAK, and the datagrams of
//! [`crate::mirror::datagram_sender`].

use core::net::SocketAddr;
use std::collections::{HashMap, VecDeque};

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::mirror::reports::{Ended, Head, POSITION, Position, Route};
use sluice_base::wire::mirror::{EndReason, HEADER_BYTES, Header, Nak, heartbeat_flag, kind};

use self::common_gap::CommonGap;
pub(crate) use self::old_ring::OLD_RING_NS_MAX;
use self::old_ring::OldRing;
pub(crate) use self::reports::Distance;
use self::session::{ByteBudget, INPUT_BYTES_MAX, Phase, Report, Session, UnicastTarget, close_due};
pub use self::settings::{ANSWER_RECORD_BYTES, MulticastSettings, ServeSettings};
pub use self::status::{Delivery, Refusal, SenderCounters, SessionStatus};
pub use self::stream::SendBudget;
use self::stream::{answer, ask, beat, head_due, stream};
use super::auth::{Random, TagKey, Transcript};
use super::datagram_sender::{
    GroupSettings, LiveCounters, LiveSender, LiveSettings, LiveTarget, LiveUpdate, PUNCH_NS_MAX,
};
pub use super::datagram_sender::{Linger, SessionId};
use super::head_history::HeadHistory;
use super::{CloseReason, Datagrams, SourceRing, StreamPoll, head_of};

mod common_gap;
mod handshake;
mod old_ring;
mod reports;
mod session;
mod settings;
mod status;
mod stream;

/// A send without progress for this long ends the session. The same as in ringfire.
pub const WRITE_NS_MAX: i64 = 5 * NANOS_PER_SECOND;

/// Shortest time between two changes of a unicast destination. A NAT that changes ports does it once, a flood of PUNCH
/// often.
const PUNCH_MOVE_NS: i64 = 100 * NANOS_PER_MILLI;

/// Precision of the age of a record.
const HEAD_STEP_NS: i64 = 50 * NANOS_PER_MILLI;

/// One served ring. `now` is monotonic nanoseconds everywhere.
pub struct Sender<R: SourceRing> {
    ring: Option<R>,
    heads: HeadHistory,
    old: Option<OldRing<R>>,
    /// The earlier rings, the oldest first.
    ended: Vec<Ended>,
    settings: ServeSettings,
    counters: SenderCounters,
    random: Random,
    /// The state of the ring's producer, as flags of a heartbeat; 0 while it runs.
    producer_flags: u8,
    /// The session byte of the attached ring.
    session: u8,
    group_key: [u8; 32],
    /// The 64-bit session of the group: its byte alone repeats after about 256 restarts.
    group_number: u64,
    live: Option<LiveSender>,
    common_gap: CommonGap,
    /// Counters of all datagram senders, as far as known.
    live_counters: LiveCounters,
    detached: bool,
    updates: VecDeque<LiveUpdate>,
    destinations_version: u64,
    /// Sessions by the low half of their id.
    slots: Vec<Option<Session>>,
    free: Vec<u32>,
    opened: u32,
    tokens: HashMap<u64, SessionId>,
    punches: ByteBudget,
    /// The budget for the answers to NAK of all sessions.
    answers: ByteBudget,
    punch_check_ns: i64,
    /// No session must be closed before this time.
    close_check_ns: i64,
}

impl<R: SourceRing> Sender<R> {
    /// A sender without a ring. `seed` must be unguessable: session numbers, tokens and the group key come from it.
    pub fn new(settings: ServeSettings, seed: [u8; 32]) -> Sender<R> {
        Sender {
            ring: None,
            heads: HeadHistory::new(HEAD_STEP_NS),
            old: None,
            ended: Vec::new(),
            counters: SenderCounters::default(),
            random: Random::new(&seed),
            producer_flags: 0,
            session: 0,
            group_key: [0; 32],
            group_number: 0,
            live: None,
            common_gap: CommonGap::default(),
            live_counters: LiveCounters::default(),
            detached: false,
            updates: VecDeque::new(),
            destinations_version: 0,
            slots: Vec::new(),
            free: Vec::new(),
            opened: 0,
            tokens: HashMap::new(),
            punches: ByteBudget::new(u64::from(settings.punches_per_second), 0),
            answers: ByteBudget::new(settings.nak_bytes_per_second_all, 0),
            punch_check_ns: i64::MIN,
            close_check_ns: i64::MIN,
            settings,
        }
    }

    /// Serves `ring` from now on. Sessions of the ring before get its rest, for at most 10 s. Their mirrors then connect again.
    pub fn attach(&mut self, ring: R, now: i64) {
        self.counters.restarts += u64::from(self.ring.is_some());
        self.retire(ring.incarnation(), now);
        // Mirrors must not take datagrams of the ring before for those of this one.
        let before = self.session;
        while self.session == before {
            self.session = self.random.bytes::<1>()[0];
        }
        self.group_key = self.random.bytes();
        self.group_number = self.random.number();
        // A datagram sender that was taken out serves the ring before: its owner takes the new one.
        self.detached = false;
        if self.settings.multicast.is_some() || self.settings.unicast_port.is_some() {
            let keyed = self.settings.key.is_some();
            let tag = if keyed { TagKey::Keyed(self.group_key) } else { TagKey::Number(self.group_number) };
            let tag = (keyed || self.settings.extension).then_some(tag);
            let settings = LiveSettings {
                multicast: self.settings.multicast.map(|_| GroupSettings { tag, always: keyed }),
                session: self.session,
                datagram_bytes: self.settings.datagram_bytes,
                copies: self.settings.copies,
                batch_records: self.settings.batch_records,
                linger: self.settings.linger,
                heartbeat_ns: self.settings.heartbeat_datagram_ns,
            };
            let mut live = LiveSender::new(settings, head_of(&ring), now);
            live.continue_counters(self.live_counters);
            self.live = Some(live);
        }
        self.updates.clear();
        self.ring = Some(ring);
    }

    /// Sets whether the ring's producer is running: heartbeats report it to mirrors of ours.
    pub fn set_producer_alive(&mut self, alive: bool) {
        self.producer_flags = if alive { 0 } else { heartbeat_flag::NO_PRODUCER | heartbeat_flag::MAY_GROW };
    }

    /// The producer writes no more, so the ring has its last record. But the next mirror continues a hub's copy that is not complete.
    pub(crate) fn set_producer_ended(&mut self) {
        let may_grow = self.ring.as_ref().is_some_and(|ring| {
            let state = ring.state();
            !state.has_ended && (state.is_counted || ring.geometry().is_sparse())
        });
        match may_grow {
            true => self.set_producer_alive(false),
            false => self.producer_flags = heartbeat_flag::NO_PRODUCER,
        }
    }

    /// The served ring.
    pub fn ring(&self) -> Option<&R> {
        self.ring.as_ref()
    }

    /// The served ring, for its owner (`refresh` and the like).
    pub fn ring_mut(&mut self) -> Option<&mut R> {
        self.ring.as_mut()
    }

    /// A connection from `peer`.
    ///
    /// # Errors
    /// Close it at once.
    pub fn accept(&mut self, peer: SocketAddr, now: i64) -> Result<SessionId, Refusal> {
        let refused = self.refusal(peer);
        if let Some(refusal) = refused {
            self.counters.refused += 1;
            return Err(refusal);
        }
        let slot = self.free.pop().unwrap_or(self.slots.len() as u32);
        if slot as usize == self.slots.len() {
            self.slots.push(None);
        }
        // The high half differs from those that used the slot before.
        self.opened = self.opened.wrapping_add(1);
        let id = SessionId(u64::from(self.opened) << 32 | u64::from(slot));
        self.slots[slot as usize] = Some(Session {
            id,
            peer,
            since_ns: now,
            phase: Phase::Hello,
            extended: false,
            authenticated: false,
            delivery: Delivery::Stream,
            cursor: 0,
            begins_with_gap: false,
            waiting_ns: None,
            input: [0; INPUT_BYTES_MAX],
            input_bytes: 0,
            outbox: Vec::new(),
            sending_ns: None,
            sent_ns: now,
            head_before: 0,
            closing: None,
            naks: Vec::new(),
            answers: ByteBudget::new(self.settings.nak_bytes_per_second, now),
            token: 0,
            tag: None,
            punch_opener: None,
            punched: None,
            in_live: false,
            transcript: Transcript::default(),
            nonce: [0; 16],
            reports: false,
            report: Report::default(),
            route: Route::Datagrams,
            named_head: (0, now),
            record_bytes: 0,
            last_report: None,
            last: None,
        });
        self.counters.accepted += 1;
        Ok(id)
    }

    /// Handles bytes of a session's stream. Poll the stream afterwards.
    pub fn on_bytes(&mut self, id: SessionId, mut bytes: &[u8], now: i64) {
        let Some(at) = self.find(id) else { return };
        while !bytes.is_empty() {
            let session = self.slots[at].as_mut().expect("found");
            if session.closing.is_some() {
                return;
            }
            // First the header, then the length that it states.
            let wanted = match Header::decode(&session.input[..session.input_bytes]) {
                Ok(header) => header.frame_bytes(),
                Err(_) => HEADER_BYTES,
            };
            if wanted > INPUT_BYTES_MAX {
                return self.finish(at, CloseReason::Protocol);
            }
            let taken = (wanted - session.input_bytes).min(bytes.len());
            session.input[session.input_bytes..session.input_bytes + taken].copy_from_slice(&bytes[..taken]);
            session.input_bytes += taken;
            bytes = &bytes[taken..];
            let whole = session.input_bytes >= HEADER_BYTES
                && Header::decode(&session.input).is_ok_and(|header| header.frame_bytes() == session.input_bytes);
            if whole {
                let (frame, length) = (session.input, session.input_bytes);
                session.input_bytes = 0;
                if let Err(reason) = self.on_frame(at, &frame[..length], now) {
                    return self.finish(at, reason);
                }
            }
        }
    }

    /// The session's connection has closed.
    pub fn on_closed(&mut self, id: SessionId) {
        if let Some(at) = self.find(id) {
            // A mirror without a key leaves by itself when it is asked for one.
            let session = self.slots[at].as_ref().expect("found");
            if session.closing.map_or(session.phase == Phase::Proof, |reason| reason == CloseReason::Unauthenticated) {
                self.count_closed(CloseReason::Unauthenticated);
            }
            self.forget(at);
        }
    }

    /// A datagram that came to the unicast port.
    pub fn on_datagram(&mut self, from: SocketAddr, bytes: &[u8], now: i64) {
        match self.punch(from, bytes, now) {
            Some(()) => self.counters.punches += 1,
            None => self.counters.punches_dropped += 1,
        }
    }

    /// Returns the bytes to send on a session's stream. Call it whenever the session has no send in progress. Appends at most 1 MiB,
    /// unless a single record is longer.
    /// It appends no more than the budget allows.
    pub fn poll_stream(&mut self, id: SessionId, room: SendBudget, out: &mut Vec<u8>, now: i64) -> StreamPoll {
        let Some(at) = self.find(id) else { return StreamPoll::Idle };
        let session = self.slots[at].as_mut().expect("found");
        session.sending_ns = None;
        let before = out.len();
        let mut group_answer = 0..0;
        if !session.outbox.is_empty() {
            out.append(&mut session.outbox);
        } else if let Some(reason) = session.closing {
            self.forget(at);
            self.count_closed(reason);
            return StreamPoll::Close(reason);
        } else if session.phase == Phase::Live
            && let Some(ring) = match session.last {
                None => self.ring.as_mut(),
                Some(_) => self.old.as_mut().map(|old| &mut old.ring),
            }
        {
            let head = head_due(session, ring, now);
            out.extend(head.iter().flat_map(Head::encode));
            let frames = out.len();
            if session.streams() && session.naks.is_empty() {
                stream(session, ring, &self.settings, &mut self.counters, room, out, now);
            } else {
                let allowed = session.answers.left(now).min(self.answers.left(now));
                let room = SendBudget { bytes: room.bytes.min(usize::try_from(allowed).unwrap_or(0)), ..room };
                let first = session.naks.first().map_or(0, |&(first, _)| first);
                let repaired = self.counters.repaired_records;
                let cost = answer(session, ring, &self.settings, &mut self.counters, room, out);
                if session.delivery == Delivery::Multicast && !session.streams() && session.last.is_none() {
                    group_answer = first..first + (self.counters.repaired_records - repaired);
                }
                session.answers.left -= cost;
                self.answers.left -= cost;
            }
            let flags = if session.extended { self.producer_flags } else { 0 };
            if let Some(sequence) = beat(session, ring, &self.settings, out.len() > frames, now) {
                self.counters.heartbeats += 1;
                out.extend_from_slice(&Header::bare(kind::HEARTBEAT, flags, sequence).encode());
            }
            match head {
                // HEAD alone would delay the heartbeats.
                _ if out.len() == frames => out.truncate(before),
                Some(head) => session.named_head = (head.sequence, now),
                None => {}
            }
            // A mirror that reports closes the connection itself, when it has the old ring's end.
            if out.len() == before && !session.reports && session.last.is_some_and(|last| session.cursor > last) {
                self.finish(at, CloseReason::SourceReplaced);
                return self.poll_stream(id, room, out, now);
            }
        }
        let bytes = out.len() - before;
        if bytes == 0 {
            return StreamPoll::Idle;
        }
        session.sending_ns = Some(now);
        session.sent_ns = now;
        self.counters.stream_bytes += bytes as u64;
        self.share_answer(group_answer, now);
        StreamPoll::Data
    }

    /// A part of a session's send is done: the mirror reads, if slowly.
    pub fn on_sent(&mut self, id: SessionId, now: i64) {
        if let Some(at) = self.find(id)
            && let Some(session) = self.slots[at].as_mut()
            && session.sending_ns.is_some()
        {
            session.sending_ns = Some(now);
        }
    }

    /// Sends at most `max` datagrams; returns how many.
    pub fn poll_datagrams(&mut self, now: i64, out: &mut impl Datagrams, max: usize) -> usize {
        self.expire_punches(now);
        let (Some(live), Some(ring)) = (self.live.as_mut(), self.ring.as_mut()) else { return 0 };
        if let Some(update) = self.updates.pop_front() {
            live.update(update);
            while let Some(update) = self.updates.pop_front() {
                live.update(update);
            }
        }
        let handed = live.poll(ring, now, out, max);
        let counted = *live.counters();
        self.count_datagrams(counted);
        handed
    }

    fn count_datagrams(&mut self, counted: LiveCounters) {
        self.live_counters = counted;
        self.counters.datagrams = counted.datagrams;
        self.counters.datagram_records = counted.records;
        self.counters.datagrams_failed = counted.failed;
        self.counters.oversized_records = counted.oversized_records;
        self.counters.datagram_heartbeats = counted.heartbeats;
    }

    /// Takes the datagram sender out, for a producer that sends its own. [`Sender::poll_datagrams`] then sends nothing.
    /// Give it each update of [`Sender::next_live_update`], after a call of [`Sender::look_after_detached`]. `None`
    /// without a UDP transport, or if it was taken before.
    pub fn detach_live(&mut self) -> Option<LiveSender> {
        let live = self.live.take()?;
        self.detached = true;
        Some(live)
    }

    /// The other work of [`Sender::poll_datagrams`], for a datagram sender that was taken out. Removes silent destinations, and adds the
    /// sender's counters (`None`: not known now).
    pub fn look_after_detached(&mut self, counted: Option<LiveCounters>, now: i64) {
        if !self.detached {
            return;
        }
        self.expire_punches(now);
        if let Some(counted) = counted {
            self.count_datagrams(counted);
        }
    }

    /// The next update for a datagram sender that was taken out.
    pub fn next_live_update(&mut self) -> Option<LiveUpdate> {
        if self.detached { self.updates.pop_front() } else { None }
    }

    /// Whether datagrams wait for the socket: poll them when it is writable.
    pub fn is_datagram_blocked(&self) -> bool {
        self.live.as_ref().is_some_and(LiveSender::is_blocked)
    }

    /// The next session that must be closed, with or without a send in progress. Call it until `None` in each turn. It
    /// checks the sessions only when one may be due.
    pub fn next_closed(&mut self, now: i64) -> Option<(SessionId, CloseReason)> {
        self.check_old_ring(now);
        if now < self.close_check_ns {
            return None;
        }
        let handshake_ns = self.settings.handshake_ns_max;
        // Later sessions are not due before that.
        let mut check_ns = now + WRITE_NS_MAX.min(handshake_ns);
        let mut found = None;
        for (at, session) in self.slots.iter().enumerate().filter_map(|(at, slot)| Some((at, slot.as_ref()?))) {
            let (due_ns, reason) = close_due(session, handshake_ns);
            if due_ns <= now {
                found = Some((at, session.id, reason));
                break;
            }
            check_ns = check_ns.min(due_ns);
        }
        let Some((at, id, reason)) = found else {
            self.close_check_ns = check_ns;
            return None;
        };
        self.forget(at);
        self.count_closed(reason);
        Some((id, reason))
    }

    /// When to poll everything even if nothing comes in.
    pub fn deadline(&self) -> Option<i64> {
        let live = self.live.as_ref().and_then(LiveSender::deadline);
        let sessions = self.slots.iter().flatten().filter_map(|session| self.session_deadline(session));
        let punches = (i64::MIN + 1..i64::MAX).contains(&self.punch_check_ns).then_some(self.punch_check_ns);
        sessions.chain(live).chain(punches).chain(self.old.as_ref().map(|old| old.until_ns)).min()
    }

    /// Whether the datagram sender has a destination or an update.
    pub fn has_datagram_work(&self) -> bool {
        !self.updates.is_empty() || self.slots.iter().flatten().any(|session| session.in_live)
    }

    /// The flags byte of each datagram of the served ring.
    pub fn session_byte(&self) -> u8 {
        self.session
    }

    /// The counters.
    pub fn counters(&self) -> &SenderCounters {
        &self.counters
    }

    /// The sessions, for `status`.
    pub fn sessions(&self) -> impl Iterator<Item = SessionStatus> + '_ {
        self.slots.iter().flatten().map(|session| SessionStatus {
            id: session.id,
            peer: session.peer,
            delivery: (session.phase == Phase::Live)
                .then(|| if session.streams() { Delivery::Stream } else { session.delivery }),
            datagrams_to: session.punched.map(|punched| punched.address),
            next: session.cursor,
            asks: !session.naks.is_empty(),
            extended: session.extended,
            authenticated: session.authenticated,
        })
    }

    fn find(&self, id: SessionId) -> Option<usize> {
        let at = (id.0 & u64::from(u32::MAX)) as usize;
        self.slots.get(at)?.as_ref().is_some_and(|session| session.id == id).then_some(at)
    }

    /// Plans a session's end; mirrors of ours get the reason.
    fn finish(&mut self, at: usize, reason: CloseReason) {
        let session = self.slots[at].as_mut().expect("the caller has checked the index");
        if session.closing.is_some() {
            return;
        }
        session.closing = Some(reason);
        session.outbox.clear();
        self.close_check_ns = i64::MIN;
        let frame = match reason {
            CloseReason::SourceReplaced => EndReason::SourceReplaced,
            CloseReason::Unauthenticated => EndReason::KeyRequired,
            _ => EndReason::Other,
        };
        if session.extended {
            session.outbox.extend_from_slice(&frame.encode());
        }
        self.stop_datagrams(at);
    }

    /// The session gets no more datagrams, and its PUNCH is ignored.
    fn stop_datagrams(&mut self, at: usize) {
        let session = self.slots[at].as_mut().expect("the caller has checked the index");
        let (id, token) = (session.id, session.token);
        session.punched = None;
        let was_reported = core::mem::take(&mut session.in_live);
        self.tokens.remove(&token);
        if was_reported {
            self.update_live(id, None);
        }
    }

    /// Removes a session.
    fn forget(&mut self, at: usize) {
        let Some(session) = self.slots[at].take() else { return };
        self.free.push(at as u32);
        self.tokens.remove(&session.token);
        if session.in_live {
            self.update_live(session.id, None);
        }
    }

    fn count_closed(&mut self, reason: CloseReason) {
        self.counters.closed += 1;
        self.counters.unauthenticated += u64::from(reason == CloseReason::Unauthenticated);
    }

    fn on_frame(&mut self, at: usize, frame: &[u8], now: i64) -> Result<(), CloseReason> {
        let header = Header::decode(frame).map_err(|_| CloseReason::Protocol)?;
        let payload = &frame[HEADER_BYTES..];
        let session = self.slots[at].as_mut().expect("the caller has checked the index");
        match session.phase {
            Phase::Hello => self.on_hello(at, &header, payload, frame),
            Phase::Proof => self.on_proof(at, &header, payload),
            Phase::Live if session.reports && header.kind == POSITION => {
                self.on_position(at, Position::decode(&header, payload).map_err(|_| CloseReason::Protocol)?, now);
                Ok(())
            }
            Phase::Live if session.delivery != Delivery::Stream => {
                let nak = Nak::decode(&header, payload).map_err(|_| CloseReason::Protocol)?;
                let head = session.last.unwrap_or_else(|| self.ring.as_ref().map_or(0, head_of));
                self.counters.naks += 1;
                let taken = ask(&mut session.naks, &nak, head, session.reports);
                self.counters.naks_dropped += u64::from(!taken);
                session.answers.left(now);
                Ok(())
            }
            Phase::Live => Err(CloseReason::Protocol),
        }
    }

    fn update_live(&mut self, id: SessionId, to: Option<LiveTarget>) {
        let head = self.ring.as_ref().map_or(0, head_of);
        self.updates.push_back(LiveUpdate { id, to, head });
        self.destinations_version += 1;
    }

    /// `None`: the datagram is dropped.
    fn punch(&mut self, from: SocketAddr, bytes: &[u8], now: i64) -> Option<()> {
        let header = Header::decode(bytes).ok()?;
        if header.kind != kind::PUNCH || header.flags != self.session {
            return None;
        }
        let at = self.find(*self.tokens.get(&header.sequence)?)?;
        // Only datagrams with a token cost more than their receive, and only these count against the limit.
        if self.punches.left(now) <= 0 {
            return None;
        }
        self.punches.left -= 1;
        let session = self.slots[at].as_mut().expect("found");
        match session.punch_opener.as_mut() {
            Some(opener) => {
                opener.open(bytes).ok().filter(|frame| frame.len() == HEADER_BYTES)?;
            }
            // Without a key only the host that sent HELLO may direct the datagrams, and only to itself.
            None if bytes.len() != HEADER_BYTES => return None,
            None if from.ip().to_canonical() != session.peer.ip().to_canonical() => return None,
            None => {}
        }
        let moved_ns = match session.punched {
            Some(punched) if punched.address == from => punched.moved_ns,
            Some(punched) if now - punched.moved_ns < PUNCH_MOVE_NS => return None,
            _ => now,
        };
        let before = session.punched.replace(UnicastTarget { address: from, heard_ns: now, moved_ns });
        if before.is_none_or(|before| before.address != from) && session.route != Route::Stream {
            session.in_live = true;
            let (id, tag) = (session.id, session.tag);
            self.update_live(id, Some(LiveTarget::Address { address: from, tag }));
        }
        let check_ns = now + PUNCH_NS_MAX;
        self.punch_check_ns =
            if self.punch_check_ns == i64::MIN { check_ns } else { self.punch_check_ns.min(check_ns) };
        Some(())
    }

    fn expire_punches(&mut self, now: i64) {
        if now < self.punch_check_ns {
            return;
        }
        let mut check_ns = i64::MIN;
        for session in self.slots.iter_mut().flatten() {
            let Some(punched) = session.punched else { continue };
            let until_ns = punched.heard_ns + PUNCH_NS_MAX;
            if until_ns <= now {
                session.punched = None;
                self.counters.punches_expired += 1;
                self.updates.push_back(LiveUpdate { id: session.id, to: Some(LiveTarget::Nowhere), head: 0 });
            } else {
                check_ns = if check_ns == i64::MIN { until_ns } else { check_ns.min(until_ns) };
            }
        }
        self.punch_check_ns = if check_ns == i64::MIN { i64::MAX } else { check_ns };
    }

    fn session_deadline(&self, session: &Session) -> Option<i64> {
        if let Some(since) = session.sending_ns {
            return Some(since + WRITE_NS_MAX);
        }
        if session.closing.is_some() || !session.outbox.is_empty() {
            return Some(i64::MIN);
        }
        if session.phase != Phase::Live {
            return Some(session.since_ns + self.settings.handshake_ns_max);
        }
        let beats = (session.streams() || session.extended) && session.waiting_ns.is_none();
        let beat = beats.then_some(session.sent_ns + self.settings.heartbeat_stream_ns);
        let linger = match (session.waiting_ns, self.settings.linger) {
            (Some(since), Linger::Fixed(us)) => Some(since + i64::from(us) * 1000),
            _ => None,
        };
        let answers = match () {
            () if session.naks.is_empty() => None,
            () if session.answers.left.min(self.answers.left) > 0 => Some(i64::MIN),
            () => [session.answers, self.answers].iter().filter(|a| a.left <= 0).map(ByteBudget::ready_ns).max(),
        };
        beat.into_iter().chain(linger).chain(answers).min()
    }
}
