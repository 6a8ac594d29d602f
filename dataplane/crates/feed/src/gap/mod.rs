//! Gap detection: the lost, repeated and reordered messages of one side, for each stream.
//!
//! [`GapDetector`] is one (side, stream); the arbiter holds one for each. [`GapScanner`] is a complete input: sessions,
//! runs, unconfirmed packets and a detector for each run, as `feed gaps` prints them.

mod detector;
pub mod edges;
mod first_messages;

use core::net::SocketAddr;

use sluice_base::units::Side;
use sluice_base::wire::framing::marks::Point;
use sluice_base::wire::framing::segment::{Messages, Segment, SegmentKind, SessionKey};

pub use self::detector::{GapCounts, GapDetector};
use self::edges::{Edges, Trace};
use self::first_messages::FirstMessages;
use super::intervals::{RANGES_MAX, Range};
use super::lane::Lane;
use super::session_runs::{
    JumpLimits, PacketRange, RunDecision, RunList, RunMatch, Session, SessionIndex, UnconfirmedPacket, note_heartbeat,
};

/// Streams of files that are read at once: several days of every channel.
pub const STREAMS_MAX_FILES: usize = 4096;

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
    first_messages: Vec<FirstMessages>,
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
    /// Heartbeats with the number of the last message.
    heartbeats_behind: u64,
    unconfirmed: u64,
    /// Number of the last arrival.
    last_arrival: u64,
    edges: Edges,
    trace: Trace,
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
    /// The path of this copy, where the name alone is not enough. A scanner sees no paths, so its caller adds this and `groups`.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
    /// The destinations of its packets.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<SocketAddr>,
    /// The capture time of its first packet, if it is known.
    pub first_capture_ns: Option<i64>,
    /// The capture time of its last packet, if it is known.
    pub last_capture_ns: Option<i64>,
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
            first_messages: Vec::new(),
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
        let at = self.index.find(&segment.session);
        if at.is_some_and(|at| self.lanes[at].take(segment, capture_ns, self.arrivals)) {
            return;
        }
        // The copy lets the segment stay in registers on the short path.
        self.on_other(&{ *segment }, capture_ns);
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
        scanned.edges.note(scanned.detector.expected(), run.end, lane.capture_ns);
        let [(_, message_ns), last_heartbeat] = lane.newest;
        if lane.messages > 0 {
            scanned.trace.messages.note(scanned.detector.expected(), run.end, message_ns);
        }
        if lane.heartbeats > 0 {
            for (next, at_ns) in [lane.first_heartbeat, last_heartbeat] {
                scanned.trace.marks.note_heartbeat(Point { next, at_ns });
            }
        }
        scanned.detector.advance(&lane, &run);
        scanned.last_arrival = lane.last_arrival;
    }

    /// The next segment in order needs no judgement if this one was in order and nothing is in doubt.
    fn open_lane(&mut self, at: usize, segment: &Segment<'_>, claim: &PacketRange) {
        let session = &self.sessions[at];
        if segment.kind == SegmentKind::EndOfSession || !session.suspects().is_empty() || FirstMessages::has(claim.end)
        {
            return;
        }
        let Some(run) = session.runs.steady(Side::A, claim) else { return };
        let scanned = &self.detectors[session.runs.as_slice()[run.rank].handle as usize];
        // A lane does not keep the time of its first message.
        if scanned.detector.expects(run.end, run.end_offset) && scanned.trace.messages.ends_before(run.end) {
            self.lanes[at] = Lane::open(run, session.runs.ahead_max_ns(&self.settings.doubt));
        }
    }

    fn judge(&mut self, at: usize, segment: &Segment<'_>, claim: &PacketRange) {
        if let Some(repeat) = self.sessions[at].take_overtaken(Side::A, claim) {
            self.again(at, &repeat);
        }
        let session = &mut self.sessions[at];
        let position = session.runs.position(Side::A);
        if segment.kind == SegmentKind::EndOfSession && position.is_none_or(|(_, end)| claim.first <= end) {
            if let Some(run) = session.runs.as_slice().last() {
                self.detectors[run.handle as usize].detector.observe(segment, claim);
            }
            return;
        }
        let is_old =
            position.is_some_and(|(rank, end)| claim.first < end && session.runs.place(claim) == RunMatch::In(rank));
        if let Some((rank, end)) = position.filter(|_| is_old && claim.send_ns.is_none())
            && self.detectors[session.runs.as_slice()[rank].handle as usize].detector.has(claim.first)
        {
            self.first_messages[at].note_old(segment, end);
        }
        let decision = match self.first_messages[at].note(segment).filter(|_| is_old) {
            Some(contents) => session.judge_repeat(Side::A, claim, contents, &self.settings.doubt),
            None => session.judge(Side::A, claim, &self.settings.doubt),
        };
        match decision {
            RunDecision::Believe(place) => {
                self.book(at, place, segment, claim, 0);
                if position.is_some_and(|(_, end)| claim.end > end) {
                    self.book_copies(at);
                }
            }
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

    /// Counts the copies that waited, because they might have begun a new run.
    fn book_copies(&mut self, at: usize) {
        let doubt = self.settings.doubt;
        while let Some(copy) = self.sessions[at].take_suspect(|runs, suspect| is_plausible(runs, suspect, &doubt)) {
            self.again(at, &copy);
        }
    }

    /// The end of the input: segments that nothing continued count as `unconfirmed`. They are no loss, unless the session ends
    /// with them: then the cause is unknown, and the gap before them is reported.
    pub fn finish(&mut self) {
        self.close_lanes();
        for at in 0..self.sessions.len() {
            self.book_copies(at);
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

    /// The edges of each of [`GapScanner::streams`], after [`GapScanner::finish`].
    #[doc(hidden)]
    pub fn edges(&self) -> Vec<&Edges> {
        let runs = self.sessions.iter().flat_map(|session| session.runs.as_slice());
        runs.map(|run| &self.detectors[run.handle as usize].edges).collect()
    }

    /// As [`GapScanner::edges`], for the verdict.
    #[doc(hidden)]
    pub fn traces(&self) -> Vec<&Trace> {
        let runs = self.sessions.iter().flat_map(|session| session.runs.as_slice());
        runs.map(|run| &self.detectors[run.handle as usize].trace).collect()
    }

    /// The most packets in a row that count as duplicates without a comparison. They may be another run.
    #[doc(hidden)]
    pub fn uncompared(&self) -> u64 {
        self.first_messages.iter().map(|messages| messages.uncompared).max().unwrap_or(0)
    }

    fn session(&mut self, key: &SessionKey) -> Option<usize> {
        let known = self.index.find(key);
        if known.is_some() || self.sessions.len() >= self.settings.streams_max {
            return known;
        }
        self.sessions.push(Session::new(*key, 1, 1));
        self.lanes.push(Lane::default());
        self.first_messages.push(FirstMessages::default());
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
        match self.sessions[at].keep(suspect) {
            Some(oldest) if is_plausible(&self.sessions[at].runs, &oldest, &self.settings.doubt) => {
                self.again(at, &oldest)
            }
            Some(oldest) => {
                let session = &mut self.sessions[at];
                let released = session.release_repeats(Side::A, &oldest.claim, RunMatch::In(0));
                let repeats = std::iter::from_fn(|| released.and_then(|_| session.next_repeat(Side::A)));
                self.rejected_wild += 1 + repeats.count() as u64;
            }
            None => {}
        }
    }

    fn book(&mut self, at: usize, mut place: RunMatch, segment: &Segment<'_>, claim: &PacketRange, unconfirmed: u64) {
        if self.sessions[at].release_repeats(Side::A, claim, place).is_some() {
            while let Some(repeat) = self.sessions[at].next_repeat(Side::A) {
                let id = self.sessions[at].runs.next_id();
                self.book(at, place, &bare(segment.session, &repeat), &repeat.claim, 0);
                place = self.sessions[at].runs.place_after(place, id);
            }
        }
        let runs = &mut self.sessions[at].runs;
        if let RunMatch::Open(rank) = place {
            if self.detectors.len() >= self.settings.streams_max {
                self.rejected_limit += 1;
                return;
            }
            let base = runs.base(Side::A, rank, claim, segment.session.protocol.first_number());
            if let Some((old, end)) = runs.cut_by_rollover(Side::A, claim) {
                self.detectors[runs.as_slice()[old].handle as usize].detector.end_at(end);
            }
            runs.open(rank, claim, self.detectors.len() as u32);
            let detector = GapDetector::new(self.settings.gaps_max, base);
            self.detectors.push(Scanned {
                detector,
                unconfirmed: 0,
                heartbeats_behind: 0,
                last_arrival: 0,
                edges: Edges::default(),
                trace: Trace::default(),
            });
        } else {
            runs.accept(place, claim);
        }
        runs.note_clock(claim, &self.settings.doubt);
        let scanned = &mut self.detectors[runs.as_slice()[place.rank()].handle as usize];
        let (expected, duplicates) = (scanned.detector.expected(), scanned.detector.counts().duplicates);
        scanned.detector.observe(segment, claim);
        let is_heartbeat = segment.kind == SegmentKind::Heartbeat;
        scanned.heartbeats_behind += u64::from(is_heartbeat && expected.checked_sub(1) == Some(claim.first));
        if claim.first >= expected || scanned.detector.counts().duplicates - duplicates < u64::from(segment.count) {
            scanned.edges.note(claim.first, claim.end, claim.capture_ns);
            let heartbeat = (segment.count == 0).then_some(Point { next: claim.first, at_ns: claim.capture_ns });
            if claim.first > expected {
                scanned.trace.marks.note_jump(expected, heartbeat);
            }
            match heartbeat {
                Some(point) => note_heartbeat(&mut scanned.trace.marks, point),
                None => scanned.trace.messages.note(claim.first, claim.end, claim.capture_ns),
            }
        }
        scanned.unconfirmed += unconfirmed;
        if unconfirmed == 0 {
            scanned.last_arrival = self.arrivals;
        }
    }

    /// Whether the heartbeats of a run have the number of the last message, and not of the next one.
    #[doc(hidden)]
    pub fn has_heartbeats_behind(&self) -> bool {
        // A single one can have been overtaken. Those before the first message, or after a loss, seem right.
        self.detectors.iter().filter(|run| run.heartbeats_behind > 1).any(|run| {
            let is_opening = |point: Point| point.next <= run.detector.base();
            run.trace.marks.last_heartbeat.is_none_or(is_opening)
                || 2 * run.heartbeats_behind > run.detector.counts().heartbeats
        })
    }
}

/// Whether a packet that waits needs no confirmation now.
pub(super) fn is_plausible(runs: &RunList, suspect: &UnconfirmedPacket, doubt: &JumpLimits) -> bool {
    !runs.doubted(runs.place_on(suspect.side, &suspect.claim), &suspect.claim, doubt)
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
    let (first_capture_ns, last_capture_ns) = scanned.edges.times().map(<(i64, i64)>::from).unzip();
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
        copy: None,
        groups: Vec::new(),
        first_capture_ns,
        last_capture_ns,
    }
}

/// The bodies of a segment from sequence `from` on, which lies in it.
pub(super) fn messages_from<'a>(segment: &Segment<'a>, from: u64) -> Messages<'a> {
    segment.part(from, segment.first + u64::from(segment.count)).1
}
