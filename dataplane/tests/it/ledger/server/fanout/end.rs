//! Shutdown, the end of a source, and a source that begins again.

use std::io::ErrorKind;

use sluice::internal::ledger::buffer::Outcome;

use super::*;
use crate::support::wait::BOUND;

#[test]
fn a_drain_finishes_the_live_ledger_and_sends_the_reason() {
    let directory = tempfile::tempdir().expect("a directory");
    // Only the stop may close the silent connection.
    let patient = sluice_settings(|settings| settings.audience.time.request_ns = 3_600_000 * MILLI);
    let mut server = Fanout::start_keeping(patient, directory.path(), 100);
    let mut inside = Raw::subscribe(server.address, "start=1");
    let mut future = Raw::subscribe(server.address, "start=9");
    let mut silent = TcpStream::connect(server.address).expect("connects");
    server.until_is(FanoutCounter::Connections, 3);
    let bytes = ledger_bytes(1, 50_000);
    server.begin(1);
    server.chunks(&bytes[..20_000]);
    assert_eq!((inside.next(), inside.next()), (Got::Begin(1, true), Got::Chunk(1, 0)));
    let stopped = server.stop_beside();
    assert_eq!(future.next(), close(1012, "server draining"), "a subscriber between two ledgers is closed at once");
    silent.set_read_timeout(Some(BOUND)).expect("a time-out");
    let ended = silent.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(ended, Ok(0) | Err(ErrorKind::ConnectionReset)), "and so is who has asked for nothing: {ended:?}");
    server.chunks(&bytes[20_000..]);
    server.end();
    let got = inside.until(is_close);
    assert_eq!(got[got.len() - 2..], [Got::End(1, true), close(1012, "server draining")]);
    assert!(inside.payload == bytes);
    drop((inside, future));
    stopped.join().expect("the control thread is well").expect("drains");
    assert!(TcpStream::connect(server.address).is_err(), "the server accepts no new client");
    let server = Fanout::start_keeping(settings(), directory.path(), 100);
    server.until_is(FanoutCounter::Latest, 1);
}

#[test]
fn a_drain_is_bounded() {
    let mut server = Fanout::start(sluice_settings(|settings| settings.drain_ns = 300 * MILLI));
    let mut raw = Raw::subscribe(server.address, "start=1");
    server.begin(1);
    assert_eq!(raw.next(), Got::Begin(1, true));
    let stopped = server.stop_beside();
    assert_eq!(raw.next(), close(1012, "server draining"), "inside a ledger that does not end");
    drop(raw);
    stopped.join().expect("the control thread is well").expect("drains");
}

#[test]
fn the_end_of_a_source_has_its_closes() {
    for (outcome, query, expected, ending) in [
        (Outcome::Ended, "start=1", close(1000, "source ended"), Ok(())),
        (Outcome::Ended, "start=1&end=2", close(1000, ""), Ok(())),
        (Outcome::Ended, "start=1&end=9", close(1001, "source ended before range complete"), Ok(())),
        (Outcome::Failed, "start=1", close(1011, "source failed"), Err("it gave no reason".to_string())),
    ] {
        let mut server = Fanout::start(settings());
        let mut raw = Raw::subscribe(server.address, query);
        server.ledger(1, &ledger_bytes(1, 100));
        server.ledger(2, &ledger_bytes(2, 100));
        server.finish(outcome);
        let got = raw.until(is_close);
        assert_eq!(got.last(), Some(&expected), "{query}");
        assert_eq!(got.iter().filter(|got| matches!(got, Got::End(..))).count(), 2);
        drop(raw);
        let end = crate::support::wait::until("the server's end", || server.view.end.get().cloned());
        assert_eq!(end, ending);
    }
}

#[test]
fn a_ledger_that_begins_again_is_given_from_its_new_beginning() {
    let mut server = Fanout::start(settings());
    let mut raw = Raw::subscribe(server.address, "start=5");
    let mut late = Raw::subscribe(server.address, "start=0");
    let bytes = ledger_bytes(5, 40_000);
    server.begin(5);
    server.chunks(&bytes[..20_000]);
    assert_eq!((raw.next(), raw.next()), (Got::Begin(5, true), Got::Chunk(5, 0)));
    assert_eq!((late.next(), late.next()), (Got::Begin(5, true), Got::Chunk(5, 0)));
    server.begin(5);
    assert_eq!((raw.next(), late.next()), (Got::Begin(5, true), Got::Begin(5, true)));
    raw.payload.clear();
    server.chunks(&bytes);
    server.end();
    let chunks = |got: Vec<Got>| got.iter().filter(|got| matches!(got, Got::Chunk(..))).count();
    assert_eq!(chunks(raw.until(is_end(5))), 3);
    assert!(raw.payload == bytes);
    server.until_is(FanoutCounter::Restarts, 1);
    assert_eq!(chunks(late.until(is_end(5))), 3);
    let replay = Raw::subscribe(server.address, "start=5&end=5").until(is_close);
    assert_eq!(replay.len(), 6, "what is kept is the second one: {replay:?}");
}

#[test]
#[ignore = "slow"]
fn a_source_that_does_not_continue_begins_another_run() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut server = Fanout::start_keeping(settings(), directory.path(), 100);
    (1..=3).for_each(|sequence| server.ledger(sequence, &ledger_bytes(sequence, 100)));
    let before = server.view.run();
    let mut raw = Raw::subscribe(server.address, "start=1");
    raw.until(is_end(3));
    server.until(FanoutCounter::Written, 3);
    server.ledger(9, &ledger_bytes(9, 100));
    assert_eq!(raw.next(), close(1012, "retention reset"));
    raw = Raw::subscribe(server.address, "start=9");
    assert_eq!(raw.until(is_end(9)).len(), 3);
    assert_ne!(server.view.run(), before);
    assert!(raw.head.contains(&server.view.run()), "{}", raw.head);
    assert_eq!(Raw::subscribe(server.address, "start=3").next(), close(4001, "too far behind: oldest=9 latest=9"));
    // A relay says itself that its upstream is another one; what that announces is announced here.
    let upstream = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee; net=0707070707070707";
    server.push(SourceEvent::Run(upstream.into()));
    assert_eq!(raw.next(), close(1012, "retention reset"));
    server.ledger(50, &ledger_bytes(50, 100));
    raw = Raw::subscribe(server.address, "start=50");
    assert_eq!(raw.until(is_end(50)).len(), 3);
    assert!(raw.head.contains(upstream), "{}", raw.head);
    // The same one again: ledgers are missing, and the name stays.
    server.push(SourceEvent::Run(upstream.into()));
    assert_eq!(raw.next(), close(1012, "retention reset"));
    server.ledger(60, &ledger_bytes(60, 100));
    server.until_is(FanoutCounter::Latest, 60);
    assert_eq!(server.view.run(), upstream);
    // The stop would wait 10 s for a client that does not answer its close.
    drop(raw);
    server.stop().expect("drains");
    let server = Fanout::start_keeping(settings(), directory.path(), 100);
    assert_eq!(server.view.run(), upstream);
    server.until_is(FanoutCounter::Oldest, 60);
}

#[test]
#[ignore = "slow"]
fn nothing_is_left_of_a_server_that_was_stopped() {
    let mut server = Fanout::start(sluice_settings(|settings| settings.drain_ns = 0));
    let mut raws: Vec<Raw> = (0..10).map(|_| Raw::subscribe(server.address, "")).collect();
    let silent = TcpStream::connect(server.address).expect("connects");
    server.until_is(FanoutCounter::Connections, 11);
    server.begin(1);
    server.stop().expect("ends");
    for raw in &mut raws {
        assert_eq!(raw.until(|got| *got == Got::Eof).last(), Some(&Got::Eof));
    }
    assert!(matches!((&silent).read(&mut [0]), Ok(0) | Err(_)));
    assert!(TcpStream::connect(server.address).is_err());
}
