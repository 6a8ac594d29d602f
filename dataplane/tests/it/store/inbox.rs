//! The inbox of a running writer: races with live records, kills, and files that it must refuse.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::thread::JoinHandle;

use sluice::internal::store::repair::import::target::{Mornings, Target};
use sluice::internal::store::repair::inbox::{Inbox, Repair};
use sluice::internal::store::{
    FLAG_LATE_FILL, Reader, RecordKind, RecordMeta, Select, StoreError, SyncSettings, SyncStore, coverage,
};
use sluice::internal::units::{Side, StreamId};
use sluice::internal::wire::framing::marks::{Marks, Point};

use crate::store::segments::read_all;
use crate::support::wait::wait;

const KEY: &str = "moldudp64/DAY/r0";
const BODY: [u8; 100] = [7; 100];
const END: Option<Point> = Some(Point { next: 1_000, at_ns: 1_000 });

fn message(sequence: u64, flags: u16) -> RecordMeta {
    RecordMeta { flags, ..RecordMeta::message(StreamId(0), Side::A, sequence, sequence as i64) }
}

/// Its drop is like a kill.
struct Writer {
    inbox: Inbox,
    store: SyncStore,
}

impl Writer {
    fn start(path: &Path) -> Writer {
        let usual = SyncSettings::default();
        let settings = SyncSettings { block_bytes: 8192, blocks_in_flight: 4, segment_bytes: 64 << 10, ..usual };
        let mut store = SyncStore::create(path, settings).unwrap();
        store.stream_begin_key(StreamId(0), KEY);
        Writer { inbox: Inbox::of(&mut store, 1).unwrap().unwrap(), store }
    }

    /// It lacks 10 to 989 of 999 messages.
    fn with_gap(path: &Path) -> Writer {
        let mut writer = Writer::start(path);
        writer.append(1..10, 0);
        writer.store.append(&RecordMeta { kind: RecordKind::Gap, ..message(10, 0) }, &989_u64.to_le_bytes()).unwrap();
        writer.append(990..1_000, 0);
        writer
    }

    fn append(&mut self, numbers: Range<u64>, flags: u16) {
        numbers.for_each(|number| self.store.append(&message(number, flags), &BODY).unwrap());
    }

    fn serve_until(&mut self, holds: impl Fn(&SyncStore) -> bool) {
        wait("the repair advances", || {
            while !holds(&self.store) && self.inbox.serve(&mut self.store).unwrap() {
                sluice::internal::sys::clock::sleep(std::time::Duration::from_millis(1));
            }
            holds(&self.store)
        });
    }

    fn close(self) {
        drop(self.inbox);
        self.store.close().unwrap();
    }
}

/// Starts a command that brings the messages of the gap.
fn repair(path: &Path, body: &[u8]) -> JoinHandle<Result<u64, StoreError>> {
    let repair = Repair::begin(path).unwrap();
    let mut file = repair.file(path).unwrap();
    file.stream_begin_key(StreamId(0), KEY);
    (10..990).for_each(|number| file.append(&message(number, FLAG_LATE_FILL), body).unwrap());
    file.mark(KEY, Marks { end: END, ..Marks::default() });
    std::thread::spawn(move || repair.deliver(vec![file]))
}

#[track_caller]
fn assert_whole(path: &Path) {
    let (records, damage) = read_all(&mut Reader::open(path).unwrap(), Select::All);
    let messages = records.iter().filter(|record| record.kind == RecordKind::Message);
    let mut numbers: Vec<u64> = messages.map(|record| record.sequence).collect();
    numbers.sort_unstable();
    assert_eq!((numbers, damage), (Vec::from_iter(1..1_000), 0));
    assert_eq!(coverage::marks(path).unwrap()[KEY].end, END);
    assert!(!path.join("segments.inbox").exists());
}

#[test]
fn live_fills_before_during_and_after_a_repair_are_stored_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = Writer::with_gap(folder.path());
    let command = repair(folder.path(), &BODY);
    writer.append(500..510, FLAG_LATE_FILL);
    writer.serve_until(|store| store.counters().appended_data > 100);
    writer.append(20..25, FLAG_LATE_FILL);
    writer.append(900..903, FLAG_LATE_FILL);
    writer.serve_until(|_| command.is_finished());
    assert_eq!(command.join().unwrap().unwrap(), 980 - 10 - 3);
    assert_whole(folder.path());
    writer.append(700..720, FLAG_LATE_FILL);
    writer.close();
    assert_whole(folder.path());
}

#[test]
#[ignore = "slow"]
fn the_next_writer_or_the_command_completes_the_file_of_a_killed_writer() {
    for restarts in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let mut writer = Writer::with_gap(folder.path());
        let command = repair(folder.path(), &BODY);
        writer.serve_until(|store| store.counters().stored_data > 600);
        drop(writer);
        if restarts {
            let mut writer = Writer::start(folder.path());
            writer.serve_until(|_| command.is_finished());
            writer.close();
        }
        assert!((1..400).contains(&command.join().unwrap().unwrap()));
        assert_whole(folder.path());
    }
}

#[test]
fn a_damaged_file_changes_nothing_and_a_forgotten_one_is_completed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("segments.inbox");
    let writer = Writer::with_gap(folder.path());
    let command = repair(folder.path(), &BODY);
    wait("the file is in the inbox", || path.exists());
    let whole = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    assert!(command.join().unwrap().unwrap_err().to_string().contains("has not confirmed the repair"));
    writer.close();
    let mut flipped = whole.clone();
    flipped[whole.len() - 300] ^= 1;
    for bytes in [&flipped[..], &whole[..whole.len() / 2], &[]] {
        fs::write(&path, bytes).unwrap();
        assert!(Repair::begin(folder.path()).unwrap().served().is_empty());
        assert_eq!(read_all(&mut Reader::open(folder.path()).unwrap(), Select::All).0.len(), 20);
    }
    fs::write(&path, whole).unwrap();
    Repair::begin(folder.path()).unwrap();
    assert_whole(folder.path());
}

#[test]
fn a_second_command_a_long_record_and_a_writer_without_an_inbox_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let refusal = || Repair::begin(folder.path()).err().unwrap().to_string();
    let writer = Writer::with_gap(folder.path());
    let first = Repair::begin(folder.path()).unwrap();
    assert!(refusal().contains("another process writes to it"));
    drop(first);
    assert!(repair(folder.path(), &[0; 8192]).join().unwrap().unwrap_err().to_string().contains("raise block"));
    drop(writer.inbox);
    assert!(refusal().contains("takes no repairs"));
}

#[test]
fn a_repair_without_messages_ends_a_lap_of_a_running_writer() {
    let folder = tempfile::tempdir().unwrap();
    let mut writer = Writer::with_gap(folder.path());
    writer.store.notes().lapped((1, 2));
    writer.store.notes().lapped((9, 990));

    let path = folder.path().to_owned();
    let command = std::thread::spawn(move || {
        let mut opened = Target::open(&path, SyncSettings::default(), Mornings::OwnRun).unwrap();
        opened.writer.notes().lap_repaired((0, 500));
        let notes = coverage::FileNotes::of(opened.writer.notes()).unwrap();
        opened.writer.close().unwrap();
        opened.target.deliver(&mut opened.importer.unwrap(), &notes, &|_| false).unwrap().messages
    });
    writer.serve_until(|_| command.is_finished());
    assert_eq!(command.join().unwrap(), 0);
    writer.close();

    let report = coverage::read(folder.path(), None).unwrap();
    let laps = report.all_spans().filter(|span| span.is_lap()).map(|lap| (lap.from_ns, lap.to_ns));
    assert_eq!(Vec::from_iter(laps), [(9, 990)]);
}
