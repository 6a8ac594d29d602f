//! Idle connections: pings in both directions, and the request of a client that lost its connection before the first ledger.

use sluice_base::wire::ledger::{Begin, End};

use super::AllowAll;
use crate::buffer::LedgerBuffer;
use crate::client::assemble::Limits;
use crate::client::query::Range;
use crate::client::url::Url;
use crate::client::{Advanced, Client, ClientError};
use crate::server::subscriber::{Connection, PING_NS, Server, Step};

const SERVER: Server<'_> = Server { run: "one", subscribers: 1 };

fn publish(ledgers: &mut LedgerBuffer, sequence: u32) {
    ledgers.begin(&Begin { sequence, emit_start_ns: 1 });
    ledgers.end(&End { sequence, chunks: 0, bytes: 0, emit_end_ns: 1, xxh64: 0xef46_db37_51d8_e999 });
}

/// Requests the stream. Returns the first line of the request, and the connection.
fn ask(client: &mut Client, ledgers: &mut LedgerBuffer, server: Server<'_>) -> (String, Connection) {
    client.connect(&Url::parse("ws://h:1").expect("a URL"), None, [7; 24]);
    let request = client.line(0).output().to_vec();
    client.line(0).sent(request.len());
    let mut connection = Connection::new(0, Default::default());
    connection.on_bytes(&request, ledgers, server, &mut AllowAll, 0);
    match connection.poll(ledgers, 0) {
        Step::Bytes(answer) => client.line(0).feed(&answer),
        other => panic!("no answer: {other:?}"),
    }
    connection.progress(true, 0);
    let line = String::from_utf8_lossy(&request).lines().next().expect("a line").to_string();
    (line, connection)
}

#[test]
fn a_client_that_lost_an_empty_server_requests_its_first_ledger() {
    let (mut ledgers, mut client) =
        (LedgerBuffer::default(), Client::new(Range::TIP, Limits::default()).expect("zstd"));
    assert_eq!(ask(&mut client, &mut ledgers, SERVER).0, "GET /stream?start=0 HTTP/1.1");
    assert_eq!(client.advance(), Ok(Advanced::Wait));
    assert!(client.disconnected(0).is_err());

    (5..=6).for_each(|sequence| publish(&mut ledgers, sequence));
    assert_eq!(ask(&mut client, &mut ledgers, SERVER).0, "GET /stream?start=0 HTTP/1.1");
    assert!(client.advance().is_err_and(|error| error.is_retryable()));
    let _ = client.disconnected(0);
    assert_eq!(ask(&mut client, &mut ledgers, SERVER).0, "GET /stream?start=1 HTTP/1.1");
}

#[test]
fn a_client_that_lost_its_connection_requests_the_ledger_that_was_next() {
    let (mut ledgers, mut client) =
        (LedgerBuffer::default(), Client::new(Range::TIP, Limits::default()).expect("zstd"));
    (5..=6).for_each(|sequence| publish(&mut ledgers, sequence));
    for line in ["GET /stream?start=0 HTTP/1.1", "GET /stream?start=7 HTTP/1.1", "GET /stream?start=7 HTTP/1.1"] {
        assert_eq!(ask(&mut client, &mut ledgers, SERVER).0, line);
        assert_eq!(client.advance(), Ok(Advanced::Wait));
        assert!(client.disconnected(0).is_err());
        let next = ledgers.bounds().1 + 1;
        publish(&mut ledgers, next);
    }
    // The number belongs to the old run.
    let other = Server { run: "two", ..SERVER };
    assert_eq!(ask(&mut client, &mut ledgers, other).0, "GET /stream?start=7 HTTP/1.1");
    let error = client.advance().expect_err("another run");
    assert!(error == ClientError::FlowsApart && error.is_retryable());
    let _ = client.disconnected(0);
    assert_eq!(ask(&mut client, &mut ledgers, other).0, "GET /stream?start=0 HTTP/1.1");
    assert_eq!(client.advance(), Ok(Advanced::Wait));
}

#[test]
fn only_a_client_that_must_wait_learns_the_next_ledger() {
    let mut ledgers = LedgerBuffer::default();
    (5..=6).for_each(|sequence| publish(&mut ledgers, sequence));
    let coming = |ledgers: &mut LedgerBuffer, start: u32| {
        let range = Range::new(start, None).expect("a range");
        let mut client = Client::new(range, Limits::default()).expect("zstd");
        ask(&mut client, ledgers, SERVER);
        client.answered().expect("an answer");
        client.coming()
    };
    assert_eq!([0, 5, 7, 8, 100].map(|start| coming(&mut ledgers, start)), [Some(7), None, None, Some(7), Some(7)]);
    ledgers.begin(&Begin { sequence: 7, emit_start_ns: 1 });
    assert_eq!([0, 7, 8].map(|start| coming(&mut ledgers, start)), [Some(7), None, Some(7)]);
}

#[test]
fn an_idle_subscriber_gets_a_ping() {
    let (mut ledgers, mut client) =
        (LedgerBuffer::default(), Client::new(Range::TIP, Limits::default()).expect("zstd"));
    let (_, mut connection) = ask(&mut client, &mut ledgers, SERVER);
    assert!(!connection.ping(PING_NS - 1));
    for round in 1..=3 {
        assert!(connection.ping(round * PING_NS));
        let Step::Bytes(ping) = connection.poll(&mut ledgers, round * PING_NS) else { panic!("no ping") };
        assert_eq!(ping, [0x89, 0]);
        assert!(!connection.ping(round * PING_NS + 1), "a ping was just sent");
        connection.progress(true, round * PING_NS);
        client.line(0).feed(&ping);
        assert_eq!(client.advance(), Ok(Advanced::Wait));
        let pong = client.line(0).output().to_vec();
        client.line(0).sent(pong.len());
        assert_eq!((pong[0], pong.len()), (0x8a, 6));
        connection.on_bytes(&pong, &ledgers, SERVER, &mut AllowAll, round * PING_NS);
        assert!(connection.is_subscriber());
    }
    // A client's ping, with a mask of zeros (RFC 6455, 5.2).
    let ping = [0x89, 0x80, 0, 0, 0, 0];
    connection.on_bytes(&ping, &ledgers, SERVER, &mut AllowAll, 4 * PING_NS);
    assert!(matches!(connection.poll(&mut ledgers, 4 * PING_NS), Step::Bytes(pong) if pong == [0x8a, 0]));
}
