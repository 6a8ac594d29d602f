//! Retention deletes the oldest segments.

use std::path::PathBuf;

use crate::support::store::prune;
use sluice::internal::store::retention::{Retention, RetentionTask, SWEEP_EVERY_NS};

use super::*;

fn filled(segments: usize) -> (tempfile::TempDir, Vec<PathBuf>) {
    let directory = tempfile::tempdir().unwrap();
    let settings = SyncSettings { segment_bytes: 64 << 10, ..small() };
    let mut store = SyncStore::create(directory.path(), settings).unwrap();
    for run in 0..2 {
        store.stream_begin(StreamId(run), &SESSION, run);
    }
    let mut sequence = 1;
    while store.counters().sealed_segments < segments as u64 {
        store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64), &[5; 900]).unwrap();
        sequence += 1;
    }
    store.close().unwrap();
    let files = list(directory.path()).unwrap().into_iter().map(|file| file.path).collect();
    (directory, files)
}

#[test]
fn retention_deletes_the_oldest_one_at_a_time_until_each_bound_holds() {
    let (directory, files) = filled(6);
    let total: u64 = list(directory.path()).unwrap().iter().map(|file| file.disk_bytes).sum();
    // A file that no index knows, older than all, counts and goes first.
    let foreign = directory.path().join("foreign.tri");
    fs::write(&foreign, vec![1; 100_000]).unwrap();
    let left = |directory: &Path| list(directory).unwrap().into_iter().map(|file| file.path).collect::<Vec<_>>();
    let bytes = Retention { bytes_max: Some(total - 1), ..Retention::default() };
    let removed = prune(directory.path(), &bytes, 0).unwrap();
    assert_eq!(removed.iter().map(|removed| &removed.path).collect::<Vec<_>>(), [&foreign, &files[0]]);
    assert_eq!(left(directory.path()), files[1..]);
    assert_eq!(prune(directory.path(), &bytes, 0).unwrap(), []);
    let newest = list(directory.path()).unwrap().iter().map(|file| file.modified_ns).max().unwrap();
    let age = Retention { age_ns_max: Some(3600 * 1_000_000_000), ..Retention::default() };
    assert_eq!(prune(directory.path(), &age, newest).unwrap(), []);
    let second = fs::File::open(&files[1]).unwrap();
    second.set_modified(std::time::SystemTime::now() - std::time::Duration::from_secs(7200)).unwrap();
    let removed = prune(directory.path(), &age, newest).unwrap();
    assert_eq!(removed.iter().map(|removed| (&removed.path, removed.bound)).collect::<Vec<_>>(), [(&files[1], "age")]);
    let free = Retention { free_bytes_min: Some(1), ..Retention::default() };
    assert_eq!(prune(directory.path(), &free, newest).unwrap(), []);
    let total = sluice::internal::sys::file::space(directory.path()).unwrap().total_bytes;
    let unreachable = Retention { free_bytes_min: Some(total + 1), ..Retention::default() };
    let refused = prune(directory.path(), &unreachable, newest).expect_err("no deletion reaches that");
    assert!(refused.to_string().contains("set a lower limit"), "{refused}");
    assert_eq!(left(directory.path()), files[2..], "nothing is deleted for it");
    let free = Retention { free_bytes_min: Some(total), ..Retention::default() };
    let removed = prune(directory.path(), &free, newest).unwrap();
    assert_eq!(removed.iter().map(|removed| &removed.path).collect::<Vec<_>>(), files[2..].iter().collect::<Vec<_>>());
    assert!(removed.iter().all(|removed| removed.bound == "free"));
}

#[test]
fn open_segments_do_not_count_against_the_bound_and_left_over_ones_do() {
    let (directory, files) = filled(4);
    let open = [directory.path().join("0000000090-aa.tri.partial"), directory.path().join("0000000091-bb.tri.partial")];
    open.iter().for_each(|path| fs::write(path, vec![1; 128 << 10]).unwrap());
    let sealed = |files: &[sluice::internal::store::segments::file_list::SegmentFile]| -> u64 {
        files.iter().filter(|file| file.sealed).map(|file| file.disk_bytes).sum()
    };
    let retention = Retention { bytes_max: Some(sealed(&list(directory.path()).unwrap())), ..Retention::default() };
    let mut sweeper = RetentionTask::new(retention);
    let paths: Vec<&Path> = open.iter().map(PathBuf::as_path).collect();
    assert_eq!(sweeper.sweep(directory.path(), &paths, 0, 0).unwrap().removed, []);
    // The second is no longer the writer's: what a crash left counts like the rest.
    let removed = sweeper.sweep(directory.path(), &paths[..1], 0, 0).unwrap().removed;
    assert_eq!(
        removed.iter().map(|removed| &removed.path).collect::<Vec<_>>(),
        files.iter().take(removed.len()).collect::<Vec<_>>()
    );
    assert!(!removed.is_empty() && open.iter().all(|path| path.exists()));
}

#[test]
fn a_clock_set_forward_deletes_at_most_one_segment_in_each_retention_run() {
    const HOUR: i64 = 3600 * 1_000_000_000;
    let (directory, files) = filled(4);
    let left = || list(directory.path()).unwrap().len();
    let newest = list(directory.path()).unwrap().iter().map(|file| file.modified_ns).max().unwrap();
    let age = Retention { age_ns_max: Some(HOUR), ..Retention::default() };
    let mut sweeper = RetentionTask::new(age);
    let mut sweep = |utc, monotonic| sweeper.sweep(directory.path(), &[], utc, monotonic).unwrap();
    assert_eq!(sweep(newest, 0), Default::default());
    let first = sweep(newest + 30 * HOUR, 1);
    assert_eq!((first.removed.len(), left()), (1, files.len() - 1));
    assert!(first.doubt.as_ref().is_some_and(|doubt| doubt.contains("107999 s")), "{:?}", first.doubt);
    // Many calls in one interval (a seal asks too), then one of the next; the clock comes back and nothing goes.
    assert_eq!(sweep(newest + 30 * HOUR, 2), Default::default());
    assert_eq!(sweep(newest + 30 * HOUR, SWEEP_EVERY_NS + 1).removed.len(), 1);
    assert_eq!(sweep(newest, 3 * SWEEP_EVERY_NS), Default::default());
    for turn in 4..40 {
        sweep(newest + 30 * HOUR, turn * SWEEP_EVERY_NS);
    }
    assert_eq!(
        list(directory.path()).unwrap().iter().map(|file| &file.path).collect::<Vec<_>>(),
        [files.last().unwrap()]
    );
    // A process that starts under the wrong clock is as careful: it sees only old segments.
    let (directory, files) = filled(4);
    let first = RetentionTask::new(age).sweep(directory.path(), &[], newest + 30 * HOUR, 0).unwrap();
    assert_eq!((first.removed.len(), first.removed[0].path == files[0]), (1, true));
    assert!(first.doubt.is_some());
}

#[test]
fn a_bounded_store_stays_within_its_bound_while_it_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let retention = Retention { bytes_max: Some(400 << 10), ..Retention::default() };
    let settings = SyncSettings { segment_bytes: 64 << 10, retention, ..small() };
    let mut store = SyncStore::create(directory.path(), settings).unwrap();
    store.stream_begin(StreamId(0), &SESSION, 0);
    for sequence in 1..3000 {
        store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64), &[5; 900]).unwrap();
    }
    let sealed = store.close().unwrap().counters.sealed_segments;
    let files = list(directory.path()).unwrap();
    let total: u64 = files.iter().map(|file| file.disk_bytes).sum();
    assert!(sealed > files.len() as u64 && total <= 400 << 10, "{sealed} sealed, {} left, {total} bytes", files.len());
    let mut reader = Reader::open(directory.path()).unwrap();
    assert_eq!(read_all(&mut reader, Select::All).0.last().unwrap().sequence, 2999, "the newest stay");
}

#[test]
fn a_left_over_file_without_a_record_is_swept_at_the_start() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("0000000003-00000000.tri.partial"), vec![0; 1 << 20]).unwrap();
    fs::write(directory.path().join("0000000004-00000000.tri.partial"), b"").unwrap();
    SyncStore::create(directory.path(), small()).unwrap().close().unwrap();
    assert_eq!(list(directory.path()).unwrap(), []);
}
