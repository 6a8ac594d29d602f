//! Writes completed ledgers to segment files, and deletes the oldest segments. A state machine: the caller does the disk I/O and
//! reports each result.
//!
//! Nothing waits for it: a ledger that is not written yet is served from memory. On a full disk it deletes the oldest segment. If
//! that does not help, or the disk is too slow, [`LedgerBuffer::bound_memory`] drops the oldest unwritten ledgers, and the writer skips
//! them.

use std::collections::VecDeque;

use self::limits::Reason;
pub(crate) use self::limits::retention_warning;
pub use self::settings::{SyncPolicy, WriterCounters, WriterSettings};
use super::format as retention;
use super::format::{Bounds, FrameCheck, LedgerFacts, Record, Run, SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use super::index::{Index, IndexedSegment};
use super::inventory::{self, Inventory};
pub use super::operation::{DiskError, DiskOperation};
use super::wall_clock::WallClock;
use crate::buffer::{LedgerBuffer, LedgerLocation, Replay, StoredLedger};
use crate::ranges::Ranges;

mod batch;
mod limits;
mod settings;

/// `ledgers_max` ledgers fill about this many segments. Only complete segments are deleted, so one of them may stay too long.
const SEGMENTS_WANTED: u32 = 16;
/// Most ledgers of a segment. The open one has its records in memory a second time, and its seal a third time.
const SEGMENT_LEDGERS_MAX: u32 = 16_384;

#[derive(Debug)]
struct ClosedSegment {
    number: u64,
    first: u32,
    last: u32,
}

impl ClosedSegment {
    /// Without records, `first` is above `last`.
    fn of(number: u64, records: &[Record]) -> ClosedSegment {
        let sequence = |record: &Record| record.stored.sequence;
        ClosedSegment { number, first: records.first().map_or(1, sequence), last: records.last().map_or(0, sequence) }
    }
}

/// The segment that is being written.
#[derive(Debug)]
struct OpenSegment {
    number: u64,
    records: Vec<Record>,
    end: u64,
    /// When the first ledger after the last sync was written.
    dirty_since_ns: Option<i64>,
    /// An earlier process left it unsealed. It is sealed before anything else.
    left: bool,
}

#[derive(Debug)]
struct UnwrittenLedger {
    facts: LedgerFacts,
    frames: Replay,
    /// The checksums of its first frames.
    checks: Vec<FrameCheck>,
}

impl UnwrittenLedger {
    /// Hashes frames of about `bytes_max` bytes. Returns false if no frame is left to hash.
    fn hash(&mut self, bytes_max: u64) -> bool {
        let begun = self.checks.len();
        let mut bytes = 0;
        for frame in &self.frames[begun..] {
            if bytes >= bytes_max {
                break;
            }
            bytes += frame.frame().len() as u64;
            self.checks.push(FrameCheck::of(frame.frame()));
        }
        self.checks.len() > begun
    }
}

#[derive(Debug)]
enum InFlight {
    Create(u64),
    Write(Vec<Record>),
    Sync,
    Seal,
    Delete,
}

/// See the module's documentation.
pub struct ArchiveWriter {
    settings: WriterSettings,
    run: Run,
    queue: VecDeque<UnwrittenLedger>,
    /// In order of their last ledgers. Ledgers that fill a gap are older than those of segments with lower numbers.
    known: VecDeque<ClosedSegment>,
    open: Option<OpenSegment>,
    /// More unsealed segments of earlier processes, the oldest first. Each is opened when the one before is closed.
    left: VecDeque<OpenSegment>,
    /// Segments of another history. Only a reset deletes them.
    set_aside: Vec<ClosedSegment>,
    /// Retention or a full disk has removed the ledgers before this one.
    kept_from: u32,
    /// Segments to delete. Only [`ArchiveWriter::delete`] adds to them.
    doomed: VecDeque<u64>,
    /// All stored ledgers by their sequence.
    records: Index,
    /// The ledgers that were added to `records` or removed, and that other threads do not know yet.
    changed: Ranges,
    /// The last ledger of the segment with the highest number.
    last_written: Option<u32>,
    record_bytes: u64,
    next_number: u64,
    in_flight: Option<InFlight>,
    not_before_ns: i64,
    /// The latest ledger that is durable; `None` before the first sync.
    durable: Option<u32>,
    sync_failed: bool,
    draining: bool,
    /// A full disk deletes no segment.
    keeps_when_full: bool,
    allows_batches: bool,
    /// An interval of the sync does not count while no ledger waits.
    syncs_at_once: bool,
    clock: WallClock,
    counters: WriterCounters,
}

/// Result of [`ArchiveWriter::open`].
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Opened {
    /// Complete ledgers that are not served: others are missing between them and the latest.
    pub left_out: u64,
    /// Bytes of incomplete records, which were cut.
    pub torn_bytes: u64,
}

impl ArchiveWriter {
    /// For simulations: as [`ArchiveWriter::open`], with the latest ledgers of these segments that have no gap.
    pub fn of_segments(
        segments: Vec<Segment>,
        run: Run,
        settings: WriterSettings,
        utc_ns: i64,
    ) -> (ArchiveWriter, Opened) {
        let segments: Vec<_> = segments.into_iter().map(IndexedSegment::of).collect();
        let inventory = Inventory { records: inventory::latest_unbroken(&segments), ..Inventory::default() };
        ArchiveWriter::open(segments, inventory, run, settings, utc_ns)
    }

    /// A writer for a directory with these segments, in order of their numbers. New ledgers belong to `run`.
    ///
    /// It first seals the unsealed segments, and deletes those that are outside the limits or have no ledger to serve.
    pub(crate) fn open(
        segments: Vec<IndexedSegment>,
        inventory: Inventory,
        run: Run,
        settings: WriterSettings,
        utc_ns: i64,
    ) -> (ArchiveWriter, Opened) {
        let Inventory { records: serveable, latest, set_aside, .. } = inventory;
        let joined = serveable.len() as u64;
        // Generated ledgers in earlier segments are of another run, or before a gap.
        let first_segment = serveable.first().map_or(u64::MAX, |first| first.stored.segment);
        let outside = limits::outside(&serveable, &settings.bounds.for_ledgers(latest.is_some()), utc_ns);
        let kept_from = outside.bounds().map_or(0, |(_, last)| last + 1);
        let records = serveable.within(kept_from, u32::MAX);
        let last_written = segments.iter().rev().find_map(|segment| segment.records.last());
        let all: u64 = segments.iter().map(|segment| segment.records.len() as u64).sum();
        let mut writer = ArchiveWriter {
            settings,
            run,
            queue: VecDeque::new(),
            known: VecDeque::new(),
            open: None,
            left: VecDeque::new(),
            set_aside: Vec::new(),
            kept_from,
            doomed: VecDeque::new(),
            record_bytes: records.iter().map(|record| record.bytes()).sum(),
            next_number: segments.iter().map(|segment| segment.header.number + 1).max().unwrap_or(1),
            in_flight: None,
            not_before_ns: i64::MIN,
            // Stored ledgers may still be in the page cache alone; the first sync covers only its own segment.
            durable: None,
            sync_failed: false,
            draining: false,
            keeps_when_full: false,
            allows_batches: false,
            syncs_at_once: false,
            clock: WallClock::default(),
            counters: WriterCounters::default(),
            changed: records.ranges().clone(),
            records,
            last_written: last_written.map(|record| record.stored.sequence),
        };
        let torn_bytes = segments.iter().filter_map(|segment| segment.damage).map(|damage| damage.bytes).sum();
        let (mut replaced, mut expired) = (Vec::new(), Vec::new());
        for segment in segments {
            let number = segment.header.number;
            let (first, last) = segment.records.ranges().bounds().unwrap_or((1, 0));
            let closed = ClosedSegment { number, first, last };
            if set_aside.contains_key(&number) {
                writer.set_aside.push(closed);
            } else if segment.records.is_empty() || latest.is_none() && number < first_segment {
                replaced.push(closed);
            } else if closed.last < kept_from {
                expired.push(closed);
            } else if segment.sealed {
                writer.know(closed);
            } else {
                // Sealing cuts the bytes after `end`. After failed writes or seals several segments are unsealed, perhaps without any sync.
                let Segment { records, end, .. } = segment.into_segment();
                writer.left.push_back(OpenSegment { number, records, end, dirty_since_ns: Some(i64::MIN), left: true });
            }
        }
        writer.delete(&replaced, Reason::Reset);
        writer.delete(&expired, Reason::Retention);
        writer.open = writer.left.pop_front();
        let left_out = if latest.is_some() { 0 } else { all.saturating_sub(joined) };
        (writer, Opened { left_out, torn_bytes })
    }

    /// The records of the stored ledgers.
    pub(super) fn records(&self) -> &Index {
        &self.records
    }

    /// The places of the stored ledgers, ascending.
    pub fn stored(&self) -> impl Iterator<Item = StoredLedger> + '_ {
        self.records.iter().map(|record| record.stored)
    }

    /// Gives `show` the records and the changed ledgers, until it returns true. Returns whether all changes are shown.
    pub(super) fn show_changes(&mut self, show: impl FnOnce(&Index, &Ranges) -> bool) -> bool {
        if !self.changed.is_empty() && show(&self.records, &self.changed) {
            self.changed.copy_from(&Ranges::default());
        }
        self.changed.is_empty()
    }

    /// New segments get this number or a higher one: unreadable files have the names below.
    pub fn numbers_from(&mut self, number: u64) {
        self.next_number = self.next_number.max(number);
    }

    /// From now on a full disk deletes no stored ledger. An import must not replace stored ledgers.
    pub fn keep_when_full(&mut self) {
        self.keeps_when_full = true;
    }

    pub(super) fn set_syncs_at_once(&mut self, syncs_at_once: bool) {
        self.syncs_at_once = syncs_at_once;
    }

    fn sync_policy(&self) -> SyncPolicy {
        match self.settings.sync {
            SyncPolicy::Interval(_) if self.syncs_at_once && self.queue.is_empty() => SyncPolicy::Interval(0),
            policy => policy,
        }
    }

    /// Drops the unwritten ledgers. Returns their number and their bytes.
    pub fn give_up(&mut self) -> (u64, u64) {
        let dropped = (self.queue.len() as u64, self.queue.iter().map(|waiting| waiting.facts.raw_bytes).sum());
        self.queue.clear();
        dropped
    }

    /// The segment that is being written, and where its records end.
    pub fn open_end(&self) -> Option<(u64, u64)> {
        self.open.as_ref().map(|open| (open.number, open.end))
    }

    /// Takes a completed ledger; [`LedgerBuffer::end`] returned its frames.
    pub fn offer(&mut self, facts: LedgerFacts, frames: Replay) {
        let checks = Vec::with_capacity(frames.len());
        self.queue.push_back(UnwrittenLedger { facts, frames, checks });
    }

    /// Hashes some frames of the next ledger: hashing 15 MB at once takes almost a millisecond. Returns false if no frame is left to
    /// hash. [`ArchiveWriter::poll`] hashes the rest.
    pub fn prepare(&mut self, ledgers: &LedgerBuffer, bytes_max: u64) -> bool {
        if self.in_flight.is_some() {
            return false;
        }
        self.pass_over(ledgers);
        self.queue.front_mut().is_some_and(|waiting| waiting.hash(bytes_max))
    }

    /// The source did not continue after the stored ledgers: they are deleted, and another run begins.
    pub fn reset(&mut self, run: Run) {
        self.run = run;
        let set_aside = std::mem::take(&mut self.set_aside);
        self.delete(&set_aside, Reason::ResetAside);
        self.queue.clear();
        let open = self.open.take().into_iter().chain(self.left.drain(..));
        let open = open.map(|open| ClosedSegment::of(open.number, &open.records));
        let mut all: Vec<_> = self.known.drain(..).chain(open).collect();
        // This segment does not exist yet.
        if let Some(InFlight::Create(number)) = self.in_flight {
            all.push(ClosedSegment::of(number, &[]));
        }
        self.delete(&all, Reason::Reset);
        self.kept_from = 0;
        self.changed.extend(self.records.ranges().bounds());
        self.records = Index::default();
        self.record_bytes = 0;
        (self.durable, self.last_written) = (None, None);
    }

    /// Unwritten ledgers, with the one that is being written.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// No more ledgers come: the unwritten ones are written, made durable and sealed.
    pub fn drain(&mut self) {
        self.draining = true;
    }

    /// Whether a drain is done.
    pub fn is_drained(&self) -> bool {
        self.queue.is_empty() && self.open.is_none() && self.in_flight.is_none() && self.doomed.is_empty()
    }

    /// The latest ledger that is durable; all stored ones before it are, too. `None` before the first sync of this process, and for
    /// ever after a failed one: the kernel reports lost pages only once.
    pub fn durable(&self) -> Option<u32> {
        let (first, _) = self.records.ranges().bounds()?;
        self.durable.filter(|durable| first <= *durable && !self.sync_failed)
    }

    /// See [`WriterCounters`].
    pub fn counters(&self) -> WriterCounters {
        self.counters
    }

    /// How many ledgers are stored, and their bytes.
    #[cfg(test)]
    pub fn held(&self) -> (usize, u64) {
        (self.records.len(), self.record_bytes)
    }

    /// When [`ArchiveWriter::poll`] may have an operation without a new ledger or result.
    pub fn deadline(&self) -> Option<i64> {
        if self.in_flight.is_some() {
            return None;
        }
        let closes = self.open.as_ref().is_some_and(|open| open.left || self.draining);
        let retry = match self.doomed.is_empty() {
            false => Some(i64::MIN),
            true => (closes || !self.queue.is_empty()).then_some(self.not_before_ns),
        };
        let sync = match (self.sync_policy(), &self.open) {
            (SyncPolicy::Interval(interval), Some(OpenSegment { dirty_since_ns: Some(since), .. })) => {
                Some(since.saturating_add(interval).max(self.not_before_ns))
            }
            _ => None,
        };
        [retry, sync].into_iter().flatten().min()
    }

    /// The next operation; `None` while one is in progress, and when there is none.
    pub fn poll(&mut self, ledgers: &LedgerBuffer, now: i64) -> Option<DiskOperation> {
        // Also while the disk does not answer: dropped ledgers must not stay in memory.
        self.pass_over(ledgers);
        if self.in_flight.is_some() {
            return None;
        }
        // Without a delay after an error: a full disk has room only after this.
        if let Some(segment) = self.doomed.pop_front() {
            self.in_flight = Some(InFlight::Delete);
            return Some(DiskOperation::Delete { segment });
        }
        if now < self.not_before_ns {
            return None;
        }
        if let Some(open) = &self.open {
            let full = open
                .records
                .last()
                .zip(self.queue.front())
                .is_some_and(|(last, next)| !self.takes(open.records.len(), last, next));
            let ends = full || open.left || self.draining && self.queue.is_empty();
            let due = open.dirty_since_ns.is_some_and(|since| match self.sync_policy() {
                // A stop has a time limit, so the last ledgers share one sync.
                SyncPolicy::EveryLedger => !self.draining,
                SyncPolicy::Interval(interval) => now >= since.saturating_add(interval),
                SyncPolicy::Seal => false,
            });
            if due || ends && open.dirty_since_ns.is_some() {
                self.in_flight = Some(InFlight::Sync);
                return Some(DiskOperation::Sync { segment: open.number });
            }
            if ends {
                return Some(self.seal());
            }
        }
        let waiting = self.queue.front()?;
        if self.open.is_none() {
            let segment = self.next_number;
            self.next_number += 1;
            self.in_flight = Some(InFlight::Create(segment));
            let latest = self.latest();
            let follows = |known: Option<u32>| known.is_none_or(|known| known + 1 == waiting.facts.sequence);
            let is_apart = ledgers.is_real() && !(follows(latest) && follows(self.last_written));
            let header = SegmentHeader { number: segment, run: self.run.clone() }.encode(is_apart);
            return Some(DiskOperation::Create { segment, header });
        }
        Some(self.write(ledgers))
    }

    /// The operation has ended.
    /// Without `may_delete`, a full disk deletes nothing. Returns the records that were written.
    pub fn on_done(
        &mut self,
        result: Result<(), DiskError>,
        may_delete: bool,
        ledgers: &mut LedgerBuffer,
        now: i64,
        utc_ns: i64,
    ) -> Vec<Record> {
        let done = self.in_flight.take().expect("an operation is in progress");
        if let Err(fault) = result {
            self.on_fault(&done, fault, now);
            self.enforce(ledgers, now, utc_ns);
            if fault == DiskError::NoSpace && !self.keeps_when_full {
                self.on_full(&done, may_delete, ledgers);
            }
            return Vec::new();
        }
        let mut written = Vec::new();
        match done {
            InFlight::Create(number) => {
                if !self.doomed.contains(&number) {
                    let (records, end) = (Vec::new(), SEGMENT_HEADER_BYTES);
                    self.open = Some(OpenSegment { number, records, end, dirty_since_ns: None, left: false });
                }
            }
            InFlight::Write(records) => {
                records.iter().for_each(|record| self.on_written(*record, ledgers, now));
                written = records;
            }
            InFlight::Sync => {
                if let Some(open) = &mut self.open {
                    open.dirty_since_ns = None;
                    self.durable = open.records.last().map(|record| record.stored.sequence).max(self.durable);
                }
            }
            InFlight::Seal => self.close(),
            InFlight::Delete => self.counters.deleted += 1,
        }
        self.enforce(ledgers, now, utc_ns);
        written
    }

    fn on_written(&mut self, record: Record, ledgers: &mut LedgerBuffer, now: i64) {
        // After a reset no segment is open, or another one.
        let Some(open) = self.open.as_mut().filter(|open| open.number == record.stored.segment) else { return };
        open.dirty_since_ns.get_or_insert(now);
        open.end += record.bytes();
        open.records.push(record);
        self.counters.written += 1;
        self.counters.bytes += record.bytes();
        self.queue.pop_front();
        self.forget(record.stored.sequence);
        self.record_bytes += record.bytes();
        self.records.insert(record);
        self.changed.insert(record.stored.sequence, record.stored.sequence);
        self.last_written = Some(record.stored.sequence);
        self.kept_from = self.kept_from.min(record.stored.sequence);
        ledgers.stored(record.stored);
    }

    fn on_fault(&mut self, done: &InFlight, fault: DiskError, now: i64) {
        self.not_before_ns = now.saturating_add(self.settings.retry_ns);
        match fault {
            DiskError::NoSpace => self.counters.no_space += 1,
            DiskError::Io(_) => self.counters.failed += 1,
        }
        match (done, fault) {
            // The next try writes the same bytes at the same place.
            (InFlight::Write(_), DiskError::NoSpace) => {}
            (InFlight::Write(_), DiskError::Io(_)) => {
                // No later sync covers the other ledgers of this segment.
                self.sync_failed |= self.open.as_ref().is_some_and(|open| open.dirty_since_ns.is_some());
                self.close();
            }
            (InFlight::Sync, _) => {
                self.sync_failed = true;
                self.close();
            }
            // An unsealed segment can be read.
            (InFlight::Seal, _) => self.close(),
            // The next try takes the next name.
            (InFlight::Create(_), DiskError::Io(libc::EEXIST)) => self.not_before_ns = now,
            // The next try replaces this file: a full disk must not fill with names.
            (InFlight::Create(number), _) if !self.doomed.contains(number) => self.next_number = *number,
            // The next process that opens the directory deletes the file.
            (InFlight::Create(_) | InFlight::Delete, _) => {}
        }
    }

    /// Closes the open segment.
    fn close(&mut self) {
        if let Some(open) = self.open.take() {
            match open.records.is_empty() {
                true => self.delete(&[ClosedSegment::of(open.number, &[])], Reason::Retention),
                false => self.know(ClosedSegment::of(open.number, &open.records)),
            }
        }
        self.open = self.left.pop_front();
    }

    fn know(&mut self, closed: ClosedSegment) {
        let at = self.known.partition_point(|known| known.last <= closed.last);
        self.known.insert(at, closed);
    }

    /// Skips ledgers that were deleted before they were written.
    fn pass_over(&mut self, ledgers: &LedgerBuffer) {
        // Those that are being written stay until that is done.
        let first = if let Some(InFlight::Write(records)) = &self.in_flight { records.len() } else { 0 };
        while let Some(waiting) = self.queue.get(first)
            && !matches!(ledgers.kept(waiting.facts.sequence), Some(LedgerLocation::Memory(_)))
        {
            self.queue.remove(first);
            self.counters.passed_over += 1;
        }
    }

    fn seal(&mut self) -> DiskOperation {
        let open = self.open.as_ref().expect("looked at");
        self.in_flight = Some(InFlight::Seal);
        DiskOperation::Seal { segment: open.number, end: open.end, table: retention::seal(&open.records, open.end) }
    }
}

#[cfg(test)]
mod tests;
