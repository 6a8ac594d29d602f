//! The capture job's metrics and their samples: counters, the XDP programs, the arbiters' reports, states.

use sluice_feed::arbiter::{ArbiterReport, SUM_OF_ENDED, SideReport, StreamReport};
use sluice_feed::bursts::Peak;
use sluice_runtime::metrics::counter_table::{self, Field, samples};
use sluice_runtime::metrics::table::{Metric, Sample};

use super::conservation::{COUNTS, FRONTIER, PUBLISHED, RECEIVED, REDIRECTED, STORED, TAKEN};
use super::host_loss::LOST_FRAMES;
use super::plan::{FeedView, QueueView, SideView};
use super::recover_worker::{RecoverCounter, server_status};
use super::stats::{ArbiterCounter, QueueCounter, RejectReason, SideCounter, XdpQueue};

/// Frames of a queue that are not packets of a feed, by reason.
pub const RAW_ONLY: Metric = Metric::counter(
    "sluice_capture_raw_only_frames",
    &["source", "queue", "reason"],
    "Frames that are not packets of a feed, by reason",
)
.in_identities(&[RECEIVED]);
/// The actions of an interface's XDP program.
pub const XDP_FRAMES: Metric = Metric::counter(
    "sluice_capture_xdp_frames",
    &["interface", "queue", "reason"],
    "Frames that the XDP program received, by its action",
)
.in_identities(&[REDIRECTED]);
/// The real mode of an interface.
pub const ZERO_COPY: Metric = Metric::gauge(
    "sluice_capture_zero_copy",
    &["interface", "xdp"],
    "Whether every socket of the interface runs in zero-copy mode",
);
/// Which sides are live.
pub const SIDE_LIVE: Metric =
    Metric::gauge("sluice_capture_side_live", &["feed", "side"], "Whether the side is live in any session");
/// The metric that must be 0.
pub const RESIDUE: Metric = Metric::gauge(
    "sluice_capture_conservation_residue",
    &[],
    "Sum of the differences in the message balance. Above 0 while messages are being processed; 0 after a stop",
);

pub(super) const UNPLACED: Metric = Metric::counter(
    "sluice_capture_unplaced_packets",
    &["feed", "side", "reason"],
    "Packets that are neither messages of a stream nor proved copies. A store keeps them whole",
);
pub(super) const NOT_STORED: Metric = Metric::counter(
    "sluice_capture_lost_unplaced_packets",
    &["feed"],
    "Unplaced packets that were not stored, because they were beyond unplaced_rate or the store was busy",
);
pub(super) const FEED_UNIQUE: Metric = Metric::counter(
    "sluice_capture_feed_unique_messages",
    &["feed"],
    "Messages merged in order, in all streams since the start",
);
pub(super) const FEED_GAP: Metric = Metric::gauge(
    "sluice_capture_feed_gap_messages",
    &["feed"],
    "Messages lost on every side, in all streams since the start",
);

pub(super) const FEED_LOST: Metric = Metric::counter(
    "sluice_capture_feed_lost_messages",
    &["feed"],
    "Messages counted as lost on every side, with the gap of a restart. Late fills are not subtracted",
);
pub(super) const FEED_FILLED: Metric = Metric::counter(
    "sluice_capture_feed_late_fill_messages",
    &["feed"],
    "Messages that arrived after they were counted as lost, in all streams since the start",
);
pub(super) const RING_MISSED: Metric = Metric::counter(
    "sluice_capture_ring_missed_messages",
    &["feed"],
    "Messages that arrived too late for the feed's ring. Its readers got a gap",
);
pub(super) const FEED_OPEN: Metric =
    Metric::gauge("sluice_capture_feed_open", &["feed"], "Whether the feed is within its trading hours, or has none");
pub(super) const SIDE_ENDED: Metric = Metric::gauge(
    "sluice_capture_side_ended",
    &["feed", "side"],
    "Whether all groups of the side have their end mark, and its next session is not due yet",
);
pub(super) const SIDE_WEAK: Metric = Metric::gauge(
    "sluice_capture_side_weak",
    &["feed", "side"],
    "Whether the side lost more than 1 % of the messages in the last 10 to 60 seconds, and at least 100",
);

const GROUP: &[&str] = &["feed", "side", "group"];
pub(super) const GROUP_SILENT: Metric = Metric::gauge(
    "sluice_capture_group_silent",
    GROUP,
    "Whether the group is silent while other groups of its side are live",
);
pub(super) const GROUP_PACKETS: Metric = Metric::counter(
    "sluice_capture_group_packets",
    GROUP,
    "Packets of the feed that came to the group, with numbered heartbeats",
);
pub(super) const GROUP_LOST: Metric =
    Metric::gauge("sluice_capture_group_lost_messages", GROUP, "Messages that the group has not delivered");
pub(super) const GROUP_AGE: Metric = Metric::gauge(
    "sluice_capture_group_age_seconds",
    GROUP,
    "Time since the group's last packet. Absent before the first one",
);

pub(super) const CORE_FRAMES: Metric = Metric::counter(
    "sluice_capture_core_frames",
    &["feed", "core"],
    "Packets that the feed's arbiter on this core has taken",
);
pub(super) const HANDED_OVER: Metric = Metric::counter(
    "sluice_capture_handed_over_frames",
    &["feed", "core"],
    "Packets that reached the feed's arbiter on this core from a queue on another core",
);

type OfFeed = Field<ArbiterReport>;
type OfStream = Field<StreamReport>;
type OfSide = Field<SideReport>;
type OfPeak = Field<Peak>;

const UNATTRIBUTED: &str = "sluice_capture_unattributed_messages";
const UNATTRIBUTED_HELP: &str =
    "Messages that were not merged, and belong to no stream. \"limit\": streams_max or runs_max is reached";
const FEEDS: [OfFeed; 2] = [
    OfFeed::counter("", |report| report.unattributed.rejected_limit)
        .metric(UNATTRIBUTED, &["feed", "reason"], UNATTRIBUTED_HELP)
        .reason("limit")
        .in_identities(&[TAKEN]),
    OfFeed::counter("", |report| report.unattributed.rejected_overflow)
        .metric(UNATTRIBUTED, &["feed", "reason"], UNATTRIBUTED_HELP)
        .reason("overflow")
        .in_identities(&[TAKEN]),
];

const STREAM: &[&str] = &["feed", "stream"];
const STREAM_REASON: &[&str] = &["feed", "stream", "reason"];
const REJECTED: &str = "sluice_capture_rejected_messages";
const REJECTED_HELP: &str = "Messages that were not merged. \"wild\": an implausible sequence number, not confirmed by a second packet, or a copy that differs. \"overflow\": a sequence number of 2^63 or more. \"limit\": runs_max or streams_max is reached";
const STREAMS: [OfStream; 14] = [
    OfStream::counter("", |stream| stream.counts.rejected_wild)
        .metric(REJECTED, STREAM_REASON, REJECTED_HELP)
        .reason("wild")
        .in_identities(&[COUNTS]),
    OfStream::counter("", |stream| stream.counts.rejected_overflow)
        .metric(REJECTED, STREAM_REASON, REJECTED_HELP)
        .reason("overflow")
        .in_identities(&[COUNTS]),
    OfStream::counter("", |stream| stream.counts.rejected_limit)
        .metric(REJECTED, STREAM_REASON, REJECTED_HELP)
        .reason("limit")
        .in_identities(&[COUNTS]),
    OfStream::counter("", |stream| stream.counts.unique)
        .metric("sluice_capture_unique_messages", STREAM, "Messages merged in order, each once")
        .in_identities(&[COUNTS, FRONTIER, PUBLISHED, STORED]),
    OfStream::counter("", |stream| stream.counts.duplicate)
        .metric("sluice_capture_duplicate_messages", STREAM, "Messages that had already arrived from any side")
        .in_identities(&[COUNTS]),
    OfStream::counter("", |stream| stream.counts.late_fill)
        .metric("sluice_capture_late_fill_messages", STREAM, "Messages that arrived after they were counted as lost")
        .in_identities(&[COUNTS, FRONTIER, STORED]),
    OfStream::counter("", |stream| stream.counts.late)
        .metric(
            "sluice_capture_late_messages",
            STREAM,
            "Other late messages, with a sequence number below the next expected one",
        )
        .in_identities(&[COUNTS]),
    OfStream::counter("", |stream| stream.counts.offered)
        .metric("sluice_capture_offered_messages", STREAM, "Messages received on all sides")
        .in_identities(&[TAKEN, COUNTS]),
    OfStream::counter("", |stream| stream.counts.frontier - stream.counts.base)
        .metric(
            "sluice_capture_frontier_messages",
            STREAM,
            "Sequence numbers covered so far: the highest accepted one minus the first",
        )
        .in_identities(&[FRONTIER]),
    OfStream::gauge("", |stream| stream.counts.held)
        .metric("sluice_capture_held_messages", STREAM, "Messages in the reorder window")
        .in_identities(&[COUNTS, FRONTIER]),
    OfStream::gauge("", |stream| stream.counts.pending)
        .metric(
            "sluice_capture_pending_messages",
            STREAM,
            "Messages with an implausible sequence number that no later packet has confirmed yet",
        )
        .in_identities(&[COUNTS]),
    OfStream::gauge("", |stream| stream.missing)
        .metric("sluice_capture_missing_messages", STREAM, "Missing messages that are not counted as lost yet")
        .in_identities(&[FRONTIER]),
    OfStream::gauge("", |stream| stream.counts.gap)
        .metric("sluice_capture_gap_messages", STREAM, "Messages lost on every side. Late messages are subtracted")
        .in_identities(&[FRONTIER]),
    OfStream::gauge("", |stream| stream.gaps.len() as u64).metric(
        "sluice_capture_gap_ranges",
        STREAM,
        "Ranges of messages lost on every side, at most the newest 65,536",
    ),
];

const STREAM_SIDE: &[&str] = &["feed", "stream", "side"];
const STREAM_SIDES: [OfSide; 4] = [
    OfSide::gauge("", |side| side.lost).metric(
        "sluice_capture_side_lost_messages",
        STREAM_SIDE,
        "Messages that the side never delivered",
    ),
    OfSide::gauge("", |side| side.recovered).metric(
        "sluice_capture_side_recovered_messages",
        STREAM_SIDE,
        "Messages that the side lost, but another side delivered",
    ),
    OfSide::gauge("", |side| side.wins).metric(
        "sluice_capture_side_wins_messages",
        STREAM_SIDE,
        "Messages that arrived first on this side",
    ),
    OfSide::counter("", |side| side.counts.reordered).metric(
        "sluice_capture_side_reordered_segments",
        STREAM_SIDE,
        "Packets that arrived after a later one of the same side",
    ),
];

const SIDE_WINDOW: &[&str] = &["feed", "side", "window"];
const BURSTS: [OfPeak; 3] = [
    OfPeak::gauge("", |peak| peak.messages).metric(
        "sluice_capture_burst_messages",
        SIDE_WINDOW,
        "The most messages that arrived within the window, on the busiest core",
    ),
    OfPeak::gauge("", |peak| peak.packets).metric(
        "sluice_capture_burst_packets",
        SIDE_WINDOW,
        "The most packets that arrived within the window, on the busiest core",
    ),
    OfPeak::gauge("", |peak| peak.bytes).metric(
        "sluice_capture_burst_bytes",
        SIDE_WINDOW,
        "The most bytes that arrived within the window, on the busiest core",
    ),
];

pub(crate) const BURST_AT_MOST: Metric = Metric::gauge(
    "sluice_capture_burst_packets_at_most",
    SIDE_WINDOW,
    "The sum of each core's most packets within the window: a bound for the whole side",
);
/// A delay can be negative, so its sum is no counter. The number of packets is a gauge too, so that `delta` treats both alike.
pub(crate) const LEAD_SUM: Metric = Metric::gauge(
    "sluice_capture_lead_sum_seconds",
    &["feed", "stream"],
    "The sum of the times by which side A was before side B. Divide its delta by that of the packets for a mean",
);
pub(crate) const LEAD_PACKETS: Metric =
    Metric::gauge("sluice_capture_lead_packets", &["feed", "stream"], "Packets in the sum of the leads");
pub(crate) const LATENCY_SUM: Metric = Metric::gauge(
    "sluice_capture_latency_sum_seconds",
    STREAM_SIDE,
    "The sum of capture time minus send time. Divide its delta by that of the packets for a mean",
);
pub(crate) const LATENCY_PACKETS: Metric =
    Metric::gauge("sluice_capture_latency_packets", STREAM_SIDE, "Packets in the sum of the latencies");

/// Every metric of the job.
pub fn metrics() -> Vec<Metric> {
    [
        counter_table::metrics(QueueCounter::FIELDS),
        vec![RAW_ONLY, LOST_FRAMES, XDP_FRAMES, ZERO_COPY, SIDE_LIVE],
        counter_table::metrics(SideCounter::FIELDS),
        counter_table::metrics(ArbiterCounter::FIELDS),
        counter_table::metrics(RecoverCounter::FIELDS),
        server_status::metrics(),
        counter_table::metrics(&FEEDS),
        counter_table::metrics(&STREAMS),
        counter_table::metrics(&STREAM_SIDES),
        counter_table::metrics(&BURSTS),
        vec![BURST_AT_MOST, LEAD_SUM, LEAD_PACKETS, LATENCY_SUM, LATENCY_PACKETS],
        vec![UNPLACED, NOT_STORED, FEED_UNIQUE, FEED_GAP, CORE_FRAMES, HANDED_OVER],
        vec![FEED_LOST, FEED_FILLED, RING_MISSED, FEED_OPEN, SIDE_ENDED, SIDE_WEAK],
        vec![GROUP_SILENT, GROUP_PACKETS, GROUP_LOST, GROUP_AGE],
        vec![RESIDUE],
    ]
    .concat()
}

/// The samples of an arbiter's report.
pub fn report(feed: &str, report: &ArbiterReport, out: &mut Vec<Sample>) {
    // The counters of an ended stream have been shown under its own name.
    report.streams.iter().filter(|each| each.stream != SUM_OF_ENDED).for_each(|each| stream(feed, each, out));
    unattributed(feed, report, out);
    for side in &report.bursts {
        for peak in &side.peaks {
            let window = format!("{}us", peak.window_ns / 1_000);
            samples(&BURSTS, peak, &[feed, &side.side.to_string(), &window], out);
        }
    }
}

/// The samples of a stream and its sides.
pub fn stream(feed: &str, stream: &StreamReport, out: &mut Vec<Sample>) {
    samples(&STREAMS, stream, &[feed, &stream.stream], out);
    for side in &stream.sides {
        samples(&STREAM_SIDES, side, &[feed, &stream.stream, &side.side.to_string()], out);
    }
}

/// The samples of a report that belong to no stream.
pub fn unattributed(feed: &str, report: &ArbiterReport, out: &mut Vec<Sample>) {
    samples(&FEEDS, report, &[feed], out);
}

/// The samples of an arbiter worker.
pub fn feed(feed: &FeedView, out: &mut Vec<Sample>) {
    samples(ArbiterCounter::FIELDS, &feed.counters, &[&feed.name], out);
}

/// The samples of a queue worker.
pub fn queue(queue: &QueueView, out: &mut Vec<Sample>) {
    let number = queue.queue.to_string();
    samples(QueueCounter::FIELDS, &queue.counters, &[&queue.source, &number], out);
    for reason in RejectReason::all() {
        let count = queue.counters.get(QueueCounter::RawOnly(reason));
        out.push(RAW_ONLY.sample(&[&queue.source, &number, reason.label()], count as f64));
    }
}

/// The samples of a side on one queue.
pub fn side(side: &SideView, queue: &QueueView, out: &mut Vec<Sample>) {
    let labels = [&side.feed, &*side.side.to_string(), &format!("{}:{}", queue.source, queue.queue)];
    samples(SideCounter::FIELDS, &side.counters, &labels, out);
}

/// The samples of an XDP program on one queue.
pub fn program(program: &XdpQueue, out: &mut Vec<Sample>) {
    for (reason, count) in &program.counts {
        out.push(XDP_FRAMES.sample(&[&program.interface, &program.queue.to_string(), reason], *count as f64));
    }
}
