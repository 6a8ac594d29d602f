use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::ledger::{Begin, End};

use super::*;
use crate::encode::message::{HEADROOM, RawChunk};

const SETTINGS: WriterSettings = WriterSettings {
    bounds: Bounds { ledgers_max: Some(32), bytes_max: None, age_ns_max: None },
    segment_bytes: 1 << 20,
    sync: SyncPolicy::EveryLedger,
    retry_ns: 50,
};

fn run(epoch: u64) -> Run {
    Run { id: [epoch as u8; 16], network: [0; 8], epoch, start: 1, source: String::new() }
}

/// A buffer and a writer.
struct Kit {
    ledgers: LedgerBuffer,
    writer: ArchiveWriter,
    now: i64,
    utc_ns: i64,
}

impl Kit {
    fn new(settings: WriterSettings) -> Kit {
        let (writer, opened) = ArchiveWriter::of_segments(Vec::new(), run(1), settings, 0);
        assert_eq!(opened, Opened::default());
        Kit { ledgers: LedgerBuffer::default(), writer, now: 0, utc_ns: 0 }
    }

    fn ledger(&mut self, sequence: u32) {
        self.ledgers.begin(&Begin { sequence, emit_start_ns: 0 });
        self.ledgers.chunk(RawChunk::new(vec![1; HEADROOM + 100], 100, sequence, 0).into_message());
        let end = End { sequence, chunks: 1, bytes: 100, emit_end_ns: 0, xxh64: 0 };
        let frames = self.ledgers.end(&end);
        self.writer.offer(LedgerFacts { sequence, raw_bytes: 100, xxh64: 0, completed_ns: self.utc_ns }, frames);
    }

    fn step(&mut self, result: Result<(), DiskError>) -> Option<String> {
        let op = self.writer.poll(&self.ledgers, self.now)?;
        assert!(self.writer.poll(&self.ledgers, self.now).is_none(), "one at a time");
        self.writer.on_done(result, true, &mut self.ledgers, self.now, self.utc_ns);
        Some(match op {
            DiskOperation::Create { segment, .. } => format!("create {segment}"),
            DiskOperation::Write { segment, offset, .. } => format!("write {segment} at {offset}"),
            DiskOperation::Sync { segment } => format!("sync {segment}"),
            DiskOperation::Seal { segment, .. } => format!("seal {segment}"),
            DiskOperation::Delete { segment } => format!("delete {segment}"),
        })
    }

    fn all(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.step(Ok(()))).collect()
    }
}

#[test]
fn new_limits_take_effect_at_once() {
    let mut kit = Kit::new(SETTINGS);
    for sequence in 1..=20 {
        kit.ledger(sequence);
        kit.all();
    }
    assert_eq!(kit.ledgers.bounds(), (1, 20));
    let bounds = Bounds { ledgers_max: Some(5), ..SETTINGS.bounds };
    kit.writer.set_bounds(bounds, &mut kit.ledgers, 0, 0);
    assert_eq!(kit.ledgers.bounds(), (16, 20), "fewer");
    kit.writer.set_bounds(SETTINGS.bounds, &mut kit.ledgers, 0, 0);
    for sequence in 21..=60 {
        kit.ledger(sequence);
        kit.all();
    }
    assert_eq!(kit.ledgers.bounds(), (29, 60), "more");
}

#[test]
fn old_ledgers_are_deleted_but_not_after_a_step_of_the_clock() {
    const HOUR_NS: i64 = 3_600 * NANOS_PER_SECOND;
    let bounds = Bounds { age_ns_max: Some(HOUR_NS), ..SETTINGS.bounds };
    let mut kit = Kit::new(WriterSettings { bounds, ..SETTINGS });
    let at = |kit: &mut Kit, sequence: u32, now: i64, utc_ns: i64| {
        (kit.now, kit.utc_ns) = (now, utc_ns);
        kit.ledger(sequence);
        kit.all();
        kit.ledgers.bounds()
    };
    assert_eq!(at(&mut kit, 1, 0, 1_000 * HOUR_NS), (1, 1));
    assert_eq!(at(&mut kit, 2, HOUR_NS / 2, 1_000 * HOUR_NS + HOUR_NS / 2), (1, 2));
    assert_eq!(at(&mut kit, 3, HOUR_NS / 2 + 1, 2_000 * HOUR_NS), (1, 3), "a step");
    let later = HOUR_NS + 2;
    assert_eq!(at(&mut kit, 4, later, 2_000 * HOUR_NS + later - HOUR_NS / 2), (2, 4), "an hour of this clock later");
    // The clock is correct again: ledgers with a future timestamp do not stay for a thousand hours.
    let right = |now: i64| 1_000 * HOUR_NS + now;
    assert_eq!(at(&mut kit, 5, later + 1, right(later + 1)), (2, 5));
    let much = 4 * HOUR_NS;
    assert_eq!(at(&mut kit, 6, much, right(much)).1, 6);
    assert!(at(&mut kit, 7, much + 1, right(much + 1)).0 >= 5, "{:?}", kit.ledgers.bounds());
}

#[test]
fn ledgers_go_to_segments_that_are_sealed_and_deleted() {
    let mut kit = Kit::new(SETTINGS);
    kit.ledger(5);
    assert!(kit.writer.deadline().is_some_and(|deadline| deadline <= 0));
    assert_eq!(kit.all(), ["create 1", "write 1 at 512", "sync 1"]);
    assert_eq!((kit.writer.durable(), kit.writer.deadline()), (Some(5), None));
    assert!(matches!(kit.ledgers.kept(5), Some(LedgerLocation::Stored(_))));
    kit.ledger(6);
    kit.ledger(7);
    let ops = kit.all();
    assert_eq!(ops[1..], ["sync 1", "seal 1", "create 2", "write 2 at 512", "sync 2"], "two ledgers a segment");
    for sequence in 8..=60 {
        kit.ledger(sequence);
        kit.all();
    }
    assert_eq!(kit.ledgers.bounds(), (29, 60));
    assert_eq!((kit.writer.held().0, kit.writer.counters().deleted), (32, 12), "whole segments only");
    kit.writer.drain();
    assert_eq!(kit.all(), ["seal 28"]);
    assert!(kit.writer.is_drained());
}

#[test]
fn a_write_to_a_full_disk_is_repeated_without_deleted_ledgers() {
    let mut kit = Kit::new(SETTINGS);
    kit.ledger(5);
    assert_eq!(kit.step(Err(DiskError::NoSpace)).as_deref(), Some("create 1"));
    assert_eq!((kit.step(Ok(())), kit.writer.deadline()), (None, Some(50)));
    kit.now = 50;
    assert_eq!(kit.step(Ok(())).as_deref(), Some("create 1"), "the same name");
    assert_eq!(kit.step(Err(DiskError::NoSpace)).as_deref(), Some("write 1 at 512"));
    (6..=8).for_each(|sequence| kit.ledger(sequence));
    kit.ledgers.prune(7);
    kit.now = 100;
    assert_eq!(kit.step(Ok(())).as_deref(), Some("write 1 at 512"), "at the same place");
    assert_eq!(kit.writer.counters().passed_over, 2);
    kit.all();
    assert_eq!((kit.ledgers.bounds(), kit.writer.durable(), kit.ledgers.memory_bytes()), ((7, 8), Some(8), 0));
}

#[test]
fn on_a_full_disk_old_segments_make_room_for_new_ledgers() {
    let mut kit = Kit::new(SETTINGS);
    for sequence in 1..=20 {
        kit.ledger(sequence);
        kit.all();
    }
    for (round, full) in ["write", "sync", "seal", "create"].into_iter().enumerate() {
        let (held, deleted) = (kit.writer.held().0, kit.writer.counters().deleted);
        // Full until something was deleted, whatever is tried first.
        for sequence in 21 + 4 * round as u32..25 + 4 * round as u32 {
            kit.ledger(sequence);
        }
        let mut refused = 0;
        while let Some(op) = kit.writer.poll(&kit.ledgers, kit.now) {
            let name = match &op {
                DiskOperation::Create { .. } => "create",
                DiskOperation::Write { .. } => "write",
                DiskOperation::Sync { .. } => "sync",
                DiskOperation::Seal { .. } => "seal",
                DiskOperation::Delete { .. } => "delete",
            };
            let fails = name == full && kit.writer.counters().deleted == deleted;
            refused += u32::from(fails);
            let result = if fails { Err(DiskError::NoSpace) } else { Ok(()) };
            kit.writer.on_done(result, true, &mut kit.ledgers, kit.now, 0);
            kit.now += SETTINGS.retry_ns;
        }
        assert_eq!((refused, kit.writer.waiting()), (1, 0), "{full}");
        assert_eq!((kit.writer.held().0, kit.writer.counters().deleted), (held + 2, deleted + 1), "{full}");
        assert_eq!(kit.ledgers.bounds(), (3 + 2 * round as u32, 24 + 4 * round as u32), "only the oldest segment went");
    }
    assert_eq!(kit.writer.counters().made_room, 4);
}

#[test]
fn dropped_ledgers_are_deleted_although_no_operation_succeeds() {
    let mut kit = Kit::new(SETTINGS);
    for sequence in 1..=8 {
        kit.ledger(sequence);
        kit.all();
    }
    kit.ledger(9);
    kit.ledger(10);
    kit.ledgers.prune(10);
    let mut deleted = Vec::new();
    for _ in 0..20 {
        let Some(op) = kit.writer.poll(&kit.ledgers, kit.now) else { break };
        let result = match op {
            DiskOperation::Delete { segment } => {
                deleted.push(segment);
                Ok(())
            }
            _ => Err(DiskError::Io(5)),
        };
        kit.writer.on_done(result, true, &mut kit.ledgers, kit.now, 0);
        kit.now += SETTINGS.retry_ns;
    }
    assert_eq!(deleted, [1, 2, 3], "the last one waits for another");
}

#[test]
fn a_disk_that_does_not_answer_keeps_no_deleted_ledgers_in_memory() {
    let mut kit = Kit::new(SETTINGS);
    kit.ledger(5);
    kit.step(Ok(()));
    assert!(matches!(kit.writer.poll(&kit.ledgers, 0), Some(DiskOperation::Write { .. })));
    (6..=40).for_each(|sequence| kit.ledger(sequence));
    kit.ledgers.prune(39);
    assert!(kit.writer.poll(&kit.ledgers, 0).is_none(), "the write is in progress");
    assert_eq!((kit.writer.waiting(), kit.writer.counters().passed_over), (3, 33), "the one in flight, 39 and 40");
    kit.writer.on_done(Ok(()), true, &mut kit.ledgers, 0, 0);
    kit.all();
    assert_eq!((kit.ledgers.bounds(), kit.writer.waiting(), kit.ledgers.memory_bytes()), ((39, 40), 0, 0));
}

#[test]
fn after_a_failed_sync_no_ledger_counts_as_durable() {
    let mut kit = Kit::new(SETTINGS);
    kit.ledger(5);
    kit.all();
    kit.ledger(6);
    assert_eq!(kit.step(Err(DiskError::Io(5))).as_deref(), Some("write 1 at 793"));
    kit.now = 100;
    assert_eq!(kit.all(), ["create 2", "write 2 at 512", "sync 2"]);
    assert_eq!(kit.writer.durable(), Some(6), "nothing was left unsynced");
    kit.ledger(7);
    kit.step(Ok(()));
    assert_eq!(kit.step(Err(DiskError::Io(5))).as_deref(), Some("sync 2"));
    kit.now = 200;
    kit.ledger(8);
    kit.all();
    assert_eq!((kit.writer.durable(), kit.ledgers.bounds()), (None, (5, 8)), "served, and not called durable");
}

/// A segment of ledgers as a new process finds it.
fn found(number: u64, first: u32, last: u32, sealed: bool) -> Segment {
    let record = |sequence: u32| {
        let stored = StoredLedger { sequence, frames: 3, wire_bytes: 100, segment: number, offset: 0 };
        Record { stored, raw_bytes: 1, xxh64: 0, completed_ns: i64::from(sequence) }
    };
    let header = SegmentHeader { number, run: run(1) };
    Segment { header, records: (first..=last).map(record).collect(), end: 999, sealed, damage: None }
}

#[test]
fn an_existing_directory_is_continued_within_the_limits() {
    let segments = || vec![found(3, 1, 4, true), found(4, 9, 12, true), found(5, 13, 14, false)];
    let bounds = Bounds { ledgers_max: Some(3), ..SETTINGS.bounds };
    for (bounds, oldest, left_out) in [(SETTINGS.bounds, 9, 4), (bounds, 12, 4)] {
        let (writer, opened) = ArchiveWriter::of_segments(segments(), run(1), WriterSettings { bounds, ..SETTINGS }, 0);
        let mut kit = Kit { ledgers: LedgerBuffer::of(writer.stored()), writer, now: 0, utc_ns: 0 };
        assert_eq!((kit.ledgers.bounds(), opened.left_out), ((oldest, 14), left_out));
        assert_eq!(kit.all(), ["delete 3", "sync 5", "seal 5"], "what a crash left is sealed first");
        kit.ledger(15);
        assert!(kit.all().contains(&"write 6 at 512".to_string()), "a new segment");
    }
    let bounds = Bounds { ledgers_max: Some(2), ..SETTINGS.bounds };
    let (writer, _) = ArchiveWriter::of_segments(segments(), run(1), WriterSettings { bounds, ..SETTINGS }, 0);
    let mut kit = Kit { ledgers: LedgerBuffer::of(writer.stored()), writer, now: 0, utc_ns: 0 };
    assert_eq!(kit.all()[..2], ["delete 3", "delete 4"]);
}

#[test]
fn unsealed_segments_are_synced_before_later_ledgers_count_as_durable() {
    let segments = || vec![found(3, 1, 2, false), found(4, 3, 4, true), found(5, 5, 6, false), found(6, 7, 8, false)];
    let open = || {
        let (writer, _) = ArchiveWriter::of_segments(segments(), run(1), SETTINGS, 0);
        Kit { ledgers: LedgerBuffer::of(writer.stored()), writer, now: 0, utc_ns: 0 }
    };
    let mut kit = open();
    kit.ledger(9);
    let sealed = ["sync 3", "seal 3", "sync 5", "seal 5", "sync 6", "seal 6"];
    for (op, durable) in sealed.into_iter().zip([2, 2, 6, 6, 8, 8]) {
        assert_eq!(kit.step(Ok(())).as_deref(), Some(op));
        assert_eq!(kit.writer.durable(), Some(durable), "{op}");
    }
    assert_eq!(kit.all(), ["create 7", "write 7 at 512", "sync 7"]);
    assert_eq!((kit.writer.durable(), kit.ledgers.bounds()), (Some(9), (1, 9)));

    let mut kit = open();
    kit.writer.reset(run(2));
    assert_eq!(kit.all(), ["delete 4", "delete 3", "delete 5", "delete 6"], "none is forgotten");
    let mut kit = open();
    kit.writer.drain();
    assert_eq!(kit.all(), sealed);
    assert!(kit.writer.is_drained());
}

#[test]
fn a_reset_drops_all_and_begins_another_run() {
    let mut kit = Kit::new(SETTINGS);
    (5..=7).for_each(|sequence| kit.ledger(sequence));
    kit.all();
    kit.ledger(8);
    let op = kit.writer.poll(&kit.ledgers, 0);
    assert!(matches!(op, Some(DiskOperation::Write { segment: 2, .. })));
    kit.writer.reset(run(2));
    kit.ledger(100);
    kit.writer.on_done(Ok(()), true, &mut kit.ledgers, 0, 0);
    assert_eq!(kit.all(), ["delete 1", "delete 2", "create 3", "write 3 at 512", "sync 3"]);
    assert_eq!((kit.ledgers.bounds(), kit.writer.held().0, kit.writer.durable()), ((100, 100), 1, Some(100)));
}
