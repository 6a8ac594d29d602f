//! The arbiter's output for the store: frames with the messages to store, and events between them.
//!
//! `T` is the frame's token; this module knows only that it is moved.

use core::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::units::{CaptureClock, Side, StreamId};
use crate::wire::framing::envelope::Envelope;
use crate::wire::framing::marks::{Lag, Marks, Point};
use crate::wire::framing::segment::{Framing, SessionKey};

/// A run of messages inside a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageSpan {
    /// The stream.
    pub stream: StreamId,
    /// Sequence of the first message.
    pub first: u64,
    /// Messages.
    pub count: u32,
    /// The position of the first message's length, from the start of the packet.
    pub offset: u32,
    /// Bytes of the run, prefixes included.
    pub bytes: u32,
    /// How to separate the messages.
    pub framing: Framing,
    /// First arrivals inside a recorded gap.
    pub late_fill: bool,
    /// The publisher's send time; `None` if the protocol has none.
    pub send_ns: Option<i64>,
}

/// One item of the link from an arbiter to a store. Its fields are ordered so that no field of one variant lies inside a
/// word of another's token: then moving an item is copying aligned words.
#[derive(Debug)]
#[repr(C, u64)]
pub enum StoreItem<T> {
    /// A frame: its messages (merged record), its bytes (raw record), or both. The token returns to the pool after the copy.
    Frame {
        /// The side that it came from.
        side: Side,
        /// Keep the frame's own bytes.
        raw: bool,
        /// The frame.
        token: T,
        /// The messages to keep.
        messages: Option<MessageSpan>,
    },
    /// Records that the arbiter copied (see [`CopiedRecord`]): what the reorder window gave back, and the gaps between.
    Copies {
        /// A frame of the copy pool.
        token: T,
    },
    /// A stream's first appearance; it precedes everything that names the stream.
    StreamBegin {
        /// The stream.
        stream: StreamId,
        /// The run's creation id inside the session.
        run: u32,
        /// The first sequence that counts.
        base: u64,
        /// When it began, UTC ns: in the time of its packets where they come from a file.
        capture_ns: i64,
        /// Its session.
        key: SessionKey,
    },
    /// A stream's end: nothing of it follows.
    StreamEnd {
        /// The stream.
        stream: StreamId,
        /// When it ended, UTC ns: in the time of its packets where they come from a file.
        capture_ns: i64,
    },
}

/// In a [`StoreItem::StreamBegin`]: the item has the group of one side, for the stream that begins next.
const GROUP_OF_SIDE: StreamId = StreamId(u32::MAX);
/// The same for a heartbeat and for the end mark of an open stream.
const HEARTBEAT: StreamId = StreamId(u32::MAX - 1);
const END_MARK: StreamId = StreamId(u32::MAX - 2);
const GAP_EDGE: StreamId = StreamId(u32::MAX - 3);
/// The same for a lag. The lower 16 bits have its milliseconds.
const LAG: u32 = 1 << 31;

/// The items of one [`StoreItem::marks`] for which a link keeps room: two heartbeats, the end mark, and both edges of one gap.
/// A live feed sends one heartbeat a second, and its marks are passed on more often. Lags and the edges of further gaps wait like other events.
pub const MARK_ITEMS_MAX: usize = 5;

impl<T> StoreItem<T> {
    /// The marks of a stream as events.
    pub fn marks(stream: StreamId, key: SessionKey, marks: &Marks) -> impl Iterator<Item = StoreItem<T>> {
        let points = [(HEARTBEAT, marks.first_heartbeat), (HEARTBEAT, marks.last_heartbeat), (END_MARK, marks.end)];
        let edges = marks.gap_edges.iter().map(|&point| (GAP_EDGE, Some(point)));
        let lags = marks.lags.iter().map(|lag| (StreamId(LAG | u32::from(lag.millis)), Some(lag.from)));
        edges.chain(lags).chain(points).filter_map(move |(kind, point)| {
            let Point { next, at_ns } = point?;
            Some(StoreItem::StreamBegin { stream: kind, run: stream.0, base: next, capture_ns: at_ns, key })
        })
    }

    /// Reads an item of [`StoreItem::marks`].
    pub fn as_marks(&self) -> Option<(StreamId, Marks)> {
        let StoreItem::StreamBegin { stream: kind, run, base, capture_ns, .. } = *self else { return None };
        let point = Point { next: base, at_ns: capture_ns };
        let mut marks = Marks::default();
        match kind {
            HEARTBEAT => marks.note_heartbeat(point),
            END_MARK => marks.note_end(point),
            GAP_EDGE => marks.note_gap_edge(point),
            StreamId(id) if id >> 16 == LAG >> 16 => marks.note_lag(Lag { from: point, millis: id as u16 }),
            _ => return None,
        }
        Some((StreamId(run), marks))
    }

    /// The group of a side. It travels as an event, because an event is never lost and needs no frame.
    pub fn group(key: SessionKey, side: Side, group: SocketAddr) -> StoreItem<T> {
        let address = match group.ip() {
            IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
            IpAddr::V6(address) => address.to_bits(),
        };
        let (run, base) = (u32::from(side.0) << 16 | u32::from(group.port()), (address >> 64) as u64);
        StoreItem::StreamBegin { stream: GROUP_OF_SIDE, run, base, capture_ns: address as i64, key }
    }

    /// Reads an item of [`StoreItem::group`].
    pub fn as_group(&self) -> Option<(Side, SocketAddr)> {
        let StoreItem::StreamBegin { stream: GROUP_OF_SIDE, run, base, capture_ns, .. } = *self else { return None };
        let address = Ipv6Addr::from_bits(u128::from(base) << 64 | u128::from(capture_ns as u64));
        Some((Side((run >> 16) as u8), SocketAddr::new(address.to_canonical(), run as u16)))
    }
}

/// Bytes before a copied record's body.
pub const COPIED_HEADER_BYTES: usize = 32;
/// Longest body: a UDP payload's.
pub const COPIED_BODY_BYTES_MAX: usize = u16::MAX as usize;

/// One record of a copy frame. Many share a frame, so that a full window travels in few frames whatever its gaps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopiedRecord<'a> {
    /// The stream.
    pub stream: StreamId,
    /// Its sequence; for a gap the first missing one.
    pub sequence: u64,
    /// Its content.
    pub kind: Copied<'a>,
}

/// The content of a copied record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Copied<'a> {
    /// A message.
    Message {
        /// The side that delivered it.
        side: Side,
        /// Capture time, UTC ns.
        capture_ns: i64,
        /// The clock of that time.
        clock: CaptureClock,
        /// The publisher's send time; `None` if the protocol has none.
        send_ns: Option<i64>,
        /// A first arrival inside a recorded gap.
        late_fill: bool,
        /// Its body.
        body: &'a [u8],
    },
    /// A residual gap, before the message that follows it.
    Gap {
        /// Last missing sequence.
        last: u64,
        /// When it was declared, UTC ns.
        capture_ns: i64,
    },
}

const FLAG_GAP: u8 = 1;
const FLAG_LATE: u8 = 2;
const FLAG_SEND: u8 = 4;
/// In the place of a record: an envelope follows.
const FLAG_ENVELOPE: u8 = 8;
/// The flags from this bit on hold the number of the clock.
const CLOCK_SHIFT: u32 = 4;

impl CopiedRecord<'_> {
    /// Bytes that [`CopiedRecord::encode`] appends.
    pub fn encoded_bytes(&self) -> usize {
        COPIED_HEADER_BYTES
            + match self.kind {
                Copied::Message { body, .. } => body.len(),
                Copied::Gap { .. } => 8,
            }
    }

    /// Appends the record: body length u16, side u8, flags u8, stream u32, sequence u64, capture i64, send i64, body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let last_bytes;
        let (side, flags, capture_ns, send_ns, body): (u8, u8, i64, i64, &[u8]) = match self.kind {
            Copied::Message { side, capture_ns, clock, send_ns, late_fill, body } => {
                let late = if late_fill { FLAG_LATE } else { 0 };
                let flags = late | if send_ns.is_some() { FLAG_SEND } else { 0 } | (clock as u8) << CLOCK_SHIFT;
                (side.0, flags, capture_ns, send_ns.unwrap_or(0), body)
            }
            Copied::Gap { last, capture_ns } => {
                last_bytes = last.to_le_bytes();
                (0, FLAG_GAP, capture_ns, 0, &last_bytes)
            }
        };
        assert!(body.len() <= COPIED_BODY_BYTES_MAX, "a body of {} bytes", body.len());
        out.extend_from_slice(&(body.len() as u16).to_le_bytes());
        out.extend_from_slice(&[side, flags]);
        out.extend_from_slice(&self.stream.0.to_le_bytes());
        out.extend_from_slice(&self.sequence.to_le_bytes());
        out.extend_from_slice(&capture_ns.to_le_bytes());
        out.extend_from_slice(&send_ns.to_le_bytes());
        out.extend_from_slice(body);
    }
}

/// Iterates over the records of a copy frame.
#[derive(Clone, Copy, Debug)]
pub struct CopiedRecords<'a>(pub &'a [u8]);

impl<'a> CopiedRecords<'a> {
    /// Appends the envelope of the messages that follow in the frame: a mark of four bytes, first sequence u64, envelope.
    pub fn encode_envelope(envelope: Option<&Envelope<'_>>, out: &mut Vec<u8>) {
        out.extend_from_slice(&[envelope.is_some().into(), 0, 0, FLAG_ENVELOPE]);
        if let Some(envelope) = envelope {
            out.extend_from_slice(&envelope.first.to_le_bytes());
            envelope.encode(envelope.first, out);
        }
    }

    /// Takes what [`CopiedRecords::encode_envelope`] wrote, if that comes next. The iterator skips it.
    #[inline]
    pub fn take_envelope(&mut self) -> Option<Option<Envelope<'a>>> {
        let [is_some, _, _, FLAG_ENVELOPE, rest @ ..] = self.0 else { return None };
        self.0 = rest;
        let (first, rest) = if *is_some == 0 { return Some(None) } else { rest.split_first_chunk()? };
        let (envelope, rest) = Envelope::decode(u64::from_le_bytes(*first), rest)?;
        self.0 = rest;
        Some(Some(envelope))
    }
}

impl<'a> Iterator for CopiedRecords<'a> {
    type Item = CopiedRecord<'a>;

    #[inline]
    fn next(&mut self) -> Option<CopiedRecord<'a>> {
        self.take_envelope();
        let (header, rest) = self.0.split_first_chunk::<COPIED_HEADER_BYTES>()?;
        let u64_at = |at: usize| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(&header[at..at + 8]);
            u64::from_le_bytes(bytes)
        };
        let (body, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes([header[0], header[1]])))?;
        self.0 = rest;
        let capture_ns = u64_at(16) as i64;
        let kind = if header[3] & FLAG_GAP != 0 {
            Copied::Gap { last: u64::from_le_bytes(*body.first_chunk()?), capture_ns }
        } else {
            Copied::Message {
                side: Side(header[2]),
                capture_ns,
                clock: CaptureClock::of(header[3] >> CLOCK_SHIFT),
                send_ns: (header[3] & FLAG_SEND != 0).then(|| u64_at(24) as i64),
                late_fill: header[3] & FLAG_LATE != 0,
                body,
            }
        };
        let stream = StreamId(u32::from_le_bytes([header[4], header[5], header[6], header[7]]));
        Some(CopiedRecord { stream, sequence: u64_at(8), kind })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_records_come_back_as_they_went_in() {
        let message = |sequence, body, send_ns, late_fill| CopiedRecord {
            stream: StreamId(7),
            sequence,
            kind: Copied::Message {
                side: Side::B,
                capture_ns: -5,
                clock: if late_fill { CaptureClock::Nic } else { CaptureClock::Device },
                send_ns,
                late_fill,
                body,
            },
        };
        let records = [
            message(1, &b""[..], None, false),
            CopiedRecord { stream: StreamId(8), sequence: 2, kind: Copied::Gap { last: u64::MAX, capture_ns: 9 } },
            message(u64::MAX, &[9; 65_535][..], Some(i64::MIN), true),
        ];
        let mut bytes = Vec::new();
        for record in &records {
            let before = bytes.len();
            record.encode(&mut bytes);
            assert_eq!(bytes.len() - before, record.encoded_bytes());
        }
        assert_eq!(CopiedRecords(&bytes).collect::<Vec<_>>(), records);
        for cut in 0..80 {
            assert!(CopiedRecords(&bytes[..cut]).count() <= 2, "cut at {cut}");
        }
    }
}
