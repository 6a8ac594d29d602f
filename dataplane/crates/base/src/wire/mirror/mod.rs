//! The replication protocol: version 1 of the protocol of the crate ringfire (0.5), and our extension of it (kinds from 0x40).
//!
//! Little-endian. A frame is a 16-byte header (kind u8, flags u8, count u16, payload bytes u32, sequence u64) and its
//! payload, the same on TCP and in datagrams. Only a mirror whose HELLO has the flag
//! [`hello_flag::EXTENDED`] gets frames of the extension.

mod handshake;
mod records;
pub mod reports;

use core::net::Ipv4Addr;

pub use self::handshake::{
    Accept, Announce, Ext, GEOMETRY_BYTES, GeometryError, Greeting, Hello, PROOF_BYTES, Proof, file_bytes, same_layout,
};
pub use self::records::{EndReason, Gap, Nak, Records};

/// Bytes of a frame's header.
pub const HEADER_BYTES: usize = 16;
/// First payload bytes of HELLO, as a little-endian number.
pub const HELLO_MAGIC: u64 = 0x5249_4E47_4D49_5252;
/// The only version that is supported.
pub const VERSION: u32 = 1;
/// In HELLO's sequence: send only new records.
pub const WANT_NEW: u64 = 0;
/// HELLO's sequence: all that is retained.
pub const WANT_OLDEST: u64 = u64::MAX;
/// Bytes after the frame in a datagram of an extended session: counter u64, then tag u64 (see `docs/formats/mirror.md`).
pub const TRAILER_BYTES: usize = 16;
/// Most bytes of a DATA frame on TCP, header included, unless a single record is longer (the limit of ringfire).
pub const STREAM_FRAME_BYTES: usize = 1 << 20;
/// Most records that one NAK asks for (the limit of ringfire: 16 bits).
pub const NAK_RECORDS_MAX: u64 = 65_535;
/// Longest payload of a UDP datagram over IPv4: 65,535 minus both headers.
pub const DATAGRAM_BYTES_MAX: usize = 65_507;
/// Shortest datagram budget: a header and one 8-byte record (the limit of ringfire).
pub const DATAGRAM_BYTES_MIN: usize = 24;
/// Sequences lie below this: half of the number space, so that no sum of a sequence and a count or capacity wraps, and
/// far from the marker 2^64−1. At 10^9 records a second it lasts 292 years.
pub const SEQUENCE_END: u64 = 1 << 63;

/// The kind of a frame.
pub mod kind {
    /// Mirror → source, first on TCP: the wanted sequence.
    pub const HELLO: u8 = 1;
    /// Source → mirror, the answer: the ring's layout and the first sequence that follows.
    pub const GEOMETRY: u8 = 2;
    /// Source → mirror: consecutive records.
    pub const DATA: u8 = 3;
    /// Source → mirror, TCP: the next sequence that follows; the source has lost the ones before it.
    pub const GAP: u8 = 4;
    /// Source → mirror: the last published (TCP) or sent (UDP) sequence.
    pub const HEARTBEAT: u8 = 5;
    /// Mirror → source, TCP: records first..=last are missing.
    pub const NAK: u8 = 6;
    /// Source → mirror, TCP, after GEOMETRY: the address that datagrams come from.
    pub const MULTICAST: u8 = 7;
    /// Mirror → source, UDP: send datagrams to the sender of this one.
    pub const PUNCH: u8 = 8;
    /// Ours, source → mirror, last of its greeting: incarnation, 64-bit session and token.
    pub const EXT: u8 = 0x40;
    /// Ours, mirror → source, after EXT when a key is set: nonce and proof.
    pub const PROOF: u8 = 0x41;
    /// Ours, source → mirror, the answer: proof, and the sealed group key.
    pub const ACCEPT: u8 = 0x42;
    /// Ours, source → mirror: the session ends; `count` is the reason ([`super::EndReason`]).
    pub const END: u8 = 0x43;
}

/// Bits of HELLO's flags (in its payload).
pub mod hello_flag {
    /// Can receive unicast datagrams.
    pub const UNICAST: u8 = 0x01;
    pub const PREFER_UNICAST: u8 = 0x02;
    /// Ours: supports the extension.
    pub const EXTENDED: u8 = 0x80;
}

/// Bits of GEOMETRY's flags (in its header).
pub mod geometry_flag {
    /// The wanted sequence is higher than the source's: its numbers began again.
    pub const AHEAD: u8 = 0x01;
    /// A MULTICAST frame follows: records come in datagrams.
    pub const DATAGRAMS: u8 = 0x02;
    /// Ours, only to an extended mirror: an EXT frame ends the greeting.
    pub const EXTENDED: u8 = 0x80;
}

/// Bits of HEARTBEAT's flags on TCP.
pub mod heartbeat_flag {
    /// Ours, only to an extended mirror: the source answers, but its ring's producer is stopped or stuck.
    pub const NO_PRODUCER: u8 = 0x80;
    /// With [`NO_PRODUCER`]: the ring can still grow, because its producer only stalls, or is a mirror.
    pub const MAY_GROW: u8 = 0x40;
}

/// Bits of EXT's features.
pub mod feature {
    /// The source has a key: a PROOF must follow.
    pub const KEYED: u32 = 0x1;
    /// Datagrams end in a trailer.
    pub const TRAILER: u32 = 0x2;
    /// The ring has the records of a live capture.
    pub const LIVE: u32 = 0x8;
    /// The incarnation of the producer's next ring will name this one.
    pub const LINKED: u32 = 0x10;
}

/// An invalid frame. Each cause has a counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// Fewer bytes than the frame needs.
    #[error("{bytes} bytes are not a complete frame")]
    Short {
        /// How many there are.
        bytes: usize,
    },
    /// A kind that is not allowed at this point.
    #[error("frame kind {kind} is not allowed here")]
    Kind { kind: u8 },
    /// The payload's length is not that of the kind.
    #[error("frame kind {kind} has {bytes} payload bytes")]
    Length {
        kind: u8,
        /// The length in its header.
        bytes: u32,
    },
    /// HELLO without its magic.
    #[error("HELLO does not begin with its magic")]
    Magic,
    /// Another protocol version.
    #[error("protocol version {version}, but only 1 is supported")]
    Version {
        /// The version in HELLO.
        version: u32,
    },
    /// MULTICAST names an address that is neither a group nor 0.0.0.0.
    #[error("MULTICAST has {group}, which is not a multicast group")]
    Group {
        /// The address in the frame.
        group: Ipv4Addr,
    },
    /// GEOMETRY describes no ring.
    #[error("GEOMETRY: {0}")]
    Geometry(#[from] GeometryError),
    /// DATA whose records do not fill it exactly.
    #[error("DATA of {count} records does not fit its {bytes} bytes")]
    Records {
        /// Records it announces.
        count: u16,
        bytes: usize,
    },
    /// A sequence at or beyond [`SEQUENCE_END`], or 0 where there is none.
    #[error("sequence {sequence} is impossible")]
    Sequence { sequence: u64 },
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The 16 bytes that begin every frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Header {
    /// See [`kind`].
    pub kind: u8,
    /// By kind; in datagrams the source's session byte.
    pub flags: u8,
    /// Records of DATA; the reason of END.
    pub count: u16,
    /// Payload bytes.
    pub bytes: u32,
    /// By kind.
    pub sequence: u64,
}

impl Header {
    /// A frame without payload.
    pub fn bare(kind: u8, flags: u8, sequence: u64) -> Header {
        Header { kind, flags, count: 0, bytes: 0, sequence }
    }

    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[0] = self.kind;
        out[1] = self.flags;
        out[2..4].copy_from_slice(&self.count.to_le_bytes());
        out[4..8].copy_from_slice(&self.bytes.to_le_bytes());
        out[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        out
    }

    /// The header at the front of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Header, FrameError> {
        let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(FrameError::Short { bytes: bytes.len() });
        };
        Ok(Header {
            kind: head[0],
            flags: head[1],
            count: u16_at(head, 2),
            bytes: u32_at(head, 4),
            sequence: u64_at(head, 8),
        })
    }

    /// Bytes of the frame.
    pub fn frame_bytes(&self) -> usize {
        HEADER_BYTES + self.bytes as usize
    }

    /// Checks the payload length of this kind.
    fn of(&self, kind: u8, payload: &[u8], bytes: usize) -> Result<(), FrameError> {
        match () {
            () if self.kind != kind => Err(FrameError::Kind { kind: self.kind }),
            () if self.bytes as usize != bytes => Err(FrameError::Length { kind, bytes: self.bytes }),
            () if payload.len() < bytes => Err(FrameError::Short { bytes: HEADER_BYTES + payload.len() }),
            () => Ok(()),
        }
    }
}

fn check_sequence(sequence: u64) -> Result<(), FrameError> {
    match sequence {
        1..SEQUENCE_END => Ok(()),
        sequence => Err(FrameError::Sequence { sequence }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ring::Geometry;

    fn fixed() -> Geometry {
        Geometry { capacity: 1024, element_size: 72, flags: 0x11, slots_offset: 128, ..Geometry::default() }
    }

    fn blob_ring() -> Geometry {
        Geometry {
            capacity: 16,
            element_size: 40,
            slots_offset: 128,
            arena_offset: 768,
            arena_size: 1024,
            ..Geometry::default()
        }
    }

    #[test]
    fn frames_have_the_bytes_that_the_specification_gives() {
        let hello = Hello { wanted: 7, flags: hello_flag::UNICAST }.encode();
        let mut want = vec![1, 0, 0, 0, 16, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0];
        want.extend_from_slice(b"RRIMGNIR");
        want.extend_from_slice(&[1, 0, 0, 0, 1, 0, 0, 0]);
        assert_eq!(hello[..], want[..]);
        let announce = Announce {
            group: Ipv4Addr::new(239, 255, 0, 1),
            port: 7401,
            datagram_bytes: 1472,
            ttl: 1,
            session: 9,
            token: 0x0102_0304,
        };
        let want = [239, 255, 0, 1, 0xE9, 0x1C, 0xC0, 5, 1, 9, 4, 3, 2, 1, 0, 0];
        assert_eq!(announce.encode()[16..], want);
        assert_eq!(announce.encode()[..8], [7, 0, 0, 0, 16, 0, 0, 0]);
        let nak = Nak { first: 5, last: 9 }.encode();
        assert_eq!(nak[..], [6, 0, 0, 0, 8, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        let mut gap = Vec::new();
        Gap { from: None, to: 258 }.encode_into(&mut gap);
        assert_eq!(gap, [4, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        let greeting = Greeting { geometry: blob_ring(), flags: geometry_flag::DATAGRAMS, first: 3 }.encode();
        assert_eq!(greeting[..16], [2, 2, 0, 0, 48, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(greeting[16..28], [16, 0, 0, 0, 0, 0, 0, 0, 40, 0, 0, 0]);
        assert_eq!(greeting[44..], [128, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn frames_come_back() {
        let frame = Hello { wanted: WANT_OLDEST, flags: 0x83 }.encode();
        let header = Header::decode(&frame).unwrap();
        assert_eq!(Hello::decode(&header, &frame[16..]), Ok(Hello { wanted: WANT_OLDEST, flags: 0x83 }));
        let greeting = Greeting { geometry: blob_ring(), flags: 0x83, first: 12 };
        let frame = greeting.encode();
        assert_eq!(Greeting::decode(&Header::decode(&frame).unwrap(), &frame[16..]), Ok(greeting));
        for gap in [Gap { from: None, to: 9 }, Gap { from: Some(3), to: 9 }] {
            let mut frame = Vec::new();
            gap.encode_into(&mut frame);
            assert_eq!(Gap::decode(&Header::decode(&frame).unwrap(), &frame[16..]), Ok(gap));
        }
        let ext = Ext { incarnation: 1, session: 2, token: 3, nonce: [4; 16], features: feature::KEYED };
        let frame = ext.encode();
        assert_eq!(Ext::decode(&Header::decode(&frame).unwrap(), &frame[16..]), Ok(ext));
        let proof = Proof { nonce: [1; 16], mac: [2; 32] };
        let frame = proof.encode();
        assert_eq!(Proof::decode(&Header::decode(&frame).unwrap(), &frame[16..]), Ok(proof));
        let accept = Accept { mac: [1; 32], sealed_group_key: [2; 32] };
        let frame = accept.encode();
        assert_eq!(Accept::decode(&Header::decode(&frame).unwrap(), &frame[16..]), Ok(accept));
        let end = Header::decode(&EndReason::KeyRequired.encode()).unwrap();
        assert_eq!((end.kind, EndReason::decode(&end)), (kind::END, EndReason::KeyRequired));
    }

    #[test]
    fn impossible_layouts_are_refused() {
        assert_eq!(file_bytes(&fixed()), Ok(128 + 1024 * 72));
        assert_eq!(file_bytes(&blob_ring()), Ok(768 + 64 + 1024));
        type Change = fn(&mut Geometry);
        let changes: [(Change, GeometryError); 10] = [
            (|g| g.capacity = 0, GeometryError::Capacity(0)),
            (|g| g.capacity = 1 << 63, GeometryError::TooLarge),
            (|g| g.element_size = 12, GeometryError::ElementSize(12)),
            (|g| g.registry_count = u32::MAX, GeometryError::SlotsOffset(128)),
            (|g| g.slots_offset = 64, GeometryError::SlotsOffset(64)),
            (|g| g.arena_offset = 704, GeometryError::ArenaOffset(704)),
            (|g| g.arena_size = 32, GeometryError::ArenaSize(32)),
            (|g| g.arena_size = 1 << 63, GeometryError::TooLarge),
            (|g| g.element_size = 16, GeometryError::Descriptor(16)),
            (|g| g.arena_offset = 0, GeometryError::ArenaOffset(0)),
        ];
        for (change, error) in changes {
            let mut geometry = blob_ring();
            change(&mut geometry);
            // A large arena needs a place that is a multiple of 64 below the end of numbers.
            if geometry.arena_size == 1 << 63 {
                geometry.arena_offset = (1 << 63) + 64;
            }
            assert_eq!(file_bytes(&geometry), Err(error));
        }
    }

    #[test]
    fn data_is_walked_record_by_record_and_refused_when_it_does_not_fit() {
        let geometry = blob_ring();
        let mut payload = Vec::new();
        for blob in [&b"abc"[..], b"", b"defgh"] {
            payload.extend_from_slice(&[7; 16]);
            payload.extend_from_slice(&99u64.to_le_bytes());
            payload.extend_from_slice(&(blob.len() as u32).to_le_bytes());
            payload.extend_from_slice(&5u32.to_le_bytes());
            payload.extend_from_slice(blob);
        }
        let header = Header { kind: kind::DATA, flags: 0, count: 3, bytes: payload.len() as u32, sequence: 10 };
        let records = Records::new(&geometry, &header, &payload).unwrap();
        assert_eq!(records.map(|(_, blob)| blob).collect::<Vec<_>>(), [&b"abc"[..], b"", b"defgh"]);
        for wrong in [&payload[..payload.len() - 1], &payload[..payload.len() - 8], &payload[..3], &[]] {
            assert!(Records::new(&geometry, &header, wrong).is_err());
        }
        for count in [0, 2, 4, u16::MAX] {
            assert!(Records::new(&geometry, &Header { count, ..header }, &payload).is_err());
        }
        for sequence in [0, SEQUENCE_END - 2, SEQUENCE_END, u64::MAX] {
            let header = Header { sequence, ..header };
            assert_eq!(Records::new(&geometry, &header, &payload).unwrap_err(), FrameError::Sequence { sequence });
        }
        let fixed = fixed();
        let header = Header { count: 2, bytes: 128, ..header };
        assert_eq!(Records::new(&fixed, &header, &[3; 128]).unwrap().count(), 2);
        assert!(Records::new(&fixed, &header, &[3; 129]).is_err());
    }
}
