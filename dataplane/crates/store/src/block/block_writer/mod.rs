//! Puts records into blocks, and blocks into segments. A state machine: the caller does the disk I/O and reports each result.
//! It opens no file and reads no clock, so the simulator can take the place of the disk.
//!
//! A block goes free → filling → sealed (→ compressed) → writing → free. It gets its place in a segment only when its write
//! is issued. So a block can wait while the disk is full.

mod clock_steps;
mod compression;
pub(crate) mod conflicts;
#[cfg(feature = "capture")]
mod lending;
mod loss_records;
mod open_segment;
mod repairs;
mod segments;
pub mod settings;

use std::collections::VecDeque;

use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::segment::{Framing, Messages};
use sluice_base::wire::tri::fill::{BLOCK_OVERHEAD_BYTES, ClockState, Fill, Run, Stream, StreamName};
use sluice_base::wire::tri::headers::Headers;
use sluice_base::wire::tri::{
    BLOCK_BYTES_MAX, BLOCK_BYTES_MIN, Codec, Extent, FLAG_LATE_FILL, KEY_BYTES_MAX, RECORD_HEADER_BYTES, RecordKind,
    SECTOR_BYTES, StampSource,
};

use self::clock_steps::ClockSteps;
use self::loss_records::{Dropped, LossRecords, Row};
use self::open_segment::OpenSegment;
use self::repairs::Repairs;
use self::settings::{BlockBuffer, Counters, Op, SegmentGrant, WriterSettings};
use crate::RecordMeta;
use crate::block::block_loss::{LossLog, LostCause};
use crate::segments::codec::Packer;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotState {
    Free,
    Filling,
    Sealed,
    Writing,
    Retry,
}

#[derive(Clone, Copy, Debug)]
struct BlockPosition {
    segment: u64,
    offset: u64,
    bytes: usize,
    /// Bytes without the padding. The block is readable when these are in the file.
    filled_bytes: usize,
    ordinal: u32,
}

struct Slot<B> {
    state: SlotState,
    fill: Fill,
    buffer: B,
    /// Bytes of the records in the file; fewer than in `fill` after compression.
    stored_bytes: usize,
    codec: Codec,
    packed: bool,
    place: BlockPosition,
    written: usize,
    /// The last byte that a write has reported, also inside a sector.
    reached: usize,
    empty_writes: u32,
    order: u64,
}

/// State of a sealed block on its way to the disk. The blocks are in arrival order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Progress {
    Pending,
    Written { segment: u64, serial: u64 },
    Settled,
}

#[derive(Clone, Copy, Debug)]
struct PendingWrite {
    arrival_first: u64,
    /// The index after its last record; 0 if its write has failed.
    arrival_end: u64,
    progress: Progress,
}

/// Writes records to segments. `B` is the memory of a block.
pub struct StoreWriter<B> {
    settings: WriterSettings,
    slots: Vec<Slot<B>>,
    free: Vec<usize>,
    filling: Option<usize>,
    headers: Headers,
    sealed: VecDeque<usize>,
    ops: VecDeque<Op>,
    pending_writes: VecDeque<PendingWrite>,
    pending_begin: u64,
    streams: Vec<Option<Stream>>,
    /// Numbers that have a stream, and registrations so far.
    registered: usize,
    stream_serial: u64,
    block_serial: u64,
    write_serial: u64,
    /// Without the header records of the open block.
    arrival_next: u64,
    clock: ClockState,
    active: Option<OpenSegment>,
    next: Option<SegmentGrant>,
    closing: Vec<OpenSegment>,
    asked: bool,
    full_until: Option<i64>,
    /// Set by the first failed sync: no later record counts as durable.
    durable_stop: Option<u64>,
    /// The index after the newest durable record.
    synced_next: u64,
    no_space: bool,
    /// The disk was too full for the last new segment. This stays set until a new segment is made, even if the current segment still has
    /// space.
    segment_no_space: bool,
    /// The last new segment could not be made, for another reason than a full disk.
    segment_broken: bool,
    /// Why the last record found no block. The cause outlasts a full disk until a block is free.
    stall: LostCause,
    closed: bool,
    given_up: bool,
    losses: LossLog,
    unwritten: LossRecords,
    steps: ClockSteps,
    repairs: Option<Box<Repairs>>,
    counters: Counters,
    scratch: Vec<u8>,
    /// Only a writer that compresses its own blocks makes one.
    packer: Option<Box<Packer>>,
}

impl<B: BlockBuffer> StoreWriter<B> {
    /// A writer over a fixed pool of `blocks_in_flight` buffers with `block_bytes` each.
    ///
    /// # Panics
    /// If the settings and the buffers do not fit together. `config` checks the values of users before.
    pub fn new(settings: WriterSettings, buffers: Vec<B>) -> StoreWriter<B> {
        assert!(
            (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&settings.block_bytes)
                && settings.block_bytes.is_multiple_of(SECTOR_BYTES),
            "block_bytes = {}",
            settings.block_bytes
        );
        assert!(buffers.len() >= 2, "a pool of {} blocks cannot fill one while another is written", buffers.len());
        let slots: Vec<_> = buffers
            .into_iter()
            .map(|buffer| {
                assert!(buffer.len() == settings.block_bytes, "block buffer of {} bytes", buffer.len());
                Slot {
                    state: SlotState::Free,
                    fill: Fill::new(settings.block_bytes),
                    buffer,
                    stored_bytes: 0,
                    codec: Codec::None,
                    packed: false,
                    place: BlockPosition { segment: 0, offset: 0, bytes: 0, filled_bytes: 0, ordinal: 0 },
                    written: 0,
                    reached: 0,
                    empty_writes: 0,
                    order: 0,
                }
            })
            .collect();
        let mut writer = StoreWriter {
            free: (0..slots.len()).rev().collect(),
            filling: None,
            headers: Headers::new(settings.block_bytes),
            sealed: VecDeque::with_capacity(slots.len()),
            ops: VecDeque::with_capacity(2 * slots.len() + 8),
            pending_writes: VecDeque::with_capacity(1024),
            pending_begin: 0,
            streams: Vec::new(),
            registered: 0,
            stream_serial: 0,
            block_serial: 0,
            write_serial: 0,
            arrival_next: settings.arrival_first,
            clock: ClockState::default(),
            active: None,
            next: None,
            closing: Vec::new(),
            asked: false,
            full_until: None,
            durable_stop: None,
            synced_next: 0,
            no_space: false,
            segment_no_space: false,
            segment_broken: false,
            stall: LostCause::DiskSlow,
            closed: false,
            given_up: false,
            losses: LossLog::new(settings.loss_ranges_max),
            unwritten: LossRecords::default(),
            steps: ClockSteps::default(),
            repairs: None,
            counters: Counters::default(),
            scratch: match settings.codec {
                Codec::None => Vec::new(),
                Codec::Zstd => Vec::with_capacity(settings.block_bytes),
            },
            packer: None,
            slots,
            settings,
        };
        writer.ask_segment();
        writer
    }

    /// Registers a stream. Call it before the stream's first record, or that record is lost as unregistered. Allocates memory.
    ///
    /// A number can be registered again for another stream. The records before keep their key.
    pub fn stream_begin(&mut self, stream: StreamId, key: &str) {
        assert!(key.len() <= KEY_BYTES_MAX && !key.is_empty(), "stream key {key:?}");
        let place = stream.0 as usize;
        if self.streams.len() <= place {
            self.streams.resize_with(place + 1, || None);
        }
        self.losses.add_stream(stream);
        self.unwritten.add_stream(place);
        self.stream_serial += 1;
        self.registered += usize::from(self.streams[place].is_none());
        let name = StreamName { id: stream, serial: self.stream_serial, key: key.into() };
        let stored_before = self.streams[place].as_ref().map_or(0, |before| before.stored_before + before.stored);
        self.streams[place] = Some(Stream {
            name,
            stored: 0,
            lost: 0,
            stored_before,
            from_lanes: 0,
            repaired_below: self.repairs.as_ref().map_or(0, |repairs| repairs.below(key)),
            block: 0,
            local: 0,
            times: Default::default(),
        });
    }

    /// The newest live stream of each number, with its stored and its lost data records.
    pub(crate) fn current_streams(&self) -> impl Iterator<Item = (&StreamName, [u64; 2])> {
        let live = self.repairs.as_ref().map_or(usize::MAX, |repairs| repairs.first_id as usize);
        self.streams.iter().take(live).flatten().map(|stream| (&stream.name, [stream.stored, stream.lost]))
    }

    /// Sets the clock of all later records. A change begins a new block.
    pub fn set_clock(&mut self, clock: ClockState, now: i64) {
        if clock != self.clock {
            self.flush(now);
            self.clock = clock;
        }
    }

    /// Sets the envelope of the messages that follow.
    #[inline(always)]
    pub fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        self.headers.set(envelope);
    }

    /// Whether a record with a body of this length could be stored now.
    pub fn has_room(&self, body_bytes: usize) -> bool {
        let fits = |fill: &Fill| fill.fits(body_bytes + self.headers.room()) && !fill.has_all_streams();
        !self.free.is_empty() || self.filling.is_some_and(|slot| fits(&self.slots[slot].fill))
    }

    /// Longest body that a block can hold.
    pub fn body_bytes_max(&self) -> usize {
        self.settings.block_bytes - BLOCK_OVERHEAD_BYTES - RECORD_HEADER_BYTES
    }

    /// Copies one record into the open block. Otherwise counts it as lost, and returns the cause.
    #[inline]
    pub fn append(&mut self, meta: &RecordMeta, body: &[u8], now: i64) -> Result<(), LostCause> {
        if self.meets_repair(meta) { self.append_rest(meta, body, now) } else { self.append_new(meta, body, now) }
    }

    #[inline]
    fn append_new(&mut self, meta: &RecordMeta, body: &[u8], now: i64) -> Result<(), LostCause> {
        self.count_appended(meta, 1);
        if body.len() > self.body_bytes_max() {
            return Err(self.lose(LostCause::TooLong, meta, 1, body, now));
        }
        let slot = match self.room(body.len(), now) {
            Ok(slot) => slot,
            Err(cause) => return Err(self.lose(cause, meta, 1, body, now)),
        };
        let (slot, local) =
            self.local(slot, meta.stream, now, body.len()).map_err(|cause| self.lose(cause, meta, 1, body, now))?;
        let slot = &mut self.slots[slot];
        slot.fill.push(&mut slot.buffer, &mut self.headers, local, meta, body);
        self.arrival_next += 1;
        Ok(())
    }

    /// Copies all messages of a packet: `count` × { u16 length, body } in `block`, the first with `meta.sequence`. Counts the messages
    /// that were lost because no block was free, and returns the last cause.
    #[inline(always)]
    pub fn append_run(
        &mut self,
        meta: &RecordMeta,
        count: u32,
        framing: Framing,
        block: &[u8],
        now: i64,
    ) -> Result<(), LostCause> {
        if self.meets_repair(meta) {
            return self.append_rests(*meta, Messages::new(block, framing), now);
        }
        self.count_appended(meta, count);
        self.watch_time(meta, now);
        // The short path: nearly every packet is of a stream that the open block knows, and fits into its open chunk.
        if let (Some(slot), Some(Some(stream))) = (self.filling, self.streams.get(meta.stream.0 as usize))
            && let Slot { fill, buffer, .. } = &mut self.slots[slot]
            && (stream.block == self.block_serial && count > 0 && fill.fits_chunk(&self.headers, count, block.len()))
        {
            fill.push_packet(buffer, &mut self.headers, stream.local, meta, count, Messages::new(block, framing));
            self.arrival_next += u64::from(count);
            return Ok(());
        }
        self.append_in_parts(Run { meta: *meta, messages: Messages::new(block, framing), left: count }, now)
    }

    /// Copies messages across the borders of chunks and blocks.
    #[inline(never)]
    fn append_in_parts(&mut self, mut run: Run<'_>, now: i64) -> Result<(), LostCause> {
        let mut outcome = Ok(());
        while run.left > 0 {
            let Some(length) = run.messages.clone().next().map(<[u8]>::len) else {
                // The parser has checked the lengths, so this is a bug of the caller.
                panic!("a segment's block ends {} messages early", run.left);
            };
            if length > self.body_bytes_max() {
                outcome = Err(self.lose(LostCause::TooLong, &run.meta, 1, &[], now));
                run.messages.next();
                run.meta.sequence += 1;
                run.left -= 1;
                continue;
            }
            let placed = self.room(length, now).and_then(|slot| self.local(slot, run.meta.stream, now, length));
            match placed {
                Ok((slot, local)) => {
                    let slot = &mut self.slots[slot];
                    let before = run.left;
                    slot.fill.push_run(&mut slot.buffer, &mut self.headers, local, &mut run);
                    self.arrival_next += u64::from(before - run.left);
                }
                Err(cause) => {
                    outcome = Err(self.lose(cause, &run.meta, run.left, &[], now));
                    run.left = 0;
                }
            }
        }
        outcome
    }

    #[inline]
    fn count_appended(&mut self, meta: &RecordMeta, count: u32) {
        if meta.kind.is_data() {
            self.counters.appended_data += u64::from(count);
        } else {
            self.counters.appended_marks += u64::from(count);
        }
    }

    #[cold]
    fn lose(&mut self, cause: LostCause, meta: &RecordMeta, count: u32, body: &[u8], now: i64) -> LostCause {
        // Arrival indexes have no gaps inside a block, so the open block ends here.
        if self.filling.is_some() {
            self.end_block();
            self.issue(now);
        }
        self.arrival_next += u64::from(count);
        let mut known = self.streams.get_mut(meta.stream.0 as usize).and_then(Option::as_mut);
        let last = if meta.kind.is_data() {
            let last = meta.sequence + u64::from(count) - 1;
            known.iter_mut().for_each(|known| known.lost += u64::from(count));
            self.losses.data(cause, meta.stream, known.as_ref().map(|known| &known.name), meta.sequence, last);
            Some(last)
        } else {
            self.losses.marks(cause, u64::from(count));
            body.first_chunk().filter(|_| meta.kind == RecordKind::Gap).map(|last| u64::from_le_bytes(*last))
        };
        if let (Some(known), Some(last)) = (known, last) {
            let row = (meta.flags & FLAG_LATE_FILL == 0).then_some(Row::After(self.block_serial));
            let extent = Extent::at(meta.sequence, last, meta.capture_ns);
            let loss = Dropped { name: known.name.clone(), reason: cause as u8, extent, row };
            self.unwritten.add(loss, now + self.settings.retry_ns);
        }
        cause
    }

    /// The block that takes the next record.
    #[inline]
    fn room(&mut self, body_bytes: usize, now: i64) -> Result<usize, LostCause> {
        self.headers.limit(self.body_bytes_max() - body_bytes);
        match self.filling {
            Some(slot) if self.slots[slot].fill.fits(body_bytes + self.headers.room()) => Ok(slot),
            _ => self.next_block(body_bytes, now),
        }
    }

    fn next_block(&mut self, body_bytes: usize, now: i64) -> Result<usize, LostCause> {
        if self.closed {
            return Err(LostCause::Closed);
        }
        let sealed = self.sealed.len();
        self.end_block();
        let slot = self.open_block(body_bytes, now);
        if self.sealed.len() > sealed {
            self.issue(now);
        }
        self.stall = if slot.is_some() { LostCause::DiskSlow } else { self.waiting_cause() };
        slot.ok_or(self.stall)
    }

    /// Opens a block with room for a body of this length. Waiting loss records come first, and can fill blocks.
    fn open_block(&mut self, body_bytes: usize, now: i64) -> Option<usize> {
        loop {
            let at = self.free.pop()?;
            self.block_serial += 1;
            self.filling = Some(at);
            let clock = ClockState { epoch: self.clock.epoch.wrapping_add(self.steps.count as u8), ..self.clock };
            self.slots[at].state = SlotState::Filling;
            self.slots[at].fill.begin(self.arrival_next, now, clock);
            if self.unwritten.due.is_none() || self.put_losses(at, body_bytes) {
                return Some(at);
            }
            self.end_block();
        }
    }

    /// Whether the disk is full, or no segment can be made. Otherwise it works, however slowly.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_short_of_space() || self.segment_broken || self.closing.iter().any(|segment| segment.seal_tries > 0)
    }

    /// Whether the disk works, and has not finished a block or the segment for the next one.
    pub(crate) fn awaits_disk(&self) -> bool {
        (self.blocks_for_disk() > 0 || self.asked) && !self.is_failing()
    }

    /// Why sealed blocks wait.
    fn waiting_cause(&self) -> LostCause {
        if self.no_space {
            LostCause::NoSpace
        } else if self.segment_broken && self.active.is_none() {
            LostCause::WriteError
        } else {
            self.stall
        }
    }

    /// The number of the stream in the open block. A full table of streams begins a new block.
    #[inline]
    fn local(&mut self, slot: usize, stream: StreamId, now: i64, body_bytes: usize) -> Result<(usize, u16), LostCause> {
        let known = self.streams.get(stream.0 as usize).and_then(Option::as_ref);
        let known = known.ok_or(LostCause::Unregistered)?;
        if known.block == self.block_serial {
            return Ok((slot, known.local));
        }
        self.add_local(slot, stream, now, body_bytes)
    }

    #[cold]
    fn add_local(
        &mut self,
        mut slot: usize,
        stream: StreamId,
        now: i64,
        body_bytes: usize,
    ) -> Result<(usize, u16), LostCause> {
        if self.slots[slot].fill.has_all_streams() {
            self.flush(now);
            slot = self.room(body_bytes, now)?;
        }
        let serial = self.block_serial;
        let known = self.streams[stream.0 as usize].as_mut().expect("checked by the caller");
        known.block = serial;
        known.local = self.slots[slot].fill.add_stream(&known.name);
        // `fits` reserves space for one new stream.
        Ok((slot, known.local))
    }

    /// Seals the open block now, if it has a record.
    pub fn flush(&mut self, now: i64) {
        self.end_block();
        self.issue(now);
    }

    /// Seals the open block, if there is one.
    fn end_block(&mut self) {
        if let Some(at) = self.filling.take() {
            self.seal(at);
            self.arrival_next += std::mem::take(&mut self.unwritten.jump);
        }
    }

    fn seal(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        if slot.fill.records == 0 {
            slot.state = SlotState::Free;
            self.free.push(at);
            return;
        }
        slot.fill.finish(&mut slot.buffer, &mut self.headers);
        self.arrival_next += u64::from(slot.fill.header_records);
        slot.state = SlotState::Sealed;
        slot.stored_bytes = slot.fill.records_bytes();
        slot.codec = Codec::None;
        slot.packed = self.settings.codec == Codec::None;
        slot.written = 0;
        slot.reached = 0;
        slot.empty_writes = 0;
        slot.order = self.pending_begin + self.pending_writes.len() as u64;
        let arrival_end = self.arrival_next;
        self.pending_writes.push_back(PendingWrite {
            arrival_first: slot.fill.arrival_first,
            arrival_end,
            progress: Progress::Pending,
        });
        self.sealed.push_back(at);
    }

    /// The memory of a block, for its write.
    pub fn block(&self, slot: usize) -> &[u8] {
        &self.slots[slot].buffer
    }

    /// The next operation; `None` if there is none.
    pub fn next_op(&mut self) -> Option<Op> {
        self.ops.pop_front()
    }

    /// Whether there is an operation to carry out.
    #[inline]
    pub fn has_ops(&self) -> bool {
        !self.ops.is_empty()
    }

    /// Counters.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The lost records.
    pub fn losses(&self) -> &LossLog {
        &self.losses
    }

    /// Messages and raw frames in blocks that are neither written nor lost.
    pub fn in_flight_data(&self) -> u64 {
        let out = self.slots.iter().filter(|slot| slot.state != SlotState::Free);
        out.map(|slot| u64::from(slot.fill.data_records)).sum()
    }

    /// For each stream, by its number: (stored, lost, in flight) data records. `out` has one place for each number.
    /// Streams that had the same number are counted together.
    pub fn stream_books(&self, out: &mut [[u64; 3]]) {
        for (place, book) in out.iter_mut().enumerate() {
            let stream = self.streams.get(place).and_then(Option::as_ref);
            let stored = stream.map_or(0, |stream| stream.stored_before + stream.stored);
            *book = [stored, self.losses.stream_data_records(StreamId(place as u32)), 0];
        }
        for slot in self.slots.iter().filter(|slot| slot.state != SlotState::Free) {
            for range in slot.fill.data_ranges() {
                let stream = slot.fill.locals[usize::from(range.local)].name.id;
                if let Some(book) = out.get_mut(stream.0 as usize) {
                    book[2] += u64::from(range.count);
                }
            }
        }
    }

    /// The memory of the blocks, to register it for writes.
    pub fn buffers(&self) -> impl Iterator<Item = &B> {
        self.slots.iter().map(|slot| &slot.buffer)
    }

    /// Every record with a lower arrival index is durable or counted as lost. It stays the same after a failed sync. The same is true after
    /// a failed seal, unless the disk was full.
    pub fn durable_arrival(&self) -> u64 {
        if let Some(stop) = self.durable_stop {
            return stop;
        }
        let filling = self.filling.map(|slot| self.slots[slot].fill.arrival_first);
        self.pending_writes.front().map(|order| order.arrival_first).or(filling).unwrap_or(self.arrival_next)
    }

    /// Arrival index of the next record.
    pub fn arrival_next(&self) -> u64 {
        self.arrival_next + self.filling.map_or(0, |slot| u64::from(self.slots[slot].fill.header_records))
    }

    /// Whether the disk is known to be full.
    pub fn is_full(&self) -> bool {
        self.no_space
    }

    /// Like [`StoreWriter::is_full`], but it does not change back when a write into reserved space succeeds.
    pub fn is_short_of_space(&self) -> bool {
        self.no_space || self.segment_no_space
    }

    /// Blocks of the pool.
    pub fn blocks(&self) -> usize {
        self.slots.len()
    }

    /// Free blocks of the pool.
    pub fn free_blocks(&self) -> usize {
        self.free.len()
    }

    /// Number of the segment that new blocks go to.
    pub fn active_segment(&self) -> Option<u64> {
        self.active.as_ref().map(|segment| segment.info.number)
    }

    /// The settings.
    pub fn settings(&self) -> &WriterSettings {
        &self.settings
    }

    /// The source of timestamps for the header of a new segment.
    pub fn stamp_source(&self) -> StampSource {
        self.clock.stamp_source
    }
}
