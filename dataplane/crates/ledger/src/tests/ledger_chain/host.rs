//! The part that a server and a relay share: intake, buffer and archive on a simulated disk, and the check of all deletions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use rand::RngExt;
use sluice_base::wire::ledger::{Begin, End, Message, decode};

use super::{Bug, Tools};
use crate::archive::fill::FillError;
use crate::archive::format::{self, Bounds, LedgerFacts, Run};
use crate::archive::history::History;
use crate::archive::index::IndexedSegment;
use crate::archive::inventory::{self, Inventory};
use crate::archive::writer::{ArchiveWriter, DiskError, DiskOperation, SyncPolicy, WriterSettings};
use crate::buffer::{LedgerBuffer, LedgerLocation, Replay, StoredLedger};
use crate::encode::message::{Encoded, HEADROOM, RawChunk};
use crate::meta_stream::chain::{Link, OtherHistory, Verdict};
use crate::server::intake::Intake;
use crate::source::gate::validator::StoredLedgers;

pub(super) fn chunk(sequence: u32, index: u32, payload: &[u8]) -> Encoded {
    RawChunk::new([&[0; HEADROOM][..], payload].concat(), payload.len(), sequence, index).into_message()
}

pub(super) fn end(sequence: u32, chunks: u32) -> End {
    End { sequence, chunks, bytes: 0, emit_end_ns: 0, xxh64: 0 }
}

fn facts(sequence: u32) -> LedgerFacts {
    LedgerFacts { sequence, raw_bytes: 0, xxh64: 0, completed_ns: 0 }
}

pub(super) struct Host {
    pub(super) ledgers: LedgerBuffer,
    pub(super) intake: Intake,
    writer: ArchiveWriter,
    settings: WriterSettings,
    files: BTreeMap<u64, Vec<u8>>,
    under_way: Option<DiskOperation>,
    is_full: bool,
    /// The ledgers that were written, and that neither retention nor damage has taken.
    owed: BTreeSet<u32>,
    /// The last ledger that was read.
    read: Vec<u8>,
}

impl Host {
    pub(super) fn new(tools: &mut Tools<'_>) -> Host {
        let ledgers_max = [5, 20, 70, 200][tools.random.random_range(0..4)];
        let settings = WriterSettings {
            bounds: Bounds { ledgers_max: Some(ledgers_max), bytes_max: None, age_ns_max: None },
            segment_bytes: tools.random.random_range(1_500..9_000),
            sync: SyncPolicy::Seal,
            retry_ns: 0,
        };
        Host::open(settings, BTreeMap::new(), BTreeSet::new(), tools)
    }

    fn open(
        settings: WriterSettings,
        mut files: BTreeMap<u64, Vec<u8>>,
        owed: BTreeSet<u32>,
        tools: &Tools<'_>,
    ) -> Host {
        let mut segments: Vec<IndexedSegment> = Vec::new();
        for bytes in files.values_mut() {
            let is_cut = tools.bug == Bug::DamageCutsSegment;
            let opened = if is_cut { format::open(&bytes[..]) } else { inventory::open_segment(&bytes[..]) };
            let Ok(segment) = opened else { continue };
            if segment.damage.is_some() {
                bytes.truncate(segment.end as usize);
            }
            segments.push(IndexedSegment::of(segment));
        }
        let all: Vec<&IndexedSegment> = segments.iter().collect();
        let mut inventory = Inventory::of(
            &all,
            &Default::default(),
            |_| false,
            |record| inventory::read_link(&files[&record.stored.segment][..], record),
        );
        if tools.bug == Bug::StartKeepsOneRange {
            inventory.records = inventory::latest_unbroken(&segments);
        }
        let run = Run { id: [1; 16], network: [0; 8], epoch: 1, start: 0, source: String::new() };
        let (mut writer, _) = ArchiveWriter::open(segments, inventory.clone(), run, settings, 0);
        writer.numbers_from(files.keys().next_back().map_or(1, |last| last + 1));
        let mut ledgers = LedgerBuffer::of(writer.stored());
        let intake = Intake::new(History::new(Path::new(""), ledgers.ranges().clone(), inventory.latest), &mut ledgers);
        Host { ledgers, intake, writer, settings, files, under_way: None, is_full: false, owed, read: Vec::new() }
    }

    /// The process is killed inside its disk operation, and starts again. Sometimes a ledger is damaged meanwhile.
    pub(super) fn restart(&mut self, tools: &mut Tools<'_>) {
        if let Some(operation) = self.under_way.take() {
            self.apply(&operation, tools.random.random_range(0..1_000));
        }
        let victim = tools.random.random_range(0..40);
        if let Some(LedgerLocation::Stored(stored)) = self.ledgers.kept(victim).filter(|_| self.owed.len() > 2) {
            let at = stored.offset + tools.random.random_range(0..stored.wire_bytes);
            self.files.get_mut(&stored.segment).expect("a stored ledger has a file")[at as usize] ^= 0x10;
            self.owed.remove(&victim);
            tools.tally.damaged += 1;
        }
        *self = Host::open(self.settings, std::mem::take(&mut self.files), std::mem::take(&mut self.owed), tools);
        self.check_deletions(false, tools);
    }

    pub(super) fn latest(&self) -> u32 {
        self.intake.history().latest().map_or(0, |latest| latest.sequence)
    }

    pub(super) fn begin(&mut self, sequence: u32) {
        let has_reset = self.intake.begin(&mut self.ledgers, &Begin { sequence, emit_start_ns: 0 });
        assert!(!has_reset || self.owed.is_empty(), "ledger {sequence} has reset real ledgers");
    }

    pub(super) fn end(&mut self, end: &End) -> Result<(), String> {
        let replay = self.intake.end(&mut self.ledgers, end)?;
        replay.into_iter().for_each(|replay| self.offer(end.sequence, replay));
        Ok(())
    }

    pub(super) fn offer(&mut self, sequence: u32, replay: Replay) {
        self.writer.offer(facts(sequence), replay);
    }

    /// One step of the disk, which is full now and then.
    pub(super) fn turn(&mut self, tools: &mut Tools<'_>) {
        self.is_full = if self.is_full { !tools.one_in(3) } else { tools.one_in(150) };
        let mut has_failed = false;
        if let Some(operation) = self.under_way.take() {
            has_failed =
                self.is_full && matches!(operation, DiskOperation::Write { .. } | DiskOperation::Create { .. });
            self.apply(&operation, if has_failed { tools.random.random_range(0..100) } else { usize::MAX });
            let result = if has_failed { Err(DiskError::NoSpace) } else { Ok(()) };
            if let (DiskOperation::Write { frames, .. }, false) = (&operation, has_failed)
                && let Ok(Message::Begin(begin)) = decode(frames[0].message())
            {
                self.owed.insert(begin.sequence);
            }
            self.writer.on_done(result, true, &mut self.ledgers, 0, 0);
        }
        self.under_way = self.writer.poll(&self.ledgers, 0);
        self.intake.show(&mut self.ledgers);
        self.check_deletions(has_failed, tools);
    }

    /// Writes everything, and seals the last segment.
    pub(super) fn drain(&mut self, tools: &mut Tools<'_>) {
        self.writer.drain();
        while !self.writer.is_drained() {
            self.turn(tools);
        }
    }

    /// An operation takes effect; of a write, only the first `most` bytes.
    fn apply(&mut self, operation: &DiskOperation, most: usize) {
        let (at, bytes) = match operation {
            DiskOperation::Create { header, .. } => (0, header.clone()),
            DiskOperation::Write { offset, head, frames, .. } => {
                let parts: Vec<&[u8]> =
                    std::iter::once(&head[..]).chain(frames.iter().map(|frame| frame.frame())).collect();
                (*offset, parts.concat())
            }
            DiskOperation::Seal { end, table, .. } => (*end, table.clone()),
            DiskOperation::Sync { .. } => return,
            DiskOperation::Delete { segment } => return drop(self.files.remove(segment)),
        };
        let file = self.files.entry(operation.segment()).or_default();
        file.truncate(at as usize);
        file.extend_from_slice(&bytes[..most.min(bytes.len())]);
    }

    /// A ledger may only be missing if it was the oldest, and the limit was reached or the disk was full.
    fn check_deletions(&mut self, was_full: bool, tools: &mut Tools<'_>) {
        let ranges = self.ledgers.ranges();
        let served: u32 = ranges.iter().map(|(first, last)| last - first + 1).sum();
        let is_retention = was_full || self.settings.bounds.ledgers_max.is_some_and(|most| served >= most);
        self.owed.retain(|&sequence| {
            let is_served = ranges.contains(sequence);
            let was_oldest = served == 0 || sequence < ranges.bounds().unwrap_or_default().0;
            assert!(is_served || is_retention && was_oldest, "ledger {sequence} is deleted: {ranges:?}");
            tools.tally.retired += u64::from(!is_served);
            is_served
        });
    }

    /// Every served ledger is of the right history, and every owed one can be read.
    pub(super) fn check_contents(&mut self, tools: &Tools<'_>) {
        for sequence in self.ledgers.ranges().clone().up_from(0) {
            let is_owed = self.owed.contains(&sequence);
            let is_right = self.ledger(sequence).map(|ledger| tools.network.has(sequence, ledger));
            assert!(is_right.unwrap_or(!is_owed), "ledger {sequence} is of another history, or cannot be read");
        }
    }

    /// The messages of a stored ledger; `None` if it is damaged.
    pub(super) fn messages(&self, stored: StoredLedger) -> Option<Vec<Vec<u8>>> {
        let file = &self.files.get(&stored.segment)?[..];
        let (record, checks) = format::read_record(file, stored.segment, stored.offset).ok()?.ok()?;
        let message = |index| {
            let mut frame = Vec::new();
            format::read_frames(file, &record, &checks, index, 0, &mut frame).ok()??;
            Some(inventory::message_of(&frame)?.to_vec())
        };
        (0..checks.len()).map(message).collect()
    }

    /// A read has failed.
    pub(super) fn lose(&mut self, stored: StoredLedger) {
        if matches!(self.ledgers.kept(stored.sequence), Some(LedgerLocation::Stored(kept)) if *kept == stored) {
            self.ledgers.remove(stored.sequence);
            self.writer.forget(stored.sequence);
        }
    }

    fn read_link(&self, sequence: u32) -> Option<Link> {
        let LedgerLocation::Stored(stored) = self.ledgers.kept(sequence)? else { return None };
        let file = &self.files.get(&stored.segment)?[..];
        inventory::read_link(file, &format::read_record(file, stored.segment, stored.offset).ok()?.ok()?.0).ok()?
    }
}

impl StoredLedgers for Host {
    fn history(&self) -> &History {
        self.intake.history()
    }

    fn judge(&mut self, link: &Link) -> Result<Verdict, OtherHistory> {
        self.history().judge(link, |sequence| self.read_link(sequence))
    }

    fn link(&mut self, sequence: u32) -> Option<Link> {
        self.history().recent(sequence).or_else(|| self.read_link(sequence))
    }

    fn ledger(&mut self, sequence: u32) -> Option<&[u8]> {
        let LedgerLocation::Stored(stored) = self.ledgers.kept(sequence)? else { return None };
        let messages = self.messages(*stored)?;
        self.read.clear();
        for message in &messages {
            if let Ok(Message::Chunk(_, payload)) = decode(message) {
                self.read.extend_from_slice(payload);
            }
        }
        Some(&self.read)
    }

    fn add(&mut self, sequence: u32, ledger: &[u8]) -> Result<Verdict, FillError> {
        let link = Link::of(sequence, ledger).ok_or(FillError::NotReal(sequence))?;
        let verdict = self.judge(&link)?;
        if self.ledgers.kept(sequence).is_none() {
            let begin = Encoded::begin(&Begin { sequence, emit_start_ns: 0 });
            let frames = [begin, chunk(sequence, 0, ledger), Encoded::end(&end(sequence, 1))];
            let replay: Replay = frames.into_iter().map(Arc::new).collect();
            self.history().remember(link);
            self.ledgers.insert(sequence, replay.clone());
            self.offer(sequence, replay);
        }
        Ok(verdict)
    }

    fn rest(&mut self) {}
}
