//! Packets that a capture's snap length has cut: the header alone shows which messages were sent.
//!
//! `packet::udp_or_cut` gives such a datagram, and [`segment`] its segment.

use super::segment::{Framing, Protocol, Segment, SegmentError, SegmentKind, SessionId, SessionKey};
use super::{iextp, moldudp64};
use crate::wire::packet::layers::Datagram;

/// Replaces the bytes that were not captured.
static NOT_CAPTURED: [u8; u16::MAX as usize] = [0; u16::MAX as usize];

/// Zeros for this many missing bytes; at most those of a UDP payload.
pub fn blank(bytes: usize) -> &'static [u8] {
    &NOT_CAPTURED[..bytes.min(NOT_CAPTURED.len())]
}

/// Whether a block stands for messages that were not captured.
#[inline]
pub fn is_blank(block: &[u8]) -> bool {
    std::ptr::eq(block.as_ptr(), NOT_CAPTURED.as_ptr())
}

/// The segment of a datagram that was cut, for gap detection only: session, sequence, count and length are the header's;
/// `block` has the length that was sent, but contains no message.
///
/// Errors: [`SegmentError::Short`] where the header itself is cut; [`SegmentError::Version`] and
/// [`SegmentError::Length`] as the protocol's codec has them.
pub fn segment(datagram: &Datagram<'_>, protocol: Protocol) -> Result<Segment<'static>, SegmentError> {
    match protocol {
        Protocol::IexTp => iex_tp(datagram),
        Protocol::MoldUdp64 => mold_udp64(datagram),
        Protocol::Described(plan) => {
            let (segment, bytes) = plan.get().parse_cut(protocol, datagram.view.payload, datagram.payload_bytes)?;
            Ok(Segment { block: blank(bytes), ..segment })
        }
        Protocol::T7Fast => {
            let segment = protocol.parse(datagram.view.payload)?;
            let missing = datagram.payload_bytes.saturating_sub(datagram.view.payload.len());
            Ok(Segment { block: blank(segment.block.len() + missing), ..segment })
        }
        // Each message has a number, and the messages after the cut are unknown.
        Protocol::Sola => Err(SegmentError::Spans),
    }
}

fn iex_tp(datagram: &Datagram<'_>) -> Result<Segment<'static>, SegmentError> {
    let header = iextp::Header::read(datagram.view.payload).ok_or(SegmentError::Short)?;
    if header.version != iextp::VERSION {
        return Err(SegmentError::Version);
    }
    let bytes = usize::from(header.payload_length);
    // Each message has a length of two bytes.
    if iextp::HEADER_BYTES + bytes > datagram.payload_bytes || 2 * usize::from(header.count) > bytes {
        return Err(SegmentError::Length);
    }
    Ok(Segment {
        session: SessionKey {
            protocol: Protocol::IexTp,
            protocol_id: header.protocol_id,
            channel: header.channel,
            session: SessionId::from_u32(header.session),
        },
        kind: if header.count == 0 { SegmentKind::Heartbeat } else { SegmentKind::Data },
        first: header.first,
        count: u32::from(header.count),
        offset: Some(header.offset),
        send_ns: Some(header.send_ns),
        reset: false,
        framing: Framing::U16Le,
        block: blank(bytes),
    })
}

fn mold_udp64(datagram: &Datagram<'_>) -> Result<Segment<'static>, SegmentError> {
    let header = moldudp64::Header::read(datagram.view.payload).ok_or(SegmentError::Short)?;
    let (kind, count) = match header.count {
        0 => (SegmentKind::Heartbeat, 0),
        moldudp64::END_OF_SESSION => (SegmentKind::EndOfSession, 0),
        count => (SegmentKind::Data, count),
    };
    let bytes = datagram.payload_bytes - moldudp64::HEADER_BYTES;
    if 2 * usize::from(count) > bytes {
        return Err(SegmentError::Length);
    }
    Ok(Segment {
        session: SessionKey {
            protocol: Protocol::MoldUdp64,
            protocol_id: 0,
            channel: 0,
            session: SessionId(header.session),
        },
        kind,
        first: header.sequence,
        count: u32::from(count),
        offset: None,
        send_ns: None,
        reset: false,
        framing: Framing::U16Be,
        block: blank(bytes),
    })
}
