//! Makes the writer's next write. Small ledgers that wait share one: each operation wakes two threads, which can take
//! milliseconds on a busy host.

use super::limits::segment_share;
use super::{ArchiveWriter, DiskOperation, InFlight, Record, SEGMENT_LEDGERS_MAX, UnwrittenLedger};
use crate::archive::format::{self, INDEX_ENTRY_BYTES, RECORD_HEADER_BYTES};
use crate::buffer::{LedgerBuffer, LedgerLocation, wire_bytes};

/// Most bytes of a write with several ledgers. The core hashes and copies them in one turn, as it does for one chunk.
const BATCH_BYTES_MAX: u64 = 256 << 10;

impl UnwrittenLedger {
    fn record_bytes(&self) -> u64 {
        (RECORD_HEADER_BYTES + self.frames.len() * INDEX_ENTRY_BYTES) as u64 + wire_bytes(&self.frames)
    }
}

impl ArchiveWriter {
    /// From now on the `head` of a write may begin with the complete records of earlier ledgers.
    pub(crate) fn allow_batches(&mut self) {
        self.allows_batches = true;
    }

    /// Whether a segment of `count` records takes `next` after its `last` one: no ledger is missing, and it has room.
    pub(super) fn takes(&self, count: usize, last: &Record, next: &UnwrittenLedger) -> bool {
        last.stored.sequence.checked_add(1) == Some(next.facts.sequence)
            && count < segment_share(&self.settings.bounds, &self.records).min(SEGMENT_LEDGERS_MAX as usize)
            && last.stored.offset + last.bytes() + next.record_bytes() <= self.settings.segment_bytes
    }

    /// Begins to write the first unwritten ledgers. The open segment must take the first one.
    pub(super) fn write(&mut self, ledgers: &LedgerBuffer) -> DiskOperation {
        let open = self.open.as_ref().expect("a segment is open");
        let (segment, offset, stored) = (open.number, open.end, open.records.len());
        // On a full disk, each single ledger that fits counts.
        let batches = self.allows_batches && !self.keeps_when_full && self.counters.no_space == 0;
        let (mut records, mut head) = (Vec::new(), Vec::new());
        loop {
            let (waiting, before) = (&mut self.queue[records.len()], head.len() as u64);
            waiting.hash(u64::MAX);
            let (record, own_head) = format::record(waiting.facts, &waiting.checks, segment, offset + before);
            let frames = waiting.frames.clone();
            head.extend(own_head);
            records.push(record);
            let joins = |next: &UnwrittenLedger| {
                before + record.bytes() + next.record_bytes() <= BATCH_BYTES_MAX
                    && self.takes(stored + records.len(), &record, next)
                    && matches!(ledgers.kept(next.facts.sequence), Some(LedgerLocation::Memory(_)))
            };
            if !(batches && self.queue.get(records.len()).is_some_and(joins)) {
                self.in_flight = Some(InFlight::Write(records));
                return DiskOperation::Write { segment, offset, head, frames };
            }
            frames.iter().for_each(|frame| head.extend_from_slice(frame.frame()));
        }
    }
}
