//! Gap detection: the lost, repeated and reordered messages of one side, for each stream.
//!
//! [`GapDetector`] is one (side, stream); the arbiter holds one for each. [`GapScanner`] is a complete input: sessions,
//! runs, unconfirmed packets and a detector for each run, as `feed gaps` prints them.

use super::intervals::{Intervals, Known, RANGES_MAX, Range};
use super::lane::Lane;
use super::session_runs::{
    JumpLimits, PacketRange, RunDecision, RunMatch, Session, SessionIndex, SteadyRun, UnconfirmedPacket,
};
use crate::units::Side;
use crate::wire::framing::segment::{Messages, Segment, SegmentKind, SessionKey};

/// Streams of files that are read at once: several days of every channel.
pub const STREAMS_MAX_FILES: usize = 4096;

/// Exact counts of gaps, duplicates and reordering for one side and stream. A large jump costs no extra time.
#[derive(Clone, Debug)]
pub struct GapDetector {
    base: u64,
    base_offset: u64,
    /// The base is given (a run opened by a restart begins at 1); otherwise an early late-comer moves it down.
    base_fixed: bool,
    started: bool,
    expected: u64,
    expected_offset: u64,
    gaps: Intervals,
    /// Ranges that were dropped from the full list.
    gaps_unlisted: u64,
    counts: GapCounts,
}

/// The counters of a [`GapDetector`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct GapCounts {
    /// Segments, heartbeats included.
    pub segments: u64,
    /// Heartbeats.
    pub heartbeats: u64,
    /// Messages carried, duplicates included.
    pub messages: u64,
    /// Messages that had come before.
    pub duplicates: u64,
    /// Segments that came after a later one of their own side.
    pub reordered: u64,
    /// Payload bytes missing by stream offset; 0 where the protocol has none.
    pub bytes_lost: u64,
}

impl GapDetector {
    /// A detector that remembers at most `gaps_max` ranges. With `base`, messages from there on are expected;
    /// without, the first segment sets it.
    pub fn new(gaps_max: usize, base: Option<u64>) -> GapDetector {
        GapDetector::with(Intervals::new(gaps_max), base)
    }

    /// As [`GapDetector::new`], but the list of ranges grows as it fills: for streams that are not known beforehand.
    pub fn growing(gaps_max: usize, base: Option<u64>) -> GapDetector {
        GapDetector::with(Intervals::growing(gaps_max), base)
    }

    /// Starts again with another base, and keeps the memory.
    pub fn restart(&mut self, base: Option<u64>) {
        let mut gaps = std::mem::take(&mut self.gaps);
        gaps.clear();
        *self = GapDetector::with(gaps, base);
    }

    fn with(gaps: Intervals, base: Option<u64>) -> GapDetector {
        GapDetector {
            base: base.unwrap_or(0),
            base_offset: 0,
            base_fixed: base.is_some(),
            started: base.is_some(),
            expected: base.unwrap_or(0),
            expected_offset: 0,
            gaps,
            gaps_unlisted: 0,
            counts: GapCounts::default(),
        }
    }

    /// Counts a segment; `claim` is its range.
    #[inline]
    pub fn observe(&mut self, segment: &Segment<'_>, claim: &PacketRange) {
        self.counts.segments += 1;
        match segment.kind {
            SegmentKind::EndOfSession => return,
            SegmentKind::Heartbeat => self.counts.heartbeats += 1,
            SegmentKind::Data => self.counts.messages += u64::from(segment.count),
        }
        if self.started && claim.first == self.expected {
            self.expected = claim.end;
            self.expected_offset = claim.offset_end;
        } else {
            self.out_of_order(segment, claim);
        }
    }

    /// Counts a data packet or a heartbeat if it is the next one.
    #[inline(always)]
    pub(super) fn take_next(&mut self, claim: &PacketRange) -> bool {
        let next = self.started && claim.first == self.expected;
        if next {
            self.counts.segments += 1;
            self.counts.heartbeats += u64::from(claim.end == claim.first);
            self.counts.messages += claim.end - claim.first;
            (self.expected, self.expected_offset) = (claim.end, claim.offset_end);
        }
        next
    }

    /// Counts segments that came in order.
    pub(super) fn advance(&mut self, lane: &Lane, run: &SteadyRun) {
        self.counts.segments += lane.segments;
        self.counts.heartbeats += lane.heartbeats;
        self.counts.messages += lane.messages;
        (self.expected, self.expected_offset) = (run.end, run.end_offset);
    }

    /// The first sequence expected: the base.
    pub fn base(&self) -> u64 {
        self.base
    }

    /// The next sequence expected.
    pub fn expected(&self) -> u64 {
        self.expected
    }

    /// Whether anything set the base yet.
    pub fn started(&self) -> bool {
        self.started
    }

    /// The counts.
    pub fn counts(&self) -> &GapCounts {
        &self.counts
    }

    /// The lost ranges between base and expected.
    pub fn gaps(&self) -> &Intervals {
        &self.gaps
    }

    /// The number of lost ranges, with those that were dropped from the list.
    pub fn gap_count(&self) -> u64 {
        self.gaps.len() as u64 + self.gaps_unlisted
    }

    #[cold]
    fn out_of_order(&mut self, segment: &Segment<'_>, claim: &PacketRange) {
        let offset = claim.offset.unwrap_or(0);
        if !self.started {
            self.started = true;
            (self.base, self.base_offset) = (claim.first, offset);
            (self.expected, self.expected_offset) = (claim.end, claim.offset_end);
        } else if claim.first > self.expected {
            self.lose(Intervals::push_above, self.expected, claim.first - 1);
            self.counts.bytes_lost += offset.saturating_sub(self.expected_offset);
            (self.expected, self.expected_offset) = (claim.end, claim.offset_end);
        } else {
            self.went_back(segment, claim);
            if claim.end > self.expected {
                (self.expected, self.expected_offset) = (claim.end, claim.offset_end);
            }
        }
    }

    /// A segment that begins below what is expected: fills gaps, extends the base down, repeats.
    fn went_back(&mut self, segment: &Segment<'_>, claim: &PacketRange) {
        if segment.kind != SegmentKind::Data {
            return;
        }
        let to = claim.end.min(self.expected);
        let (mut at, mut came_late) = (claim.first, false);
        if at < self.base && !self.base_fixed {
            came_late = true;
            at = self.lower_base(claim);
        }
        while at < to {
            let (known, until) = self.gaps.known(at, to);
            if known == Known::Inside {
                came_late = true;
                self.gaps.remove(at, until);
                self.counts.bytes_lost = self.counts.bytes_lost.saturating_sub(span_bytes(segment, claim, at, until));
            } else {
                self.counts.duplicates += until - at;
            }
            at = until;
        }
        self.counts.reordered += u64::from(came_late);
    }

    /// Adds a gap above or below all others. If the list is full, the oldest gap is dropped and counted.
    fn lose(&mut self, push: fn(&mut Intervals, u64, u64), first: u64, last: u64) {
        let ends = |gaps: &Intervals| (gaps.iter().next().map(|range| range.first), gaps.len());
        let (oldest, count) = ends(&self.gaps);
        push(&mut self.gaps, first, last);
        let (now_oldest, now_count) = ends(&self.gaps);
        // A list of the same length has joined the new gap to its neighbour, or given one up.
        let joined = if first >= self.expected { now_oldest == oldest } else { now_oldest != oldest };
        self.gaps_unlisted += u64::from(now_count == count && !joined);
    }

    /// The base moves down to a segment that came after a later one. Returns where its old ground begins.
    fn lower_base(&mut self, claim: &PacketRange) -> u64 {
        if claim.end < self.base {
            self.lose(Intervals::push_below, claim.end, self.base - 1);
            self.counts.bytes_lost += self.base_offset.saturating_sub(claim.offset_end);
        }
        let old = std::mem::replace(&mut self.base, claim.first);
        self.base_offset = claim.offset.unwrap_or(0);
        old.min(claim.end)
    }
}

/// Payload bytes of the messages [from, to) of a segment, their lengths included; 0 without offsets.
fn span_bytes(segment: &Segment<'_>, claim: &PacketRange, from: u64, to: u64) -> u64 {
    let Some(offset) = claim.offset else { return 0 };
    if to - from == u64::from(segment.count) {
        return claim.offset_end - offset;
    }
    messages_from(segment, from).take((to - from) as usize).map(|body| body.len() as u64 + 2).sum()
}

/// Bounds of a [`GapScanner`].
#[derive(Clone, Copy, Debug)]
pub struct GapSettings {
    /// When a packet needs a confirmation.
    pub doubt: JumpLimits,
    /// Most ranges remembered per stream.
    pub gaps_max: usize,
    /// Most streams (runs of all sessions); segments beyond are counted in [`GapScanner::rejected_limit`].
    pub streams_max: usize,
}

impl Default for GapSettings {
    fn default() -> Self {
        GapSettings { doubt: JumpLimits::default(), gaps_max: RANGES_MAX, streams_max: STREAMS_MAX_FILES }
    }
}

/// Gap detection over one input (one side): feed it every segment in order, then [`GapScanner::finish`].
#[derive(Clone, Debug)]
pub struct GapScanner {
    settings: GapSettings,
    sessions: Vec<Session>,
    /// Of each session.
    lanes: Vec<Lane>,
    index: SessionIndex,
    detectors: Vec<Scanned>,
    believed: Vec<UnconfirmedPacket>,
    /// Segments so far.
    arrivals: u64,
    rejected_wild: u64,
    rejected_overflow: u64,
    rejected_limit: u64,
}

#[derive(Clone, Debug)]
struct Scanned {
    detector: GapDetector,
    unconfirmed: u64,
    /// Number of the last arrival.
    last_arrival: u64,
}

/// One stream as `feed gaps` reports it.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct StreamGaps {
    /// The protocol's name.
    pub protocol: &'static str,
    /// IEX-TP's message protocol id, 0 elsewhere.
    pub protocol_id: u16,
    /// IEX-TP's channel, 0 elsewhere.
    pub channel: u32,
    /// The session id as text.
    pub session: String,
    /// The stream's name without its run: protocol, and what tells it apart.
    #[serde(skip)]
    pub name: String,
    /// The run's rank by opening send time, from 0.
    pub run: usize,
    /// Segments, heartbeats included.
    pub segments: u64,
    /// Heartbeats.
    pub heartbeats: u64,
    /// Messages carried, duplicates included.
    pub messages: u64,
    /// First sequence of the stream's first segment.
    pub first_sequence: u64,
    /// Sequence of the last message; with heartbeats only, what they expect next.
    pub last_sequence: u64,
    /// Lost ranges, at most [`GapSettings::gaps_max`] (the youngest; then `truncated`).
    pub gaps: Vec<Range>,
    /// How many lost ranges there are. In JSON only when `gaps` does not hold them all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap_count: Option<u64>,
    /// Messages lost, exact. In JSON only when `gaps` does not hold them all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
    /// Whether older ranges are left out of `gaps`. In JSON only when it is so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Messages that had come before.
    pub duplicates: u64,
    /// Segments that came after a later one.
    pub reordered: u64,
    /// Packets that nothing confirmed before the end of the input. Each is accepted, with the gap before it, and counted
    /// here.
    pub unconfirmed: u64,
    /// Payload bytes missing by stream offset.
    pub bytes_lost: u64,
}

impl StreamGaps {
    /// How many lost ranges there are.
    pub fn gap_count(&self) -> u64 {
        self.gap_count.unwrap_or(self.gaps.len() as u64)
    }

    /// Messages lost, exact.
    pub fn lost(&self) -> u64 {
        self.lost.unwrap_or_else(|| super::intervals::count(&self.gaps))
    }
}

impl GapScanner {
    /// An empty scanner.
    pub fn new(settings: GapSettings) -> GapScanner {
        GapScanner {
            settings,
            sessions: Vec::new(),
            lanes: Vec::new(),
            index: SessionIndex::default(),
            detectors: Vec::new(),
            believed: Vec::new(),
            arrivals: 0,
            rejected_wild: 0,
            rejected_overflow: 0,
            rejected_limit: 0,
        }
    }

    /// Packets rejected because 16 later unconfirmed ones displaced them.
    pub fn rejected_wild(&self) -> u64 {
        self.rejected_wild
    }

    /// Segments whose end does not fit an i64.
    pub fn rejected_overflow(&self) -> u64 {
        self.rejected_overflow
    }

    /// Segments beyond the streams limit.
    pub fn rejected_limit(&self) -> u64 {
        self.rejected_limit
    }

    /// Counts one segment.
    #[inline(always)]
    pub fn on_segment(&mut self, segment: &Segment<'_>, capture_ns: i64) {
        self.arrivals += 1;
        let skew_max_ns = self.settings.doubt.send_skew_max_ns.unwrap_or(i64::MAX);
        let at = self.index.find(&segment.session);
        if at.is_some_and(|at| self.lanes[at].take(segment, capture_ns, skew_max_ns, self.arrivals)) {
            return;
        }
        self.on_other(segment, capture_ns);
    }

    /// A segment that is not simply the next one of its session.
    #[inline(never)]
    fn on_other(&mut self, segment: &Segment<'_>, capture_ns: i64) {
        let Some(claim) = PacketRange::of(segment, capture_ns) else {
            self.rejected_overflow += 1;
            return;
        };
        let Some(at) = self.session(&segment.session) else {
            self.rejected_limit += 1;
            return;
        };
        self.close_lane(at);
        self.judge(at, segment, &claim);
        self.open_lane(at, segment, &claim);
    }

    /// Writes to runs and detectors what came in order.
    pub(super) fn close_lanes(&mut self) {
        (0..self.lanes.len()).for_each(|at| self.close_lane(at));
    }

    fn close_lane(&mut self, at: usize) {
        let lane = std::mem::take(&mut self.lanes[at]);
        let Some(run) = lane.run.filter(|_| lane.segments > 0) else { return };
        let runs = &mut self.sessions[at].runs;
        runs.advance(Side::A, &run);
        let scanned = &mut self.detectors[runs.as_slice()[run.rank].handle as usize];
        scanned.detector.advance(&lane, &run);
        scanned.last_arrival = lane.last_arrival;
    }

    /// The next segment in order needs no judgement if this one was in order and nothing is in doubt.
    fn open_lane(&mut self, at: usize, segment: &Segment<'_>, claim: &PacketRange) {
        let session = &self.sessions[at];
        if segment.kind == SegmentKind::EndOfSession || !session.suspects().is_empty() {
            return;
        }
        let Some(run) = session.runs.steady(Side::A, claim) else { return };
        let detector = &self.detectors[session.runs.as_slice()[run.rank].handle as usize].detector;
        if detector.started && (detector.expected, detector.expected_offset) == (run.end, run.end_offset) {
            self.lanes[at] = Lane::open(run);
        }
    }

    fn judge(&mut self, at: usize, segment: &Segment<'_>, claim: &PacketRange) {
        let session = &mut self.sessions[at];
        if segment.kind == SegmentKind::EndOfSession {
            if let Some(run) = session.runs.as_slice().last() {
                self.detectors[run.handle as usize].detector.observe(segment, claim);
            }
            return;
        }
        match session.judge(Side::A, claim, &self.settings.doubt) {
            RunDecision::Believe(place) => self.book(at, place, segment, claim, 0),
            RunDecision::Doubt => self.doubt(at, segment, claim),
            RunDecision::Confirm => {
                let mut believed = std::mem::take(&mut self.believed);
                self.sessions[at].believe(Side::A, claim, &mut believed);
                let split = believed.partition_point(|suspect| suspect.claim.first <= claim.first);
                believed[..split].iter().for_each(|suspect| self.again(at, suspect));
                let place = self.sessions[at].runs.place(claim);
                self.book(at, place, segment, claim, 0);
                believed[split..].iter().for_each(|suspect| self.again(at, suspect));
                self.sessions[at].cleared(place.rank(), &self.settings.doubt, &mut believed);
                believed.iter().for_each(|suspect| self.again(at, suspect));
                self.believed = believed;
            }
        }
    }

    /// The end of the input: segments that nothing continued count as `unconfirmed`. They are no loss, unless the session ends
    /// with them: then the cause is unknown, and the gap before them is reported.
    pub fn finish(&mut self) {
        self.close_lanes();
        for at in 0..self.sessions.len() {
            let mut left = std::mem::take(&mut self.believed);
            self.sessions[at].drain(&mut left);
            for suspect in &left {
                let segment = bare(self.sessions[at].key, suspect);
                let runs = &self.sessions[at].runs;
                let place = runs.place(&suspect.claim);
                let went_on = runs.as_slice().iter().map(|run| self.detectors[run.handle as usize].last_arrival).max();
                if went_on.is_some_and(|last| last > arrival_of(suspect)) {
                    let near = place.rank().min(runs.as_slice().len() - 1);
                    self.detectors[runs.as_slice()[near].handle as usize].unconfirmed += 1;
                } else {
                    self.book(at, place, &segment, &suspect.claim, 1);
                }
            }
            self.believed = left;
        }
    }

    /// Every stream, in order of first appearance of its session, then by run.
    pub fn streams(&self) -> Vec<StreamGaps> {
        if self.lanes.iter().any(|lane| lane.segments > 0) {
            let mut settled = self.clone();
            settled.close_lanes();
            return settled.streams();
        }
        let runs = self.sessions.iter().flat_map(|session| {
            let ranked = session.runs.as_slice().iter().enumerate();
            ranked.map(|(rank, run)| (session.key, rank, &self.detectors[run.handle as usize]))
        });
        runs.map(|(key, rank, scanned)| stream_gaps(&key, rank, scanned)).collect()
    }

    fn session(&mut self, key: &SessionKey) -> Option<usize> {
        let known = self.index.find(key);
        if known.is_some() || self.sessions.len() >= self.settings.streams_max {
            return known;
        }
        self.sessions.push(Session::new(*key, 1, 1));
        self.lanes.push(Lane::default());
        Some(self.index.add(key))
    }

    /// Judges an unconfirmed packet again when its turn comes.
    fn again(&mut self, at: usize, suspect: &UnconfirmedPacket) {
        let session = &self.sessions[at];
        let segment = bare(session.key, suspect);
        let place = session.runs.place(&suspect.claim);
        if suspect.believed || !session.runs.doubted(place, &suspect.claim, &self.settings.doubt) {
            self.book(at, place, &segment, &suspect.claim, 0);
        } else {
            self.doubt(at, &segment, &suspect.claim);
        }
    }

    fn doubt(&mut self, at: usize, segment: &Segment<'_>, claim: &PacketRange) {
        let suspect = UnconfirmedPacket {
            claim: *claim,
            side: Side::A,
            count: segment.count,
            kind: segment.kind,
            framing: segment.framing,
            copy: self.arrivals as u32,
            stream: (self.arrivals >> 32) as u32,
            believed: false,
        };
        self.rejected_wild += u64::from(self.sessions[at].keep(suspect).is_some());
    }

    fn book(&mut self, at: usize, place: RunMatch, segment: &Segment<'_>, claim: &PacketRange, unconfirmed: u64) {
        let runs = &mut self.sessions[at].runs;
        if let RunMatch::Open(rank) = place {
            if self.detectors.len() >= self.settings.streams_max {
                self.rejected_limit += 1;
                return;
            }
            // Before the oldest run lies the past, of which we know no beginning; any other run began by a restart.
            let base = (rank > 0 && !claim.reset).then(|| segment.session.protocol.first_number());
            runs.open(rank, claim, self.detectors.len() as u32);
            let detector = GapDetector::growing(self.settings.gaps_max, base);
            self.detectors.push(Scanned { detector, unconfirmed: 0, last_arrival: 0 });
        } else {
            runs.accept(place, claim);
        }
        let scanned = &mut self.detectors[runs.as_slice()[place.rank()].handle as usize];
        scanned.detector.observe(segment, claim);
        scanned.unconfirmed += unconfirmed;
        if unconfirmed == 0 {
            scanned.last_arrival = self.arrivals;
        }
    }
}

/// The number of an unconfirmed packet's arrival, in the field for its copy: a scanner keeps no copy.
fn arrival_of(suspect: &UnconfirmedPacket) -> u64 {
    u64::from(suspect.stream) << 32 | u64::from(suspect.copy)
}

/// An unconfirmed packet as a segment without its bytes: gap detection needs only its numbers.
fn bare(session: SessionKey, suspect: &UnconfirmedPacket) -> Segment<'static> {
    let claim = &suspect.claim;
    Segment {
        session,
        kind: suspect.kind,
        first: claim.first,
        count: suspect.count,
        offset: claim.offset,
        send_ns: claim.send_ns,
        reset: claim.reset,
        framing: suspect.framing,
        block: &[],
    }
}

fn stream_gaps(key: &SessionKey, run: usize, scanned: &Scanned) -> StreamGaps {
    let (detector, counts) = (&scanned.detector, scanned.detector.counts());
    let last = if counts.messages > 0 { detector.expected().saturating_sub(1) } else { detector.expected() };
    StreamGaps {
        protocol: key.protocol.name(),
        protocol_id: key.message_protocol(),
        channel: key.channel,
        session: key.session_text(),
        // In a capture the place of a group says nothing: reports name the group itself.
        name: key.in_group(0).to_string(),
        run,
        segments: counts.segments,
        heartbeats: counts.heartbeats,
        messages: counts.messages,
        first_sequence: detector.base(),
        last_sequence: last,
        gaps: detector.gaps().iter().collect(),
        gap_count: detector.gaps().truncated().then(|| detector.gap_count()),
        lost: detector.gaps().truncated().then(|| detector.gaps().total()),
        truncated: detector.gaps().truncated(),
        duplicates: counts.duplicates,
        reordered: counts.reordered,
        unconfirmed: scanned.unconfirmed,
        bytes_lost: counts.bytes_lost,
    }
}

/// The bodies of a segment from sequence `from` on, which lies in it.
pub(super) fn messages_from<'a>(segment: &Segment<'a>, from: u64) -> Messages<'a> {
    segment.part(from, segment.first + u64::from(segment.count)).1
}
