//! Restarts and silence of producer, server and mirror.

use std::process::{Command, Stdio};

use sluice::internal::ring::Producer;

use super::*;
use crate::support::wait::together;

#[test]
fn a_killed_mirror_resumes_its_file_without_a_gap() {
    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, CAPACITY, 5);
        let bind = tcp_address();
        let _served = serve(&ring, &bind, &way.serve());
        let mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        source.push(1_000, 16);
        let mut reader = Checker::attach(&copy, 5);
        reader.whole_until(1_000);
        mirrored.kill();
        source.push(1_000, 16);
        let _again = mirror(&bind, &copy, "resume", way.mirror());
        // The same file continues: the reader keeps its position.
        reader.whole_until(2_000);
        source.push(10, 1);
        reader.whole_until(2_010);
    }
}

#[test]
fn a_killed_serve_is_found_again_without_a_gap() {
    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, CAPACITY, 6);
        let (bind, more) = (tcp_address(), way.serve());
        let served = serve(&ring, &bind, &more);
        let _mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        source.push(1_000, 16);
        let mut reader = Checker::attach(&copy, 6);
        reader.whole_until(1_000);
        served.kill();
        source.push(1_000, 16);
        let _again = serve(&ring, &bind, &more);
        reader.whole_until(2_000);
        source.push(10, 1);
        reader.whole_until(2_010);
    }
}

/// A new producer is a new history, in a new file. The reader notices the new file, and follows it.
#[test]
#[ignore = "slow"]
fn a_restarted_producer_is_followed_with_a_new_file() {
    for (way, killed) in Way::ALL.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create_kept(&ring, CAPACITY, 7, killed);
        let bind = tcp_address();
        let _served = serve(&ring, &bind, &way.serve());
        let _mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        source.push(1_000, 16);
        let mut reader = Checker::attach(&copy, 7);
        reader.whole_until(1_000);
        drop(source);
        let mut source = Source::create(&ring, CAPACITY, 8);
        // Past the first history's number, so that a splice would not be seen by sequence.
        source.push(1_500, 16);
        until("the reader notices it", || (reader.ring.producer() == Producer::Replaced).then_some(()));
        assert_eq!(reader.take(), 0, "{way:?}: nothing of the new history is in the old file");
        let mut reader = Checker::attach(&copy, 8);
        reader.until(1_500);
        source.push(10, 1);
        reader.until(1_510);
        assert_eq!(reader.holes, [], "{way:?}");
    }
}

#[test]
fn a_serve_waits_for_its_ring() {
    let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
    let bind = tcp_address();
    let mut served = serve(&ring, &bind, &[]);
    let _mirrored = mirror(&bind, &copy, "oldest", &[]);
    served.logs("no ring to serve yet");
    let mut source = Source::create(&ring, CAPACITY, 9);
    source.push(100, 1);
    Checker::attach(&copy, 9).whole_until(100);
}

/// While a source says nothing, the copy's own heartbeat stops, and its readers can tell; it beats again afterwards.
#[test]
fn a_silent_source_shows_in_the_copy() {
    together(Way::ALL, |way| {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, CAPACITY, 10);
        let bind = tcp_address();
        let served = serve(&ring, &bind, &way.serve());
        let mut mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        source.push(10, 1);
        let mut reader = Checker::attach(&copy, 10);
        reader.whole_until(10);
        assert_eq!(reader.ring.producer(), Producer::Alive, "{way:?}");
        served.halt();
        until("the stall is seen", || (reader.ring.producer() == Producer::Stalled).then_some(()));
        mirrored.logs("the source is silent");
        served.signal(Signal::SIGCONT);
        until("the beat is seen", || (reader.ring.producer() == Producer::Alive).then_some(()));
        source.push(10, 1);
        reader.whole_until(20);
    });
}

/// A producer that dies while its serve lives on shows in the copy, and in the copy's copy, as a stall; a hub that takes its
/// file over again shows as alive.
#[test]
#[ignore = "slow"]
fn mirrors_and_their_mirrors_notice_a_dead_producer() {
    together(Way::ALL, |way| {
        let (ring, hub, leaf) = (Shm::new("source"), Shm::new("hub"), Shm::new("leaf"));
        let mut source = Source::create_kept(&ring, CAPACITY, 20, true);
        let (bind, site) = (tcp_address(), tcp_address());
        let _serve = serve(&ring, &bind, &way.serve());
        let first = mirror(&bind, &hub, "oldest", way.mirror());
        let _site = serve(&hub, &site, &way.serve());
        let _leaf = mirror(&site, &leaf, "oldest", way.mirror());
        source.push(10, 1);
        let mut readers = [Checker::attach(&hub, 20), Checker::attach(&leaf, 20)];
        readers.iter_mut().for_each(|reader| reader.whole_until(10));
        let all = |readers: &mut [Checker; 2], wanted: Producer| {
            until(&format!("{way:?}: {wanted:?}"), || {
                readers.iter_mut().all(|reader| reader.ring.producer() == wanted).then_some(())
            });
        };
        all(&mut readers, Producer::Alive);
        // The hub is killed and takes its file over: the leaf notices both.
        first.kill();
        until("the leaf stalls", || (readers[1].ring.producer() == Producer::Stalled).then_some(()));
        let _hub = mirror(&bind, &hub, "resume", way.mirror());
        until("the leaf continues", || (readers[1].ring.producer() == Producer::Alive).then_some(()));
        readers[0] = Checker::attach(&hub, 20);
        drop(source);
        all(&mut readers, Producer::Stalled);
        let mut source = Source::create(&ring, CAPACITY, 21);
        source.push(5, 1);
        Checker::attach_new(&leaf, 21).until(5);
    });
}

/// A server that stops after its producer does not make the producer run again: the mirror's log does not report that.
#[test]
fn the_end_of_a_connection_does_not_change_the_state_of_the_producer() {
    together(Way::ALL, |way| {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create_kept(&ring, CAPACITY, 22, true);
        let bind = tcp_address();
        let served = serve(&ring, &bind, &way.serve());
        let mut mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        source.push(10, 1);
        Checker::attach(&copy, 22).whole_until(10);
        drop(source);
        mirrored.logs("the source's producer is gone or stalls");
        served.terminate();
        mirrored.logs("connection ended");
        // The pass that ends a connection logs what it changed: another line is the proof that it is over.
        mirrored.logs("no connection to the source");
        assert!(!mirrored.log().contains("is there again"), "{way:?}: {}", mirrored.log());
    });
}

/// The pause is for sources that are not there: one that restarts is followed at once, each time.
#[test]
#[ignore = "slow"]
fn every_restart_of_a_producer_is_followed_without_a_pause() {
    let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
    let mut source = Source::create(&ring, CAPACITY, 1);
    source.push(10, 0);
    let bind = tcp_address();
    let _served = serve(&ring, &bind, &[]);
    until("it listens", || std::net::TcpStream::connect(&bind).ok());
    let log = ["ring", "mirror", &bind, copy.text(), "--from", "oldest", "--reconnect-ms", "3600000"];
    let _mirrored = Process::sluice(&log);
    Checker::attach_new(&copy, 1).whole_until(10);
    for history in 2..5 {
        // Long enough for a session that counts.
        std::thread::sleep(Duration::from_millis(1_500));
        drop(source);
        source = Source::create(&ring, CAPACITY, history);
        source.push(10, 0);
        Checker::attach_new(&copy, history).whole_until(10);
    }
}

const SOURCE: &str = "SLUICE_TEST_SOURCE";

/// Not a test by itself: the producer that the next one kills.
#[test]
fn plays_the_source() {
    let Ok(words) = std::env::var(SOURCE) else { return };
    let (path, history) = words.split_once(' ').expect("a path and a number");
    let mut source = Source::create(Path::new(path), CAPACITY, history.parse().expect("a number"));
    loop {
        source.push(16, 16);
    }
}

/// kill -9 of the producer's process while it publishes; the next one is another history.
#[test]
#[ignore = "slow"]
fn a_producer_killed_as_it_publishes_is_followed() {
    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let bind = tcp_address();
        let _served = serve(&ring, &bind, &way.serve());
        let _mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        for history in 1..6 {
            let mut command = Command::new(std::env::current_exe().expect("a test binary"));
            command.args(["--exact", "ring::mirror::commands::restarts::plays_the_source", "--nocapture"]);
            command.env(SOURCE, format!("{} {history}", ring.text())).stdin(Stdio::null());
            let producer = Process::start(&mut command);
            let mut reader = Checker::attach_new(&copy, history);
            reader.until(500);
            // Not at rest: it publishes in this moment.
            producer.kill();
            let dead = || (reader.ring.producer() != Producer::Alive).then_some(());
            until("the reader notices it", dead);
            reader.take();
            assert_eq!(reader.holes, [], "{way:?}: history {history} is whole up to its end");
        }
    }
}
