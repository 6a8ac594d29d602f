//! A writer makes its file again when it is deleted or replaced. Attached readers continue, and new ones find all records.

use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};

use sluice::internal::metrics::client;
use sluice::internal::ring::inspect::inspect;
use sluice::internal::ring::{
    BlobConsumer, BlobProducer, ConsumerSettings, Producer, Received, RingConsumer, RingProducer, RingSettings,
    StartAt, Wait,
};

use crate::support::ring::lines::{Line, line, small};
use crate::support::ring::mirrors::{Checker, Shm, Source, tcp_address};
use crate::support::wait::{BOUND, until};
use crate::support::{self, Process, in_own_process};

fn remove(ring: &Shm) {
    std::fs::remove_file(ring.path()).expect("there");
}

#[test]
fn an_idle_writer_makes_its_file_again() {
    in_own_process(|| {
        let ring = Shm::new("restored-idle");
        let mut source = Source::create(&ring, 64, 1);
        std::fs::set_permissions(ring.path(), std::fs::Permissions::from_mode(0o604)).expect("ours");
        source.push(10, 0);
        // It only polls, and never checks the producer.
        let mut polling = Checker::attach(&ring, 1);
        let mut tail = Process::sluice(&["ring", "tail", ring.text(), "--from", "oldest"]);
        tail.until("the first records", |tail| (tail.printed().lines().count() == 10).then_some(()));
        let inline = source.ring.reader();
        remove(&ring);
        until("a new file", || (source.ring.restored_files() == 1).then_some(()));
        let mut late = Checker::attach(&ring, 1);
        late.whole_until(10);
        assert_eq!((late.first, late.ring.producer()), (Some(1), Producer::Alive));
        // A copy without a writer takes the place of the new file, before the writer has moved to that.
        let stale = Shm::new("restored-stale");
        std::fs::copy(ring.path(), stale.path()).expect("room");
        std::fs::rename(stale.path(), ring.path()).expect("ours");
        until("another new file", || (source.ring.restored_files() == 2).then_some(()));
        source.push(20, 0);
        [polling.take(), late.take()].into_iter().zip([30, 20]).for_each(|(got, all)| assert_eq!(got, all));
        assert_eq!((polling.lapped(), late.lapped(), inline.head()), (0, 0, 30));
        assert_eq!(std::fs::metadata(ring.path()).expect("there").permissions().mode() & 0o777, 0o604);
        tail.until("all records", |tail| (tail.printed().lines().count() >= 30).then_some(()));
        assert!(tail.printed().lines().zip(1..).all(|(line, at)| line.starts_with(&format!("{at} "))));
        assert_eq!(tail.log(), "");
        drop(source);
        assert!(!ring.exists());
    });
}

#[test]
fn a_lossless_ring_loses_nothing_while_its_file_is_deleted() {
    in_own_process(|| {
        let ring = Shm::new("restored-lossless");
        let body = |sequence: u64| (0..sequence % 300).map(|at| (sequence + at) as u8).collect::<Vec<u8>>();
        let settings = RingSettings { lossless: true, ..small(64) };
        let mut producer = BlobProducer::<u64>::create(&ring, &settings, 4_096).expect("made");
        let mut reader =
            BlobConsumer::<u64>::open(&ring, StartAt::Oldest, &ConsumerSettings::default()).expect("a ring");
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let read = scope.spawn(|| {
                let (mut next, mut blob) = (1, Vec::new());
                while let Received::Record { record, .. } =
                    reader.recv(Wait::default(), BOUND, &mut blob).expect("readable")
                {
                    assert_eq!((record.sequence, record.meta, &blob), (next, next, &body(next)));
                    next += 1;
                }
                (next - 1, reader.lapped())
            });
            scope.spawn(|| {
                for _ in 0..3 {
                    remove(&ring);
                    until("a new file", || inspect(&ring).ok());
                }
                is_over.store(true, Ordering::Relaxed);
            });
            while !is_over.load(Ordering::Relaxed) && !read.is_finished() {
                let sequence = producer.sequence() + 1;
                producer.push(&sequence, 0, &body(sequence)).expect("short");
            }
            let last = producer.sequence();
            drop(producer);
            assert_eq!(read.join().expect("it ends well"), (last, 0));
        });
    });
}

#[test]
fn a_slow_reader_gets_the_records_of_a_writer_that_has_ended() {
    in_own_process(|| {
        let ring = Shm::new("restored-ended");
        let mut producer = RingProducer::<Line>::create(&ring, &small(64)).expect("made");
        let mut reader =
            RingConsumer::<Line>::open(&ring, StartAt::Oldest, &ConsumerSettings::default()).expect("a ring");
        remove(&ring);
        until("a new file", || inspect(&ring).ok());
        (1..=20).for_each(|sequence| _ = producer.push(&line(sequence)));
        drop(producer);
        for sequence in 1..=20 {
            assert_eq!(
                reader.recv(Wait::default(), BOUND).expect("readable"),
                Received::Record { sequence, record: line(sequence) }
            );
        }
        assert_eq!((reader.recv(Wait::default(), BOUND).expect("readable"), reader.lapped()), (Received::Died, 0));
    });
}

#[test]
fn a_served_ring_and_its_mirror_are_made_again_and_reported() {
    in_own_process(|| {
        let folder = tempfile::tempdir().expect("a folder");
        let (ring, copy, address, control) =
            (Shm::new("restored-source"), Shm::new("restored-copy"), tcp_address(), tcp_address());
        let mut source = Source::create(&ring, 4_096, 1);
        source.push(100, 0);
        let config = format!(
            "[[core]]\nname = \"all\"\ncpu = 0\n{}\
         [[ring.serve]]\nname = \"out\"\ncore = \"all\"\nring = \"{}\"\nbind = \"{address}\"\n\
         [[ring.mirror]]\nname = \"in\"\ncore = \"all\"\nsource = \"{address}\"\nring = \"{}\"\nfrom = \"oldest\"\n",
            support::control(&format!("listen = \"{control}\"")),
            ring.text(),
            copy.text()
        );
        std::fs::write(folder.path().join("sluice.toml"), config).expect("room");
        let mut running = Process::sluice_in(folder.path(), &["run", "sluice.toml"]);
        let page = |path: &str, text: &str| {
            client::get(control.parse().expect("an address"), path).ok().filter(|page| page.contains(text))
        };
        let mut attached = Checker::attach(&copy, 1);
        attached.whole_until(100);
        remove(&ring);
        // A file that is no ring is never replaced.
        let other = Shm::new("restored-other");
        std::fs::write(other.path(), "notes").expect("room");
        std::fs::rename(other.path(), copy.path()).expect("ours");
        until("the health reason", || page("/status", "ring_missing"));
        source.push(100, 0);
        attached.whole_until(200);
        assert!(matches!(attached.ring.producer(), Producer::Alive | Producer::Stalled));
        assert_eq!(std::fs::read(copy.path()).expect("there"), b"notes");
        remove(&copy);
        until("the counter", || page("/metrics", "sluice_ring_mirror_restored_files_total{mirror=\"in\"} 1"));
        source.push(100, 0);
        let mut late = Checker::attach(&copy, 1);
        late.whole_until(300);
        attached.whole_until(300);
        assert_eq!((late.first, source.ring.restored_files()), (Some(1), 1));
        running.logs("made it again");
    });
}
