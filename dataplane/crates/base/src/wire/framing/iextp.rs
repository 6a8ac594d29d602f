//! IEX-TP 1.0 ("IEX Transport Protocol" specification): one segment per datagram, a 40-byte header and
//! `count` × { u16 length, body }. Little-endian throughout.

use super::segment::{Framing, Messages, Protocol, Segment, SegmentError, SegmentKind, SessionId, SessionKey};

/// Bytes of the segment header.
pub const HEADER_BYTES: usize = 40;
/// The only version there is.
pub const VERSION: u8 = 1;
/// Message protocol id of TOPS 1.5.
pub const TOPS_1_5: u16 = 0x8002;
/// Message protocol id of TOPS 1.6.
pub const TOPS_1_6: u16 = 0x8003;
/// Message protocol id of DEEP 1.0.
pub const DEEP_1_0: u16 = 0x8004;
/// Message protocol id of DEEP+ 1.0.
pub const DEEP_PLUS_1_0: u16 = 0x8005;

// Positions of the fields in the header.
const PROTOCOL_ID_AT: usize = 2;
const CHANNEL_AT: usize = 4;
const SESSION_AT: usize = 8;
const PAYLOAD_LENGTH_AT: usize = 12;
const COUNT_AT: usize = 14;
const OFFSET_AT: usize = 16;
const FIRST_AT: usize = 24;
const SEND_AT: usize = 32;

/// Every field of the segment header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Header {
    pub version: u8,
    /// Reserved byte; written as 0 by the exchange, not judged.
    pub reserved: u8,
    pub protocol_id: u16,
    pub channel: u32,
    pub session: u32,
    /// Bytes after the header.
    pub payload_length: u16,
    /// Messages in the payload; 0 for a heartbeat.
    pub count: u16,
    /// Byte position of the payload in the session's stream.
    pub offset: u64,
    /// Sequence of the first message; for a heartbeat the next one expected.
    pub first: u64,
    /// Send time, ns since the Unix epoch.
    pub send_ns: i64,
}

impl Header {
    /// The fields that all packets of a session share. The others are 0.
    pub fn of(key: &SessionKey) -> Header {
        let SessionKey { protocol_id, channel, session, .. } = *key;
        Header { version: VERSION, protocol_id, channel, session: session.as_u32(), ..Header::default() }
    }

    /// Reads the header at the start of `payload`.
    #[inline(always)]
    pub fn read(payload: &[u8]) -> Option<Header> {
        let bytes: &[u8; HEADER_BYTES] = payload.first_chunk()?;
        Some(Header {
            version: bytes[0],
            reserved: bytes[1],
            protocol_id: u16::from_le_bytes(field(bytes, PROTOCOL_ID_AT)),
            channel: u32::from_le_bytes(field(bytes, CHANNEL_AT)),
            session: u32::from_le_bytes(field(bytes, SESSION_AT)),
            payload_length: u16::from_le_bytes(field(bytes, PAYLOAD_LENGTH_AT)),
            count: u16::from_le_bytes(field(bytes, COUNT_AT)),
            offset: u64::from_le_bytes(field(bytes, OFFSET_AT)),
            first: u64::from_le_bytes(field(bytes, FIRST_AT)),
            send_ns: i64::from_le_bytes(field(bytes, SEND_AT)),
        })
    }

    /// The header's bytes.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0] = self.version;
        bytes[1] = self.reserved;
        bytes[PROTOCOL_ID_AT..][..2].copy_from_slice(&self.protocol_id.to_le_bytes());
        bytes[CHANNEL_AT..][..4].copy_from_slice(&self.channel.to_le_bytes());
        bytes[SESSION_AT..][..4].copy_from_slice(&self.session.to_le_bytes());
        bytes[PAYLOAD_LENGTH_AT..][..2].copy_from_slice(&self.payload_length.to_le_bytes());
        bytes[COUNT_AT..][..2].copy_from_slice(&self.count.to_le_bytes());
        bytes[OFFSET_AT..][..8].copy_from_slice(&self.offset.to_le_bytes());
        bytes[FIRST_AT..][..8].copy_from_slice(&self.first.to_le_bytes());
        bytes[SEND_AT..][..8].copy_from_slice(&self.send_ns.to_le_bytes());
        bytes
    }
}

/// `N` bytes of the header; the positions are constants, so the bounds check is gone after inlining.
#[inline(always)]
fn field<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("inside the header")
}

/// Whether the messages under this protocol id are known: TOPS 1.5, TOPS 1.6, DEEP 1.0, DEEP+ 1.0.
#[inline]
pub fn known_messages(protocol_id: u16) -> bool {
    matches!(protocol_id, TOPS_1_5 | TOPS_1_6 | DEEP_1_0 | DEEP_PLUS_1_0)
}

/// Whether a UDP payload looks like IEX-TP: version 1 and a known message protocol id. With an unknown id all lengths must
/// fit, and the send time must be between 2001 and 2128.
#[inline]
pub fn recognise(payload: &[u8]) -> bool {
    match payload {
        [VERSION, _, low, high, ..] if known_messages(u16::from_le_bytes([*low, *high])) => true,
        [VERSION, 0, ..] => new_messages(payload),
        _ => false,
    }
}

#[cold]
fn new_messages(payload: &[u8]) -> bool {
    const SEND_NS: std::ops::Range<i64> = 1_000_000_000_000_000_000..5_000_000_000_000_000_000;
    Header::read(payload).is_some_and(|header| {
        usize::from(header.payload_length) + HEADER_BYTES == payload.len()
            && SEND_NS.contains(&header.send_ns)
            && parse(payload).is_ok()
    })
}

/// Reads one datagram's payload. It checks that the `count` messages fill the stated payload length exactly, and ignores
/// bytes after that length.
///
/// Errors: [`SegmentError::Short`] below 40 bytes; [`SegmentError::Version`]; [`SegmentError::Length`] if the
/// payload length exceeds the datagram; [`SegmentError::Spans`] if the messages do not fill it exactly.
#[inline(always)]
pub fn parse(payload: &[u8]) -> Result<Segment<'_>, SegmentError> {
    let segment = parse_header(payload)?;
    let mut messages = Messages::new(segment.block, Framing::U16Le);
    for _ in 0..segment.count {
        messages.next().ok_or(SegmentError::Spans)?;
    }
    if messages.rest().is_empty() { Ok(segment) } else { Err(SegmentError::Spans) }
}

/// As [`parse`], without a check of the messages.
#[inline(always)]
pub(super) fn parse_header(payload: &[u8]) -> Result<Segment<'_>, SegmentError> {
    let header = Header::read(payload).ok_or(SegmentError::Short)?;
    if header.version != VERSION {
        return Err(SegmentError::Version);
    }
    let end = HEADER_BYTES + usize::from(header.payload_length);
    Ok(segment(&header, payload.get(HEADER_BYTES..end).ok_or(SegmentError::Length)?))
}

/// The packet whose header states the length of this payload. The caller checks the version and the messages.
#[inline(always)]
pub fn parse_exact(payload: &[u8]) -> Option<Segment<'_>> {
    let (header, block) = (Header::read(payload)?, &payload[HEADER_BYTES..]);
    (usize::from(header.payload_length) == block.len()).then(|| segment(&header, block))
}

#[inline(always)]
fn segment<'a>(header: &Header, block: &'a [u8]) -> Segment<'a> {
    Segment {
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
        block,
    }
}

/// Appends one message to a segment's block: its u16 length and its body. Asserts a body of at most 65,535 bytes.
pub fn write_message(body: &[u8], block: &mut Vec<u8>) {
    let length = u16::try_from(body.len()).expect("an IEX-TP message is at most 65,535 bytes");
    block.extend_from_slice(&length.to_le_bytes());
    block.extend_from_slice(body);
}

/// Changes a segment's first sequence and stream offset in place, so that a replay has no gap between its passes.
/// `false` (and nothing changed) if `payload` is shorter than the header.
#[inline]
pub fn rewrite(payload: &mut [u8], first: u64, offset: u64) -> bool {
    let Some(bytes) = payload.first_chunk_mut::<HEADER_BYTES>() else { return false };
    bytes[OFFSET_AT..][..8].copy_from_slice(&offset.to_le_bytes());
    bytes[FIRST_AT..][..8].copy_from_slice(&first.to_le_bytes());
    true
}

/// Makes the send time of a packet later.
pub fn delay(payload: &mut [u8], by_ns: i64) {
    if let Some(header) = Header::read(payload) {
        payload[SEND_AT..][..8].copy_from_slice(&header.send_ns.saturating_add(by_ns).to_le_bytes());
    }
}
