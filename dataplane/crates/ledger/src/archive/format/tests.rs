use std::sync::Arc;

use sluice_base::wire::ledger::{Begin, End};

use super::*;
use crate::archive::index::IndexedSegment;
use crate::archive::inventory::latest_unbroken;
use crate::encode::message::{Encoded, HEADROOM, RawChunk};

fn run_of(epoch: u64) -> Run {
    Run { id: [epoch as u8; 16], network: [9; 8], epoch, start: 5, source: "synthetic".into() }
}

fn frames(sequence: u32, chunks: u32) -> Vec<Arc<Encoded>> {
    let mut frames = vec![Arc::new(Encoded::begin(&Begin { sequence, emit_start_ns: 0 }))];
    frames.extend((0..chunks).map(|index| {
        let bytes = 100 + index as usize * 1000;
        let buffer = vec![sequence as u8; HEADROOM + bytes];
        Arc::new(RawChunk::new(buffer, bytes, sequence, index).into_message())
    }));
    frames.push(Arc::new(Encoded::end(&End { sequence, chunks, bytes: 1, emit_end_ns: 0, xxh64: 2 })));
    frames
}

/// A segment's bytes and records: ledgers `first` to `last`.
fn segment(number: u64, epoch: u64, first: u32, last: u32, sealed: bool) -> (Vec<u8>, Vec<Record>) {
    let mut bytes = SegmentHeader { number, run: run_of(epoch) }.encode(false);
    let mut records = Vec::new();
    for sequence in first..=last {
        let frames = frames(sequence, sequence % 4);
        let facts = LedgerFacts { sequence, raw_bytes: 3, xxh64: 4, completed_ns: i64::from(sequence) * 100 };
        let checks: Vec<FrameCheck> = frames.iter().map(|frame| FrameCheck::of(frame.frame())).collect();
        let (record, head) = super::record(facts, &checks, number, bytes.len() as u64);
        bytes.extend(head);
        frames.iter().for_each(|frame| bytes.extend_from_slice(frame.frame()));
        assert_eq!(record.stored.offset + record.bytes(), bytes.len() as u64);
        records.push(record);
    }
    if sealed {
        bytes.extend(seal(&records, bytes.len() as u64));
    }
    (bytes, records)
}

#[test]
fn a_segment_is_read_as_it_was_written() {
    for sealed in [false, true] {
        let (bytes, records) = segment(7, 1, 10, 20, sealed);
        let found = open(&bytes[..]).expect("a segment");
        assert_eq!(found.header, SegmentHeader { number: 7, run: run_of(1) });
        assert_eq!((&found.records, found.sealed, found.damage), (&records, sealed, None));
        let (record, checks) = read_record(&bytes[..], 7, records[3].stored.offset).expect("reads").expect("whole");
        assert_eq!(record, records[3]);
        let expected = frames(13, 1);
        let at = (record.stored.offset + record.frames_at()) as usize;
        let wire: Vec<u8> = expected.iter().flat_map(|frame| frame.frame().to_vec()).collect();
        assert_eq!(&bytes[at..at + wire.len()], wire, "the frames are in one piece");
        assert!(frames_hold(&checks, &wire));
    }
}

#[test]
fn an_incomplete_last_record_is_reported() {
    let (bytes, records) = segment(7, 1, 10, 14, false);
    for cut in SEGMENT_HEADER_BYTES as usize..bytes.len() {
        let found = open(&bytes[..cut]).expect("a segment");
        let whole = records.iter().filter(|r| r.stored.offset + r.bytes() <= cut as u64).count();
        assert_eq!(found.records, records[..whole], "{cut}");
        assert_eq!(found.damage.is_some(), found.end != cut as u64, "{cut}");
        assert_eq!(found.damage.map_or(0, |damage| damage.bytes), cut as u64 - found.end);
    }
    for cut in 0..SEGMENT_HEADER_BYTES as usize {
        assert!(matches!(open(&bytes[..cut]), Err(SegmentError::Header)), "{cut}");
    }
}

#[test]
fn a_flipped_bit_is_never_served() {
    for sealed in [false, true] {
        let (bytes, records) = segment(7, 1, 10, 13, sealed);
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1 << (at % 8);
            let Ok(found) = open(&bad[..]) else {
                assert!(at < SEGMENT_HEADER_BYTES as usize, "{at}");
                continue;
            };
            assert!(records.starts_with(&found.records), "{at}");
            let is_hit = |r: &&Record| (r.stored.offset..r.stored.offset + r.bytes()).contains(&(at as u64));
            let Some(hit) = records.iter().find(is_hit) else { continue };
            // A sealed segment is opened by its table, so only the read finds the bit.
            let frames = &bad[(hit.stored.offset + hit.frames_at()) as usize..][..hit.stored.wire_bytes as usize];
            let read = read_record(&bad[..], 7, hit.stored.offset).expect("reads");
            assert!(!read.is_ok_and(|(_, checks)| frames_hold(&checks, frames)), "{at}");
            assert!(sealed || found.damage.is_some(), "{at}");
        }
    }
}

#[test]
fn a_record_in_another_place_is_damage() {
    let (mut bytes, records) = segment(7, 1, 10, 12, false);
    let (from, to) = (records[0].stored.offset as usize, records[1].stored.offset as usize);
    bytes.extend_from_within(from..to);
    let found = open(&bytes[..]).expect("a segment");
    assert_eq!((found.records.len(), found.damage.map(|d| d.what)), (3, Some("a record of another place")));
    bytes.truncate(found.end as usize);
    assert!(read_record(&bytes[..], 8, records[0].stored.offset).expect("reads").is_err());
}

#[test]
fn only_ledgers_without_a_gap_to_the_latest_are_served() {
    let open_all = |parts: &[(u64, u64, u32, u32)]| {
        let segments: Vec<Segment> = parts
            .iter()
            .map(|&(number, epoch, first, last)| {
                open(&segment(number, epoch, first, last, true).0[..]).expect("a segment")
            })
            .collect();
        let segments = Vec::from_iter(segments.into_iter().map(IndexedSegment::of));
        let kept = Vec::from_iter(latest_unbroken(&segments).iter());
        kept.first().zip(kept.last()).map(|(first, last)| (first.stored.sequence, last.stored.sequence))
    };
    assert_eq!(open_all(&[]), None);
    assert_eq!(open_all(&[(1, 1, 5, 9), (2, 1, 10, 12)]), Some((5, 12)));
    assert_eq!(open_all(&[(1, 1, 5, 9), (2, 1, 11, 12)]), Some((11, 12)), "a gap");
    assert_eq!(open_all(&[(1, 1, 5, 9), (2, 2, 10, 12)]), Some((10, 12)), "another run that would join");
    assert_eq!(open_all(&[(1, 1, 5, 9), (2, 2, 3, 4)]), Some((3, 4)));
}

#[test]
fn count_bytes_and_age_are_limited() {
    let (_, records) = segment(1, 1, 10, 19, false);
    let oldest = |ledgers_max, bytes_max, age_ns_max| {
        oldest_within(records.iter().copied(), &Bounds { ledgers_max: Some(ledgers_max), bytes_max, age_ns_max }, 2_000)
    };
    assert_eq!(oldest(100, None, None), Some(10));
    assert_eq!(oldest(3, None, None), Some(17));
    assert_eq!(oldest(1, None, None), Some(19));
    let last_two: u64 = records[8..].iter().map(Record::bytes).sum();
    assert_eq!(oldest(100, Some(last_two), None), Some(18));
    assert_eq!(oldest(100, Some(last_two - 1), None), Some(19));
    assert_eq!(oldest(100, Some(0), None), Some(19), "the latest stays");
    assert_eq!(oldest(100, None, Some(300)), Some(17));
    assert_eq!(
        oldest_within(std::iter::empty(), &Bounds { ledgers_max: Some(1), bytes_max: None, age_ns_max: None }, 0),
        None
    );
}

#[test]
fn one_read_has_as_many_frames_as_fit() {
    let checks: Vec<FrameCheck> = [5, 5, 100, 1].map(|bytes| FrameCheck { bytes, xxh3: 0 }).to_vec();
    assert_eq!(run(&checks, 10), (2, 10));
    assert_eq!(run(&checks, 9), (1, 5));
    assert_eq!(run(&checks[2..], 10), (1, 100), "at least one");
    assert_eq!(run(&[], 10), (0, 0));
}

#[test]
fn a_run_has_the_documented_text() {
    let mut run = run_of(1);
    run.id = *b"\x00\x11\x22\x33\x44\x55\x66\x77\x88\x99\xaa\xbb\xcc\xdd\xee\xff";
    assert_eq!(run.to_string(), "00112233-4455-6677-8899-aabbccddeeff; net=0909090909090909");
    assert_eq!(run_parts(&run.to_string()), Some((run.id, run.network)));
    run.network = [0; 8];
    assert_eq!(run.to_string(), "00112233-4455-6677-8899-aabbccddeeff");
    assert_eq!(run_parts(&run.to_string()), Some((run.id, run.network)));
    for other in ["", "x", "00112233445566778899aabbccddeeff", "00112233-4455-6677-8899-aabbccddeeff; net=09", "é"] {
        assert_eq!(run_parts(other), None, "{other}");
    }
}
