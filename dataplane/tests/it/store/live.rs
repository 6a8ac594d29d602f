//! Readers of a store that is being written: after a refresh they have the same records as a new reader.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use sluice::internal::store::{Reader, RecordKind, RecordMeta, Select, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use crate::store::segments::read_all;

fn settings() -> SyncSettings {
    SyncSettings { block_bytes: 8192, blocks_in_flight: 8, segment_bytes: 256 << 10, ..SyncSettings::default() }
}

fn append(store: &mut SyncStore, stream: u32, sequence: u64) {
    let meta = RecordMeta::message(StreamId(stream), Side::A, sequence, sequence as i64 * 1_000);
    store.append(&meta, &[stream as u8; 900]).unwrap();
}

/// Compares a refreshed reader with a new one: totals, and every record.
fn same(reader: &mut Reader, path: &Path, when: &str) {
    reader.refresh().unwrap();
    let mut new = Reader::open(path).unwrap();
    assert_eq!(reader.streams(), new.streams(), "{when}");
    // The next segment can be made at any moment.
    let used = |reader: &Reader| reader.segments().iter().filter(|segment| segment.summary.blocks > 0).count();
    assert_eq!((reader.times(), used(reader)), (new.times(), used(&new)), "{when}");
    assert_eq!((reader.missing(), reader.damage()), (new.missing(), new.damage()), "{when}");
    assert_eq!(read_all(reader, Select::All), read_all(&mut new, Select::All), "{when}");
}

#[test]
fn a_refresh_takes_in_all_that_is_new() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = SyncStore::create(folder.path(), settings()).unwrap();
    store.stream_begin_key(StreamId(0), "raw/feed/A");
    let mut reader = Reader::open(folder.path()).unwrap();
    let mut second = Reader::open(folder.path()).unwrap();
    assert!(reader.is_live() && reader.streams().is_empty());
    let mut sequence = 0;
    for step in 0..120_u64 {
        // Streams begin later, a gap is recorded, and segments are sealed on the way.
        if step == 20 {
            store.stream_begin_key(StreamId(1), "raw/feed/B");
        }
        for _ in 0..step % 17 {
            sequence += 1;
            append(&mut store, 0, sequence);
            if step >= 20 {
                append(&mut store, 1, sequence);
            }
        }
        if step == 50 {
            let meta =
                RecordMeta { kind: RecordKind::Gap, ..RecordMeta::message(StreamId(0), Side::A, sequence + 1, 7) };
            store.append(&meta, &(sequence + 5).to_le_bytes()).unwrap();
            sequence += 5;
        }
        store.flush().unwrap();
        same(&mut reader, folder.path(), &format!("step {step}"));
        if step % 10 == 0 {
            same(&mut second, folder.path(), &format!("second reader, step {step}"));
        }
    }
    assert!(store.counters().sealed_segments > 3, "{:?}", store.counters());
    store.close().unwrap();
    same(&mut reader, folder.path(), "closed");
    same(&mut second, folder.path(), "closed");
    // What is deleted leaves, and the index of the store does not bring it back.
    fs::remove_file(&crate::store::operation::sealed(folder.path())[0]).unwrap();
    same(&mut reader, folder.path(), "the oldest is deleted");
}

#[test]
#[ignore = "slow"]
fn records_behind_a_large_hole_of_a_live_segment_are_found() {
    let folder = tempfile::tempdir().unwrap();
    let settings = SyncSettings { segment_bytes: 64 << 20, ..settings() };
    let mut store = SyncStore::create(folder.path(), settings).unwrap();
    store.stream_begin_key(StreamId(0), "raw/feed/A");
    // 24 MB, of which the second to the eighth are zeros: a disk refused them. Zeros that lie in the page cache, as here, count as data.
    (1..=24_000).for_each(|sequence| append(&mut store, 0, sequence));
    store.flush().unwrap();
    let partial = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path());
    let partial = partial.filter(|path| path.extension().is_some_and(|extension| extension == "partial"));
    let partial = partial.max_by_key(|path| fs::read(path).unwrap().iter().filter(|&&byte| byte != 0).count()).unwrap();
    let file = fs::File::options().write(true).open(partial).unwrap();
    file.write_all_at(&vec![0; 7 << 20], 1 << 20).unwrap();
    let mut reader = Reader::open(folder.path()).unwrap();
    let (records, damage) = read_all(&mut reader, Select::All);
    let sequences: Vec<u64> = records.iter().map(|record| record.sequence).collect();
    assert!(reader.is_live() && damage == 0);
    assert_eq!((sequences[0], *sequences.last().unwrap()), (1, 24_000));
    assert!((15_000..18_000).contains(&sequences.len()), "{}", sequences.len());
    assert!(sequences.is_sorted());
}

#[test]
fn a_full_segment_opens_by_its_footer_before_it_has_its_final_name() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    crate::store::operation::filled(other.path(), 3);
    let whole = &crate::store::operation::sealed(other.path())[0];
    let expected = Reader::open(whole).unwrap().segments()[0].summary.clone();
    let store = SyncStore::create(folder.path(), settings()).unwrap();
    // The file as the writer leaves it during the sync. Without the footer, a reader would not find the first block.
    let partial = folder.path().join("0000000009-00000000.tri.partial");
    fs::copy(whole, &partial).unwrap();
    fs::File::options().write(true).open(&partial).unwrap().write_all_at(&[0; 4096], 4096).unwrap();
    let reader = Reader::open(folder.path()).unwrap();
    assert!(reader.is_live() && reader.damage().is_empty());
    let segment = reader.segments().iter().find(|segment| segment.path == partial).unwrap();
    assert_eq!((&segment.summary, segment.sealed), (&expected, false));
    store.close().unwrap();
}
