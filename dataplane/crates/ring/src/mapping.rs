//! A ring as its readers map it: slots and arena read-only. The front is writable only for readers that register or sleep.

use std::path::Path;

use sluice_base::sync::reader_registry;
use sluice_base::sync::reader_registry::Entry;
use sluice_base::sync::slots::{self, SlotRead};
use sluice_base::sync::wakeup;
use sluice_base::sync::word::Ordering;
use sluice_base::sys::futex;
use sluice_base::sys::shared_memory::{
    HalfAt, Halves, MapOptions, Mapping, ReadRows, ReadWord, ReadWordAt, ReadWords, RingFile, WordAt, Words,
    process_exists,
};
use sluice_base::wire::ring::{
    ARENA_HEADER_BYTES, Arena, DESCRIPTOR_BYTES, Descriptor, Geometry, HEADER_BYTES, Header, LayoutError, MOVED,
    REGISTRY_ENTRY_BYTES, RingState, offset, oldest,
};

use super::error::RingError;

/// How many records ahead a reader prefetches. A line from another core takes 80 to 140 ns, and a record that is in the cache about 3 ns.
pub(super) const AHEAD: u64 = 48;

/// The part that a reader may write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WritablePart {
    /// Nothing: the file is opened read-only.
    ReadOnly,
    /// The header's page, for readers that sleep.
    Header,
    /// Header and registry, for readers that register.
    Registry,
}

#[derive(Debug)]
pub(super) struct MappedRing {
    pub geometry: Geometry,
    pub incarnation: u64,
    /// `None` if the ring has no file.
    pub file: Option<RingFile>,
    slots: ReadRows,
    head: ReadWordAt,
    life: ReadWordAt,
    move_mark: ReadWordAt,
    state: ReadWordAt,
    pub arena: Option<ArenaView>,
    pub gate: Option<SleeperWords>,
    pub registry: Option<Registry>,
}

/// The arena of a mapped ring.
#[derive(Debug)]
pub(super) struct ArenaView {
    pub arena: Arena,
    pub reserved: ReadWordAt,
    pub data: ReadWords,
}

/// The words that a sleeping reader writes.
#[derive(Debug)]
pub(super) struct SleeperWords {
    pub futex: HalfAt,
    waiting: HalfAt,
}

/// The reader registry, writable.
#[derive(Debug)]
pub(super) struct Registry {
    pub count: usize,
    mapping: Mapping,
    words: Words,
    halves: Halves,
}

impl Registry {
    /// The registry, if the mapping is writable up to its end.
    pub fn of(mapping: &Mapping, geometry: &Geometry) -> Option<Registry> {
        let count = geometry.registry_count as usize;
        let words = count * reader_registry::ENTRY_WORDS;
        (count > 0).then(|| Registry {
            count,
            mapping: mapping.clone(),
            words: mapping.words(HEADER_BYTES, words),
            halves: mapping.halves(HEADER_BYTES, words * 2),
        })
    }

    /// One entry.
    #[inline(always)]
    pub fn entry(&self, index: usize) -> Entry<'_, std::sync::atomic::AtomicU64, std::sync::atomic::AtomicU32> {
        let words = &self.words[index * reader_registry::ENTRY_WORDS..][..reader_registry::ENTRY_WORDS];
        let halves = &self.halves[index * reader_registry::ENTRY_WORDS * 2..][..2];
        Entry { pid: &halves[0], active: &halves[1], cursor: &words[1], mark: &words[2], name: &words[3..7] }
    }

    /// The cursor of one entry, for its reader.
    pub fn cursor(&self, index: usize) -> WordAt {
        self.mapping.word(entry_offset(index) as usize + 8)
    }

    /// All entries.
    pub fn entries(
        &self,
    ) -> impl Iterator<Item = Entry<'_, std::sync::atomic::AtomicU64, std::sync::atomic::AtomicU32>> {
        (0..self.count).map(|index| self.entry(index))
    }
}

/// The place of an entry in the file. Its reader locks these bytes.
pub(super) fn entry_offset(index: usize) -> u64 {
    (HEADER_BYTES + index * REGISTRY_ENTRY_BYTES) as u64
}

/// Whether the reader of an entry has ended. Its lock shows this for every kind of end and in every PID namespace. Without a lock its
/// process number does, as in ringfire.
pub(super) fn is_dead(file: Option<&RingFile>, registry: &Registry, index: usize) -> bool {
    let entry = registry.entry(index);
    let pid = entry.owner();
    if pid == 0 {
        return false;
    }
    let bytes = REGISTRY_ENTRY_BYTES as u64;
    let locked = match file {
        Some(file) if entry.is_locked_kind() => file.bytes_are_locked(entry_offset(index), bytes),
        _ => None,
    };
    locked.map_or_else(|| !process_exists(pid), |locked| !locked)
}

/// Frees the entries of readers that have ended, and returns their number. `reused` gets index and owner of an entry, and returns
/// whether another process has the number now.
pub(super) fn prune(file: Option<&RingFile>, registry: &Registry, reused: impl Fn(usize, u32) -> bool) -> u64 {
    let mut freed = 0;
    for index in 0..registry.count {
        let entry = registry.entry(index);
        let owner = entry.owner();
        let free = owner != 0 && (is_dead(file, registry, index) || reused(index, owner)) && entry.reclaim(owner);
        freed += u64::from(free);
    }
    freed
}

impl MappedRing {
    /// Opens the ring at `path`. With `prefault` its pages are mapped now, but only if the file has all of them. Reading a missing
    /// page would create it, and a sparse file could fill the file system.
    pub fn open(path: &Path, front: WritablePart, prefault: bool) -> Result<MappedRing, RingError> {
        Ok(MappedRing::open_mapped(path, front, prefault)?.0)
    }

    /// As [`MappedRing::open`], with the header and the mapping of the complete file.
    pub fn open_mapped(
        path: &Path,
        front: WritablePart,
        prefault: bool,
    ) -> Result<(MappedRing, Header, Mapping), RingError> {
        let file = RingFile::open(path, front != WritablePart::ReadOnly)?;
        let layout = |source| RingError::Layout { path: path.into(), source };
        if file.bytes() < HEADER_BYTES as u64 {
            return Err(layout(short(&file)));
        }
        // Its writer may still find that there is no room for it.
        if file.first_word() == Some(0) {
            return Err(layout(LayoutError::Magic(0)));
        }

        let prefault = prefault && file.has_all_pages();
        let mapping = file.map(&MapOptions { prefault, ..MapOptions::default() })?;
        let header = Header::parse(&header_bytes(&mapping), file.bytes()).map_err(layout)?;
        let mut view = MappedRing::over(&mapping, &header).map_err(layout)?;
        let front_bytes = match front {
            WritablePart::ReadOnly => 0,
            WritablePart::Header => HEADER_BYTES,
            WritablePart::Registry => HEADER_BYTES + header.geometry.registry_count as usize * REGISTRY_ENTRY_BYTES,
        };
        if front_bytes > 0 {
            let front_part = file.map_first(front_bytes, &MapOptions { writable: true, ..MapOptions::default() })?;
            view.gate = Some(SleeperWords::of(&front_part));
            if front == WritablePart::Registry {
                view.registry = Registry::of(&front_part, &header.geometry);
            }
        }
        view.file = Some(file);
        Ok((view, header, mapping))
    }

    /// The ring in a complete mapping, without registry and without sleeping.
    pub fn over(mapping: &Mapping, header: &Header) -> Result<MappedRing, LayoutError> {
        let geometry = header.geometry;
        let (slots_offset, stride) = (geometry.slots_offset as usize, geometry.element_size as usize / 8);
        let arena = match geometry.has_arena() {
            true => Some(ArenaView::of(mapping, &geometry)?),
            false => None,
        };
        Ok(MappedRing {
            geometry,
            incarnation: header.incarnation,
            file: None,
            slots: mapping.read_rows(slots_offset, geometry.capacity, stride),
            head: mapping.read_word(offset::WRITE_SEQ),
            life: mapping.read_word(offset::PRODUCER_PID),
            move_mark: mapping.read_word(offset::MOVE),
            state: mapping.read_word(offset::STATE),
            arena,
            gate: None,
            registry: None,
        })
    }

    /// The slot of `sequence`.
    #[inline(always)]
    pub fn slot(&self, sequence: u64) -> &[ReadWord] {
        self.slots.row(sequence)
    }

    /// Prefetches the slot of `sequence`.
    #[inline(always)]
    pub fn fetch_ahead(&self, sequence: u64) {
        if let Some(word) = self.slot(sequence).first() {
            word.prefetch();
        }
    }

    /// The last published sequence; 0 while there is none.
    #[inline(always)]
    pub fn head(&self) -> u64 {
        // Belongs to the producer's `Release` store in `gate::publish`. The largest number is not a sequence, but marks a busy slot.
        self.head.load(std::sync::atomic::Ordering::Acquire).min(u64::MAX - 2)
    }

    /// The producer's process number and its last heartbeat; 0 if it has none.
    pub fn life(&self) -> (u32, u32) {
        let life = self.life.load(std::sync::atomic::Ordering::Acquire);
        (life as u32, (life >> 32) as u32)
    }

    /// `MOVING` or `MOVED` if the writer makes the file again.
    pub fn move_mark(&self) -> u64 {
        self.move_mark.load(std::sync::atomic::Ordering::Acquire)
    }

    /// What the writer states about this file. A file that it has left lacks the later records, and so has no proved end.
    pub fn state(&self) -> RingState {
        // Belongs to the `Release` store in `Writer::set_state`: a reader that sees the end also sees the last head.
        let state = RingState::decode(self.state.load(std::sync::atomic::Ordering::Acquire));
        if self.move_mark() == MOVED {
            return RingState { has_ended: false, is_counted: true, next_ring: None, ..state };
        }
        state
    }

    /// Whether `next` is another file of the same ring. Without an incarnation, only the writer's mark shows that.
    pub fn is_continued_by(&self, next: &MappedRing) -> bool {
        let inode = |view: &MappedRing| view.file.as_ref().map(RingFile::inode);
        let is_same = (next.incarnation, next.geometry) == (self.incarnation, self.geometry);
        is_same && inode(next) != inode(self) && (self.incarnation != 0 || self.move_mark() != 0)
    }

    /// The oldest sequence that can be in the ring after `seen` was.
    pub fn oldest(&self, seen: u64) -> u64 {
        oldest(self.head().max(seen.min(u64::MAX - 2)), self.geometry.capacity)
    }

    /// The descriptor at the end of a record's slot.
    pub fn descriptor(&self, sequence: u64) -> SlotRead<Descriptor> {
        slots::read_with(self.slot(sequence), sequence, |words| {
            let mut end = [0; DESCRIPTOR_BYTES];
            slots::copy_bytes(&words[words.len().saturating_sub(DESCRIPTOR_BYTES / 8)..], &mut end);
            Descriptor::of_payload(&end).unwrap_or_default()
        })
    }

    /// The first sequence from `from` on that is not overwritten. Long blobs fill the arena before the slots are used up.
    ///
    /// A record without a blob stays readable, except in a feed's ring. There it belongs to the packet or the messages around it.
    #[cold]
    pub fn first_kept(&self, from: u64) -> u64 {
        let head = self.head();
        let from = from.max(oldest(head, self.geometry.capacity));
        let Some(arena) = &self.arena else { return from };

        let is_feed = self.geometry.is_feed();
        let is_kept = |sequence: &u64| match self.descriptor(*sequence) {
            SlotRead::Record(blob) => !arena.lapped(blob.offset) || (blob.len == 0 && !is_feed),
            SlotRead::Busy | SlotRead::Newer(_) => false,
            // A gap of a sparse ring has its own count.
            SlotRead::Older => true,
        };
        (from..=head).find(is_kept).unwrap_or(from.max(head + 1))
    }

    /// Whether the slot of a published record is being overwritten, after it was seen busy. Reads the slot again after the head,
    /// because the first time the record itself may have been written.
    pub fn is_overwritten(&self, sequence: u64) -> bool {
        self.head() >= sequence && slots::sequence(self.slot(sequence)) == slots::BUSY
    }

    /// For a sparse ring: finds the next sequence in the ring after a gap at `cursor`, or the one after the head. Searches at most one ring
    /// length.
    pub fn after_hole(&self, cursor: u64) -> Option<u64> {
        let head = self.head();
        if head < cursor {
            return None;
        }
        // The record may have been written between the two reads.
        let sequence_in = |sequence| slots::sequence(self.slot(sequence));
        if sequence_in(cursor) >= cursor {
            return None;
        }
        let first = oldest(head, self.geometry.capacity).max(cursor + 1);
        Some((first..=head).find(|next| sequence_in(*next) == *next).unwrap_or(head + 1))
    }
}

impl ArenaView {
    fn of(mapping: &Mapping, geometry: &Geometry) -> Result<ArenaView, LayoutError> {
        let at = geometry.arena_offset as usize;
        let [capacity, mask] =
            [0, 8].map(|field| mapping.read_word(at + field).load(std::sync::atomic::Ordering::Relaxed));
        if capacity != geometry.arena_size || mask != capacity.wrapping_sub(1) {
            return Err(LayoutError::Misplaced { part: "arena's header", offset: geometry.arena_offset });
        }
        let data = at + ARENA_HEADER_BYTES as usize;
        Ok(ArenaView {
            arena: Arena { capacity },
            reserved: mapping.read_word(at + 16),
            data: mapping.read_words(data, capacity as usize / 8),
        })
    }

    /// Prefetches the blob of a later record, for a reader at byte `at`. Short blobs take one cache line each.
    #[inline(always)]
    pub fn fetch_ahead(&self, at: usize) {
        const AHEAD_BYTES: usize = 128 * 64;
        if let Some(word) = self.data.get((at + AHEAD_BYTES) / 8) {
            word.prefetch();
        }
    }

    /// Whether bytes from `offset` on may have been overwritten while they were copied.
    #[inline]
    pub fn lapped(&self, offset: u64) -> bool {
        let reserved = slots::reserved_after(&*self.reserved);
        self.arena.lapped(reserved, offset)
    }
}

impl SleeperWords {
    pub fn of(mapping: &Mapping) -> SleeperWords {
        SleeperWords { futex: mapping.half(offset::FUTEX_WORD), waiting: mapping.half(offset::WAITING) }
    }

    /// Counts this reader as sleeping until `cursor` is published. Returns the value of the futex word to sleep on. Call
    /// [`SleeperWords::withdraw`] after the sleep.
    pub fn announce(&self, view: &MappedRing, cursor: u64) -> Option<u32> {
        let barrier = || {
            futex::barrier();
        };
        wakeup::announce(&*view.head, &*self.futex, &*self.waiting, cursor, barrier)
    }

    /// As [`SleeperWords::announce`], for one of several rings. The caller then issues one barrier, and reads each head again.
    pub fn announce_one_of_many(&self, view: &MappedRing, cursor: u64) -> Option<u32> {
        wakeup::announce(&*view.head, &*self.futex, &*self.waiting, cursor, || ())
    }

    pub fn withdraw(&self) {
        wakeup::withdraw(&*self.waiting);
    }
}

/// The error for a file that is too short for a ring.
#[cold]
fn short(file: &RingFile) -> LayoutError {
    let other = file.first_word().and_then(|magic| LayoutError::check_other(magic).err());
    other.unwrap_or(LayoutError::Short(file.bytes()))
}

/// The header's bytes. The magic number is read first, so that the rest is complete.
pub(super) fn header_bytes(mapping: &Mapping) -> [u8; HEADER_BYTES] {
    // Flags, futex word, count of sleeping readers and padding change in halves of a word.
    const BY_HALVES: [usize; 2] = [offset::FLAGS, offset::WAITING];
    let mut bytes = [0; HEADER_BYTES];
    for (index, bytes) in bytes.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let at = index * 8;
        // The first load belongs to the `Release` store of the magic number.
        *bytes = match BY_HALVES.contains(&at) {
            false => mapping.read_word(at).load(Ordering::Acquire),
            true => [4, 0]
                .iter()
                .fold(0, |word, half| word << 32 | u64::from(mapping.read_half(at + half).load(Ordering::Acquire))),
        }
        .to_le_bytes();
    }
    bytes
}
