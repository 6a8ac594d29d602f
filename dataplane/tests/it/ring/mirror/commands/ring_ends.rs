//! Records that can be missing around a producer's restart are reported, and an ordinary restart is no loss.

use std::os::unix::fs::FileExt;

use super::*;
use crate::support::command::sluice_line;
use crate::support::wait::together;

/// Mirrors 100 records. `outage` ends the server and the producer, and then both start again.
/// With `heartbeat`, the idle producer counts as stalled.
/// Returns the mirror's gaps, their records, and the `lapped` of a reader of the old copy.
fn losses_after(way: Way, heartbeat: bool, outage: impl FnOnce(Source, Process, &mut Process)) -> [u64; 3] {
    let ring = Shm::new("source");
    let copy = Shm::new("copy");
    let mut source =
        Source::create_with(&ring, 1, &RingSettings { capacity: CAPACITY, heartbeat, ..RingSettings::default() });
    source.push(100, 0);
    let bind = tcp_address();
    let server = serve(&ring, &bind, &way.serve());
    let mut mirrored = mirror(&bind, &copy, "oldest", &[way.mirror(), &["--json"]].concat());
    let mut reader = Checker::attach(&copy, 1);
    reader.whole_until(100);
    outage(source, server, &mut mirrored);
    let mut source = Source::create(&ring, CAPACITY, 2);
    source.push(50, 0);
    let _server = serve(&ring, &bind, &way.serve());
    Checker::attach_new(&copy, 2).whole_until(50);
    until("the end of the old copy", || (reader.take() == 0 && reader.ring.lag() == 0).then_some(()));
    let status = terminate_json(mirrored);
    let count = |key: &str| status[key].as_u64().expect("a counter");
    [count("gaps"), count("gap_records"), reader.lapped()]
}

#[test]
fn a_mirror_counts_one_record_for_an_end_that_it_has_not_seen() {
    together(Way::ALL, |way| {
        let losses = losses_after(way, false, |mut source, server, _| {
            server.terminate();
            source.push(100, 0);
        });
        assert_eq!(losses, [1, 1, 1], "{way:?}");
    });
}

#[test]
fn a_stall_is_not_the_end_of_a_ring() {
    let losses = losses_after(Way::Tcp, true, |mut source, server, mirrored| {
        source.ring.beat();
        mirrored.logs("gone or stalls");
        server.terminate();
        source.push(100, 0);
    });
    assert_eq!(losses, [1, 1, 1]);
}

#[test]
fn a_producer_that_ends_before_its_server_leaves_no_gap() {
    together(Way::ALL, |way| {
        let stopped = losses_after(way, false, |source, server, _| {
            drop(source);
            server.terminate();
        });
        let killed = losses_after(way, false, |source, server, mirrored| {
            drop(source);
            mirrored.logs("gone or stalls");
            server.kill();
        });
        assert_eq!([stopped, killed], [[0; 3]; 2], "{way:?}");
    });
}

/// A feed's sequence numbers can begin again, so they do not show such a loss.
#[test]
fn a_feed_that_outlasts_its_server_has_a_gap_at_its_end() {
    let folder = tempfile::tempdir().expect("a directory");
    for line in ["feed generate --protocol deep --messages 9k --out a.pcapng", "feed arbitrate a.pcapng --out store"] {
        assert!(sluice_line(folder.path(), line).status.success(), "{line}");
    }
    let ring = Shm::new("source");
    let copy = Shm::new("copy");
    let bind = tcp_address();
    let play = || Process::sluice_in(folder.path(), &["ring", "play", "store", ring.text(), "--rate", "50"]);
    let player = play();
    let server = serve(&ring, &bind, &[]);
    let mirrored = mirror(&bind, &copy, "oldest", &["--json"]);
    let mut tail = Process::sluice(&["ring", "tail", copy.text(), "--follow"]);
    tail.until("a message", |tail| tail.printed().find(" message "));
    server.terminate();
    player.terminate();
    let _again = [play(), serve(&ring, &bind, &[])];
    tail.until("a loss", |tail| tail.printed().find("records were missed"));
    assert_eq!(terminate_json(mirrored)["gaps"], 1);
}

/// The hub's copy has no mark, so its server must not call its head the end.
#[test]
fn a_leaf_counts_the_end_that_its_hub_has_not_proved() {
    together(Way::ALL, |way| {
        let (ring, hub, leaf) = (Shm::new("source"), Shm::new("hub"), Shm::new("leaf"));
        let (bind, site) = (tcp_address(), tcp_address());
        let mut source = Source::create(&ring, CAPACITY, 1);
        source.push(100, 0);
        let _servers = [serve(&ring, &bind, &[]), serve(&hub, &site, &way.serve())];
        let first = mirror(&bind, &hub, "oldest", &[]);
        let _leaf = mirror(&site, &leaf, "oldest", way.mirror());
        let mut reader = Checker::attach(&leaf, 1);
        reader.whole_until(100);

        first.terminate();
        std::fs::remove_file(hub.path()).expect("a copy");
        source.push(50, 0);
        drop(source);
        let mut source = Source::create(&ring, CAPACITY, 2);
        source.push(10, 0);
        // A new server cannot have the old ring any more.
        let other = tcp_address();
        let _again = [serve(&ring, &other, &[]), mirror(&other, &hub, "oldest", &[])];

        Checker::attach_new(&leaf, 2).whole_until(10);
        until("the end of the old copy", || (reader.take() == 0 && reader.ring.lag() == 0).then_some(()));
        assert_eq!(reader.lapped(), 1, "{way:?}");
    });
}

#[test]
fn a_ring_that_began_and_ended_between_two_servers_is_counted() {
    together(Way::ALL, |way| {
        let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
        let first = ten_records(&ring, 1);
        let server = serve(&ring, &bind, &way.serve());
        let _mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        let mut reader = Checker::attach(&copy, 1);
        reader.whole_until(10);

        drop(first);
        server.terminate();
        drop(ten_records(&ring, 2));
        let _again = (ten_records(&ring, 3), serve(&ring, &bind, &way.serve()));

        Checker::attach_new(&copy, 3).whole_until(10);
        reader.ring.follow().expect("a copy");
        assert_eq!(reader.lapped(), 1, "{way:?}");
    });
}

fn ten_records(ring: &Shm, history: u64) -> Source {
    let mut source = Source::create(ring, CAPACITY, history);
    source.push(10, 0);
    source
}

/// Replaces a ring by those of `histories` during a pause of its server. Returns the `lapped` of a reader of the copy.
/// `is_linked`: without it, the first ring states nothing, as one of ringfire or of 0.8.0.
fn lapped_after_pause(is_linked: bool, histories: &[u64], pause: Duration) -> u64 {
    let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
    let mut source = ten_records(&ring, 1);
    if !is_linked {
        let file = std::fs::OpenOptions::new().write(true).open(ring.path()).expect("a ring");
        file.write_all_at(&[0; 8], 40).expect("its state");
    }
    let (server, _mirrored) = (serve(&ring, &bind, &[]), mirror(&bind, &copy, "oldest", &[]));
    let mut reader = Checker::attach(&copy, 1);
    reader.whole_until(10);

    server.halt();
    for history in histories {
        drop(source);
        source = ten_records(&ring, *history);
    }
    std::thread::sleep(pause);
    server.signal(Signal::SIGCONT);

    Checker::attach_new(&copy, histories[histories.len() - 1]).whole_until(10);
    reader.ring.follow().expect("a copy");
    reader.lapped()
}

#[test]
fn a_paused_server_counts_a_ring_that_it_may_have_missed() {
    let long = Duration::from_millis(1_100);
    assert_eq!(lapped_after_pause(true, &[2, 3], Duration::ZERO), 1);
    assert_eq!(lapped_after_pause(true, &[2], long), 0);
    assert_eq!(lapped_after_pause(false, &[2, 3], long), 1);
}

#[test]
fn following_commands_that_end_after_their_mirror_report_the_missing_end() {
    let folder = tempfile::tempdir().expect("a directory");
    let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
    let _source = (ten_records(&ring, 1), serve(&ring, &bind, &[]));
    let mirrored = mirror(&bind, &copy, "oldest", &[]);
    Checker::attach(&copy, 1).whole_until(10);
    let mut recorder =
        Process::sluice_in(folder.path(), &["ring", "record", copy.text(), "--follow", "--out", "store"]);
    until("the recorder has the ring", || folder.path().join("store").exists().then_some(()));
    let tail = || Process::sluice(&["ring", "tail", copy.text(), "--follow", "--idle", "300ms"]).wait().code();
    assert_eq!(tail(), Some(0));

    mirrored.terminate();
    assert_eq!(tail(), Some(3));
    recorder.signal(Signal::SIGTERM);
    assert_eq!(recorder.wait().code(), Some(3));
    recorder.logs("1 mirror stopped before the end of the ring");
}

#[test]
fn a_paused_reader_counts_a_copy_that_it_has_never_seen() {
    let (ring, copy, bind) = (Shm::new("source"), Shm::new("copy"), tcp_address());
    let _programs = [serve(&ring, &bind, &[]), mirror(&bind, &copy, "oldest", &[])];
    let produce = |history| {
        let _source = ten_records(&ring, history);
        let mut reader = Checker::attach_new(&copy, history);
        reader.whole_until(10);
        reader.ring
    };

    let mut readers = [1, 2, 3].map(produce);
    for (reader, lapped) in readers.iter_mut().zip([1, 0]) {
        reader.follow().expect("a copy");
        assert_eq!((reader.try_recv().map(|record| record[1]), reader.lapped()), (Some(3), lapped));
    }
}

#[test]
fn paused_readers_warn_of_the_records_between_two_rings() {
    let folder = tempfile::tempdir().expect("a directory");
    let ring = Shm::new("source");
    let produce = |history| {
        let mut source = Source::create(&ring, CAPACITY, history);
        source.push(100, 0);
        source
    };
    let first = produce(1);
    let mut tail = Process::sluice(&["ring", "tail", ring.text(), "--follow", "--from", "oldest", "--limit", "200"]);
    let recorder = Process::sluice_in(folder.path(), &["ring", "record", ring.text(), "--follow", "--out", "store"]);
    tail.until("the last record", |tail| tail.printed().find("\n100 "));
    until("the recorder has the ring", || folder.path().join("store").exists().then_some(()));
    let mut readers = [tail, recorder];
    readers.iter().for_each(Process::halt);
    drop(first);
    drop(produce(2));
    let _third = produce(3);
    let warning = format!("warning: {} is a new ring: records between two rings cannot be counted", ring.text());
    for reader in &mut readers {
        reader.signal(Signal::SIGCONT);
        reader.logs(&warning);
    }
    readers[1].signal(Signal::SIGTERM);
    for mut reader in readers {
        assert_eq!(reader.wait().code(), Some(0));
        assert_eq!(reader.log().matches(&warning).count(), 1);
    }
}
