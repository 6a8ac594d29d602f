//! Rings without a record type: a server reads a ring with [`RawReader`], and a mirror writes its copy with [`RawWriter`].
//!
//! Both also work on the memory of this process, so that a simulation can make thousands of them.

use std::path::Path;
use std::sync::atomic::AtomicU32;

use sluice_base::sync::slots::{self, SlotRead};
use sluice_base::sys::shared_memory::PathState;
use sluice_base::wire::ring::{DESCRIPTOR_BYTES, Descriptor, Geometry, Header, RingState};

use super::append::{LINE_PAYLOAD_BYTES, append_array, append_words};
use super::error::RingError;
use super::mapping::{AHEAD, MappedRing, WritablePart};
use super::producer_liveness::{Producer, ProducerWatch};
use super::writer::{RingFileOptions, Writer};

/// The result of reading one record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RawRead {
    /// The record's bytes were appended.
    Record,
    /// Not published yet.
    NotYet,
    /// The record was overwritten, or is being overwritten.
    Lapped {
        /// The oldest sequence that may still be in the ring.
        oldest: u64,
    },
    /// The record is in a gap of a sparse ring.
    Absent {
        /// The next sequence that may be in the ring.
        next: u64,
    },
}

/// Reads a ring's bytes. Maps slots and arena read-only, and does not register. The header's page is writable only for a reader that
/// sleeps.
#[derive(Debug)]
pub struct RawReader {
    view: MappedRing,
    watch: ProducerWatch,
    /// Records that a server has read since its last empty poll.
    #[cfg(feature = "mirror")]
    streak: u64,
}

impl RawReader {
    /// Opens the ring at `path`. With `sleeps` the header's page is mapped writable, for [`RawReader::announce`].
    ///
    /// # Errors
    /// No such file, or an unknown format.
    pub fn open(path: &Path, sleeps: bool) -> Result<RawReader, RingError> {
        let front = if sleeps { WritablePart::Header } else { WritablePart::ReadOnly };
        Ok(RawReader::of(MappedRing::open(path, front, true)?))
    }

    pub(super) fn of(view: MappedRing) -> RawReader {
        RawReader {
            watch: ProducerWatch::new(&view),
            view,
            #[cfg(feature = "mirror")]
            streak: 0,
        }
    }

    /// The ring's layout.
    pub fn geometry(&self) -> &Geometry {
        &self.view.geometry
    }

    /// The ring's incarnation; 0 if its producer writes none.
    pub fn incarnation(&self) -> u64 {
        self.view.incarnation
    }

    /// The last published sequence; 0 while there is none.
    #[inline]
    pub fn head(&self) -> u64 {
        self.view.head()
    }

    /// The oldest sequence that can still be read.
    pub fn oldest(&self) -> u64 {
        self.view.first_kept(0)
    }

    /// The producer's process number; 0 if it writes none.
    pub fn producer_pid(&self) -> u32 {
        self.view.life().0
    }

    /// The producer's state. Checks it at most once in 100 ms, with two system calls.
    pub fn producer(&mut self, now_ns: i64) -> Producer {
        self.watch.check(&self.view, now_ns)
    }

    /// Forgets that the producer has ended: another mirror may have taken over the file. The next call of [`RawReader::producer`]
    /// checks again.
    pub fn look_again(&mut self) {
        self.watch = ProducerWatch::new(&self.view);
    }

    /// Shows the producer that the ring is served to mirrors, until this reader is dropped.
    pub(super) fn mark_served(&self) {
        if let Some(file) = &self.view.file {
            file.share_byte(sluice_base::wire::ring::SERVED_BYTE);
        }
    }

    /// What the writer states about the ring.
    pub fn state(&self) -> RingState {
        self.view.state()
    }

    /// Whether the path now leads to another ring or to no file (one system call).
    pub fn path_now(&self) -> Option<PathState> {
        self.view.file.as_ref().map(|file| file.path_now())
    }

    /// Counts this thread as sleeping until `cursor` is published. Returns the value of the futex word to sleep on. Call
    /// [`RawReader::withdraw`] after the sleep. `None`: the record is published already, or the reader was opened without `sleeps`.
    pub fn announce(&self, cursor: u64) -> Option<u32> {
        self.view.gate.as_ref()?.announce(&self.view, cursor)
    }

    /// Ends [`RawReader::announce`], after the sleep.
    pub fn withdraw(&self) {
        if let Some(gate) = &self.view.gate {
            gate.withdraw();
        }
    }

    /// The futex word (shared, not private); `None` if the reader was opened without `sleeps`.
    pub fn futex(&self) -> Option<&AtomicU32> {
        self.view.gate.as_ref().map(|gate| &*gate.futex)
    }

    /// Whether record `sequence` is in its slot. Copies nothing.
    #[inline]
    pub fn is_there(&self, sequence: u64) -> bool {
        slots::sequence(self.view.slot(sequence)) == sequence && sequence != 0 && sequence != slots::BUSY
    }

    /// Appends record `sequence` to `out`: the payload of its slot, then the bytes of its blob. Appends nothing if the result is not
    /// [`RawRead::Record`].
    #[inline]
    pub fn read(&self, sequence: u64, out: &mut Vec<u8>) -> RawRead {
        self.read_ahead(sequence, false, out)
    }

    #[inline(always)]
    fn read_ahead(&self, sequence: u64, is_behind: bool, out: &mut Vec<u8>) -> RawRead {
        if sequence == 0 || sequence >= slots::BUSY - 1 {
            // These numbers are not sequences, but mark an empty or a busy slot.
            return RawRead::NotYet;
        }
        let begin = out.len();
        match append_ahead(&self.view, sequence, is_behind, out) {
            SlotRead::Record(true) => RawRead::Record,
            read => {
                out.truncate(begin);
                self.missed(sequence, read)
            }
        }
    }

    #[cold]
    fn missed(&self, sequence: u64, read: SlotRead<bool>) -> RawRead {
        let lapped = |seen| RawRead::Lapped { oldest: self.view.first_kept(self.view.oldest(seen).max(sequence + 1)) };
        match read {
            // The blob was overwritten.
            SlotRead::Record(_) => lapped(0),
            SlotRead::Newer(seen) => lapped(seen),
            SlotRead::Busy if self.view.is_overwritten(sequence) => lapped(0),
            SlotRead::Busy => RawRead::NotYet,
            SlotRead::Older if self.view.geometry.is_sparse() => {
                self.view.after_hole(sequence).map_or(RawRead::NotYet, |next| RawRead::Absent { next })
            }
            SlotRead::Older => RawRead::NotYet,
        }
    }
}

/// Appends the payload of the slot of `sequence`, then the bytes of its blob. `Record(false)`: the blob was overwritten, or its descriptor
/// is wrong. Unless the result is `Record(true)`, the appended bytes belong to no record.
#[inline]
pub(super) fn append_record(view: &MappedRing, sequence: u64, out: &mut Vec<u8>) -> SlotRead<bool> {
    append_ahead(view, sequence, false, out)
}

/// As [`append_record`]. A reader that is behind also prefetches a later record.
#[inline(always)]
fn append_ahead(view: &MappedRing, sequence: u64, is_behind: bool, out: &mut Vec<u8>) -> SlotRead<bool> {
    if is_behind {
        view.fetch_ahead(sequence.wrapping_add(AHEAD));
    }

    let begin = out.len();
    let read = slots::read_with(
        view.slot(sequence),
        sequence,
        #[inline(always)]
        |words| match 8 * words.len() {
            LINE_PAYLOAD_BYTES => append_array::<LINE_PAYLOAD_BYTES>(words, out),
            bytes => append_words(words, bytes, out),
        },
    );
    match read {
        SlotRead::Record(()) => SlotRead::Record(append_blob(view, begin, is_behind, out)),
        SlotRead::Older => SlotRead::Older,
        SlotRead::Busy => SlotRead::Busy,
        SlotRead::Newer(seen) => SlotRead::Newer(seen),
    }
}

/// Appends the blob of the payload at `begin`. Returns false if it was overwritten or its descriptor is wrong.
#[inline(always)]
fn append_blob(view: &MappedRing, begin: usize, is_behind: bool, out: &mut Vec<u8>) -> bool {
    let Some(arena) = &view.arena else { return true };
    let Some(descriptor) = Descriptor::of_payload(&out[begin..]) else { return false };
    if descriptor.len == 0 {
        return true;
    }
    let Some(at) = arena.arena.place_of(&descriptor) else { return false };
    if is_behind {
        arena.fetch_ahead(at);
    }
    append_words(&arena.data[at / 8..], descriptor.len as usize, out);
    !arena.lapped(descriptor.offset)
}

/// The settings of a mirror's ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RawSettings {
    /// Permission bits of the file, before the umask.
    pub mode: u32,
    /// Keep the file when the writer ends, so that the next one can continue it.
    pub keep: bool,
    /// Use only huge pages.
    pub huge_pages: bool,
    /// The NUMA node of the memory.
    pub numa_node: Option<u32>,
    /// Write a heartbeat (see [`RawWriter::beat`]).
    pub heartbeat: bool,
}

impl Default for RawSettings {
    fn default() -> Self {
        RawSettings { mode: 0o660, keep: true, huge_pages: false, numa_node: None, heartbeat: false }
    }
}

impl RawSettings {
    fn place<'a>(&self, path: &'a Path) -> RingFileOptions<'a> {
        let RawSettings { mode, keep, huge_pages, numa_node, .. } = *self;
        RingFileOptions { path, mode, keep, huge_pages, numa_node }
    }
}

/// Where the next mirror continues a ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResumePoint {
    /// The sequence after the last published one.
    pub next: u64,
    /// The incarnation of the source; 0 if it has none.
    pub incarnation: u64,
    /// The ring's layout.
    pub geometry: Geometry,
}

/// Writes a copy of a ring: raw bytes with the sequences of the source.
#[derive(Debug)]
pub struct RawWriter {
    writer: Writer,
    /// Whether there is a record or a gap that is not published yet.
    unpublished: bool,
}

/// A blob that is longer than the arena.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooLong {
    /// Bytes of the blob.
    pub bytes: u64,
    /// Bytes of the arena.
    pub arena: u64,
}

impl RawWriter {
    /// Creates a ring at `path` for a copy of a source with this layout (see [`Geometry::mirrored`]) and incarnation. Its first
    /// record will be `first`. All its pages are mapped.
    ///
    /// # Errors
    /// Another writer uses the file, or the host cannot provide the memory.
    pub fn create(
        path: &Path,
        source: &Geometry,
        first: u64,
        incarnation: u64,
        settings: &RawSettings,
    ) -> Result<RawWriter, RingError> {
        // Readers that attach before the first record begin with it.
        let write_seq = first.saturating_sub(1);
        let header = Header { write_seq, ..Writer::header(source.mirrored(), incarnation, settings.heartbeat) };
        let writer = Writer::create(&settings.place(path), &header, first)?;
        Ok(RawWriter { writer, unpublished: false })
    }

    /// Takes over the ring at `path`. Returns `None` if it is not a copy of a source with this layout. The caller must compare incarnations
    /// ([`RawWriter::resume_point`]).
    ///
    /// # Errors
    /// Another writer uses the file, or the host cannot provide the memory.
    pub fn adopt(path: &Path, source: &Geometry, settings: &RawSettings) -> Result<Option<RawWriter>, RingError> {
        let adopted = Writer::adopt(&settings.place(path), &source.mirrored())?;
        Ok(adopted.map(|mut writer| {
            writer.set_life(settings.heartbeat);
            RawWriter { writer, unpublished: false }
        }))
    }

    /// A ring in the memory of this process with exactly this layout.
    ///
    /// # Errors
    /// The layout is not consistent.
    pub fn anonymous(geometry: &Geometry, first: u64, incarnation: u64) -> Result<RawWriter, RingError> {
        let header = Header { geometry: *geometry, incarnation, ..Header::default() };
        Ok(RawWriter { writer: Writer::anonymous(&header, first)?, unpublished: first > 1 })
    }

    /// Where a mirror can continue the ring at `path`; `None` if there is no ring. Takes no lock and changes nothing.
    pub fn resume_point(path: &Path) -> Option<ResumePoint> {
        let view = MappedRing::open(path, WritablePart::ReadOnly, false).ok()?;
        Some(ResumePoint { next: view.head() + 1, incarnation: view.incarnation, geometry: view.geometry })
    }

    /// The ring's layout.
    pub fn geometry(&self) -> &Geometry {
        &self.writer.geometry
    }

    /// The incarnation of the source.
    pub fn incarnation(&self) -> u64 {
        self.writer.incarnation
    }

    /// Sets the number of the source's name; 0 for none.
    pub fn set_source(&mut self, source: u32) {
        self.writer.set_source(source);
    }

    /// The next sequence to write.
    #[inline]
    pub fn next(&self) -> u64 {
        self.writer.next
    }

    /// Writes the next record. `payload` is the payload of its slot. `blob` goes into this ring's arena, and the descriptor at the
    /// end of the payload is changed to its place there.
    ///
    /// # Errors
    /// The blob is longer than the arena. Nothing is written then.
    ///
    /// # Panics
    /// If the length of `payload` is wrong.
    #[inline]
    pub fn write(&mut self, payload: &[u8], blob: &[u8]) -> Result<(), TooLong> {
        assert_eq!(payload.len(), self.writer.geometry.payload_bytes(), "a payload fills its slot");
        match <&[u8; LINE_PAYLOAD_BYTES]>::try_from(payload) {
            Ok(line) => self.write_record(line, blob),
            Err(_) => self.write_record(payload, blob),
        }
    }

    #[inline(always)]
    fn write_record(&mut self, payload: &[u8], blob: &[u8]) -> Result<(), TooLong> {
        let descriptor = self.store_blob(payload, blob)?;
        let sequence = self.writer.next;
        slots::write_with(
            self.writer.slot(sequence),
            sequence,
            #[inline(always)]
            |words| match &descriptor {
                None => slots::copy_in(words, payload),
                Some(descriptor) => {
                    let meta = payload.len() - DESCRIPTOR_BYTES;
                    slots::copy_in(words, &payload[..meta]);
                    slots::copy_in(&words[meta / 8..], &descriptor.encode());
                }
            },
        );
        self.writer.next = sequence + 1;
        self.writer.claim_ahead();
        self.unpublished = true;
        Ok(())
    }

    /// Writes the blob into the arena. Returns its descriptor, if the ring has an arena.
    #[inline(always)]
    fn store_blob(&mut self, payload: &[u8], blob: &[u8]) -> Result<Option<Descriptor>, TooLong> {
        let Some(arena) = &mut self.writer.arena else { return Ok(None) };
        let too_long = TooLong { bytes: blob.len() as u64, arena: arena.arena.capacity };
        let placed = arena.arena.place(arena.reserved, blob.len()).ok_or(too_long)?;
        arena.write(
            placed,
            blob.len(),
            #[inline(always)]
            |words| slots::copy_blob_in(words, blob),
        );
        let flags = Descriptor::of_payload(payload).map_or(0, |source| source.flags);
        Ok(Some(Descriptor { offset: placed.offset, len: blob.len() as u32, flags }))
    }

    /// Publishes everything that was written since the last call, and wakes sleeping readers.
    #[inline]
    pub fn publish(&mut self) {
        if self.unpublished {
            self.unpublished = false;
            self.writer.publish();
        }
    }

    /// Continues the ring at `next`: the records before it will not come. Never goes back.
    pub fn skip_to(&mut self, next: u64) {
        // The largest number is not a sequence, but marks a busy slot.
        let next = next.min(slots::BUSY - 2);
        if next > self.writer.next {
            self.writer.next = next;
            self.unpublished = true;
        }
    }

    /// Updates the heartbeat, if the ring has one. Every publication does so too.
    pub fn beat(&self) {
        self.writer.beat_if_asked();
    }

    /// Reads the same memory without opening a file.
    pub fn reader(&self) -> RawReader {
        RawReader::of(self.writer.view())
    }
}

#[cfg(feature = "mirror")]
mod machines {
    //! The interface for the replication's state machines.

    use super::*;
    use crate::mirror::{MirrorRing, ReadOutcome, SourceRing, WriteError};

    impl From<RawRead> for ReadOutcome {
        #[inline]
        fn from(read: RawRead) -> ReadOutcome {
            match read {
                RawRead::Record => ReadOutcome::Record,
                RawRead::NotYet => ReadOutcome::NotYet,
                RawRead::Lapped { oldest } => ReadOutcome::Lapped { oldest },
                RawRead::Absent { next } => ReadOutcome::Absent { next },
            }
        }
    }

    impl SourceRing for RawReader {
        fn geometry(&self) -> &Geometry {
            self.geometry()
        }

        fn incarnation(&self) -> u64 {
            self.incarnation()
        }

        #[inline]
        fn head(&self) -> u64 {
            self.head()
        }

        fn state(&self) -> RingState {
            self.state()
        }

        fn first_kept(&self) -> u64 {
            RawReader::oldest(self)
        }

        #[inline(always)]
        fn read(&mut self, sequence: u64, out: &mut Vec<u8>) -> ReadOutcome {
            let read = self.read_ahead(sequence, self.streak > AHEAD, out);
            self.streak = if read == RawRead::Record { self.streak + 1 } else { 0 };
            read.into()
        }
    }

    impl MirrorRing for RawWriter {
        fn next(&self) -> u64 {
            self.next()
        }

        #[inline]
        fn write(&mut self, payload: &[u8], blob: &[u8]) -> Result<(), WriteError> {
            let too_long = |error: TooLong| WriteError::BlobTooLong { bytes: error.bytes, arena: error.arena };
            RawWriter::write(self, payload, blob).map_err(too_long)
        }

        #[inline]
        fn publish(&mut self) {
            self.publish();
        }

        fn skip_to(&mut self, next: u64) {
            self.skip_to(next);
        }

        fn marked(&self) -> RingState {
            self.writer.state()
        }

        fn mark(&mut self, state: RingState) {
            self.writer.set_state(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ring::{RingLayoutRequest, Stride};

    use super::*;

    const SHAPE: RingLayoutRequest = RingLayoutRequest {
        capacity: 8,
        record_bytes: 16,
        record_align: 8,
        schema_sig: 0,
        lossless: false,
        readers_max: 0,
        sparse: false,
        stride: Stride::Exact,
        arena_bytes: None,
    };

    fn read(reader: &RawReader, sequence: u64) -> (RawRead, Vec<u8>) {
        let mut out = vec![0xee];
        let read = reader.read(sequence, &mut out);
        assert_eq!(out.remove(0), 0xee);
        (read, out)
    }

    #[test]
    fn records_are_read_until_they_are_lapped() {
        let geometry = Geometry::of(&SHAPE).expect("sound");
        let mut ring = RawWriter::anonymous(&geometry, 1, 9).expect("sound");
        let reader = ring.reader();
        assert_eq!((reader.incarnation(), reader.head(), read(&reader, 1).0), (9, 0, RawRead::NotYet));
        for sequence in 1..=20u8 {
            assert_eq!(ring.next(), u64::from(sequence));
            ring.write(&[sequence; 16], &[]).expect("no blob");
            ring.publish();
        }
        assert_eq!((reader.head(), reader.oldest()), (20, 13));
        assert_eq!(read(&reader, 12), (RawRead::Lapped { oldest: 13 }, vec![]));
        assert_eq!(read(&reader, 13), (RawRead::Record, vec![13; 16]));
        assert_eq!(read(&reader, 20), (RawRead::Record, vec![20; 16]));
        assert_eq!(read(&reader, 21).0, RawRead::NotYet);
    }

    #[test]
    fn a_gap_is_absent_in_a_sparse_ring() {
        let geometry = Geometry::of(&SHAPE).expect("sound").mirrored();
        let mut ring = RawWriter::anonymous(&geometry, 5, 9).expect("sound");
        let reader = ring.reader();
        ring.write(&[5; 16], &[]).expect("no blob");
        ring.publish();
        assert_eq!(read(&reader, 1).0, RawRead::Absent { next: 5 });
        ring.skip_to(9);
        ring.skip_to(7);
        ring.publish();
        assert_eq!(reader.head(), 8);
        assert_eq!(read(&reader, 6).0, RawRead::Absent { next: 9 });
        ring.write(&[9; 16], &[]).expect("no blob");
        ring.publish();
        assert_eq!(read(&reader, 6).0, RawRead::Absent { next: 9 });
        assert_eq!(read(&reader, 9).0, RawRead::Record);
        ring.skip_to(u64::MAX);
        ring.publish();
        assert_eq!(read(&reader, 9).0, RawRead::Record);
        assert_eq!(read(&reader, 10).0, RawRead::Absent { next: u64::MAX - 2 });
    }

    #[test]
    fn blobs_are_copied_with_their_length_and_flags() {
        let shape = RingLayoutRequest { arena_bytes: Some(256), record_bytes: 8, ..SHAPE };
        let geometry = Geometry::of(&shape).expect("sound");
        let mut source = RawWriter::anonymous(&geometry, 1, 0).expect("sound");
        let mut mirror = RawWriter::anonymous(&geometry.mirrored(), 1, 0).expect("sound");
        let (from, to) = (source.reader(), mirror.reader());
        for (sequence, length) in [(1, 100), (2, 0), (3, 65), (4, 256)] {
            let blob: Vec<u8> = (0..length).map(|index| index as u8 ^ sequence).collect();
            let mut payload = vec![sequence; 8];
            payload.extend_from_slice(&Descriptor { offset: 999, len: 0, flags: u32::from(sequence) }.encode());
            source.write(&payload, &blob).expect("short enough");
            source.publish();
            let (outcome, record) = read(&from, u64::from(sequence));
            assert_eq!(outcome, RawRead::Record);
            let (payload, carried) = record.split_at(24);
            assert_eq!(carried, blob);
            let descriptor = Descriptor::of_payload(payload).expect("there");
            assert_eq!((descriptor.len as usize, descriptor.flags), (length as usize, u32::from(sequence)));
            mirror.write(payload, carried).expect("short enough");
            mirror.publish();
            assert_eq!(read(&to, u64::from(sequence)).1[24..], blob);
        }
        assert_eq!(read(&from, 1).0, RawRead::Lapped { oldest: 2 });
        let error = source.write(&[0; 24], &[0; 257]).expect_err("too long");
        assert_eq!((error, source.next()), (TooLong { bytes: 257, arena: 256 }, 5));
    }
}
