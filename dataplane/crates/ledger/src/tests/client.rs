//! The client with answers and frames of the tests.

use super::*;

/// A client that got this answer, and its request.
pub(super) fn answered(range: Range, head: impl FnOnce(&str) -> Vec<u8>) -> (Client, String) {
    let mut client = Client::new(range, Limits::default()).expect("zstd");
    let url = Url::parse("ws://h:1/x?start=5&token=t&end=6").expect("a URL");
    client.connect(&url, Some("Bearer secret"), [3; 24]);
    let request = String::from_utf8(client.line(0).output().to_vec()).expect("text");
    client.line(0).sent(request.len());
    let parsed = http::parse_request(request.as_bytes()).expect("HTTP").expect("complete");
    let accept = http::judge_upgrade(&parsed).expect("an upgrade");
    client.line(0).feed(&head(&accept));
    (client, request)
}

fn streaming(range: Range) -> Client {
    let (mut client, _) = answered(range, |accept| http::upgrade_response(accept, &[]));
    assert!(matches!(client.advance(), Ok(Advanced::Wait)) && client.is_streaming());
    client
}

fn feed_close(client: &mut Client, code: u16, reason: &str) {
    let mut frame = Vec::new();
    websocket::write_close(code, reason, None, &mut frame);
    client.line(0).feed(&frame);
}

/// The frames of a ledger with one chunk.
fn whole(sequence: u32) -> Vec<u8> {
    let mut world = World::new();
    world.bytes = 100;
    world.ledger(sequence);
    world.ledgers.flow().expect("a flow").messages().iter().flat_map(|message| message.frame().to_vec()).collect()
}

/// The ledgers before the end of the stream, and its result.
fn outcome(client: &mut Client) -> (Vec<u32>, Result<(), ClientError>) {
    let mut got = Vec::new();
    loop {
        match client.advance() {
            Ok(Advanced::Ledger) => got.push(client.ledger().expect("verified").sequence),
            Ok(Advanced::Done) => return (got, Ok(())),
            Ok(Advanced::Wait | Advanced::Message) => return (got, client.disconnected(0)),
            Err(error) => return (got, Err(error)),
        }
    }
}

/// The frames that a client sends.
fn sent_frames(client: &mut Client) -> Vec<String> {
    let mut reader = FrameReader::new(Sender::Client, 1024);
    reader.feed(client.line(0).output());
    let mut frames = Vec::new();
    while let Ok(Some(event)) = reader.next() {
        frames.push(format!("{event:?}"));
    }
    frames
}

#[test]
fn a_request_has_the_range_and_other_parameters() {
    let (_, request) = answered(range(7, 9), |accept| http::upgrade_response(accept, &[]));
    assert!(request.starts_with("GET /x?token=t&start=7&end=9 HTTP/1.1\r\nHost: h:1\r\n"), "{request}");
    assert!(request.contains("Authorization: Bearer secret\r\n"));
    let (_, request) = answered(Range::TIP, |accept| http::upgrade_response(accept, &[]));
    assert!(request.starts_with("GET /x?token=t&start=0 HTTP/1.1\r\n"), "{request}");
}

#[test]
fn a_client_stops_at_the_end_of_its_range() {
    let mut client = streaming(range(4, 5));
    client.line(0).feed(&[whole(4), whole(5), whole(6)].concat());
    assert_eq!(outcome(&mut client), (vec![4, 5], Ok(())));
    let close = Event::Close { code: Some(1000), reason: "range complete" };
    assert_eq!(sent_frames(&mut client), [format!("{close:?}")]);
    let mut client = streaming(Range::TIP);
    client.stop();
    let close = Event::Close { code: Some(1000), reason: "consumer done" };
    assert_eq!(sent_frames(&mut client), [format!("{close:?}")]);
    assert_eq!(client.advance(), Ok(Advanced::Done));
}

#[test]
fn after_a_normal_close_missing_ledgers_are_an_error() {
    let closed = |range, bytes: Vec<u8>, code, reason: &str| {
        let mut client = streaming(range);
        client.line(0).feed(&bytes);
        feed_close(&mut client, code, reason);
        let (_, ended) = outcome(&mut client);
        let echo = Event::Close { code: Some(code), reason: "" };
        assert_eq!(sent_frames(&mut client), [format!("{echo:?}")], "a close is echoed");
        ended
    };
    let partial = || Encoded::begin(&Begin { sequence: 4, emit_start_ns: 0 }).frame().to_vec();
    let text = |ended: Result<(), ClientError>| ended.map_err(|error| error.to_string());
    for code in [1000, 1001] {
        assert_eq!(closed(range(4, 0), whole(4), code, ""), Ok(()));
        assert_eq!(
            text(closed(range(4, 9), whole(4), code, "")),
            Err("truncated: got through ledger 4, requested through 9".into())
        );
        assert_eq!(
            text(closed(range(4, 9), vec![], code, "")),
            Err("truncated: received no ledgers, requested [4,9]".into())
        );
        for range in [range(4, 9), range(4, 0)] {
            let inside = "truncated: stream closed mid-assembly of ledger 4";
            assert_eq!(text(closed(range, partial(), code, "")), Err(inside.into()));
        }
        assert_eq!(closed(range(0, 9), vec![], code, ""), Ok(()), "the newest ledger is after the end of the range");
    }
    let behind = |requested, bounds| Err(ClientError::TooFarBehind { requested, bounds });
    let reason = "too far behind: oldest=25 latest=29";
    assert_eq!(closed(range(4, 0), vec![], 4001, reason), behind(4, Some((25, 29))));
    assert_eq!(closed(range(4, 0), whole(4), 4001, "gone"), behind(5, None));
    let other = closed(range(4, 0), vec![], 1011, "source failed").expect_err("an error");
    assert_eq!(other, ClientError::Closed { code: Some(1011), reason: "source failed".into() });
}

#[test]
fn after_a_lost_connection_the_client_can_continue() {
    let mut client = streaming(range(4, 0));
    client.line(0).feed(&whole(4));
    let (got, ended) = outcome(&mut client);
    assert_eq!((got, ended), (vec![4], Err(ClientError::Disconnected { inside: None })));
    assert!(ClientError::Disconnected { inside: None }.is_retryable());
    for error in [
        ClientError::Truncated(Truncated::Inside { sequence: 1 }),
        ClientError::TooFarBehind { requested: 1, bounds: None },
        ClientError::Stream(StreamError::Gap(Gap::Outside { found: 0 })),
        ClientError::Frame(FrameError::Text),
        ClientError::RunChanged { before: None, now: None },
        ClientError::Refused { status: 400, text: String::new() },
        ClientError::Closed { code: Some(1000), reason: String::new() },
    ] {
        assert!(!error.is_retryable(), "{error}");
    }
    assert!(ClientError::Refused { status: 503, text: String::new() }.is_retryable());
}

#[test]
fn after_a_wrong_message_the_client_sends_a_close() {
    let text = vec![0x81, 1, b'a'];
    let masked = vec![0x82, 0x80, 0, 0, 0, 0];
    let big = vec![0x82, 127, 0, 0, 0, 0, 0, 0x80, 0, 12];
    let mut junk = Vec::new();
    websocket::write_binary(b"\x02\x99\0\0\0\x04", None, &mut junk);
    let kind = sluice_base::wire::ledger::MessageError::Kind { found: 0x99 };
    let limit = (8 << 20) + 11;
    for (bytes, error, code) in [
        (text, ClientError::Frame(FrameError::Text), 1003),
        (masked, ClientError::Frame(FrameError::Masked), 1002),
        (big, ClientError::Frame(FrameError::TooBig { bytes: limit as u64 + 1, limit }), 1009),
        (junk, ClientError::Stream(StreamError::Protocol(AssemblyError::Message(kind))), 1002),
    ] {
        let mut client = streaming(range(4, 0));
        client.line(0).feed(&[whole(4), bytes, whole(5)].concat());
        assert_eq!(outcome(&mut client), (vec![4], Err(error)));
        let close = Event::Close { code: Some(code), reason: "" };
        assert_eq!(sent_frames(&mut client), [format!("{close:?}")]);
    }
}

#[test]
fn a_refusal_has_the_text_of_the_server() {
    let refusal = http::refusal_response(&http::Refusal::new(400, "end 4 is before start 9"));
    let (mut client, _) = answered(Range::TIP, |_| refusal);
    let refused = ClientError::Refused { status: 400, text: "end 4 is before start 9".into() };
    assert_eq!(outcome(&mut client), (vec![], Err(refused)));
    let unbounded = b"HTTP/1.1 503 Busy\r\n\r\nlater".to_vec();
    let (mut client, _) = answered(Range::TIP, |_| unbounded);
    assert!(matches!(client.advance(), Ok(Advanced::Wait)));
    assert_eq!(client.disconnected(0), Err(ClientError::Refused { status: 503, text: "later".into() }));
    let (mut client, _) = answered(Range::TIP, |_| http::upgrade_response("wrong", &[]));
    assert!(matches!(client.advance(), Err(ClientError::Upgrade(http::UpgradeError::Accept))));
    let (mut client, _) = answered(Range::TIP, |_| b"SSH-2.0-x\r\n".to_vec());
    assert!(matches!(client.advance(), Err(ClientError::Head(_))));
}

#[test]
fn pings_are_answered_between_messages() {
    let mut client = streaming(range(4, 0));
    client.line(0).feed(&[vec![0x89, 2, b'h', b'i'], whole(4)].concat());
    assert!(matches!(client.advance(), Ok(Advanced::Ledger)));
    let mut reader = FrameReader::new(Sender::Client, 1024);
    reader.feed(client.line(0).output());
    assert_eq!(reader.next(), Ok(Some(Event::Pong)));
    assert_eq!(client.line(0).output().len(), 8, "masked");
}

#[test]
fn the_wait_doubles_up_to_its_limit() {
    let mut backoff = Backoff::default();
    let waits: Vec<i64> = (0..20).map(|_| backoff.next_ns(u64::MAX)).collect();
    assert!(waits[0] <= Backoff::FIRST_NS && waits[0] > Backoff::FIRST_NS * 9 / 10);
    assert!(waits[1] > waits[0] && *waits.last().expect("one") <= Backoff::MOST_NS);
    assert_eq!(backoff.next_ns(0), Backoff::MOST_NS / 2);
    backoff.reset();
    assert_eq!(backoff.next_ns(0), Backoff::FIRST_NS / 2);
}
