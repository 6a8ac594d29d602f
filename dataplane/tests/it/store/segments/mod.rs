//! The store on a real file system.

mod damage;
mod loss_records;
mod model;
mod queries;
mod recovery;
mod retention;

use std::fs;
use std::path::Path;

use crate::support::store::verify;
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::store::retention::list;
use sluice::internal::store::scan::ScanMode;
use sluice::internal::store::{
    FLAG_LATE_FILL, NO_TIME, QueryResult, Reader, RecordKind, RecordMeta, Select, StoreError, SyncSettings, SyncStore,
};
use sluice::internal::units::{Side, StreamId};
use sluice::internal::wire::framing::segment::{Protocol, SessionId, SessionKey};

const SESSION: SessionKey = SessionKey {
    protocol: Protocol::IexTp,
    protocol_id: 0x8004,
    channel: 1,
    session: SessionId([0, 0, 0x81, 0x43, 0, 0, 0, 0, 0, 0]),
};

/// A record as it is kept in the tests' memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Kept {
    pub stream: String,
    pub kind: RecordKind,
    pub side: Side,
    pub flags: u16,
    pub sequence: u64,
    pub capture_ns: i64,
    pub send_ns: i64,
    pub body: Vec<u8>,
}

fn small() -> SyncSettings {
    SyncSettings { block_bytes: 8192, blocks_in_flight: 4, segment_bytes: 1 << 20, ..SyncSettings::default() }
}

/// `count` messages over two streams and two sides, with late fills and gaps in between.
fn records(seed: u64, count: u64) -> Vec<(StreamId, Kept)> {
    let mut random = Pcg64Mcg::seed_from_u64(seed);
    let mut next = [1u64, 1000];
    let mut unfilled = [None; 2];
    let mut out = Vec::new();
    for at in 0..count {
        let stream = random.random_range(0..2usize);
        let mut kept = Kept {
            stream: format!("{SESSION}/r{stream}"),
            kind: RecordKind::Message,
            side: Side(random.random_range(0..2)),
            flags: 0,
            sequence: next[stream],
            capture_ns: 1_000_000 * at as i64 + random.random_range(0..500),
            send_ns: if stream == 0 { 7 * at as i64 } else { NO_TIME },
            body: vec![random.random(); random.random_range(0..200)],
        };
        match random.random_range(0..50) {
            0 => {
                kept.kind = RecordKind::Gap;
                kept.body = (kept.sequence + 4).to_le_bytes().to_vec();
                next[stream] += 5;
                unfilled[stream] = Some(kept.sequence + 2);
            }
            1 if let Some(sequence) = unfilled[stream].take() => {
                kept.flags = FLAG_LATE_FILL;
                kept.sequence = sequence;
            }
            _ => next[stream] += 1,
        }
        out.push((StreamId(stream as u32), kept));
    }
    out
}

fn write_all(store: &mut SyncStore, records: &[(StreamId, Kept)]) {
    for run in 0..2 {
        store.stream_begin(StreamId(run), &SESSION, run);
    }
    for (stream, kept) in records {
        let meta = RecordMeta {
            kind: kept.kind,
            side: kept.side,
            flags: kept.flags,
            stream: *stream,
            sequence: kept.sequence,
            capture_ns: kept.capture_ns,
            send_ns: kept.send_ns,
        };
        store.append(&meta, &kept.body).unwrap();
    }
}

pub(crate) fn read_all(reader: &mut Reader, select: Select) -> (Vec<Kept>, usize) {
    let keys: Vec<String> = reader.streams().iter().map(|stream| stream.key.clone()).collect();
    let (mut out, mut damage, mut arrival) = (Vec::new(), 0, None);
    let mut query = reader.query(select);
    while let Some(step) = query.step().unwrap() {
        match step {
            QueryResult::Record(found) => {
                assert!(arrival.is_none_or(|before| before < found.arrival), "arrival order");
                arrival = Some(found.arrival);
                out.push(Kept {
                    stream: keys[found.stream].clone(),
                    kind: found.header.kind,
                    side: found.header.side,
                    flags: found.header.flags,
                    sequence: found.header.sequence,
                    capture_ns: found.header.capture_ns,
                    send_ns: found.header.send_ns,
                    body: found.body.to_vec(),
                });
            }
            QueryResult::Damage(_) => damage += 1,
        }
    }
    (out, damage)
}

fn kept(records: &[(StreamId, Kept)]) -> Vec<Kept> {
    records.iter().map(|(_, kept)| kept.clone()).collect()
}

/// A small unsealed segment: (its bytes, its records, offset after each block, records up to there).
fn unsealed(seed: u64, count: u64, per_block: usize) -> (Vec<u8>, Vec<Kept>, Vec<(usize, usize)>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("whole.tri");
    let records = records(seed, count);
    let mut store = SyncStore::create(&path, small()).unwrap();
    for part in records.chunks(per_block) {
        write_all(&mut store, part);
        store.flush().unwrap();
    }
    store.close().unwrap();
    let bytes = fs::read(&path).unwrap();
    let reader = Reader::open(&path).unwrap();
    let blocks = &reader.segments()[0].index.blocks;
    let mut so_far = 0;
    let ends = blocks.iter().map(|block| {
        so_far += block.record_count as usize;
        ((block.offset + block.padded_bytes()) as usize, so_far)
    });
    let ends: Vec<_> = ends.collect();
    let cut = ends.last().unwrap().0;
    (bytes[..cut].to_vec(), kept(&records), ends)
}
