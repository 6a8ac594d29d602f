//! Readers that sleep, and producers that stop, stall or are replaced.

use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::wire::feed_record::FeedMeta;
use sluice::internal::wire::ring::{Geometry, RingLayoutRequest};

use super::*;
use crate::support::ring::lines::{sleeper, woken};
use crate::support::wait::{Deadline, wait};

#[test]
fn sleepers_wake() {
    let path = Shm::new("sleep");
    let mut producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    for wait in [Wait::Futex { spins: 0 }, Wait::Backoff, Wait::Spin] {
        let mut reader = open(&path, StartAt::Head);
        let sequence = producer.sequence() + 1;
        let begun = Instant::now();
        let received = reader.recv(wait, Duration::from_millis(20)).expect("no follower");
        assert_eq!(received, Received::TimedOut);
        assert!(begun.elapsed() >= Duration::from_millis(20));
        let sleeper = std::thread::spawn(move || reader.recv(wait, BOUND));
        std::thread::sleep(Duration::from_millis(20));
        producer.push(&line(sequence));
        let received = sleeper.join().expect("no panic").expect("no follower");
        assert_eq!(received, Received::Record { sequence, record: line(sequence) });
    }
}

#[test]
fn each_kind_of_publication_wakes() {
    let (path, blobs) = (Shm::new("wake"), Shm::new("wakeblob"));
    let mut producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let asleep = sleeper(&path, 1);
    producer.push(&line(1));
    woken(asleep);
    let (asleep, another) = (sleeper(&path, 3), sleeper(&path, 2));
    producer.push_batch(&[line(2), line(3)]);
    woken(asleep);
    woken(another);
    let mut producer = BlobProducer::<u64>::create(&blobs, &small(8), 256).expect("made");
    let asleep = sleeper(&blobs, 1);
    producer.write_next(&1, 0, &[1]).expect("short");
    producer.publish();
    woken(asleep);
}

/// The next event of a reader, except timeouts.
fn told(reader: &mut RingConsumer<Line>, wait: Wait) -> Received<Line> {
    let begun = Instant::now();
    let event = reader.recv(wait, BOUND).expect("readable");
    assert!(begun.elapsed() < BOUND, "only the timeout has ended the wait for {event:?}");
    event
}

#[test]
fn the_end_and_the_replacement_of_a_producer_are_reported_after_the_last_record() {
    for wait in [Wait::Futex { spins: 0 }, Wait::Backoff, Wait::Spin] {
        let path = Shm::new("death");
        let keep = RingSettings { keep: true, ..small(8) };
        let mut producer = RingProducer::<Line>::create(&path, &keep).expect("made");
        let follow = ConsumerSettings { follow: true, ..settings() };
        let mut follower = RingConsumer::<Line>::open(&path, StartAt::Oldest, &follow).expect("a ring");
        let mut stayer = open(&path, StartAt::Oldest);
        assert_eq!(stayer.producer(), Producer::Alive);
        producer.push(&line(1));
        drop(producer);
        for reader in [&mut follower, &mut stayer] {
            assert_eq!(told(reader, wait), Received::Record { sequence: 1, record: line(1) });
            assert_eq!(told(reader, wait), Received::Died);
            assert_eq!(reader.recv(wait, Duration::from_millis(5)).expect("once"), Received::TimedOut);
            assert_eq!(reader.producer(), Producer::Died);
        }
        // The stayer comes to a ring that has overwritten 3 of its records.
        let mut producer = RingProducer::<Line>::create(&path, &small(16)).expect("made again");
        producer.push(&line(9));
        let incarnation = producer.incarnation();
        let old = stayer.incarnation();
        assert_eq!(told(&mut follower, wait), Received::Replaced { followed: true, incarnation });
        assert_eq!(told(&mut follower, wait), Received::Record { sequence: 1, record: line(9) });
        assert_eq!((follower.geometry().capacity, follower.producer()), (16, Producer::Alive));
        assert_eq!(told(&mut stayer, wait), Received::Replaced { followed: false, incarnation: old });
        assert_eq!(stayer.try_recv(), None, "histories are never spliced");
        (2..=19).for_each(|sequence| assert_eq!(producer.push(&line(sequence)), sequence));
        assert_eq!(stayer.follow().expect("a ring"), incarnation);
        assert_eq!((stayer.try_recv(), stayer.lapped()), (Some(line(4)), 3));
    }
}

/// A successor that is not there yet, or gives up again, ends no follower.
#[test]
fn a_follower_waits_for_a_ring_that_is_being_made() {
    let path = Shm::new("half-made");
    // Where a producer beats its path is known for 100 ms, but looked after each 25: it may be gone in between.
    let beats = RingSettings { heartbeat: true, ..small(8) };
    let producer = RingProducer::<Line>::create(&path, &beats).expect("made");
    let follow = ConsumerSettings { follow: true, ..settings() };
    let mut follower = RingConsumer::<Line>::open(&path, StartAt::Oldest, &follow).expect("a ring");
    let mut wait = |until: &dyn Fn(&Received<Line>) -> bool, timeout: Duration| {
        let (deadline, begun) = (Deadline::new(), Instant::now());
        loop {
            let received = follower.recv(Wait::Backoff, Duration::from_millis(10)).expect("it still waits");
            if until(&received) {
                return received;
            }
            deadline.check("the awaited event");
            if begun.elapsed() > timeout {
                return received;
            }
        }
    };
    drop(producer);
    wait(&|received| *received == Received::Died, BOUND);
    for bytes in [0, 4096] {
        std::fs::write(&*path, vec![0; bytes]).expect("room");
        // Long enough for it to have seen the path, and then the file is gone while it still thinks that it is there.
        assert_eq!(wait(&|_| false, Duration::from_millis(150)), Received::TimedOut);
        std::fs::remove_file(&*path).expect("there");
        assert_eq!(wait(&|_| false, Duration::from_millis(150)), Received::TimedOut, "its death was reported once");
    }
    let producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let incarnation = producer.incarnation();
    let received = wait(&|received| *received != Received::TimedOut, BOUND);
    assert_eq!(received, Received::Replaced { followed: true, incarnation });
}

#[test]
fn the_state_of_a_producer_is_known_without_waiting() {
    let path = Shm::new("asked");
    let producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let mut reader = open(&path, StartAt::Oldest);
    drop(producer);
    wait("its death is found", || reader.producer() == Producer::Died);
    assert_eq!(told(&mut reader, Wait::Backoff), Received::Died);
    assert_eq!(reader.recv(Wait::Backoff, Duration::from_millis(5)).expect("readable"), Received::TimedOut, "once");
}

#[test]
fn a_follower_with_another_record_type_gets_an_error() {
    let path = Shm::new("othertype");
    let producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let follow = ConsumerSettings { follow: true, ..settings() };
    let mut follower = RingConsumer::<Line>::open(&path, StartAt::Oldest, &follow).expect("a ring");
    drop(producer);
    let _other = RingProducer::<[u64; 2]>::create(&path, &small(8)).expect("made");
    let error = follower.recv(Wait::Backoff, BOUND).expect_err("other records");
    assert!(matches!(error, RingError::Element { .. }), "{error}");
}

#[test]
fn a_stall_and_its_end_are_reported() {
    let path = Shm::new("stall");
    let settings = RingSettings { heartbeat: true, ..small(8) };
    let mut producer = RingProducer::<Line>::create(&path, &settings).expect("made");
    let mut reader = open(&path, StartAt::Oldest);
    let beating = Arc::new(AtomicBool::new(true));
    let stopped = beating.clone();
    let (send, receive) = std::sync::mpsc::channel();
    let beats = std::thread::spawn(move || {
        while beating.load(Ordering::Relaxed) {
            producer.beat();
            std::thread::sleep(Duration::from_millis(10));
        }
        // Silent until the reader has noticed.
        receive.recv().expect("the reader lives");
        producer.push(&line(1));
        producer.beat();
        receive.recv().expect("the reader lives");
    });
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(reader.recv(Wait::Backoff, Duration::from_millis(100)).expect("readable"), Received::TimedOut);
    assert_eq!(reader.producer(), Producer::Alive);
    let inspected = || sluice::internal::ring::inspect::inspect(&path).expect("a ring").producer;
    assert_eq!(inspected(), Producer::Alive);
    stopped.store(false, Ordering::Relaxed);
    assert_eq!(told(&mut reader, Wait::Backoff), Received::Stalled);
    assert_eq!(inspected(), Producer::Stalled, "by a single look");
    send.send(()).expect("the producer lives");
    assert_eq!(told(&mut reader, Wait::Backoff), Received::Record { sequence: 1, record: line(1) });
    assert_eq!(told(&mut reader, Wait::Backoff), Received::Resumed);
    send.send(()).expect("the producer lives");
    beats.join().expect("no panic");
}

/// The raw writer continues where the last one ended, and only on a ring of the same layout.
#[test]
fn a_copy_is_adopted_only_if_it_is_the_same_ring() {
    let shape = RingLayoutRequest {
        capacity: 16,
        record_bytes: 8,
        record_align: 8,
        schema_sig: 3,
        lossless: true,
        readers_max: 4,
        sparse: false,
        stride: Stride::Exact,
        arena_bytes: Some(4096),
    };
    let source = Geometry::of(&shape).expect("sound");
    let path = Shm::new("adopt");
    let settings = RawSettings::default();
    assert!(RawWriter::adopt(&path, &source, &settings).expect("nothing there").is_none());
    let mut writer = RawWriter::create(&path, &source, 5, 77, &settings).expect("made");
    assert!(writer.geometry().is_sparse() && !writer.geometry().is_lossless());
    let reader = RawReader::open(&path, false).expect("a ring");
    assert_eq!((reader.head(), writer.next()), (4, 5));
    writer.write(&[1; 24], &[9; 100]).expect("short");
    writer.publish();
    assert_eq!((reader.head(), reader.incarnation()), (5, 77));
    assert!(RawWriter::adopt(&path, &source, &settings).is_err(), "its writer lives");
    drop(writer);
    let resume = RawWriter::resume_point(&path).expect("a ring");
    assert_eq!((resume.next, resume.incarnation, resume.geometry), (6, 77, source.mirrored()));
    let other = Geometry { schema_sig: 4, ..source };
    assert!(RawWriter::adopt(&path, &other, &settings).expect("free").is_none());
    let mut writer = RawWriter::adopt(&path, &source, &settings).expect("free").expect("the same");
    assert_eq!((writer.next(), writer.incarnation()), (6, 77));
    writer.write(&[2; 24], &[8; 100]).expect("short");
    writer.publish();
    let mut out = Vec::new();
    assert_eq!((reader.read(5, &mut out), reader.read(6, &mut out)), (RawRead::Record, RawRead::Record));
    assert_eq!((&out[24..124], &out[148..]), (&[9; 100][..], &[8; 100][..]));
    drop(writer);
    drop(RawWriter::create(&path, &source, 1, 78, &settings).expect("a fresh one"));
    assert_eq!(reader.path_now(), Some(sluice::internal::sys::shared_memory::PathState::Replaced));
    assert_eq!(RawWriter::resume_point(&path).map(|resume| (resume.next, resume.incarnation)), Some((1, 78)));
}

/// A killed mirror takes its own file over again: readers notice its death, its return and its next death.
#[test]
fn a_writer_that_adopts_its_ring_is_back() {
    let path = Shm::new("back");
    let geometry = *RingProducer::<Line>::create(&path, &small(8)).expect("made").geometry();
    let settings = RawSettings::default();
    let mut writer = RawWriter::create(&path, &geometry, 1, 7, &settings).expect("made");
    let mut reader = open(&path, StartAt::Oldest);
    for life in 1..=3 {
        let record = line(writer.next());
        writer.write(zerocopy::IntoBytes::as_bytes(&record), &[]).expect("no blob");
        writer.publish();
        assert_eq!(told(&mut reader, Wait::Backoff), Received::Record { sequence: life, record });
        if life > 1 {
            assert_eq!(told(&mut reader, Wait::Backoff), Received::Resumed, "life {life}");
        }
        drop(writer);
        assert_eq!(told(&mut reader, Wait::Backoff), Received::Died, "life {life}");
        writer = RawWriter::adopt(&path, &geometry, &settings).expect("free").expect("the same");
    }
}

/// The same without a record: its sign of life is enough.
#[test]
fn a_writer_that_only_beats_is_back() {
    let path = Shm::new("beats");
    let geometry = *RingProducer::<Line>::create(&path, &small(8)).expect("made").geometry();
    let settings = RawSettings { heartbeat: true, ..RawSettings::default() };
    let mut writer = Some(RawWriter::create(&path, &geometry, 1, 7, &settings).expect("made"));
    let mut reader = RawReader::open(&path, false).expect("a ring");
    for _ in 0..3 {
        for dead in [false, true] {
            wait(&format!("the reader finds dead = {dead}"), || {
                writer.iter().for_each(RawWriter::beat);
                (reader.producer(sluice::internal::sys::clock::monotonic_ns()) == Producer::Died) == dead
            });
            writer = match writer.take() {
                None => RawWriter::adopt(&path, &geometry, &settings).expect("free"),
                Some(alive) => {
                    drop(alive);
                    None
                }
            };
        }
    }
}

#[test]
fn a_question_for_the_producer_does_not_take_its_end_from_a_wait() {
    let path = Shm::new("asked");
    let producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let mut reader = open(&path, StartAt::Head);
    drop(producer);

    assert_eq!(reader.producer(), Producer::Died);
    assert_eq!(reader.recv(Wait::Spin, Duration::ZERO).expect("readable"), Received::Died);
}

/// Mirrors continue their files, and never start at the same moment.
#[test]
fn parts_that_stop_together_may_return_one_after_the_other() {
    let feed = Shm::new("parts");
    std::fs::create_dir(&*feed).expect("a directory");
    let files = ["part-0-of-2", "part-1-of-2"].map(|name| feed.join(name));
    let source = Shm::new("source");
    let _source = BlobProducer::<FeedMeta>::create(&source, &small(8), 256).expect("made");
    let geometry = *RawReader::open(&source, false).expect("a ring").geometry();
    for file in &files {
        let settings = RawSettings { keep: true, heartbeat: true, ..RawSettings::default() };
        RawWriter::create(file, &geometry, 1, 7, &settings).expect("made");
    }

    let mut reader = FeedFollower::open(&feed, StartAt::Oldest, &ConsumerSettings::following()).expect("a feed");
    let mut event =
        |timeout| reader.recv(Wait::Futex { spins: 0 }, timeout).expect("no fault").into_record::<()>().err();
    assert_eq!(event(BOUND), Some(Received::Died));
    // A part that is missing for 2 s while others run has failed.
    assert_eq!(event(Duration::from_millis(2_100)), Some(Received::TimedOut));

    let settings = RawSettings { heartbeat: false, ..RawSettings::default() };
    let adopt = |file| RawWriter::adopt(file, &geometry, &settings).expect("free").expect("the same");
    let _first = adopt(&files[0]);
    assert_eq!(event(Duration::from_millis(200)), Some(Received::TimedOut));
    let _second = adopt(&files[1]);
    assert_eq!(event(BOUND), Some(Received::Resumed));
}
