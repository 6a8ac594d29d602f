//! The frames of a running session: DATA with its records, GAP, NAK and END.

use super::{FrameError, HEADER_BYTES, Header, SEQUENCE_END, check_sequence, kind, u32_at, u64_at};
use crate::wire::ring::{DESCRIPTOR_BYTES, Geometry};

/// Payload bytes of NAK.
pub const NAK_BYTES: usize = 8;
/// Payload bytes of GAP to a mirror of ours that gets datagrams. In ringfire it has none.
pub const GAP_BYTES: usize = 8;

/// NAK: records first..=last are missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Nak {
    pub first: u64,
    /// The last, inclusive.
    pub last: u64,
}

impl Nak {
    /// The frame.
    pub fn encode(&self) -> [u8; HEADER_BYTES + NAK_BYTES] {
        let mut out = [0; HEADER_BYTES + NAK_BYTES];
        let header = Header { kind: kind::NAK, bytes: NAK_BYTES as u32, sequence: self.first, ..Header::default() };
        out[..16].copy_from_slice(&header.encode());
        out[16..24].copy_from_slice(&self.last.to_le_bytes());
        out
    }

    /// Reads the payload after `header`. It accepts any range; the source decides what to send again.
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Nak, FrameError> {
        header.of(kind::NAK, payload, NAK_BYTES)?;
        Ok(Nak { first: header.sequence, last: u64_at(payload, 0) })
    }
}

/// GAP: records that the source cannot send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gap {
    /// The first of them; `None`: all below `to` (the only form in ringfire).
    pub from: Option<u64>,
    /// The next sequence that follows.
    pub to: u64,
}

impl Gap {
    /// Appends the frame.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        let bytes = if self.from.is_some() { GAP_BYTES as u32 } else { 0 };
        let header = Header { kind: kind::GAP, bytes, sequence: self.to, ..Header::default() };
        out.extend_from_slice(&header.encode());
        if let Some(from) = self.from {
            out.extend_from_slice(&from.to_le_bytes());
        }
    }

    /// Reads the payload after `header`.
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Gap, FrameError> {
        let from = match header.bytes {
            0 => None,
            _ => {
                header.of(kind::GAP, payload, GAP_BYTES)?;
                Some(u64_at(payload, 0))
            }
        };
        check_sequence(header.sequence)?;
        Ok(Gap { from, to: header.sequence })
    }
}

/// The reason of END: its `count`. Unknown numbers are read as [`EndReason::Other`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// No reason that is known here.
    Other = 0,
    /// The ring was replaced: connect again.
    SourceReplaced = 1,
    /// No proof of the source's key.
    KeyRequired = 2,
}

impl EndReason {
    /// The frame.
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        Header { kind: kind::END, count: self as u16, ..Header::default() }.encode()
    }

    /// Reads a header's `count`.
    pub fn decode(header: &Header) -> EndReason {
        match header.count {
            1 => EndReason::SourceReplaced,
            2 => EndReason::KeyRequired,
            _ => EndReason::Other,
        }
    }
}

/// The records of a DATA frame: a cursor over (slot payload, blob). The blob is empty for a ring without an arena.
#[derive(Clone, Copy, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    payload_bytes: usize,
    has_arena: bool,
    count: u16,
}

impl<'a> Records<'a> {
    /// The records of a frame with this header and payload, checked in full: they fill the payload exactly, and none has a
    /// sequence that cannot be.
    pub fn new(geometry: &Geometry, header: &Header, payload: &'a [u8]) -> Result<Records<'a>, FrameError> {
        let count = header.count;
        let wrong = FrameError::Records { count, bytes: payload.len() };
        check_sequence(header.sequence)?;
        if header.sequence + u64::from(count) > SEQUENCE_END {
            return Err(FrameError::Sequence { sequence: header.sequence });
        }
        let payload_bytes = geometry.payload_bytes();
        let records = Records { rest: payload, payload_bytes, has_arena: geometry.has_arena(), count };
        let slots = usize::from(count).checked_mul(payload_bytes).ok_or(wrong)?;
        if count == 0 || slots > payload.len() || (!records.has_arena && slots != payload.len()) {
            return Err(wrong);
        }
        if records.has_arena {
            let mut at = 0usize;
            for _ in 0..count {
                at = at.checked_add(payload_bytes).filter(|&end| end <= payload.len()).ok_or(wrong)?;
                at = at.checked_add(blob_bytes(&payload[..at])).filter(|&end| end <= payload.len()).ok_or(wrong)?;
            }
            if at != payload.len() {
                return Err(wrong);
            }
        }
        Ok(records)
    }
}

/// The length that the descriptor at the end of a slot payload names.
fn blob_bytes(slot: &[u8]) -> usize {
    u32_at(slot, slot.len() - DESCRIPTOR_BYTES + 8) as usize
}

impl<'a> Iterator for Records<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        if self.count == 0 {
            return None;
        }
        self.count -= 1;
        let (slot, rest) = self.rest.split_at(self.payload_bytes);
        let (blob, rest) = if self.has_arena { rest.split_at(blob_bytes(slot)) } else { rest.split_at(0) };
        self.rest = rest;
        Some((slot, blob))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (usize::from(self.count), Some(usize::from(self.count)))
    }
}

impl ExactSizeIterator for Records<'_> {}
