//! Tests of the buffer.

use sluice_base::wire::ledger::{Message, decode};

use super::*;
use crate::encode::message::{HEADROOM, RawChunk};

fn chunk(sequence: u32, index: u32) -> Encoded {
    RawChunk::new(vec![7; HEADROOM + 100], 100, sequence, index).into_message()
}

fn end_of(sequence: u32) -> End {
    End { sequence, chunks: 2, bytes: 200, emit_end_ns: 9, xxh64: 1 }
}

fn ledger(ledgers: &mut LedgerBuffer, sequence: u32) -> bool {
    let reset = ledgers.begin(&Begin { sequence, emit_start_ns: 8 });
    ledgers.chunk(chunk(sequence, 0));
    ledgers.chunk(chunk(sequence, 1));
    ledgers.end(&end_of(sequence));
    reset
}

fn stored(sequence: u32) -> StoredLedger {
    StoredLedger { sequence, frames: 4, wire_bytes: 1, segment: 1, offset: 0 }
}

#[test]
fn a_replay_is_the_live_ledger_without_timestamps() {
    let mut ledgers = LedgerBuffer::default();
    ledger(&mut ledgers, 5);
    let flow = ledgers.flow().expect("a flow");
    assert!(flow.is_ended());
    assert_eq!(decode(flow.messages()[0].message()), Ok(Message::Begin(Begin { sequence: 5, emit_start_ns: 8 })));
    let Some(LedgerLocation::Memory(replay)) = ledgers.kept(5) else { panic!("in memory") };
    assert_eq!(decode(replay[0].message()), Ok(Message::Begin(Begin { sequence: 5, emit_start_ns: 0 })));
    assert!(Arc::ptr_eq(&replay[1], &flow.messages()[1]), "chunks are shared");
    assert_eq!(decode(replay[3].message()), Ok(Message::End(End { emit_end_ns: 0, ..end_of(5) })));
    assert_eq!(ledgers.memory_bytes(), held_bytes(replay));
}

#[test]
fn completed_ledgers_move_to_the_archive_and_are_deleted() {
    let mut ledgers = LedgerBuffer::of([stored(3), stored(4)]);
    assert_eq!(ledgers.bounds(), (3, 4));
    assert!(!ledger(&mut ledgers, 5) && !ledger(&mut ledgers, 6));
    ledgers.stored(stored(5));
    assert!(
        matches!(ledgers.kept(5), Some(LedgerLocation::Stored(_)))
            && matches!(ledgers.kept(6), Some(LedgerLocation::Memory(_)))
    );
    ledgers.prune(5);
    assert_eq!((ledgers.bounds(), ledgers.counters().unwritten_dropped), ((5, 6), 0));
    ledgers.stored(stored(6));
    assert_eq!(ledgers.memory_bytes(), 0);
    ledgers.stored(stored(3));
    ledgers.prune(100);
    assert_eq!((ledgers.bounds(), ledgers.kept(6).is_none()), ((0, 0), true));
    assert!(!ledger(&mut ledgers, 7), "without ledgers nothing is reset");
    assert_eq!(ledgers.bounds(), (7, 7));
}

#[test]
fn a_source_that_does_not_continue_resets_retention() {
    for next in [2, 4, 6, 100] {
        let mut ledgers = LedgerBuffer::of([stored(3), stored(4)]);
        assert!(ledger(&mut ledgers, next), "{next}");
        assert_eq!((ledgers.bounds(), ledgers.counters().resets), ((next, next), 1));
    }
    let mut ledgers = LedgerBuffer::of([stored(SEQUENCE_MAX - 1)]);
    assert!(!ledger(&mut ledgers, SEQUENCE_MAX));
    assert!(ledger(&mut ledgers, 1), "after the last sequence there is none to continue with");
}

#[test]
fn the_memory_of_unwritten_ledgers_is_limited() {
    let mut ledgers = LedgerBuffer::of([stored(3)]);
    for sequence in 4..=9 {
        ledger(&mut ledgers, sequence);
    }
    let one = ledgers.memory_bytes() / 6;
    ledgers.bound_memory(3 * one);
    assert_eq!((ledgers.bounds(), ledgers.memory_bytes(), ledgers.counters().unwritten_dropped), ((7, 9), 3 * one, 3));
    ledgers.bound_memory(0);
    assert_eq!((ledgers.bounds(), ledgers.memory_bytes()), ((9, 9), one), "the last one stays");
}

#[test]
fn unwritten_ledgers_count_with_their_buffers() {
    let mut ledgers = LedgerBuffer::default();
    for sequence in 1..=3 {
        ledgers.begin(&Begin { sequence, emit_start_ns: 8 });
        for index in 0..2 {
            // A short frame in the buffer of a long chunk.
            ledgers.chunk(RawChunk::new(vec![7; 10_000], 100, sequence, index).into_message());
        }
        ledgers.end(&end_of(sequence));
    }
    assert!((60_000..63_000).contains(&ledgers.memory_bytes()), "{}", ledgers.memory_bytes());
    ledgers.bound_memory(25_000);
    assert_eq!(ledgers.bounds(), (3, 3));
    ledgers.stored(stored(3));
    assert_eq!(ledgers.memory_bytes(), 0);
}

#[test]
fn an_outcome_is_final() {
    let mut ledgers = LedgerBuffer::default();
    ledgers.finish(Outcome::Failed);
    ledgers.finish(Outcome::Ended);
    assert_eq!(ledgers.outcome(), Some(Outcome::Failed));
}

#[test]
fn misuse_is_an_assertion() {
    let misused = |misuse: fn(&mut LedgerBuffer)| {
        let mut ledgers = LedgerBuffer::default();
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| misuse(&mut ledgers))).is_err()
    };
    assert!(misused(|ledgers| ledgers.chunk(chunk(1, 0))));
    assert!(misused(|ledgers| drop(ledgers.end(&end_of(1)))));
    assert!(misused(|ledgers| {
        ledgers.begin(&Begin { sequence: 1, emit_start_ns: 0 });
        ledgers.begin(&Begin { sequence: 2, emit_start_ns: 0 });
    }));
    assert!(misused(|ledgers| {
        ledgers.begin(&Begin { sequence: u32::MAX, emit_start_ns: 0 });
    }));
    assert!(misused(|ledgers| {
        ledgers.begin(&Begin { sequence: 1, emit_start_ns: 0 });
        ledgers.end(&end_of(1));
    }));
    assert!(misused(|ledgers| {
        ledgers.finish(Outcome::Ended);
        ledgers.begin(&Begin { sequence: 1, emit_start_ns: 0 });
    }));
}

#[test]
fn health_begins_with_the_fields_of_remote_core_poc() {
    let mut ledgers = LedgerBuffer::of([stored(3), stored(4)]);
    ledgers.count_raw_fallback();
    ledgers.count_abandons(2);
    assert_eq!(
        ledgers.health(7, "x"),
        "{\"oldest\":3,\"latest\":4,\"subscribers\":7,\"live_abandons\":2,\"raw_fallbacks\":1,\"run\":\"x\"}\n"
    );
    assert!(LedgerBuffer::default().health(0, "").starts_with("{\"oldest\":0,\"latest\":0,"));
}
