//! One stream of an arbiter: its next message, its held messages, and its gaps.

mod agreement;
mod gap_rule;
mod in_order;
mod latency;
mod leads;
mod marks;
mod recovery;
mod side_set;
mod slow_side;
mod waiting;

use core::net::SocketAddr;
use std::collections::VecDeque;

use sluice_base::measure::histogram::Histogram;
use sluice_base::units::{CaptureClock, Side, StreamId};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::plan::layout::Layout;
use sluice_base::wire::framing::segment::{Protocol, Segment, SegmentKind, SessionId, SessionKey};
use sluice_base::wire::tri::Extent;

use self::agreement::Voice;
pub(super) use self::agreement::{Speaker, Verdict};
pub use self::in_order::InOrder;
use self::latency::{RECENT, RECENT_IDLE};
pub use self::leads::Leads;
use self::marks::StreamMarks;
pub(super) use self::side_set::SideSet;
use self::slow_side::SlowSide;
use super::fingerprints::Cursor;
use super::reorder_window::{Index, SlotPool};
use super::settings::{ArbiterSettings, InjectedBug};
use super::settled::Settling;
use super::{Arrival, Sink};
use crate::gap::{GapDetector, messages_from};
use crate::intervals::{Intervals, Known};
use crate::session_runs::{NEAR, PacketRange};

/// The window's index of a stream that holds little, in messages.
const INDEX_IDLE: u32 = 1024;

/// Bytes that a busy stream takes in addition to its index and its lists of ranges.
pub(super) fn busy_bytes(window_messages: u32) -> usize {
    let accepted = (window_messages.max(1) as usize).next_power_of_two();
    (RECENT + accepted) * size_of::<(u64, i64)>()
}

/// The key of what is not in use yet.
pub(super) const UNUSED: SessionKey =
    SessionKey { protocol: Protocol::IexTp, protocol_id: 0, channel: 0, session: SessionId([0; 10]) };

/// The terms of one stream's identities (docs/reference/metrics.md), in messages unless said otherwise. Each is counted
/// where it happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct StreamCounts {
    /// Sum of the message counts of all segments that came for this stream.
    pub offered: u64,
    /// Passed on in order.
    pub unique: u64,
    /// Duplicates of messages that were passed on, held or filled.
    pub duplicate: u64,
    /// First arrivals inside a recorded gap of the open run.
    pub late_fill: u64,
    /// Other messages below the next one (run closed, gap list truncated, below base).
    pub late: u64,
    /// In packets that no other packet confirmed, or that differ from their original.
    pub rejected_wild: u64,
    /// In packets with a sequence or offset that does not fit an i64.
    pub rejected_overflow: u64,
    /// Beyond the limits of runs or streams.
    pub rejected_limit: u64,
    /// In the reorder window.
    pub held: u64,
    /// In packets that are not confirmed yet.
    pub pending: u64,
    /// Declared lost, net of late fills.
    pub gap: u64,
    /// The highest accepted end of any side.
    pub frontier: u64,
    /// The sequence from which the stream is accounted.
    pub base: u64,
    /// The next sequence to pass on.
    pub next: u64,
    /// Gaps forced because the window was full (times).
    pub forced_window: u64,
    /// Gaps forced because the slot pool was full (times).
    pub forced_slots: u64,
    /// Gaps forced because `hold` had passed (times).
    pub forced_hold: u64,
    /// Segments of a closed run.
    pub closed_segments: u64,
    /// Packets that were rejected, heartbeats included.
    pub rejected_segments: u64,
}

/// The counters of one side in one stream.
#[derive(Debug)]
#[repr(C, align(64))]
pub(super) struct SideState {
    /// It is first, so that a lane needs only two cache lines.
    pub(super) capture_minus_send: Histogram,
    /// Highest end that the side delivered; 0 before its first segment.
    pub(super) frontier: u64,
    pub(super) detector: GapDetector,
    /// Messages of which this side's copy was the first.
    pub(super) wins: u64,
    pub(super) cursor: Cursor,
    /// Of its own group, and of all its other groups.
    voices: [Voice; 2],
    /// When its first packet came.
    pub(super) entered_ns: i64,
}

impl SideState {
    #[inline(always)]
    fn note(&mut self, claim: &PacketRange) {
        self.frontier = self.frontier.max(claim.end);
        if let Some(send_ns) = claim.send_ns {
            self.capture_minus_send.record(claim.capture_ns.wrapping_sub(send_ns));
        }
    }
}

/// One run under arbitration.
// What a lane needs comes first, in few cache lines: the streams of a large feed do not fit the fastest cache.
#[repr(C, align(64))]
pub struct Stream {
    pub(super) id: StreamId,
    /// First arrivals, up to [`RECENT_IDLE`].
    first_arrivals: u32,
    pub(super) next: u64,
    /// While lanes are open: the end of the messages that it waits for first; 0 if it waits for none.
    pub(super) hole_end: u64,
    /// Its name among the fingerprints.
    pub(super) owner: u64,
    pub(super) sides: Vec<SideState>,
    /// (end sequence × 4 + side, capture time) of recent first arrivals, direct-mapped by end.
    recent: Box<[(u64, i64)]>,
    slow: SlowSide,
    pub(super) lead: Histogram,
    pub(super) send_minus_message: Histogram,
    pub(super) key: SessionKey,
    /// Creation id of the run inside its session.
    pub(super) run_id: u32,
    /// Two sources have had an equal message.
    pub(super) agreed: bool,
    /// No source has dissent.
    calm: bool,
    /// Sides that are no copy of this stream.
    pub(super) apart: SideSet,
    pub(super) closed: bool,
    /// No message was passed on yet: `next` is the base, and the base may move down.
    starting: bool,
    pub(super) started_ns: i64,
    begun: bool,
    /// Messages below this one were looked for with [`Sink::missing`].
    asked: u64,
    /// The messages that were sent while no process ran.
    pub(super) missed: Option<Extent>,
    pub(super) counts: StreamCounts,
    pub(super) gaps: Intervals,
    pub(super) index: Index,
    /// How its held datagrams are cut.
    pub(super) layout: Layout,
    /// When held segments, and heartbeats that show a gap, were accepted, with their ends; oldest first.
    accepted: VecDeque<(i64, u64)>,
    accepted_max: usize,
    /// When every live side had left for a newer run.
    pub(super) left_ns: Option<i64>,
    /// Sides that delivered a segment of this run.
    pub(super) entered: SideSet,
    /// Sides that delivered a segment of a newer run.
    pub(super) left: SideSet,
    /// Sides that came back and have not reached `next` yet.
    pub(super) behind: SideSet,
    marks: StreamMarks,
    pub(super) settling: Settling,
}

/// The parts of the arbiter that a stream needs.
pub(super) struct Context<'a, S: Sink> {
    pub(super) pool: &'a mut SlotPool,
    pub(super) sink: &'a mut S,
    pub(super) settings: &'a ArbiterSettings,
    pub(super) now: i64,
    /// The clock of the arrival's capture time.
    pub(super) clock: CaptureClock,
    /// The live sides of the session.
    pub(super) live: SideSet,
    pub(super) groups: &'a [Option<SocketAddr>],
    /// Lower bound of the next time anything is due.
    pub(super) deadline: &'a mut i64,
}

impl<S: Sink> Context<'_, S> {
    fn due_in(&mut self, after_ns: Option<i64>) {
        if let Some(after_ns) = after_ns {
            *self.deadline = (*self.deadline).min(self.now.saturating_add(after_ns));
        }
    }
}

/// An arrival, and whether its bytes are the receive frame's or a copy of ours.
#[derive(Clone, Copy)]
pub(super) struct Delivery<'a> {
    pub(super) arrival: &'a Arrival<'a>,
    pub(super) claim: &'a PacketRange,
    pub(super) envelope: Option<&'a Envelope<'a>>,
    pub(super) copied: bool,
}

impl Stream {
    pub(super) fn new(settings: &ArbiterSettings, id: StreamId) -> Stream {
        let window = settings.window_messages;
        let index = Index::new(window.min(INDEX_IDLE));
        let accepted_max = (window.max(1) as usize).next_power_of_two();
        let side = |_| SideState {
            frontier: 0,
            detector: GapDetector::new(settings.gaps_max, None),
            wins: 0,
            capture_minus_send: Histogram::new(),
            cursor: Cursor::default(),
            voices: Default::default(),
            entered_ns: 0,
        };
        Stream {
            id,
            key: UNUSED,
            run_id: 0,
            owner: 0,
            agreed: false,
            calm: true,
            apart: SideSet::default(),
            closed: false,
            starting: false,
            started_ns: 0,
            begun: false,
            next: 0,
            hole_end: 0,
            asked: 0,
            missed: None,
            counts: StreamCounts::default(),
            gaps: Intervals::new(settings.gaps_max),
            index,
            layout: Layout::default(),
            accepted: VecDeque::new(),
            accepted_max,
            left_ns: None,
            entered: SideSet::default(),
            left: SideSet::default(),
            behind: SideSet::default(),
            marks: StreamMarks::default(),
            sides: (0..settings.sides).map(side).collect(),
            recent: vec![(0, 0); RECENT_IDLE].into(),
            first_arrivals: 0,
            slow: SlowSide::default(),
            lead: Histogram::new(),
            send_minus_message: Histogram::new(),
            settling: Settling::default(),
        }
    }

    /// Takes the stream into use for a run. `base`: fixed, or `first`, which may still move down.
    pub(super) fn open<S: Sink>(&mut self, cx: &mut Context<'_, S>, first: u64, base: Option<u64>) {
        self.next = base.unwrap_or(first);
        self.settling = Settling::default();
        self.slow = SlowSide::new(cx.settings);
        self.counts.base = self.next;
        self.counts.next = self.next;
        self.counts.frontier = self.next;
        self.sides.iter_mut().for_each(|side| side.detector.restart(base));
        self.started_ns = cx.now;
        // With a fixed base nothing can come below it, so there is nothing to wait for.
        self.starting = base.is_none() && self.holders(cx.live).count() > 1;
        if self.starting {
            cx.due_in(cx.settings.hold_ns);
        } else {
            self.begin(cx);
        }
    }

    /// The cheap counters.
    pub fn counts(&self) -> &StreamCounts {
        &self.counts
    }

    /// The stream's number.
    pub fn id(&self) -> StreamId {
        self.id
    }

    /// The stream's session.
    pub fn key(&self) -> &SessionKey {
        &self.key
    }

    /// Creation id of the stream's run inside its session (the `r0` of the store's key).
    pub fn run_id(&self) -> u32 {
        self.run_id
    }

    /// Whether every live side has left the run.
    pub fn closed(&self) -> bool {
        self.closed
    }

    /// `side`'s own (segments, duplicates, reordered, lost …) in this stream.
    pub fn side_counts(&self, side: Side) -> &crate::gap::GapCounts {
        self.sides[side.index()].detector.counts()
    }

    /// Messages that `side` lost by its own sequence, as far as it has come.
    pub fn side_lost(&self, side: Side) -> u64 {
        self.sides[side.index()].detector.gaps().total()
    }

    /// Messages of which `side`'s copy was the first.
    pub fn side_wins(&self, side: Side) -> u64 {
        self.sides[side.index()].wins
    }

    /// A-to-B lead: capture time of B − capture time of A of the same segment; positive when A was first.
    pub fn lead(&self) -> &Histogram {
        &self.lead
    }

    /// Send time − message time of the first message of each new segment (IEX-TP).
    pub fn send_minus_message(&self) -> &Histogram {
        &self.send_minus_message
    }

    /// Capture time − send time of each segment of `side`.
    pub fn capture_minus_send(&self, side: Side) -> &Histogram {
        &self.sides[side.index()].capture_minus_send
    }

    /// Messages in [next, frontier) that are neither held nor declared lost, counted from the window itself.
    pub fn missing(&self) -> u64 {
        self.counts.frontier.saturating_sub(self.next).saturating_sub(self.index.recount())
    }

    /// Notes that `side` delivers a packet. Returns whether it is its first one.
    pub(super) fn enter(&mut self, side: Side, now: i64) -> bool {
        let enters = !self.entered.has(side);
        if enters {
            self.entered.insert(side);
            self.sides[side.index()].entered_ns = now;
        }
        enters
    }

    /// Whether a packet has messages that the stream waits for, or has counted as lost.
    pub(super) fn lacks(&self, claim: &PacketRange) -> bool {
        let is_lost = self.gaps.known(claim.first, claim.end) != (Known::Outside, claim.end);
        (self.starting && claim.first + NEAR >= self.next) || claim.end > self.next || is_lost
    }

    /// Counts a packet that the stream does not take.
    pub(super) fn refuse(&mut self, segment: &Segment<'_>) {
        self.counts.offered += u64::from(segment.count);
        self.counts.rejected_wild += u64::from(segment.count);
        self.counts.rejected_segments += 1;
    }

    /// Counts and delivers a segment of this stream.
    #[inline]
    pub(super) fn deliver<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>) {
        let (arrival, claim) = (delivery.arrival, delivery.claim);
        let segment = &arrival.segment;
        self.counts.offered += u64::from(segment.count);
        if self.closed {
            self.counts.late += u64::from(segment.count);
            self.counts.closed_segments += 1;
            return;
        }
        if claim.first > self.sides[arrival.side.index()].frontier {
            self.note_return(arrival.side, claim);
        }
        let side = &mut self.sides[arrival.side.index()];
        side.detector.observe(segment, claim);
        side.note(claim);
        if claim.first > self.counts.frontier {
            self.note_jump(arrival);
        }
        self.counts.frontier = self.counts.frontier.max(claim.end);
        if self.starting && claim.first < self.next {
            self.lower_base(cx, claim.first);
        }
        match segment.kind {
            SegmentKind::Data => self.data(cx, delivery),
            _ => self.heartbeat(cx, claim.first),
        }
        if !self.behind.is_empty() && self.sides[arrival.side.index()].frontier >= self.next {
            self.behind.remove(arrival.side);
        }
        if self.next < self.counts.frontier || self.starting {
            self.advance(cx, u64::MAX);
        }
        self.counts.next = self.next;
    }

    /// Sides whose frontier holds the others back.
    #[inline]
    fn holders(&self, live: SideSet) -> SideSet {
        live.without(self.left).without(self.behind).without(self.apart)
    }

    fn begin<S: Sink>(&mut self, cx: &mut Context<'_, S>) {
        self.starting = false;
        if !self.begun {
            self.begun = true;
            cx.sink.set_groups(cx.groups);
            cx.sink.stream_begin(self.id, &self.key, self.run_id, self.counts.base);
            if let Some(missed) = self.missed {
                cx.sink.not_running(self.id, missed);
            }
        }
    }

    /// Until the first message is passed on, a lower sequence moves the base down, as far as the window reaches.
    fn lower_base<S: Sink>(&mut self, cx: &mut Context<'_, S>, first: u64) {
        if self.counts.frontier - first <= u64::from(cx.settings.window_messages) {
            self.index.reach(self.next, self.next + (self.counts.frontier - first));
            self.counts.base = first;
            self.next = first;
        } else {
            self.begin(cx);
        }
    }

    /// Whether the first message can be passed on.
    fn may_start<S: Sink>(&self, cx: &Context<'_, S>) -> bool {
        let holders = self.holders(cx.live);
        if holders.count() <= 1 {
            return true;
        }
        match cx.settings.hold_ns {
            Some(hold_ns) => cx.now.saturating_sub(self.started_ns) >= hold_ns,
            // Without a hold: until every live side has sent a packet, and so cannot begin lower.
            None => holders.without(self.entered).is_empty(),
        }
    }

    fn heartbeat<S: Sink>(&mut self, cx: &mut Context<'_, S>, first: u64) {
        if self.reveals_hole(first) {
            cx.due_in(cx.settings.hold_ns);
            self.note_accepted(cx.now, first);
        }
    }

    /// Whether a heartbeat with this number is the first sign of some missing messages.
    #[inline]
    pub(super) fn reveals_hole(&self, first: u64) -> bool {
        first > self.next && self.accepted.back().is_none_or(|&(_, end)| end < first)
    }

    /// Remembers when something beyond `next` was accepted: `hold` counts from the oldest such time. The caller sets the deadline.
    #[inline(always)]
    fn note_accepted(&mut self, now: i64, end: u64) {
        // A full list cannot happen while every entry holds a message of its own; the hold would err to the short side.
        let full = self.accepted.len() >= self.accepted_max;
        match self.accepted.back_mut() {
            Some(back) if full || back.0 == now => back.1 = back.1.max(end),
            _ => self.accepted.push_back((now, end)),
        }
    }

    /// The oldest acceptance that still waits.
    fn oldest_accepted(&mut self) -> Option<(i64, u64)> {
        while self.accepted.front().is_some_and(|&(_, end)| end <= self.next) {
            self.accepted.pop_front();
        }
        self.accepted.front().copied()
    }

    #[inline]
    fn data<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>) {
        let claim = delivery.claim;
        let mut at = claim.first;
        // Nearly all packets are the next one, or a duplicate from the slower side.
        if at == self.next && self.index.held() == 0 && !self.starting {
            self.through(cx, delivery, at);
            return self.stamps(delivery.arrival, claim, true);
        }
        let wins = self.sides[delivery.arrival.side.index()].wins;
        if at <= self.next {
            self.index.reach(self.next, claim.end);
        }
        if at < self.next {
            let to = claim.end.min(self.next);
            self.below_next(cx, delivery, at, to);
            at = to;
        }
        if at < claim.end {
            if at > self.next || self.starting {
                self.advance(cx, at);
                self.make_room(cx, delivery, at);
                self.index.reach(self.next, claim.end);
                // Messages beyond `at` that the window just passed on were held: this copy is a duplicate.
                let to = self.next.clamp(at, claim.end);
                self.counts.duplicate += to - at;
                at = to;
            }
            if at == claim.end {
                // All of it was held.
            } else if self.starting || self.next < at {
                self.hold(cx, delivery, at);
            } else {
                self.through(cx, delivery, at);
            }
        }
        let won = self.sides[delivery.arrival.side.index()].wins > wins;
        self.stamps(delivery.arrival, claim, won);
    }

    /// Messages [from, to) below `next`: duplicates, late fills, late ones.
    fn below_next<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>, from: u64, to: u64) {
        let mut at = from;
        if at < self.counts.base {
            let until = to.min(self.counts.base);
            self.counts.late += until - at;
            at = until;
        }
        if self.gaps.is_empty() && !self.gaps.truncated() {
            self.counts.duplicate += to - at;
            return;
        }
        while at < to {
            let (known, until) = self.gaps.known(at, to);
            let messages = until - at;
            match known {
                Known::Outside => self.counts.duplicate += messages,
                Known::Forgotten => self.counts.late += messages,
                Known::Inside => {
                    if cx.settings.fault != InjectedBug::LateFillKeepsGap {
                        self.gaps.remove(at, until);
                    }
                    self.counts.gap -= messages;
                    self.counts.late_fill += messages;
                    self.sides[delivery.arrival.side.index()].wins += messages;
                    let last = !self.brings_more(delivery.claim, until, to);
                    emit_part(self.id, cx, delivery, at, until, last, true);
                }
            }
            at = until;
        }
    }

    /// Whether an arrival that ends beyond `next` or in a later gap will still give something after `from`.
    fn brings_more(&self, claim: &PacketRange, from: u64, below: u64) -> bool {
        let mut at = from;
        while at < below {
            let (known, until) = self.gaps.known(at, below);
            if known == Known::Inside {
                return true;
            }
            at = until;
        }
        (self.next.max(from)..claim.end).any(|sequence| !self.index.contains(sequence))
    }

    /// Passes on an arrival from `at`, which is `next`, to its end. Messages that are held already come from the window.
    #[inline]
    fn through<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>, at: u64) {
        let end = delivery.claim.end;
        if self.index.held() == 0 {
            emit_part(self.id, cx, delivery, at, end, true, false);
            self.sides[delivery.arrival.side.index()].wins += end - at;
            self.counts.unique += end - at;
            self.next = end;
            return;
        }
        self.through_held(cx, delivery);
    }

    fn through_held<S: Sink>(&mut self, cx: &mut Context<'_, S>, delivery: Delivery<'_>) {
        let end = delivery.claim.end;
        while self.next < end {
            let to = (self.next..end).find(|&sequence| self.index.contains(sequence)).unwrap_or(end);
            if to > self.next {
                let last = (to..end).all(|sequence| self.index.contains(sequence));
                emit_part(self.id, cx, delivery, self.next, to, last, false);
                self.sides[delivery.arrival.side.index()].wins += to - self.next;
                self.counts.unique += to - self.next;
                self.next = to;
            } else {
                // A held datagram can reach beyond the arrival.
                self.emit_held(cx);
                self.counts.duplicate += self.next.min(end) - to;
            }
        }
    }

    /// Applies the gap rule after a side died, left or came back.
    pub(super) fn reconsider<S: Sink>(&mut self, cx: &mut Context<'_, S>) {
        if !self.closed {
            self.advance(cx, u64::MAX);
            self.counts.next = self.next;
        }
    }

    /// Every live side has left: passes on the held messages, declares the others lost, ends the stream.
    pub(super) fn close<S: Sink>(&mut self, cx: &mut Context<'_, S>) {
        if self.closed {
            return;
        }
        self.begin(cx);
        let live = std::mem::take(&mut cx.live);
        self.advance(cx, u64::MAX);
        cx.live = live;
        self.counts.next = self.next;
        self.pass_marks(cx.sink);
        self.closed = true;
        cx.sink.stream_end(self.id);
    }
}

/// Hands messages [from, to) of an arrival to the sink: as the arrival, or one by one when its bytes are our copy.
fn emit_part<S: Sink>(
    id: StreamId,
    cx: &mut Context<'_, S>,
    delivery: Delivery<'_>,
    from: u64,
    to: u64,
    last: bool,
    late_fill: bool,
) {
    let arrival = delivery.arrival;
    cx.sink.set_clock(cx.clock);
    cx.sink.set_envelope(delivery.envelope);
    if !delivery.copied {
        cx.sink.emit_arrival(id, arrival, from, to, last, late_fill);
        return;
    }
    let Arrival { side, capture_ns, segment } = *arrival;
    let send_ns = segment.send_ns.unwrap_or(i64::MIN);
    for (sequence, body) in (from..to).zip(messages_from(&segment, from)) {
        if late_fill {
            cx.sink.emit_late_copy(id, sequence, side, capture_ns, send_ns, body);
        } else {
            cx.sink.emit_held(id, sequence, side, capture_ns, send_ns, body);
        }
    }
}
