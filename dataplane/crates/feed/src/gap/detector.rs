//! The lost, repeated and reordered messages of one side in one stream.

use sluice_base::wire::framing::segment::{Segment, SegmentKind};

use super::messages_from;
use crate::intervals::{Intervals, Known};
use crate::lane::Lane;
use crate::session_runs::{PacketRange, SteadyRun, Stretch};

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

    /// Notes that the numbering went up to `end`, although no packet shows it.
    pub(super) fn end_at(&mut self, end: u64) {
        if self.started && end > self.expected {
            self.lose(Intervals::push_above, self.expected, end - 1);
            self.expected = end;
        }
    }

    /// Counts a segment; `claim` is its range.
    #[inline]
    pub fn observe(&mut self, segment: &Segment<'_>, claim: &PacketRange) {
        self.counts.segments += 1;
        match segment.kind {
            // Its number is the next one, as in a heartbeat (MoldUDP64 1.00, "End of Session").
            SegmentKind::EndOfSession if self.started && claim.first > self.expected => {}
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

    /// Whether this sequence is the next one.
    pub(crate) fn is_at(&self, sequence: u64) -> bool {
        self.started && sequence == self.expected
    }

    /// Counts a data packet or a heartbeat that is the next one.
    #[inline(always)]
    pub(crate) fn take_next(&mut self, claim: &PacketRange) {
        self.counts.segments += 1;
        self.counts.heartbeats += u64::from(claim.end == claim.first);
        self.counts.messages += claim.end - claim.first;
        (self.expected, self.expected_offset) = (claim.end, claim.offset_end);
    }

    /// Counts the messages between the expected one and a later packet as lost. That packet is then the next one.
    pub(crate) fn skip_to(&mut self, claim: &PacketRange) {
        let offset = claim.offset.unwrap_or(0);
        self.lose(Intervals::push_above, self.expected, claim.first - 1);
        self.counts.bytes_lost += offset.saturating_sub(self.expected_offset);
        self.expected = claim.first;
        self.expected_offset = offset;
    }

    /// Counts the packets of an arbiter's lane.
    pub(crate) fn take_stretch(&mut self, stretch: &Stretch) {
        self.counts.segments += stretch.packets;
        self.counts.heartbeats += stretch.heartbeats;
        self.counts.messages += stretch.end - stretch.first;
        (self.expected, self.expected_offset) = (stretch.end, stretch.end_offset);
    }

    /// Counts segments that came in order.
    pub(crate) fn advance(&mut self, lane: &Lane, run: &SteadyRun) {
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

    /// Whether the next packet is expected at this sequence and offset.
    pub(super) fn expects(&self, end: u64, offset: u64) -> bool {
        self.started && (self.expected, self.expected_offset) == (end, offset)
    }

    /// Whether the side has delivered this message.
    pub(crate) fn has(&self, sequence: u64) -> bool {
        (self.base..self.expected).contains(&sequence) && self.gaps.known(sequence, sequence + 1).0 == Known::Outside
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
            self.skip_to(claim);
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
