//! The frames of one feed from one turn of a queue, with their headers read.

use super::RxItem;
use crate::feed::arbiter::short_path::contents::Digest;
use crate::sys::xdp::frame::FrameToken;
use crate::units::Side;
use crate::wire::framing::segment::{Framing, Protocol};

/// What a queue has read in a frame.
#[derive(Clone, Copy, Debug)]
pub(in crate::capture) struct Header {
    /// `None`: the arbiter must read the frame.
    pub digest: Option<Digest>,
    /// With a digest: how its messages are separated, and their place in the frame.
    pub framing: Framing,
    pub block_offset: u32,
    /// These are as in [`RxItem::Frame`].
    pub side: Side,
    pub segment: bool,
    pub group: u16,
    pub payload_offset: u32,
    pub payload_bytes: u32,
}

impl Header {
    /// The frame of an item, without a digest.
    #[inline(always)]
    pub fn unread(item: RxItem) -> (FrameToken, Header) {
        let RxItem::Frame { token, side, segment, group, payload_offset, payload_bytes } = item else {
            unreachable!("a queue has only frames")
        };
        let (digest, framing, block_offset) = (None, Framing::U16Le, 0);
        (token, Header { digest, framing, block_offset, side, segment, group, payload_offset, payload_bytes })
    }

    #[inline(always)]
    pub fn item(&self, token: FrameToken) -> RxItem {
        let Header { side, segment, group, payload_offset, payload_bytes, .. } = *self;
        RxItem::Frame { token, side, segment, group, payload_offset, payload_bytes }
    }

    /// The number of its fingerprints.
    #[inline(always)]
    pub fn messages(&self) -> usize {
        self.digest.as_ref().map_or(0, |digest| digest.count.into())
    }
}

/// Frames in their order, a header for each, and the fingerprints of all digests.
pub(in crate::capture) struct Batch {
    pub tokens: Vec<FrameToken>,
    pub headers: Vec<Header>,
    pub prints: Vec<u64>,
}

impl Batch {
    pub fn new(frames: usize) -> Batch {
        let prints = Vec::with_capacity(frames * Digest::MESSAGES_MAX);
        Batch { tokens: Vec::with_capacity(frames), headers: Vec::with_capacity(frames), prints }
    }

    /// Adds the header of a datagram with one usual packet, and returns its number of messages. The caller adds the token. `None`, and no
    /// change, for any other datagram.
    #[inline(always)]
    pub fn read(&mut self, protocol: Protocol, frame: &[u8], payload: &[u8], side: Side, group: u16) -> Option<u32> {
        let mut segment = protocol.only_header(payload)?;
        segment.session = segment.session.in_group(group);
        let digest = Digest::of(&segment, &mut self.prints)?;
        self.headers.push(Header {
            digest: Some(digest),
            framing: segment.framing,
            block_offset: offset_in(frame, segment.block),
            side,
            segment: true,
            group,
            payload_offset: offset_in(frame, payload),
            payload_bytes: payload.len() as u32,
        });
        Some(segment.count)
    }
}

/// The position of a part of a frame. Headers of one protocol can have different lengths.
#[inline(always)]
pub(in crate::capture) fn offset_in(frame: &[u8], part: &[u8]) -> u32 {
    part.as_ptr().addr().wrapping_sub(frame.as_ptr().addr()) as u32
}
