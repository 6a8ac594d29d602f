//! Everyday situations of a store: times in many forms, power cuts, full disks, thousands of segments.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use crate::support::store::prune;
use sluice::internal::store::retention::{Retention, list};
use sluice::internal::store::{Reader, RecordMeta, Select, SyncSettings, SyncStore, Wanted};
use sluice::internal::units::{Side, StreamId};

use crate::support::command::{command_in, json, sluice, sluice_to, text};
use crate::support::{self, Process};

const DAY: Duration = Duration::from_secs(86_400);

/// A store of two equal captures, as `feed arbitrate` makes it.
fn arbitrated(name: &str) -> Option<(tempfile::TempDir, String)> {
    let capture = support::data()?.join("reported/captures").join(name);
    let folder = tempfile::tempdir().unwrap();
    let (capture, store) = (capture.to_str().unwrap(), folder.path().join("st").to_str().unwrap().to_string());
    let output = sluice(&["feed", "arbitrate", capture, capture, "--out", &store]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    Some((folder, store))
}

/// `segments` sealed segments at least, of one stream whose capture times are its sequences in ms.
pub(crate) fn filled(path: &Path, segments: u64) -> u64 {
    let settings = SyncSettings { block_bytes: 8192, segment_bytes: 64 << 10, ..SyncSettings::default() };
    let mut store = SyncStore::create(path, settings).unwrap();
    store.stream_begin_key(StreamId(0), "raw/feed/A");
    let mut sequence = 0;
    while store.counters().sealed_segments < segments {
        sequence += 1;
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64 * 1_000_000);
        store.append(&meta, &[5; 900]).unwrap();
    }
    store.close().unwrap();
    sequence
}

pub(crate) fn sealed(path: &Path) -> Vec<PathBuf> {
    list(path).unwrap().into_iter().map(|file| file.path).collect()
}

#[test]
fn every_notation_of_a_time_finds_the_398_messages() {
    let Some((folder, store)) = arbitrated("day.pcap") else { return };
    for time in [
        "1710509400..1710509401",
        "1710509400000..1710509401000",
        "1710509400000000..1710509401000000",
        "1710509400000000000..1710509401000000000",
        "20240315..20240316",
        "2024-03-15",
        "2024-03-15 13:30:00..2024-03-15 13:31:00",
        "2024-03-15T09:30:00-04:00..2024-03-15T09:31:00-04:00",
    ] {
        let output = sluice(&["store", "query", &store, "--time", time]);
        let messages = text(&output.stdout).lines().filter(|line| line.contains(",message,")).count();
        assert_eq!((output.status.code(), messages), (Some(3), 398), "{time}: {}", text(&output.stderr));
        let out = folder.path().join("out.pcapng");
        let out = out.to_str().unwrap();
        let exported =
            sluice(&["store", "export", &store, "--time", time, "--format", "pcapng", "--out", out, "--json"]);
        assert_eq!(json(&exported)["records"], 398, "{time}");
        fs::remove_file(out).unwrap();
    }
    assert_eq!(sluice(&["store", "query", &store, "--time", "yesterday.."]).status.code(), Some(2));
}

#[test]
fn a_query_outside_the_store_reports_the_stored_range() {
    let folder = tempfile::tempdir().unwrap();
    let last = filled(folder.path(), 3);
    let path = folder.path().to_str().unwrap();
    let held = format!("the store has 1970-01-01T00:00:00.001000000Z to 1970-01-01T00:00:00.{last:03}000000Z");
    for (time, code) in [("2024-03-15", 3), ("2030-01-01..", 6)] {
        let output = sluice(&["store", "query", path, "--time", time]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(text(&output.stderr).contains(&held), "{output:?}");
        let out = folder.path().join("none.csv");
        let output =
            sluice(&["store", "export", path, "--time", time, "--format", "csv", "--out", out.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(text(&output.stderr).contains(&held) && !out.exists(), "{output:?}");
    }
}

#[test]
fn every_digit_of_a_time_reaches_readers_that_round_numbers() {
    let Some((_folder, store)) = arbitrated("ns.pcap") else { return };
    let first = |args: &[&str]| -> serde_json::Value {
        let output = sluice(&[&["store", "query", &store, "--format", "jsonl"], args].concat());
        let rows = text(&output.stdout);
        let row = rows.lines().find(|row| row.contains("\"message\"")).unwrap_or_else(|| panic!("{output:?}"));
        serde_json::from_str(row).unwrap()
    };
    let plain = first(&[]);
    let ns = plain["capture_ns"].as_i64().expect("programs of today read a number");
    assert!(ns % 1000 != 0, "{plain}");
    let time = plain["capture_time"].as_str().unwrap();
    assert!(time.starts_with("20") && time.ends_with(&format!("{:09}Z", ns % 1_000_000_000)), "{plain}");
    let exact = first(&["--numbers", "text"]);
    assert_eq!(exact["capture_ns"], ns.to_string());
    assert_eq!(exact["sequence"], plain["sequence"].to_string());
    assert_eq!(exact["bytes"], plain["bytes"], "it fits into every number");
}

#[test]
fn prune_lists_deleted_segments_and_empties_a_store_only_on_request() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 6);
    let (path, before) = (folder.path().to_str().unwrap(), sealed(folder.path()));
    let bytes: u64 = list(folder.path()).unwrap().iter().map(|file| file.disk_bytes).sum();
    let prune = |args: &[&str]| sluice(&[&["store", "prune", path], args].concat());
    for (args, wanted) in [
        (&["--max-bytes", "10"][..], "write a unit, such as --max-bytes 10G"),
        (&["--min-free", "10", "--max-age", "90d"], "write a unit, such as --min-free 10G"),
        (&["--max-bytes", "1k"], "--force deletes them"),
        (&["--max-age", "1ns"], "--force deletes them"),
    ] {
        let output = prune(args);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(text(&output.stderr).contains(wanted), "{output:?}");
    }
    // One byte less than there is: the oldest goes.
    let bound = ["--max-bytes", &format!("{}", bytes - 1)];
    let output = prune(&[&bound[..], &["--dry-run"]].concat());
    let told = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(told.starts_with(&format!("would delete 1 of {} segments, ", before.len())), "{told}");
    assert!(told.contains("records from 1970-01-01T00:00:00.001000000Z to 1970-01-01T00:00:00.0"), "{told}");
    assert!(told.contains(before[0].to_str().unwrap()) && told.contains("deleted nothing"), "{told}");
    assert_eq!(
        json(&prune(&["--max-bytes", "1k", "--dry-run", "--json"]))["would_remove"].as_array().unwrap().len(),
        before.len()
    );
    assert_eq!(sealed(folder.path()), before, "nothing was deleted so far");
    let output = prune(&bound);
    assert!(text(&output.stdout).contains("\n1 segment deleted, "), "{output:?}");
    assert_eq!(sealed(folder.path()), before[1..]);
    assert_eq!(prune(&["--max-bytes", "0", "--force"]).status.code(), Some(0));
    assert_eq!(sealed(folder.path()), [] as [PathBuf; 0]);
}

#[test]
fn a_file_left_empty_by_a_power_cut_stops_no_command() {
    let folder = tempfile::tempdir().unwrap();
    let last = filled(folder.path(), 2);
    let header = fs::read(&sealed(folder.path())[0]).unwrap()[..4096].to_vec();
    let path = folder.path().to_str().unwrap();
    let left: [(&str, &[u8]); 5] =
        [("70", b""), ("71", &header[..100]), ("72", &header[..3]), ("73", &[0; 20_000]), ("74", &header)];
    let files: Vec<PathBuf> =
        left.iter().map(|(number, _)| folder.path().join(format!("00000000{number}-0a0b0c0d.tri"))).collect();
    files.iter().zip(left).for_each(|(file, (_, bytes))| fs::write(file, bytes).unwrap());
    let out = tempfile::tempdir().unwrap();
    let out = out.path().join("all.csv");
    for args in [
        &["info", path][..],
        &["query", path, "--sequence", "1..5"],
        &["export", path, "--time", "..1970-01-01T00:00:00.005Z", "--out", out.to_str().unwrap()],
    ] {
        let output = sluice(&[&["store"], args].concat());
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let told = text(&output.stderr);
        assert!(
            told.contains("5 files have no record, the first is ") && told.lines().count() == 1,
            "{args:?}: {told}"
        );
    }
    // They had the newest records.
    let (verified, all) = (sluice(&["store", "verify", path]), sluice(&["store", "query", path]));
    assert_eq!((verified.status.code(), all.status.code()), (Some(3), Some(3)), "{verified:?}");
    assert_eq!(text(&all.stdout).lines().count() as u64, 1 + last);
    assert_eq!(json(&sluice(&["store", "info", path, "--json"]))["empty"].as_array().unwrap().len(), 5);
    let alone = sluice(&["store", "verify", files[0].to_str().unwrap()]);
    assert_eq!(alone.status.code(), Some(3), "{alone:?}");
    // The next writer renames them, and continues after them.
    let settings = SyncSettings { block_bytes: 8192, ..SyncSettings::default() };
    let mut store = SyncStore::create(folder.path(), settings).unwrap();
    store.stream_begin_key(StreamId(0), "raw/feed/A");
    store.append(&RecordMeta::message(StreamId(0), Side::A, last + 1, 1), b"next").unwrap();
    store.close().unwrap();
    for file in &files {
        let aside = PathBuf::from(format!("{}.empty", file.display()));
        assert!(!file.exists() && aside.exists(), "{}", file.display());
    }
    // The loss is reported until the user accepts it.
    let output = sluice(&["store", "verify", path]);
    assert!(output.status.code() == Some(3) && text(&output.stderr).contains("delete this file"), "{output:?}");
    files.iter().for_each(|file| fs::remove_file(format!("{}.empty", file.display())).unwrap());
    let output = sluice(&["store", "verify", path]);
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), String::new()));
    // What is no segment is no empty one either.
    fs::write(folder.path().join("notes.tri"), b"buy milk").unwrap();
    assert_eq!(sluice(&["store", "verify", path]).status.code(), Some(3));
    SyncStore::create(folder.path(), settings).unwrap().close().unwrap();
    assert!(folder.path().join("notes.tri").exists());
}

#[test]
fn a_lower_limit_over_thousands_of_segments_loses_no_new_record() {
    let folder = tempfile::tempdir().unwrap();
    for number in 1..=3000 {
        fs::write(folder.path().join(format!("{number:010}-0a0b0c0d.tri")), [1; 4096]).unwrap();
    }
    let retention = Retention { bytes_max: Some(1 << 20), ..Retention::default() };
    let settings = SyncSettings { block_bytes: 8192, segment_bytes: 64 << 10, retention, ..SyncSettings::default() };
    let mut store = SyncStore::create(folder.path(), settings).unwrap();
    store.stream_begin_key(StreamId(0), "raw/feed/A");
    let mut sequence = 0;
    while folder.path().join("0000003000-0a0b0c0d.tri").exists() {
        sequence += 1;
        store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, 1), &[5; 900]).unwrap();
        assert!(sequence < 10_000_000, "deletions continue while segments are written");
    }
    let closed = store.close().unwrap();
    assert_eq!((closed.counters.stored_data, closed.losses.len()), (sequence, 0));
    let sealed = || list(folder.path()).unwrap().into_iter().filter(|file| file.sealed);
    let total = || sealed().map(|file| file.disk_bytes).sum::<u64>();
    // A slow disk can leave some deletions for the next start.
    let store = SyncStore::create(folder.path(), settings).unwrap();
    crate::support::wait::wait("the store keeps its limit", || total() <= 1 << 20);
    store.close().unwrap();
    assert!(total() <= 1 << 20, "{}", total());
}

#[test]
fn thousands_of_segments_are_pruned_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let file = |number: u32| folder.path().join(format!("{number:010}-0a0b0c0d.tri"));
    (1..=5000).for_each(|number| fs::write(file(number), [1; 4096]).unwrap());
    let keep = Retention { bytes_max: Some(10 * 4096), ..Retention::default() };
    assert_eq!(prune(folder.path(), &keep, 0).unwrap().len(), 4990);
    assert_eq!(sealed(folder.path()), (4991..=5000).map(file).collect::<Vec<_>>());
}

#[test]
fn a_segment_dated_in_the_future_stays_no_longer_than_the_others() {
    let folder = tempfile::tempdir().unwrap();
    filled(folder.path(), 5);
    let (path, files) = (folder.path().to_str().unwrap(), sealed(folder.path()));
    let date = |file: &Path, time| fs::File::options().write(true).open(file).unwrap().set_modified(time).unwrap();
    date(&files[0], SystemTime::now() + 4000 * DAY);
    files[1..3].iter().for_each(|file| date(file, SystemTime::now() - 30 * DAY));
    let output = sluice(&["store", "prune", path, "--max-age", "7days"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(sealed(folder.path()), files[3..]);
}

#[test]
fn a_damaged_segment_in_the_middle_leaves_a_report_of_all_others() {
    let folder = tempfile::tempdir().unwrap();
    let last = filled(folder.path(), 5);
    let (path, files) = (folder.path().to_str().unwrap(), sealed(folder.path()));
    let per_segment = Reader::open(&files[2]).unwrap().segments()[0].index.records();
    // Its header is gone: nothing in it can be believed.
    let mut bytes = fs::read(&files[2]).unwrap();
    bytes[..4096].fill(0x55);
    fs::write(&files[2], &bytes).unwrap();
    let verified = sluice(&["store", "verify", path, "--json"]);
    assert_eq!((verified.status.code(), &json(&verified)["records"]), (Some(3), &(last - per_segment).into()));
    assert_eq!(json(&verified)["damage"][0]["file"], files[2].to_str().unwrap());
    let queried = sluice(&["store", "query", path]);
    assert_eq!(
        (queried.status.code(), text(&queried.stdout).lines().count() as u64),
        (Some(3), 1 + last - per_segment)
    );
    let out = tempfile::tempdir().unwrap();
    let out = out.path().join("all.csv");
    let exported = sluice(&["store", "export", path, "--format", "csv", "--out", out.to_str().unwrap()]);
    assert_eq!(exported.status.code(), Some(3), "{exported:?}");
    assert_eq!(fs::read_to_string(out).unwrap().lines().count() as u64, 1 + last - per_segment);
}

#[test]
fn an_interrupted_query_reports_its_position_and_a_full_disk_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let mut store = SyncStore::create(folder.path(), SyncSettings::default()).unwrap();
    store.stream_begin_key(StreamId(0), "raw/feed/A");
    for sequence in 1..=50_000 {
        store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, 1), &[5; 20]).unwrap();
    }
    store.close().unwrap();
    let mut child = Process::start_to(&mut command_in(folder.path(), &["store", "query", path]), Stdio::piped());
    // It has begun, and cannot end: the pipe holds a small part of the rows.
    let (mut pipe, mut rows) = (child.output(), vec![0; 10]);
    pipe.read_exact(&mut rows).unwrap();
    child.signal(nix::sys::signal::Signal::SIGINT);
    pipe.read_to_end(&mut rows).unwrap();
    let output = child.finish();
    let printed = text(&rows).lines().count() - 1;
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(text(&output.stderr).contains(&format!("interrupted after {printed} records")), "{printed}: {output:?}");
    assert!(printed < 50_000 && rows.ends_with(b"\n"));
    for command in ["query", "info", "verify"] {
        let full = fs::File::options().write(true).open("/dev/full").unwrap();
        assert_eq!(sluice_to(&["store", command, path], full).status.code(), Some(4), "{command}");
    }
}

#[test]
fn an_export_has_the_format_of_its_name_and_replaces_files_only_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("st");
    let last = filled(&store, 2);
    let path = store.to_str().unwrap();
    let at = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
    let export = |format: &str, out: &str, more: &[&str]| {
        sluice(&[&["store", "export", path, "--format", format, "--out", out], more].concat())
    };
    for (format, name) in [("csv", "a.csv.gz"), ("pcapng", "a.pcapng.zst"), ("pcap", "a.pcap.gz")] {
        let output = export(format, &at(name), &["--json"]);
        assert_eq!((output.status.code(), &json(&output)["read_back"]), (Some(0), &last.into()), "{output:?}");
        let begins = fs::read(at(name)).unwrap()[..2].to_vec();
        assert_eq!(begins, if name.ends_with("gz") { [0x1f, 0x8b] } else { [0x28, 0xb5] }, "{name}");
    }
    let output = export("csv", "-", &[]);
    assert_eq!((output.status.code(), text(&output.stdout).lines().count() as u64), (Some(0), 1 + last));
    fs::write(at("notes"), "mine").unwrap();
    let output = export("csv", &at("notes"), &[]);
    assert_eq!((output.status.code(), fs::read_to_string(at("notes")).unwrap().as_str()), (Some(2), "mine"));
    assert!(text(&output.stderr).contains("--force"), "{output:?}");
    assert_eq!(export("csv", &at("notes"), &["--force"]).status.code(), Some(0));
    assert_eq!(fs::read_to_string(at("notes")).unwrap().lines().count() as u64, 1 + last);
    assert_eq!(export("parquet", &at("a.parquet.gz"), &[]).status.code(), Some(2));
}

#[test]
fn a_reader_for_one_query_keeps_only_the_segments_that_can_answer_it() {
    let folder = tempfile::tempdir().unwrap();
    let last = filled(folder.path(), 8);
    let whole = Reader::open(folder.path()).unwrap();
    let found = |reader: &mut Reader, select| {
        let (mut query, mut count) = (reader.query(select), 0);
        while query.step().unwrap().is_some() {
            count += 1;
        }
        count
    };
    let wanted = Wanted { time: Some((200_000_000, 202_000_000)), ..Wanted::default() };
    let mut reader =
        Reader::open_part(folder.path(), sluice::internal::store::scan::ScanMode::Index, Some(wanted)).unwrap();
    assert!(reader.segments().len() <= 2 && whole.segments().len() >= 8, "{}", reader.segments().len());
    assert_eq!(found(&mut reader, Select::Time { from: 200_000_000, to: 202_000_000, stream: None }), 3);
    assert_eq!((reader.times(), reader.streams()[0].sequences), (whole.times(), Some((1, last))));
    let wanted = Wanted { stream: Some("feed".into()), sequence: Some((5, 6)), ..Wanted::default() };
    let mut reader =
        Reader::open_part(folder.path(), sluice::internal::store::scan::ScanMode::Index, Some(wanted)).unwrap();
    assert_eq!(reader.segments().len(), 1);
    assert_eq!(found(&mut reader, Select::Sequence { stream: 0, first: 5, last: 6 }), 2);
}
