//! The frames that begin a session: HELLO, GEOMETRY, MULTICAST, EXT, PROOF and ACCEPT.

use core::net::Ipv4Addr;

use super::{FrameError, Header, SEQUENCE_END, VERSION, check_sequence, kind, u16_at, u32_at, u64_at};
use super::{HEADER_BYTES, HELLO_MAGIC};
use crate::wire::ring::{ARENA_HEADER_BYTES, DESCRIPTOR_BYTES, Geometry, HEADER_BYTES as RING_HEADER_BYTES};
use crate::wire::ring::{REGISTRY_ENTRY_BYTES, SEQUENCE_BYTES};

/// Payload bytes of HELLO.
pub const HELLO_BYTES: usize = 16;
/// Payload bytes of GEOMETRY.
pub const GEOMETRY_BYTES: usize = 48;
/// Payload bytes of MULTICAST.
pub const ANNOUNCE_BYTES: usize = 16;
/// Payload bytes of EXT.
pub const EXT_BYTES: usize = 44;
/// Payload bytes of PROOF.
pub const PROOF_BYTES: usize = 48;
/// Payload bytes of ACCEPT.
pub const ACCEPT_BYTES: usize = 64;

/// An impossible layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GeometryError {
    /// Not a power of two.
    #[error("capacity {0} is not a power of two")]
    Capacity(u64),
    /// Below 8 or not a multiple of it.
    #[error("element size {0} is not a multiple of 8")]
    ElementSize(u32),
    /// Inside header or registry, or not a multiple of 64.
    #[error("slots cannot begin at {0}")]
    SlotsOffset(u32),
    /// Inside the slots, not a multiple of 64, or absent although the arena has a size.
    #[error("the arena cannot begin at {0}")]
    ArenaOffset(u64),
    /// Not a power of two of at least 64.
    #[error("the arena cannot have {0} bytes")]
    ArenaSize(u64),
    /// A blob ring's slot without room for a descriptor.
    #[error("slots of {0} bytes have no space for a blob descriptor")]
    Descriptor(u32),
    /// More bytes than 64 bits count.
    #[error("the ring is larger than a file can be")]
    TooLarge,
}

/// HELLO: the request of a mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// [`WANT_NEW`], [`WANT_OLDEST`] or a sequence.
    pub wanted: u64,
    /// See [`hello_flag`].
    pub flags: u8,
}

impl Hello {
    /// The frame.
    pub fn encode(&self) -> [u8; HEADER_BYTES + HELLO_BYTES] {
        let mut out = [0; HEADER_BYTES + HELLO_BYTES];
        let header = Header { kind: kind::HELLO, flags: 0, count: 0, bytes: HELLO_BYTES as u32, sequence: self.wanted };
        out[..16].copy_from_slice(&header.encode());
        out[16..24].copy_from_slice(&HELLO_MAGIC.to_le_bytes());
        out[24..28].copy_from_slice(&VERSION.to_le_bytes());
        out[28] = self.flags;
        out
    }

    /// Reads the payload after `header`.
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Hello, FrameError> {
        header.of(kind::HELLO, payload, HELLO_BYTES)?;
        match (u64_at(payload, 0), u32_at(payload, 8)) {
            (HELLO_MAGIC, VERSION) => Ok(Hello { wanted: header.sequence, flags: payload[12] }),
            (HELLO_MAGIC, version) => Err(FrameError::Version { version }),
            _ => Err(FrameError::Magic),
        }
    }
}

/// GEOMETRY: the answer of a source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Greeting {
    /// The ring's layout.
    pub geometry: Geometry,
    /// See [`geometry_flag`].
    pub flags: u8,
    /// The first sequence that the source will send.
    pub first: u64,
}

impl Greeting {
    /// The frame.
    pub fn encode(&self) -> [u8; HEADER_BYTES + GEOMETRY_BYTES] {
        let mut out = [0; HEADER_BYTES + GEOMETRY_BYTES];
        let header = Header {
            kind: kind::GEOMETRY,
            flags: self.flags,
            count: 0,
            bytes: GEOMETRY_BYTES as u32,
            sequence: self.first,
        };
        out[..16].copy_from_slice(&header.encode());
        let geometry = &self.geometry;
        out[16..24].copy_from_slice(&geometry.capacity.to_le_bytes());
        out[24..28].copy_from_slice(&geometry.element_size.to_le_bytes());
        out[28..32].copy_from_slice(&geometry.flags.to_le_bytes());
        out[32..40].copy_from_slice(&geometry.schema_sig.to_le_bytes());
        out[40..44].copy_from_slice(&geometry.registry_count.to_le_bytes());
        out[44..48].copy_from_slice(&geometry.slots_offset.to_le_bytes());
        out[48..56].copy_from_slice(&geometry.arena_offset.to_le_bytes());
        out[56..64].copy_from_slice(&geometry.arena_size.to_le_bytes());
        out
    }

    /// Reads the payload after `header`; the layout is checked (see [`file_bytes`]).
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Greeting, FrameError> {
        header.of(kind::GEOMETRY, payload, GEOMETRY_BYTES)?;
        let geometry = Geometry {
            capacity: u64_at(payload, 0),
            element_size: u32_at(payload, 8),
            flags: u32_at(payload, 12),
            schema_sig: u64_at(payload, 16),
            registry_count: u32_at(payload, 24),
            slots_offset: u32_at(payload, 28),
            arena_offset: u64_at(payload, 32),
            arena_size: u64_at(payload, 40),
        };
        file_bytes(&geometry)?;
        check_sequence(header.sequence)?;
        Ok(Greeting { geometry, flags: header.flags, first: header.sequence })
    }
}

/// Bytes of the file that a layout needs.
pub fn file_bytes(geometry: &Geometry) -> Result<u64, GeometryError> {
    let Geometry { capacity, element_size, slots_offset, arena_offset, arena_size, .. } = *geometry;
    if !capacity.is_power_of_two() {
        return Err(GeometryError::Capacity(capacity));
    }
    if element_size < SEQUENCE_BYTES as u32 || !element_size.is_multiple_of(8) {
        return Err(GeometryError::ElementSize(element_size));
    }
    let registry_end = RING_HEADER_BYTES as u64 + u64::from(geometry.registry_count) * REGISTRY_ENTRY_BYTES as u64;
    if u64::from(slots_offset) < registry_end || !slots_offset.is_multiple_of(64) {
        return Err(GeometryError::SlotsOffset(slots_offset));
    }
    let slots = capacity.checked_mul(u64::from(element_size)).ok_or(GeometryError::TooLarge)?;
    let slots_end = slots.checked_add(u64::from(slots_offset)).ok_or(GeometryError::TooLarge)?;
    // A sequence and a capacity are added here and there; both are below half of the number space.
    if capacity >= SEQUENCE_END {
        return Err(GeometryError::TooLarge);
    }
    if arena_offset == 0 {
        return if arena_size == 0 { Ok(slots_end) } else { Err(GeometryError::ArenaOffset(0)) };
    }
    if arena_offset < slots_end || !arena_offset.is_multiple_of(64) {
        return Err(GeometryError::ArenaOffset(arena_offset));
    }
    if !arena_size.is_power_of_two() || arena_size < 64 {
        return Err(GeometryError::ArenaSize(arena_size));
    }
    if (element_size as usize) < SEQUENCE_BYTES + DESCRIPTOR_BYTES {
        return Err(GeometryError::Descriptor(element_size));
    }
    let arena = arena_size.checked_add(ARENA_HEADER_BYTES).ok_or(GeometryError::TooLarge)?;
    arena_offset.checked_add(arena).ok_or(GeometryError::TooLarge)
}

/// Whether both layouts have the same slots and arena. Flags may differ: a mirror has its own.
pub fn same_layout(one: &Geometry, other: &Geometry) -> bool {
    Geometry { flags: 0, ..*one } == Geometry { flags: 0, ..*other }
}

/// MULTICAST: the group or the address that sends the datagrams.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Announce {
    /// The group; 0.0.0.0 is unicast.
    pub group: Ipv4Addr,
    /// The group's port, or the source's that PUNCH goes to.
    pub port: u16,
    /// Bytes of a datagram, at most 65,535.
    pub datagram_bytes: u16,
    /// Time to live.
    pub ttl: u8,
    /// Each datagram has it in its flags.
    pub session: u8,
    /// The content of PUNCH (extended mirrors use that of EXT).
    pub token: u32,
}

impl Announce {
    /// The frame.
    pub fn encode(&self) -> [u8; HEADER_BYTES + ANNOUNCE_BYTES] {
        let mut out = [0; HEADER_BYTES + ANNOUNCE_BYTES];
        let header = Header { kind: kind::MULTICAST, bytes: ANNOUNCE_BYTES as u32, ..Header::default() };
        out[..16].copy_from_slice(&header.encode());
        out[16..20].copy_from_slice(&self.group.octets());
        out[20..22].copy_from_slice(&self.port.to_le_bytes());
        out[22..24].copy_from_slice(&self.datagram_bytes.to_le_bytes());
        out[24] = self.ttl;
        out[25] = self.session;
        out[26..30].copy_from_slice(&self.token.to_le_bytes());
        out
    }

    /// Reads the payload after `header`.
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Announce, FrameError> {
        header.of(kind::MULTICAST, payload, ANNOUNCE_BYTES)?;
        let group = Ipv4Addr::new(payload[0], payload[1], payload[2], payload[3]);
        if !group.is_multicast() && !group.is_unspecified() {
            return Err(FrameError::Group { group });
        }
        Ok(Announce {
            group,
            port: u16_at(payload, 4),
            datagram_bytes: u16_at(payload, 6),
            ttl: payload[8],
            session: payload[9],
            token: u32_at(payload, 10),
        })
    }
}

/// EXT: additional values for sluice's own mirrors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ext {
    /// The ring's incarnation; 0 is none.
    pub incarnation: u64,
    /// The session; without a key it is the tag of each unicast datagram.
    pub session: u64,
    /// The content of PUNCH.
    pub token: u64,
    /// The source's part of the session keys.
    pub nonce: [u8; 16],
    /// See [`feature`].
    pub features: u32,
}

impl Ext {
    /// The frame.
    pub fn encode(&self) -> [u8; HEADER_BYTES + EXT_BYTES] {
        let mut out = [0; HEADER_BYTES + EXT_BYTES];
        let header = Header { kind: kind::EXT, bytes: EXT_BYTES as u32, ..Header::default() };
        out[..16].copy_from_slice(&header.encode());
        out[16..24].copy_from_slice(&self.incarnation.to_le_bytes());
        out[24..32].copy_from_slice(&self.session.to_le_bytes());
        out[32..40].copy_from_slice(&self.token.to_le_bytes());
        out[40..56].copy_from_slice(&self.nonce);
        out[56..60].copy_from_slice(&self.features.to_le_bytes());
        out
    }

    /// Reads the payload after `header`.
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Ext, FrameError> {
        header.of(kind::EXT, payload, EXT_BYTES)?;
        Ok(Ext {
            incarnation: u64_at(payload, 0),
            session: u64_at(payload, 8),
            token: u64_at(payload, 16),
            nonce: payload[24..40].try_into().expect("16 bytes"),
            features: u32_at(payload, 40),
        })
    }
}

/// PROOF: the mirror knows the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proof {
    /// The mirror's part of the session keys.
    pub nonce: [u8; 16],
    /// HMAC-SHA256 over the greeting and the nonce.
    pub mac: [u8; 32],
}

impl Proof {
    /// The frame.
    pub fn encode(&self) -> [u8; HEADER_BYTES + PROOF_BYTES] {
        let mut out = [0; HEADER_BYTES + PROOF_BYTES];
        let header = Header { kind: kind::PROOF, bytes: PROOF_BYTES as u32, ..Header::default() };
        out[..16].copy_from_slice(&header.encode());
        out[16..32].copy_from_slice(&self.nonce);
        out[32..64].copy_from_slice(&self.mac);
        out
    }

    /// Reads the payload after `header`.
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Proof, FrameError> {
        header.of(kind::PROOF, payload, PROOF_BYTES)?;
        Ok(Proof {
            nonce: payload[..16].try_into().expect("16 bytes"),
            mac: payload[16..48].try_into().expect("32 bytes"),
        })
    }
}

/// ACCEPT: the source knows the key too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Accept {
    /// HMAC-SHA256 over greeting, nonce and sealed group key.
    pub mac: [u8; 32],
    /// The group's key, masked under the session's.
    pub sealed_group_key: [u8; 32],
}

impl Accept {
    /// The frame.
    pub fn encode(&self) -> [u8; HEADER_BYTES + ACCEPT_BYTES] {
        let mut out = [0; HEADER_BYTES + ACCEPT_BYTES];
        let header = Header { kind: kind::ACCEPT, bytes: ACCEPT_BYTES as u32, ..Header::default() };
        out[..16].copy_from_slice(&header.encode());
        out[16..48].copy_from_slice(&self.mac);
        out[48..80].copy_from_slice(&self.sealed_group_key);
        out
    }

    /// Reads the payload after `header`.
    pub fn decode(header: &Header, payload: &[u8]) -> Result<Accept, FrameError> {
        header.of(kind::ACCEPT, payload, ACCEPT_BYTES)?;
        Ok(Accept {
            mac: payload[..32].try_into().expect("32 bytes"),
            sealed_group_key: payload[32..64].try_into().expect("32 bytes"),
        })
    }
}
