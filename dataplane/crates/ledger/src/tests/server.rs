//! The server with requests and frames of the tests.

use super::*;

/// The server's answer to a request, and whether it then closes the connection.
fn answer(world: &mut World, request: &str) -> (String, bool) {
    let mut connection = Connection::new(0, Default::default());
    connection.on_bytes(request.as_bytes(), &world.ledgers, Server { run: RUN, subscribers: 3 }, &mut AllowAll, 0);
    let mut answer = Vec::new();
    loop {
        match connection.poll(&mut world.ledgers, 0) {
            Step::Bytes(bytes) => answer.extend(bytes),
            Step::Wait => return (String::from_utf8(answer).expect("text"), false),
            Step::End => return (String::from_utf8(answer).expect("text"), true),
            step => panic!("{step:?}"),
        }
    }
}

fn upgrade(target: &str) -> String {
    String::from_utf8(http::upgrade_request("h", target, [1; 16], &[])).expect("text")
}

#[test]
fn http_answers_are_those_of_remote_core_poc() {
    let mut world = World::new();
    (8..=9).for_each(|sequence| world.ledger(sequence));
    let cases = [
        (upgrade("/stream?start=abc"), "HTTP/1.1 400 ", "invalid start parameter \"abc\"\n"),
        (upgrade("/stream?end=0"), "HTTP/1.1 400 ", "invalid end parameter: 0\n"),
        (upgrade("/stream?start=9&end=4"), "HTTP/1.1 400 ", "end 4 is before start 9\n"),
        ("GET /stream HTTP/1.1\r\nHost: h\r\n\r\n".into(), "HTTP/1.1 426 ", "websocket\n"),
        ("GET /stream?end=0 HTTP/1.1\r\nHost: h\r\n\r\n".into(), "HTTP/1.1 400 ", "parameter: 0\n"),
        (upgrade("/other"), "HTTP/1.1 404 ", "not found\n"),
        (upgrade("/stream").replace("Host: h", "Host: h\r\nOrigin: http://evil"), "HTTP/1.1 403 ", "host\n"),
        ("\x16\x03\x01".into(), "HTTP/1.1 400 ", "\n"),
    ];
    for (request, status, end) in cases {
        let (answer, ended) = answer(&mut world, &request);
        assert!(answer.starts_with(status) && answer.ends_with(end) && ended, "{request}: {answer}");
    }
    for method in ["GET", "POST", "DELETE", "HEAD"] {
        let (answer, ended) = answer(&mut world, &format!("{method} /healthz HTTP/1.1\r\nHost: h\r\n\r\n"));
        let health = "{\"oldest\":8,\"latest\":9,\"subscribers\":3,\"live_abandons\":0,\"raw_fallbacks\":0,";
        assert!(answer.starts_with("HTTP/1.1 200 ") && answer.contains("application/json") && ended);
        assert_eq!(answer.contains(health), method != "HEAD", "{answer}");
    }
    let (answer, ended) = answer(&mut world, &upgrade("/stream?start=99&token=x"));
    assert!(answer.starts_with("HTTP/1.1 101 ") && !ended);
    assert!(answer.contains(&format!("Sluice-Run: {RUN}\r\n")));
}

#[test]
fn a_slow_request_is_parsed_line_by_line() {
    let mut world = World::new();
    let mut bytewise = Connection::new(0, Default::default());
    let request = upgrade("/stream?start=9").replace("Host: h", &format!("Host: h\r\nX: {}", "x".repeat(10_000)));
    for byte in request.as_bytes().chunks(1) {
        assert!(!bytewise.is_subscriber());
        send(&mut bytewise, &world, byte);
    }
    assert!(bytewise.is_subscriber());
    // It is parsed once for each line, not for each byte.
    assert!(bytewise.parses() <= 2 + request.lines().count() as u32, "{}", bytewise.parses());
    let mut empty = Connection::new(0, Default::default());
    for _ in 0..1_000 {
        send(&mut empty, &world, b"\r\n");
    }
    assert_eq!((empty.answered(), empty.parses() < 1_000), (Some(400), true), "lines without end");
    let mut endless = Connection::new(0, Default::default());
    send(&mut endless, &world, b"GET /");
    for _ in 0..http::HEAD_BYTES_MAX {
        send(&mut endless, &world, b"x");
    }
    assert_eq!(endless.answered(), Some(431));
    let mut other = Connection::new(0, Default::default());
    send(&mut other, &world, &[22, 3, 1, 2, 0]);
    assert_eq!(other.answered(), Some(400), "other protocols get an answer at once");
    assert!(matches!(other.poll(&mut world.ledgers, 0), Step::Bytes(_)));
}

fn upgraded(world: &mut World, target: &str) -> Connection {
    let mut connection = Connection::new(0, Default::default());
    connection.on_bytes(
        upgrade(target).as_bytes(),
        &world.ledgers,
        Server { run: RUN, subscribers: 0 },
        &mut AllowAll,
        0,
    );
    assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::Bytes(_)));
    connection.progress(true, 0);
    assert!(connection.is_subscriber());
    connection
}

fn send(connection: &mut Connection, world: &World, bytes: &[u8]) {
    send_at(connection, world, bytes, 0);
}

fn send_at(connection: &mut Connection, world: &World, bytes: &[u8], now: i64) {
    connection.on_bytes(bytes, &world.ledgers, Server { run: RUN, subscribers: 0 }, &mut AllowAll, now);
}

fn control(kind: ControlKind, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    websocket::write_control(kind, payload, Some([1, 2, 3, 4]), &mut frame);
    frame
}

#[test]
fn pings_are_answered_and_a_close_is_echoed() {
    let mut world = World::new();
    let mut connection = upgraded(&mut world, "/stream?start=9");
    send(&mut connection, &world, &control(ControlKind::Ping, b"hi"));
    send(&mut connection, &world, &control(ControlKind::Ping, b"again"));
    send(&mut connection, &world, &control(ControlKind::Pong, b""));
    let Step::Bytes(pong) = connection.poll(&mut world.ledgers, 0) else { panic!("a pong") };
    assert_eq!(pong, [&[0x8a, 2][..], b"hi"].concat(), "only one unsent answer");
    assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::Wait));
    let mut close = Vec::new();
    websocket::write_close(1000, "consumer done", Some([0; 4]), &mut close);
    send(&mut connection, &world, &close);
    let Step::Bytes(echo) = connection.poll(&mut world.ledgers, 0) else { panic!("an echo") };
    assert_eq!(echo, [0x88, 2, 3, 232]);
    assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::End));
}

#[test]
fn a_subscriber_that_sends_data_or_breaks_a_rule_is_cut_off() {
    let binary = |payload: &[u8]| {
        let mut frame = Vec::new();
        websocket::write_binary(payload, Some([1, 2, 3, 4]), &mut frame);
        frame
    };
    let mut unmasked = Vec::new();
    websocket::write_control(ControlKind::Ping, b"", None, &mut unmasked);
    let bad_close = control(ControlKind::Close, &[3, 232, 0xff]);
    for bytes in [binary(b"hello"), binary(&[0; 1025]), unmasked, bad_close, vec![0x81, 0x80, 0, 0, 0, 0]] {
        let mut world = World::new();
        world.ledger(9);
        let mut connection = upgraded(&mut world, "/stream?start=9");
        send(&mut connection, &world, &bytes);
        assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::End), "{bytes:x?}");
    }
}

#[test]
fn too_many_control_frames_end_the_connection() {
    for kind in [ControlKind::Ping, ControlKind::Pong] {
        let mut world = World::new();
        let mut connection = upgraded(&mut world, "/stream?start=9");
        let frame = control(kind, b"x");
        for second in 0..3 {
            for _ in 0..CONTROLS_PER_SECOND_MAX {
                send_at(&mut connection, &world, &frame, second * 1_000 * MS + 1);
            }
            assert!(connection.is_subscriber(), "the limit for a second");
        }
        send_at(&mut connection, &world, &frame, 2_000 * MS + 2);
        assert!(connection.is_cut_off());
        assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::End));
    }
}

#[test]
fn an_idle_subscriber_needs_little_memory() {
    let mut world = World::new();
    let mut connection = Connection::new(0, Default::default());
    let request = upgrade("/stream?start=9").replace("Host: h", &format!("Host: h\r\nX: {}", "x".repeat(15_000)));
    for part in request.as_bytes().chunks(1000) {
        send(&mut connection, &world, part);
    }
    assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::Bytes(_)) && connection.is_subscriber());
    for second in 0..100 {
        send_at(&mut connection, &world, &control(ControlKind::Ping, &[7; 125]), second * 1_000 * MS);
        assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::Bytes(_)));
    }
    assert!(connection.memory_bytes() <= 8 << 10, "{}", connection.memory_bytes());
    // Without a poll only one answer to the pings waits.
    for second in 100..10_000 {
        send_at(&mut connection, &world, &control(ControlKind::Ping, &[7; 125]), second * 1_000 * MS);
    }
    assert!(connection.is_subscriber());
    assert!(connection.memory_bytes() <= 8 << 10, "{}", connection.memory_bytes());
    // A message in parts has the same limit.
    let part = [0x02, 0xfe, 4, 0, 0, 0, 0, 0];
    send(&mut connection, &world, &[&part[..], &[0; 1024]].concat());
    send(&mut connection, &world, &[&[0x00][..], &part[1..], &[0; 1024]].concat());
    assert!(matches!(connection.poll(&mut world.ledgers, 0), Step::End));
    assert!(connection.memory_bytes() <= 8 << 10, "{}", connection.memory_bytes());
}

#[test]
fn every_wait_for_the_client_has_a_limit() {
    let mut world = World::new();
    world.ledger(9);
    // An incomplete request.
    let mut slow = Connection::new(5, Default::default());
    send(&mut slow, &world, b"GET /str");
    assert_eq!(slow.waits_for(), None, "it is no subscriber yet");
    assert_eq!(slow.deadline(), Some(5 + REQUEST_NS_MAX));
    slow.on_time(5 + REQUEST_NS_MAX - 1);
    assert!(matches!(slow.poll(&mut world.ledgers, 0), Step::Wait));
    slow.on_time(5 + REQUEST_NS_MAX);
    assert!(matches!(slow.poll(&mut world.ledgers, 0), Step::End));
    // A client that takes no bytes, and one that takes a few.
    let mut frozen = upgraded(&mut world, "/stream?start=9");
    assert_eq!(frozen.deadline(), None, "an idle subscriber may wait for ever");
    assert!(matches!(frozen.poll(&mut world.ledgers, 100), Step::Message(_)));
    assert_eq!(frozen.deadline(), Some(100 + WRITE_NS_MAX));
    frozen.progress(false, 200 * MS);
    assert_eq!(frozen.deadline(), Some(200 * MS + WRITE_NS_MAX));
    frozen.on_time(200 * MS + WRITE_NS_MAX);
    assert!(matches!(frozen.poll(&mut world.ledgers, 0), Step::End));
    // Bytes of the TLS session, also after the end.
    let mut ended = upgraded(&mut world, "/stream?start=9");
    send(&mut ended, &world, &control(ControlKind::Close, &[3, 232]));
    assert!(matches!(ended.poll(&mut world.ledgers, 0), Step::Bytes(_)));
    ended.progress(true, 0);
    assert!(matches!(ended.poll(&mut world.ledgers, 0), Step::End));
    assert_eq!(ended.deadline(), None);
    ended.sending(3);
    ended.sending(4);
    assert_eq!(ended.deadline(), Some(3 + WRITE_NS_MAX));
    // A client that does not answer the close.
    let mut closing = upgraded(&mut world, "/stream?start=9&end=9");
    while !matches!(closing.poll(&mut world.ledgers, 7), Step::Wait) {}
    closing.progress(true, 7);
    assert_eq!(closing.deadline(), Some(7 + CLOSE_NS_MAX));
    closing.on_time(7 + CLOSE_NS_MAX);
    assert!(closing.is_cut_off());
}

#[test]
fn a_slow_client_has_time_to_answer_the_close() {
    let mut world = World::new();
    world.ledger(9);
    let mut closing = upgraded(&mut world, "/stream?start=9&end=9");
    while !matches!(closing.poll(&mut world.ledgers, 0), Step::Wait) {}
    let mut now = 0;
    for _ in 0..10 {
        now += CLOSE_NS_MAX - 1;
        closing.on_time(now);
        assert!(!closing.is_cut_off(), "the close is not sent yet");
        closing.progress(false, now);
    }
    closing.progress(true, now);
    assert_eq!(closing.deadline(), Some(now + CLOSE_NS_MAX), "from the end of the send");
    // A client that takes no bytes has the usual limit.
    let mut stalled = upgraded(&mut world, "/stream?start=9&end=9");
    while !matches!(stalled.poll(&mut world.ledgers, 0), Step::Wait) {}
    assert_eq!(stalled.deadline(), Some(WRITE_NS_MAX));
}
