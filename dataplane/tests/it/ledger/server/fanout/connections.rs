//! Several connections of one subscription, tokens, and the limits of connections.

use std::io::Write;
use std::net::Shutdown;

use super::*;
use crate::support::wait::wait;

/// What several flows carry of a range: each chunk's place, by flow.
fn flows(server: &Fanout, start: u32, end: u32, flows: u32) -> Vec<Vec<Got>> {
    let first = Raw::subscribe(server.address, &format!("start={start}&end={end}&flows={flows}"));
    let (_, rest) = first.head.split_once("Sluice-Flows: max=8; id=").expect("an offer");
    let id = rest[..16].to_string();
    let mut raws = vec![first];
    for flow in 1..flows {
        let query = format!("start={start}&end={end}&flow={flow}&flows={flows}&id={id}");
        raws.push(Raw::subscribe(server.address, &query));
    }
    raws.iter_mut().map(|raw| raw.until(is_close)).collect()
}

fn assert_shared_out(got: &[Vec<Got>], start: u32, end: u32, chunks: u32) {
    let count = got.len() as u32;
    for (flow, got) in (0..).zip(got) {
        assert_eq!(got.last(), Some(&close(1000, "")));
        let mut at = 0;
        for sequence in start..=end {
            assert!(matches!(got[at], Got::Begin(of, _) if of == sequence), "{:?}", got[at]);
            let own: Vec<Got> =
                (flow..chunks).step_by(count as usize).map(|index| Got::Chunk(sequence, index)).collect();
            assert_eq!(got[at + 1..at + 1 + own.len()], own[..]);
            at += own.len() + 1;
            assert!(matches!(got[at], Got::End(of, _) if of == sequence), "{:?}", got[at]);
            at += 1;
        }
    }
}

#[test]
fn several_flows_share_each_ledgers_chunks() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut server = Fanout::start_keeping(settings(), directory.path(), 100);
    server.chunk_bytes = 4 << 10;
    for sequence in 1..=3 {
        server.ledger(sequence, &ledger_bytes(sequence, 10 * (4 << 10)));
    }
    server.until_is(FanoutCounter::MemoryBytes, 0);
    server.until(FanoutCounter::Written, 3);
    for count in 2..=5 {
        assert_shared_out(&flows(&server, 1, 3, count), 1, 3, 10);
    }
    // Live: all wait, then it comes.
    let address = server.address;
    let live = std::thread::spawn({
        let view_address = address;
        move || {
            let first = Raw::subscribe(view_address, "start=4&end=5&flows=3");
            let id = first.head.split_once("; id=").expect("an offer").1[..16].to_string();
            let mut raws = vec![first];
            raws.extend(
                (1..3).map(|flow| Raw::subscribe(view_address, &format!("start=4&end=5&flow={flow}&flows=3&id={id}"))),
            );
            raws.iter_mut().map(|raw| raw.until(is_close)).collect::<Vec<_>>()
        }
    });
    server.until_is(FanoutCounter::Connections, 3);
    server.until_is(FanoutCounter::Subscribers, 1);
    for sequence in 4..=5 {
        server.ledger(sequence, &ledger_bytes(sequence, 10 * (4 << 10)));
    }
    assert_shared_out(&live.join().expect("the subscriber is well"), 4, 5, 10);
}

#[test]
fn flows_that_cannot_be_are_refused() {
    let mut server = Fanout::start(sluice_settings(|settings| settings.audience.gate.flows_max = 2));
    server.ledger(1, &ledger_bytes(1, 100));
    let status = |query: &str| {
        let answer = ask(&server, &request(&format!("/stream?{query}")));
        answer.split(' ').nth(1).and_then(|status| status.parse::<u16>().ok()).unwrap_or(0)
    };
    for query in ["flows=0", "flows=x", "flow=1&flows=2", "flow=2&flows=2&id=0000000000000001", "flows=65"] {
        assert_eq!(status(query), 400, "{query}");
    }
    assert_eq!(status("start=1&flow=1&flows=2&id=0000000000000001"), 409);
    let first = Raw::subscribe(server.address, "start=1&flows=7");
    assert!(first.head.contains("Sluice-Flows: max=2; id="), "{}", first.head);
    let id = first.head.split_once("; id=").expect("an offer").1[..16].to_string();
    assert_eq!(status(&format!("start=1&flow=1&flows=3&id={id}")), 400, "of as many as were agreed");
    let mut second = Raw::subscribe(server.address, &format!("start=1&flow=1&flows=2&id={id}"));
    assert_eq!((second.next(), second.next()), (Got::Begin(1, false), Got::End(1, false)));
    drop((first, second));
    server.until_is(FanoutCounter::Connections, 0);
    assert_eq!(status(&format!("start=1&flow=1&flows=2&id={id}")), 409, "the subscription has ended");
}

#[test]
fn our_client_takes_several_flows() {
    let mut server = Fanout::start(settings());
    let bytes = |sequence: u32| ledger_bytes(sequence, 200_000);
    (1..=5).for_each(|sequence| server.ledger(sequence, &bytes(sequence)));
    let settings = FollowSettings { flows: 3, retry_for: Some(Duration::ZERO), ..FollowSettings::default() };
    let mut follower = Follower::new(&server.url(), range(1, 5), settings).expect("a URL");
    for sequence in 1..=5 {
        let received = follower.next().expect("a stream").expect("a ledger");
        assert!(received.ledger.sequence == sequence && received.ledger.bytes == bytes(sequence));
    }
    assert!(follower.next().expect("the end").is_none());
    server.until(FanoutCounter::Accepted, 3);
}

#[test]
fn a_token_is_asked_for_before_anything_else() {
    let check = |authorization: Option<&str>, token: Option<&str>| {
        authorization == Some("Bearer open sesame") || token == Some("open sesame")
    };
    let mut server = Fanout::start_with(settings(), Extra { tokens: Some(Box::new(check)), ..Extra::default() });
    server.ledger(1, &ledger_bytes(1, 100));
    for target in ["/stream", "/stream?start=abc", "/stream?token=wrong"] {
        let answer = ask(&server, &request(target));
        assert!(answer.starts_with("HTTP/1.1 401 Unauthorized\r\n"), "{answer}");
        assert!(answer.contains("\r\nWWW-Authenticate: Bearer\r\n"), "{answer}");
    }
    assert!(ask(&server, b"GET /healthz HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200 "));
    let mut raw = Raw::subscribe(server.address, "start=1&token=open%20sesame");
    assert_eq!(raw.next(), Got::Begin(1, false));
    server.until_is(FanoutCounter::RefusedToken, 3);
}

#[test]
fn an_unknown_run_is_not_announced() {
    let extra = Extra { awaits_run: true, ..Extra::default() };
    let mut server = Fanout::start_with(settings(), extra);
    let answer = ask(&server, &request("/stream"));
    assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("upstream server has not answered"), "{answer}");
    assert!(ask(&server, b"GET /healthz HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200 "));
    let upstream = "01234567-89ab-cdef-0123-456789abcdef; net=0707070707070707";
    server.push(SourceEvent::Run(upstream.into()));
    wait("the upstream's run", || server.view.run() == upstream);
    let raw = Raw::subscribe(server.address, "");
    assert!(raw.head.contains(upstream), "{}", raw.head);
}

#[test]
fn limits_hold_in_all_and_for_each_address() {
    for (all, one, status, counter) in
        [(2, 9, 503, FanoutCounter::RefusedSubscribers), (9, 2, 429, FanoutCounter::RefusedAddress)]
    {
        let server = Fanout::start(sluice_settings(|settings| {
            settings.audience.gate.subscribers_max = all;
            settings.audience.gate.per_address_max = one;
        }));
        let first = Raw::subscribe(server.address, "");
        let _second = Raw::subscribe(server.address, "");
        let answer = ask(&server, &request("/stream"));
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.contains("\r\nRetry-After: 1\r\n"),
            "{answer}"
        );
        assert!(ask(&server, b"GET /healthz HTTP/1.1\r\n\r\n").contains("\"subscribers\":2"));
        server.until_is(counter, 1);
        drop(first);
        server.until_is(FanoutCounter::Subscribers, 1);
        Raw::subscribe(server.address, "");
    }
}

#[test]
#[ignore = "slow"]
fn the_write_timeout_closes_a_frozen_client_but_not_a_slow_one() {
    let mut server = Fanout::start(sluice_settings(|settings| settings.audience.time.write_ns = 2_000 * MILLI));
    server.chunk_bytes = 256 << 10;
    let bytes = ledger_bytes(1, 24 << 20);
    let frozen = Raw::subscribe(server.address, "start=1");
    let mut slow = Raw::subscribe(server.address, "start=1&end=1");
    server.until_is(FanoutCounter::Subscribers, 2);
    server.ledger(1, &bytes);
    // A quarter of a MiB every 100 ms, for longer than the time-out: the server's sends come rarely, and what is acknowledged counts.
    let mut taken = Vec::new();
    let mut buffer = vec![0; 256 << 10];
    while taken.len() < bytes.len() {
        let read = match crate::support::uninterrupted(|| slow.stream.read(&mut buffer)) {
            Ok(read @ 1..) => read,
            other => panic!(
                "a slow reader is not dropped: {other:?} after {} bytes, {} time-outs",
                taken.len(),
                server.view.get(FanoutCounter::WriteTimeouts)
            ),
        };
        taken.extend_from_slice(&buffer[..read]);
        clock::sleep(Duration::from_millis(if taken.len() < 12 << 20 { 100 } else { 0 }));
    }
    server.until_is(FanoutCounter::WriteTimeouts, 1);
    drop(frozen);
    server.until_is(FanoutCounter::WriteTimeouts, 1);
}

#[test]
fn a_client_that_closes_its_sending_side_still_gets_the_answer() {
    let server = Fanout::start(settings());
    let mut stream = TcpStream::connect(server.address).expect("connects");
    stream.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").expect("writes");
    stream.shutdown(Shutdown::Write).expect("ends its half");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("reads");
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("}\n"), "{answer}");
    server.until_is(FanoutCounter::Connections, 0);
}

#[test]
fn the_source_gets_the_number_of_subscribers() {
    let mut server = Fanout::start(settings());
    assert_eq!((server.load.live_subscribers(), server.load.slowest_bytes_per_second()), (0, None));
    let mut raw = Raw::subscribe(server.address, "start=1");
    server.ledger(1, &ledger_bytes(1, 10_000));
    raw.until(is_end(1));
    // The server counts its subscribers after it has sent the end of a ledger.
    wait("a live subscriber", || server.load.live_subscribers() == 1);
    assert_eq!(
        server.load.slowest_bytes_per_second(),
        None,
        "what every buffer takes at once says nothing of the link"
    );
    // More bytes than the buffers can take, and the client does not read: now the speed of the client decides.
    let known = (2..60).any(|sequence| {
        server.ledger(sequence, &ledger_bytes(sequence, 24 << 20));
        clock::sleep(Duration::from_millis(50));
        raw.until(is_end(sequence));
        server.load.slowest_bytes_per_second().is_some()
    });
    assert!(known, "24 MiB were delivered many times");
}
