//! The work and memory that mirrors can cost a server.

use sluice::internal::ring::mirror::sender::{ANSWER_RECORD_BYTES, Refusal};

use super::*;

#[test]
fn two_hundred_naks_for_everything_read_the_ring_once() {
    // 2^14 records of 24 bytes: 393 kB.
    let ring = source(1 << 14, 1 << 14);
    let settings = ServeSettings { nak_bytes_per_second: 1 << 20, ..unicast_serve() };
    let mut sender = serving(settings, &ring);
    let id = say_hello(&mut sender, MIRROR, WANT_NEW, hello_flag::UNICAST, 0);
    stream(&mut sender, id, 0);
    let nak = Nak { first: 1, last: u64::MAX }.encode();
    for _ in 0..200 {
        sender.on_bytes(id, &nak, 0);
    }
    let (bytes, _) = stream(&mut sender, id, 0);
    let ring_bytes = (1 << 14) * FIXED_PAYLOAD_BYTES;
    assert!(bytes.len() < ring_bytes + ring_bytes / 10, "{} bytes of {ring_bytes}", bytes.len());
    // Asked for again and again, the answers keep to their rate: at most two allowances in the first second.
    let mut total = bytes.len();
    for step in 0..1000 {
        for _ in 0..20 {
            sender.on_bytes(id, &nak, step * MS);
        }
        total += stream(&mut sender, id, step * MS).0.len();
    }
    assert!(total <= 2 * (1 << 20) + (1 << 18), "{total} bytes in a second");
    assert!(sender.counters().naks_delayed > 0);
}

#[test]
fn one_nak_asks_for_a_bounded_range_and_one_poll_answers_a_bounded_part() {
    let ring = source(1 << 18, 1 << 18);
    let mut sender = serving(unicast_serve(), &ring);
    let id = say_hello(&mut sender, MIRROR, WANT_NEW, hello_flag::UNICAST, 0);
    stream(&mut sender, id, 0);
    sender.on_bytes(id, &Nak { first: 1, last: u64::MAX }.encode(), 0);
    let mut records = 0;
    let mut out = Vec::new();
    while sender.poll_stream(id, FRAME_BUDGET, &mut out, 0) == StreamPoll::Data {
        assert!(out.len() <= 1 << 20, "{} bytes in one poll", out.len());
        records += frames(&out).iter().map(|header| u64::from(header.count)).sum::<u64>();
        out.clear();
    }
    assert_eq!(records, 65_535);
}

/// However many mirrors ask, their answers leave the source's core to the live records.
#[test]
fn all_naks_together_have_a_rate() {
    let ring = source(1 << 14, 1 << 14);
    let settings = ServeSettings { nak_bytes_per_second_all: 1 << 20, ..unicast_serve() };
    let mut sender = serving(settings, &ring);
    let mirrors: Vec<SessionId> = (0..16u8)
        .map(|host| {
            let id =
                say_hello(&mut sender, SocketAddr::from(([10, 0, 1, host], 50_000)), WANT_NEW, hello_flag::UNICAST, 0);
            stream(&mut sender, id, 0);
            sender.on_bytes(id, &Nak { first: 1, last: 1 << 14 }.encode(), 0);
            id
        })
        .collect();
    // What all ask for is 16 times 1 MiB, a record counted as 64 bytes.
    for step in 0..1_000 {
        for &id in &mirrors {
            sender.poll_stream(id, FRAME_BUDGET, &mut Vec::new(), step * 3 * MS);
        }
        assert!(sender.deadline().is_none_or(|due| due > step * 3 * MS), "it may sleep until there is something again");
    }
    let counted = sender.counters().repaired_records * ANSWER_RECORD_BYTES;
    assert!((3 << 20..5 << 20).contains(&counted), "{counted} in 3 s at 1 MiB a second, as much at once at first");
}

/// A poll gives no more than it is asked for, and what is left comes with the next ones.
#[test]
fn a_stream_gives_as_much_as_there_is_room_for() {
    let ring = source(1 << 14, 10_000);
    let mut sender = serving(plain_serve(), &ring);
    let id = say_hello(&mut sender, MIRROR, WANT_OLDEST, 0, 0);
    stream(&mut sender, id, 0);
    let mut sender = serving(plain_serve(), &ring);
    let id = say_hello(&mut sender, MIRROR, WANT_OLDEST, 0, 0);
    let (mut next, mut out) = (1, Vec::new());
    for frames_max in [1, usize::MAX].into_iter().cycle() {
        out.clear();
        let room = SendBudget { bytes: 20_000, frames: frames_max };
        if sender.poll_stream(id, room, &mut out, 0) != StreamPoll::Data {
            break;
        }
        assert!(out.len() <= 20_000);
        let data: Vec<Header> = frames(&out).into_iter().filter(|header| header.kind == kind::DATA).collect();
        assert!(data.len() <= frames_max);
        for header in data {
            assert_eq!(header.sequence, next);
            next += u64::from(header.count);
        }
    }
    assert_eq!(next, 10_001);
}

/// A call hands over at most what it was asked for, however many destinations there are; none is left out.
#[test]
fn datagrams_are_bounded_over_all_destinations() {
    let ring = source(1 << 12, 10);
    let mut sender = serving(ServeSettings { copies: 3, ..unicast_serve() }, &ring);
    for host in 0..50u8 {
        let address = SocketAddr::from(([10, 0, 1, host], 50_000));
        let id = say_hello(&mut sender, address, WANT_NEW, hello_flag::UNICAST, 0);
        let (greeting, _) = stream(&mut sender, id, 0);
        let (token, session) = announced(&greeting);
        sender.on_datagram(address, &Header::bare(kind::PUNCH, session, u64::from(token)).encode(), 0);
    }
    sender.poll_datagrams(0, &mut Wire::default(), 32);
    ring.produce(1, 1_000);
    let mut wire = Wire::default();
    loop {
        let before = wire.0.len();
        let handed = sender.poll_datagrams(0, &mut wire, 32);
        assert!(handed <= 32 && wire.0.len() - before == handed, "{handed}");
        if handed == 0 {
            break;
        }
    }
    for host in 0..50u8 {
        let to = Destination::Unicast(SocketAddr::from(([10, 0, 1, host], 50_000)));
        let datagrams = wire.0.iter().filter(|(at, _)| *at == to).map(|(_, bytes)| Header::decode(bytes).unwrap());
        let records: u64 = datagrams.map(|header| u64::from(header.count)).sum();
        assert_eq!(records, 3_000, "each record three times to 10.0.1.{host}");
    }
}

/// An address that opens connection after connection ends its own handshakes, not those of others.
#[test]
fn one_host_with_many_connections_blocks_only_itself() {
    let ring = source(64, 4);
    let settings = ServeSettings { handshakes_max: 64, ..plain_serve() };
    let mut sender = serving(settings, &ring);
    let honest = sender.accept(MIRROR, 0).expect("there is room");
    for port in 0..200 {
        // Each that is ended is polled, as its connection would be.
        let id = sender.accept(SocketAddr::new(FOREIGN.ip(), port), MS).expect("the oldest of its own goes");
        while sender.next_closed(MS).is_some() {}
        assert_ne!(id, honest);
    }
    sender.on_bytes(honest, &Hello { wanted: WANT_OLDEST, flags: 0 }.encode(), 2 * MS);
    let (bytes, end) = stream(&mut sender, honest, 2 * MS);
    assert_eq!(end, StreamPoll::Idle);
    assert_eq!(frames(&bytes).iter().map(|header| header.kind).collect::<Vec<_>>(), [kind::GEOMETRY, kind::DATA]);
}

#[test]
fn four_hundred_sockets_without_hello_hold_little_and_not_for_long() {
    let ring = source(1024, 10);
    let mut sender = serving(ServeSettings { handshakes_max: 32, ..ServeSettings::default() }, &ring);
    let honest = say_hello(&mut sender, MIRROR, WANT_NEW, 0, 0);
    stream(&mut sender, honest, 0);
    let mut open = Vec::new();
    let mut refused = 0;
    for n in 0..400u16 {
        let from = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, (n / 100) as u8, 9)), n);
        match sender.accept(from, MS) {
            Ok(id) => open.push(id),
            Err(_) => refused += 1,
        }
        while let Some((id, reason)) = sender.next_closed(MS) {
            assert_eq!(reason, CloseReason::HandshakeTimeout);
            open.retain(|&other| other != id);
        }
    }
    assert!(open.len() <= 32, "{} connections without HELLO at one time", open.len());
    assert_eq!(refused, 0, "an honest mirror still gets in");
    let late = 6 * SECOND;
    while let Some((id, reason)) = sender.next_closed(late) {
        assert_eq!(reason, CloseReason::HandshakeTimeout);
        open.retain(|&other| other != id);
    }
    assert!(open.is_empty(), "each is closed within {late} ns");
    assert_eq!(sender.sessions().count(), 1, "who said HELLO stays");
}

#[test]
fn connections_are_limited_in_all_and_from_one_address() {
    let ring = source(1024, 10);
    let settings = ServeSettings { connections_max: 5, connections_per_address_max: 3, ..ServeSettings::default() };
    let mut sender = serving(settings, &ring);
    let from = |n: u8| SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, n)), 1);
    for _ in 0..3 {
        say_hello(&mut sender, from(1), WANT_NEW, 0, 0);
    }
    assert_eq!(sender.accept(from(1), 0), Err(Refusal::ConnectionsPerAddress { limit: 3 }));
    say_hello(&mut sender, from(2), WANT_NEW, 0, 0);
    let last = say_hello(&mut sender, from(3), WANT_NEW, 0, 0);
    assert_eq!(sender.accept(from(4), 0), Err(Refusal::Connections { limit: 5 }));
    sender.on_closed(last);
    assert!(sender.accept(from(4), 0).is_ok());
}

#[test]
fn idle_mirrors_get_one_heartbeat_every_two_hundred_milliseconds() {
    let ring = source(1024, 10);
    let mut sender = serving(ServeSettings { connections_per_address_max: 1000, ..ServeSettings::default() }, &ring);
    let ids: Vec<SessionId> = (0..400).map(|_| say_hello(&mut sender, MIRROR, WANT_NEW, 0, 0)).collect();
    for &id in &ids {
        stream(&mut sender, id, 0);
    }
    // Nothing is due before the first heartbeat: the caller sleeps until then.
    let due = sender.deadline().expect("a heartbeat");
    assert!(due >= 199 * MS, "{due}");
    let said: usize = ids.iter().map(|&id| stream(&mut sender, id, 100 * MS).0.len()).sum();
    assert_eq!(said, 0);
}
