//! The common part of all writers of a ring: file, memory layout, head, heartbeat, and waking of readers.

mod copy;
mod keeper;
pub(super) mod report;
mod restore;
pub(super) mod run;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use sluice_base::sync::wakeup::Barrier;
use sluice_base::sync::{slots, wakeup};
use sluice_base::sys::clock::monotonic_coarse_ms;
use sluice_base::sys::futex;
use sluice_base::sys::shared_memory::{HalfAt, MapOptions, Mapping, RingFile, Rows, WordAt, Words};
use sluice_base::wire::ring::{
    ARENA_HEADER_BYTES, Arena, BLOB_ALIGN, Geometry, HEADER_BYTES, Header, MAGIC, Placed, RingState, offset,
};

use self::keeper::Keeper;
use super::error::RingError;
use super::mapping::{MappedRing, Registry, SleeperWords, header_bytes};

/// How many records ahead a writer asks for the cache line of a slot. A reader has the line from the lap before, and a store waits
/// until it is given up. A core waits for about 16 lines at once.
pub(super) const CLAIM_AHEAD: u64 = 16;

/// The memory of a ring.
#[derive(Clone, Copy, Debug)]
pub(super) struct RingFileOptions<'a> {
    pub path: &'a Path,
    /// Permission bits of the file, before the umask.
    pub mode: u32,
    /// Whether the file stays after its writer has ended.
    pub keep: bool,
    pub huge_pages: bool,
    pub numa_node: Option<u32>,
}

impl RingFileOptions<'_> {
    fn map_options(&self) -> MapOptions {
        MapOptions { writable: true, prefault: true, huge_pages: self.huge_pages, numa_node: self.numa_node }
    }
}

/// A killed reader that slept stays in the count of sleeping readers, and every push would then call the kernel. So the count is
/// reset ([`wakeup::forget`](sluice_base::sync::wakeup::forget)) after this many wakes in a row that woke fewer readers than counted, over the time below. A reader that
/// is about to sleep does so within microseconds, or milliseconds on a busy host.
const VAIN_WAKES_MIN: u32 = 8;
const VAIN_MS_MIN: i64 = 1_000;
/// A running reader may have been counted when the count was reset. When it wakes it subtracts itself, and may so remove another
/// reader from the count. So for this time after a reset, and once after it, the writer wakes all sleeping readers. It is the length
/// of two of the longest sleeps.
const UNCOUNTED_MS: i64 = 100;
/// A higher count is not real: a reader subtracted from 0. ringfire's readers do so after a reset.
const SLEEPERS_MAX: u32 = i32::MAX as u32;

/// The memory of a ring, and the state of its only writer.
#[derive(Debug)]
pub(super) struct Writer {
    pub geometry: Geometry,
    pub incarnation: u64,
    /// `None` if the ring has no file.
    keeper: Option<Keeper>,
    /// 0 if the keeper has work for the writer.
    calm: WordAt,
    mapping: Mapping,
    slots: Rows,
    /// The next sequence to write.
    pub next: u64,
    head: WordAt,
    futex: HalfAt,
    waiting: HalfAt,
    life: WordAt,
    beats: bool,
    /// Wakes in a row that woke fewer readers than counted, and the time of the first one (coarse ms).
    vain: (u32, i64),
    /// Until this time (coarse ms) sleeping readers may not be counted.
    uncounted_until_ms: Option<i64>,
    /// Whether each publication has extra work: a heartbeat, or readers that are not counted.
    attentive: bool,
    pub barrier: Barrier,
    pub arena: Option<ArenaWriter>,
}

/// The arena and its next free offset.
#[derive(Debug)]
pub(super) struct ArenaWriter {
    pub arena: Arena,
    pub reserved: u64,
    reserved_word: WordAt,
    data: Words,
}

impl ArenaWriter {
    fn of(mapping: &Mapping, geometry: &Geometry) -> Option<ArenaWriter> {
        let at = usize::try_from(geometry.arena_offset).ok().filter(|at| *at != 0)?;
        let reserved_word = mapping.word(at + 16);
        let data = mapping.words(at + ARENA_HEADER_BYTES as usize, geometry.arena_size as usize / 8);
        let arena = Arena { capacity: geometry.arena_size };
        Some(ArenaWriter { arena, reserved: reserved_word.load(Ordering::Relaxed), reserved_word, data })
    }

    /// Takes room, and lets `fill` write the words of the blob. The last word may have bytes after `len`.
    #[inline(always)]
    pub fn write(&mut self, placed: Placed, len: usize, fill: impl FnOnce(&[AtomicU64])) {
        if len > 0 {
            self.reserved = placed.reserved;
            slots::reserve(&*self.reserved_word, placed.reserved);
        }
        let at = (placed.offset & (self.arena.capacity - 1)) as usize / 8;
        fill(&self.data[at..at + len.div_ceil(8)]);
        if let Some(later) = self.data.get(at + (CLAIM_AHEAD * BLOB_ALIGN / 8) as usize..) {
            slots::claim_ahead(later);
        }
    }
}

impl Writer {
    /// Creates a ring whose first record is `first`.
    pub fn create(place: &RingFileOptions<'_>, header: &Header, first: u64) -> Result<Writer, RingError> {
        let geometry = &header.geometry;
        let layout = |source| RingError::Layout { path: place.path.into(), source };
        geometry.check().map_err(layout)?;
        let bytes = geometry.file_bytes().expect("checked");
        let file = RingFile::create(place.path, bytes, place.mode, MAGIC)?;
        // Delete the incomplete file.
        let mapping = file.map(&place.map_options()).inspect_err(|_| file.unlink())?;
        write_header(&mapping, header);
        let mut writer = Writer::of(mapping, header, first.max(1));
        writer.own(file, place)?;
        writer.show();
        Ok(writer)
    }

    /// Creates a ring in the memory of this process.
    pub fn anonymous(header: &Header, first: u64) -> Result<Writer, RingError> {
        let layout = |source| RingError::Layout { path: "".into(), source };
        header.geometry.check().map_err(layout)?;
        let bytes = header.geometry.file_bytes().expect("checked") as usize;
        let mapping = Mapping::anonymous(bytes);
        write_header(&mapping, header);
        let writer = Writer::of(mapping, header, first.max(1));
        writer.show();
        Ok(writer)
    }

    /// Takes over a ring whose writer has ended, if its layout is `geometry`. The next sequence continues the old ones.
    pub fn adopt(place: &RingFileOptions<'_>, geometry: &Geometry) -> Result<Option<Writer>, RingError> {
        let Some(file) = RingFile::adopt(place.path)? else { return Ok(None) };
        if file.bytes() < HEADER_BYTES as u64 {
            return Ok(None);
        }
        let mapping = file.map(&place.map_options())?;
        let Ok(header) = Header::parse(&header_bytes(&mapping), file.bytes()) else { return Ok(None) };
        if header.geometry != *geometry || MappedRing::over(&mapping, &header).is_err() {
            return Ok(None);
        }
        // No writer leaves a higher sequence or offset: there would be no room for a next record.
        let Some(next) = header.write_seq.checked_add(1).filter(|next| *next < slots::BUSY - 1) else {
            return Ok(None);
        };
        let mut writer = Writer::of(mapping, &header, next);
        if writer.arena.as_ref().is_some_and(|arena| arena.reserved > u64::MAX / 2) {
            return Ok(None);
        }
        writer.mapping.word(offset::MOVE).store(0, Ordering::Release);
        writer.own(file, place)?;
        Ok(Some(writer))
    }

    /// Takes the file of the memory.
    fn own(&mut self, file: RingFile, place: &RingFileOptions<'_>) -> Result<(), RingError> {
        let (keeper, calm) = Keeper::start(file.with_absolute_path(), place, &self.mapping, self.geometry)?;
        (self.keeper, self.calm) = (Some(keeper), calm);
        // Memory of this process alone needs no barrier between processes.
        if futex::register_barrier() {
            self.barrier = Barrier::Sleeper;
        }
        Ok(())
    }

    /// Writes the magic number, which shows that the ring is ready.
    fn show(&self) {
        // Belongs to the `Acquire` loads of `header_bytes`: a reader that sees the magic number also sees the header.
        fence(Ordering::Release);
        self.mapping.word(offset::MAGIC).store(MAGIC, Ordering::Release);
    }

    fn of(mapping: Mapping, header: &Header, next: u64) -> Writer {
        let geometry = header.geometry;
        let (slots_offset, stride) = (geometry.slots_offset as usize, geometry.element_size as usize / 8);
        let calm = Mapping::anonymous(size_of::<u64>()).word(0);
        calm.store(1, Ordering::Relaxed);
        let writer = Writer {
            geometry,
            incarnation: header.incarnation,
            keeper: None,
            calm,
            slots: mapping.rows(slots_offset, geometry.capacity, stride),
            next,
            head: mapping.word(offset::WRITE_SEQ),
            futex: mapping.half(offset::FUTEX_WORD),
            waiting: mapping.half(offset::WAITING),
            life: mapping.word(offset::PRODUCER_PID),
            beats: header.heartbeat_ms != 0,
            vain: (0, 0),
            uncounted_until_ms: None,
            attentive: header.heartbeat_ms != 0,
            barrier: Barrier::Producer,
            arena: ArenaWriter::of(&mapping, &geometry),
            mapping,
        };
        writer.life.store(u64::from(header.producer_pid) | u64::from(header.heartbeat_ms) << 32, Ordering::Release);
        writer
    }

    /// The header of a new ring.
    pub fn header(geometry: Geometry, incarnation: u64, beats: bool) -> Header {
        let heartbeat_ms = if beats { now_ms() } else { 0 };
        Header { geometry, write_seq: 0, incarnation, producer_pid: std::process::id(), heartbeat_ms }
    }

    /// The slot of `sequence`.
    #[inline(always)]
    pub fn slot(&self, sequence: u64) -> &[AtomicU64] {
        self.slots.row(sequence)
    }

    /// Asks for the cache line of a later slot. A large ring has left the cache since its last lap.
    #[inline(always)]
    pub fn claim_ahead(&self) {
        slots::claim_ahead(self.slot(self.next.wrapping_add(CLAIM_AHEAD)));
    }

    /// Publishes every record below `next`, and wakes sleeping readers.
    #[inline(always)]
    pub fn publish(&mut self) {
        let sleeping = wakeup::publish(&*self.head, &*self.waiting, self.next - 1, self.barrier);
        if sleeping || self.attentive || self.calm.load(Ordering::Relaxed) == 0 {
            self.after_publish(sleeping);
        }
    }

    /// A separate function, so that a push without this work needs no stack.
    #[cold]
    #[inline(never)]
    fn after_publish(&mut self, sleeping: bool) {
        if sleeping || self.uncounted_until_ms.is_some() {
            self.wake();
        }
        self.beat_if_asked();
    }

    fn wake(&mut self) {
        let announced = self.waiting.load(Ordering::Relaxed);
        if self.uncounted_until_ms.is_some_and(|until_ms| monotonic_coarse_ms() >= until_ms) {
            // After this wake no reader sleeps uncounted.
            (self.uncounted_until_ms, self.attentive) = (None, self.beats);
        }
        wakeup::mark(&*self.futex);
        // With a killed reader in the count, fewer readers wake than counted.
        if futex::wake_all(&self.futex) >= announced as usize {
            self.vain.0 = 0;
            return;
        }
        let now_ms = monotonic_coarse_ms();
        if self.vain.0 == 0 {
            self.vain.1 = now_ms;
        }
        self.vain.0 = self.vain.0.saturating_add(1);
        let long_in_vain = self.vain.0 >= VAIN_WAKES_MIN && now_ms - self.vain.1 >= VAIN_MS_MIN;
        if announced > SLEEPERS_MAX || long_in_vain {
            self.forget_sleepers(now_ms);
        }
    }

    fn forget_sleepers(&mut self, now_ms: i64) {
        self.vain.0 = 0;
        if wakeup::forget(&*self.waiting) {
            (self.uncounted_until_ms, self.attentive) = (Some(now_ms + UNCOUNTED_MS), true);
            wakeup::mark(&*self.futex);
            futex::wake_all(&self.futex);
        }
    }

    /// Updates the heartbeat.
    #[inline]
    pub fn beat(&self) {
        let pid = self.life.load(Ordering::Relaxed) as u32;
        self.life.store(u64::from(pid) | u64::from(now_ms()) << 32, Ordering::Release);
    }

    /// As [`Writer::beat`], if the ring has a heartbeat. Also moves to a new file.
    pub fn beat_if_asked(&self) {
        if self.calm.load(Ordering::Relaxed) == 0
            && let Some(keeper) = &self.keeper
        {
            keeper.attend(self.next);
        }
        if self.beats {
            self.beat();
        }
    }

    /// The ring's file, if it has one.
    pub fn file(&self) -> Option<Arc<RingFile>> {
        self.keeper.as_ref().map(Keeper::file)
    }

    /// How often the file was made again.
    pub fn restored_files(&self) -> u64 {
        self.keeper.as_ref().map_or(0, Keeper::restored)
    }

    /// Whether a process serves the ring to mirrors.
    pub fn is_served(&self) -> bool {
        self.keeper.as_ref().is_some_and(Keeper::is_served)
    }

    /// The registries of the files that a lossless writer has left since the last call.
    pub fn take_left_registries(&self) -> Vec<Registry> {
        self.keeper.as_ref().map(Keeper::take_registries).unwrap_or_default()
    }

    /// The registry, if the ring has one.
    pub fn registry(&self) -> Option<Registry> {
        Registry::of(&self.mapping, &self.geometry)
    }

    /// The same memory for a reader.
    pub fn view(&self) -> MappedRing {
        let header = Header { incarnation: self.incarnation, geometry: self.geometry, ..Header::default() };
        let mut view = MappedRing::over(&self.mapping, &header).expect("made or checked by this writer");
        view.gate = Some(SleeperWords::of(&self.mapping));
        view
    }

    /// Sets the source of a copy.
    pub fn set_source(&mut self, source: u32) {
        self.mapping.half(offset::SOURCE).store(source, Ordering::Release);
    }

    /// What the ring's header states now.
    pub fn state(&self) -> RingState {
        RingState::decode(self.mapping.word(offset::STATE).load(Ordering::Relaxed))
    }

    /// Changes that. An end needs its last record published first.
    pub fn set_state(&self, state: RingState) {
        // Readers poll this cache line, so an equal word is not written.
        if state != self.state() {
            // Belongs to the `Acquire` load in `MappedRing::state`.
            self.mapping.word(offset::STATE).store(state.encode(), Ordering::Release);
        }
    }

    /// Makes this process the producer in the header.
    pub fn set_life(&mut self, beats: bool) {
        self.beats = beats;
        self.attentive = beats || self.uncounted_until_ms.is_some();
        let beat = if beats { now_ms() } else { 0 };
        self.life.store(u64::from(std::process::id()) | u64::from(beat) << 32, Ordering::Release);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some(keeper) = &mut self.keeper {
            keeper.close(self.next);
        }
    }
}

/// Writes the headers of a new ring, without the magic number.
fn write_header(mapping: &Mapping, header: &Header) {
    let words = mapping.words(0, HEADER_BYTES / 8);
    for (word, bytes) in words.iter().zip(header.encode().as_chunks::<8>().0) {
        word.store(u64::from_le_bytes(*bytes), Ordering::Relaxed);
    }
    if header.geometry.has_arena() {
        let arena = mapping.words(header.geometry.arena_offset as usize, 2);
        arena[0].store(header.geometry.arena_size, Ordering::Relaxed);
        arena[1].store(header.geometry.arena_size - 1, Ordering::Relaxed);
    }
}

/// Monotonic milliseconds as in the header: they wrap, and are never 0, which means no heartbeat.
fn now_ms() -> u32 {
    (monotonic_coarse_ms() as u32).max(1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sluice_base::sys::clock;

    use super::*;
    use crate::RingSettings;

    /// After a reset every publication wakes all readers for a while, although none is counted. Then once again, and then no more.
    #[test]
    fn readers_that_are_not_counted_are_woken() {
        let shape = RingSettings { capacity: 8, ..RingSettings::default() }.shape::<u64>(None).expect("sound");
        let header = Writer::header(Geometry::of(&shape).expect("sound"), 1, false);
        let mut writer = Writer::anonymous(&header, 1).expect("sound");
        let wakes = |writer: &mut Writer| {
            let before = writer.futex.load(Ordering::Relaxed);
            writer.publish();
            writer.futex.load(Ordering::Relaxed) != before
        };
        assert!(!wakes(&mut writer));
        // A reader that subtracted from 0.
        writer.waiting.store(u32::MAX, Ordering::Relaxed);
        assert!(wakes(&mut writer));
        assert_eq!(writer.waiting.load(Ordering::Relaxed), 0);
        assert!(wakes(&mut writer), "a reader may sleep without being counted");
        clock::sleep(Duration::from_millis(2 * UNCOUNTED_MS as u64));
        assert!(wakes(&mut writer), "the first record after this time");
        assert!(!wakes(&mut writer) && !writer.attentive);
    }
}
