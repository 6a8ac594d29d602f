//! From sealed blocks to sealed segments: gives each block its place, and handles the results of writes, syncs and seals.

use sluice_base::wire::tri::{
    BLOCK_STREAMS_MAX, BlockEntry, BlockHeader, BlockKind, CHUNK_ENTRY_BYTES, Codec, Extent, FLAG_LATE_FILL, Format,
    HEADER_BYTES, RANGE_ENTRY_BYTES, RecordKind, Records, SECTOR_BYTES, STREAM_ENTRY_BYTES, SegmentIndex, SegmentInfo,
    encode_stream, pad,
};

use super::loss_records::{Dropped, Row};
use super::open_segment::{OpenSegment, reserved_index};
use super::settings::{BlockBuffer, DiskError, Op, SegmentGrant, SyncPolicy};
use super::{BlockPosition, Progress, Slot, SlotState, StoreWriter};
use crate::block::block_loss::LostCause;
use crate::segments::codec::unpack;

/// A write without progress fails after this many tries in a row. The kernel can sometimes write 0 bytes.
const EMPTY_WRITES_MAX: u32 = 3;
/// Most tries to seal a segment on a full disk: five minutes at the usual 200 ms. Then its name stays `.partial`. Readers can read it, and
/// the next start seals it.
const SEAL_TRIES_MAX: u32 = 1500;
/// A segment ends when it has so many streams more than are registered. So short streams cannot make its index grow without limit.
const FORMER_STREAMS_MAX: usize = 4096;

impl<B: BlockBuffer> StoreWriter<B> {
    /// Gives each sealed block its place in a segment, and asks for its write.
    pub(super) fn issue(&mut self, now: i64) {
        if self.full_until.is_some_and(|until| now < until) {
            return;
        }
        // A block that waits for a segment or for compression has no deadline.
        self.full_until = None;
        while let Some(&at) = self.sealed.front() {
            if !self.slots[at].packed {
                return;
            }
            if self.slots[at].state == SlotState::Retry {
                self.sealed.pop_front();
                self.write_rest(at);
                continue;
            }
            if !self.ready_segment(at, now) {
                return;
            }
            self.sealed.pop_front();
            self.place(at, now);
            self.write_rest(at);
        }
    }

    /// Makes sure that there is a segment with space for block `at`.
    fn ready_segment(&mut self, at: usize, now: i64) -> bool {
        let bytes = self.padded_bytes(at);
        if let Some(active) = &self.active
            && !self.settings.single
            && active.next_index > 1
            && (active.index.streams.len() >= self.registered + FORMER_STREAMS_MAX
                || active.next_offset + (bytes + self.footer_bytes(active, at)) as u64 > self.settings.segment_bytes)
        {
            self.rotate(now);
        }
        if self.active.is_none() {
            let Some(grant) = self.next.take() else {
                self.ask_segment();
                return false;
            };
            self.active = Some(OpenSegment::new(&grant, reserved_index(&self.settings)));
            if !self.settings.single && !self.closed {
                self.ask_segment();
            }
        }
        true
    }

    pub(super) fn ask_segment(&mut self) {
        if !self.asked && self.next.is_none() {
            self.asked = true;
            self.ops.push_back(Op::NextSegment);
        }
    }

    fn padded_bytes(&self, at: usize) -> usize {
        let slot = &self.slots[at];
        let keys: usize = slot.fill.locals.iter().map(|local| 8 + local.name.key.len()).sum();
        let index = slot.fill.chunks.len() * CHUNK_ENTRY_BYTES + slot.fill.ranges.len() * RANGE_ENTRY_BYTES + keys;
        pad(HEADER_BYTES + slot.stored_bytes + index)
    }

    /// Most bytes of the segment's footer with block `at`. The footer must fit into the reserved space, because a full disk has no other.
    fn footer_bytes(&self, segment: &OpenSegment, at: usize) -> usize {
        let fill = &self.slots[at].fill;
        let fresh = fill.locals.iter().filter(|local| !segment.stream_ids.contains_key(&local.name.serial));
        let key_bytes = fresh.map(|local| STREAM_ENTRY_BYTES + local.name.key.len()).sum();
        segment.index.footer_bytes(1, fill.ranges.len(), key_bytes)
    }

    /// Writes the index area, header and checksum of block `at` for its place in the active segment.
    fn place(&mut self, at: usize, now: i64) {
        let segment = self.active.as_mut().expect("a segment is ready");
        let slot = &mut self.slots[at];
        let mut end = HEADER_BYTES + slot.stored_bytes;
        for chunk in &slot.fill.chunks {
            chunk.encode(&mut slot.buffer[end..end + CHUNK_ENTRY_BYTES]);
            end += CHUNK_ENTRY_BYTES;
        }
        for range in &slot.fill.ranges {
            range.encode(&mut slot.buffer[end..end + RANGE_ENTRY_BYTES]);
            end += RANGE_ENTRY_BYTES;
        }
        let mut ids = [0u32; BLOCK_STREAMS_MAX];
        for (local, id) in slot.fill.locals.iter().zip(&mut ids) {
            *id = *segment.stream_ids.entry(local.name.serial).or_insert_with(|| {
                segment.index.streams.push(local.name.key.to_string());
                segment.index.streams.len() as u32 - 1
            });
            end += encode_stream(*id, &local.name.key, &mut slot.buffer[end..]);
        }
        let padded = pad(end);
        slot.buffer[end..padded].fill(0);
        let header = slot_header(slot, &segment.info, segment.next_index, end);
        header.seal(Format::NEW, &mut slot.buffer[..end]);
        let ordinal = segment.index.blocks.len() as u32;
        segment.index.add_block(BlockEntry::of(&header, segment.next_offset), &slot.fill.ranges, |local| ids[local]);
        slot.place = BlockPosition {
            segment: segment.info.number,
            offset: segment.next_offset,
            bytes: padded,
            filled_bytes: end,
            ordinal,
        };
        segment.next_offset += padded as u64;
        segment.next_index += 1;
        segment.in_flight += 1;
        segment.begun.get_or_insert(slot.fill.begun.min(now));
    }

    fn write_rest(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        slot.state = SlotState::Writing;
        self.ops.push_back(Op::Write {
            segment: slot.place.segment,
            slot: at,
            buffer_offset: slot.written,
            bytes: slot.place.bytes - slot.written,
            file_offset: slot.place.offset + slot.written as u64,
        });
    }

    /// Takes the new segment.
    pub fn segment_ready(&mut self, grant: SegmentGrant, now: i64) {
        assert!(grant.begin.is_multiple_of(SECTOR_BYTES as u64) && self.next.is_none(), "an unasked segment");
        self.asked = false;
        (self.no_space, self.segment_no_space, self.segment_broken) = (false, false, false);
        self.next = Some(grant);
        self.issue(now);
        self.settle_close(now);
    }

    /// The caller could not make a segment. It tries again.
    pub fn segment_failed(&mut self, fault: DiskError) {
        self.no_space = fault == DiskError::NoSpace;
        self.segment_no_space = self.no_space;
        self.segment_broken = !self.no_space;
    }

    /// Takes the result of a write: the bytes written, or the error.
    pub fn on_write(&mut self, at: usize, result: Result<usize, DiskError>, now: i64) {
        assert!(self.slots[at].state == SlotState::Writing, "a completion for a block that is not being written");
        let slot = &mut self.slots[at];
        match result {
            Ok(bytes) => {
                self.full_until = None;
                self.no_space = false;
                // Only complete sectors count. The rest of a short write is written again with the same bytes.
                let whole = if bytes + slot.written >= slot.place.bytes { bytes } else { bytes & !(SECTOR_BYTES - 1) };
                slot.reached = slot.reached.max(slot.written + bytes);
                slot.written += whole;
                slot.empty_writes = if whole == 0 { slot.empty_writes + 1 } else { 0 };
                if slot.written >= slot.place.bytes {
                    self.written(at, now);
                } else if slot.empty_writes >= EMPTY_WRITES_MAX {
                    self.broken(at, now);
                } else {
                    self.counters.retried_writes += 1;
                    self.write_rest(at);
                }
            }
            Err(DiskError::NoSpace) => {
                self.counters.retried_writes += 1;
                slot.state = SlotState::Retry;
                self.no_space = true;
                self.full_until = Some(now + self.settings.retry_ns);
                self.sealed.push_front(at);
            }
            Err(DiskError::Io(_)) => self.broken(at, now),
        }
        self.issue(now);
        self.settle(now);
    }

    fn written(&mut self, at: usize, now: i64) {
        let slot = &mut self.slots[at];
        let (place, order) = (slot.place, slot.order);
        slot.state = SlotState::Free;
        let (data, all) = (u64::from(slot.fill.data_records), u64::from(slot.fill.records));
        for range in slot.fill.data_ranges() {
            let name = &slot.fill.locals[usize::from(range.local)].name;
            match &mut self.streams[name.id.0 as usize] {
                Some(stream) if stream.name.serial == name.serial => stream.stored += u64::from(range.count),
                Some(later) => later.stored_before += u64::from(range.count),
                None => {}
            }
        }
        self.counters.stored_data += data;
        self.counters.stored_marks += all - data;
        self.counters.written_bytes += place.bytes as u64;
        self.counters.written_blocks += 1;
        self.free.push(at);
        self.unwritten.on_written(at);
        self.write_serial += 1;
        self.pending_writes[(order - self.pending_begin) as usize].progress =
            Progress::Written { segment: place.segment, serial: self.write_serial };
        let segment = self.segment_mut(place.segment);
        segment.in_flight -= 1;
        segment.unsynced.get_or_insert(now);
    }

    /// A write has failed finally. If only padding is missing, the block is readable and counts as stored.
    fn broken(&mut self, at: usize, now: i64) {
        let slot = &self.slots[at];
        if slot.reached >= slot.place.filled_bytes {
            self.written(at, now);
        } else {
            self.failed(at, LostCause::WriteError, now);
        }
    }

    fn failed(&mut self, at: usize, cause: LostCause, now: i64) {
        let slot = &mut self.slots[at];
        let (place, order, placed) = (slot.place, slot.order, slot.state != SlotState::Sealed);
        slot.state = SlotState::Free;
        self.free.push(at);
        self.counters.failed_blocks += 1;
        self.lose_block(at, cause, now + self.settings.retry_ns);
        let order = &mut self.pending_writes[(order - self.pending_begin) as usize];
        (order.progress, order.arrival_end) = (Progress::Settled, 0);
        if placed {
            let segment = self.segment_mut(place.segment);
            segment.in_flight -= 1;
            segment.failed_blocks.push(place.ordinal);
        }
    }

    /// Counts the records of a block that will not be written. Their loss records are `due` at that time.
    fn lose_block(&mut self, at: usize, cause: LostCause, due: i64) {
        let Slot { fill, buffer, stored_bytes, codec, order, .. } = &self.slots[at];
        self.losses.marks(cause, u64::from(fill.records - fill.data_records));
        self.unwritten.on_failed(at, self.closed, due);
        let mut records = &buffer[HEADER_BYTES..HEADER_BYTES + stored_bytes];
        if *codec == Codec::Zstd {
            self.scratch.resize(fill.records_bytes(), 0);
            unpack(records, &mut self.scratch).expect("we packed it");
            records = &self.scratch;
        }
        let records = Records::new(records).map(|record| record.expect("we wrote it"));
        for (header, body) in records.filter(|(header, _)| !fill.is_header(header.local)) {
            let name = &fill.locals[usize::from(header.local)].name;
            if header.kind.is_data() {
                self.losses.data(cause, name.id, Some(name), header.sequence, header.sequence);
                let streams = self.streams[name.id.0 as usize].iter_mut();
                streams.filter(|stream| stream.name.serial == name.serial).for_each(|stream| stream.lost += 1);
            } else if header.kind != RecordKind::Gap {
                continue;
            }
            let row = (header.flags & FLAG_LATE_FILL == 0).then_some(Row::Block(*order));
            let extent = Extent::at(header.sequence, header.sequence_last(body), header.capture_ns);
            self.unwritten.add(Dropped { name: name.clone(), reason: cause as u8, extent, row }, due);
        }
    }

    fn segment_mut(&mut self, number: u64) -> &mut OpenSegment {
        self.active
            .iter_mut()
            .chain(&mut self.closing)
            .find(|segment| segment.info.number == number)
            .expect("a segment lives until its blocks are settled")
    }

    /// Takes the result of a sync. A failure ends the segment, and no later success can seal it.
    pub fn on_sync(&mut self, number: u64, result: Result<(), DiskError>, now: i64) {
        let failed = result.is_err();
        let segment = self.segment_mut(number);
        let serial = segment.sync.take().expect("one sync was out");
        segment.has_failed_sync |= failed;

        if failed {
            self.counters.failed_syncs += 1;
            self.stop_durable();
        } else {
            self.counters.syncs += 1;
        }
        self.settle_orders(number, serial);

        if failed && !self.settings.single {
            self.leave_below(number + 1, now);
        }
        self.settle(now);
    }

    /// After a failed sync, a later one can succeed without the data: the kernel has dropped the changed pages.
    fn stop_durable(&mut self) {
        let durable = self.durable_arrival();
        self.durable_stop.get_or_insert(durable);
    }

    /// Marks every write of the segment up to `serial` as finished: it is durable, or its sync has failed.
    fn settle_orders(&mut self, number: u64, serial: u64) {
        for order in &mut self.pending_writes {
            if matches!(order.progress, Progress::Written { segment, serial: s } if segment == number && s <= serial) {
                order.progress = Progress::Settled;
            }
        }
    }

    /// Takes the result of a seal. Without space for the footer, the segment stays open and the seal is tried again; its blocks are
    /// durable. After any other error, the state of the blocks on the disk is unknown.
    pub fn on_sealed(&mut self, number: u64, result: Result<(), DiskError>, now: i64) {
        let again = result == Err(DiskError::NoSpace) && self.seal_later(number, now);
        match result {
            Ok(()) => self.counters.sealed_segments += 1,
            Err(DiskError::NoSpace) if again => self.counters.retried_seals += 1,
            Err(fault) => {
                self.counters.failed_seals += 1;
                if fault != DiskError::NoSpace {
                    self.stop_durable();
                }
            }
        }
        self.settle_orders(number, u64::MAX);
        if !again {
            self.closing.retain(|segment| segment.info.number != number);
        }
        self.settle(now);
    }

    fn seal_later(&mut self, number: u64, now: i64) -> bool {
        let (given_up, retry_ns) = (self.given_up, self.settings.retry_ns);
        let segment = self.segment_mut(number);
        segment.seal_tries += 1;
        if given_up || segment.seal_tries >= SEAL_TRIES_MAX {
            return false;
        }
        segment.sealing = false;
        segment.seal_again = Some(now + retry_ns);
        true
    }

    /// Ends the active segment if its number is below `number`. The next block goes to another one.
    pub(crate) fn leave_below(&mut self, number: u64, now: i64) {
        if self.active_segment().is_some_and(|active| active < number) {
            self.rotate(now);
            self.issue(now);
        }
    }

    fn rotate(&mut self, now: i64) {
        if let Some(mut segment) = self.active.take() {
            segment.closing = true;
            self.closing.push(segment);
            self.settle(now);
        }
    }

    /// Asks for the syncs and seals that are due, and finishes the closing.
    fn settle(&mut self, now: i64) {
        let policy = self.settings.sync;
        let serial = self.write_serial;
        for segment in self.active.iter_mut().chain(&mut self.closing) {
            if segment.sync_due(policy, now) {
                segment.sync = Some(serial);
                segment.unsynced = None;
                self.ops.push_back(Op::Sync { segment: segment.info.number });
            }
            if segment.seal_due(now) {
                segment.sealing = true;
                let number = segment.info.number;
                self.ops.push_back(match segment.has_failed_sync {
                    true => Op::Abandon { segment: number },
                    false => Op::Seal { segment: number, footer: segment.footer(), end: segment.next_offset },
                });
            }
        }
        while let Some(order) = self.pending_writes.pop_front_if(|order| order.progress == Progress::Settled) {
            self.pending_begin += 1;
            if self.durable_stop.is_none() {
                self.synced_next = self.synced_next.max(order.arrival_end);
            }
        }
        self.settle_close(now);
    }

    fn settle_close(&mut self, now: i64) {
        if !self.closed || !self.sealed.is_empty() || self.awaits_losses() {
            return;
        }
        if let Some(mut segment) = self.active.take() {
            segment.closing = true;
            self.closing.push(segment);
            return self.settle(now);
        }
        if let Some(grant) = self.next.take() {
            if self.settings.single && self.closing.is_empty() && self.counters.sealed_segments == 0 {
                // The user has asked for a file, so it must exist even without a record.
                let footer = SegmentIndex::default().encode_footer(Format::NEW, &grant.info, grant.begin);
                let segment = OpenSegment::new(&grant, SegmentIndex::default());
                self.closing.push(OpenSegment { closing: true, sealing: true, ..segment });
                self.ops.push_back(Op::Seal { segment: grant.info.number, footer, end: grant.begin });
            } else {
                self.ops.push_back(Op::Discard { segment: grant.info.number });
            }
        }
    }

    /// When the open block ends by its age. Never while an earlier block waits, so that a stalled disk gets full blocks.
    fn flush_due(&self) -> Option<i64> {
        let fill = &self.slots[self.filling?].fill;
        let is_only_block = self.free.len() + 1 == self.slots.len();
        (fill.records > 0 && is_only_block).then(|| fill.begun.saturating_add(self.settings.flush_ns))
    }

    /// Does everything that is due at `now`: flush, the next segment, a sync, another try on a full disk.
    pub fn on_tick(&mut self, now: i64) {
        if self.unwritten.due.is_some_and(|due| now >= due) {
            self.write_losses(now);
        }
        if self.flush_due().is_some_and(|due| now >= due) {
            self.flush(now);
        }
        if let (Some(age), Some(begun)) = (self.settings.segment_ns, self.active.as_ref().and_then(|s| s.begun))
            && !self.settings.single
            && now - begun >= age
        {
            self.flush(now);
            self.rotate(now);
        }
        self.issue(now);
        self.settle(now);
    }

    /// The latest time for the next [`StoreWriter::on_tick`]; `None` if only results of operations can change anything.
    pub fn deadline(&self) -> Option<i64> {
        let flush = self.flush_due();
        let begun = self.active.as_ref().and_then(|segment| segment.begun);
        let rotate = self.settings.segment_ns.filter(|_| !self.settings.single);
        let rotate = rotate.and_then(|age| begun.map(|begun| begun + age));
        let sync = match self.settings.sync {
            SyncPolicy::Interval(interval) => {
                self.active.as_ref().and_then(|s| s.unsynced.filter(|_| s.sync.is_none())).map(|at| at + interval)
            }
            _ => None,
        };
        let retry = self.full_until.filter(|_| !self.sealed.is_empty());
        let seal =
            self.closing.iter().filter(|segment| !segment.sealing).filter_map(|segment| segment.seal_again).min();
        // A core asks in each loop iteration. Plain numbers stay in registers; a flattened iterator does not.
        let due = |time: Option<i64>| time.unwrap_or(i64::MAX);
        let first =
            due(flush).min(due(rotate)).min(due(sync)).min(due(retry)).min(due(seal)).min(due(self.unwritten.due));
        (first < i64::MAX).then_some(first)
    }

    /// Accepts no more records and seals the open block. Continue with operations, their results and [`StoreWriter::compress_step`] until
    /// [`StoreWriter::is_closed`].
    pub fn close(&mut self, now: i64) {
        self.flush(now);
        self.write_losses(now);
        self.closed = true;
        self.issue(now);
        self.settle(now);
    }

    /// Gives up blocks that no write is in progress for, when the disk stays full during closing. They count as lost, by the cause of their
    /// waiting. Blocks that still need compression do not wait for the disk, so they stay for the next call. A segment without space for its
    /// footer stays unsealed.
    pub fn give_up(&mut self, now: i64) {
        let cause = self.waiting_cause();
        while let Some(at) = self.sealed.pop_front_if(|at| self.slots[*at].packed) {
            let slot = &self.slots[at];
            if slot.state == SlotState::Retry && slot.reached >= slot.place.filled_bytes {
                self.written(at, now);
            } else {
                self.failed(at, if slot.state == SlotState::Retry { LostCause::NoSpace } else { cause }, now);
            }
        }
        self.asked = false;
        self.given_up = true;
        let closing = self.closing.len();
        self.closing.retain(|segment| segment.sealing || segment.seal_again.is_none());
        self.counters.failed_seals += (closing - self.closing.len()) as u64;
        self.settle(now);
    }

    /// Whether all operations are finished after [`StoreWriter::close`].
    pub fn is_closed(&self) -> bool {
        self.closed
            && self.sealed.is_empty()
            && !self.may_write_losses()
            && self.active.is_none()
            && self.closing.is_empty()
            && self.ops.is_empty()
            && self.next.is_none()
            && !(self.settings.single && self.asked)
    }
}

fn slot_header<B>(slot: &Slot<B>, info: &SegmentInfo, block_index: u32, end: usize) -> BlockHeader {
    let fill = &slot.fill;
    let (time_min, time_max) = fill.times();
    BlockHeader {
        kind: BlockKind::Records,
        codec: slot.codec,
        stamp_source: fill.stamp_source(),
        clock_epoch: fill.clock.epoch,
        tai_offset_s: fill.clock.tai_offset_s,
        uuid: info.uuid,
        segment_number: info.number,
        block_index,
        record_count: fill.records + fill.header_records,
        records_bytes: slot.stored_bytes as u32,
        records_raw_bytes: fill.records_bytes() as u32,
        index_bytes: (end - HEADER_BYTES - slot.stored_bytes) as u32,
        chunk_count: fill.chunks.len() as u16,
        stream_count: fill.locals.len() as u16,
        range_count: fill.ranges.len() as u32,
        arrival_first: fill.arrival_first,
        arrival_last: fill.arrival_first + u64::from(fill.records + fill.header_records) - 1,
        time_min,
        time_max,
    }
}
