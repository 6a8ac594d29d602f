//! Start positions, records of any size, batches, and files that are not rings.

use std::collections::VecDeque;

use sluice::internal::ring::InlineSender;

use super::*;

#[test]
fn readers_begin_where_they_say() {
    let path = Shm::new("start");
    let mut producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let mut early = open(&path, StartAt::Latest);
    let first = open(&path, StartAt::Head);
    assert_eq!((early.cursor(), first.cursor(), early.try_recv(), first.lag()), (1, 1, None, 0));
    for sequence in 1..=20 {
        assert_eq!(producer.push(&line(sequence)), sequence);
    }
    assert_eq!(early.lag(), 20);
    assert_eq!(early.try_recv(), Some(line(13)));
    assert_eq!((early.cursor(), early.lapped(), early.skipped()), (14, 12, 0));
    for (start, sequence, lapped) in [
        (StartAt::Latest, 20, 0),
        (StartAt::Oldest, 13, 0),
        (StartAt::Sequence(17), 17, 0),
        (StartAt::Sequence(3), 13, 10),
        (StartAt::Sequence(0), 13, 12),
    ] {
        let mut reader = open(&path, start);
        assert_eq!(reader.lapped(), lapped, "{start:?}");
        assert_eq!(reader.try_recv(), Some(line(sequence)), "{start:?}");
        assert_eq!(reader.cursor(), sequence + 1);
    }
    assert_eq!(open(&path, StartAt::Head).try_recv(), None);
    let mut ahead = open(&path, StartAt::Sequence(22));
    producer.push_batch(&[line(21), line(22)]);
    assert_eq!(ahead.try_recv(), Some(line(22)));
    ahead.seek(StartAt::Sequence(20));
    assert_eq!(ahead.try_recv(), Some(line(20)));
}

#[test]
fn batches_keep_order_and_number() {
    let path = Shm::new("batch");
    let mut producer = RingProducer::<Line>::create(&path, &small(64)).expect("made");
    let mut reader = open(&path, StartAt::Oldest);
    assert_eq!(producer.push_batch(&[]), 0);
    let records: Vec<Line> = (1..=100).map(line).collect();
    assert_eq!(producer.push_batch(&records[..40]), 40);
    let mut out = [[0; 7]; 32];
    assert_eq!((reader.recv_batch(&mut out), out[31]), (32, line(32)));
    assert_eq!((reader.recv_batch(&mut out), out[7]), (8, line(40)));
    assert_eq!(reader.recv_batch(&mut out), 0);
    // A batch longer than the ring laps its own beginning.
    assert_eq!(producer.push_batch(&records), 140);
    assert_eq!((reader.recv_batch(&mut out), out[0]), (32, records[36]));
    assert_eq!((reader.cursor(), reader.lapped()), (109, 36));
}

#[test]
fn records_of_any_size_are_complete() {
    fn run<T: sluice::internal::ring::Record + PartialEq + std::fmt::Debug>(value: T, element: u32) {
        for stride in [Stride::Exact, Stride::Line] {
            let path = Shm::new("size");
            let settings = RingSettings { stride, interop: stride == Stride::Exact, ..small(4) };
            let mut producer = RingProducer::<T>::create(&path, &settings).expect("made");
            let expected = if stride == Stride::Exact { element } else { element.next_multiple_of(64) };
            assert_eq!(producer.geometry().element_size, expected);
            let mut reader =
                RingConsumer::<T>::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("a ring");
            producer.push(&value);
            assert_eq!(reader.try_recv(), Some(value.clone_bytes()));
        }
    }
    trait CloneBytes {
        fn clone_bytes(&self) -> Self;
    }
    impl<T: sluice::internal::ring::Record> CloneBytes for T {
        fn clone_bytes(&self) -> T {
            T::read_from_bytes(self.as_bytes()).expect("its own bytes")
        }
    }
    run([7u8; 0], 8);
    run([7u8; 3], 16);
    run([7u16; 5], 24);
    run([7u32; 3], 24);
    run([7u64; 15], 128);
    run([7u8; 61], 72);
}

#[test]
fn a_ring_has_one_producer_and_the_right_readers() {
    let path = Shm::new("owner");
    assert!(matches!(RingConsumer::<Line>::open(&path, StartAt::Latest, &settings()), Err(RingError::Memory(_))));
    let producer = RingProducer::<Line>::create(&path, &small(8)).expect("made");
    let error = RingProducer::<Line>::create(&path, &small(8)).expect_err("held");
    assert!(error.to_string().contains("already has a producer"), "{error}");
    let error = RingConsumer::<[u64; 8]>::open(&path, StartAt::Latest, &settings()).expect_err("another size");
    assert!(matches!(error, RingError::Element { found: 64, wanted: 72, .. }), "{error}");
    let error = RingConsumer::<[u8; 56]>::open(&path, StartAt::Latest, &settings()).expect_err("another type");
    assert!(matches!(error, RingError::Schema { .. }), "{error}");
    let error = BlobConsumer::<Line>::open(&path, StartAt::Latest, &settings()).expect_err("no blobs");
    assert!(error.to_string().contains("carries no blobs"), "{error}");
    assert_ne!(producer.incarnation(), 0);
    assert_eq!(open(&path, StartAt::Latest).incarnation(), producer.incarnation());
    drop(producer);
    assert!(!path.exists(), "the producer removes its ring");
    let settings = RingSettings { stride: Stride::Line, ..small(8) };
    assert!(matches!(RingProducer::<Line>::create(&path, &settings), Err(RingError::StrideInterop)));
    let kept = RingProducer::<Line>::create(&path, &RingSettings { keep: true, ..small(8) }).expect("made");
    drop(kept);
    assert!(path.exists());
}

#[test]
fn files_that_are_not_rings_are_refused() {
    let path = Shm::new("bad");
    for (bytes, part) in [(vec![], "0 bytes"), (vec![0; 127], "127 bytes"), (vec![0; 4096], "magic")] {
        std::fs::write(&*path, bytes).expect("room");
        let error = RingConsumer::<Line>::open(&path, StartAt::Latest, &settings()).expect_err("no ring");
        assert!(error.to_string().contains(part), "{error}");
        assert!(RawReader::open(&path, true).is_err() && RawWriter::resume_point(&path).is_none());
    }
    let producer = RingProducer::<Line>::create(&path, &RingSettings { keep: true, ..small(8) }).expect("replaces it");
    drop(producer);
    let file = std::fs::OpenOptions::new().write(true).open(&*path).expect("there");
    file.set_len(600).expect("cut");
    let error = RingConsumer::<Line>::open(&path, StartAt::Latest, &settings()).expect_err("cut");
    assert!(error.to_string().contains("needs 640 bytes, but its file has 600"), "{error}");
}

#[test]
fn a_reader_without_write_permission_can_read() {
    let path = Shm::new("readonly");
    let settings = RingSettings { readers_max: Some(4), mode: 0o440, ..small(8) };
    let mut producer = RingProducer::<Line>::create(&path, &settings).expect("made");
    let plain = ConsumerSettings { register: false, sleeps: false, ..ConsumerSettings::default() };
    let mut reader = RingConsumer::<Line>::open(&path, StartAt::Oldest, &plain).expect("readable");
    producer.push(&line(1));
    assert_eq!(reader.try_recv(), Some(line(1)));
    assert!(!reader.is_registered());
    let received = reader.recv(Wait::Futex { spins: 0 }, Duration::from_millis(1)).expect("no follower");
    assert_eq!(received, Received::TimedOut);
}

/// A process that only reads cannot write to slots and arena.
#[test]
fn readers_map_slots_read_only() {
    let path = Shm::new("maps");
    let settings = RingSettings { capacity: 4096, keep: true, ..RingSettings::default() };
    drop(BlobProducer::<u64>::create(&path, &settings, 1 << 20).expect("made"));
    let name = path.file_name().expect("a name").to_str().expect("text").to_owned();
    let writable = || -> usize {
        let maps = std::fs::read_to_string("/proc/self/maps").expect("a /proc");
        let ours = maps.lines().filter(|line| line.contains(&name) && line.contains(" rw-s "));
        ours.map(|line| {
            let (from, to) = line.split(' ').next().and_then(|range| range.split_once('-')).expect("a range");
            let number = |text| usize::from_str_radix(text, 16).expect("a number");
            number(to) - number(from)
        })
        .sum()
    };
    let reader = RawReader::open(&path, false).expect("a ring");
    assert_eq!(writable(), 0, "a reader that does not sleep writes nothing");
    assert!(reader.announce(1).is_none() && reader.futex().is_none());
    drop(reader);
    let reader = RawReader::open(&path, true).expect("a ring");
    assert_eq!(writable(), 4096, "a reader that sleeps writes the header's page");
    drop(reader);
    let reader = BlobConsumer::<u64>::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("a ring");
    assert!(reader.is_registered());
    assert_eq!(writable(), 4096, "32 entries of a registry lie in the header's page");
}

/// What was sent, by an inline sender that reads the ring.
struct Sent(RawReader, VecDeque<(u64, Vec<u8>)>, u64);

impl InlineSender for Sent {
    fn published(&mut self, sequence: u64) {
        while self.2 < sequence {
            self.2 += 1;
            let mut record = Vec::new();
            assert_eq!(self.0.read(self.2, &mut record), RawRead::Record);
            self.1.push_back((self.2, record));
        }
    }
}

#[test]
fn an_inline_sender_gets_the_published_records() {
    let path = Shm::new("inline");
    let producer = RingProducer::<[u32; 3]>::create(&path, &small(8)).expect("made");
    let reader = producer.reader();
    let mut producer = producer.with_sender(Sent(reader, VecDeque::new(), 0));
    producer.push(&[1, 2, 3]);
    producer.push_batch(&[[4, 5, 6], [7, 8, 9]]);
    let sent = &mut producer.sender().1;
    assert_eq!(sent.pop_front(), Some((1, [1u8, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0].to_vec())));
    assert_eq!(sent.iter().map(|(sequence, _)| *sequence).collect::<Vec<_>>(), [2, 3]);
    let path = Shm::new("inlineblob");
    let producer = BlobProducer::<u64>::create(&path, &small(8), 256).expect("made");
    let reader = producer.reader();
    let mut producer = producer.with_sender(Sent(reader, VecDeque::new(), 0));
    producer.push(&5, 0, b"blob").expect("short");
    let (_, record) = producer.sender().1.pop_front().expect("sent");
    assert_eq!((record[..8].to_vec(), &record[24..]), (vec![5, 0, 0, 0, 0, 0, 0, 0], &b"blob"[..]));
}

/// A producer laps its readers without pause; every word of a record that is accepted tells the same sequence.
#[test]
#[ignore = "slow"]
fn no_record_is_mixed_under_continuous_lapping() {
    let path = Shm::new("torn");
    let mut producer = RingProducer::<Line>::create(&path, &small(2)).expect("made");
    let blobs = Shm::new("tornblob");
    let mut blob_producer = BlobProducer::<u64>::create(&blobs, &small(4), 512).expect("made");
    let done = Arc::new(AtomicBool::new(false));
    let mut reader = open(&path, StartAt::Oldest);
    let mut blob_reader = BlobConsumer::<u64>::open(&blobs, StartAt::Oldest, &settings()).expect("a ring");
    let stop = done.clone();
    let reading = std::thread::spawn(move || {
        let (mut records, mut views, mut last) = (0u64, 0u64, 0);
        while !stop.load(Ordering::Relaxed) {
            while let Some(record) = reader.try_recv() {
                let sequence = reader.cursor() - 1;
                assert_eq!(record, line(sequence), "record {sequence} is torn");
                assert!(sequence > last, "{sequence} after {last}");
                last = sequence;
                records += 1;
                if records % 64 == 0 {
                    break;
                }
            }
            let words = |view: &sluice::internal::ring::BlobView<'_>| {
                (0..view.len() / 8).map(|at| view.word(at)).collect::<Vec<_>>()
            };
            if let Some(Ok((record, words))) = blob_reader.view(words) {
                let all = words.iter().all(|word| *word == Some(record.sequence));
                assert!(all && record.meta == record.sequence, "blob {} is torn: {words:?}", record.sequence);
                views += 1;
            }
        }
        assert_eq!(records + reader.lapped() + 1, reader.cursor());
        assert_eq!(views + blob_reader.lapped() + 1, blob_reader.cursor());
        (records, views)
    });
    let begun = Instant::now();
    let mut sequence = 0u64;
    while begun.elapsed() < Duration::from_secs(2) {
        for _ in 0..100 {
            sequence += 1;
            producer.push(&line(sequence));
            let words = [sequence; 24];
            let length = 8 * (1 + sequence as usize % 24);
            blob_producer.push(&sequence, 0, &zerocopy::IntoBytes::as_bytes(&words)[..length]).expect("short");
        }
    }
    done.store(true, Ordering::Relaxed);
    let (records, views) = reading.join().expect("nothing torn");
    assert!(records > 0 && views > 0, "{records} records and {views} blobs were read");
}

/// A sparse file whose header describes a large ring: reading it uses no memory.
#[test]
fn readers_make_no_pages() {
    use std::os::unix::fs::MetadataExt;
    let (small_path, path) = (Shm::new("pages"), Shm::new("holes"));
    let mut header = {
        drop(RingProducer::<Line>::create(&small_path, &RingSettings { keep: true, ..small(8) }).expect("made"));
        std::fs::read(&*small_path).expect("there")[..128].to_vec()
    };
    const CAPACITY: u64 = 1 << 20;
    header[16..24].copy_from_slice(&CAPACITY.to_le_bytes());
    header[24..32].copy_from_slice(&(CAPACITY - 1).to_le_bytes());
    std::fs::write(&*path, &header).expect("room");
    let file = std::fs::OpenOptions::new().write(true).open(&*path).expect("there");
    file.set_len(128 + CAPACITY * 64).expect("holes need no room");
    let pages = || std::fs::metadata(&*path).expect("there").blocks() * 512 / 4096;
    assert_eq!(pages(), 1);
    let seen = sluice::internal::ring::inspect::inspect(&path).expect("a ring");
    assert_eq!((seen.header.geometry.capacity, seen.head, seen.producer), (CAPACITY, 0, Producer::Died));
    assert_eq!(pages(), 1, "inspected");
    let reader = RawReader::open(&path, true).expect("a ring");
    assert!(pages() <= 2, "opened: {} pages", pages());
    assert!(!reader.is_there(1));
    let mut reader = open(&path, StartAt::Oldest);
    assert_eq!(reader.try_recv(), None);
    assert!(pages() <= 4, "read: {} pages", pages());
}

#[test]
fn a_reader_that_only_polls_follows_a_restart() {
    let path = Shm::new("polls");
    let old = RingProducer::<u64>::create(&path, &small(8)).expect("made");
    let mut reader = RingConsumer::<u64>::open(&path, StartAt::Oldest, &ConsumerSettings::following()).expect("a ring");
    drop(old);

    let mut new = RingProducer::<u64>::create(&path, &small(8)).expect("made");
    new.push(&7);
    assert_eq!(crate::support::wait::until("a record comes", || reader.try_recv()), 7);
    assert_eq!(reader.incarnation(), new.incarnation());
}

#[test]
fn a_wait_reports_the_restart_that_a_poll_has_followed() {
    let path = Shm::new("polls-then-waits");
    let old = RingProducer::<u64>::create(&path, &small(8)).expect("made");
    let mut reader = RingConsumer::<u64>::open(&path, StartAt::Oldest, &ConsumerSettings::following()).expect("a ring");
    drop(old);

    let mut new = RingProducer::<u64>::create(&path, &small(8)).expect("made");
    crate::support::wait::wait("it follows", || {
        reader.try_recv().is_none() && reader.incarnation() == new.incarnation()
    });
    new.push(&7);

    let received = [(); 3].map(|()| reader.recv(Wait::Spin, Duration::ZERO).expect("readable"));
    let restart = Received::Replaced { followed: true, incarnation: new.incarnation() };
    assert_eq!(received, [restart, Received::Record { sequence: 1, record: 7 }, Received::TimedOut]);
}

#[test]
fn a_wait_for_a_blob_reports_the_restart_that_a_poll_has_followed() {
    let path = Shm::new("polls-then-waits-blobs");
    let old = BlobProducer::<u64>::create(&path, &small(8), 2048).expect("made");
    let mut reader = BlobConsumer::<u64>::open(&path, StartAt::Oldest, &ConsumerSettings::following()).expect("a ring");
    drop(old);

    let mut new = BlobProducer::<u64>::create(&path, &small(8), 2048).expect("made");
    new.push(&7, 0, b"body").expect("short");
    let mut body = Vec::new();
    assert_eq!(crate::support::wait::until("a record comes", || reader.try_recv(&mut body)).meta, 7);

    let received = [(); 2].map(|()| reader.recv(Wait::Spin, Duration::ZERO, &mut body).expect("readable"));
    assert_eq!(received, [Received::Replaced { followed: true, incarnation: new.incarnation() }, Received::TimedOut]);
}

#[test]
fn a_smaller_record_is_refused_without_a_signature() {
    let path = Shm::new("smaller");
    let record = sluice::internal::ring::RecordType { bytes: 56, align: 8, name: None };
    let _producer = sluice::internal::ring::BytesProducer::create(&path, &small(8), &record, None).expect("made");
    let error = RingConsumer::<[u64; 6]>::open(&path, StartAt::Oldest, &settings()).expect_err("another size");
    assert!(matches!(error, RingError::Element { found: 64, wanted: 56, .. }), "{error}");
}
