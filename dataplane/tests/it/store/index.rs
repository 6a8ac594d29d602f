//! The index of a store's segments (`segments.index`): it saves reading the footers, but the segments decide.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::support::store::prune;
use sluice::internal::store::retention::Retention;
use sluice::internal::store::{QueryResult, Reader, RecordMeta, Select, SyncSettings, SyncStore, known_runs};
use sluice::internal::units::{Side, StreamId};

use crate::store::operation::{filled, sealed};
use crate::support::command::sluice;
use crate::support::store::verify;

const INDEX: &str = "segments.index";

/// All that a reader says of a store.
fn told(path: &Path) -> String {
    let reader = Reader::open(path).unwrap();
    let segments: Vec<_> =
        reader.segments().iter().map(|segment| (&segment.path, segment.info, &segment.summary)).collect();
    format!("{segments:?} {:?} {:?} {:?}", reader.streams(), reader.missing(), reader.damage())
}

fn messages(path: &Path) -> (u64, usize) {
    let mut reader = Reader::open(path).unwrap();
    let (mut records, mut damage) = (0, 0);
    let mut query = reader.query(Select::All);
    while let Some(step) = query.step().unwrap() {
        match step {
            QueryResult::Record(_) => records += 1,
            QueryResult::Damage(_) => damage += 1,
        }
    }
    (records, damage)
}

/// Overwrites a part of a file and gives it its old time back, as a failing disk does.
fn rot(path: &Path, at: usize, bytes: usize) {
    let modified = fs::metadata(path).unwrap().modified().unwrap();
    let mut content = fs::read(path).unwrap();
    content[at..at + bytes].iter_mut().for_each(|byte| *byte ^= 0x55);
    fs::write(path, content).unwrap();
    fs::File::options().write(true).open(path).unwrap().set_modified(modified).unwrap();
}

#[test]
fn a_store_gives_the_same_answers_with_and_without_its_index() {
    let folder = tempfile::tempdir().unwrap();
    let last = filled(folder.path(), 8);
    let (with, known) = (told(folder.path()), known_runs(folder.path()).unwrap());
    assert_eq!(messages(folder.path()), (last, 0));
    let index = fs::read(folder.path().join(INDEX)).unwrap();
    fs::remove_file(folder.path().join(INDEX)).unwrap();
    assert_eq!((told(folder.path()), known_runs(folder.path()).unwrap()), (with.clone(), known));
    // With the index, a segment is not read before a query needs it: so the missing footer has no effect.
    let segment = &sealed(folder.path())[2];
    let length = fs::metadata(segment).unwrap().len() as usize;
    rot(segment, length - 64, 64);
    fs::write(folder.path().join(INDEX), index).unwrap();
    assert_eq!(told(folder.path()), with);
    // The query reports it, and reads the blocks. `verify` reads every footer from the beginning.
    assert_eq!(messages(folder.path()), (last, 1));
    let verified = verify(folder.path()).unwrap();
    assert!(verified.damage.iter().any(|damage| damage.what.contains("footer")), "{:?}", verified.damage);
}

#[test]
fn an_entry_counts_only_for_the_file_that_it_was_made_of() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 8);
    let old = fs::read(folder.path().join(INDEX)).unwrap();
    // Another store's segment under a known name, a segment that came by hand, and one that went.
    let other = tempfile::tempdir().unwrap();
    filled(other.path(), 3);
    let (segments, others) = (sealed(folder.path()), sealed(other.path()));
    fs::copy(&others[1], &segments[1]).unwrap();
    fs::copy(&others[0], folder.path().join("0000000099-01020304.tri")).unwrap();
    fs::remove_file(&segments[7]).unwrap();
    let with = told(folder.path());
    fs::remove_file(folder.path().join(INDEX)).unwrap();
    assert_eq!(told(folder.path()), with);
    // The next writer makes the file again. A segment alone has none, and needs none.
    SyncStore::create(folder.path(), SyncSettings::default()).unwrap().close().unwrap();
    let new = fs::read(folder.path().join(INDEX)).unwrap();
    assert_ne!(new, old);
    let alone = tempfile::tempdir().unwrap();
    let alone = alone.path().join("one.tri");
    fs::copy(&segments[3], &alone).unwrap();
    assert_eq!(messages(&alone), (Reader::open(&alone).unwrap().segments()[0].summary.records, 0));
}

#[test]
fn a_damaged_index_is_as_good_as_none() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 4);
    let (with, path) = (told(folder.path()), folder.path().join(INDEX));
    let index = fs::read(&path).unwrap();
    for at in (0..index.len()).step_by(37).chain(0..40) {
        // As a kill in the middle of a write leaves it, and as a disk does.
        fs::write(&path, &index[..at]).unwrap();
        assert_eq!(told(folder.path()), with, "cut at {at}");
        let mut changed = index.clone();
        changed[at] ^= 0x10;
        fs::write(&path, changed).unwrap();
        assert_eq!(told(folder.path()), with, "changed at {at}");
    }
    fs::write(&path, b"TRIINDEX\x02\0\0\0\0\0\0\0of a later version").unwrap();
    assert_eq!(told(folder.path()), with);
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    assert_eq!(told(folder.path()), with, "a directory in its place");
    // The writer cannot make it then, and writes the store all the same.
    SyncStore::create(folder.path(), SyncSettings::default()).unwrap().close().unwrap();
    fs::remove_dir(&path).unwrap();
    fs::write(folder.path().join("segments.index.partial"), b"a killed writer's").unwrap();
    SyncStore::create(folder.path(), SyncSettings::default()).unwrap().close().unwrap();
    assert_eq!(fs::read(&path).unwrap().len(), index.len());
    assert!(!folder.path().join("segments.index.partial").exists());
}

#[test]
fn commands_that_read_change_nothing_in_the_directory() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 3);
    fs::remove_file(folder.path().join(INDEX)).unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o555)).unwrap();
    let names =
        || -> Vec<PathBuf> { fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path()).collect() };
    let (before, modified) = (names(), fs::metadata(folder.path()).unwrap().modified().unwrap());
    let path = folder.path().to_str().unwrap();
    for args in [&["info", path][..], &["query", path, "--limit", "1"], &["verify", path]] {
        let output = sluice(&[&["store"], args].concat());
        assert_eq!(output.status.code(), Some(0), "{args:?}: {output:?}");
    }
    assert_eq!((names(), fs::metadata(folder.path()).unwrap().modified().unwrap()), (before, modified));
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn retention_neither_counts_nor_deletes_the_index() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 6);
    let all = sealed(folder.path());
    assert!(all.iter().all(|path| path.extension().is_some_and(|extension| extension == "tri")), "{all:?}");
    let keep = Retention { bytes_max: Some(150 << 10), ..Retention::default() };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos() as i64;
    let removed = prune(folder.path(), &keep, now).unwrap();
    assert!(!removed.is_empty() && removed.iter().all(|removed| removed.path.extension().unwrap() == "tri"));
    let reader = Reader::open(folder.path()).unwrap();
    assert_eq!(reader.segments().len(), all.len() - removed.len());
    assert_eq!((reader.damage(), reader.missing()), (&[][..], &[][..]));
    let index = fs::read(folder.path().join(INDEX)).unwrap();
    prune(folder.path(), &Retention { bytes_max: Some(0), ..Retention::default() }, now).unwrap();
    assert!(!folder.path().join("segments.index").exists(), "with the last segment goes its index");
    fs::write(folder.path().join(INDEX), index).unwrap();
    assert!(Reader::open(folder.path()).is_err(), "an index alone is no store");
}

#[test]
#[ignore = "slow"]
fn a_long_run_does_not_let_the_index_grow() {
    let folder = tempfile::tempdir().unwrap();
    // Each entry is as large as its streams are many.
    let retention = Retention { bytes_max: Some(2 << 20), ..Retention::default() };
    let settings =
        SyncSettings { block_bytes: 128 << 10, segment_bytes: 256 << 10, retention, ..SyncSettings::default() };
    let mut store = SyncStore::create(folder.path(), settings).unwrap();
    let streams = 500;
    for stream in 0..streams {
        store.stream_begin_key(sluice::internal::units::StreamId(stream), &format!("{stream:0>200}/r0"));
    }
    let mut sequence = 0;
    while store.counters().sealed_segments < 60 {
        sequence += 1;
        for stream in 0..streams {
            let stream = sluice::internal::units::StreamId(stream);
            let meta = sluice::internal::store::RecordMeta::message(
                stream,
                sluice::internal::units::Side::A,
                sequence,
                sequence as i64,
            );
            store.append(&meta, &[5; 20]).unwrap();
        }
    }
    let length = fs::metadata(folder.path().join(INDEX)).unwrap().len();
    store.close().unwrap();
    // 60 entries have 8 MB; about 8 segments stay.
    assert!(length < 5 << 20, "{length} bytes");
    let with = told(folder.path());
    fs::remove_file(folder.path().join(INDEX)).unwrap();
    assert_eq!(told(folder.path()), with);
}

#[test]
fn a_query_finds_the_records_of_two_feeds_with_the_same_key() {
    let folder = tempfile::tempdir().unwrap();
    let settings = SyncSettings { segment_bytes: 16 << 20, ..SyncSettings::default() };
    let mut store = SyncStore::create(folder.path(), settings).unwrap();
    for feed in [0, 1] {
        store.stream_begin_key(StreamId(feed), "moldudp64/DAY/r0");
        store.append(&RecordMeta::message(StreamId(feed), Side::A, 7, 1), &[feed as u8]).unwrap();
        store.flush().unwrap();
    }
    store.close().unwrap();
    let mut reader = Reader::open(folder.path()).unwrap();
    let (mut query, mut bodies) = (reader.query(Select::Sequence { stream: 0, first: 7, last: 7 }), Vec::new());
    while let Some(QueryResult::Record(record)) = query.step().unwrap() {
        bodies.extend_from_slice(record.body);
    }
    assert_eq!(bodies, [0, 1]);
}
