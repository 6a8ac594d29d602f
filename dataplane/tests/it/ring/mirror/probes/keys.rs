//! Keys, tokens and new rings.

use sluice::internal::ring::mirror::auth::PresharedKey;
use sluice::internal::ring::mirror::receiver::{Start, Transport};

use super::*;

#[test]
fn mirrors_without_the_key_are_refused_plainly_and_so_are_sources() {
    let key = |byte: u8| Some(PresharedKey::new(&[byte; 32]).unwrap());
    let ring = source(64, 4);
    let cases = [
        // Source's key, mirror's key, mirror speaks the extension, what the mirror sees.
        (key(1), None, true, Some(CloseReason::KeyRequired)),
        (key(1), key(2), true, Some(CloseReason::KeyRequired)),
        (None, key(1), true, Some(CloseReason::Unauthenticated)),
        (key(1), key(1), true, None),
        (None, None, true, None),
    ];
    for transport in [ServeSettings::default(), unicast_serve()] {
        for (source_key, mirror_key, extension, want) in cases.clone() {
            let mut sender = serving(ServeSettings { key: source_key.clone(), ..transport.clone() }, &ring);
            let mut receiver = mirroring(MirrorSettings {
                key: mirror_key.clone(),
                extension,
                start: Start::Oldest,
                ..MirrorSettings::default()
            });
            let id = sender.accept(MIRROR, 0).unwrap();
            receiver.connected(SOURCE, 0);
            let mut closed = None;
            for _ in 0..6 {
                let mut out = Vec::new();
                receiver.poll_stream(&mut out, 0);
                sender.on_bytes(id, &out, 0);
                let (bytes, _) = stream(&mut sender, id, 0);
                if let StreamStep::Close(reason) = fed(&mut receiver, &bytes) {
                    closed = Some(reason);
                    break;
                }
            }
            let told = format!("{source_key:?}, {mirror_key:?}");
            assert_eq!(closed, want, "{told}");
            let status = receiver.status(0);
            assert_eq!(status.live, want.is_none(), "{told}");
            assert_eq!(status.authenticated, want.is_none() && source_key.is_some(), "{told}");
            assert_eq!(receiver.host_mut().opened, usize::from(want.is_none()), "no file without proof: {told}");
        }
    }
    // The peer's own mirror: the connection ends without a word, and it gets no GEOMETRY.
    let mut sender = serving(ServeSettings { key: key(1), ..ServeSettings::default() }, &ring);
    let id = say_hello(&mut sender, MIRROR, WANT_OLDEST, hello_flag::UNICAST, 0);
    assert_eq!(stream(&mut sender, id, 0), (Vec::new(), StreamPoll::Close(CloseReason::Unauthenticated)));
    assert_eq!(sender.counters().unauthenticated, 1);
}

#[test]
fn with_a_key_a_copied_punch_moves_nothing_and_a_forged_record_is_dropped() {
    let key = Some(PresharedKey::new(&[1; 32]).unwrap());
    let ring = source(1024, 4);
    let serve = ServeSettings { key: key.clone(), ..unicast_serve() };
    let mirror = MirrorSettings { key, ..MirrorSettings::default() };
    let mut pair = Pair::new(serve, mirror, &ring);
    assert_eq!(pair.receiver.transport(), Some(Transport::Unicast(SOURCE_UDP)));
    // The next PUNCH is seen on the way and sent again from elsewhere.
    pair.now += 2 * SECOND;
    let mut punches = Wire::default();
    pair.receiver.poll_datagrams(pair.now, &mut punches);
    let punch = punches.0.pop().expect("a keep-alive").1;
    pair.sender.on_datagram(MIRROR, &punch, pair.now);
    let taken = pair.sender.counters().punches;
    pair.sender.on_datagram(FOREIGN, &punch, pair.now + SECOND);
    assert_eq!(pair.sender.counters().punches, taken);
    // A record with a good header and a guessed tag.
    let session = pair.sent.last().expect("heartbeats").flags;
    let lie = record(99, 5, false);
    let header = Header { kind: kind::DATA, flags: session, count: 1, bytes: lie.len() as u32, sequence: 5 };
    let forged = [&header.encode()[..], &lie, &[0; 16]].concat();
    pair.receiver.on_datagrams(SOURCE_UDP, &forged, u16::MAX, pair.now);
    assert_eq!(pair.receiver.counters().forged, 1);
    ring.produce(1, 5);
    pair.settle();
    pair.assert_true();
    assert_eq!(pair.written(), 9);
}

/// A mirror or its path stopped for longer than a PUNCH is valid: datagrams continue where they ended.
#[test]
fn with_a_key_datagrams_come_again_after_a_pause() {
    let key = || Some(PresharedKey::new(&[3; 32]).unwrap());
    for keyed in [true, false] {
        let ring = source(1 << 12, 4);
        let serve = ServeSettings { key: key().filter(|_| keyed), ..unicast_serve() };
        let mirror = MirrorSettings { key: key().filter(|_| keyed), ..MirrorSettings::default() };
        let mut pair = Pair::new(serve, mirror, &ring);
        for _ in 0..100 {
            ring.produce(1, 1);
            pair.step();
            pair.now += MS;
        }
        let before = *pair.receiver.counters();
        assert!(before.records - before.repaired_records >= 100 && before.replayed == 0, "{before:?}");
        pair.deaf = true;
        let end = pair.now + PUNCH_NS_MAX + SECOND;
        while pair.now < end {
            pair.step();
            pair.now += 10 * MS;
        }
        assert_eq!(pair.sender.counters().punches_expired, 1);
        pair.deaf = false;
        pair.now += SECOND;
        pair.settle();
        let (start, repaired) = (pair.receiver.counters().records, pair.receiver.counters().repaired_records);
        for _ in 0..100 {
            ring.produce(1, 1);
            pair.step();
            pair.now += MS;
        }
        let after = *pair.receiver.counters();
        assert_eq!((after.records - start, after.repaired_records - repaired), (100, 0), "keyed {keyed}: {after:?}");
        assert_eq!((after.replayed, after.forged), (0, 0));
        pair.assert_true();
    }
}

#[test]
fn a_new_ring_ends_every_session_and_a_token_of_the_old_one_opens_nothing() {
    let ring = source(1024, 4);
    let mut pair = Pair::new(ServeSettings { extension: false, ..unicast_serve() }, MirrorSettings::default(), &ring);
    let session = pair.sent.last().expect("heartbeats").flags;
    // One more of the peer's mirrors, whose token we see.
    let id = say_hello(&mut pair.sender, FOREIGN, WANT_NEW, hello_flag::UNICAST, pair.now);
    let (greeting, _) = stream(&mut pair.sender, id, pair.now);
    let token = u64::from(announced(&greeting).0);
    let new = MemoryRing::new(geometry(1024, false), 1, 6);
    new.produce(2, 9);
    pair.sender.attach(new.clone(), pair.now);
    let mut wire = Wire::default();
    new.produce(2, 1);
    pair.sender.poll_datagrams(pair.now + MS, &mut wire, 64);
    assert!(wire.0.is_empty(), "the old session's datagrams have ended");
    assert_eq!(pair.step(), Some(CloseReason::SourceReplaced));
    assert_ne!(pair.sender.session_byte(), session);
    let before = pair.sender.counters().punches;
    for byte in [session, pair.sender.session_byte()] {
        pair.sender.on_datagram(FOREIGN, &Header::bare(kind::PUNCH, byte, token).encode(), pair.now);
    }
    new.produce(2, 1);
    pair.sender.poll_datagrams(pair.now + 2 * MS, &mut wire, 64);
    assert_eq!((pair.sender.counters().punches, wire.0.len()), (before, 0), "the token has ended with its ring");
    // And a mirror that comes afterwards gets the new ring in datagrams (the peer's serve gave it nothing).
    pair.receiver = mirroring(MirrorSettings { start: Start::Oldest, ..MirrorSettings::default() });
    pair.id = pair.sender.accept(MIRROR, pair.now).unwrap();
    pair.receiver.connected(SOURCE, pair.now);
    pair.sent.clear();
    pair.settle();
    new.produce(2, 5);
    pair.settle();
    pair.assert_true();
    assert_eq!(pair.written(), 16);
    let counters = pair.receiver.counters();
    assert!(counters.records - counters.repaired_records >= 5, "{counters:?}");
    assert!(!pair.sent.is_empty() && pair.sent.iter().all(|header| header.flags != session));
}
