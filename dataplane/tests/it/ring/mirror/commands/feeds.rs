//! What a feed's day asks of a mirror: long bodies, a new ring in the morning, and restarts under load.

use std::net::TcpListener;

use sluice::internal::ring::BlobProducer;
use sluice::internal::ring::raw::RawReader;

use super::*;
use crate::support::command::sluice_line;
use crate::support::wait::together;

fn await_head(ring: &Path, head: u64) {
    until("the ring's head", || RawReader::open(ring, false).ok().filter(|ring| ring.head() == head));
}

#[test]
fn overwritten_bodies_are_one_gap() {
    together(Way::ALL, |way| {
        let (ring, copy, late_copy) = (Shm::new("source"), Shm::new("copy"), Shm::new("late"));
        let settings = RingSettings { capacity: CAPACITY, ..RingSettings::default() };
        let mut source = BlobProducer::<u64>::create(&ring, &settings, 64 * 1024).expect("a ring");
        let mut push = |count| (0..count).for_each(|number| drop(source.push(&number, 0, &[1; 50])));
        let bind = tcp_address();
        let server = serve(&ring, &bind, &way.serve());
        let flags = [way.mirror(), &["--json"]].concat();
        let mirrored = mirror(&bind, &copy, "oldest", &flags);
        push(10);
        await_head(&copy, 10);

        server.halt();
        push(10_000);
        server.signal(Signal::SIGCONT);

        // A new copy begins with the oldest whole record.
        let late = mirror(&bind, &late_copy, "oldest", &flags);
        for (mirrored, copy, gaps) in [(mirrored, &copy, 1), (late, &late_copy, 0)] {
            await_head(copy, 10_010);
            let status = terminate_json(mirrored);
            assert!(status["gaps"] == gaps && status["records"].as_u64() >= Some(1_024), "{way:?}: {status}");
        }
    });
}

#[test]
fn a_restarted_mirror_copies_a_new_ring_from_its_beginning_or_counts_it() {
    let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
    for (day, early, lost) in [(1, 0, 0), (2, 500, 0), (3, CAPACITY + 7, 7)] {
        let mut source = Source::create(&ring, CAPACITY, day);
        source.push(early, 0);
        let server = serve(&ring, &bind, &["--json".into()]);
        let mirrored = mirror(&bind, &copy, "latest", &["--json"]);
        await_head(&copy, early);
        source.push(100, 0);
        await_head(&copy, early + 100);

        drop(source);
        assert_eq!(terminate_json(server)["accepts_failed"], 0);
        let status = terminate_json(mirrored);
        assert!(status["records"] == early + 100 - lost && status["gap_records"] == lost, "day {day}: {status}");
    }
}

#[test]
fn the_end_that_a_stopped_mirror_has_missed_is_a_gap_in_its_old_copy() {
    together(["latest", "oldest"], |from| {
        let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
        let mut source = Source::create(&ring, CAPACITY, 1);
        source.push(10, 0);
        let _server = serve(&ring, &bind, &[]);
        let mirrored = mirror(&bind, &copy, "oldest", &["--json"]);
        await_head(&copy, 10);
        let old_copy = RawReader::open(&copy, false).expect("a ring");
        terminate_json(mirrored);

        source.push(5, 0);
        drop(source);
        let mut source = Source::create(&ring, CAPACITY, 2);
        source.push(3, 0);
        // Another mirror shows when the server has left the old ring.
        let other = Shm::new("other");
        let _other = mirror(&bind, &other, "oldest", &[]);
        await_head(&other, 3);

        let mirrored = mirror(&bind, &copy, from, &["--json"]);
        await_head(&copy, 3);
        assert_eq!((old_copy.head(), terminate_json(mirrored)["gap_records"].as_u64()), (15, Some(5)), "{from}");
    });
}

/// Pauses of 10, 20, 40 and 80 ms end before one of 2.5 s does. Those from 500 ms on would take 5.5 s.
#[test]
fn the_first_new_connections_come_soon() {
    let (quick_copy, slow_copy) = (Shm::new("copy"), Shm::new("copy"));
    let [quick, slow] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let address = |listener: &TcpListener| listener.local_addr().expect("bound").to_string();

    let _default = Process::sluice(&["ring", "mirror", &address(&quick), quick_copy.text()]);
    let first = quick.accept().expect("a connection");
    let _slow = Process::sluice(&["ring", "mirror", &address(&slow), slow_copy.text(), "--reconnect-ms", "2500"]);
    drop((slow.accept().expect("a connection"), first));

    quick.incoming().take(4).for_each(drop);
    slow.set_nonblocking(true).expect("a setting");
    assert!(slow.accept().is_err());
}

#[test]
fn a_reader_that_ends_with_a_copy_is_whole_only_if_the_ring_has_ended() {
    let folder = tempfile::tempdir().expect("a directory");
    let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
    let mut source = Source::create_kept(&ring, CAPACITY, 1, true);
    source.push(10, 0);
    let _server = serve(&ring, &bind, &[]);
    let codes = |ring: &Shm| {
        let lines =
            [format!("ring tail {} --from oldest", ring.text()), format!("ring record {} --out out", ring.text())];
        lines.map(|line| sluice_line(folder.path(), &line).status.code())
    };

    let mirrored = mirror(&bind, &copy, "oldest", &[]);
    await_head(&copy, 10);
    mirrored.terminate();
    assert_eq!(codes(&copy), [Some(3); 2]);

    drop(source);
    let mut mirrored = mirror(&bind, &copy, "oldest", &[]);
    mirrored.logs("gone or stalls");
    mirrored.terminate();
    assert_eq!([codes(&copy), codes(&ring)], [[Some(0); 2]; 2]);
}

#[test]
fn a_ring_above_the_limit_is_refused_with_both_sizes() {
    let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
    let _source = Source::create(&ring, CAPACITY, 1);
    let _server = serve(&ring, &bind, &[]);
    let mut mirrored = mirror(&bind, &copy, "oldest", &["--geometry-max", "512KiB"]);
    mirrored
        .logs("the source's ring needs 1048704 bytes, but the limit is 524288: raise geometry_max (--geometry-max)");
}

#[test]
fn a_played_feed_has_a_slot_for_each_body() {
    let folder = tempfile::tempdir().expect("a directory");
    for line in ["feed generate --protocol deep --messages 9k --out a.pcapng", "feed arbitrate a.pcapng --out store"] {
        assert!(sluice_line(folder.path(), line).status.success(), "{line}");
    }

    for (flags, slots) in [(&[][..], 1 << 17), (&["--capacity", "65536"], 1 << 16)] {
        let ring = Shm::new("played");
        let words = ["ring", "play", "store", ring.text(), "--readers", "1", "--arena", "8MiB"];
        let _player = Process::sluice_in(folder.path(), &[&words, flags].concat());
        assert_eq!(until("the ring", || RawReader::open(&ring, false).ok()).geometry().capacity, slots);
    }
}
