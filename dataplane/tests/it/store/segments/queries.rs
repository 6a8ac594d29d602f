//! Records are read as they were written, also while the store is being written.

use sluice::internal::store::Codec;

use super::*;

#[test]
fn written_records_are_read_in_order_with_every_field() {
    for (seed, settings) in [
        (1, small()),
        (2, SyncSettings { uring: false, ..small() }),
        (3, SyncSettings { codec: Codec::Zstd, ..small() }),
        (4, SyncSettings { direct: true, segment_bytes: 64 << 10, ..small() }),
        (5, SyncSettings { block_bytes: 1 << 20, ..small() }),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let records = records(seed, 3000);
        let mut store = SyncStore::create(directory.path(), settings).unwrap();
        write_all(&mut store, &records);
        let closed = store.close().unwrap();
        assert_eq!(closed.counters.stored_data + closed.counters.stored_marks, 3000, "seed {seed}");
        assert!(closed.losses.is_empty());
        let mut reader = Reader::open(directory.path()).unwrap();
        assert!(reader.damage().is_empty());
        assert!(reader.segments().iter().all(|segment| segment.sealed));
        assert_eq!(read_all(&mut reader, Select::All), (kept(&records), 0), "seed {seed}");
        let found = verify(directory.path()).unwrap();
        assert_eq!((found.records, found.damage.len(), found.arrival_holes), (3000, 0, 0), "seed {seed}");
    }
}

#[test]
fn a_query_finds_exactly_the_range() {
    let directory = tempfile::tempdir().unwrap();
    let records = records(9, 5000);
    let settings = SyncSettings { block_bytes: 64 << 10, segment_bytes: 256 << 10, ..small() };
    let mut store = SyncStore::create(directory.path(), settings).unwrap();
    write_all(&mut store, &records);
    store.close().unwrap();
    let mut reader = Reader::open(directory.path()).unwrap();
    assert!(reader.segments().len() > 1);
    let mut random = Pcg64Mcg::seed_from_u64(99);
    for _ in 0..200 {
        let run = random.random_range(0..2u32);
        let stream = reader.streams().iter().position(|stream| stream.key.ends_with(&format!("/r{run}"))).unwrap();
        let first = random.random_range(0..4000u64);
        let last = first + random.random_range(0..50);
        let expected: Vec<Kept> = kept(&records)
            .into_iter()
            .filter(|kept| {
                let end = if kept.kind == RecordKind::Gap { kept.sequence + 4 } else { kept.sequence };
                kept.stream.ends_with(&format!("/r{run}")) && kept.sequence <= last && end >= first
            })
            .collect();
        assert_eq!(read_all(&mut reader, Select::Sequence { stream, first, last }), (expected, 0));
        let from = random.random_range(0..5_000_000_000i64);
        let to = from + random.random_range(0..20_000_000);
        let expected: Vec<Kept> =
            kept(&records).into_iter().filter(|kept| (from..=to).contains(&kept.capture_ns)).collect();
        assert_eq!(read_all(&mut reader, Select::Time { from, to, stream: None }), (expected, 0));
    }
    let mut selection = sluice::store::Selection::default();
    (selection.stream, selection.sequence) = (Some("0x8004".into()), Some((1, 1)));
    let wanted = sluice::store::Answer::open(directory.path(), &selection);
    assert!(matches!(wanted, Err(StoreError::Stream { candidates, .. }) if candidates.len() == 2));
}

#[test]
fn one_file_is_written_when_a_file_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("merged.tri");
    let records = records(11, 2000);
    let mut store = SyncStore::create(&path, small()).unwrap();
    write_all(&mut store, &records);
    store.close().unwrap();
    let names: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(names, std::slice::from_ref(&path));
    assert_eq!(read_all(&mut Reader::open(&path).unwrap(), Select::All).0, kept(&records));
    assert!(matches!(SyncStore::create(&path, small()), Err(StoreError::Exists(_))));
    let empty = directory.path().join("empty.tri");
    SyncStore::create(&empty, small()).unwrap().close().unwrap();
    assert_eq!(read_all(&mut Reader::open(&empty).unwrap(), Select::All).0, []);
}

#[test]
fn two_writers_on_one_directory_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let first = SyncStore::create(directory.path(), small()).unwrap();
    assert!(matches!(SyncStore::create(directory.path(), small()), Err(StoreError::Locked(_))));
    assert!(Reader::open(directory.path()).unwrap().is_live());
    first.close().unwrap();
    SyncStore::create(directory.path(), small()).unwrap().close().unwrap();
}

/// A seal renames its segment. A reader that lists the directory at that moment must not miss it.
#[test]
fn a_segment_that_gets_its_final_name_is_listed() {
    let directory = tempfile::tempdir().unwrap();
    let name = |number: u64, ending: &str| directory.path().join(format!("{number:010}-00000000.tri{ending}"));
    (1..=40).for_each(|number| drop(fs::File::create(name(number, ".partial")).unwrap()));
    std::thread::scope(|scope| {
        let seals = scope.spawn(|| {
            for number in 1..=40 {
                fs::rename(name(number, ".partial"), name(number, "")).unwrap();
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
        });
        while !seals.is_finished() {
            assert_eq!(list(directory.path()).unwrap().len(), 40);
        }
    });
    assert!(list(directory.path()).unwrap().iter().all(|file| file.sealed));
}

#[test]
fn a_reader_follows_a_store_that_is_being_written() {
    let directory = tempfile::tempdir().unwrap();
    let records = records(61, 4000);
    let settings = SyncSettings { segment_bytes: 128 << 10, ..small() };
    let mut store = SyncStore::create(directory.path(), settings).unwrap();
    let mut reader = Reader::open(directory.path()).unwrap();
    let mut seen = 0;
    for part in records.chunks(500) {
        write_all(&mut store, part);
        store.flush().unwrap();
        reader.refresh().unwrap();
        let (found, damage) = read_all(&mut reader, Select::All);
        seen += part.len();
        assert_eq!(damage + reader.damage().len(), 0);
        assert_eq!(found.len(), seen, "everything that was flushed is seen");
    }
    store.close().unwrap();
    reader.refresh().unwrap();
    assert_eq!(read_all(&mut reader, Select::All), (kept(&records), 0));
}
