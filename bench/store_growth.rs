//! What a store's size costs: opening it for writing and for reading, a new segment, a query that finds one record, and deleting a
//! segment, with 1,000 and 10,000 segments there.
//! `cargo xtask bench store-growth`.

// A measurement may read the clock; the product reads it in `sys::clock` alone.
#![allow(clippy::disallowed_methods)]

mod common;

use std::fs::{self, File};
use std::path::Path;
use std::time::Instant;

use sluice::store::retention::{Retention, enforce};
use sluice::store::{Reader, RecordMeta, Select, SyncSettings, SyncStore, Wanted};
use sluice::units::{Side, StreamId};

const KEY: &str = "raw/feed/A";
/// Segments written while the clock runs.
const NEW_SEGMENTS: u64 = 100;

fn settings() -> SyncSettings {
    // A bound that holds: retention looks, and has nothing to delete.
    let retention = Retention { bytes_max: Some(1 << 50), ..Retention::default() };
    SyncSettings { block_bytes: 16 << 10, segment_bytes: 64 << 10, retention, ..SyncSettings::default() }
}

fn open(path: &Path) -> SyncStore {
    let mut store = SyncStore::create(path, settings()).expect("a store");
    store.stream_begin_key(StreamId(0), KEY);
    store
}

/// Writes segments until so many are sealed. Returns the highest sequence.
fn write(store: &mut SyncStore, segments: u64, mut sequence: u64) -> u64 {
    while store.counters().sealed_segments < segments {
        sequence += 1;
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64 * 1_000_000);
        store.append(&meta, &[7; 1000]).expect("room");
    }
    sequence
}

/// Makes a store of so many segments: in memory, where a sync costs nothing, and then on the disk. Returns the highest sequence.
fn make(path: &Path, segments: u64) -> u64 {
    let memory = common::memory_folder();
    let mut store = open(memory.path());
    let last = write(&mut store, segments, 0);
    store.close().expect("sealed");
    for entry in fs::read_dir(memory.path()).expect("readable") {
        let made = entry.expect("an entry").path();
        let copy = path.join(made.file_name().expect("a name"));
        fs::copy(&made, &copy).expect("a copy");
        let modified = fs::metadata(&made).and_then(|metadata| metadata.modified()).expect("a time");
        File::options().write(true).open(&copy).and_then(|file| file.set_modified(modified)).expect("dated");
    }
    last
}

fn measure(segments: u64) {
    let folder = common::disk_folder();
    let path = folder.path();
    let last = make(path, segments);
    let figure =
        |what: &str, unit, value: f64| common::figure(&format!("store-growth/{segments}/{what}"), unit, &[value]);
    let open_reader = |what: &str| {
        let started = Instant::now();
        let reader = Reader::open(path).expect("a store");
        figure(what, "ms", started.elapsed().as_secs_f64() * 1e3);
        reader
    };

    drop(open_reader("open"));
    let started = Instant::now();
    let mut store = open(path);
    figure("start", "ms", started.elapsed().as_secs_f64() * 1e3);
    let started = Instant::now();
    let last = write(&mut store, NEW_SEGMENTS, last);
    figure("write_segment", "us", started.elapsed().as_secs_f64() * 1e6 / NEW_SEGMENTS as f64);
    let mut reader = open_reader("open_live");
    let last = write(&mut store, NEW_SEGMENTS + 1, last);
    let started = Instant::now();
    reader.refresh().expect("readable");
    figure("refresh", "ms", started.elapsed().as_secs_f64() * 1e3);
    store.close().expect("sealed");

    let started = Instant::now();
    let at = last as i64 * 1_000_000;
    let wanted = Wanted { time: Some((at, at)), ..Wanted::default() };
    let mut reader = Reader::open_for(path, wanted).expect("a store");
    let mut query = reader.query(Select::Time { from: at, to: at, stream: None });
    assert!(query.step().expect("readable").is_some(), "it is there");
    figure("query_one", "ms", started.elapsed().as_secs_f64() * 1e3);

    // What a store costs that was copied without its index.
    let _ = fs::remove_file(path.join("segments.index"));
    drop(open_reader("open_without_index"));

    let started = Instant::now();
    let keep = Retention { bytes_max: Some(1 << 20), ..Retention::default() };
    let removed = enforce(path, &keep, 0).expect("deleted").len();
    figure("delete_segment", "us", started.elapsed().as_secs_f64() * 1e6 / removed as f64);
}

fn main() {
    for segments in if common::is_test() { [20, 100] } else { [1_000, 10_000] } {
        measure(segments);
    }
}
