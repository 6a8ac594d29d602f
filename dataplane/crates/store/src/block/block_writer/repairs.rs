//! Takes the records of a repair between live ones. Each number of a stream is stored once, whichever source brings it first.
//!
//! The arbiter knows nothing of a repair, so it can still fill the same gap. Only live records below the repair's numbers are compared.

use std::collections::HashMap;
use std::sync::Arc;

use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::segment::{Messages, SessionKey};
use sluice_base::wire::tri::fill::ClockState;
use sluice_base::wire::tri::headers::Headers;
use sluice_base::wire::tri::{RecordKind, RecordMeta, StampSource};

use super::conflicts::{CONFLICTS_KEY, Conflicts};
use super::settings::BlockBuffer;
use super::{SlotState, StoreWriter};
use crate::block::block_loss::LostCause;
use crate::parse_key;
use crate::streams::seen_ranges::SeenRanges;

/// The streams of a repair share so many numbers.
const STREAM_IDS: u32 = 4_096;
/// With more streams and ranges than this, a new repair forgets the earlier ones.
const REMEMBERED_MAX: usize = 1 << 17;

/// A stream that has had a repair.
struct Repaired {
    key: Arc<str>,
    session: Option<SessionKey>,
    /// All numbers of its repairs are lower.
    below: u64,
    by_repairs: SeenRanges,
    /// Since its last repair began.
    live: SeenRanges,
}

pub(super) struct Repairs {
    /// That of [`CONFLICTS_KEY`]. The live streams have lower numbers, and those of a repair have higher ones.
    pub(super) first_id: u32,
    streams: Vec<Repaired>,
    /// The places in `streams`: by key, and by a stream's number in the current repair.
    by_key: HashMap<Arc<str>, usize>,
    current: Vec<usize>,
    /// The streams that were registered up to this serial are of earlier repairs.
    serial_before: u64,
    messages: u64,
    /// They stand in for the writer's, which keep the envelope of the current live packet.
    headers: Headers,
    conflicts: Conflicts,
}

impl Repairs {
    /// All repaired numbers of a stream are lower.
    pub(super) fn below(&self, key: &str) -> u64 {
        self.by_key.get(key).map_or(0, |&place| self.streams[place].below)
    }
}

/// A block for the records of a repair. They get their own, because they have another clock and other times.
pub(crate) struct RepairBlock<'a, B: BlockBuffer> {
    writer: &'a mut StoreWriter<B>,
    live_clock: ClockState,
    now: i64,
}

impl<B: BlockBuffer> StoreWriter<B> {
    /// Gives repairs the stream numbers from `first_id` on. `next_conflict` is the next sequence in [`CONFLICTS_KEY`].
    pub(crate) fn allow_repairs(&mut self, first_id: u32, next_conflict: u64) {
        self.repairs = Some(Box::new(Repairs {
            first_id,
            streams: Vec::new(),
            by_key: HashMap::new(),
            current: Vec::new(),
            serial_before: 0,
            messages: 0,
            headers: Headers::new(self.settings.block_bytes),
            conflicts: Conflicts::new(next_conflict),
        }));
    }

    fn repairs(&mut self) -> &mut Repairs {
        self.repairs.as_mut().expect("repairs are allowed")
    }

    /// Whether the disk keeps up, so that a repair can take a block. At least half of all blocks stay free.
    pub(crate) fn has_spare_blocks(&self) -> bool {
        4 * self.free.len() >= 3 * self.slots.len() && self.unwritten.due.is_none()
    }

    /// Begins to note the live records of these streams, each below a number. Ends the block that has the earlier ones.
    pub(crate) fn begin_repair(&mut self, streams: &[(Arc<str>, u64)], now: i64) {
        self.flush(now);
        let remembered = self.repairs().streams.iter().map(|stream| 1 + stream.by_repairs.range_count());
        if remembered.sum::<usize>() > REMEMBERED_MAX {
            self.forget_repairs();
        }
        let repairs = self.repairs.as_mut().expect("repairs are allowed");
        repairs.serial_before = self.stream_serial;
        repairs.messages = 0;
        repairs.current.clear();
        for (key, below) in streams {
            let place = *repairs.by_key.entry(key.clone()).or_insert(repairs.streams.len());
            if place == repairs.streams.len() {
                let by_repairs = SeenRanges::default();
                repairs.streams.push(Repaired {
                    key: key.clone(),
                    session: parse_key(key).map(|(session, _)| session),
                    below: 0,
                    by_repairs,
                    live: SeenRanges::default(),
                });
            }
            let stream = &mut repairs.streams[place];
            stream.below = stream.below.max(*below);
            stream.live = SeenRanges::default();
            repairs.current.push(place);
        }
        for stream in self.streams.iter_mut().flatten() {
            stream.repaired_below = repairs.below(&stream.name.key);
        }
    }

    /// Stores each live record again. After a failed write, the store may lack what a repair has brought.
    pub(crate) fn forget_repairs(&mut self) {
        self.repairs().streams.clear();
        self.repairs().by_key.clear();
        self.streams.iter_mut().flatten().for_each(|stream| stream.repaired_below = 0);
    }

    /// The appended messages of the current repair.
    pub(crate) fn repaired_messages(&self) -> u64 {
        self.repairs.as_ref().map_or(0, |repairs| repairs.messages)
    }

    /// Ends the live block. Only while the writer [has spare blocks](StoreWriter::has_spare_blocks).
    pub(crate) fn repair_block(&mut self, now: i64) -> RepairBlock<'_, B> {
        let live_clock = self.clock;
        self.change_source(ClockState { stamp_source: StampSource::File, ..live_clock }, now);
        RepairBlock { writer: self, live_clock, now }
    }

    fn change_source(&mut self, clock: ClockState, now: i64) {
        self.flush(now);
        self.clock = clock;
        std::mem::swap(&mut self.headers, &mut self.repairs.as_mut().expect("repairs are allowed").headers);
    }

    /// The number of blocks that have ended so far.
    pub(crate) fn ended_blocks(&self) -> u64 {
        self.pending_begin + self.pending_writes.len() as u64
    }

    /// Whether the first so many blocks are written, or have failed.
    pub(crate) fn has_written(&self, blocks: u64) -> bool {
        self.slots.iter().all(|slot| matches!(slot.state, SlotState::Free | SlotState::Filling) || slot.order >= blocks)
    }

    /// Ends the active segment, and returns the newest number that waits for its seal. `None` while live blocks would lack a segment.
    pub(crate) fn end_segment(&mut self, now: i64) -> Option<u64> {
        self.leave_below(self.next.as_ref()?.info.number, now);
        Some(self.closing.iter().map(|segment| segment.info.number).max().unwrap_or(0))
    }

    /// Whether the seals of the segments up to this number have ended.
    pub(crate) fn has_sealed(&self, number: u64) -> bool {
        self.closing.iter().all(|segment| segment.info.number > number)
    }

    /// Whether a repair can have the number of a live record.
    #[inline(always)]
    pub(super) fn meets_repair(&self, meta: &RecordMeta) -> bool {
        matches!(self.streams.get(meta.stream.0 as usize), Some(Some(stream)) if meta.sequence < stream.repaired_below)
    }

    /// Appends what no repair has brought of such a record.
    #[cold]
    pub(super) fn append_rest(&mut self, meta: &RecordMeta, body: &[u8], now: i64) -> Result<(), LostCause> {
        let id = meta.stream.0 as usize;
        let mut repairs = self.repairs.take().expect("repairs are allowed");
        let place = repairs.by_key[&self.streams[id].as_ref().expect("it is registered").name.key];
        let Repaired { session, by_repairs, live, .. } = &mut repairs.streams[place];
        let mut outcome = None;
        by_repairs.rest_of(meta, body, &mut |meta, body| {
            outcome = Some(self.append_new(meta, body, now).inspect(|()| live.add(meta, body)));
        });

        if outcome.is_none() && meta.kind.is_data() {
            if !repairs.conflicts.is_copy(place, meta.sequence, body) {
                let stream = StreamId(repairs.first_id);
                if self.streams.get(stream.0 as usize).is_none_or(Option::is_none) {
                    self.stream_begin(stream, CONFLICTS_KEY);
                }
                let (meta, frame) = repairs.conflicts.unplaced(stream, *session, meta, body);
                outcome = Some(self.append_new(&meta, frame, now));
            }
            // The store has the message, or has counted its loss in the other stream. So the feed's counters balance.
            self.streams[id].iter_mut().for_each(|stream| stream.stored += 1);
        }
        self.repairs = Some(repairs);
        outcome.unwrap_or(Ok(()))
    }

    /// The same for the messages of a packet.
    #[cold]
    pub(super) fn append_rests(&mut self, meta: RecordMeta, bodies: Messages<'_>, now: i64) -> Result<(), LostCause> {
        let mut outcome = Ok(());
        for (body, sequence) in bodies.zip(meta.sequence..=u64::MAX) {
            outcome = self.append(&RecordMeta { sequence, ..meta }, body, now).and(outcome);
        }
        outcome
    }
}

impl<B: BlockBuffer> RepairBlock<'_, B> {
    /// Appends what the capture has not brought of a record. Its stream is a place among those of [`StoreWriter::begin_repair`].
    /// Returns false if it needs another block.
    pub(crate) fn append(&mut self, meta: &RecordMeta, body: &[u8], envelope: Option<&Envelope<'_>>) -> bool {
        let writer = &mut *self.writer;
        writer.headers.set(envelope);
        if let Some(fill) = writer.filling.map(|slot| &writer.slots[slot].fill)
            && (!fill.fits(body.len() + writer.headers.room()) || fill.has_all_streams())
        {
            return false;
        }
        let mut repairs = writer.repairs.take().expect("repairs are allowed");
        let place = repairs.current[meta.stream.0 as usize];
        let Repaired { key, by_repairs, live, .. } = &mut repairs.streams[place];
        let stream = StreamId(repairs.first_id + 1 + meta.stream.0 % STREAM_IDS);
        let registered = writer.streams.get(stream.0 as usize).and_then(Option::as_ref);
        if registered.is_none_or(|known| known.name.serial <= repairs.serial_before || known.name.key != *key) {
            writer.stream_begin(stream, key);
        }
        live.rest_of(&RecordMeta { stream, ..*meta }, body, &mut |meta, body| {
            if writer.append_new(meta, body, self.now).is_ok() {
                by_repairs.add(meta, body);
                if meta.kind == RecordKind::Message {
                    repairs.messages += 1;
                    repairs.conflicts.note_repaired(place, meta.sequence, body);
                }
            }
        });
        writer.repairs = Some(repairs);
        true
    }
}

impl<B: BlockBuffer> Drop for RepairBlock<'_, B> {
    fn drop(&mut self) {
        self.writer.change_source(self.live_clock, self.now);
    }
}
