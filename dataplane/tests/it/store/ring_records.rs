//! Rings that are not of a feed: recorded into a store, and played as the same kind of ring.

use std::path::Path;
use std::process::Output;

use nix::sys::signal::Signal;
use sluice::internal::ring::inspect::inspect;
use sluice::internal::ring::{
    BlobConsumer, BlobProducer, ConsumerSettings, Received, Record, RingConsumer, RingError, RingProducer,
    RingSettings, StartAt, Wait,
};
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};

use crate::support::Process;
use crate::support::command::sluice;
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{BOUND, until};

fn recorder(ring: &Shm, store: &Path, more: &[&str]) -> Process {
    let args = ["ring", "record", ring.text(), "--flush", "20ms", "--out", store.to_str().expect("text")];
    Process::sluice(&[&args, more].concat())
}

/// Starts a recorder, and waits until it reads the ring.
fn record(ring: &Shm, store: &Path) -> Process {
    let mut child = recorder(ring, store, &[]);
    child.until("the recorder reads the ring", |child| {
        inspect(ring.path()).ok()?.readers.iter().any(|reader| reader.pid == child.id()).then_some(())
    });
    child
}

/// The kind, the first and the last sequence of each record.
fn stored(store: &Path) -> Vec<(RecordKind, u64, u64)> {
    let mut records = Vec::new();
    let Ok(mut reader) = Reader::open(store) else { return records };
    let mut query = reader.query(Select::All);
    while let Some(step) = query.step().expect("readable") {
        let QueryResult::Record(found) = step else { panic!("{step:?}") };
        records.push((found.header.kind, found.header.sequence, found.header.sequence_last(found.body)));
    }
    records
}

/// Plays the store as fast as `read` takes it, and returns what `read` did.
fn played<T>(store: &Path, ring: &Shm, read: impl FnOnce() -> T) -> T {
    let store = store.to_str().expect("text");
    let mut player = Process::sluice(&[
        "ring",
        "play",
        store,
        ring.text(),
        "--flat-out",
        "--arena",
        "4KiB",
        "--capacity",
        "64",
        "--partial",
    ]);
    let records = read();
    assert!(player.wait().success());
    records
}

fn succeeded(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

fn opened<T>(open: impl Fn() -> Result<T, RingError>) -> T {
    until("the ring comes", || match open() {
        Err(error) if error.is_not_yet() => None,
        opened => Some(opened.expect("a ring of the same records")),
    })
}

fn all<T: Record>(ring: &Shm) -> Vec<T> {
    let mut reader = opened(|| RingConsumer::<T>::open(ring.path(), StartAt::Oldest, &ConsumerSettings::default()));
    let mut records = Vec::new();
    loop {
        match reader.recv(Wait::default(), BOUND).expect("readable") {
            Received::Record { record, .. } => records.push(record),
            Received::Died => return records,
            other => assert!(matches!(other, Received::Stalled | Received::Resumed)),
        }
    }
}

#[test]
fn records_of_any_ring_survive_a_kill_of_the_recorder_and_play_as_they_were() {
    let directory = tempfile::tempdir().expect("a directory");
    let (store, ring) = (directory.path().join("store"), Shm::new("record-any"));
    let settings = RingSettings { capacity: 1_024, readers_max: Some(4), ..RingSettings::default() };
    let mut producer = RingProducer::<[u32; 3]>::create(ring.path(), &settings).expect("a ring");
    let mut push = |numbers: std::ops::RangeInclusive<u32>| {
        for number in numbers {
            producer.push(&[number, number ^ 7, !number]);
        }
    };
    push(1..=500);
    let first = record(&ring, &store);
    push(501..=600);
    // All is on the disk after the time of --flush, while the recorder still runs.
    until("the records are flushed", || (stored(&store).len() == 600).then_some(()));
    first.kill();
    assert_eq!(stored(&store).len(), 600);
    push(601..=1_000);
    let second = record(&ring, &store);
    push(1_001..=1_200);
    drop(producer);
    let output = second.finish();
    succeeded(&output);
    assert!(String::from_utf8_lossy(&output.stdout).contains("600 records recorded"), "{output:?}");
    assert!(stored(&store).iter().copied().eq((1..=1_200).map(|sequence| (RecordKind::Raw, sequence, sequence))));

    let copy = Shm::new("play-any");
    let records = played(&store, &copy, || all::<[u32; 3]>(&copy));
    assert!(records.into_iter().eq((1..=1_200).map(|number| [number, number ^ 7, !number])));
    // They are no network frames.
    let capture = directory.path().join("frames.pcap");
    let output = sluice(&["store", "export", "--out", capture.to_str().expect("text"), store.to_str().expect("text")]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("left out 1200 records"));
}

#[test]
fn blobs_of_any_ring_are_recorded_and_lost_ones_leave_a_gap() {
    let directory = tempfile::tempdir().expect("a directory");
    let (store, ring) = (directory.path().join("store"), Shm::new("record-blobs"));
    let settings = RingSettings { capacity: 8, ..RingSettings::default() };
    let mut producer = BlobProducer::<u64>::create(ring.path(), &settings, 4_096).expect("a ring");
    let blob = |number: u64| vec![number as u8; number as usize * 5 % 300];
    let mut push = |number: u64| {
        producer.push(&number, number as u32 + 9, &blob(number)).expect("short enough");
    };
    (1..=5).for_each(&mut push);
    let first = record(&ring, &store);
    until("the records are flushed", || (stored(&store).len() == 5).then_some(()));
    first.kill();
    // Nobody records, and the ring turns.
    (6..=100).for_each(&mut push);
    let second = record(&ring, &store);
    drop(producer);
    let output = second.finish();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("87 records overwritten"), "{output:?}");
    let expected = (1..=5).map(|sequence| (RecordKind::Raw, sequence, sequence)).chain([(RecordKind::Gap, 6, 92)]);
    let expected: Vec<_> = expected.chain((93..=100).map(|sequence| (RecordKind::Raw, sequence, sequence))).collect();
    assert_eq!(stored(&store), expected);

    let copy = Shm::new("play-blobs");
    let records = played(&store, &copy, || {
        let mut reader =
            opened(|| BlobConsumer::<u64>::open(copy.path(), StartAt::Oldest, &ConsumerSettings::default()));
        let (mut records, mut body) = (Vec::new(), Vec::new());
        loop {
            match reader.recv(Wait::default(), BOUND, &mut body).expect("readable") {
                Received::Record { record, .. } => records.push((record.meta, record.flags, body.clone())),
                Received::Died => return records,
                other => assert!(matches!(other, Received::Stalled | Received::Resumed)),
            }
        }
    });
    let numbers = (1..=5).chain(93..=100);
    assert_eq!(records, numbers.map(|number| (number, number as u32 + 9, blob(number))).collect::<Vec<_>>());
}

#[test]
fn a_following_recorder_waits_for_its_ring_and_play_replaces_no_ring_by_itself() {
    let directory = tempfile::tempdir().expect("a directory");
    let (store, ring) = (directory.path().join("store"), Shm::new("record-early"));
    let mut recorder = recorder(&ring, &store, &["--follow"]);
    recorder.logs("waiting for a writer");
    let settings = RingSettings { capacity: 8, keep: true, ..RingSettings::default() };
    let mut producer = RingProducer::<[u32; 3]>::create(ring.path(), &settings).expect("a ring");
    producer.push(&[1, 2, 3]);
    until("the record is flushed", || (stored(&store).len() == 1).then_some(()));
    succeeded(&recorder.stop(Signal::SIGINT));

    drop(producer);
    let play = ["ring", "play", store.to_str().expect("text"), ring.text()];
    let output = sluice(&play);
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("exists: choose another name"), "{output:?}");
    assert_eq!(
        RingConsumer::<[u32; 3]>::open(ring.path(), StartAt::Oldest, &ConsumerSettings::default())
            .expect("it is still there")
            .try_recv(),
        Some([1, 2, 3])
    );
    succeeded(&sluice(&[&play[..], &["--force"]].concat()));
}
