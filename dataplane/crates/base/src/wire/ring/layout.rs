//! Positions of the parts of a ring file: computed for a new ring, checked for an existing one.

use super::{
    ARENA_HEADER_BYTES, BLACKBOARD_MAGIC, BLOB_ALIGN, DESCRIPTOR_BYTES, HEADER_BYTES, MAGIC, OFFSET_CHECKPOINT_MAGIC,
    REGISTRY_ENTRY_BYTES, SEQUENCE_BYTES, VERSION, flag, signature,
};
use crate::wire::feed_record::FeedMeta;

/// A ring's layout, as in its header and in GEOMETRY.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Geometry {
    /// Slots; a power of two.
    pub capacity: u64,
    /// Bytes from slot to slot, the sequence word included; a multiple of 8.
    pub element_size: u32,
    /// See [`flag`].
    pub flags: u32,
    /// [`signature`] of the record type; 0 is unchecked.
    pub schema_sig: u64,
    /// Entries of the reader registry.
    pub registry_count: u32,
    pub slots_offset: u32,
    /// Position of the arena's header; 0 without an arena.
    pub arena_offset: u64,
    /// Bytes of arena data; a power of two.
    pub arena_size: u64,
}

/// Bytes of the payload of one record of `bytes`: rounded up to whole words, as the sequence word's alignment demands.
pub const fn padded(bytes: usize) -> usize {
    bytes.next_multiple_of(SEQUENCE_BYTES)
}

/// How far apart slots lie.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Stride {
    /// Exactly the sequence word and the record, as every reader of the format demands.
    #[default]
    Exact,
    /// Rounded up to whole cache lines of 64 bytes; only our own readers attach.
    Line,
}

impl Stride {
    /// [`Stride::Line`] rounds up to a multiple of this.
    pub const LINE_BYTES: usize = 64;
}

/// The layout that a new ring must have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RingLayoutRequest {
    /// Slots; a power of two.
    pub capacity: u64,
    /// Bytes of the record, or of a blob's meta.
    pub record_bytes: usize,
    /// Alignment of the record; at most 8.
    pub record_align: usize,
    /// [`signature`] of the record; 0 is unchecked.
    pub schema_sig: u64,
    /// Whether the producer waits for its registered readers.
    pub lossless: bool,
    /// Entries of the reader registry; 0 is none.
    pub readers_max: u32,
    /// Whether sequences may be missing.
    pub sparse: bool,
    /// How far apart slots lie.
    pub stride: Stride,
    /// Bytes of the arena: a power of two, at least 64; `None` is a ring of fixed records.
    pub arena_bytes: Option<u64>,
}

/// Why a requested layout, or the one in a header, is not possible.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LayoutError {
    /// Slots are found with a mask.
    #[error("capacity = {0}, but it must be a power of two")]
    Capacity(u64),
    /// A record that needs more than the alignment of its sequence word.
    #[error("the record is aligned to {0} bytes, but a slot's payload is aligned to 8: use fields of at most 8 bytes")]
    Alignment(usize),
    /// Arenas are addressed with a mask.
    #[error("arena = {0} bytes, but it must be a power of two of at least 64")]
    Arena(u64),
    /// Offsets are 32 and 64 bits wide and memory is 63.
    #[error("a ring of {capacity} slots of {element_bytes} bytes is too large")]
    TooLarge {
        /// Slots.
        capacity: u64,
        /// Bytes from slot to slot.
        element_bytes: u64,
    },
    /// Lossless flow control needs a registry.
    #[error("a lossless ring needs a reader registry, but readers_max = 0")]
    LosslessWithoutReaders,
    /// Fewer bytes than a header.
    #[error("{0} bytes are not a ring: its header has {HEADER_BYTES}")]
    Short(u64),
    /// No ring, or one that its producer has not finished.
    #[error("magic {0:#018x} is not a ring's ({MAGIC:#018x}): another file, or a ring that is still being created")]
    Magic(u64),
    /// A table of last values of ringfire.
    #[error("a blackboard (a table of last values): sluice supports only rings")]
    Blackboard,
    /// A file with a reader's position, of ringfire.
    #[error("an offset checkpoint (a reader's position), not a ring: open the ring next to it")]
    OffsetCheckpoint,
    /// A version of the format that is not supported.
    #[error("ring format version {0}, but only version {VERSION} is supported")]
    Version(u32),
    /// A ring with several producers.
    #[error("an MPMC ring (several producers): sluice supports only rings with one producer")]
    MultiProducer,
    /// Flags that contradict one another or are not known.
    #[error("flags {0:#x} are unknown")]
    Flags(u32),
    /// The slot is too small or not in whole words.
    #[error("slots of {0} bytes, but they must have a multiple of 8 bytes")]
    Element(u32),
    /// The mask is not the capacity's.
    #[error("mask {mask:#x} does not match {capacity} slots")]
    Mask {
        /// The header's mask.
        mask: u64,
        /// The header's capacity.
        capacity: u64,
    },
    /// A part is outside the file, overlaps another part, or is not aligned.
    #[error("the {part} at {offset} does not fit: the header or the file is damaged")]
    Misplaced {
        /// Slots, registry or arena.
        part: &'static str,
        /// Its position in the header.
        offset: u64,
    },
    /// The file ends before its last part does.
    #[error("the ring needs {needed} bytes, but its file has {file}: it was cut, or is still being created")]
    Truncated { needed: u64, file: u64 },
}

/// Slots of a ring of fixed records begin at a multiple of this.
const SLOTS_ALIGN_FIXED: u64 = 64;
/// Slots and arena of a blob ring begin at multiples of this.
const SLOTS_ALIGN_BLOB: u64 = 128;

const FLAGS_KNOWN: u32 = flag::LATEST_WINS
    | flag::LOSSLESS
    | flag::SINGLE_PRODUCER
    | flag::MULTI_PRODUCER
    | flag::ARENA
    | flag::REGISTRY
    | flag::SPARSE;
/// The largest file that can be mapped: the limit of a slice.
const FILE_BYTES_MAX: u64 = i64::MAX as u64;

impl Geometry {
    /// The layout of a ring of that shape.
    pub fn of(shape: &RingLayoutRequest) -> Result<Geometry, LayoutError> {
        if !shape.capacity.is_power_of_two() {
            return Err(LayoutError::Capacity(shape.capacity));
        }
        if shape.record_align > SEQUENCE_BYTES {
            return Err(LayoutError::Alignment(shape.record_align));
        }
        if shape.lossless && shape.readers_max == 0 {
            return Err(LayoutError::LosslessWithoutReaders);
        }
        if let Some(arena) = shape.arena_bytes
            && (!arena.is_power_of_two() || arena < BLOB_ALIGN)
        {
            return Err(LayoutError::Arena(arena));
        }
        let descriptor = if shape.arena_bytes.is_some() { DESCRIPTOR_BYTES } else { 0 };
        let exact = (SEQUENCE_BYTES + padded(shape.record_bytes) + descriptor) as u64;
        let element = match shape.stride {
            Stride::Exact => exact,
            Stride::Line => exact.next_multiple_of(Stride::LINE_BYTES as u64),
        };
        let too_large = LayoutError::TooLarge { capacity: shape.capacity, element_bytes: element };
        shape.place(element).ok_or(too_large)
    }

    /// Bytes of a slot's payload.
    pub fn payload_bytes(&self) -> usize {
        (self.element_size as usize).saturating_sub(SEQUENCE_BYTES)
    }

    /// Whether records carry blobs.
    pub fn has_arena(&self) -> bool {
        self.arena_offset != 0
    }

    /// Whether the records are those of a published feed.
    pub fn is_feed(&self) -> bool {
        self.schema_sig == signature::<FeedMeta>() && self.has_arena()
    }

    /// Whether sequences may be missing.
    pub fn is_sparse(&self) -> bool {
        self.flags & flag::SPARSE != 0
    }

    /// Whether the producer waits for its registered readers.
    pub fn is_lossless(&self) -> bool {
        self.flags & flag::LOSSLESS != 0
    }

    /// The oldest sequence that a ring with that head can still contain.
    pub fn oldest(&self, head: u64) -> u64 {
        oldest(head, self.capacity)
    }

    /// The end of the slots; `None` if the number is too large.
    fn slots_end(&self) -> Option<u64> {
        self.capacity.checked_mul(u64::from(self.element_size))?.checked_add(u64::from(self.slots_offset))
    }

    /// Bytes of the whole file; `None` if it is too large to map.
    pub fn file_bytes(&self) -> Option<u64> {
        let slots_end = self.slots_end()?;
        let end = match self.has_arena() {
            true => self.arena_offset.checked_add(ARENA_HEADER_BYTES)?.checked_add(self.arena_size)?.max(slots_end),
            false => slots_end,
        };
        (end <= FILE_BYTES_MAX).then_some(end)
    }

    /// The layout of a mirror of this ring: the same places; latest wins and sequences may be missing, whatever the source
    /// does.
    pub fn mirrored(&self) -> Geometry {
        let registry = if self.registry_count > 0 { flag::REGISTRY } else { 0 };
        let arena = if self.has_arena() { flag::ARENA } else { 0 };
        let flags = registry | arena | flag::LATEST_WINS | flag::SINGLE_PRODUCER | flag::SPARSE;
        Geometry { flags, ..*self }
    }

    /// Checks the layout: powers of two, flags, and the position of each part, without overlap.
    pub fn check(&self) -> Result<(), LayoutError> {
        self.check_flags()?;
        if (self.element_size as usize) < SEQUENCE_BYTES || !self.element_size.is_multiple_of(8) {
            return Err(LayoutError::Element(self.element_size));
        }
        if !self.capacity.is_power_of_two() {
            return Err(LayoutError::Capacity(self.capacity));
        }
        let registry_bytes = u64::from(self.registry_count) * REGISTRY_ENTRY_BYTES as u64;
        if u64::from(self.slots_offset) < HEADER_BYTES as u64 + registry_bytes || !self.slots_offset.is_multiple_of(8) {
            let part = if registry_bytes > 0 { "reader registry before the slots" } else { "slots" };
            return Err(LayoutError::Misplaced { part, offset: u64::from(self.slots_offset) });
        }
        let too_large = LayoutError::TooLarge { capacity: self.capacity, element_bytes: u64::from(self.element_size) };
        let Some(slots_end) = self.slots_end() else { return Err(too_large) };
        if self.has_arena() {
            if !self.arena_size.is_power_of_two() || self.arena_size < BLOB_ALIGN {
                return Err(LayoutError::Arena(self.arena_size));
            }
            if self.arena_offset < slots_end || !self.arena_offset.is_multiple_of(BLOB_ALIGN) {
                return Err(LayoutError::Misplaced { part: "arena", offset: self.arena_offset });
            }
            if self.payload_bytes() < DESCRIPTOR_BYTES {
                return Err(LayoutError::Element(self.element_size));
            }
        }
        self.file_bytes().map(|_| ()).ok_or(too_large)
    }

    fn check_flags(&self) -> Result<(), LayoutError> {
        let has = |bits: u32| self.flags & bits == bits;
        if has(flag::MULTI_PRODUCER) {
            return Err(LayoutError::MultiProducer);
        }
        let sound = self.flags & !FLAGS_KNOWN == 0
            && has(flag::SINGLE_PRODUCER)
            && !has(flag::LATEST_WINS | flag::LOSSLESS)
            && has(flag::ARENA) == self.has_arena()
            && (has(flag::REGISTRY) || self.registry_count == 0)
            && (self.registry_count > 0 || !has(flag::LOSSLESS));
        if sound { Ok(()) } else { Err(LayoutError::Flags(self.flags)) }
    }
}

impl RingLayoutRequest {
    /// The layout of a ring with slots of `element` bytes; `None` if it is too large.
    fn place(&self, element: u64) -> Option<Geometry> {
        let registry_bytes = u64::from(self.readers_max) * REGISTRY_ENTRY_BYTES as u64;
        let blob = self.arena_bytes.is_some();
        let align = if blob { SLOTS_ALIGN_BLOB } else { SLOTS_ALIGN_FIXED };
        let slots_offset = (HEADER_BYTES as u64 + registry_bytes).next_multiple_of(align);
        let slots_end = self.capacity.checked_mul(element)?.checked_add(slots_offset)?;
        let policy = if self.lossless { flag::LOSSLESS } else { flag::LATEST_WINS };
        let bit = |set: bool, bit: u32| if set { bit } else { 0 };
        let geometry = Geometry {
            capacity: self.capacity,
            element_size: u32::try_from(element).ok()?,
            flags: policy
                | flag::SINGLE_PRODUCER
                | bit(blob, flag::ARENA)
                | bit(self.readers_max > 0, flag::REGISTRY)
                | bit(self.sparse, flag::SPARSE),
            schema_sig: self.schema_sig,
            registry_count: self.readers_max,
            slots_offset: u32::try_from(slots_offset).ok()?,
            arena_offset: if blob { slots_end.checked_next_multiple_of(SLOTS_ALIGN_BLOB)? } else { 0 },
            arena_size: self.arena_bytes.unwrap_or(0),
        };
        geometry.file_bytes()?;
        Some(geometry)
    }
}

/// The oldest sequence that a ring of `capacity` slots with that head can still contain; at least 1.
pub const fn oldest(head: u64, capacity: u64) -> u64 {
    if head >= capacity { head - capacity + 1 } else { 1 }
}

impl LayoutError {
    /// Refuses files of other kinds that are often next to rings, and names their kind.
    pub fn check_other(magic: u64) -> Result<(), LayoutError> {
        match magic {
            BLACKBOARD_MAGIC => Err(LayoutError::Blackboard),
            OFFSET_CHECKPOINT_MAGIC => Err(LayoutError::OffsetCheckpoint),
            _ => Ok(()),
        }
    }
}
