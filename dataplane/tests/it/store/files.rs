//! Foreign files in a store, and missing ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use sluice::internal::store::retention::{Retention, RetentionTask, SWEEP_EVERY_NS, list};
use sluice::internal::store::{Reader, RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use crate::store::operation::{filled, sealed};
use crate::support::command::{sluice, text};

const DAY: Duration = Duration::from_secs(86_400);

/// First and last sequence of a segment.
fn sequences(segment: &Path) -> (u64, u64) {
    Reader::open(segment).unwrap().streams()[0].sequences.unwrap()
}

/// Adds two newer files as a power cut leaves them: an empty one, and one that ends inside its first block.
fn add_files_without_records(store: &Path) -> Vec<PathBuf> {
    let segment = fs::read(&sealed(store)[0]).unwrap();
    let files: Vec<PathBuf> = (90..92).map(|number| store.join(format!("{number:010}-0a0b0c0d.tri"))).collect();
    fs::write(&files[0], b"").unwrap();
    fs::write(&files[1], &segment[..6000]).unwrap();
    files
}

#[test]
fn prune_keeps_the_last_records_when_newer_files_hold_none() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 3);
    for file in sealed(folder.path()) {
        fs::File::options().write(true).open(file).unwrap().set_modified(SystemTime::now() - 30 * DAY).unwrap();
    }
    add_files_without_records(folder.path());
    let (path, before) = (folder.path().to_str().unwrap(), sealed(folder.path()));
    let all = sluice::internal::sys::file::space(folder.path()).unwrap().total_bytes.to_string();
    for bound in [["--max-bytes", "10k"], ["--max-bytes", "1k"], ["--max-age", "7days"], ["--min-free", &all]] {
        let output = sluice(&[&["store", "prune", path], &bound[..]].concat());
        assert_eq!(output.status.code(), Some(2), "{bound:?}: {output:?}");
        let told = text(&output.stderr);
        assert!(told.contains("would delete every segment with records (") && told.contains("--force"), "{told}");
        assert_eq!(sealed(folder.path()), before, "{bound:?}");
    }
    let output = sluice(&["store", "prune", path, "--max-age", "7days", "--force"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(sealed(folder.path()), before[before.len() - 2..]);
}

#[test]
fn a_running_store_keeps_the_last_records_when_newer_files_hold_none() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 3);
    let records = sealed(folder.path());
    let last = records.last().unwrap();
    for file in &records {
        fs::File::options().write(true).open(file).unwrap().set_modified(SystemTime::now() - 30 * DAY).unwrap();
    }
    let without = add_files_without_records(folder.path());
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos() as i64;
    let age = Retention { age_ns_max: Some(7 * DAY.as_nanos() as i64), ..Retention::default() };
    let mut sweeper = RetentionTask::new(age);
    for turn in 0..10 {
        sweeper.sweep(folder.path(), &[], now, turn * SWEEP_EVERY_NS).unwrap();
    }
    assert!(last.exists() && !records[0].exists(), "{:?}", sealed(folder.path()));
    // Room for the last segment alone: the newer files go first.
    let bytes = list(folder.path()).unwrap().iter().find(|file| file.path == *last).unwrap().disk_bytes;
    let size = Retention { bytes_max: Some(bytes), ..Retention::default() };
    RetentionTask::new(size).sweep(folder.path(), &[], now, 0).unwrap();
    assert!(last.exists() && !without[1].exists(), "{:?}", sealed(folder.path()));
}

#[test]
fn a_missing_segment_is_reported_where_the_answer_lacks_its_records() {
    let folder = tempfile::tempdir().unwrap();
    let end = filled(folder.path(), 6);
    let (path, files) = (folder.path().to_str().unwrap(), sealed(folder.path()));
    let (first, last) = sequences(&files[2]);
    let count = last - first + 1;
    fs::remove_file(&files[2]).unwrap();
    let wanted =
        format!("segment 3 is missing (raw/feed/A {first}..{last}, {count} records between 1970-01-01T00:00:00.");
    let verified = sluice(&["store", "verify", path]);
    assert_eq!(verified.status.code(), Some(3), "{verified:?}");
    assert!(text(&verified.stdout).lines().next().unwrap().ends_with(": incomplete"), "{verified:?}");
    assert!(text(&verified.stderr).contains(&wanted), "{verified:?}");
    let info = sluice(&["store", "info", path]);
    assert!(info.status.code() == Some(3) && text(&info.stdout).contains(&wanted), "{info:?}");
    let json: serde_json::Value = serde_json::from_slice(&sluice(&["store", "info", path, "--json"]).stdout).unwrap();
    assert_eq!((&json["missing"][0]["first_segment"], &json["missing"][0]["records"]), (&3.into(), &count.into()));
    let out = folder.path().join("out.csv");
    let out = out.to_str().unwrap();
    let touching = format!("{}..{}", first - 2, first + 3);
    let time = format!("1970-01-01T00:00:00.{:03}Z..", first + 1);
    for (flag, range, rows, told) in [
        ("--sequence", touching.as_str(), 2, true),
        ("--sequence", "1..5", 5, false),
        ("--time", &time, end - last, true),
        ("--time", "..1970-01-01T00:00:00.005Z", 5, false),
    ] {
        let queried = sluice(&["store", "query", path, flag, range]);
        let exported = sluice(&["store", "export", path, flag, range, "--out", out, "--force"]);
        assert_eq!(text(&queried.stdout).lines().count() as u64, 1 + rows, "{range}");
        for output in [queried, exported] {
            assert_eq!(output.status.code(), Some(if told { 3 } else { 0 }), "{output:?}");
            let line = text(&output.stderr);
            let wanted =
                format!("segment 3 is missing (deleted, moved or lost); {count} records; raw/feed/A {first}..={last}");
            assert_eq!((line.contains(&wanted), line.is_empty()), (told, !told), "{range}: {line}");
        }
    }
    // Retention deletes the oldest segments: nothing is missing then.
    files[..2].iter().for_each(|file| fs::remove_file(file).unwrap());
    let verified = sluice(&["store", "verify", path]);
    assert_eq!((verified.status.code(), text(&verified.stderr)), (Some(0), String::new()), "{verified:?}");
}

#[test]
fn a_skipped_number_or_a_gap_of_the_feed_is_not_a_missing_segment() {
    let folder = tempfile::tempdir().unwrap();
    for (first, skipped) in [(1, 5), (200, 9)] {
        let mut store = SyncStore::create(folder.path(), SyncSettings::default()).unwrap();
        store.stream_begin_key(StreamId(0), "raw/feed/A");
        store.append(&RecordMeta::message(StreamId(0), Side::A, first, 1), b"message").unwrap();
        let gap = RecordMeta { kind: RecordKind::Gap, ..RecordMeta::message(StreamId(0), Side::A, first + 1, 2) };
        store.append(&gap, &(first + 50).to_le_bytes()).unwrap();
        store.close().unwrap();
        // A crash leaves the segment that was made ahead. The next start deletes it and takes a higher number.
        fs::write(folder.path().join(format!("{skipped:010}-0a0b0c0d.tri.partial")), b"").unwrap();
    }
    let numbers: Vec<u64> = list(folder.path()).unwrap().iter().filter_map(|file| file.number).collect();
    assert_eq!(numbers, [1, 6, 9]);
    let reader = Reader::open(folder.path()).unwrap();
    assert_eq!((reader.segments().len(), reader.missing()), (2, &[][..]));
}

#[test]
fn a_copied_segment_is_read_once() {
    let folder = tempfile::tempdir().unwrap();
    let end = filled(folder.path(), 4);
    let (path, files) = (folder.path().to_str().unwrap(), sealed(folder.path()));
    let copy = PathBuf::from(files[0].to_str().unwrap().replace(".tri", " (copy).tri"));
    fs::copy(&files[0], &copy).unwrap();
    let wanted = format!("{} is a copy of {}", copy.display(), files[0].display());
    for args in [
        &["query", path][..],
        &["query", path, "--sequence", "1..5"],
        &["export", path, "--out", "-", "--format", "csv"],
    ] {
        let output = sluice(&[&["store"], args].concat());
        let rows = if args.contains(&"1..5") { 5 } else { end };
        assert_eq!(
            (output.status.code(), text(&output.stdout).lines().count() as u64),
            (Some(0), 1 + rows),
            "{args:?}"
        );
        assert_eq!(text(&output.stderr).matches(&wanted).count(), 1, "{output:?}");
    }
    let verified = sluice(&["store", "verify", path]);
    assert_eq!(verified.status.code(), Some(0), "{verified:?}");
    let told = text(&verified.stderr);
    assert!(told.contains(&wanted) && told.lines().count() == 1, "{told}");
    assert!(text(&verified.stdout).contains(&format!("{end} records, ")), "{verified:?}");
    // The original is cut: the copy has more records, so it is the one to keep.
    let half = fs::metadata(&files[0]).unwrap().len() / 2;
    fs::File::options().write(true).open(&files[0]).unwrap().set_len(half).unwrap();
    let output = sluice(&["store", "query", path]);
    assert_eq!((output.status.code(), text(&output.stdout).lines().count() as u64), (Some(0), 1 + end));
    let wanted = format!("{} is a copy of {}", files[0].display(), copy.display());
    assert!(text(&output.stderr).contains(&wanted), "{output:?}");
}

#[test]
fn an_export_never_replaces_a_segment_of_its_store() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("st");
    filled(&store, 2);
    let segment = sealed(&store)[0].clone();
    let link = folder.path().join("link.csv");
    std::os::unix::fs::symlink(&segment, &link).unwrap();
    let before = fs::read(&segment).unwrap();
    for (input, out) in [(&store, &segment), (&store, &link), (&segment, &segment)] {
        for more in [&[][..], &["--force"]] {
            let (input, out) = (input.to_str().unwrap(), out.to_str().unwrap());
            let args = ["store", "export", input, "--format", "csv", "--out", out];
            let output = sluice(&[&args[..], more].concat());
            assert_eq!(output.status.code(), Some(2), "{output:?}");
            let told = text(&output.stderr);
            assert!(told.contains("is a segment of this store") && !told.contains("--force"), "{told}");
            assert!(fs::read(&segment).unwrap() == before);
        }
    }
}

#[test]
fn a_sequence_without_a_stream_names_the_streams() {
    let folder = tempfile::tempdir().unwrap();
    let mut store = SyncStore::create(folder.path(), SyncSettings::default()).unwrap();
    for (stream, key) in [(0, "raw/feed/A"), (1, "raw/feed/B")] {
        store.stream_begin_key(StreamId(stream), key);
        store.append(&RecordMeta::message(StreamId(stream), Side::A, 1, 1), b"x").unwrap();
    }
    store.close().unwrap();
    let path = folder.path().to_str().unwrap();
    let output = sluice(&["store", "query", path, "--sequence", "1"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let wanted = "the store has 2 streams: add --stream with one of: raw/feed/A, raw/feed/B\n";
    assert!(text(&output.stderr).ends_with(wanted), "{output:?}");
    let output = sluice(&["store", "query", path, "--stream", "feed/A", "--format", "hex"]);
    assert!(text(&output.stdout).contains("Z 1 byte\n"), "{output:?}");
}
