//! The items on the links between sources and arbiters.

use sluice_base::sys::xdp::frame::FrameToken;
use sluice_base::units::{Side, StreamId};
use sluice_feed::arbiter::unplaced::Reason;

use super::stats::RejectReason;

/// One item on the link from a source to an arbiter.
///
/// The order of the fields is important for speed: the small ones first, then the complete token in aligned words. Otherwise, a move of an
/// item becomes several copies that overlap, and each waits for the one before.
#[derive(Debug)]
#[repr(C, u64)]
pub enum RxItem {
    /// A frame of the feed.
    Frame {
        /// Its side.
        side: Side,
        /// Whether its payload is a packet of the feed. Otherwise only the raw frame matters.
        segment: bool,
        /// The position of its multicast group in the side's list.
        group: u16,
        /// The place of the UDP payload in the frame.
        payload_offset: u32,
        /// Bytes of the UDP payload.
        payload_bytes: u32,
        /// The frame.
        token: FrameToken,
    },
    /// A frame that a request server sent, because messages were missing.
    Recovered {
        /// The stream of the missing messages.
        stream: StreamId,
        /// Bytes of the frame, which has only a packet of the feed, without other headers.
        payload_bytes: u32,
        /// The frame.
        token: FrameToken,
    },
    /// The end of a side's input.
    End {
        /// The side.
        side: Side,
    },
}

/// The position of a part of a frame. Headers of one protocol can have different lengths.
#[inline(always)]
pub(super) fn offset_in(frame: &[u8], part: &[u8]) -> u32 {
    part.as_ptr().addr().wrapping_sub(frame.as_ptr().addr()) as u32
}

impl RxItem {
    /// Its place in the order of capture times. Items that were not captured come first.
    #[inline(always)]
    pub(super) fn time_ns(&self) -> i64 {
        if let RxItem::Frame { token, .. } = self { token.capture_ns } else { i64::MIN }
    }

    /// A frame without a packet of the feed. It has no payload, so `payload_offset` has the reason for which it is unplaced.
    pub(super) fn rejected(token: FrameToken, side: Side, reason: Option<Reason>) -> RxItem {
        let payload_offset = reason.map_or(0, |reason| reason as u32 + 1);
        RxItem::Frame { token, payload_offset, payload_bytes: 0, side, group: 0, segment: false }
    }

    /// The reason that [`RxItem::rejected`] has written.
    pub(super) fn reason(payload_offset: u32) -> Option<Reason> {
        Reason::ALL.get(payload_offset.checked_sub(1)? as usize).copied()
    }
}

impl RejectReason {
    /// Why a frame to a group of a feed is unplaced. `None`: it is no packet of the feed.
    pub(super) fn unplaced(self) -> Option<Reason> {
        match self {
            RejectReason::Packet(reason) => Reason::of_frame(reason),
            RejectReason::Segment(error) => Some(Reason::of_error(error)),
            RejectReason::Unmatched => None,
        }
    }
}

/// Messages that all sides of a feed have lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MissingMessages {
    /// Their stream.
    pub stream: StreamId,
    /// The session's id on the wire.
    pub session: [u8; 10],
    /// First sequence.
    pub first: u64,
    /// Last sequence.
    pub last: u64,
}
