//! Writes a ring into a store. The ring of a feed keeps its streams, sequences, times and bodies.

use std::path::Path;
use std::time::Duration;

use sluice_base::units::{Side, StreamId};
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::tri::{FLAG_DEVICE_TIME, FLAG_NIC_TIME, RangeClass};
use sluice_ring::feed::follow::FeedFollower;
use sluice_ring::feed::part_files::ring_files;
use sluice_ring::{ConsumerSettings, RawReader, Received, StartAt, Wait};
use sluice_store::repair::inbox::Inbox;
use sluice_store::{
    Closed, FLAG_LAPPED, Reader, RecordKind, RecordMeta, StampSource, StoreError, SyncSettings, SyncStore,
    without_parts,
};

use super::ring_records::RingRecords;
use super::streams::{Extent, Streams, Verdict};
use super::{HistoryError, Taken, ring_key, stored_last};

/// Bytes of a block for records with blobs, which can be large.
const BLOB_BLOCK_BYTES: usize = 16 << 20;
/// Number of these blocks in memory.
const BLOB_BLOCKS: usize = 3;
/// Numbers for streams in the store: as many as a ring has indexes.
const STREAM_IDS: u32 = 4_096;
/// A repair waits while the ring has more unread records.
const REPAIR_LAG_MAX: u64 = 64;

/// Writes a ring into a store, and continues the store of an earlier recorder.
pub struct RingRecorder {
    source: Source,
    /// Dropped before the store.
    inbox: Option<Inbox>,
    store: SyncStore,
    taken: Taken,
    /// The reader's lapped and skipped records after the last step.
    losses: (u64, u64),
    /// It has stored a message, or has waited for one. Records that were gone before are the ring's past, and no loss.
    has_begun: bool,
    /// It has read no record of this ring yet, and the ring may begin anywhere.
    is_new_ring: bool,
    lap: Option<Lap>,
}

enum Source {
    Feed(Box<FeedRecords>),
    Records(Box<RingRecords>),
}

impl Source {
    /// The records that the reader has missed, and those of them that a mirror never had.
    fn losses(&self) -> (u64, u64) {
        match self {
            Source::Feed(feed) => (feed.ring.lapped(), feed.ring.skipped()),
            Source::Records(records) => records.ring().losses(),
        }
    }

    fn message_ns(&self) -> Option<i64> {
        if let Source::Feed(feed) = self { feed.message_ns } else { None }
    }

    fn lag(&self) -> u64 {
        match self {
            Source::Feed(feed) => feed.ring.lag(),
            Source::Records(records) => records.ring().lag(),
        }
    }
}

/// Reads the ring of a feed into a store.
struct FeedRecords {
    ring: FeedFollower,
    streams: Streams,
    /// For each number in the store, the stream that has it now.
    named: Vec<Option<usize>>,
    clock: (StampSource, u8),
    /// The capture time of the last stored message.
    message_ns: Option<i64>,
}

/// Missed records of a feed. The next message gives the end of their time.
#[derive(Clone, Copy)]
struct Lap {
    /// The capture time of the message before them.
    after_ns: Option<i64>,
}

impl RingRecorder {
    /// Opens the ring at `ring`, from its oldest record, and the store at `out` for writing. All parts of a feed go into
    /// this one store.
    ///
    /// # Errors
    /// One of them cannot be opened.
    pub fn open(
        ring: &Path,
        out: &Path,
        attach: &ConsumerSettings,
        settings: SyncSettings,
    ) -> Result<RingRecorder, HistoryError> {
        let layout = *RawReader::open(&ring_files(ring)?[0], false)?.geometry();
        if without_parts(out).is_err() {
            let text = format!("store {} has the parts of a capture: record into another directory", out.display());
            return Err(StoreError::Unsupported(text).into());
        }
        let mut source = match layout.is_feed() {
            true => Source::Feed(Box::new(FeedRecords {
                ring: FeedFollower::open(ring, StartAt::Oldest, attach)?,
                streams: Streams::default(),
                named: vec![None; STREAM_IDS as usize],
                clock: (settings.stamp_source, 0),
                message_ns: None,
            })),
            false => Source::Records(Box::new(RingRecords::open(ring, attach)?)),
        };
        let settings = match source {
            Source::Feed(_) => settings,
            Source::Records(_) if layout.has_arena() => SyncSettings {
                stamp_source: StampSource::Software,
                block_bytes: settings.block_bytes.max(BLOB_BLOCK_BYTES),
                blocks_in_flight: BLOB_BLOCKS,
                ..settings
            },
            Source::Records(_) => SyncSettings { stamp_source: StampSource::Software, ..settings },
        };
        // First the lock of the store, so that an earlier recorder can add nothing more.
        let store = SyncStore::create(out, settings)?;
        match Reader::open(out) {
            Ok(stored) => match &mut source {
                Source::Feed(feed) => resume(&stored, &mut feed.streams),
                Source::Records(records) => records.resume(&stored),
            },
            Err(StoreError::NoStore(_)) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(RingRecorder {
            source,
            inbox: None,
            store,
            taken: Taken::default(),
            losses: (0, 0),
            has_begun: false,
            is_new_ring: true,
            lap: None,
        })
    }

    /// The recorder was there before its ring, so it has missed the records that are overwritten already. Call it before the first step.
    pub fn count_from_first(&mut self) {
        match &mut self.source {
            Source::Records(records) => records.count_from_first(),
            Source::Feed(feed) => {
                self.taken.lapped = feed.ring.records_before();
                self.lap = (self.taken.lapped > 0).then_some(Lap { after_ns: None });
                self.losses = self.source.losses();
                self.has_begun = true;
            }
        }
    }

    /// Lets other processes repair the store of a feed. [`RingRecorder::serve_inbox`] must then be called between the steps.
    pub fn open_inbox(&mut self) -> Result<(), HistoryError> {
        if self.is_feed() {
            self.inbox = Inbox::of(&mut self.store, STREAM_IDS)?;
        }
        Ok(())
    }

    /// Appends some records of a repair. Returns whether one is running.
    pub fn serve_inbox(&mut self) -> Result<bool, HistoryError> {
        let Some(inbox) = &mut self.inbox else { return Ok(false) };
        // The ring comes first, because its producer does not wait.
        Ok(inbox.has_task() && (self.source.lag() > REPAIR_LAG_MAX || inbox.serve(&mut self.store)?))
    }

    /// Whether the ring is the one of a feed.
    pub fn is_feed(&self) -> bool {
        matches!(self.source, Source::Feed(_))
    }

    /// Waits for one record, at most `timeout`, and writes it.
    ///
    /// # Errors
    /// The ring can no longer be read, or the store no longer be written. After [`RingError::is_of_part`](sluice_ring::RingError::is_of_part) the recorder can continue.
    pub fn step(&mut self, timeout: Duration) -> Result<Received<()>, HistoryError> {
        let after_ns = self.source.message_ns();
        let messages = self.taken.messages;
        let received = match &mut self.source {
            Source::Feed(feed) => feed.step(&mut self.store, &mut self.taken, timeout),
            Source::Records(records) => records.step(&mut self.store, &mut self.taken, timeout),
        }?;
        let (lapped, skipped) = self.source.losses();
        let (was_lapped, was_skipped) = std::mem::replace(&mut self.losses, (lapped, skipped));
        // A mirror's ring begins where its source was: the sequences before its first record are no loss.
        let never_there = if self.is_new_ring { skipped - was_skipped } else { 0 };
        let missed = if self.has_begun { lapped - was_lapped - never_there } else { 0 };
        self.taken.lapped += missed;
        if missed > 0 {
            self.lap.get_or_insert(Lap { after_ns });
        }
        if self.taken.messages > messages {
            self.store_lap();
        }
        self.has_begun |= self.taken.messages > 0 || self.source.lag() == 0;
        match received {
            Received::Replaced { .. } => self.is_new_ring = !self.has_counted_change(),
            Received::Record { .. } => self.is_new_ring = false,
            _ => self.is_new_ring = self.is_new_ring && self.source.lag() > 0,
        }
        Ok(received)
    }

    /// Whether it continues with the producer's next ring.
    pub fn follows(&self) -> bool {
        match &self.source {
            Source::Feed(feed) => feed.ring.follows(),
            Source::Records(records) => records.ring().follows(),
        }
    }

    /// Whether it has counted all that it lacks between its last two rings.
    pub fn has_counted_change(&self) -> bool {
        match &self.source {
            Source::Feed(feed) => feed.ring.has_counted_change(),
            Source::Records(records) => records.ring().change().is_some_and(|change| change.is_counted),
        }
    }

    /// The further loss of a recorder that ends here: 1 for each copy whose mirror has stopped before the end of its ring.
    pub fn unproved_ends(&self) -> u64 {
        match &self.source {
            Source::Feed(feed) => feed.ring.unproved_ends(),
            Source::Records(records) => records.ring().unproved_ends(),
        }
    }

    /// The recorder ends with its ring's writer. The store notes the loss if that is not the end of the ring.
    pub fn end_with_writer(&mut self) {
        if self.unproved_ends() > 0 {
            self.lap.get_or_insert(Lap { after_ns: self.source.message_ns() });
        }
    }

    /// A lap can hide whole streams of a feed, so its gaps do not show all of it. Any other ring has one stream.
    fn store_lap(&mut self) {
        if let Some(lap) = self.lap.take()
            && let Some(before_ns) = self.source.message_ns()
        {
            let after_ns = lap.after_ns.unwrap_or(before_ns);
            self.store.notes().lapped((after_ns.min(before_ns), after_ns.max(before_ns)));
        }
    }

    /// Published records that are not read yet.
    pub fn unread(&self) -> u64 {
        self.source.lag()
    }

    /// Writes all records to the file, and waits for this.
    ///
    /// # Errors
    /// The disk does not accept the data.
    pub fn flush(&mut self) -> Result<(), HistoryError> {
        Ok(self.store.flush()?)
    }

    /// The counters so far.
    pub fn taken(&self) -> Taken {
        self.taken
    }

    /// Writes the remaining records and seals the store.
    ///
    /// # Errors
    /// The disk does not accept the data.
    pub fn close(mut self) -> Result<Closed, HistoryError> {
        self.store_lap();
        self.inbox = None;
        Ok(self.store.close()?)
    }
}

impl FeedRecords {
    fn step(
        &mut self,
        store: &mut SyncStore,
        taken: &mut Taken,
        timeout: Duration,
    ) -> Result<Received<()>, HistoryError> {
        let incarnation = self.ring.incarnation();
        let record = match self.ring.recv(Wait::default(), timeout)? {
            Received::Record { record, .. } => record,
            Received::TimedOut => return Ok(Received::TimedOut),
            Received::Died => return Ok(Received::Died),
            Received::Stalled => return Ok(Received::Stalled),
            Received::Resumed => return Ok(Received::Resumed),
            Received::Replaced { followed, incarnation } => return Ok(Received::Replaced { followed, incarnation }),
        };
        let done = Received::Record { sequence: record.ring_sequence, record: () };
        let Some(kind) = record.record else {
            taken.unknown += 1;
            return Ok(done);
        };
        let unnamed;
        let key = match record.stream {
            Some(key) => key,
            // The store has the states of a side in its streams.
            None if kind == FeedRecord::SideState => return Ok(done),
            None => {
                unnamed = unnamed_key(incarnation, &record.meta);
                &unnamed
            }
        };
        if kind == FeedRecord::StreamBegin && record.meta.flags & FeedMeta::FLAG_END_MARK != 0 {
            let end = Some(Point { next: record.meta.sequence, at_ns: record.meta.capture_ns });
            store.notes().mark(key, Marks { end, ..Marks::default() });
        }
        self.streams.forget_old();
        let (stream, FeedMeta { flags, sequence, capture_ns, .. }) = (self.streams.index_of(key), record.meta);
        let last = record.gap_last.unwrap_or(sequence);
        let extent = Extent { stream, kind, flags, first: sequence, last, capture_ns };
        let missed = match self.streams.judge(&extent) {
            Verdict::Known => return Ok(done),
            Verdict::Next => None,
            Verdict::Hole { first, last } => Some((first, last)),
        };
        let (id, sequence) = (StreamId(record.meta.stream_index % STREAM_IDS), self.streams.first_new(&extent));
        // The store also gets a gap for the missed messages, so the stream continues without a hole.
        let first = missed.map_or(sequence, |(first, _)| first);
        self.streams.pass(&Extent { first, last: last.max(sequence), ..extent });
        if self.named[id.0 as usize].replace(stream) != Some(stream) {
            store.stream_begin_key(id, key);
            store.notes().mark(key, Marks::default());
        }
        let (source, time_flag) = clock_of(record.meta.stamp_source, self.clock.0);
        if self.clock != (source, record.meta.clock_epoch) {
            self.clock = (source, record.meta.clock_epoch);
            store.set_clock(source, record.meta.clock_epoch);
        }
        let meta = RecordMeta {
            kind: stored_kind(kind),
            side: Side(record.meta.side),
            flags: time_flag,
            stream: id,
            sequence,
            capture_ns,
            send_ns: record.meta.send_ns,
        };
        if let Some((first, last)) = missed {
            taken.missed += last - first + 1;
            let gap = RecordMeta {
                kind: RecordKind::Gap,
                flags: time_flag | FLAG_LAPPED,
                sequence: first,
                send_ns: FeedMeta::NO_SEND_TIME,
                ..meta
            };
            store.append(&gap, &last.to_le_bytes())?;
        }
        let (gap, live) = (last.to_le_bytes(), [u8::from(flags & FeedMeta::FLAG_LIVE != 0)]);
        let body = match kind {
            FeedRecord::Gap => &gap[..],
            FeedRecord::SideState => &live,
            _ => record.body,
        };
        store.append(&meta, body)?;
        match kind {
            FeedRecord::Message => {
                taken.messages += 1;
                self.message_ns = Some(capture_ns);
            }
            // A jump between two rings.
            FeedRecord::Gap if record.ring_sequence == 0 => taken.missed += last - sequence + 1,
            _ => {}
        }
        taken.unnamed += u64::from(kind == FeedRecord::Message && record.stream.is_none());
        Ok(done)
    }
}

/// A key for a stream that has only its place in one ring.
fn unnamed_key(incarnation: u64, meta: &FeedMeta) -> String {
    let [a, b, c, d, ..] = meta.pad;
    format!(
        "{}{incarnation:#x}/{}/r{}",
        sluice_store::UNNAMED_PREFIX,
        meta.stream_index,
        u32::from_le_bytes([a, b, c, d])
    )
}

/// Continues each stream after the last record in the store.
fn resume(stored: &Reader, streams: &mut Streams) {
    for totals in stored.segments().iter().flat_map(|segment| &segment.summary.streams) {
        if let (Some(key), Some(last)) = (ring_key(&totals.key), stored_last(totals)) {
            // A mark directly after the last message can be the base of a continued run: this message is still to come.
            let is_after_data = totals.class(RangeClass::Data).max.checked_add(1) == Some(last);
            streams.begin_at(&key, if is_after_data { last } else { last.saturating_add(1) });
        }
    }
}

fn stored_kind(kind: FeedRecord) -> RecordKind {
    match kind {
        FeedRecord::Message => RecordKind::Message,
        FeedRecord::Gap => RecordKind::Gap,
        FeedRecord::StreamBegin => RecordKind::StreamBegin,
        FeedRecord::StreamEnd => RecordKind::StreamEnd,
        FeedRecord::SideState => RecordKind::SideState,
    }
}

/// The source of a record's time, for its block and for the record.
fn clock_of(origin: u8, of_block: StampSource) -> (StampSource, u16) {
    match origin {
        _ if origin == StampOrigin::File as u8 => (StampSource::File, 0),
        _ if origin == StampOrigin::Software as u8 => (StampSource::Software, 0),
        _ if origin == StampOrigin::Hardware as u8 => (of_block, FLAG_NIC_TIME),
        _ => (of_block, FLAG_DEVICE_TIME),
    }
}
