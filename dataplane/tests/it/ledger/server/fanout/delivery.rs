//! Live and replayed ledgers, slow subscribers and the memory for them.

use sluice::internal::ledger::encode::chunker::{ChunkSizes, Chunker};
use sluice::internal::ledger::encode::compress::ChunkCompressor;

use super::*;
use crate::support::ledger::fanout::RUN;

/// (sequence, live, discarded partials) of a range, whose ledgers are compared.
fn follow(url: &str, start: u32, end: u32, bytes: impl Fn(u32) -> Vec<u8>) -> Vec<(u32, bool, u32)> {
    let mut follower = follower(url, start, end);
    let mut got = Vec::new();
    while let Some(received) = follower.next().expect("a stream") {
        let ledger = received.ledger;
        assert!(ledger.bytes == bytes(ledger.sequence), "ledger {}", ledger.sequence);
        got.push((ledger.sequence, ledger.is_live(), ledger.discarded_partials));
    }
    got
}

#[test]
fn a_subscriber_gets_each_message_as_it_appears() {
    let mut server = Fanout::start(settings());
    let mut raw = Raw::subscribe(server.address, "start=5");
    assert!(raw.head.contains(&format!("Sluice-Run: {RUN}\r\n")), "{}", raw.head);
    assert!(!raw.head.contains("Sluice-Flows"), "{}", raw.head);
    let bytes = ledger_bytes(5, 100_000);
    server.begin(5);
    assert_eq!(raw.next(), Got::Begin(5, true));
    server.chunks(&bytes);
    for index in 0..6 {
        assert_eq!(raw.next(), Got::Chunk(5, index));
    }
    server.end();
    assert_eq!((raw.next(), raw.next()), (Got::Chunk(5, 6), Got::End(5, true)));
    assert!(raw.payload == bytes);
    server.ledger(6, &[]);
    assert_eq!((raw.next(), raw.next()), (Got::Begin(6, true), Got::End(6, true)));
    let health = ask(&server, b"GET /healthz HTTP/1.1\r\n\r\n");
    let body = format!(
        "{{\"oldest\":5,\"latest\":6,\"subscribers\":1,\"live_abandons\":0,\"raw_fallbacks\":0,\"run\":\"{RUN}\""
    );
    assert!(health.starts_with("HTTP/1.1 200 ") && health.contains(&body), "{health}");
}

#[test]
fn a_client_that_waits_for_a_ledger_gets_it_live() {
    let mut server = Fanout::start(settings());
    let mut raw = Raw::subscribe(server.address, "start=1");
    server.until_is(FanoutCounter::Subscribers, 1);
    for sequence in 1..=20 {
        // All of it may be in the link before the worker looks.
        server.ledger(sequence, &ledger_bytes(sequence, 20_000));
        let got = raw.until(is_end(sequence));
        let expected = vec![
            Got::Begin(sequence, true),
            Got::Chunk(sequence, 0),
            Got::Chunk(sequence, 1),
            Got::End(sequence, true),
        ];
        assert_eq!(got, expected);
    }
}

#[test]
fn many_subscribers_get_the_same_bytes_and_an_encoder_is_waited_for() {
    let mut server = Fanout::start(settings());
    let url = server.url();
    let subscribers: Vec<_> = (0..24)
        .map(|_| {
            let url = url.clone();
            std::thread::spawn(move || {
                follow(&url, 1, 6, |sequence| ledger_bytes(sequence, 60_000 + sequence as usize))
            })
        })
        .collect();
    server.until_is(FanoutCounter::Subscribers, 24);
    let mut packer = ChunkCompressor::new(1).expect("zstd");
    for sequence in 1..=6 {
        let bytes = ledger_bytes(sequence, 60_000 + sequence as usize);
        let mut chunker = Chunker::new(ChunkSizes::new(16 << 10, None).expect("a cut"));
        chunker.begin(sequence, None).expect("begins");
        server.push(SourceEvent::Begin(Begin { sequence, emit_start_ns: clock::utc_ns() }));
        let mut input = &bytes[..];
        let mut odd = false;
        while !input.is_empty() {
            let Some(chunk) = chunker.push(&mut input).expect("fits") else { continue };
            odd = !odd;
            if odd {
                // The order's word comes first, the message some time after it.
                server.push(SourceEvent::Packed(0));
                server.push_packed(packer.pack(chunk, chunker.spare()));
            } else {
                server.push(SourceEvent::Fallback(chunk.into_message()));
            }
        }
        let (last, end) = chunker.finish(clock::utc_ns()).expect("whole");
        server.push(SourceEvent::Message(last.expect("a last chunk").into_message()));
        server.push(SourceEvent::End(end));
    }
    for subscriber in subscribers {
        let got = subscriber.join().expect("the follower is well");
        assert_eq!(got.iter().map(|got| got.0).collect::<Vec<_>>(), (1..=6).collect::<Vec<_>>());
        assert!(got[0].1, "who waited has the first one live");
    }
    server.until(FanoutCounter::RawFallbacks, 6);
    server.until_is(FanoutCounter::Ledgers, 6);
}

#[test]
fn a_replay_from_disk_continues_with_live_ledgers_and_after_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let bytes = |sequence: u32| ledger_bytes(sequence, 300_000 + sequence as usize);
    let mut server = Fanout::start_keeping(settings(), directory.path(), 1_000);
    (1..=30).for_each(|sequence| server.ledger(sequence, &bytes(sequence)));
    server.until(FanoutCounter::Written, 30);
    server.until_is(FanoutCounter::MemoryBytes, 0);
    let run = server.view.run();
    let url = server.url();
    let replays: Vec<_> = (0..8)
        .map(|at| {
            let url = url.clone();
            std::thread::spawn(move || follow(&url, 1 + at, 32, bytes))
        })
        .collect();
    server.until_is(FanoutCounter::Subscribers, 8);
    // The last two are live for those who are done with the rest.
    server.ledger(31, &bytes(31));
    server.ledger(32, &bytes(32));
    for (at, replay) in replays.into_iter().enumerate() {
        let got = replay.join().expect("the follower is well");
        assert_eq!(got.iter().map(|got| got.0).collect::<Vec<_>>(), (1 + at as u32..=32).collect::<Vec<_>>());
        assert!(got[..10].iter().all(|got| !got.1), "a replay has no stamps");
    }
    server.until(FanoutCounter::ReplayReads, 1);
    server.stop().expect("drains");

    let mut server = Fanout::start_keeping(settings(), directory.path(), 1_000);
    assert_eq!(server.view.run(), run, "the same source continues its run");
    assert!(run.ends_with("; net=0707070707070707"), "{run}");
    let url = server.url();
    let replay = std::thread::spawn(move || follow(&url, 3, 33, bytes));
    server.until_is(FanoutCounter::Subscribers, 1);
    server.ledger(33, &bytes(33));
    assert_eq!(replay.join().expect("the follower is well").len(), 31);
}

#[test]
fn ledgers_deleted_by_the_retention_are_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut server = Fanout::start_keeping(settings(), directory.path(), 5);
    for sequence in 1..=20 {
        server.ledger(sequence, &ledger_bytes(sequence, 20_000));
        server.until(FanoutCounter::Written, u64::from(sequence));
    }
    server.until_is(FanoutCounter::Oldest, 16);
    let mut raw = Raw::subscribe(server.address, "start=1");
    assert_eq!(raw.next(), close(4001, "too far behind: oldest=16 latest=20"));
    let got = Raw::subscribe(server.address, "start=16&end=20").until(is_close);
    assert_eq!(got.last(), Some(&close(1000, "")));
    assert_eq!(got.iter().filter(|got| matches!(got, Got::End(..))).count(), 5);
}

#[test]
fn a_stalled_subscriber_catches_up_and_slows_no_other() {
    let mut server = Fanout::start(settings());
    server.chunk_bytes = 256 << 10;
    let bytes = |sequence: u32| ledger_bytes(sequence, if sequence == 1 { 1_000 } else { 8 << 20 });
    let url = server.url();
    let other = std::thread::spawn({
        let url = url.clone();
        move || follow(&url, 1, 8, bytes)
    });
    let mut stalled = follower(&url, 1, 8);
    let first = std::thread::spawn(move || {
        let sequence = stalled.next().expect("a stream").map(|received| received.ledger.sequence);
        assert_eq!(sequence, Some(1));
        stalled
    });
    server.until_is(FanoutCounter::Subscribers, 2);
    server.ledger(1, &bytes(1));
    let mut stalled = first.join().expect("the follower is well");
    (2..=8).for_each(|sequence| server.ledger(sequence, &bytes(sequence)));
    assert_eq!(other.join().expect("the follower is well").len(), 8, "while one reads nothing, the other has all");
    let (mut next, mut discarded) = (2, 0);
    while let Some(received) = stalled.next().expect("a stream") {
        assert!(received.ledger.sequence == next && received.ledger.bytes == bytes(next), "{next}");
        discarded += received.ledger.discarded_partials;
        next += 1;
    }
    assert_eq!((next, discarded), (9, 1), "the delivery that was given up came again, whole");
    server.until(FanoutCounter::LiveAbandons, 1);
}

#[test]
fn the_memory_for_unwritten_ledgers_is_bounded() {
    let mut server = Fanout::start(sluice_settings(|settings| settings.backlog_bytes = 100_000));
    (1..=10).for_each(|sequence| server.ledger(sequence, &ledger_bytes(sequence, 40_000)));
    server.until_is(FanoutCounter::Oldest, 9);
    server.until_is(FanoutCounter::Latest, 10);
    server.until_is(FanoutCounter::UnwrittenDropped, 8);
    assert_eq!(Raw::subscribe(server.address, "start=8").next(), close(4001, "too far behind: oldest=9 latest=10"));
}
