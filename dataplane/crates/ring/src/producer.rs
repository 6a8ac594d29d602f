//! Writes rings of fixed-size records.

use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use sluice_base::sync::slots;
use sluice_base::sync::wakeup::Barrier;
use sluice_base::wire::ring::{Geometry, RingLayoutRequest, RingState, Stride, signature};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::error::RingError;
use super::flow_control::{Blocked, FlowControl};
use super::link::create_linked;
use super::mapping;
use super::raw::RawReader;
use super::writer::{CLAIM_AHEAD, RingFileOptions, Writer};

/// A server frees the room of a deleted ring within about a second, if its mirrors have all records. The next producer waits for that.
const ROOM_TRIES: u32 = 8;
const ROOM_PAUSE: Duration = Duration::from_millis(200);

/// Plain data without padding, for which every bit pattern is valid, so that processes can share it. Such a type derives zerocopy's
/// `FromBytes`, `IntoBytes` and `Immutable`, and is aligned to at most 8.
///
/// Records of 56 or 120 bytes are read fastest: see [`fills_lines`].
pub trait Record: FromBytes + IntoBytes + Immutable + 'static {}

impl<T: FromBytes + IntoBytes + Immutable + 'static> Record for T {}

/// Whether a record of this type fills complete cache lines together with its sequence, as 56 or 120 bytes do. Then no slot lies
/// across two lines. To check it when compiling:
///
/// ```
/// # mod sluice { pub mod ring { pub use sluice_ring::*; } }
/// const _: () = assert!(sluice::ring::fills_lines::<[u64; 7]>(), "a record of 56 bytes takes one line");
/// ```
pub const fn fills_lines<T: Record>() -> bool {
    let line = Stride::LINE_BYTES;
    (slots::SEQUENCE_WORD_BYTES + sluice_base::wire::ring::padded(size_of::<T>())).is_multiple_of(line)
}

const _: () = assert!(fills_lines::<[u64; 7]>() && !fills_lines::<[u64; 8]>() && fills_lines::<[u8; 120]>());

/// Work that a producer's thread does after each publication, during the push. For example, it sends datagrams.
pub trait InlineSender {
    /// Records up to `sequence` are published: one more than before, or a batch.
    fn published(&mut self, sequence: u64);
}

/// Does nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NoSender;

impl InlineSender for NoSender {
    #[inline(always)]
    fn published(&mut self, _sequence: u64) {}
}

/// Default number of entries in the reader registry, as in ringfire.
pub const READERS_DEFAULT: u32 = 32;

/// The settings of a new ring.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RingSettings {
    /// Slots, a power of two.
    pub capacity: u64,
    /// The producer waits for its slowest registered reader instead of overwriting unread records.
    pub lossless: bool,
    /// Entries of the reader registry. `None`: [`READERS_DEFAULT`] for lossless rings and rings of blobs, else no registry.
    pub readers_max: Option<u32>,
    /// A lossless producer removes a reader that makes no progress for this long while it waits. `None`: never, so a stopped reader
    /// stops the producer.
    pub reader_stall_max: Option<Duration>,
    /// Sequences may be missing.
    pub sparse: bool,
    /// The distance between slots.
    pub stride: Stride,
    /// ringfire's readers must be able to attach. This excludes [`Stride::Line`].
    pub interop: bool,
    /// Use only huge pages.
    pub huge_pages: bool,
    /// The NUMA node of the memory.
    pub numa_node: Option<u32>,
    /// The producer updates its heartbeat with each push, which takes some ns. An idle producer must call `beat` at least every 50
    /// ms.
    pub heartbeat: bool,
    /// Keep the file when the producer ends.
    pub keep: bool,
    /// Permission bits of the file, before the umask.
    pub mode: u32,
}

impl Default for RingSettings {
    fn default() -> Self {
        RingSettings {
            // A few ms of the busiest feeds; some MiB with records of one cache line.
            capacity: 65_536,
            lossless: false,
            readers_max: None,
            reader_stall_max: None,
            sparse: false,
            stride: Stride::Exact,
            interop: true,
            huge_pages: false,
            numa_node: None,
            heartbeat: false,
            keep: false,
            mode: 0o660,
        }
    }
}

impl RingSettings {
    /// The layout of a ring of `T`, or of blobs with a `T` each.
    pub(super) fn shape<T>(&self, arena_bytes: Option<u64>) -> Result<RingLayoutRequest, RingError> {
        self.shape_of(size_of::<T>(), align_of::<T>(), signature::<T>(), arena_bytes)
    }

    /// The layout of a ring of records with this size, alignment and signature.
    pub(super) fn shape_of(
        &self,
        record_bytes: usize,
        record_align: usize,
        schema_sig: u64,
        arena_bytes: Option<u64>,
    ) -> Result<RingLayoutRequest, RingError> {
        if self.stride == Stride::Line && self.interop {
            return Err(RingError::StrideInterop);
        }
        let readers_default = if self.lossless || arena_bytes.is_some() { READERS_DEFAULT } else { 0 };
        Ok(RingLayoutRequest {
            capacity: self.capacity,
            record_bytes,
            record_align,
            schema_sig,
            lossless: self.lossless,
            readers_max: self.readers_max.unwrap_or(readers_default),
            sparse: self.sparse,
            stride: self.stride,
            arena_bytes,
        })
    }

    pub(super) fn create(&self, path: &Path, shape: &RingLayoutRequest) -> Result<Core, RingError> {
        let layout = |source| RingError::Layout { path: path.into(), source };
        let geometry = Geometry::of(shape).map_err(layout)?;
        let writer = create_linked(path, |incarnation| self.create_writer(path, geometry, incarnation))?;
        writer.set_state(RingState { is_linked: true, ..RingState::default() });

        let flow = |registry| FlowControl::new(registry, geometry.capacity, self.reader_stall_max);
        let flow = writer.registry().filter(|_| self.lossless).map(flow);
        let limit = if flow.is_some() { 0 } else { u64::MAX };
        Ok(Core { writer, limit, flow })
    }

    fn create_writer(&self, path: &Path, geometry: Geometry, incarnation: u64) -> Result<Writer, RingError> {
        let header = Writer::header(geometry, incarnation, self.heartbeat);
        let RingSettings { mode, keep, huge_pages, numa_node, .. } = *self;
        let create = || Writer::create(&RingFileOptions { path, mode, keep, huge_pages, numa_node }, &header, 1);
        let mut created = create();
        for _ in 0..ROOM_TRIES {
            let Err(RingError::Memory(error)) = &created else { break };
            let Some(is_held) = error.is_room_held() else { break };
            sluice_base::sys::clock::sleep(ROOM_PAUSE);
            created = create();
            // The holder may have ended just after the failure, so there is always a second try.
            if !is_held {
                break;
            }
        }
        created
    }
}

/// The common part of producers of records and producers of blobs.
#[derive(Debug)]
pub(super) struct Core {
    pub writer: Writer,
    /// Sequences below it can be written at once.
    pub limit: u64,
    pub flow: Option<FlowControl>,
}

impl Core {
    /// Whether the next sequence can be written at once.
    #[inline(always)]
    pub fn is_free(&self) -> bool {
        self.writer.next < self.limit
    }

    /// Reads the registry. Returns whether the next sequence can be written.
    #[cold]
    #[inline(never)]
    pub fn refresh(&mut self) -> bool {
        let Some(flow) = &mut self.flow else { return true };
        flow.also_wait_for(self.writer.take_left_registries());
        let free = flow.refresh(self.writer.next);
        self.limit = flow.limit;
        free
    }

    /// Waits until the next sequence can be written.
    #[cold]
    #[inline(never)]
    pub fn wait_for_readers(&mut self) {
        if self.refresh() {
            return;
        }
        // Sleeping readers must see every record, or both sides would wait.
        self.writer.publish();
        let mut blocked = Blocked::default();
        while !self.refresh() {
            self.pause(&mut blocked);
        }
    }

    pub fn pause(&mut self, blocked: &mut Blocked) {
        if let Some(flow) = &mut self.flow {
            flow.pause(blocked, || self.writer.file());
        }
        self.writer.beat_if_asked();
    }

    pub fn readers(&mut self) -> usize {
        self.prune();
        self.flow.as_ref().map_or(0, FlowControl::readers)
    }

    pub fn prune(&mut self) -> u64 {
        match &mut self.flow {
            Some(flow) => flow.prune(self.writer.file().as_deref(), true),
            // The producer does not wait, but a full registry has no entry for a new reader.
            None => {
                let registry = self.writer.registry();
                registry.map_or(0, |registry| mapping::prune(self.writer.file().as_deref(), &registry, |_, _| false))
            }
        }
    }
}

/// Writes the records of a ring. A ring has one producer.
#[derive(Debug)]
pub struct RingProducer<T, S = NoSender> {
    core: Core,
    sender: S,
    record: PhantomData<fn(T)>,
}

impl<T: Record> RingProducer<T> {
    /// Creates a ring at `path`. It replaces the ring of a producer that has ended; its readers can still read the old one.
    ///
    /// A thread of the producer makes the file again if it is deleted. Dropping the producer in a forked child changes nothing.
    ///
    /// # Errors
    /// Another producer uses the path, the settings have no layout, or the host cannot provide the memory.
    pub fn create(path: &Path, settings: &RingSettings) -> Result<RingProducer<T>, RingError> {
        const { assert!(align_of::<T>() <= 8, "a slot's payload is aligned to 8") };
        let core = settings.create(path, &settings.shape::<T>(None)?)?;
        Ok(RingProducer { core, sender: NoSender, record: PhantomData })
    }

    /// The same producer. Its thread calls `sender` after each publication, so a push takes that much longer.
    pub fn with_sender<S: InlineSender>(self, sender: S) -> RingProducer<T, S> {
        RingProducer { core: self.core, sender, record: PhantomData }
    }
}

impl<T: Record, S: InlineSender> RingProducer<T, S> {
    #[inline(always)]
    fn write(&mut self, record: &T) {
        let writer = &mut self.core.writer;
        slots::write(writer.slot(writer.next), writer.next, record.as_bytes());
        writer.next += 1;
    }

    #[inline(always)]
    fn publish(&mut self) -> u64 {
        let sequence = self.core.writer.next - 1;
        self.core.writer.publish();
        self.sender.published(sequence);
        sequence
    }

    /// Publishes a record and returns its sequence. A lossless producer waits for its slowest reader if necessary.
    #[inline(always)]
    pub fn push(&mut self, record: &T) -> u64 {
        if !self.core.is_free() {
            self.core.wait_for_readers();
        }
        self.write(record);
        self.publish()
    }

    /// Publishes a record, but does not wait for a reader.
    ///
    /// # Errors
    /// [`RingError::Full`]: a lossless producer would have to wait. Nothing is written then.
    #[inline]
    pub fn try_push(&mut self, record: &T) -> Result<u64, RingError> {
        if !self.core.is_free() && !self.core.refresh() {
            return Err(RingError::Full);
        }
        self.write(record);
        Ok(self.publish())
    }

    /// Publishes several records at once. Returns the sequence of the last record in the ring.
    #[inline]
    pub fn push_batch(&mut self, records: &[T]) -> u64 {
        for record in records {
            if !self.core.is_free() {
                self.core.wait_for_readers();
            }
            slots::claim_ahead(self.core.writer.slot(self.core.writer.next.wrapping_add(CLAIM_AHEAD)));
            self.write(record);
        }
        if records.is_empty() { self.sequence() } else { self.publish() }
    }

    /// The sequence of the last record; 0 before the first.
    pub fn sequence(&self) -> u64 {
        self.core.writer.next - 1
    }

    /// Updates the heartbeat, if the settings ask for it. An idle producer must call it at least every 50 ms.
    pub fn beat(&self) {
        self.core.writer.beat_if_asked();
    }

    /// Frees the registry entries of readers that have ended, and returns their number. A lossless producer does this when it has to
    /// wait. In other rings a new reader takes such an entry.
    pub fn prune_readers(&mut self) -> u64 {
        self.core.prune()
    }

    /// Readers that a lossless producer removed because they made no progress.
    pub fn evicted_readers(&self) -> u64 {
        self.core.flow.as_ref().map_or(0, |flow| flow.evicted)
    }

    /// How often the producer has made its file again, because it was deleted or replaced.
    pub fn restored_files(&self) -> u64 {
        self.core.writer.restored_files()
    }

    /// The ring's layout.
    pub fn geometry(&self) -> &Geometry {
        &self.core.writer.geometry
    }

    /// The ring's incarnation.
    pub fn incarnation(&self) -> u64 {
        self.core.writer.incarnation
    }

    /// The barrier between publication and the check for sleeping readers: the readers' `membarrier`, or a fence at each publication
    /// if the kernel has none.
    pub fn barrier(&self) -> Barrier {
        self.core.writer.barrier
    }

    /// The inline sender.
    pub fn sender(&mut self) -> &mut S {
        &mut self.sender
    }

    /// Reads the same memory without opening a file. An inline sender uses it.
    pub fn reader(&self) -> RawReader {
        RawReader::of(self.core.writer.view())
    }
}
