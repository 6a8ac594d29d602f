//! Restarts, kill -9, full disks and clock steps.

use nix::sys::signal::Signal;

use super::*;
use crate::support::Process;
use crate::support::command::{text, tied_program};
use crate::support::wait::wait;

#[test]
fn a_process_that_continues_a_store_knows_the_used_segment_numbers() {
    use sluice::internal::store::{KnownRuns, known_runs, raw_key};
    let directory = tempfile::tempdir().unwrap();
    let other = SessionKey { session: SessionId::from_u32(7), ..SESSION };
    let raw = raw_key("feed/r9", Side::A);
    for round in 0..3u32 {
        let mut store = SyncStore::create(directory.path(), small()).unwrap();
        let known = store.known_runs().clone();
        assert_eq!(known.next_run(&SESSION), 2 * round);
        assert_eq!(known.next_run(&other), u32::from(round > 0) * 6);
        assert_eq!(known.next_raw(&raw), 1 + 10 * u64::from(round));
        assert_eq!(known.arrival_next, 13 * u64::from(round));
        for (stream, session, run) in [(0, SESSION, 2 * round), (1, SESSION, 2 * round + 1), (2, other, 5)] {
            store.stream_begin(StreamId(stream), &session, run);
            store.append(&RecordMeta::message(StreamId(stream), Side::A, 1, 1), b"body").unwrap();
        }
        store.stream_begin_key(StreamId(3), &raw);
        for sequence in known.next_raw(&raw)..known.next_raw(&raw) + 10 {
            let meta = RecordMeta::message(StreamId(3), Side::A, sequence, 1);
            store.append(&RecordMeta { kind: RecordKind::Raw, ..meta }, b"frame").unwrap();
        }
        // The second one is not sealed: its blocks say it.
        if round == 1 {
            store.flush().unwrap();
            drop(store);
        } else {
            store.close().unwrap();
        }
    }
    let known = known_runs(directory.path()).unwrap();
    assert_eq!((known.next_run(&SESSION), known.next_raw(&raw), known.arrival_next), (6, 31, 39));
    assert_eq!(known_runs(tempfile::tempdir().unwrap().path()).unwrap(), KnownRuns::default());
}

type Change<'a> = &'a dyn Fn(&mut Vec<u8>);

#[test]
fn recovery_deletes_only_files_without_records() {
    use sluice::internal::store::segment_files::recover;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0000000003-00000000.tri.partial");
    let (whole, _, ends) = unsealed(31, 60, 20);
    let end = ends.last().unwrap().0;
    let write = |change: Change<'_>| {
        let mut bytes = whole.clone();
        change(&mut bytes);
        fs::write(&path, &bytes).unwrap();
        bytes
    };
    // A flipped bit in the segment header; a header of a later version; a header that never reached the disk.
    let changes: [Change<'_>; 3] = [&|bytes| bytes[70] ^= 1, &|bytes| bytes[24] = 3, &|bytes| bytes[..4096].fill(0)];
    for (place, change) in changes.iter().enumerate() {
        let bytes = write(*change);
        let error = recover(&path).expect_err("it cannot be read");
        assert!(matches!(error, StoreError::Kept { .. }), "change {place}: {error}");
        assert_eq!(fs::read(&path).unwrap(), bytes, "change {place}");
    }
    // A later version is not judged by what follows it.
    fs::write(&path, {
        let mut bytes = whole[..4096].to_vec();
        bytes[24] = 3;
        bytes
    })
    .unwrap();
    assert!(matches!(recover(&path), Err(StoreError::Kept { .. })));
    // Every block torn: nothing can be indexed, but the bytes stay.
    let begins = || std::iter::once(4096).chain(ends.iter().map(|end| end.0)).take(ends.len());
    let bytes = write(&|bytes| begins().for_each(|begin| bytes[begin + 200] ^= 1));
    let (sealed, records, damage) = recover(&path).unwrap();
    assert_eq!((records, damage.len()), (0, ends.len()), "{damage:?}");
    assert_eq!(fs::read(&sealed).unwrap()[..end], bytes[..end]);
    assert_eq!(read_all(&mut Reader::open(directory.path()).unwrap(), Select::All).0, []);
    // A header and nothing else.
    fs::write(&path, &whole[..4096]).unwrap();
    assert_eq!(recover(&path).unwrap().1, 0);
    assert!(!path.exists());
}

#[test]
fn a_segment_made_ahead_and_never_used_is_gone_afterwards_with_direct_writes_too() {
    for direct in [false, true] {
        // The build's own folder: a real file system, where /tmp may be a tmpfs (which knows no O_DIRECT).
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        drop(SyncStore::create(directory.path(), SyncSettings { direct, ..small() }).unwrap());
        assert_eq!(list(directory.path()).unwrap(), [], "direct: {direct}");
    }
}

#[test]
fn a_clock_that_steps_back_leaves_every_time_findable() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SyncStore::create(directory.path(), small()).unwrap();
    store.stream_begin(StreamId(0), &SESSION, 0);
    let time = |sequence: u64| if sequence < 500 { 10_000 + sequence as i64 } else { 9_000 + sequence as i64 };
    for sequence in 1..1000 {
        store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, time(sequence)), &[5; 100]).unwrap();
    }
    store.close().unwrap();
    let mut reader = Reader::open(directory.path()).unwrap();
    for from in (9_000..11_000).step_by(37) {
        let to = from + 20;
        let expected: Vec<u64> = (1..1000).filter(|&sequence| (from..=to).contains(&time(sequence))).collect();
        let (found, _) = read_all(&mut reader, Select::Time { from, to, stream: None });
        assert_eq!(found.iter().map(|record| record.sequence).collect::<Vec<_>>(), expected, "{from}..={to}");
    }
}

#[test]
fn after_a_full_file_system_writing_continues_with_space() {
    let Some(mount) = tiny_file_system(2 << 20) else { return };
    let filler = mount.path().join("filler");
    let settings =
        SyncSettings { segment_bytes: 256 << 10, patience: std::time::Duration::from_millis(300), ..small() };
    let mut store = SyncStore::create(&mount.path().join("store"), settings).unwrap();
    store.stream_begin(StreamId(0), &SESSION, 0);
    // The store's threads take space too, so the free bytes are not known beforehand.
    assert_eq!(fs::write(&filler, vec![0; 2 << 20]).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    let (mut sequence, mut failed) = (1u64, false);
    let mut stored = Vec::new();
    let mut append =
        |sequence: u64| store.append(&RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64), &[7; 400]);
    while sequence < 3000 {
        match append(sequence) {
            Ok(()) => stored.push(sequence),
            Err(StoreError::Lost { .. }) if !failed => {
                failed = true;
                fs::remove_file(&filler).unwrap();
                // The thread of files tries again by itself.
                wait("writing continues", || {
                    sequence += 1;
                    match append(sequence) {
                        Ok(()) => true,
                        Err(StoreError::Lost { .. }) => false,
                        Err(error) => panic!("{error}"),
                    }
                });
                stored.push(sequence);
            }
            Err(error) => panic!("{error}"),
        }
        sequence += 1;
    }
    assert!(failed, "the file system was never full");
    store.close().unwrap();
    let mut reader = Reader::open(&mount.path().join("store")).unwrap();
    let found: Vec<u64> = read_all(&mut reader, Select::All).0.iter().map(|record| record.sequence).collect();
    assert_eq!(found, stored);
}

struct Mount(tempfile::TempDir);

impl Mount {
    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

fn tiny_file_system(bytes: u64) -> Option<Mount> {
    let directory = tempfile::tempdir().unwrap();
    let mounted = std::process::Command::new("mount")
        .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "sluice-test"])
        .arg(directory.path())
        .output();
    if mounted.is_ok_and(|output| output.status.success()) {
        return Some(Mount(directory));
    }
    crate::support::skip("mounting a small tmpfs needs root", false);
    None
}

/// Not a test by itself: the process that the next one kills. It appends for ever and tells each durable flush.
#[test]
#[ignore = "the child of kill_nine_loses_nothing_that_was_flushed"]
fn kill_nine_child() {
    let Some(directory) = std::env::var_os("SLUICE_TEST_KILL_DIR") else { return };
    let settings = SyncSettings { segment_bytes: 512 << 10, ..small() };
    let mut store = SyncStore::create(Path::new(&directory), settings).unwrap();
    store.stream_begin(StreamId(0), &SESSION, 0);
    for sequence in 1..u64::MAX {
        store
            .append(&RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64), &sequence.to_le_bytes())
            .unwrap();
        if sequence.is_multiple_of(500) {
            store.flush().unwrap();
            println!("flushed {sequence}");
        }
    }
}

/// The number in the child's last whole line, or 0.
fn last_flushed(printed: &str) -> u64 {
    let number = |line: &str| line.strip_suffix('\n')?.rsplit_once("flushed ")?.1.parse().ok();
    printed.split_inclusive('\n').rev().find_map(number).unwrap_or(0)
}

#[test]
fn kill_nine_loses_nothing_that_was_flushed() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..4 {
        let store = directory.path().join(format!("round-{round}"));
        let args = ["--ignored", "--nocapture", "--exact", "store::segments::recovery::kill_nine_child"];
        let mut command = tied_program(&std::env::current_exe().unwrap(), Path::new("."), &args);
        let mut child = Process::start(command.env("SLUICE_TEST_KILL_DIR", &store));
        child.until("enough is flushed", |child| (last_flushed(&child.printed()) >= 3000 * (round + 1)).then_some(()));
        let flushed = last_flushed(&text(&child.stop(Signal::SIGKILL).stdout));

        let mut reader = Reader::open_with(&store, ScanMode::Full).unwrap();
        assert!(!reader.is_live());
        let (found, damage) = read_all(&mut reader, Select::All);
        assert!(found.iter().all(|record| record.body == record.sequence.to_le_bytes()));
        assert!(found.is_sorted_by(|before, after| before.sequence < after.sequence));
        let unbroken = found.iter().zip(1..).take_while(|(record, sequence)| record.sequence == *sequence).count();
        assert!(unbroken as u64 >= flushed, "{unbroken} of {flushed} read");

        // SIGKILL ends a write between two pages (`generic_perform_write` in mm/filemap.c), and writes can finish out of order.
        // So an unsealed segment can have a torn block or a hole behind the last flush. The reader must report a hole.
        let is_unsealed = |file: &Path| file.extension().is_some_and(|extension| extension == "partial");
        assert!(reader.damage().iter().all(|damage| is_unsealed(&damage.file)), "{:?}", reader.damage());
        assert!(damage > 0 || unbroken == found.len());
        drop(reader);

        // No user has to act: the next start seals the segment and continues.
        let mut again = SyncStore::create(&store, small()).unwrap();
        again.stream_begin(StreamId(0), &SESSION, 0);
        again.append(&RecordMeta::message(StreamId(0), Side::A, 1 << 40, 0), b"after").unwrap();
        again.close().unwrap();
        let (after, _) = read_all(&mut Reader::open(&store).unwrap(), Select::All);
        assert_eq!(after.len(), found.len() + 1);
        assert!(list(&store).unwrap().iter().all(|file| file.sealed));
    }
}
