//! The ring file, version 2 of the format that the crate ringfire (0.5) defines: header, layout, type signature.
//!
//! All integers are little-endian. Order in the file: header (128 bytes), reader registry (optional), slots, arena
//! (optional). This module calculates and checks, and maps nothing. Each value of a header is checked before
//! use: any process with write access may have written it.

mod layout;
mod signature;
mod state;

pub use self::layout::{Geometry, LayoutError, RingLayoutRequest, Stride, oldest, padded};
pub use self::signature::{signature, signature_of};
pub use self::state::{RingState, incarnation_after};

/// First 8 bytes of a ring file, as a little-endian number; written last, so that a ring without it is not ready.
pub const MAGIC: u64 = 0x5249_4E47_4649_5245;
/// The first bytes of a blackboard of ringfire ("RINGBBOR").
pub const BLACKBOARD_MAGIC: u64 = 0x5249_4E47_4242_4F52;
/// The first bytes of ringfire's file with a reader's position ("SHM_OFFS"), which has 64 bytes.
pub const OFFSET_CHECKPOINT_MAGIC: u64 = 0x5348_4D5F_4F46_4653;
/// The only version of the format that is supported.
pub const VERSION: u32 = 2;
pub const HEADER_BYTES: usize = 128;
/// Bytes of one reader registry entry.
pub const REGISTRY_ENTRY_BYTES: usize = 64;
/// Bytes of the arena's own header.
pub const ARENA_HEADER_BYTES: u64 = 64;
/// Bytes of a blob's descriptor, the last of a slot's payload.
pub const DESCRIPTOR_BYTES: usize = 16;
/// Bytes of the sequence word that begins each slot.
pub const SEQUENCE_BYTES: usize = 8;
/// Blobs begin at multiples of this many bytes of the arena.
pub const BLOB_ALIGN: u64 = 64;

/// The file has lost its path, and has all records so far. Another file of the same ring may be at the path.
pub const MOVING: u64 = 0x4D4F_5645_0000_0001;
/// The writer has left the file, and continues the ring in the one at the path.
pub const MOVED: u64 = 0x4D4F_5645_0000_0002;
/// A process that serves the ring to mirrors holds a read lock on this byte of the file.
pub const SERVED_BYTE: u64 = 0;

/// Position of each header field, in bytes from the start of the file.
pub mod offset {
    pub const MAGIC: usize = 0;
    pub const VERSION: usize = 8;
    pub const ELEMENT_SIZE: usize = 12;
    pub const CAPACITY: usize = 16;
    pub const MASK: usize = 24;
    pub const WRITE_SEQ: usize = 32;
    /// Ours, in a word that only several producers use: see [`super::RingState`].
    pub const STATE: usize = 40;
    pub const FLAGS: usize = 48;
    pub const FUTEX_WORD: usize = 52;
    pub const WAITING: usize = 56;
    /// Added by sluice in the format's padding: the source of a mirror's ring; 0 if unknown.
    pub const SOURCE: usize = 60;
    pub const READ_SEQ: usize = 64;
    /// Ours, in a word that only several producers use: [`super::MOVING`], [`super::MOVED`] or 0.
    pub const MOVE: usize = READ_SEQ;
    pub const SCHEMA_SIG: usize = 72;
    pub const ARENA_OFFSET: usize = 80;
    pub const ARENA_SIZE: usize = 88;
    pub const REGISTRY_OFFSET: usize = 96;
    pub const REGISTRY_COUNT: usize = 100;
    pub const SLOTS_OFFSET: usize = 104;
    /// Added by sluice in unused bytes of the format: the ring's incarnation (0: the producer gives none).
    pub const INCARNATION: usize = 112;
    /// Ours: the producer's process id.
    pub const PRODUCER_PID: usize = 120;
    /// Ours: the producer's last heartbeat, monotonic milliseconds, wrapping; 0 if it sends none.
    pub const HEARTBEAT: usize = 124;
}

/// Bits of the header's flags.
pub mod flag {
    /// Readers follow the newest record; the producer does not wait for them.
    pub const LATEST_WINS: u32 = 0x1;
    /// The producer waits for its slowest registered reader.
    pub const LOSSLESS: u32 = 0x2;
    pub const SINGLE_PRODUCER: u32 = 0x10;
    /// Several producers: not supported, refused by name.
    pub const MULTI_PRODUCER: u32 = 0x20;
    pub const ARENA: u32 = 0x100;
    pub const REGISTRY: u32 = 0x200;
    /// Sequences may be missing; set on every mirror's ring.
    pub const SPARSE: u32 = 0x400;
}

/// Position of the registry, if there is one.
pub const REGISTRY_OFFSET: u32 = HEADER_BYTES as u32;

/// A ring's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Header {
    /// The layout.
    pub geometry: Geometry,
    /// The last published sequence; 0 while there is none.
    pub write_seq: u64,
    /// The ring's incarnation; 0 if the producer gives none.
    pub incarnation: u64,
    /// The producer's process id; 0 if it gives none.
    pub producer_pid: u32,
    /// The producer's last heartbeat, monotonic ms, wrapping; 0 if it sends none.
    pub heartbeat_ms: u32,
}

impl Header {
    /// The header's bytes, with 0 for the magic number: the producer writes it when the ring is ready.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let g = &self.geometry;
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(offset::VERSION, &VERSION.to_le_bytes());
        put(offset::ELEMENT_SIZE, &g.element_size.to_le_bytes());
        put(offset::CAPACITY, &g.capacity.to_le_bytes());
        put(offset::MASK, &g.capacity.wrapping_sub(1).to_le_bytes());
        put(offset::WRITE_SEQ, &self.write_seq.to_le_bytes());
        put(offset::FLAGS, &g.flags.to_le_bytes());
        put(offset::SCHEMA_SIG, &g.schema_sig.to_le_bytes());
        put(offset::ARENA_OFFSET, &g.arena_offset.to_le_bytes());
        put(offset::ARENA_SIZE, &g.arena_size.to_le_bytes());
        let registry_offset = if g.flags & flag::REGISTRY != 0 { REGISTRY_OFFSET } else { 0 };
        put(offset::REGISTRY_OFFSET, &registry_offset.to_le_bytes());
        put(offset::REGISTRY_COUNT, &g.registry_count.to_le_bytes());
        put(offset::SLOTS_OFFSET, &u64::from(g.slots_offset).to_le_bytes());
        put(offset::INCARNATION, &self.incarnation.to_le_bytes());
        put(offset::PRODUCER_PID, &self.producer_pid.to_le_bytes());
        put(offset::HEARTBEAT, &self.heartbeat_ms.to_le_bytes());
        bytes
    }

    /// Reads and checks the header of a file of `file_bytes`: all parts are inside the file.
    ///
    /// # Errors
    /// The first rule that is broken; MPMC rings, blackboards and offset checkpoints are refused by name.
    pub fn parse(bytes: &[u8], file_bytes: u64) -> Result<Header, LayoutError> {
        if let Some(magic) = bytes.first_chunk() {
            LayoutError::check_other(u64::from_le_bytes(*magic))?;
        }
        let Some(bytes) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(LayoutError::Short(bytes.len() as u64));
        };
        let u64_at = |at: usize| u64::from_le_bytes(*bytes[at..].first_chunk().expect("inside the header"));
        let u32_at = |at: usize| u32::from_le_bytes(*bytes[at..].first_chunk().expect("inside the header"));
        if u64_at(offset::MAGIC) != MAGIC {
            return Err(LayoutError::Magic(u64_at(offset::MAGIC)));
        }
        if u32_at(offset::VERSION) != VERSION {
            return Err(LayoutError::Version(u32_at(offset::VERSION)));
        }
        let misplaced = |part, offset| LayoutError::Misplaced { part, offset };
        let slots_offset = u64_at(offset::SLOTS_OFFSET);
        let geometry = Geometry {
            capacity: u64_at(offset::CAPACITY),
            element_size: u32_at(offset::ELEMENT_SIZE),
            flags: u32_at(offset::FLAGS),
            schema_sig: u64_at(offset::SCHEMA_SIG),
            registry_count: u32_at(offset::REGISTRY_COUNT),
            slots_offset: u32::try_from(slots_offset).map_err(|_| misplaced("slots", slots_offset))?,
            arena_offset: u64_at(offset::ARENA_OFFSET),
            arena_size: u64_at(offset::ARENA_SIZE),
        };
        geometry.check()?;
        let mask = u64_at(offset::MASK);
        if mask != geometry.capacity - 1 {
            return Err(LayoutError::Mask { mask, capacity: geometry.capacity });
        }
        let registry_offset = u32_at(offset::REGISTRY_OFFSET);
        let wanted = if geometry.flags & flag::REGISTRY != 0 { REGISTRY_OFFSET } else { 0 };
        if registry_offset != wanted {
            return Err(misplaced("reader registry", u64::from(registry_offset)));
        }
        let needed = geometry.file_bytes().expect("checked above");
        if needed > file_bytes {
            return Err(LayoutError::Truncated { needed, file: file_bytes });
        }
        Ok(Header {
            geometry,
            write_seq: u64_at(offset::WRITE_SEQ),
            incarnation: u64_at(offset::INCARNATION),
            producer_pid: u32_at(offset::PRODUCER_PID),
            heartbeat_ms: u32_at(offset::HEARTBEAT),
        })
    }
}

/// The position of a blob: the last bytes of a slot's payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Descriptor {
    /// Bytes that the arena had given out before it; masked, the place.
    pub offset: u64,
    /// Bytes of the blob.
    pub len: u32,
    /// The application's.
    pub flags: u32,
}

impl Descriptor {
    #[inline]
    pub fn encode(&self) -> [u8; DESCRIPTOR_BYTES] {
        let mut bytes = [0; DESCRIPTOR_BYTES];
        bytes[..8].copy_from_slice(&self.offset.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.len.to_le_bytes());
        bytes[12..].copy_from_slice(&self.flags.to_le_bytes());
        bytes
    }

    /// The descriptor at the end of a slot's payload; `None` if the payload is too short.
    #[inline]
    pub fn of_payload(payload: &[u8]) -> Option<Descriptor> {
        let bytes = payload.last_chunk::<DESCRIPTOR_BYTES>()?;
        let word = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let offset = u64::from(word(0)) | u64::from(word(4)) << 32;
        Some(Descriptor { offset, len: word(8), flags: word(12) })
    }
}

/// Arithmetic of the arena, whose bytes are counted from the ring's beginning and never reused: a place is `offset & mask`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Arena {
    /// Bytes of data; a power of two.
    pub capacity: u64,
}

/// Room for one blob.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placed {
    /// Its position, counted from the ring's first byte.
    pub offset: u64,
    /// Bytes given out after it.
    pub reserved: u64,
}

impl Arena {
    #[inline]
    pub fn blob_bytes_max(&self) -> u64 {
        self.capacity.min(u64::from(u32::MAX))
    }

    /// Space for `len` bytes after `reserved`, rounded up to 64. A blob never crosses the arena's end: it begins at 0 of the next
    /// lap instead. An empty blob uses no space, but has the current offset, so that readers that check its age by the offset
    /// see it as new. `None`: longer than the arena, or beyond 2^64.
    #[inline]
    pub fn place(&self, reserved: u64, len: usize) -> Option<Placed> {
        let len = len as u64;
        if len > self.blob_bytes_max() {
            return None;
        }
        let mask = self.capacity - 1;
        let fits = (reserved & mask) + len <= self.capacity;
        let offset = if fits { reserved } else { (reserved | mask).checked_add(1)? };
        let reserved = offset.checked_add(len.next_multiple_of(BLOB_ALIGN))?;
        Some(Placed { offset, reserved })
    }

    /// Whether bytes that begin at `offset` may have been overwritten once `reserved` bytes were given out.
    #[inline]
    pub fn lapped(&self, reserved: u64, offset: u64) -> bool {
        reserved.saturating_sub(offset) > self.capacity
    }

    /// Position of the blob in the arena; `None` for an invalid descriptor (across the end, or not aligned).
    #[inline]
    pub fn place_of(&self, descriptor: &Descriptor) -> Option<usize> {
        let at = descriptor.offset & (self.capacity - 1);
        let inside = at + u64::from(descriptor.len) <= self.capacity && at.is_multiple_of(8);
        inside.then_some(at as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: RingLayoutRequest = RingLayoutRequest {
        capacity: 1024,
        record_bytes: 56,
        record_align: 8,
        schema_sig: 7,
        lossless: false,
        readers_max: 0,
        sparse: false,
        stride: Stride::Exact,
        arena_bytes: None,
    };

    fn ready(header: &Header) -> Vec<u8> {
        let mut bytes = header.encode().to_vec();
        bytes[..8].copy_from_slice(&MAGIC.to_le_bytes());
        bytes
    }

    #[test]
    fn parts_lie_where_the_format_says() {
        let fixed = Geometry::of(&SHAPE).expect("sound");
        assert_eq!((fixed.element_size, fixed.slots_offset, fixed.flags), (64, 128, 0x11));
        assert_eq!(fixed.file_bytes(), Some(128 + 1024 * 64));
        let lossless = Geometry::of(&RingLayoutRequest { lossless: true, readers_max: 33, record_bytes: 61, ..SHAPE })
            .expect("sound");
        assert_eq!((lossless.element_size, lossless.slots_offset, lossless.flags), (72, 128 + 33 * 64, 0x212));
        let blob = RingLayoutRequest { arena_bytes: Some(4096), readers_max: 1, record_bytes: 3, capacity: 2, ..SHAPE };
        let blob = Geometry::of(&blob).expect("sound");
        assert_eq!((blob.element_size, blob.slots_offset, blob.arena_offset), (32, 256, 384));
        assert_eq!(blob.file_bytes(), Some(384 + 64 + 4096));
        let line = Geometry::of(&RingLayoutRequest { stride: Stride::Line, record_bytes: 64, ..SHAPE }).expect("sound");
        assert_eq!(line.element_size, 128);
        for geometry in [fixed, lossless, blob, line, lossless.mirrored()] {
            assert_eq!(geometry.check(), Ok(()));
        }
        assert_eq!(lossless.mirrored().flags, 0x611);
    }

    #[test]
    fn shapes_without_a_layout_are_refused() {
        let refused = |shape: RingLayoutRequest| Geometry::of(&shape).expect_err("no layout");
        assert_eq!(refused(RingLayoutRequest { capacity: 1000, ..SHAPE }), LayoutError::Capacity(1000));
        assert_eq!(refused(RingLayoutRequest { capacity: 0, ..SHAPE }), LayoutError::Capacity(0));
        assert_eq!(refused(RingLayoutRequest { record_align: 16, ..SHAPE }), LayoutError::Alignment(16));
        assert_eq!(refused(RingLayoutRequest { lossless: true, ..SHAPE }), LayoutError::LosslessWithoutReaders);
        assert_eq!(refused(RingLayoutRequest { arena_bytes: Some(32), ..SHAPE }), LayoutError::Arena(32));
        assert!(matches!(refused(RingLayoutRequest { capacity: 1 << 62, ..SHAPE }), LayoutError::TooLarge { .. }));
        assert!(matches!(refused(RingLayoutRequest { readers_max: u32::MAX, ..SHAPE }), LayoutError::TooLarge { .. }));
    }

    #[test]
    fn a_header_comes_back() {
        let geometry =
            Geometry::of(&RingLayoutRequest { arena_bytes: Some(1 << 20), readers_max: 32, ..SHAPE }).expect("sound");
        let header =
            Header { geometry, write_seq: 9, incarnation: u64::MAX - 5, producer_pid: 77, heartbeat_ms: 0xfedc_ba98 };
        let bytes = ready(&header);
        assert_eq!(&bytes[..8], b"ERIFGNIR");
        let file = geometry.file_bytes().expect("small");
        assert_eq!(Header::parse(&bytes, file), Ok(header));
        assert_eq!(Header::parse(&bytes, file - 1), Err(LayoutError::Truncated { needed: file, file: file - 1 }));
        assert_eq!(Header::parse(&bytes[..127], file), Err(LayoutError::Short(127)));
        assert_eq!(Header::parse(&header.encode(), file), Err(LayoutError::Magic(0)));
    }

    /// One field is damaged; the header must be refused (or hold together all the same).
    #[test]
    fn every_damaged_field_is_noticed() {
        let geometry =
            Geometry::of(&RingLayoutRequest { arena_bytes: Some(4096), readers_max: 2, ..SHAPE }).expect("sound");
        let good = ready(&Header { geometry, ..Header::default() });
        let file = geometry.file_bytes().expect("small");
        let with = |at: usize, value: &[u8]| {
            let mut bytes = good.clone();
            bytes[at..at + value.len()].copy_from_slice(value);
            Header::parse(&bytes, file)
        };
        let with32 = |at, value: u32| with(at, &value.to_le_bytes());
        let with64 = |at, value: u64| with(at, &value.to_le_bytes());
        assert_eq!(with32(offset::VERSION, 1), Err(LayoutError::Version(1)));
        assert_eq!(with32(offset::FLAGS, 0x321), Err(LayoutError::MultiProducer));
        for flags in [0x301, 0x313, 0x211, 0x111, 0x1311, 0] {
            assert_eq!(with32(offset::FLAGS, flags), Err(LayoutError::Flags(flags)));
        }
        for element in [0, 7, 16, 68, 4] {
            assert_eq!(with32(offset::ELEMENT_SIZE, element), Err(LayoutError::Element(element)));
        }
        for capacity in [0, 3, u64::MAX] {
            assert_eq!(with64(offset::CAPACITY, capacity), Err(LayoutError::Capacity(capacity)));
        }
        assert!(matches!(with64(offset::CAPACITY, 1 << 63), Err(LayoutError::TooLarge { .. })));
        assert!(matches!(with64(offset::MASK, 1024), Err(LayoutError::Mask { mask: 1024, .. })));
        for slots in [0, 127, 128, 257, 1 << 32, u64::MAX] {
            assert!(matches!(with64(offset::SLOTS_OFFSET, slots), Err(LayoutError::Misplaced { .. })), "{slots}");
        }
        for arena in [64, geometry.arena_offset - 64, geometry.arena_offset + 1, u64::MAX] {
            assert!(matches!(with64(offset::ARENA_OFFSET, arena), Err(LayoutError::Misplaced { .. })), "{arena}");
        }
        assert!(matches!(with64(offset::ARENA_OFFSET, !63), Err(LayoutError::TooLarge { .. })));
        assert_eq!(with64(offset::ARENA_SIZE, 63), Err(LayoutError::Arena(63)));
        assert!(matches!(with64(offset::ARENA_SIZE, 1 << 40), Err(LayoutError::Truncated { .. })));
        assert!(matches!(with32(offset::REGISTRY_OFFSET, 192), Err(LayoutError::Misplaced { .. })));
        assert!(matches!(with32(offset::REGISTRY_COUNT, u32::MAX), Err(LayoutError::Misplaced { .. })));
    }

    #[test]
    fn an_arena_never_gives_out_what_wraps() {
        let arena = Arena { capacity: 256 };
        assert_eq!(arena.place(0, 65), Some(Placed { offset: 0, reserved: 128 }));
        assert_eq!(arena.place(128, 128), Some(Placed { offset: 128, reserved: 256 }));
        assert_eq!(arena.place(128, 129), Some(Placed { offset: 256, reserved: 256 + 192 }));
        assert_eq!(arena.place(192, 256), Some(Placed { offset: 256, reserved: 512 }));
        assert_eq!(arena.place(64, 0), Some(Placed { offset: 64, reserved: 64 }));
        assert_eq!(arena.place(0, 257), None);
        assert_eq!(arena.place(u64::MAX - 10, 64), None);
        assert!(!arena.lapped(256, 0) && arena.lapped(257, 0) && !arena.lapped(0, 64));
        assert_eq!(arena.place_of(&Descriptor { offset: 256 + 192, len: 64, flags: 0 }), Some(192));
        assert_eq!(arena.place_of(&Descriptor { offset: 192, len: 65, flags: 0 }), None);
        assert_eq!(arena.place_of(&Descriptor { offset: u64::MAX, len: u32::MAX, flags: 0 }), None);
    }

    #[test]
    fn a_descriptor_is_the_payload_s_end() {
        let descriptor = Descriptor { offset: 0x0102_0304_0506_0708, len: 9, flags: u32::MAX };
        let mut payload = vec![0xaa; 8];
        payload.extend_from_slice(&descriptor.encode());
        assert_eq!(Descriptor::of_payload(&payload), Some(descriptor));
        assert_eq!(Descriptor::of_payload(&payload[9..]), None);
    }
}
