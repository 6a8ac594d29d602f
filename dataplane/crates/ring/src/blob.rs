//! Rings of blobs: each record has a fixed part (`M`) and bytes of any length in the ring's arena.

mod view;

use std::marker::PhantomData;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sluice_base::sync::slots::{self, SlotRead};
use sluice_base::sync::wakeup::Barrier;
use sluice_base::wire::ring::{DESCRIPTOR_BYTES, Descriptor, Geometry, Placed};

pub use self::view::BlobView;
use self::view::copy_long;
use super::consumer::{ConsumerSettings, ExpectedRing, Reader, Received, SlotState, StartAt};
use super::error::RingError;
use super::flow_control::Blocked;
use super::mapping::MappedRing;
use super::producer::{Core, InlineSender, NoSender, Record, RingSettings};
use super::producer_liveness::Producer;
use super::raw::RawReader;
use super::wait::{Wait, Waiting};
use super::writer::Writer;

/// Words of a descriptor, the last of a slot.
const DESCRIPTOR_WORDS: usize = DESCRIPTOR_BYTES / 8;
/// Words of a cache line.
const LINE_WORDS: usize = 8;

/// Writes a blob into the arena in parts.
#[derive(Debug)]
pub struct BlobWriter<'a> {
    words: &'a [AtomicU64],
    bytes: usize,
    /// Bytes written so far.
    at: usize,
    /// The open word.
    word: [u8; 8],
}

impl BlobWriter<'_> {
    /// Free bytes.
    pub fn free(&self) -> usize {
        self.bytes - self.at
    }

    /// Appends as many bytes as are free, and returns their number.
    pub fn write(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.free());
        let mut left = &bytes[..count];
        let begun = self.at % 8;
        if begun > 0 {
            let fits = left.len().min(8 - begun);
            self.word[begun..begun + fits].copy_from_slice(&left[..fits]);
            self.words[self.at / 8].store(u64::from_ne_bytes(self.word), Ordering::Relaxed);
            self.at += fits;
            left = &left[fits..];
        }
        // The rest of the last word is 0 until more is written.
        slots::copy_in(&self.words[self.at / 8..], left);
        let rest = left.len() % 8;
        if rest > 0 {
            self.word = [0; 8];
            self.word[..rest].copy_from_slice(&left[left.len() - rest..]);
        }
        self.at += left.len();
        count
    }

    /// Fills the rest with zeros, so that no byte of an older blob is visible.
    fn finish(mut self) {
        const ZEROS: [u8; 256] = [0; 256];
        while self.free() > 0 {
            self.write(&ZEROS);
        }
    }
}

/// Writes the records of a ring of blobs. A ring has one producer.
#[derive(Debug)]
pub struct BlobProducer<M, S = NoSender> {
    core: Core,
    /// Up to this offset of the arena no registered reader needs the old bytes.
    arena_limit: u64,
    sender: S,
    meta: PhantomData<fn(M)>,
}

impl<M: Record> BlobProducer<M> {
    /// Creates a ring at `path` with an arena of `arena_bytes` (a power of two).
    ///
    /// # Errors
    /// As [`super::RingProducer::create`].
    pub fn create(path: &Path, settings: &RingSettings, arena_bytes: u64) -> Result<BlobProducer<M>, RingError> {
        const { assert!(align_of::<M>() <= 8, "a slot's payload is aligned to 8") };
        Ok(BlobProducer::of(settings.create(path, &settings.shape::<M>(Some(arena_bytes))?)?))
    }

    /// The producer of a ring with an arena.
    pub(super) fn of(core: Core) -> BlobProducer<M> {
        let arena_limit = if core.flow.is_some() { core.writer.geometry.arena_size } else { u64::MAX };
        BlobProducer { core, arena_limit, sender: NoSender, meta: PhantomData }
    }

    /// The same producer. Its thread calls `sender` after each publication, so a push takes that much longer.
    pub fn with_sender<S: InlineSender>(self, sender: S) -> BlobProducer<M, S> {
        BlobProducer { core: self.core, arena_limit: self.arena_limit, sender, meta: PhantomData }
    }
}

impl<M: Record, S: InlineSender> BlobProducer<M, S> {
    /// Publishes a record with its fixed part, the application's flags and its bytes. Returns its sequence. A lossless producer waits
    /// for its slowest reader if necessary.
    ///
    /// # Errors
    /// The blob is longer than the arena. Nothing is written then.
    #[inline]
    pub fn push(&mut self, meta: &M, flags: u32, blob: &[u8]) -> Result<u64, RingError> {
        self.push_words(
            meta,
            flags,
            blob.len(),
            #[inline(always)]
            |words| slots::copy_blob_in(words, blob),
        )
    }

    /// Publishes a record with `len` bytes that `fill` writes straight into the arena. The rest is zero.
    ///
    /// # Errors
    /// As [`BlobProducer::push`].
    #[inline]
    pub fn push_with(
        &mut self,
        meta: &M,
        flags: u32,
        len: usize,
        fill: impl FnOnce(&mut BlobWriter<'_>),
    ) -> Result<u64, RingError> {
        self.push_words(meta, flags, len, |words| {
            let mut writer = BlobWriter { words, bytes: len, at: 0, word: [0; 8] };
            fill(&mut writer);
            writer.finish();
        })
    }

    #[inline(always)]
    fn push_words(
        &mut self,
        meta: &M,
        flags: u32,
        len: usize,
        fill: impl FnOnce(&[AtomicU64]),
    ) -> Result<u64, RingError> {
        self.write(meta.as_bytes(), flags, len, fill)?;
        Ok(self.publish())
    }

    /// Writes the next record of a batch. [`BlobProducer::publish`] publishes the batch.
    ///
    /// # Errors
    /// As [`BlobProducer::push`].
    #[inline(always)]
    pub fn write_next(&mut self, meta: &M, flags: u32, blob: &[u8]) -> Result<(), RingError> {
        self.write(
            meta.as_bytes(),
            flags,
            blob.len(),
            #[inline(always)]
            |words| slots::copy_blob_in(words, blob),
        )
    }

    /// The writer, for a run of records.
    #[inline(always)]
    pub(super) fn lossy_writer(&mut self) -> &mut super::writer::Writer {
        assert!(self.core.flow.is_none(), "a run waits for no reader");
        &mut self.core.writer
    }

    /// Writes the next record. These bytes are its fixed part.
    #[inline(always)]
    pub(super) fn write(
        &mut self,
        meta: &[u8],
        flags: u32,
        len: usize,
        fill: impl FnOnce(&[AtomicU64]),
    ) -> Result<(), RingError> {
        let Some(placed) = self.place(len) else {
            let max = self.arena_bytes_max();
            return Err(RingError::BlobTooLong { bytes: len, max });
        };
        if !self.core.is_free() || placed.reserved > self.arena_limit {
            self.wait_for_readers(&placed);
        }
        let writer = &mut self.core.writer;
        let arena = writer.arena.as_mut().expect("made with an arena");
        arena.write(placed, len, fill);
        let descriptor = Descriptor { offset: placed.offset, len: len as u32, flags };
        let sequence = writer.next;
        slots::write_with(
            writer.slot(sequence),
            sequence,
            #[inline(always)]
            |words| {
                slots::copy_in(words, meta);
                slots::copy_in(&words[words.len() - DESCRIPTOR_WORDS..], &descriptor.encode());
            },
        );
        writer.next = sequence + 1;
        writer.claim_ahead();
        Ok(())
    }

    #[inline(always)]
    fn place(&self, len: usize) -> Option<Placed> {
        let arena = self.core.writer.arena.as_ref().expect("made with an arena");
        arena.arena.place(arena.reserved, len)
    }

    fn arena_bytes_max(&self) -> u64 {
        self.core.writer.arena.as_ref().map_or(0, |arena| arena.arena.blob_bytes_max())
    }

    /// Publishes the records of [`BlobProducer::write_next`] and wakes sleeping readers. Returns the last sequence.
    #[inline]
    pub fn publish(&mut self) -> u64 {
        self.core.writer.publish();
        let sequence = self.core.writer.next - 1;
        self.sender.published(sequence);
        sequence
    }

    /// Whether a blob of this length is written or refused without a wait.
    pub(super) fn has_room(&mut self, len: usize) -> bool {
        let Some(placed) = self.place(len) else { return true };
        (self.core.is_free() && placed.reserved <= self.arena_limit)
            || (self.core.refresh() && self.arena_is_free(&placed))
    }

    /// Waits until the slowest reader no longer needs the slot and the room.
    #[cold]
    #[inline(never)]
    fn wait_for_readers(&mut self, placed: &Placed) {
        let mut blocked = None;
        while !self.core.refresh() || !self.arena_is_free(placed) {
            if blocked.is_none() {
                // Sleeping readers must see every record, or both sides would wait.
                self.core.writer.publish();
            }
            self.core.pause(blocked.get_or_insert_with(Blocked::default));
        }
    }

    /// Whether registered readers no longer need the room.
    fn arena_is_free(&mut self, placed: &Placed) -> bool {
        let Some(flow) = &mut self.core.flow else { return true };
        let (next, capacity) = (self.core.writer.next, self.core.writer.geometry.arena_size);
        // Check again after half an arena, because readers may have registered meanwhile.
        self.arena_limit = placed.reserved.saturating_add(capacity / 2).min(placed.offset.saturating_add(capacity));
        let Some(slowest) = flow.slowest().filter(|slowest| *slowest < next) else { return true };
        // The reader's record is still in its slot, so the slot's own limit protects it.
        let slot = self.core.writer.slot(slowest.max(1));
        let offset = slot[slot.len() - DESCRIPTOR_WORDS].load(Ordering::Relaxed);
        let needed_until = offset.saturating_add(capacity);
        self.arena_limit = self.arena_limit.min(needed_until);
        placed.reserved <= needed_until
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

    pub(super) fn readers(&mut self) -> usize {
        self.core.readers()
    }

    /// Readers that a lossless producer removed because they made no progress.
    pub fn evicted_readers(&self) -> u64 {
        self.core.flow.as_ref().map_or(0, |flow| flow.evicted)
    }

    /// How often the producer has made its file again, because it was deleted or replaced.
    pub fn restored_files(&self) -> u64 {
        self.core.writer.restored_files()
    }

    /// The writer of the ring.
    pub(super) fn writer(&self) -> &Writer {
        &self.core.writer
    }

    /// The ring's layout.
    pub fn geometry(&self) -> &Geometry {
        &self.core.writer.geometry
    }

    /// The ring's incarnation.
    pub fn incarnation(&self) -> u64 {
        self.core.writer.incarnation
    }

    /// The barrier between publication and the check for sleeping readers.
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

/// The blob was overwritten while it was read, so the bytes that were seen may be mixed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the blob was overwritten during the read")]
pub struct Lapped;

/// A record of a ring of blobs, without its bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlobRecord<M> {
    /// The record's sequence.
    pub sequence: u64,
    /// The fixed part.
    pub meta: M,
    /// The application's flags.
    pub flags: u32,
}

/// Reads the records of a ring of blobs.
#[derive(Debug)]
pub struct BlobConsumer<M> {
    reader: Reader,
    meta: PhantomData<fn() -> M>,
}

impl<M: Record> BlobConsumer<M> {
    /// Attaches to the ring at `path`.
    ///
    /// # Errors
    /// As [`super::RingConsumer::open`].
    pub fn open(path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<BlobConsumer<M>, RingError> {
        const { assert!(align_of::<M>() <= 8, "a slot's payload is aligned to 8") };
        let reader = Reader::open(path, start, settings, Some(ExpectedRing::of::<M>(true)))?;
        Ok(BlobConsumer { reader, meta: PhantomData })
    }

    /// The next record, if there is one. Its bytes replace the content of `out`.
    #[inline]
    pub fn try_recv(&mut self, out: &mut Vec<u8>) -> Option<BlobRecord<M>> {
        loop {
            let read = self.view_next(
                #[inline(always)]
                |_, view| {
                    out.clear();
                    view.append_to(out);
                },
            )?;
            match read {
                Ok((record, ())) => return Some(record),
                // The bytes belong to no record.
                Err(Lapped) => out.clear(),
            }
        }
    }

    /// Reads the next records, at most as many as `records` has places, and returns their number. Their bytes replace the content of
    /// `out`, one blob after the other; `records[n].1` is the range of one blob. If records between them are missing,
    /// [`BlobConsumer::lapped`] counts them.
    pub fn recv_batch(&mut self, records: &mut [(BlobRecord<M>, std::ops::Range<usize>)], out: &mut Vec<u8>) -> usize {
        out.clear();
        let mut count = 0;
        while let Some(place) = records.get_mut(count) {
            let begin = out.len();
            let read = self.view_next(|_, view| view.append_to(out));
            match read {
                Some(Ok((record, ()))) => {
                    *place = (record, begin..out.len());
                    count += 1;
                }
                Some(Err(Lapped)) => out.truncate(begin),
                None => break,
            }
        }
        count
    }

    /// Calls `read` with the bytes of the next record in the arena, without a copy. The result counts only if the producer did not
    /// overwrite them meanwhile. `read` must accept mixed bytes of two records.
    ///
    /// # Errors
    /// [`Lapped`]: the record was overwritten and counts as lapped. The reader continues with the first record that is not.
    #[inline]
    pub fn view<R>(&mut self, read: impl FnOnce(&BlobView<'_>) -> R) -> Option<Result<(BlobRecord<M>, R), Lapped>> {
        self.view_next(|_, view| read(view))
    }

    /// As [`BlobConsumer::view`], with the fixed part.
    ///
    /// # Errors
    /// As [`BlobConsumer::view`].
    #[inline(always)]
    pub fn view_next<R>(
        &mut self,
        read: impl FnOnce(&BlobRecord<M>, &BlobView<'_>) -> R,
    ) -> Option<Result<(BlobRecord<M>, R), Lapped>> {
        let (record, descriptor) = self.take_slot()?;
        let arena = self.reader.view.arena.as_ref().expect("opened as a ring of blobs");
        let (bytes, flags) = (descriptor.len as usize, descriptor.flags);
        let is_lapped = || bytes > 0 && arena.lapped(descriptor.offset);
        let place = if bytes == 0 { Some(0) } else { arena.arena.place_of(&descriptor) };
        let mut seen = None;
        if let Some(at) = place.filter(|_| !is_lapped()) {
            if self.reader.is_behind() {
                arena.fetch_ahead(at);
            }
            let end = (at / 8 + bytes.div_ceil(8)).next_multiple_of(LINE_WORDS).min(arena.data.len());
            let words = &arena.data[at / 8..end];
            let result = read(&record, &BlobView { words, bytes, flags });
            seen = (!is_lapped()).then_some(result);
        }
        let Some(result) = seen else {
            self.reader.pass_lost();
            return Some(Err(Lapped));
        };
        self.reader.pass();
        self.reader.tell();
        Some(Ok((record, result)))
    }

    /// Copies the next record's blob to the front of `out`, which only grows, and returns its length. `None`: there is no record, or
    /// [`BlobConsumer::try_recv`] must handle it. A short blob is copied as one complete cache line, so its length needs no branch.
    #[inline(always)]
    pub(super) fn copy_next(&mut self, out: &mut Vec<u8>) -> Option<(BlobRecord<M>, usize)> {
        let (record, descriptor) = self.take_slot()?;
        let arena = self.reader.view.arena.as_ref()?;
        let (at, bytes) = (arena.arena.place_of(&descriptor)?, descriptor.len as usize);
        if self.reader.is_behind() {
            arena.fetch_ahead(at);
        }
        match (arena.data.get(at / 8..)?.first_chunk::<LINE_WORDS>(), out.first_chunk_mut::<{ 8 * LINE_WORDS }>()) {
            (Some(line), Some(to)) if bytes <= to.len() => slots::copy_words(line, to),
            _ => copy_long(arena.data.get(at / 8..at / 8 + bytes.div_ceil(8))?, out),
        }
        if arena.lapped(descriptor.offset) {
            return None;
        }
        self.reader.pass();
        self.reader.tell();
        Some((record, bytes))
    }

    /// The record at the cursor and the place of its blob. The cursor does not move.
    #[inline(always)]
    fn take_slot(&mut self) -> Option<(BlobRecord<M>, Descriptor)> {
        loop {
            let sequence = self.reader.cursor;
            let slot = self.reader.view.slot(sequence);
            let read = slots::read_with(slot, sequence, |words| {
                let mut end = [0; DESCRIPTOR_BYTES];
                slots::copy_bytes(&words[words.len() - DESCRIPTOR_WORDS..], &mut end);
                (slots::copy_out::<_, M>(words), end)
            });
            let miss = match read {
                SlotRead::Record((meta, end)) => {
                    let descriptor = Descriptor::of_payload(&end)?;
                    let record = BlobRecord { sequence, meta: meta.whole(), flags: descriptor.flags };
                    return Some((record, descriptor));
                }
                SlotRead::Older => SlotState::Older,
                SlotRead::Busy => SlotState::Busy,
                SlotRead::Newer(seen) => SlotState::Newer(seen),
            };
            if !self.reader.missed(miss) {
                self.reader.note_empty_poll();
                return None;
            }
        }
    }

    /// Waits for the next record, at most `timeout`. Its bytes replace the content of `out`. Checks the producer meanwhile, and
    /// returns each change of its state once.
    ///
    /// # Errors
    /// As [`super::RingConsumer::recv`].
    pub fn recv(
        &mut self,
        wait: Wait,
        timeout: Duration,
        out: &mut Vec<u8>,
    ) -> Result<Received<BlobRecord<M>>, RingError> {
        let mut waiting = Waiting::new(wait, timeout);
        loop {
            if let Some(restart) = self.reader.take_restart() {
                return Ok(restart);
            }
            if let Some(record) = self.try_recv(out) {
                return Ok(Received::Record { sequence: record.sequence, record });
            }
            if let Some(end) = self.reader.idle(&mut waiting)? {
                return Ok(end);
            }
        }
    }

    /// The producer's state. Checks it if it is time.
    pub fn producer(&mut self) -> Producer {
        self.reader.producer()
    }

    /// Attaches to the ring that is at the path now; see [`super::RingConsumer::follow`].
    ///
    /// # Errors
    /// As [`super::RingConsumer::follow`].
    pub fn follow(&mut self) -> Result<u64, RingError> {
        self.reader.follow()
    }

    /// Moves to another record of this ring. Records that are overwritten already count as lapped.
    pub fn seek(&mut self, start: StartAt) {
        self.reader.seek(start);
    }

    /// The next sequence to read.
    pub fn cursor(&self) -> u64 {
        self.reader.cursor
    }

    /// Records that this reader missed: overwritten before or while it read them, or in gaps of a sparse ring.
    pub fn lapped(&self) -> u64 {
        self.reader.lapped
    }

    /// The part of [`BlobConsumer::lapped`] that was in gaps of a sparse ring.
    pub fn skipped(&self) -> u64 {
        self.reader.skipped
    }

    /// Published records that this reader has not read yet.
    pub fn lag(&self) -> u64 {
        self.reader.lag()
    }

    /// The ring's layout.
    pub fn geometry(&self) -> &Geometry {
        &self.reader.view.geometry
    }

    /// The ring's incarnation; 0 if its producer writes none.
    pub fn incarnation(&self) -> u64 {
        self.reader.view.incarnation
    }

    pub(super) fn reader(&self) -> &Reader {
        &self.reader
    }

    pub(super) fn reader_mut(&mut self) -> &mut Reader {
        &mut self.reader
    }

    /// The memory of the ring.
    pub(super) fn ring(&self) -> &MappedRing {
        &self.reader.view
    }

    /// Whether the reader is registered.
    pub fn is_registered(&self) -> bool {
        self.reader.is_registered()
    }
}
