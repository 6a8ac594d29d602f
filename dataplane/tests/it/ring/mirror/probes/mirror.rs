//! Forged, malformed and lying input of a mirror.

use super::*;

#[test]
fn spoofed_records_from_another_address_are_not_written() {
    let ring = source(1024, 4);
    for extension in [false, true] {
        let serve = ServeSettings { extension, ..unicast_serve() };
        let mut pair = Pair::new(serve, MirrorSettings::default(), &ring);
        let next = ring.next_sequence();
        for session in 0..=255u8 {
            let lie = [0xEE; FIXED_PAYLOAD_BYTES];
            let bytes = FIXED_PAYLOAD_BYTES as u32;
            let header = Header { kind: kind::DATA, flags: session, count: 1, bytes, sequence: next };
            let datagram = [&header.encode()[..], &lie].concat();
            pair.receiver.on_datagrams(FOREIGN, &datagram, u16::MAX, pair.now);
            // The right host, but another port than the one that was announced.
            pair.receiver.on_datagrams(SocketAddr::new(SOURCE.ip(), 9), &datagram, u16::MAX, pair.now);
            if extension {
                // The right host and port: without the session's number it is no datagram of the source.
                pair.receiver.on_datagrams(SOURCE_UDP, &datagram, u16::MAX, pair.now);
            }
        }
        ring.produce(1, 1);
        pair.settle();
        pair.assert_true();
        assert_eq!(pair.written(), next, "the real record is there");
        assert_eq!(pair.receiver.counters().foreign, 512);
    }
}

#[test]
fn datagrams_far_ahead_fill_a_bounded_part_of_memory_and_poison_nothing() {
    let ring = source(1024, 4);
    let mirror = MirrorSettings { held_datagrams_max: 64, held_bytes_max: 1 << 12, ..MirrorSettings::default() };
    // A plain source: an attacker that fakes its address only has to guess a byte.
    let mut pair = Pair::new(ServeSettings { extension: false, ..unicast_serve() }, mirror, &ring);
    let session = pair.sent.last().expect("heartbeats").flags;
    let next = ring.next_sequence();
    for ahead in 1..2000u64 {
        let lie = [0xEE; FIXED_PAYLOAD_BYTES];
        let bytes = FIXED_PAYLOAD_BYTES as u32;
        let header = Header { kind: kind::DATA, flags: session, count: 1, bytes, sequence: next + ahead };
        pair.receiver.on_datagrams(SOURCE_UDP, &[&header.encode()[..], &lie].concat(), u16::MAX, pair.now);
        let status = pair.receiver.status(pair.now);
        assert!(status.held_datagrams <= 64 && status.held_bytes <= 1 << 12);
    }
    // The source is idle: its heartbeat says that nothing of it was ever sent.
    pair.settle();
    assert_eq!(pair.receiver.status(pair.now).held_datagrams, 0);
    for _ in 0..20 {
        ring.produce(1, 50);
        pair.settle();
    }
    pair.assert_true();
    assert_eq!(pair.written(), ring.head());
}

/// The datagram of one record, with the trailer that the source of `pair` uses without a key.
fn datagram_maker(pair: &mut Pair) -> impl Fn(u64, u64) -> Vec<u8> + use<> {
    let mut wire = Wire::default();
    pair.now += 10 * MS;
    pair.sender.poll_datagrams(pair.now, &mut wire, 1);
    let (_, heartbeat) = wire.0.pop().expect("a heartbeat");

    move |history, sequence| {
        let flags = Header::decode(&heartbeat).expect("a header").flags;
        let header = Header { kind: kind::DATA, flags, count: 1, bytes: FIXED_PAYLOAD_BYTES as u32, sequence };
        [&header.encode()[..], &record(history, sequence, false), &heartbeat[HEADER_BYTES..]].concat()
    }
}

#[test]
fn only_the_memory_limits_the_held_datagrams() {
    let mirror = MirrorSettings { held_bytes_max: 2 << 20, ..MirrorSettings::default() };
    let mut pair = Pair::new(unicast_serve(), mirror, &source(1024, 4));
    let datagram = datagram_maker(&mut pair);

    // An outage has lasted five rings.
    (5_000..30_000)
        .for_each(|sequence| _ = pair.receiver.on_datagrams(SOURCE_UDP, &datagram(1, sequence), u16::MAX, pair.now));
    assert_eq!(pair.receiver.status(pair.now).held_datagrams, (3 << 20) / (FIXED_PAYLOAD_BYTES + 128));
}

#[test]
fn stray_datagrams_with_the_right_trailer_never_reach_the_copy() {
    for (strays, is_busy) in [(1, false), (1, true), (3, false), (3, true)] {
        let ring = source(1024, 4);
        let mut pair = Pair::new(unicast_serve(), MirrorSettings::default(), &ring);
        let datagram = datagram_maker(&mut pair);
        for sequence in 5_000..5_000 + strays {
            pair.receiver.on_datagrams(SOURCE_UDP, &datagram(99, sequence), u16::MAX, pair.now);
        }

        // A busy source sends no heartbeat.
        if !is_busy {
            pair.settle();
        }
        for _ in 0..6_000 {
            ring.produce(1, 1);
            assert_eq!(pair.step(), None);
            pair.now += MS / 5;
        }

        pair.assert_true();
        let counters = pair.receiver.counters();
        assert_eq!((pair.written(), counters.gaps), (ring.head(), 0), "{strays}, {is_busy}");
        assert!(counters.naks < 10, "{strays}, {is_busy}: {counters:?}");
    }
}

#[test]
fn a_poisoned_hold_back_does_not_win_over_a_busy_source() {
    let ring = source(1024, 4);
    let mut pair = Pair::new(ServeSettings { extension: false, ..unicast_serve() }, MirrorSettings::default(), &ring);
    let session = pair.sent.last().expect("heartbeats").flags;
    let target = ring.next_sequence() + 200;
    let lie = record(99, target, false);
    let header = Header { kind: kind::DATA, flags: session, count: 1, bytes: lie.len() as u32, sequence: target };
    pair.receiver.on_datagrams(SOURCE_UDP, &[&header.encode()[..], &lie].concat(), u16::MAX, pair.now);
    // Records all the time, no heartbeat that could tell.
    for _ in 0..1000 {
        ring.produce(1, 1);
        pair.step();
        pair.now += MS / 5;
    }
    pair.settle();
    pair.assert_true();
    assert_eq!(pair.written(), ring.head());
}

#[test]
fn malformed_datagrams_are_counted_and_end_nothing() {
    for arena in [false, true] {
        let ring = MemoryRing::new(geometry(64, arena), 1, 0);
        ring.produce(1, 3);
        let mut pair =
            Pair::new(ServeSettings { extension: false, ..unicast_serve() }, MirrorSettings::default(), &ring);
        let session = pair.sent.last().expect("heartbeats").flags;
        let before = pair.receiver.counters().malformed;
        let good = record(1, 4, arena);
        let header = Header { kind: kind::DATA, flags: session, count: 1, bytes: good.len() as u32, sequence: 4 };
        let mut bad: Vec<Vec<u8>> = Vec::new();
        for cut in 16..HEADER_BYTES + good.len() {
            bad.push([&header.encode()[..], &good].concat()[..cut].to_vec());
        }
        for count in [0, 2, 65_535] {
            bad.push([&Header { count, ..header }.encode()[..], &good].concat());
        }
        for bytes in [0, 1, u32::MAX] {
            bad.push([&Header { bytes, ..header }.encode()[..], &good].concat());
        }
        for sequence in [0, 1 << 63, u64::MAX] {
            bad.push([&Header { sequence, ..header }.encode()[..], &good].concat());
        }
        for kind in [0, 1, 2, 4, 6, 7, 8, 0x40, 0x43, 255] {
            bad.push(Header { kind, ..header }.encode().to_vec());
        }
        bad.push(Header::bare(kind::HEARTBEAT, session, u64::MAX).encode().to_vec());
        if arena {
            // A blob that says it is longer than its frame.
            let mut lie = good.clone();
            lie[24..28].copy_from_slice(&u32::MAX.to_le_bytes());
            bad.push([&header.encode()[..], &lie].concat());
        }
        for datagram in &bad {
            pair.receiver.on_datagrams(SOURCE_UDP, datagram, u16::MAX, pair.now);
        }
        let counted = pair.receiver.counters().malformed - before;
        assert_eq!(counted, bad.len() as u64);
        ring.produce(1, 10);
        pair.settle();
        pair.assert_true();
        assert!(pair.receiver.status(pair.now).live);
        assert_eq!(pair.written(), 13);
    }
}

#[test]
fn a_ring_above_the_limit_is_refused_before_a_byte_of_it_is_touched() {
    for (limit, capacity, opens) in [
        (4 << 30, 1 << 27, false),
        (4 << 30, 1 << 62, false),
        (1 << 20, 1 << 15, false),
        (1 << 20, 1 << 13, true),
        // The probe's 1 GiB, where a host has said that it has less.
        (1 << 29, 1 << 24, false),
    ] {
        let mut receiver = mirroring(MirrorSettings { ring_bytes_max: limit, ..MirrorSettings::default() });
        receiver.connected(SOURCE, 0);
        let geometry = Geometry { capacity, element_size: 64, slots_offset: 128, ..Geometry::default() };
        let step = fed(&mut receiver, &Greeting { geometry, flags: 0, first: 1 }.encode());
        assert_eq!(matches!(step, StreamStep::Close(_)), !opens, "{capacity}: {step:?}");
        assert_eq!(receiver.host_mut().opened, usize::from(opens), "{capacity}");
    }
}

#[test]
fn a_gap_to_the_end_of_numbers_is_refused() {
    for sequence in [0, 1 << 63, u64::MAX - 1, u64::MAX] {
        let mut receiver = mirroring(MirrorSettings::default());
        receiver.connected(SOURCE, 0);
        fed(&mut receiver, &Greeting { geometry: geometry(64, false), flags: 0, first: 1 }.encode());
        let step = fed(&mut receiver, &Header::bare(kind::GAP, 0, sequence).encode());
        assert_eq!(step, StreamStep::Close(CloseReason::SequenceLimit));
        assert_eq!(receiver.ring().map(MirrorRing::next), Some(1));
    }
    let mut receiver = mirroring(MirrorSettings::default());
    receiver.connected(SOURCE, 0);
    let greeting = Greeting { geometry: geometry(64, false), flags: 0, first: u64::MAX };
    assert_eq!(fed(&mut receiver, &greeting.encode()), StreamStep::Close(CloseReason::Protocol));
}

#[test]
fn a_frame_longer_than_any_record_is_refused_before_memory_is_taken_for_it() {
    for arena in [false, true] {
        let mut receiver = mirroring(MirrorSettings::default());
        receiver.connected(SOURCE, 0);
        fed(&mut receiver, &Greeting { geometry: geometry(64, arena), flags: 0, first: 1 }.encode());
        let header = Header { kind: kind::DATA, flags: 0, count: 1, bytes: u32::MAX, sequence: 1 };
        assert_eq!(fed(&mut receiver, &header.encode()), StreamStep::Close(CloseReason::Protocol));
    }
}

#[test]
fn a_false_heartbeat_causes_only_a_few_naks() {
    let ring = source(1024, 4);
    let mut pair = Pair::new(ServeSettings { extension: false, ..unicast_serve() }, MirrorSettings::default(), &ring);
    let session = pair.sent.last().expect("heartbeats").flags;
    let before = pair.receiver.counters().naks;
    for _ in 0..100 {
        let lie = Header::bare(kind::HEARTBEAT, session, 1 << 62).encode();
        pair.receiver.on_datagrams(SOURCE_UDP, &lie, u16::MAX, pair.now);
        pair.step();
    }
    assert!(pair.receiver.counters().naks - before < 20, "{} NAKs", pair.receiver.counters().naks - before);
    ring.produce(1, 5);
    pair.settle();
    pair.assert_true();
    assert_eq!(pair.written(), ring.head());
    assert_eq!(pair.receiver.status(pair.now).source_head, ring.head());
    let due_ms = (pair.receiver.deadline().expect("a keep-alive") - pair.now) / MS;
    assert!(due_ms > 50, "nothing is asked for any more, yet something is due in {due_ms} ms");
}
