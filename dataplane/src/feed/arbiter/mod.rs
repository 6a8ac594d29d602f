//! A/B arbitration: several lossy copies of one feed in, one ordered, duplicate-free stream out.
//!
//! A state machine without I/O: segments and `now` go in; calls of a [`Sink`] and the next deadline come out.
//! [`Arbiter::new`] reserves the window. Each stream allocates its own memory, which grows by doubling.
//!
//! The rules:
//! - The next message is passed on at once, from the side that delivers it first.
//! - Messages after a missing one are copied into the window.
//! - A missing message is a gap when no live side can still deliver it, when the window is full, or when `hold` is over.
//! - A message that comes after its gap was declared is a late fill. It never changes the order of the others.

mod memory;
pub mod output;
pub mod publish;
pub mod reorder_window;
mod report;
mod settings;
mod stream;
mod suspects;
#[cfg(test)]
mod tests;

pub use self::memory::ArbiterMemory;
pub use self::report::{ArbiterReport, Residue, SideBursts, SideReport, StreamReport, Unattributed};
#[doc(hidden)]
pub use self::settings::InjectedBug as Fault;
pub use self::settings::{
    ArbiterSettings, HOLD_NS_LIVE, InjectedBug, RUNS_MAX_DEFAULT, SIDE_TIMEOUT_NS_LIVE, STREAMS_MAX_DEFAULT,
    WINDOW_MESSAGES_DEFAULT, WINDOW_MESSAGES_MAX,
};
pub(crate) use self::stream::InOrder;
pub use self::stream::{Stream, StreamCounts};
pub use super::gap::STREAMS_MAX_FILES;

use self::reorder_window::{BODY_BYTES_MAX, SlotPool};
use self::stream::{Context, Delivery, SideSet};
use super::session_runs::{
    JumpLimits, PacketRange, Run, RunDecision, RunMatch, SUSPECTS_PER_SIDE_MAX, Session, SessionIndex,
    UnconfirmedPacket,
};
use crate::units::{CaptureClock, SIDES_MAX, Side, StreamId};
use crate::wire::framing::segment::{Segment, SegmentKind, SessionKey};

/// How long a run stays open after every live side has left it. The last packets of an old numbering can arrive after the first
/// ones of the new numbering.
const LINGER_NS: i64 = SIDE_TIMEOUT_NS_LIVE;

/// One packet as it arrived on one side.
#[derive(Clone, Copy, Debug)]
pub struct Arrival<'a> {
    /// The side that delivered it; below [`ArbiterSettings::sides`].
    pub side: Side,
    /// Capture time, UTC ns.
    pub capture_ns: i64,
    /// The segment.
    pub segment: Segment<'a>,
}

/// Receives the merged stream. The sequences of a stream ascend, except for late fills.
pub trait Sink {
    /// A stream begins: run `run` (creation id inside the session) of session `key`. No message below `base` will follow.
    /// This call comes before all others for the stream.
    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64);
    /// The clock of the capture times of the messages that follow.
    fn set_clock(&mut self, _clock: CaptureClock) {}
    /// Messages [from, to) of the arrival being processed, in order, now. `last`: nothing more of this arrival will
    /// follow. `late_fill`: they lie in a gap already declared.
    fn emit_arrival(
        &mut self,
        stream: StreamId,
        arrival: &Arrival<'_>,
        from: u64,
        to: u64,
        last: bool,
        late_fill: bool,
    );
    /// One message, in order, of which the arbiter held a copy (window, or confirmed suspect). It is valid during the
    /// call only. `send_ns` is `i64::MIN` if the protocol has no send time.
    fn emit_held(&mut self, stream: StreamId, sequence: u64, side: Side, capture_ns: i64, send_ns: i64, body: &[u8]);
    /// As [`Sink::emit_held`], for a late fill (a message of a confirmed suspect that lies in a declared gap).
    fn emit_late_copy(
        &mut self,
        stream: StreamId,
        sequence: u64,
        side: Side,
        capture_ns: i64,
        send_ns: i64,
        body: &[u8],
    );
    /// All live sides have lost `first..=last`. Called once, only by an arbiter that [recovers](ArbiterSettings::recovers), and before
    /// the messages count as lost.
    fn missing(&mut self, _stream: StreamId, _key: &SessionKey, _first: u64, _last: u64) {}
    /// `first..=last` is lost on every side; before the message that follows it.
    fn gap(&mut self, stream: StreamId, first: u64, last: u64);
    /// The run is over; nothing of the stream follows.
    fn stream_end(&mut self, stream: StreamId);
    /// A side of a session went down or came back. All sides begin live, without a call.
    fn side_state(&mut self, session: &SessionKey, side: Side, live: bool);
}

/// One session's sides and runs.
struct Live {
    session: Session,
    live: SideSet,
    /// When each side last sent a packet (or was first counted as live).
    heard_ns: [i64; SIDES_MAX],
    /// Sides that came back and have reached no stream's `next` yet.
    returned: SideSet,
}

impl Live {
    fn new(key: SessionKey, sides: usize, live: SideSet, now: i64) -> Live {
        let session = Session::new(key, 1, sides);
        Live { session, live, heard_ns: [now; SIDES_MAX], returned: SideSet::default() }
    }
}

/// The arbiter of one feed.
pub struct Arbiter {
    settings: ArbiterSettings,
    doubt: JumpLimits,
    sessions: Vec<Live>,
    index: SessionIndex,
    clock: CaptureClock,
    streams: Vec<Stream>,
    pool: SlotPool,
    suspects: SlotPool,
    believed: Vec<UnconfirmedPacket>,
    block: Vec<u8>,
    /// Sides whose input has ended.
    ended: SideSet,
    /// The earliest time at which something can be due.
    deadline: i64,
    unattributed: Unattributed,
}

impl Arbiter {
    /// An arbiter with all its memory.
    ///
    /// # Panics
    /// A setting is outside its limits. The configuration's check finds this before.
    pub fn new(settings: ArbiterSettings) -> Arbiter {
        assert!((1..=SIDES_MAX).contains(&settings.sides), "sides = {}", settings.sides);
        let window = settings.window_messages;
        assert!((1..=WINDOW_MESSAGES_MAX).contains(&window), "window_messages = {window}");
        assert!(settings.streams_max > 0 && settings.runs_max > 0, "streams_max and runs_max are at least 1");
        Arbiter {
            sessions: Vec::new(),
            index: SessionIndex::default(),
            clock: CaptureClock::Recorder,
            streams: Vec::new(),
            pool: SlotPool::new(settings.slots()),
            suspects: SlotPool::new(settings.suspect_slots()),
            believed: Vec::with_capacity(settings.sides * SUSPECTS_PER_SIDE_MAX),
            block: vec![0; BODY_BYTES_MAX],
            ended: SideSet::default(),
            deadline: i64::MAX,
            unattributed: Unattributed::default(),
            doubt: settings.doubt(),
            settings,
        }
    }

    /// The settings.
    pub fn settings(&self) -> &ArbiterSettings {
        &self.settings
    }

    /// The streams so far, by creation id: cheap counters for live export.
    pub fn streams(&self) -> &[Stream] {
        &self.streams
    }

    /// Messages of segments that no stream could be found for.
    pub fn unattributed(&self) -> &Unattributed {
        &self.unattributed
    }

    /// When [`Arbiter::on_tick`] must be called next, in the time of `now`. It can be too early, but never too late.
    pub fn deadline(&self) -> Option<i64> {
        (self.deadline < i64::MAX).then_some(self.deadline)
    }

    /// Free and all slots, those for suspects included.
    pub fn slots(&self) -> (u32, u32) {
        let free = self.pool.free() + self.suspects.free();
        (free, self.pool.capacity() + self.suspects.capacity())
    }

    /// Whether `side` counts as live in any session.
    pub fn side_live(&self, side: Side) -> bool {
        self.sessions.iter().any(|session| session.live.has(side))
    }

    /// Names the clock of the capture times of the next arrivals, for [`Sink::set_clock`].
    #[inline]
    pub fn set_clock(&mut self, clock: CaptureClock) {
        self.clock = clock;
    }

    /// Processes one segment. `now` never decreases.
    #[inline]
    pub fn on_segment<S: Sink>(&mut self, arrival: &Arrival<'_>, now: i64, sink: &mut S) {
        assert!(arrival.side.index() < self.settings.sides, "side {} is not configured", arrival.side);
        match self.in_order(arrival, now) {
            Some(InOrder::Next(stream)) => {
                let Segment { first, count, .. } = arrival.segment;
                sink.set_clock(self.clock);
                sink.emit_arrival(stream, arrival, first, first + u64::from(count), true, false);
            }
            Some(InOrder::NothingNew) => {}
            None => self.on_any(arrival, now, sink),
        }
    }

    /// The short path. Nearly every packet continues its side exactly, and is the stream's next one or a duplicate. Such a packet only
    /// moves counters. For all others this returns `None`, and changes nothing.
    ///
    /// All parts are inlined, so that the packet's numbers stay in registers.
    #[inline(always)]
    pub(crate) fn in_order(&mut self, arrival: &Arrival<'_>, now: i64) -> Option<InOrder> {
        let (side, segment) = (arrival.side, &arrival.segment);
        let usual_kind = if segment.count == 0 { SegmentKind::Heartbeat } else { SegmentKind::Data };
        if now >= self.deadline || segment.kind != usual_kind {
            return None;
        }
        let live = &mut self.sessions[self.index.find(&segment.session)?];
        if !(live.live.has(side) && live.returned.is_empty() && live.session.suspects().is_empty()) {
            return None;
        }
        let claim = PacketRange::of(segment, arrival.capture_ns)?;
        let run = live.session.runs.in_order(side, &claim, &self.doubt)?;
        let found = self.streams[run.handle as usize].in_order(arrival, &claim)?;
        live.session.runs.accept_in_order(side, &claim);
        live.heard_ns[side.index()] = now;
        Some(found)
    }

    /// The general path, for any packet.
    #[inline(never)]
    fn on_any<S: Sink>(&mut self, arrival: &Arrival<'_>, now: i64, sink: &mut S) {
        if now >= self.deadline {
            self.on_tick(now, sink);
        }
        let Some(claim) = PacketRange::of(&arrival.segment, arrival.capture_ns) else {
            return self.overflow(&arrival.segment);
        };
        let Some(at) = self.session(&arrival.segment.session, now) else {
            return self.unattributed.limit(&arrival.segment);
        };
        if arrival.segment.kind == SegmentKind::EndOfSession {
            // It has no messages; it only shows that the side is live.
            self.unattributed.ends_of_session += 1;
            return self.touch(at, arrival.side, now, sink);
        }
        match self.sessions[at].session.judge(arrival.side, &claim, &self.doubt) {
            RunDecision::Believe(place) => self.book(at, place, arrival, &claim, false, now, sink),
            RunDecision::Doubt => self.keep(at, arrival, &claim),
            RunDecision::Confirm => self.confirm(at, arrival, &claim, now, sink),
        }
    }

    /// Processes an answer to [`Sink::missing`] of `stream`. It does not show that a side is live, and opens no run.
    pub fn on_recovered<S: Sink>(&mut self, stream: StreamId, arrival: &Arrival<'_>, now: i64, sink: &mut S) {
        if now >= self.deadline {
            self.on_tick(now, sink);
        }
        let Some(claim) = PacketRange::of(&arrival.segment, arrival.capture_ns) else { return };
        let of_stream = |run: &Run| run.handle == stream.0;
        let place = self.sessions.iter().enumerate().find_map(|(at, live)| {
            let rank = live.session.runs.as_slice().iter().position(of_stream)?;
            Some((at, rank))
        });
        let Some((at, rank)) = place else { return };
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        stream.recover(&mut cx, Delivery { arrival, claim: &claim, copied: false });
    }

    /// Applies holds and side timeouts that are due at `now`.
    pub fn on_tick<S: Sink>(&mut self, now: i64, sink: &mut S) {
        if now < self.deadline {
            return;
        }
        self.deadline = i64::MAX;
        for at in 0..self.sessions.len() {
            self.time_out(at, now, sink);
            self.close_left(at, now, LINGER_NS, sink);
            for rank in 0..self.sessions[at].session.runs.as_slice().len() {
                let (stream, mut cx) = self.stream(at, rank, now, sink);
                if let Some(due) = stream.expire(&mut cx) {
                    *cx.deadline = (*cx.deadline).min(due);
                }
            }
        }
    }

    /// The end of one side's input: from now on it counts as down.
    pub fn end_side<S: Sink>(&mut self, side: Side, now: i64, sink: &mut S) {
        self.ended.insert(side);
        for at in 0..self.sessions.len() {
            if self.sessions[at].live.has(side) {
                self.die(at, side, now, sink);
            }
        }
    }

    /// The end of all input: rejects unconfirmed packets, passes on all held messages, ends every stream.
    pub fn finish<S: Sink>(&mut self, now: i64, sink: &mut S) {
        for at in 0..self.sessions.len() {
            let mut left = std::mem::take(&mut self.believed);
            self.sessions[at].session.drain(&mut left);
            left.iter().for_each(|suspect| self.reject(suspect));
            self.believed = left;
        }
        for side in 0..self.settings.sides {
            self.end_side(Side(side as u8), now, sink);
        }
        for at in 0..self.sessions.len() {
            for rank in 0..self.sessions[at].session.runs.as_slice().len() {
                let (stream, mut cx) = self.stream(at, rank, now, sink);
                stream.close(&mut cx);
            }
        }
        self.deadline = i64::MAX;
    }

    /// The index of a session. Adds a new one if the limit allows it.
    fn session(&mut self, key: &SessionKey, now: i64) -> Option<usize> {
        let known = self.index.find(key);
        if known.is_some() || self.streams.len().max(self.sessions.len()) >= self.settings.streams_max {
            return known;
        }
        let live = SideSet::first(self.settings.speaking_sides()).without(self.ended);
        self.sessions.push(Live::new(*key, self.settings.sides, live, now));
        self.due_in(self.settings.side_timeout_ns, now);
        Some(self.index.add(key))
    }

    fn due_in(&mut self, after_ns: Option<i64>, now: i64) {
        if let Some(after_ns) = after_ns {
            self.deadline = self.deadline.min(now.saturating_add(after_ns));
        }
    }

    /// A run's stream, and what it works with.
    #[inline]
    fn stream<'a, S: Sink>(
        &'a mut self,
        at: usize,
        rank: usize,
        now: i64,
        sink: &'a mut S,
    ) -> (&'a mut Stream, Context<'a, S>) {
        let session = &self.sessions[at];
        let stream = &mut self.streams[session.session.runs.as_slice()[rank].handle as usize];
        let cx = Context {
            pool: &mut self.pool,
            sink,
            settings: &self.settings,
            now,
            clock: self.clock,
            live: session.live,
            deadline: &mut self.deadline,
        };
        (stream, cx)
    }

    /// Counts and delivers an accepted segment. Opens its run if necessary.
    #[inline]
    #[allow(clippy::too_many_arguments)]
    fn book<S: Sink>(
        &mut self,
        at: usize,
        place: RunMatch,
        arrival: &Arrival<'_>,
        claim: &PacketRange,
        copied: bool,
        now: i64,
        sink: &mut S,
    ) {
        self.touch(at, arrival.side, now, sink);
        match place {
            RunMatch::Open(rank) => {
                if !self.open(at, rank, arrival.side, claim, now, sink) {
                    return self.unattributed.limit(&arrival.segment);
                }
            }
            _ => self.sessions[at].session.runs.accept_on(arrival.side, place, claim),
        }
        let rank = place.rank();
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        let enters = !stream.entered.has(arrival.side);
        if enters {
            stream.entered.insert(arrival.side);
        }
        stream.deliver(&mut cx, Delivery { arrival, claim, copied });
        if enters {
            self.leave_older(at, rank, arrival.side, now, sink);
        }
        if !self.sessions[at].returned.is_empty() {
            self.caught_up(at, rank, arrival.side);
        }
    }

    /// Opens a run at `rank`. False when a limit forbids it.
    fn open<S: Sink>(
        &mut self,
        at: usize,
        rank: usize,
        side: Side,
        claim: &PacketRange,
        now: i64,
        sink: &mut S,
    ) -> bool {
        let is_open = |run: &&Run| !self.streams[run.handle as usize].closed;
        let mut open = self.sessions[at].session.runs.as_slice().iter().filter(is_open).count();
        if open >= self.settings.runs_max {
            self.close_left(at, now, 0, sink);
            let is_open = |run: &&Run| !self.streams[run.handle as usize].closed;
            open = self.sessions[at].session.runs.as_slice().iter().filter(is_open).count();
        }
        let session = &mut self.sessions[at];
        let runs = session.session.runs.as_slice();
        if open >= self.settings.runs_max || self.streams.len() >= self.settings.streams_max {
            return false;
        }
        let newer = runs[rank..].iter().map(|run| &self.streams[run.handle as usize]);
        let mut left = SideSet::default();
        newer.for_each(|stream| stream.entered.iter().for_each(|side| left.insert(side)));
        // The beginning of the oldest run is unknown; every other run began by a restart.
        let restarted = rank > 0 && !claim.reset;
        let first_number = session.session.key.protocol.first_number();
        let base = (restarted || self.settings.start_session).then_some(first_number);
        let handle = self.streams.len();
        self.streams.push(Stream::new(&self.settings));
        let run_id = session.session.runs.open_on(side, rank, claim, handle as u32);
        let (key, returned) = (session.session.key, session.returned);
        let (stream, mut cx) = self.stream(at, rank, now, sink);
        stream.id = StreamId(handle as u32);
        stream.key = key;
        stream.run_id = run_id;
        stream.left = left;
        stream.behind = returned;
        stream.open(&mut cx, claim.first, base);
        true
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
    fn close_left<S: Sink>(&mut self, at: usize, now: i64, linger_ns: i64, sink: &mut S) {
        let newest = self.sessions[at].session.runs.as_slice().len().saturating_sub(1);
        for rank in 0..newest {
            let (stream, mut cx) = self.stream(at, rank, now, sink);
            if stream.closed || !cx.live.without(stream.left).is_empty() {
                continue;
            }
            let due = stream.left_ns.get_or_insert(now).saturating_add(linger_ns);
            if due <= now {
                stream.close(&mut cx);
            } else {
                *cx.deadline = (*cx.deadline).min(due);
            }
        }
    }

    /// A side sent a packet in a session.
    #[inline]
    fn touch<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let session = &mut self.sessions[at];
        session.heard_ns[side.index()] = now;
        if !session.live.has(side) && !self.ended.has(side) {
            self.revive(at, side, now, sink);
        }
    }

    /// A side that was down sends again. If others are live, it must catch up before it counts. If all were down, all count again.
    #[cold]
    fn revive<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let ended = self.ended;
        let session = &mut self.sessions[at];
        let key = session.session.key;
        let all_dead = session.live.is_empty();
        if all_dead {
            session.live = SideSet::first(self.settings.speaking_sides()).without(ended);
            session.live.iter().for_each(|side| session.heard_ns[side.index()] = now);
            session.returned = SideSet::default();
        } else {
            session.live.insert(side);
            session.returned.insert(side);
        }
        let mut told = session.live;
        if !all_dead {
            told = SideSet::default();
            told.insert(side);
        }
        told.iter().for_each(|side| sink.side_state(&key, side, true));
        for run in self.sessions[at].session.runs.as_slice() {
            let stream = &mut self.streams[run.handle as usize];
            if all_dead {
                stream.behind = SideSet::default();
            } else {
                stream.behind.insert(side);
            }
        }
        self.due_in(self.settings.side_timeout_ns, now);
    }

    /// A returned side that is no longer behind in the newest run counts fully again in runs to come.
    fn caught_up(&mut self, at: usize, rank: usize, side: Side) {
        let session = &mut self.sessions[at];
        let runs = session.session.runs.as_slice();
        if rank + 1 == runs.len() && !self.streams[runs[rank].handle as usize].behind.has(side) {
            session.returned.remove(side);
        }
    }

    fn time_out<S: Sink>(&mut self, at: usize, now: i64, sink: &mut S) {
        let Some(timeout_ns) = self.settings.side_timeout_ns else { return };
        for side in self.sessions[at].live.iter() {
            let due = self.sessions[at].heard_ns[side.index()].saturating_add(timeout_ns);
            if due <= now {
                self.die(at, side, now, sink);
            } else {
                self.deadline = self.deadline.min(due);
            }
        }
    }

    fn die<S: Sink>(&mut self, at: usize, side: Side, now: i64, sink: &mut S) {
        let session = &mut self.sessions[at];
        session.live.remove(side);
        sink.side_state(&session.session.key, side, false);
        for rank in 0..self.sessions[at].session.runs.as_slice().len() {
            let (stream, mut cx) = self.stream(at, rank, now, sink);
            stream.reconsider(&mut cx);
        }
        self.close_left(at, now, LINGER_NS, sink);
    }

    #[cold]
    fn overflow(&mut self, segment: &Segment<'_>) {
        let messages = u64::from(segment.count);
        let known = self.sessions.iter().find(|live| live.session.key == segment.session);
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
