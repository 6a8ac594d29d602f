//! The counters of the capture job. Only one worker writes each of them.

use sluice_base::wire::framing::segment::SegmentError;
use sluice_base::wire::packet::PacketReason;
use sluice_runtime::metrics::counter::CounterIndex;
use sluice_runtime::metrics::counter_table::counters;
use sluice_runtime::metrics::table::StoredCounts;

use super::conservation::{HANDED, PASSED_ON, PUBLISHED, RECEIVED, REDIRECTED, STORED, TAKEN};

/// Why a received frame is not a packet of a feed: the labels of `raw_only`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RejectReason {
    /// The frame has no readable UDP datagram.
    Packet(PacketReason),
    /// The UDP payload is not a packet of the feed's protocol.
    Segment(SegmentError),
    /// UDP, but not to a group and port of a feed.
    Unmatched,
}

impl RejectReason {
    /// The number of reasons.
    pub const COUNT: usize = PacketReason::ALL.len() + SegmentError::ALL.len() + 1;

    /// The reason's number, below [`RejectReason::COUNT`].
    pub fn index(self) -> usize {
        match self {
            RejectReason::Packet(reason) => reason as usize,
            RejectReason::Segment(reason) => PacketReason::ALL.len() + reason as usize,
            RejectReason::Unmatched => RejectReason::COUNT - 1,
        }
    }

    /// Every reason in order of its number.
    pub fn all() -> impl Iterator<Item = RejectReason> {
        PacketReason::ALL
            .into_iter()
            .map(RejectReason::Packet)
            .chain(SegmentError::ALL.into_iter().map(RejectReason::Segment))
            .chain([RejectReason::Unmatched])
    }

    /// Its label.
    pub fn label(self) -> &'static str {
        match self {
            RejectReason::Packet(reason) => reason.label(),
            RejectReason::Segment(reason) => reason.label(),
            RejectReason::Unmatched => "unmatched",
        }
    }
}

impl CounterIndex for RejectReason {
    const COUNT: usize = RejectReason::COUNT;

    fn index(self) -> usize {
        RejectReason::index(self)
    }
}

counters! {
    /// Counters of one queue, in frames.
    pub enum QueueCounter ["source", "queue"] {
        counter received as Received("Frames taken from the source", "sluice_capture_frames" in [REDIRECTED, RECEIVED]);
        counter bytes as Bytes("Bytes of these frames", "sluice_capture_frame_bytes");
        counter data_segments as DataSegments("Packets with messages, passed on to the arbiter", "sluice_capture_data_segments" in [RECEIVED]);
        counter heartbeats as Heartbeats("Heartbeats passed on to the arbiter", "sluice_capture_heartbeats" in [RECEIVED]);
        counter link_full as LinkFull("Frames dropped because a link was full", "sluice_capture_link_full_frames" in [RECEIVED]);
        counter unstamped as Unstamped("Frames without a timestamp of the XDP program. They have the time at which they were read", "sluice_capture_unstamped_frames");
        counter rx_dropped as RxDropped("Frames that the socket dropped", "sluice_capture_rx_dropped_frames" in [REDIRECTED]);
        counter rx_ring_full as RxRingFull("Frames dropped because the receive ring was full", "sluice_capture_rx_ring_full_frames" in [REDIRECTED]);
        counter fill_ring_empty as FillRingEmpty("Times the fill ring was empty", "sluice_capture_fill_ring_empty");
        counter raw_link_full as RawLinkFull("Raw frames for the store, dropped because a link was full", "sluice_capture_raw_link_full_frames");
        gauge frames_home as FramesHome("Free frames: not used by another worker", "sluice_capture_home_frames");
        hidden ended as Ended("1 when the source has ended (files)");
        counter trailer_missing as TrailerMissing("Frames with the software timestamp or the file's time, because the better one is missing or impossible", "sluice_capture_timestamp_fallback_frames" reason "trailer_missing");
        counter trailer_far as TrailerFar("Frames whose tap or switch timestamp is too far from the host's clock", "sluice_capture_timestamp_fallback_frames" reason "trailer_far");
        counter nic_time_missing as NicMissing("Frames without a usable timestamp of the NIC, although hardware timestamps are configured", "sluice_capture_timestamp_fallback_frames" reason "nic_missing");
        hidden trailer_apart as TrailerApart("Difference of the last tap or switch timestamp from the host's clock, ns (i64)");
        + RawOnly(RejectReason, "Frames that are not packets of a feed, by reason");
    }
}

counters! {
    /// Counters of one side of a feed at one queue.
    pub enum SideCounter ["feed", "side", "queue"] {
        counter segments as Segments("Packets passed on, with heartbeats");
        counter messages as Messages("Messages that a queue passed on to the arbiter", "sluice_capture_side_messages" in [PASSED_ON]);
        counter link_full as LinkFull("Packets dropped because the link to the arbiter was full");
        counter link_full_messages as LinkFullMessages("Messages dropped at a queue because the link to the arbiter was full", "sluice_capture_side_link_full_messages");
    }
}

counters! {
    /// Counters of one arbiter.
    pub enum ArbiterCounter ["feed"] {
        counter segments as Segments("Packets taken from the queues, with heartbeats");
        counter lost_link_full as LostLinkFull("Messages lost before the store, because its link was full or no copy frame was free", "sluice_capture_not_handed_messages" reason "link_full" in [STORED]);
        counter lost_copy_pool as LostCopyPool("Messages lost before the store, because no copy frame was free", "sluice_capture_not_handed_messages" reason "copy_pool" in [STORED]);
        counter published as Published("Messages published in the feed's ring", "sluice_capture_published_messages" in [PUBLISHED]);
        counter published_marks as PublishedMarks("Gaps, beginnings and ends of streams, and side states published in the feed's ring", "sluice_capture_published_mark_records");
        counter publish_refused as PublishRefused("Messages that the feed's ring refused, because they are too long or the link to publish_core was full", "sluice_capture_publish_refused_messages" in [PUBLISHED]);
        counter messages as Messages("Messages taken by the arbiter", "sluice_capture_arbiter_messages" in [PASSED_ON, TAKEN]);
        counter handed as Handed("Messages passed on to the store", "sluice_capture_handed_messages" in [HANDED]);
        counter handed_raw as HandedRaw("Raw frames passed on to the store");
        counter not_stored as NotStored("Messages of feeds without a store", "sluice_capture_not_stored_messages" in [STORED]);
        counter lost_raw as LostRaw("Raw frames lost before the store", "sluice_capture_lost_raw_frames");
        counter lost_marks as LostMarks("Gap records lost before the store", "sluice_capture_lost_mark_records");
        gauge copy_frames_home as CopyFramesHome("Free copy frames");
        hidden sides_live as SidesLive("Live sides, with a bit for each");
        hidden first_stamp as FirstStamp("Capture timestamp of the first packet with messages, UTC ns; 0: none yet");
        hidden last_stamp as LastStamp("Capture timestamp of the last packet with messages, UTC ns");
    }
}

/// The counters of an interface's XDP program for one queue.
#[derive(Clone, Debug, Default)]
pub struct XdpQueue {
    /// Interface (as configured).
    pub interface: String,
    /// Receive queue.
    pub queue: u32,
    /// (reason, count).
    pub counts: Vec<(&'static str, u64)>,
}

/// The real mode of an interface.
#[derive(Clone, Debug, Default)]
pub struct InterfaceMode {
    /// Interface (as configured).
    pub interface: String,
    /// Where the program is attached: `native`, `generic`, ….
    pub xdp: String,
    /// Whether every socket got zero-copy.
    pub zero_copy: bool,
    /// Bytes of a frame's chunk.
    pub chunk_bytes: u32,
    /// Whether frames in several chunks are captured.
    pub multi_buffer: bool,
}

/// Reads the counters of the XDP programs. This also works after they were detached.
pub type XdpReader = Box<dyn Fn() -> Vec<XdpQueue> + Send + Sync>;

/// Reads how many messages of each feed the store has.
pub type StoreBooks = Box<dyn Fn() -> Vec<StoredCounts> + Send + Sync>;

impl ArbiterCounter {
    /// The counter of new messages.
    pub(super) fn of_new(is_stored: bool) -> ArbiterCounter {
        if is_stored { ArbiterCounter::Handed } else { ArbiterCounter::NotStored }
    }
}
