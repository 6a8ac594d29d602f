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
//! - A message is a duplicate only if it has the fingerprint of its original. A packet with any other message is *unplaced*.

pub mod delays;
pub mod draft;
pub mod findings;
mod fingerprints;
pub mod group_counts;
pub mod lanes;
mod marks;
mod memory;
mod placing;
pub mod publish;
pub mod reorder_window;
mod report;
mod resent;
mod resumed;
mod settings;
pub mod settled;
pub mod short_path;
mod sides;
mod stream;
mod stream_slots;
mod suspects;
#[cfg(test)]
mod tests;
pub mod unplaced;

use core::net::SocketAddr;

use sluice_base::units::{CaptureClock, SIDES_MAX, Side, StreamId};
use sluice_base::wire::framing::cut::is_blank;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::framing::segment::{Segment, SessionKey};
#[doc(inline)]
pub use sluice_base::wire::output;
use sluice_base::wire::tri::Extent;

use self::draft::ReportDraft;
use self::findings::{Findings, Notice};
use self::fingerprints::Fingerprints;
use self::group_counts::GroupTally;
use self::lanes::Lanes;
use self::reorder_window::{BODY_BYTES_MAX, SlotPool};
pub use self::report::{
    ArbiterReport, Residue, SUM_OF_ENDED, SideBursts, SideReport, StreamGroups, StreamReport, Unattributed,
};
pub use self::settings::{
    ArbiterSettings, InjectedBug, RUNS_MAX_DEFAULT, SIDE_TIMEOUT_NS_LIVE, WINDOW_MESSAGES_DEFAULT, WINDOW_MESSAGES_MAX,
};
use self::short_path::Steady;
use self::stream::{Context, SideSet};
pub use self::stream::{InOrder, Leads, Stream};
use self::stream_slots::StreamSlots;
pub use self::stream_slots::{StoredRun, StoredRuns};
use self::suspects::Kept;
use self::unplaced::{Frame, Outbox, Reason, Unplaced};
pub use super::gap::STREAMS_MAX_FILES;
use super::session_runs::{JumpLimits, PacketRange, SUSPECTS_PER_SIDE_MAX, Session, SessionIndex, UnconfirmedPacket};

/// How long a run stays open after every live side has left it. The last packets of an old numbering can arrive after the first
/// ones of the new numbering.
const LINGER_NS: i64 = SIDE_TIMEOUT_NS_LIVE;

/// Streams that are over and keep their slot, so that late packets can be compared and reports list them.
const OVER_MAX: usize = 64;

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

/// An arrival with its numbers and its frame.
#[derive(Clone, Copy)]
struct Packet<'a> {
    arrival: &'a Arrival<'a>,
    claim: PacketRange,
    frame: Frame<'a>,
    /// The bytes are a copy of ours, and not those of the receive frame.
    copied: bool,
}

/// Receives the merged stream. The sequences of a stream ascend, except for late fills.
///
/// After [`Sink::stream_end`], another stream may get the same number. All numbers are below [`ArbiterSettings::streams_max`].
pub trait Sink {
    /// A stream begins: run `run` (creation id inside the session) of session `key`. No message below `base` will follow.
    /// This call comes before all others for the stream.
    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64);
    /// The group and port of each side, as far as they are known, for the stream that begins next.
    fn set_groups(&mut self, _groups: &[Option<SocketAddr>]) {}
    /// The clock of the capture times of the messages that follow.
    fn set_clock(&mut self, _clock: CaptureClock) {}
    /// The envelope of the packet that brought the messages that follow.
    #[doc(hidden)]
    fn set_envelope(&mut self, _envelope: Option<&Envelope<'_>>) {}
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
    /// These messages were sent while no process ran. The call comes directly after the beginning of their stream.
    #[doc(hidden)]
    fn not_running(&mut self, _stream: StreamId, _missed: Extent) {}
    /// The feed has marked the end of the stream. The call comes directly after the last message or gap.
    #[doc(hidden)]
    fn end_mark(&mut self, _stream: StreamId, _end: Point) {}
    /// The marks of the stream so far: before its end, and in [`Arbiter::pass_marks`]. `side` has delivered the most messages.
    #[doc(hidden)]
    fn marks(&mut self, _stream: StreamId, _side: Side, _marks: &Marks) {}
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
    /// The group of each side's first packet.
    groups: [Option<SocketAddr>; SIDES_MAX],
    /// Sides that have ended the session, and whether these are all live ones.
    said_end: SideSet,
    is_over: bool,
    /// Runs from the time before the session had this slot.
    earlier_runs: usize,
    steady: Steady,
}

impl Live {
    fn new(key: SessionKey, sides: usize, live: SideSet, now: i64) -> Live {
        let session = Session::new(key, 1, sides);
        Live {
            session,
            live,
            heard_ns: [now; SIDES_MAX],
            returned: SideSet::default(),
            groups: [None; SIDES_MAX],
            said_end: SideSet::default(),
            is_over: false,
            earlier_runs: 0,
            steady: Steady::default(),
        }
    }

    /// The number that the oldest run in the list has in reports.
    fn first_rank(&self) -> usize {
        self.earlier_runs + self.session.runs.forgotten()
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
    /// For each slot of `suspects`.
    kept: Vec<Kept>,
    believed: Vec<UnconfirmedPacket>,
    /// For frames that come out of `suspects`. One of them can displace another.
    buffers: Vec<Vec<u8>>,
    prints: Fingerprints,
    stream_slots: StreamSlots,
    tally: GroupTally,
    outbox: Outbox,
    notices: Vec<Notice>,
    /// Sides whose input has ended.
    ended: SideSet,
    /// The earliest time at which something can be due.
    deadline: i64,
    /// Grows with each change that is not limited to one session. See [`Steady`].
    epoch: u64,
    lanes: Lanes,
    unattributed: Unattributed,
    draft: ReportDraft,
}

impl Arbiter {
    /// An arbiter with all its memory.
    ///
    /// # Panics
    /// A setting is outside its limits. The configuration's check finds this before.
    pub fn new(settings: ArbiterSettings) -> Arbiter {
        Arbiter::reserved(settings, 0).touched()
    }

    /// Makes the kernel give the memory now, and not when a packet needs it.
    fn touched(mut self) -> Arbiter {
        self.pool.touch(u32::MAX);
        self.suspects.touch(u32::MAX);
        self.kept = vec![Kept::default(); self.suspects.capacity() as usize];
        self.prints.touch();
        self
    }

    fn reserved(settings: ArbiterSettings, fingerprints: usize) -> Arbiter {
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
            kept: Vec::new(),
            buffers: (0..2).map(|_| Vec::with_capacity(BODY_BYTES_MAX)).collect(),
            prints: Fingerprints::new(settings.fingerprints(fingerprints)),
            stream_slots: StreamSlots::default(),
            tally: GroupTally::default(),
            outbox: Outbox::default(),
            notices: Vec::new(),
            ended: SideSet::default(),
            deadline: i64::MAX,
            epoch: 1,
            lanes: Lanes::default(),
            unattributed: Unattributed::default(),
            draft: ReportDraft::default(),
            doubt: settings.doubt(),
            settings,
        }
    }

    /// An arbiter for a whole day or longer. It has at least so many `fingerprints`, and frees the slots of ended streams early. Its
    /// owner must [take the unplaced packets](Arbiter::take_unplaced).
    #[doc(hidden)]
    pub fn keeping(settings: ArbiterSettings, fingerprints: usize) -> Arbiter {
        Arbiter::for_files(settings, fingerprints).touched()
    }

    /// As [`Arbiter::keeping`], but it takes memory only when a packet needs it. A file can wait for that, and a small one needs little.
    #[doc(hidden)]
    pub fn for_files(settings: ArbiterSettings, fingerprints: usize) -> Arbiter {
        let mut arbiter = Arbiter::reserved(settings, fingerprints);
        arbiter.outbox.encoded = Some(Vec::with_capacity(settings.outbox_bytes()));
        arbiter.stream_slots.over_max = OVER_MAX;
        arbiter
    }

    /// Continues the runs of a store, and numbers new runs after them. A run without a session id continues within `resume_max_ns`.
    #[doc(hidden)]
    pub fn continue_after(&mut self, stored: StoredRuns, resume_max_ns: i64) {
        (self.stream_slots.stored, self.stream_slots.resume_max_ns) = (stored, resume_max_ns);
    }

    /// Reports list up to `most` streams that have lost their slot, if they pass the test. The others are summed up.
    #[doc(hidden)]
    pub fn keep_reports(&mut self, most: usize, is_kept: fn(&StreamReport) -> bool) {
        (self.stream_slots.reports_max, self.stream_slots.is_kept) = (most, is_kept);
    }

    /// Adds slots for packets that repeat the beginning of their run. Call it before the first packet.
    #[doc(hidden)]
    pub fn reserve_repeats(&mut self, slots: u32) {
        self.suspects = SlotPool::new(self.settings.suspect_slots() + slots);
    }

    /// Keeps a frame as unplaced. Its capture time is by [the current clock](Arbiter::set_clock).
    #[cold]
    #[doc(hidden)]
    pub fn unplace(&mut self, side: Side, capture_ns: i64, frame: Frame<'_>, reason: Reason) {
        self.outbox.add(Unplaced { side, reason, capture_ns, clock: self.clock, cut: frame.cut, frame: frame.bytes });
    }

    /// Gives out the packets that became unplaced since the last call. Call it after each packet of the general path, and at the end.
    #[inline(always)]
    #[doc(hidden)]
    pub fn take_unplaced(&mut self, take: impl FnMut(Unplaced<'_>)) {
        if let Some(encoded) = self.outbox.encoded.as_mut().filter(|encoded| !encoded.is_empty()) {
            Unplaced::decode(encoded).for_each(take);
            encoded.clear();
        }
    }

    /// Looks for sides that have sent beside each other for some seconds, and have never met.
    #[doc(hidden)]
    pub fn compare_sides(&mut self) {
        self.new_epoch();
        (0..self.sessions.len()).for_each(|at| self.check_strangers(at, SIDE_TIMEOUT_NS_LIVE));
    }

    /// Writes the findings to `out`. Allocates only for a new notice.
    #[doc(hidden)]
    pub fn findings(&self, out: &mut Findings) {
        (out.unplaced, out.summed) = (self.outbox.counts, self.stream_slots.summed);
        out.resumed.extend_from_slice(&self.stream_slots.resumed[out.resumed.len()..]);
        out.notices.extend_from_slice(&self.notices[out.notices.len()..]);
    }

    /// Tells it, before the first packet, that side B's records will get capture times that are so much later than side A's.
    /// The merge of two files gives it the times of both sides by one clock, and stores their own.
    #[doc(hidden)]
    pub fn set_clock_offset(&mut self, offset_ns: i64) {
        self.settings.clock_offset_ns = offset_ns;
    }

    /// The settings.
    pub fn settings(&self) -> &ArbiterSettings {
        &self.settings
    }

    /// The streams by their number: cheap counters for live export. An ended stream stays until another one takes its slot.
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
        self.on_packet(arrival, Frame { bytes: arrival.segment.block, cut: 0, to: None, envelope: None }, now, sink);
    }

    /// As [`Arbiter::on_segment`], for a segment whose block is a part of `frame`.
    #[inline]
    #[doc(hidden)]
    pub fn on_packet<S: Sink>(&mut self, arrival: &Arrival<'_>, frame: Frame<'_>, now: i64, sink: &mut S) {
        assert!(arrival.side.index() < self.settings.sides, "side {} is not configured", arrival.side);
        // Messages that were not captured have no fingerprint.
        if is_blank(arrival.segment.block) || self.emit_in_order(arrival, || frame.envelope, now, sink).is_none() {
            self.on_any(arrival, frame, now, sink);
        }
    }

    /// Applies holds and side timeouts that are due at `now`.
    pub fn on_tick<S: Sink>(&mut self, now: i64, sink: &mut S) {
        if now < self.deadline {
            return;
        }
        self.deadline = i64::MAX;
        // While a line is late and loses packets, a deadline comes once in each `hold`, and nothing is due. Lanes stay open then.
        self.epoch += 1;
        self.count_all_lanes();
        for at in 0..self.sessions.len() {
            let before = self.progress(at);
            self.time_out(at, now, sink);
            self.close_left(at, now, LINGER_NS, sink);
            for rank in 0..self.sessions[at].session.runs.as_slice().len() {
                let (stream, mut cx) = self.stream(at, rank, now, sink);
                if let Some(due) = stream.expire(&mut cx) {
                    *cx.deadline = (*cx.deadline).min(due);
                }
            }
            if self.progress(at) != before {
                self.close_lanes(at);
            }
        }
    }

    /// All that a timer can change for the lanes of a session: its live sides, and the next sequence of its newest run.
    fn progress(&self, at: usize) -> (SideSet, Option<u64>) {
        let Live { session, live, .. } = &self.sessions[at];
        (*live, session.runs.as_slice().last().map(|run| self.streams[run.handle as usize].next))
    }

    /// The end of one side's input: from now on it counts as down.
    pub fn end_side<S: Sink>(&mut self, side: Side, now: i64, sink: &mut S) {
        self.ended.insert(side);
        self.new_epoch();
        for at in 0..self.sessions.len() {
            if self.sessions[at].live.has(side) {
                self.die(at, side, now, sink);
            }
        }
    }

    /// The end of all input: rejects unconfirmed packets, passes on all held messages, ends every stream.
    pub fn finish<S: Sink>(&mut self, now: i64, sink: &mut S) {
        self.new_epoch();
        for at in 0..self.sessions.len() {
            self.settle_all(at, now, sink);
            self.check_strangers(at, 0);
        }
        for side in 0..self.settings.sides {
            self.end_side(Side(side as u8), now, sink);
        }
        for at in 0..self.sessions.len() {
            for rank in 0..self.sessions[at].session.runs.as_slice().len() {
                self.close(at, rank, now, sink);
            }
        }
        self.deadline = i64::MAX;
    }

    /// Comes before each change that is not limited to one session.
    fn new_epoch(&mut self) {
        self.epoch += 1;
        self.close_all_lanes();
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
            groups: &session.groups,
            deadline: &mut self.deadline,
        };
        (stream, cx)
    }
}
