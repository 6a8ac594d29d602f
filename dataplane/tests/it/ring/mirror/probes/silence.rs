//! Heartbeats, silence, and peers that do not read.

use sluice::internal::ring::mirror::receiver::{DATAGRAMS_PER_STEP, DEAD_NS};

use super::*;

/// Heartbeat datagrams announce what was sent, not what is published: otherwise a record that was published since the
/// sender's last look is announced before its datagram, and every mirror asks for it.
#[test]
fn ring_heartbeat_carries_the_last_sent_sequence() {
    struct Racing<'a> {
        ring: &'a MemoryRing,
        sent: u64,
        beats: u64,
    }
    impl Datagrams for Racing<'_> {
        fn send(&mut self, _: Destination, bytes: &[u8], _: Option<u16>) -> SendOutcome {
            // The producer publishes while the sender sends.
            self.ring.produce(1, 1);
            let header = Header::decode(bytes).unwrap();
            match header.kind {
                kind::DATA => self.sent = header.sequence + u64::from(header.count) - 1,
                _ => {
                    assert_eq!(header.sequence, self.sent);
                    self.beats += 1;
                }
            }
            SendOutcome::Sent
        }
    }
    let ring = source(1024, 4);
    let group = SocketAddrV4::new(Ipv4Addr::new(239, 255, 0, 1), 7401);
    let multicast = Some(MulticastSettings { group, ttl: 1 });
    let mut sender = serving_group(ServeSettings { multicast, ..ServeSettings::default() }, &ring);
    let mut wire = Racing { ring: &ring, sent: 4, beats: 0 };
    for step in 1..200 {
        // One datagram a poll: something is always published that was not sent.
        sender.poll_datagrams(step * 2 * MS, &mut wire, 1);
    }
    assert!(wire.sent > 100);
    // Idle: beats come each millisecond and carry the last that was sent.
    let mut quiet = Wire::default();
    while sender.poll_datagrams(400 * MS, &mut quiet, 64) > 0 {}
    quiet.0.clear();
    for step in 0..10 {
        sender.poll_datagrams(401 * MS + step * MS, &mut quiet, 64);
    }
    let beats: Vec<Header> = quiet.0.iter().map(|(_, bytes)| Header::decode(bytes).unwrap()).collect();
    assert_eq!(beats.len(), 10);
    assert!(beats.iter().all(|beat| beat.kind == kind::HEARTBEAT && beat.sequence == ring.head()));
    // Later they come more slowly, until the next record.
    let mut count =
        |ms: std::ops::Range<i64>| ms.map(|at| sender.poll_datagrams(at * MS, &mut quiet, 64)).sum::<usize>();
    count(411..600);
    assert_eq!(count(600..700), 20);
    ring.produce(1, 1);
    assert_eq!(count(700..710), 10);
}

#[test]
fn a_lost_last_datagram_is_noticed_by_the_heartbeat() {
    let ring = source(1024, 4);
    let mut pair = Pair::new(unicast_serve(), MirrorSettings::default(), &ring);
    pair.lose = |header| header.kind == kind::DATA;
    ring.produce(1, 3);
    pair.settle();
    pair.assert_true();
    assert_eq!(pair.written(), 7);
    assert_eq!(pair.naks, [(5, 7)]);
}

/// One call handles at most 32 datagrams, or one frame: a caller that does other work gets control back however much waits.
#[test]
fn mirror_step_bound() {
    let ring = source(4096, 4);
    let mut pair = Pair::new(ServeSettings { extension: false, ..unicast_serve() }, MirrorSettings::default(), &ring);
    let session = pair.sent.last().expect("heartbeats").flags;
    let mut many = Vec::new();
    for sequence in 5..105 {
        let bytes = FIXED_PAYLOAD_BYTES as u32;
        many.extend_from_slice(&Header { kind: kind::DATA, flags: session, count: 1, bytes, sequence }.encode());
        many.extend_from_slice(&record(1, sequence, false));
    }
    let segment = HEADER_BYTES + FIXED_PAYLOAD_BYTES;
    let used = pair.receiver.on_datagrams(SOURCE_UDP, &many, segment as u16, pair.now);
    assert_eq!(used, DATAGRAMS_PER_STEP * segment);
    assert_eq!(pair.written(), 4 + DATAGRAMS_PER_STEP as u64);
    // Two frames in the buffer: one is handled.
    let mut receiver = mirroring(MirrorSettings::default());
    receiver.connected(SOURCE, 0);
    fed(&mut receiver, &Greeting { geometry: geometry(64, false), flags: 0, first: 1 }.encode());
    let mut two = Vec::new();
    for sequence in [1, 2] {
        let bytes = FIXED_PAYLOAD_BYTES as u32;
        two.extend_from_slice(&Header { kind: kind::DATA, flags: 0, count: 1, bytes, sequence }.encode());
        two.extend_from_slice(&record(1, sequence, false));
    }
    assert_eq!(receiver.on_bytes(&two, 0), StreamStep::Frame { bytes: segment });
    assert_eq!(receiver.ring().map(MirrorRing::next), Some(2));
}

#[test]
fn a_silent_source_is_noticed_and_given_up() {
    for (serve, bound_ms) in [(unicast_serve(), 250), (ServeSettings::default(), 1000)] {
        let ring = source(1024, 4);
        let mut pair = Pair::new(serve, MirrorSettings::default(), &ring);
        let heard = pair.receiver.status(pair.now).heard_ns.unwrap();
        assert!(!pair.receiver.status(heard + bound_ms * MS).silent);
        assert!(pair.receiver.status(heard + (bound_ms + 1) * MS).silent);
        let mut out = Vec::new();
        assert_eq!(pair.receiver.poll_stream(&mut out, heard + DEAD_NS - MS), StreamPoll::Idle);
        let end = pair.receiver.poll_stream(&mut out, heard + DEAD_NS);
        assert_eq!(end, StreamPoll::Close(CloseReason::SourceSilent));
    }
    // A source that takes the connection and says nothing.
    let mut receiver = mirroring(MirrorSettings::default());
    receiver.connected(SOURCE, 0);
    let mut out = Vec::new();
    assert_eq!(receiver.poll_stream(&mut out, 0), StreamPoll::Data);
    assert_eq!(receiver.poll_stream(&mut out, 5 * SECOND), StreamPoll::Close(CloseReason::HandshakeTimeout));
}

#[test]
fn frames_that_take_longer_than_the_limits_of_silence_come_through() {
    let ring = source(1 << 12, 4);
    for (serve, mirror) in [(plain_serve(), MirrorSettings::default()), (unicast_serve(), MirrorSettings::default())] {
        let mut pair = Pair::new(serve, mirror, &ring);
        // A frame of which a little comes each second, and nothing else.
        let mut out = Vec::new();
        for _ in 0..20 {
            pair.now += SECOND;
            pair.receiver.heard(pair.now);
            assert_ne!(pair.receiver.poll_stream(&mut out, pair.now), StreamPoll::Close(CloseReason::SourceSilent));
        }
        // And a send that is done little by little.
        let id = say_hello(&mut pair.sender, MIRROR, WANT_OLDEST, 0, pair.now);
        assert_eq!(pair.sender.poll_stream(id, FRAME_BUDGET, &mut Vec::new(), pair.now), StreamPoll::Data);
        for _ in 0..20 {
            pair.now += SECOND;
            pair.sender.on_sent(id, pair.now);
            assert!(pair.sender.next_closed(pair.now).is_none_or(|(closed, _)| closed != id));
        }
        pair.now += 5 * SECOND;
        assert_eq!(pair.sender.next_closed(pair.now), Some((id, CloseReason::WriteTimeout)));
    }
}

#[test]
fn a_stream_that_answers_nothing_is_given_up_although_datagrams_come() {
    let ring = source(1024, 4);
    let mut pair = Pair::new(unicast_serve(), MirrorSettings::default(), &ring);
    pair.lose = |header| header.kind == kind::DATA;
    ring.produce(1, 3);
    let begun = pair.now;
    // Heartbeats arrive, and count records that the dead stream never brings.
    loop {
        let mut wire = Wire::default();
        pair.sender.poll_datagrams(pair.now, &mut wire, 64);
        for (_, bytes) in wire.0.into_iter().filter(|(_, bytes)| !(pair.lose)(&Header::decode(bytes).unwrap())) {
            pair.receiver.on_datagrams(SOURCE_UDP, &bytes, u16::MAX, pair.now);
        }
        let mut out = Vec::new();
        if let StreamPoll::Close(reason) = pair.receiver.poll_stream(&mut out, pair.now) {
            assert_eq!(reason, CloseReason::SourceSilent);
            break;
        }
        pair.now += 10 * MS;
        assert!(pair.now < begun + DEAD_NS + SECOND);
    }
    assert!(pair.now >= begun + DEAD_NS - 100 * MS, "after {} ms", (pair.now - begun) / MS);
}

#[test]
fn a_mirror_that_does_not_read_is_closed_after_five_seconds_and_slows_no_other() {
    let ring = source(64, 4);
    let mut sender = serving(plain_serve(), &ring);
    let stuck = say_hello(&mut sender, MIRROR, WANT_OLDEST, 0, 0);
    let other = say_hello(&mut sender, FOREIGN, WANT_OLDEST, 0, 0);
    let mut out = Vec::new();
    assert_eq!(sender.poll_stream(stuck, FRAME_BUDGET, &mut out, 0), StreamPoll::Data);
    // Its send never ends; the other one continues.
    for step in 1..50 {
        ring.produce(1, 10);
        let (bytes, _) = stream(&mut sender, other, step * 100 * MS);
        assert!(frames(&bytes).iter().all(|header| header.kind != kind::GAP));
    }
    assert_eq!(sender.next_closed(5 * SECOND - 1), None);
    assert_eq!(sender.next_closed(5 * SECOND), Some((stuck, CloseReason::WriteTimeout)));
}

#[test]
fn a_slow_stream_gets_a_gap_when_it_is_lapped() {
    let ring = source(64, 4);
    let mut sender = serving(plain_serve(), &ring);
    let id = say_hello(&mut sender, MIRROR, WANT_OLDEST, 0, 0);
    stream(&mut sender, id, 0);
    ring.produce(1, 100);
    let (bytes, _) = stream(&mut sender, id, MS);
    let seen: Vec<(u8, u64)> = frames(&bytes).iter().map(|header| (header.kind, header.sequence)).collect();
    assert_eq!(seen, [(kind::GAP, 41), (kind::DATA, 41)]);
}
