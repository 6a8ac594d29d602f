//! Answers in the order of the numbers.

use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use sluice::internal::store::{Answer, FLAG_LATE_FILL, QueryResult, RecordKind, Selection};

use super::*;

const KEYS: [&str; 4] = ["moldudp64/A/r0", "moldudp64/A/r1", "moldudp64/B/r0", "moldudp64/C/r0"];

/// `stream` is an index of [`KEYS`].
fn message(stream: u32, sequence: u64, capture_ns: i64) -> RecordMeta {
    RecordMeta::message(StreamId(stream), Side::A, sequence, capture_ns)
}

fn late(message: RecordMeta) -> RecordMeta {
    RecordMeta { flags: FLAG_LATE_FILL, ..message }
}

/// Adds a segment. A gap has one message.
fn append(path: &Path, records: &[RecordMeta]) {
    let settings = SyncSettings { block_bytes: 8192, segment_bytes: 1 << 20, ..SyncSettings::default() };
    let mut store = SyncStore::create(path, settings).unwrap();
    (0..).zip(KEYS).for_each(|(stream, key)| store.stream_begin_key(StreamId(stream), key));
    for record in records {
        let words = if record.kind == RecordKind::Gap { 1 } else { 40 };
        let mut body = record.sequence.to_le_bytes().repeat(words);
        // The times of fills are random, so only their bytes can tell the runs apart.
        body[0] ^= if words > 1 { record.stream.0 as u8 } else { 0 };
        store.append(record, &body).unwrap();
    }
    store.close().unwrap();
}

fn ordered(path: &Path, selection: &Selection) -> Answer {
    let mut answer = Answer::open(path, selection).unwrap();
    answer.order_by_numbers().unwrap();
    answer
}

/// The records, and the number of damaged places.
fn read(answer: &mut Answer) -> (Vec<RecordMeta>, usize) {
    let keys = answer.streams().iter().map(|stream| KEYS.iter().position(|key| *key == stream.key).unwrap());
    let streams: Vec<usize> = keys.collect();
    let mut records = Vec::new();
    let mut damage = 0;
    while let Some(result) = answer.step().unwrap() {
        let QueryResult::Record(found) = result else {
            damage += usize::from(matches!(result, QueryResult::Damage(damage) if !damage.is_of_verdict()));
            continue;
        };
        let header = found.header;
        assert!(found.body.ends_with(&header.sequence.to_le_bytes()));
        let record = message(streams[found.stream] as u32, header.sequence, header.capture_ns);
        records.push(RecordMeta { kind: header.kind, flags: header.flags, ..record });
    }
    (records, damage)
}

#[test]
fn each_selected_record_comes_once_and_each_session_in_order() {
    for seed in 0..4 {
        let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(seed);
        let folder = tempfile::tempdir().unwrap();
        let mut live = Vec::new();
        let mut fills = Vec::new();
        for time in 0..200 {
            for (stream, sequence) in [(time as u32 / 100, time % 100), (2, time), (3, time)] {
                let sent = message(stream, sequence, time as i64);
                let fill = late(message(stream, sequence, random.random_range(0..300)));
                match random.random_range(0..6) {
                    0 => fills.push(fill),
                    lost @ (1 | 2) => {
                        live.push(RecordMeta { kind: RecordKind::Gap, ..sent });
                        fills.extend((lost == 1).then_some(fill));
                    }
                    _ => live.push(sent),
                }
            }
        }
        fills.shuffle(&mut random);
        let (repair, resent) = fills.split_at(fills.len() / 2);
        resent.iter().for_each(|fill| live.insert(random.random_range(0..live.len()), *fill));
        append(&folder.path().join("part-0"), &live);
        append(&folder.path().join(format!("part-{}", seed % 2)), repair);
        for selection in [Selection::default(), Selection::between(50, 150), Selection::of_stream(KEYS[1])] {
            let (mut expected, _) = read(&mut Answer::open(folder.path(), &selection).unwrap());
            expected.sort_by_key(|record| (record.stream.0, record.sequence, record.kind == RecordKind::Gap));
            let (mut records, damage) = read(&mut ordered(folder.path(), &selection));
            records.sort_by_key(|record| record.stream.0.max(1));
            let place = |record: &RecordMeta| (record.stream.0, record.sequence);
            assert!(records.iter().filter(|record| record.kind.is_data()).is_sorted_by_key(place), "seed {seed}");
            // The sort is stable, so a fill must have come before its gap.
            records.sort_by_key(place);
            assert!((records, damage) == (expected, 0), "seed {seed}, {selection:?}");
        }
    }
}

#[test]
fn a_repaired_morning_noon_and_evening_stand_among_the_other_channels_by_time() {
    let folder = tempfile::tempdir().unwrap();
    let is_lost = |record: &RecordMeta| record.stream.0 < 3 && (record.sequence / 20).is_multiple_of(2);
    let sent = (0..300).map(|time| message(1 + time % 3, (time / 3).into(), time.into()));
    let sent: Vec<_> = sent.map(|record| if is_lost(&record) { late(record) } else { record }).collect();
    let (fills, live): (Vec<_>, Vec<_>) = sent.iter().copied().partition(is_lost);
    append(folder.path(), &live);
    append(folder.path(), &fills);
    assert!(read(&mut ordered(folder.path(), &Selection::default())) == (sent, 0));
}

#[test]
fn runs_that_were_imported_out_of_order_follow_each_other() {
    // The runs of three hours, and the order of their imports.
    for (runs, imports) in [([0, 0, 1], [0, 2, 1]), ([1, 0, 0], [1, 0, 2])] {
        let folder = tempfile::tempdir().unwrap();
        let sent: Vec<_> = (0..90).map(|at| message(runs[at / 30], at as u64, at as i64 / 4)).collect();
        imports.iter().for_each(|hour| append(folder.path(), &sent[30 * hour..][..30]));
        assert!(read(&mut ordered(folder.path(), &Selection::default())) == (sent, 0), "{imports:?}");
    }
}

#[test]
fn fills_that_are_deleted_meanwhile_are_reported_once() {
    let folder = tempfile::tempdir().unwrap();
    let live = vec![message(0, 1, 1), message(0, 3, 3)];
    append(folder.path(), &live);
    append(folder.path(), &[late(message(0, 2, 2))]);
    let mut answer = ordered(folder.path(), &Selection::default());
    fs::remove_file(&sealed(folder.path())[1]).unwrap();
    assert_eq!(read(&mut answer), (live, 1));
}
