//! Reports of an arbiter, and the check of its message balance. Not for the hot path.

use core::net::SocketAddr;

use sluice_base::measure::histogram::Summary;
use sluice_base::units::{SIDES_MAX, Side};
use sluice_base::wire::framing::segment::{Segment, SessionKey};

use super::delays::{Delays, LATE_NS, Total};
use super::stream::StreamCounts;
use super::{Arbiter, Stream};
use crate::bursts::Peak;
use crate::gap::GapCounts;
use crate::intervals::{self, Range};

/// The name of the entry of a report that has the sums of the ended streams which it does not list.
pub const SUM_OF_ENDED: &str = "ended";

/// Messages of segments that belong to no stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Unattributed {
    /// Segments, heartbeats included.
    pub segments: u64,
    /// Sum of their message counts.
    pub offered: u64,
    /// Messages whose sequence or offset does not fit an i64, of unknown sessions.
    pub rejected_overflow: u64,
    /// Messages beyond the limits of streams or runs.
    pub rejected_limit: u64,
    /// End-of-session segments, which carry no messages.
    pub ends_of_session: u64,
}

impl Unattributed {
    pub(super) fn limit(&mut self, segment: &Segment<'_>) {
        self.segments += 1;
        self.offered += u64::from(segment.count);
        self.rejected_limit += u64::from(segment.count);
    }
}

/// A stream whose counters do not match. Both differences are always 0 in a correct arbiter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Residue {
    /// Index of the stream.
    pub stream: u32,
    /// Σ counts − (unique + duplicate + late_fill + late + rejected + held + pending).
    pub offered: i128,
    /// (frontier − base) − (unique + late_fill + gap + held + missing).
    pub frontier: i128,
}

/// Everything about one side of one stream.
#[derive(Clone, Debug, serde::Serialize)]
pub struct SideReport {
    /// The side's letter.
    pub side: char,
    /// Its own gap detection.
    #[serde(flatten)]
    pub counts: GapCounts,
    /// Ranges in [base, frontier) that the side never delivered, before its first and after its last segment included.
    pub gaps: Vec<Range>,
    /// Messages in those ranges, exact.
    pub lost: u64,
    /// Of those, the messages that another side supplied.
    pub recovered: u64,
    /// Messages of which this side's copy was the first.
    pub wins: u64,
    /// Capture time − send time per segment; may be negative.
    pub capture_minus_send: Summary,
    /// Its non-empty buckets: (edge nearest zero in ns, segments).
    pub capture_minus_send_buckets: Vec<(i64, u64)>,
}

/// Everything about one stream.
#[derive(Clone, Debug, serde::Serialize)]
pub struct StreamReport {
    /// The session.
    #[serde(skip)]
    pub key: SessionKey,
    /// `SessionKey` as text and the creation id of the run: the stream's name in store and ring.
    pub stream: String,
    /// Rank of the run by opening send time, from 0.
    pub run: usize,
    /// Whether the run is over.
    pub closed: bool,
    /// The terms.
    #[serde(flatten)]
    pub counts: StreamCounts,
    /// Messages in [next, frontier), neither held nor declared lost.
    pub missing: u64,
    /// Residual gaps: lost on every side. At most 65,536, the youngest; then `truncated`.
    pub gaps: Vec<Range>,
    /// Whether older ranges are left out of `gaps`.
    pub truncated: bool,
    /// The sides, A first.
    pub sides: Vec<SideReport>,
    /// Capture time of B − that of A of the same segment; positive when A was first.
    pub lead_a_over_b: Summary,
    /// The lead's non-empty buckets: (edge nearest zero in ns, segments).
    pub lead_buckets: Vec<(i64, u64)>,
    /// Send time − message time of the first message of each new segment; may be negative.
    pub send_minus_message: Summary,
    /// All 0 in the sum of the ended streams.
    #[doc(hidden)]
    #[serde(skip)]
    pub delays: Delays,
}

/// Everything about an arbiter.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct ArbiterReport {
    /// The streams, by session and run. The first one may be `ended`: the sums of streams that have lost their slot.
    pub streams: Vec<StreamReport>,
    /// Packets without a stream.
    pub unattributed: Unattributed,
    /// The busiest moments of each side, A first, where its packets were counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bursts: Vec<SideBursts>,
    /// As `bursts`, for the day of the daily report. The arbiter's worker adds this and the next two.
    #[doc(hidden)]
    #[serde(skip)]
    pub day_bursts: Vec<SideBursts>,
    /// The session and the groups of each stream.
    #[doc(hidden)]
    #[serde(skip)]
    pub groups: Vec<(SessionKey, StreamGroups)>,
    /// The time of each session's last packet.
    #[doc(hidden)]
    #[serde(skip)]
    pub heard_ns: Vec<(SessionKey, i64)>,
}

/// By side, the group on which a stream arrived when it began.
pub type StreamGroups = [Option<SocketAddr>; SIDES_MAX];

/// The busiest moments of one side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
pub struct SideBursts {
    /// The side's letter.
    pub side: char,
    /// One for each window.
    pub peaks: [Peak; 2],
}

/// The report of a stream, before the work that grows with its gaps. Each side lists only the gaps that its detector has seen.
pub(super) struct StreamDraft {
    report: StreamReport,
    /// For each side, its [span](Stream::side_span).
    spans: [[u64; 3]; SIDES_MAX],
    /// The last side answers requests.
    recovers: bool,
}

impl StreamDraft {
    pub fn finish(self) -> StreamReport {
        let mut report = self.report;
        let StreamCounts { next, frontier, gap, .. } = report.counts;
        let range = |first: u64, end: u64| (first < end).then(|| Range { first, last: end - 1 });
        // No side has sent these messages yet, and they are not declared lost.
        let open = if next < frontier { report.missing } else { 0 };
        let in_forgotten_gaps = gap - intervals::count(&report.gaps);
        for (side, [base, begin, end]) in report.sides.iter_mut().zip(self.spans) {
            let own = intervals::clip(&side.gaps, base, frontier);
            side.gaps = intervals::joined(range(base, begin).into_iter().chain(own).chain(range(end, frontier)));
            let lost_on_all_sides = intervals::count(&intervals::intersection(&side.gaps, &report.gaps));
            side.recovered = side.lost.saturating_sub(lost_on_all_sides + in_forgotten_gaps + open);
        }
        // The side that answers requests has no stream of its own in which it could lose something.
        if let Some(side) = report.sides.last_mut().filter(|_| self.recovers) {
            side.lost = 0;
            side.recovered = 0;
            side.gaps.clear();
        }
        report
    }
}

impl Arbiter {
    /// The full report. Allocates and takes time in proportion to the gaps: not for the hot path.
    pub fn report(&self) -> ArbiterReport {
        let runs = self.sessions.iter().flat_map(|live| (live.first_rank()..).zip(live.session.runs.as_slice()));
        let former = self.stream_slots.sum.iter().chain(&self.stream_slots.reports).cloned();
        let streams = former.chain(runs.map(|(rank, run)| self.stream_report(run.handle, rank))).collect();
        ArbiterReport { streams, unattributed: self.unattributed, ..ArbiterReport::default() }
    }

    /// The leads of each channel, if [reports are kept](Arbiter::keep_reports).
    #[doc(hidden)]
    pub fn leads(&self) -> super::Leads {
        let mut leads = self.stream_slots.leads.clone();
        for live in &self.sessions {
            let runs = live.session.runs.as_slice().iter();
            runs.for_each(|run| leads.add(&self.streams[run.handle as usize], &live.groups));
        }
        leads
    }

    pub(super) fn stream_report(&self, handle: u32, rank: usize) -> StreamReport {
        self.streams[handle as usize].draft(rank, self.settings.recovers).finish()
    }

    /// The streams whose counters do not match: none, unless the arbiter has a bug.
    pub fn check_conservation(&self) -> Vec<Residue> {
        self.streams().iter().map(Stream::residue).filter(|r| (r.offered, r.frontier) != (0, 0)).collect()
    }
}

impl ArbiterReport {
    /// One report from those of a feed's parts. A burst is that of the busiest part. Only the parts have `day_bursts`.
    #[doc(hidden)]
    pub fn joined<'a>(parts: impl Iterator<Item = &'a ArbiterReport>) -> ArbiterReport {
        let mut all = ArbiterReport::default();
        let mut ended = None;
        for part in parts {
            let (sums, streams): (Vec<_>, Vec<_>) = part.streams.iter().partition(|each| each.stream == SUM_OF_ENDED);
            sums.into_iter().for_each(|sum| sum.add_to(&mut ended));
            all.streams.extend(streams.into_iter().cloned());
            all.groups.extend(&part.groups);
            all.heard_ns.extend(&part.heard_ns);
            let (sum, more) = (&mut all.unattributed, part.unattributed);
            sum.segments += more.segments;
            sum.offered += more.offered;
            sum.rejected_overflow += more.rejected_overflow;
            sum.rejected_limit += more.rejected_limit;
            sum.ends_of_session += more.ends_of_session;
            if all.bursts.is_empty() {
                all.bursts.clone_from(&part.bursts);
            }
            let peaks = all.bursts.iter_mut().flat_map(|side| &mut side.peaks);
            peaks.zip(part.bursts.iter().flat_map(|side| &side.peaks)).for_each(|(peak, other)| peak.raise(other));
        }
        all.streams.sort_by_key(|stream| (stream.key, stream.run));
        all.streams.splice(..0, ended);
        all
    }
}

impl StreamReport {
    /// Adds the counters of an ended stream to a sum. The sum's sequences count from 1; it has no lists and no times.
    pub(super) fn add_to(&self, sum: &mut Option<StreamReport>) {
        let empty = |side: &SideReport| SideReport {
            side: side.side,
            counts: GapCounts::default(),
            gaps: Vec::new(),
            lost: 0,
            recovered: 0,
            wins: 0,
            capture_minus_send: Summary::default(),
            capture_minus_send_buckets: Vec::new(),
        };
        let sum = sum.get_or_insert_with(|| StreamReport {
            key: self.key,
            stream: SUM_OF_ENDED.into(),
            run: 0,
            closed: true,
            counts: StreamCounts { base: 1, frontier: 1, ..StreamCounts::default() },
            missing: 0,
            gaps: Vec::new(),
            truncated: false,
            sides: self.sides.iter().map(empty).collect(),
            lead_a_over_b: Summary::default(),
            lead_buckets: Vec::new(),
            send_minus_message: Summary::default(),
            delays: Delays::default(),
        });
        macro_rules! add {
            ($to:expr, $from:expr, $($field:ident),*) => { $($to.$field = $to.$field.wrapping_add($from.$field);)* };
        }
        add!(sum.counts, self.counts, offered, unique, duplicate, late_fill, late, gap, closed_segments);
        add!(sum.counts, self.counts, rejected_wild, rejected_overflow, rejected_limit, rejected_segments);
        add!(sum.counts, self.counts, forced_window, forced_slots, forced_hold);
        sum.counts.frontier = sum.counts.frontier.wrapping_add(self.counts.frontier - self.counts.base);
        sum.counts.next = sum.counts.frontier;
        sum.truncated |= self.counts.gap > 0;
        for (sum, side) in sum.sides.iter_mut().zip(&self.sides) {
            add!(sum, side, lost, recovered, wins);
            add!(sum.counts, side.counts, segments, heartbeats, messages, duplicates, reordered, bytes_lost);
        }
    }
}

/// The messages that one side lacks. The fields are those of [`GroupCounts`](super::group_counts::GroupCounts).
#[derive(Clone, Copy, Default)]
pub(super) struct Lack {
    pub lost: u64,
    pub skipped: u64,
    pub passed: u64,
    pub streams: u64,
}

impl Lack {
    pub fn add(&mut self, other: Lack) {
        self.lost = self.lost.saturating_add(other.lost);
        self.skipped = self.skipped.saturating_add(other.skipped);
        self.passed = self.passed.saturating_add(other.passed);
        self.streams += other.streams;
    }
}

impl Stream {
    /// The two identities of a stream (docs/reference/metrics.md, 6 and 9) as residues.
    pub fn residue(&self) -> Residue {
        let c = &self.counts;
        let terms = [
            c.unique,
            c.duplicate,
            c.late_fill,
            c.late,
            c.rejected_wild,
            c.rejected_overflow,
            c.rejected_limit,
            c.held,
            c.pending,
        ];
        let offered = i128::from(c.offered) - terms.iter().map(|&term| i128::from(term)).sum::<i128>();
        let terms = [c.unique, c.late_fill, c.gap, c.held, self.missing()];
        let spanned = i128::from(c.frontier) - i128::from(c.base);
        let frontier = spanned - terms.iter().map(|&term| i128::from(term)).sum::<i128>();
        Residue { stream: self.id.0, offered, frontier }
    }

    pub(super) fn draft(&self, run: usize, recovers: bool) -> StreamDraft {
        let sides = (0..self.sides.len()).map(|side| Side(side as u8));
        let mut spans = [[0; 3]; SIDES_MAX];
        sides.clone().for_each(|side| spans[side.index()] = self.side_span(side));
        let mut report = StreamReport {
            key: self.key,
            stream: format!("{}/r{}", self.key, self.run_id),
            run,
            closed: self.closed,
            counts: self.counts,
            missing: self.missing(),
            sides: sides.map(|side| self.side_draft(side)).collect(),
            gaps: self.gaps.to_vec(),
            truncated: self.gaps.truncated(),
            lead_a_over_b: self.lead.summary(),
            lead_buckets: self.lead.buckets().collect(),
            send_minus_message: self.send_minus_message.summary(),
            delays: Delays::default(),
        };
        report.delays = Delays::of(self, &report);
        StreamDraft { report, spans, recovers }
    }

    /// The first sequence that a side should have, its own first one, and its next one.
    pub(super) fn side_span(&self, side: Side) -> [u64; 3] {
        let (frontier, detector) = (self.counts.frontier, &self.sides[side.index()].detector);
        // No side has lost the messages that were sent while no process ran.
        let base = self.missed.map_or(self.counts.base, |missed| frontier.min(missed.last + 1));
        let own = if self.entered.has(side) { [detector.base(), detector.expected()] } else { [base; 2] };
        let [begin, end] = own.map(|sequence| sequence.min(frontier).max(base));
        [base, begin, end]
    }

    /// Reads only the gaps below the base, which are rare.
    pub(super) fn lack(&self, side: Side) -> Lack {
        let ([base, begin, end], gaps) = (self.side_span(side), self.sides[side.index()].detector.gaps());
        let below = gaps.iter().take_while(|gap| gap.first < base).map(|gap| base.min(gap.last + 1) - gap.first);
        let skipped = (begin - base) + (gaps.total() - below.sum::<u64>());
        Lack { lost: skipped + self.counts.frontier.saturating_sub(end), skipped, passed: end - base, streams: 1 }
    }

    fn side_draft(&self, side: Side) -> SideReport {
        let state = &self.sides[side.index()];
        SideReport {
            side: side.letter(),
            counts: *state.detector.counts(),
            lost: self.lack(side).lost,
            recovered: 0,
            gaps: state.detector.gaps().to_vec(),
            wins: state.wins,
            capture_minus_send: state.capture_minus_send.summary(),
            capture_minus_send_buckets: state.capture_minus_send.buckets().collect(),
        }
    }
}

impl Delays {
    /// `report` is of the same moment.
    fn of(stream: &Stream, report: &StreamReport) -> Delays {
        let mut delays = Delays { lead: Total::of(&stream.lead, report.lead_a_over_b.samples), ..Delays::default() };
        for &(edge_ns, packets) in report.lead_buckets.iter().filter(|(edge_ns, _)| edge_ns.abs() >= LATE_NS) {
            delays.late[usize::from(edge_ns > 0)] += packets;
        }
        for ((total, own), reported) in delays.latency.iter_mut().zip(&*stream.sides).zip(&report.sides) {
            *total = Total::of(&own.capture_minus_send, reported.capture_minus_send.samples);
        }
        delays
    }
}
