//! Writes a record of kind 7 for the records that this host has dropped. It waits in memory until a block is free.

use sluice_base::units::Side;
use sluice_base::wire::tri::fill::StreamName;
use sluice_base::wire::tri::{Extent, RecordKind};

use super::settings::BlockBuffer;
use super::{Slot, SlotState, StoreWriter};
use crate::RecordMeta;
use crate::block::progress::{Loss, Progress};

/// With so many waiting losses, a stream's newest one grows over the next. A full disk needs one or two for each stream.
const EXACT_MAX: usize = 4096;
/// A further loss gets no record: the manifest has only its time. The list then has 5 MiB.
const WAITING_MAX: usize = 65_536;
/// The last sequence, and the reason.
const BODY_BYTES: usize = 9;
/// After the close, so many blocks with loss records may fail. A broken disk must not delay the stop.
const LAST_FAILURES_MAX: u32 = 2;

/// A row of dropped records with no stored one between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Row {
    /// They found no block. This is the serial of the block before them.
    After(u64),
    /// The write of their block failed. This is its place in the order.
    Block(u64),
}

/// Dropped records of one stream.
#[derive(Clone, Debug)]
pub(super) struct Dropped {
    pub(super) name: StreamName,
    pub(super) reason: u8,
    pub(super) extent: Extent,
    /// In one row, sequences need not be consecutive to share a record. A late fill has no row.
    pub(super) row: Option<Row>,
}

/// The losses whose records are not written yet.
#[derive(Default)]
pub(super) struct LossRecords {
    is_on: bool,
    waiting: Vec<Dropped>,
    /// For each stream number, the probable place of its newest loss in `waiting`.
    newest: Vec<usize>,
    /// Losses in a block, with its slot.
    placed: Vec<(usize, Dropped)>,
    /// When the waiting losses get a block, unless a record opens one before.
    pub(super) due: Option<i64>,
    /// Dropped records that the arrival index counts when the open block ends.
    pub(super) jump: u64,
    last_failures: u32,
    /// Grows with each change of the unwritten losses.
    generation: u64,
    /// The generation that the manifest has got.
    noted: u64,
    /// The reason and the extent of all losses that get no record.
    unlisted: Option<(u8, Extent)>,
}

impl LossRecords {
    pub(super) fn add_stream(&mut self, number: usize) {
        self.newest.resize(self.newest.len().max(number + 1), usize::MAX);
    }

    pub(super) fn add(&mut self, loss: Dropped, due: i64) {
        if !self.is_on {
            return;
        }
        self.generation += 1;
        self.due.get_or_insert(due);
        let (count, newest) = (self.waiting.len(), &mut self.newest[loss.name.id.0 as usize]);
        if let Some(known) = self.waiting.get_mut(*newest).filter(|known| known.name.serial == loss.name.serial) {
            let in_row = loss.row.is_some() && loss.row == known.row && loss.extent.first >= known.extent.last;
            let follows = in_row || known.extent.is_followed_by(&loss.extent);
            if (follows && known.reason == loss.reason) || count >= EXACT_MAX {
                (known.extent, known.row) = (known.extent.joined(&loss.extent), loss.row);
                return;
            }
        }
        if count < WAITING_MAX {
            *newest = count;
            self.waiting.push(loss);
        } else {
            self.add_unlisted(loss.reason, loss.extent);
        }
    }

    fn add_unlisted(&mut self, reason: u8, extent: Extent) {
        self.generation += 1;
        self.unlisted = Some((reason, self.unlisted.map_or(extent, |(_, known)| known.joined(&extent))));
    }

    pub(super) fn on_written(&mut self, slot: usize) {
        self.generation += self.placed.extract_if(.., |(at, _)| *at == slot).count() as u64;
    }

    /// The losses in a failed block wait again.
    pub(super) fn on_failed(&mut self, slot: usize, is_closed: bool, due: i64) {
        let (mut placed, before) = (std::mem::take(&mut self.placed), self.generation);
        placed.extract_if(.., |(at, _)| *at == slot).for_each(|(_, loss)| self.add(loss, due));
        self.last_failures += u32::from(is_closed && self.generation != before);
        self.placed = placed;
    }
}

impl<B: BlockBuffer> StoreWriter<B> {
    /// Makes the writer add a record for each loss. These records take arrival indexes, like those of the caller.
    #[must_use]
    pub fn with_loss_records(mut self) -> StoreWriter<B> {
        self.unwritten.is_on = true;
        self.unwritten.waiting.reserve(EXACT_MAX);
        self.unwritten.placed.reserve(EXACT_MAX);
        self
    }

    /// Brings the manifest's copy of the progress and of the unwritten losses up to date.
    pub(crate) fn note_progress(&mut self, progress: &mut Progress) {
        let arrival_next = self.arrival_next() + self.unwritten.jump;
        let LossRecords { placed, waiting, generation, noted, unlisted, .. } = &mut self.unwritten;
        let loss = |stream, reason, Extent { first, last, from_ns, to_ns }| Loss {
            stream,
            first,
            last,
            reason,
            times: (from_ns, to_ns),
        };
        progress.durable_next = self.synced_next;
        progress.arrival_next = arrival_next;
        if std::mem::replace(noted, *generation) != *generation {
            let listed = placed.iter().map(|(_, each)| each).chain(&*waiting);
            progress.unwritten.clear();
            progress.unwritten.extend(listed.map(|each| loss(each.name.key.clone(), each.reason, each.extent)));
            progress.unwritten.extend(unlisted.map(|(reason, extent)| loss(Default::default(), reason, extent)));
        }
    }

    /// Takes a loss that happened before the writer. Its sender has counted it.
    #[cfg(feature = "capture")]
    pub(crate) fn skip(
        &mut self,
        stream: Option<sluice_base::units::StreamId>,
        absent: &sluice_base::wire::absent::Absent,
        now: i64,
    ) {
        // A jump ends a block. With few free blocks it waits, so that small losses cannot cause a large one.
        if 2 * self.free.len() > self.slots.len() {
            self.flush(now);
        }
        let index = if self.filling.is_some() { &mut self.unwritten.jump } else { &mut self.arrival_next };
        *index += u64::from(absent.records);
        if let Some(stream) = stream.and_then(|stream| self.streams.get(stream.0 as usize)?.as_ref()) {
            let loss =
                Dropped { name: stream.name.clone(), reason: absent.cause as u8, extent: absent.extent, row: None };
            self.unwritten.add(loss, now + self.settings.retry_ns);
        }
    }

    /// Puts the waiting losses at the start of a new block. Returns whether a body of this length can follow them.
    #[cold]
    pub(super) fn put_losses(&mut self, at: usize, body_bytes: usize) -> bool {
        let Slot { fill, buffer, .. } = &mut self.slots[at];
        let mut count = 0;
        for Dropped { name, reason, extent, .. } in &self.unwritten.waiting {
            if !fill.fits(BODY_BYTES) || fill.has_all_streams() {
                break;
            }
            let known = fill.locals.iter().rposition(|local| local.name.serial == name.serial);
            let local = known.map_or_else(|| fill.add_stream(name), |local| local as u16);
            if let Some(stream) = self.streams[name.id.0 as usize].as_mut().filter(|it| it.name.serial == name.serial) {
                (stream.block, stream.local) = (self.block_serial, local);
            }
            let meta = RecordMeta::message(name.id, Side::A, extent.first, extent.from_ns);
            let mut body = [*reason; BODY_BYTES];
            body[..8].copy_from_slice(&extent.last.to_le_bytes());
            fill.push(
                buffer,
                &mut self.headers,
                local,
                &RecordMeta { kind: RecordKind::Lost, send_ns: extent.to_ns, ..meta },
                &body,
            );
            count += 1;
        }
        self.arrival_next += count as u64;
        self.counters.appended_marks += count as u64;
        let LossRecords { placed, waiting, due, .. } = &mut self.unwritten;
        placed.extend(waiting.drain(..count).map(|loss| (at, loss)));
        due.take_if(|_| waiting.is_empty());
        waiting.is_empty() && fill.fits(body_bytes + self.headers.room()) && !fill.has_all_streams()
    }

    /// Writes the waiting losses in blocks of their own, as far as blocks are free.
    pub(super) fn write_losses(&mut self, now: i64) {
        let may_try = self.may_write_losses();
        self.unwritten.due = may_try.then_some(now + self.settings.retry_ns);
        if may_try && !self.free.is_empty() {
            self.end_block();
            let _ = self.open_block(0, now);
            self.end_block();
        }
    }

    pub(super) fn may_write_losses(&self) -> bool {
        !self.unwritten.waiting.is_empty() && !self.given_up && self.unwritten.last_failures < LAST_FAILURES_MAX
    }

    /// Whether the last segment must stay open for a loss record. A write in progress can still fail.
    pub(super) fn awaits_losses(&self) -> bool {
        let is_writing = self.slots.iter().any(|slot| slot.state == SlotState::Writing);
        self.may_write_losses() || (self.unwritten.is_on && is_writing)
    }
}
