//! Multicast groups, and datagrams that leave together.

use sluice::internal::ring::mirror::sender::Linger;

use super::*;

#[test]
fn a_group_without_a_mirror_gets_nothing() {
    let ring = source(1 << 12, 10);
    let group = MulticastSettings { group: SocketAddrV4::new(Ipv4Addr::new(239, 1, 1, 1), 7401), ttl: 1 };
    let mut sender = serving(ServeSettings { multicast: Some(group), ..plain_serve() }, &ring);
    let sent = |sender: &mut Sender<MemoryRing>, now: i64| {
        ring.produce(1, 5);
        let mut wire = Wire::default();
        sender.poll_datagrams(now, &mut wire, 64);
        sender.poll_datagrams(now + 2 * MS, &mut wire, 64);
        wire.0.len()
    };
    assert_eq!(sent(&mut sender, 0), 0);
    assert_eq!(sender.deadline(), None, "and no thread is woken for it");
    let id = say_hello(&mut sender, MIRROR, WANT_NEW, 0, 10 * MS);
    stream(&mut sender, id, 10 * MS);
    assert!(sent(&mut sender, 10 * MS) > 0);
    sender.on_closed(id);
    assert_eq!(sent(&mut sender, 20 * MS), 0);
}

#[test]
fn a_fixed_linger_waits_for_more_records_and_auto_does_not() {
    let ring = source(1024, 4);
    let group = SocketAddrV4::new(Ipv4Addr::new(239, 255, 0, 1), 7401);
    for (linger, sent_at_once) in [(Linger::Auto, 1), (Linger::Fixed(0), 1), (Linger::Fixed(50), 0)] {
        let multicast = Some(MulticastSettings { group, ttl: 1 });
        let mut sender = serving_group(ServeSettings { multicast, linger, ..ServeSettings::default() }, &ring);
        ring.produce(1, 1);
        let mut wire = Wire::default();
        sender.poll_datagrams(1000, &mut wire, 64);
        assert_eq!(wire.0.len(), sent_at_once, "{linger:?}");
        if sent_at_once == 0 {
            assert_eq!(sender.deadline(), Some(1000 + 50_000));
            ring.produce(1, 2);
            sender.poll_datagrams(51_000, &mut wire, 64);
            assert_eq!(wire.0.len(), 1);
            assert_eq!(Header::decode(&wire.0[0].1).unwrap().count, 3);
        }
    }
}

#[test]
fn a_group_of_the_peers_mirrors_gets_the_peers_datagrams_and_one_of_ours_a_trailer() {
    let ring = source(1024, 4);
    let group = SocketAddrV4::new(Ipv4Addr::new(239, 255, 0, 1), 7401);
    let multicast = Some(MulticastSettings { group, ttl: 1 });
    let mut sender = serving(ServeSettings { multicast, ..ServeSettings::default() }, &ring);
    let sent = |sender: &mut Sender<MemoryRing>, now: i64| {
        ring.produce(1, 1);
        let mut wire = Wire::default();
        sender.poll_datagrams(now, &mut wire, 64);
        wire.0.iter().map(|(_, bytes)| bytes.len() - HEADER_BYTES - FIXED_PAYLOAD_BYTES).sum::<usize>()
    };
    say_hello(&mut sender, MIRROR, WANT_NEW, hello_flag::UNICAST, 0);
    assert_eq!(sent(&mut sender, 1), 0);
    let ours = say_hello(&mut sender, FOREIGN, WANT_NEW, hello_flag::UNICAST | hello_flag::EXTENDED, 0);
    assert_eq!(sent(&mut sender, 2), 16);
    sender.on_closed(ours);
    assert_eq!(sent(&mut sender, 3), 0);
}

#[test]
fn a_burst_leaves_in_one_send_of_equal_datagrams() {
    struct Segments(Vec<(usize, Option<u16>)>);
    impl Datagrams for Segments {
        fn send(&mut self, _: Destination, bytes: &[u8], segment_bytes: Option<u16>) -> SendOutcome {
            self.0.push((bytes.len(), segment_bytes));
            SendOutcome::Sent
        }
    }
    let ring = source(1024, 4);
    let group = SocketAddrV4::new(Ipv4Addr::new(239, 255, 0, 1), 7401);
    let multicast = Some(MulticastSettings { group, ttl: 1 });
    let mut sender = serving_group(ServeSettings { multicast, ..ServeSettings::default() }, &ring);
    // 60 records of 24 bytes fit 1,472 bytes: 200 are three full datagrams and one of 20.
    ring.produce(1, 200);
    let mut wire = Segments(Vec::new());
    assert_eq!(sender.poll_datagrams(MS, &mut wire, 64), 4);
    assert_eq!(wire.0, [(3 * 1456 + 16 + 20 * 24, Some(1456))]);
}
