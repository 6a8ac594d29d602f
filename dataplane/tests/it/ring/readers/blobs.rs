//! Blobs, and producers that wait for their readers.

use super::*;

#[test]
fn blobs_can_be_copied_or_read_in_place() {
    let path = Shm::new("blob");
    let mut producer = BlobProducer::<[u8; 12]>::create(&path, &small(16), 1024).expect("made");
    let mut reader = BlobConsumer::<[u8; 12]>::open(&path, StartAt::Oldest, &settings()).expect("a ring");
    let mut out = Vec::new();
    assert!(reader.try_recv(&mut out).is_none());
    for (index, length) in [0, 1, 7, 8, 9, 64, 100, 0, 333].into_iter().enumerate() {
        let blob: Vec<u8> = (0..length).map(|byte| (byte * 7 + index) as u8).collect();
        let sequence = match index % 2 {
            0 => producer.push(&[index as u8; 12], index as u32, &blob).expect("short"),
            _ => producer
                .push_with(&[index as u8; 12], index as u32, length, |writer| {
                    for part in blob.chunks(5) {
                        assert_eq!(writer.write(part), part.len());
                    }
                    assert_eq!((writer.free(), writer.write(&[1])), (0, 0));
                })
                .expect("short"),
        };
        assert_eq!(sequence, index as u64 + 1);
        let seen = reader.view(|view| {
            assert_eq!((view.len(), view.flags()), (length, index as u32));
            let bytes: Vec<u8> = (0..view.len()).map(|at| view.byte(at).expect("inside")).collect();
            assert_eq!((view.byte(length), view.word(length.div_ceil(8))), (None, None));
            bytes
        });
        let (record, bytes) = seen.expect("there").expect("not lapped");
        assert_eq!((record.sequence, record.meta, record.flags), (sequence, [index as u8; 12], index as u32));
        assert_eq!(bytes, blob);
        reader.seek(StartAt::Sequence(sequence));
        reader.try_recv(&mut out).expect("there again");
        assert_eq!(out, blob);
    }
    let error = producer.push(&[0; 12], 0, &[0; 1025]).expect_err("too long");
    assert!(matches!(error, RingError::BlobTooLong { bytes: 1025, max: 1024 }), "{error}");
    producer.push_with(&[0; 12], 0, 20, |writer| assert_eq!(writer.write(&[9; 10]), 10)).expect("short");
    reader.try_recv(&mut out).expect("there");
    assert_eq!(out, [[9u8; 10], [0; 10]].concat(), "what was not written is zero");
}

#[test]
fn blobs_are_read_in_batches() {
    let path = Shm::new("blobbatch");
    let mut producer = BlobProducer::<u64>::create(&path, &small(16), 256).expect("made");
    let mut reader = BlobConsumer::<u64>::open(&path, StartAt::Oldest, &settings()).expect("a ring");
    let empty = (sluice::internal::ring::BlobRecord { sequence: 0, meta: 0, flags: 0 }, 0..0);
    let (mut records, mut out) = (vec![empty; 4], vec![0xee]);
    assert_eq!((reader.recv_batch(&mut records, &mut out), out.len()), (0, 0));
    // The arena holds the last four blobs only: the first two are lost on the way.
    for index in 1..=6u64 {
        producer.push(&(index * 10), index as u32, &[index as u8; 60]).expect("short");
    }
    producer.push(&70, 7, &[]).expect("short");
    let mut seen = Vec::new();
    for wanted in [4, 1, 0] {
        assert_eq!(reader.recv_batch(&mut records, &mut out), wanted);
        for (record, bytes) in &records[..wanted] {
            assert_eq!((record.meta, u64::from(record.flags)), (record.sequence * 10, record.sequence));
            assert!(out[bytes.clone()].iter().all(|byte| u64::from(*byte) == record.sequence));
            seen.push((record.sequence, bytes.len()));
        }
    }
    assert_eq!(seen, [(3, 60), (4, 60), (5, 60), (6, 60), (7, 0)]);
    assert_eq!((reader.lapped(), reader.cursor()), (2, 8));
}

#[test]
fn overwritten_blobs_are_passed_at_once() {
    let path = Shm::new("blobjump");
    let mut producer = BlobProducer::<u64>::create(&path, &small(128), 256).expect("made");
    let open = || BlobConsumer::<u64>::open(&path, StartAt::Oldest, &settings()).expect("a ring");
    let mut early = open();
    for index in 1..=100u64 {
        producer.push(&index, 0, &[1; 64]).expect("short");
    }

    assert!(early.view(|_| ()).expect("there").is_err());
    assert_eq!((early.lapped(), early.cursor()), (96, 97));
    assert_eq!((open().lapped(), open().cursor()), (0, 97));
}

#[test]
fn an_overwritten_blob_is_lapped() {
    let path = Shm::new("bloblap");
    let mut producer = BlobProducer::<u64>::create(&path, &small(16), 256).expect("made");
    let mut reader = BlobConsumer::<u64>::open(&path, StartAt::Oldest, &settings()).expect("a ring");
    for index in 1..=6u64 {
        producer.push(&index, 0, &[index as u8; 64]).expect("short");
    }
    let mut out = Vec::new();
    assert_eq!(reader.try_recv(&mut out).expect("there").sequence, 3);
    assert_eq!((reader.lapped(), out.as_slice()), (2, &[3u8; 64][..]));
    // Overwritten under the eyes of the reader.
    let seen = reader.view(|view| {
        producer.push(&7, 0, &[7; 128]).expect("short");
        view.word(0)
    });
    assert!(seen.expect("there").is_err());
    assert_eq!((reader.lapped(), reader.cursor()), (3, 5));
    producer.push(&8, 0, &[]).expect("short");
    for index in 9..=16u64 {
        producer.push(&index, 0, &[index as u8; 64]).expect("short");
    }
    // An empty blob needs no room: its slot alone decides.
    reader.seek(StartAt::Sequence(8));
    assert_eq!(reader.try_recv(&mut out).map(|record| (record.sequence, out.len())), Some((8, 0)));
}

#[test]
fn a_lossless_producer_waits_for_its_readers() {
    let path = Shm::new("lossless");
    let settings = RingSettings { lossless: true, readers_max: Some(2), ..small(16) };
    let mut producer = RingProducer::<Line>::create(&path, &settings).expect("made");
    // Nobody to wait for.
    for sequence in 1..=100 {
        assert_eq!(producer.try_push(&line(sequence)).expect("free"), sequence);
    }
    let mut slow = open(&path, StartAt::Head);
    let other = open(&path, StartAt::Latest);
    let error = RingConsumer::<Line>::open(&path, StartAt::Latest, &ConsumerSettings::default()).expect_err("full");
    assert!(matches!(error, RingError::ReadersFull { count: 2, .. }), "{error}");
    drop(other);
    for sequence in 101..=116 {
        assert_eq!(producer.try_push(&line(sequence)).expect("free"), sequence);
    }
    assert!(matches!(producer.try_push(&line(117)), Err(RingError::Full)));
    assert_eq!(slow.try_recv(), Some(line(101)));
    assert_eq!(producer.try_push(&line(117)).expect("free"), 117);
    let reader = std::thread::spawn(move || {
        let mut expected = 102;
        while expected <= 20_000 {
            if let Some(record) = slow.try_recv() {
                assert_eq!(record, line(expected));
                expected += 1;
            } else {
                std::thread::yield_now();
            }
        }
        slow.lapped()
    });
    for sequence in 118..=20_000 {
        assert_eq!(producer.push(&line(sequence)), sequence);
    }
    assert_eq!(reader.join().expect("all came in order"), 0);
}

#[test]
fn a_lossless_blob_ring_keeps_unread_blobs() {
    let path = Shm::new("blobless");
    let settings = RingSettings { lossless: true, ..small(64) };
    let mut producer = BlobProducer::<u64>::create(&path, &settings, 4096).expect("made");
    let mut reader = BlobConsumer::<u64>::open(&path, StartAt::Oldest, &self::settings()).expect("a ring");
    let blob = |sequence: u64| vec![sequence as u8; (sequence * 131 % 1500) as usize];
    let reading = std::thread::spawn(move || {
        let mut out = Vec::new();
        for expected in 1..=3_000 {
            let record = loop {
                match reader.try_recv(&mut out) {
                    Some(record) => break record,
                    None => std::thread::yield_now(),
                }
            };
            assert_eq!((record.sequence, record.meta), (expected, expected));
            assert!(out == blob(expected), "blob {expected} is not its own");
        }
        reader.lapped()
    });
    for sequence in 1..=3_000 {
        producer.push(&sequence, 0, &blob(sequence)).expect("short");
    }
    assert_eq!(reading.join().expect("all came whole"), 0);
}

#[test]
fn a_stopped_reader_is_put_out_by_setting() {
    let path = Shm::new("evict");
    let reader_stall_max = Some(Duration::from_millis(20));
    let settings = RingSettings { lossless: true, reader_stall_max, ..small(8) };
    let mut producer = RingProducer::<Line>::create(&path, &settings).expect("made");
    let mut stopped = open(&path, StartAt::Head);
    for sequence in 1..=30 {
        producer.push(&line(sequence));
    }
    assert_eq!(producer.evicted_readers(), 1);
    assert_eq!(stopped.try_recv(), Some(line(23)));
    assert_eq!(stopped.lapped(), 22);
}
