//! One mirror behind a link with a rate, a queue, a delay and an MTU. A mirror of the releases shows what happens without reports.

use std::net::{Ipv4Addr, SocketAddrV4};

use rand::SeedableRng;
use rand_pcg::Pcg64Mcg;
use sluice::internal::ring::mirror::auth::PresharedKey;
use sluice::internal::ring::mirror::receiver::{MirrorSettings, Transport};
use sluice::internal::ring::mirror::sender::{MulticastSettings, ServeSettings};

use crate::ring_world::{Bottleneck, Link, MS, Plan, World};
use crate::support::ring::memory::geometry;

const SECOND: i64 = 1_000 * MS;
/// The feed: 10 records in each step, 5,000 a second.
const STEP_NS: i64 = 2 * MS;
const STEP_RECORDS: u64 = 10;
const RATE: u64 = 5_000;
/// The ring holds 3.3 s of it.
const CAPACITY: u64 = 1 << 14;

const LONG: Link = Link {
    delay_ns: 70 * MS,
    jitter_ns: 0,
    loss: 0.0,
    burst: 0.0,
    duplicate: 0.0,
    mtu: 1472,
    stream_bytes_per_second: 1 << 40,
    stream_loss: false,
    stream_repair_ns: 3 * MS,
    bottleneck: None,
};

/// A link with this percentage of the feed's own bytes.
fn share(percent: i64) -> Option<Bottleneck> {
    let feed = RATE as i64 * geometry(CAPACITY, false).payload_bytes() as i64;
    Some(Bottleneck { bytes_per_second: feed * percent / 100, queue_ns: 50 * MS })
}

fn tcp() -> ServeSettings {
    ServeSettings { heartbeat_datagram_ns: 5 * MS, ..ServeSettings::default() }
}

fn unicast(copies: u8) -> ServeSettings {
    ServeSettings { unicast_port: Some(7403), copies, ..tcp() }
}

fn multicast() -> ServeSettings {
    let group = SocketAddrV4::new(Ipv4Addr::new(239, 255, 0, 1), 7401);
    ServeSettings { multicast: Some(MulticastSettings { group, ttl: 1 }), ..tcp() }
}

/// The mirror is connected, and the ring is empty.
fn connected(serve: ServeSettings, link: Link, is_released: bool) -> World {
    connected_to(CAPACITY, serve, link, is_released)
}

fn connected_to(capacity: u64, serve: ServeSettings, link: Link, is_released: bool) -> World {
    let plan = Plan {
        geometry: geometry(capacity, false),
        mirrors: 1,
        hub: false,
        mirror: vec![MirrorSettings { key: serve.key.clone(), ..MirrorSettings::default() }],
        serve,
        links: vec![link],
        incarnations: true,
        faults_ns: i64::MAX,
        forged: false,
        blocks: false,
        released: vec![is_released],
    };
    let mut world = World::new(Pcg64Mcg::seed_from_u64(47), plan, false);
    world.run(SECOND).expect("the mirror connects");
    world
}

fn feed(world: &mut World, time_ns: i64) {
    for _ in 0..time_ns / STEP_NS {
        world.produce(STEP_RECORDS);
        world.run(world.now() + STEP_NS).expect("each record and gap is right");
    }
}

/// Ends the feed. Each record must be copied, or be in a counted gap. Returns the records in gaps.
fn finish(world: &mut World, written: u64) -> u64 {
    world.run(world.now() + 8 * SECOND).expect("the rest arrives");
    world.judge_end().expect("level");
    let (mirror, _) = world.counters();
    assert_eq!(mirror.records + mirror.gap_records, written, "{mirror:?}");
    mirror.gap_records
}

/// The link has 90 % of the feed for 5 s, and then twice the feed. Returns the lost records, and the time until the copy has caught up.
fn narrow_seconds(serve: ServeSettings, is_released: bool) -> (u64, i64, World) {
    let copies = i64::from(serve.copies);
    let mut world = connected(serve, Link { bottleneck: share(90), ..LONG }, is_released);
    let began = world.now();
    feed(&mut world, 5 * SECOND);
    world.plan.links[0].bottleneck = share(200 * copies);
    let mut behind_until = 0;
    for _ in 0..100 {
        feed(&mut world, 100 * MS);
        behind_until = if world.status().1 > RATE / 5 { world.now() } else { behind_until };
    }
    (finish(&mut world, 15 * RATE), behind_until - began, world)
}

#[test]
#[ignore = "slow"]
fn ring_datagrams_survive_a_narrow_link_as_tcp_does() {
    let (lost, tcp_ns, _) = narrow_seconds(tcp(), false);
    assert_eq!(lost, 0);
    for serve in [unicast(1), unicast(2), multicast()] {
        let name = format!("{:?}, {} copies", serve.unicast_port, serve.copies);
        let (lost_before, ..) = narrow_seconds(serve.clone(), true);
        let (lost, time_ns, world) = narrow_seconds(serve, false);
        println!(
            "{name}: {lost_before} lost without reports; caught up in {} ms, TCP in {}",
            time_ns / MS,
            tcp_ns / MS
        );
        assert!(lost_before > RATE / 2, "{name}: the link must show the collapse");
        assert_eq!((lost, world.fallbacks()), (0, 1), "{name}");
        assert!(2 * time_ns <= 3 * tcp_ns, "{name}");
        assert_ne!(world.status().0.transport, Some(Transport::Stream), "{name}: the datagrams are back");
    }
}

/// The queue drops every other datagram, so there are more gaps than a mirror asks for at a time.
#[test]
fn ring_gaps_below_a_stream_are_repaired_while_it_flows() {
    let serve = ServeSettings { datagram_bytes: 100, ..unicast(1) };
    let mut world = connected(serve, Link { bottleneck: share(200), loss: 0.3, ..LONG }, false);
    feed(&mut world, 6 * SECOND);
    assert!(world.fallbacks() > 0 && world.status().1 < 2 * RATE, "{:?}", world.status());
    assert_eq!(finish(&mut world, 6 * RATE), 0);
}

#[test]
fn ring_lag_is_the_distance_to_the_head() {
    for serve in [tcp(), unicast(1), multicast()] {
        let mut world = connected(serve, Link { bottleneck: share(50), ..LONG }, false);
        feed(&mut world, 4 * SECOND);
        let (status, behind) = world.status();
        let lag = status.source_head + 1 - status.next;
        // The head comes before a send of 64 KiB. While that is on the link, the source publishes twice as much.
        let unknown = 2 * (64 << 10) / geometry(CAPACITY, false).payload_bytes() as u64 + RATE / 5;
        assert!(behind > RATE && lag <= behind && lag + unknown > behind, "{lag} for {behind}");
    }
}

#[test]
fn ring_repairs_learn_the_round_trip_and_the_reordering() {
    let mut world = connected(unicast(1), Link { loss: 0.01, stream_loss: true, ..LONG }, false);
    feed(&mut world, 10 * SECOND);
    assert_eq!((finish(&mut world, 10 * RATE), world.fallbacks()), (0, 0));
    let (mirror, source) = world.counters();
    assert!(
        mirror.repaired_records > 300 && 10 * source.repaired_records <= 13 * mirror.repaired_records,
        "{source:?}"
    );

    let key = Some(PresharedKey::new(b"sixteen bytes or more").expect("long enough"));
    for serve in [unicast(1), ServeSettings { key, datagram_bytes: 200, ..unicast(2) }] {
        let mut world = connected(serve, Link { delay_ns: 50 * MS, jitter_ns: 40 * MS, ..LONG }, false);
        feed(&mut world, 4 * SECOND);
        assert_eq!((finish(&mut world, 4 * RATE), world.fallbacks()), (0, 0));
        let (mirror, source) = world.counters();
        assert!(10 * source.repaired_records <= 4 * RATE && mirror.replayed == 0, "{mirror:?} {source:?}");
    }
}

#[test]
#[ignore = "slow"]
fn ring_datagrams_that_cannot_arrive_are_tried_with_growing_pauses() {
    // A firewall, and a path that carries only heartbeats.
    for (link, serve) in [(Link { loss: 1.0, ..LONG }, unicast(1)), (Link { mtu: 100, ..LONG }, multicast())] {
        let mut world = connected(serve, link, false);
        feed(&mut world, 20 * SECOND);
        let (_, source) = world.counters();
        assert!((3..=5).contains(&world.fallbacks()), "{}", world.fallbacks());
        assert!(
            source.stream_records > 15 * RATE && source.stream_records + source.repaired_records < 22 * RATE,
            "{source:?}"
        );
        world.plan.links[0] = LONG;
        feed(&mut world, 20 * SECOND);
        assert_eq!(finish(&mut world, 40 * RATE), 0);
        assert_ne!(world.status().0.transport, Some(Transport::Stream));
    }
}

#[test]
fn ring_a_tcp_that_is_slower_than_the_datagrams_gives_way_again() {
    // TCP pauses for each loss, and carries a small part of the feed. A short outage causes the fall-back.
    let link = Link { loss: 0.02, stream_loss: true, stream_repair_ns: SECOND, bottleneck: share(1_000), ..LONG };
    let mut world = connected(unicast(1), Link { loss: 1.0, stream_loss: false, ..link }, false);
    world.plan.links[0].loss = 0.0;
    feed(&mut world, 4 * SECOND);
    world.plan.links[0] = link;
    let mut datagram_ns = 0;
    for _ in 0..30 {
        feed(&mut world, SECOND);
        datagram_ns += if world.status().0.transport == Some(Transport::Stream) { 0 } else { SECOND };
    }
    assert!(datagram_ns >= 15 * SECOND, "{datagram_ns}");
}

#[test]
fn ring_a_replaced_ring_is_copied_to_its_end_or_counted() {
    for serve in [tcp(), unicast(1), multicast()] {
        // The rest takes 2 s; 30 s, which is more than the source waits; or the link is down.
        for (percent, loss, is_whole) in [(60, 0.0, true), (8, 0.0, false), (60, 1.0, false)] {
            let mut world = connected(serve.clone(), Link { bottleneck: share(percent), ..LONG }, false);
            feed(&mut world, SECOND);
            world.plan.links[0] = Link { loss, stream_loss: true, ..world.plan.links[0] };
            feed(&mut world, 2 * SECOND);
            world.restart_producer();
            world.produce(100);
            world.run(world.now() + 13 * SECOND).expect("each record and gap is right");
            world.plan.links[0] = LONG;
            assert_eq!(finish(&mut world, 3 * RATE + 100) == 0, is_whole, "{percent} %, loss {loss}");
        }
    }
}

/// Over 8,192 datagrams, and several rings of them, arrive while one repair is under way.
#[test]
fn ring_a_long_link_loses_at_most_what_its_datagrams_lose() {
    const STEPS: u64 = 400;
    const RECORDS: u64 = 75;

    for capacity in [1 << 16, 1 << 11] {
        // Each datagram has one record.
        let serve = ServeSettings { datagram_bytes: 60, ..unicast(1) };
        let mut world = connected_to(capacity, serve, Link { loss: 0.001, ..LONG }, false);
        for _ in 0..STEPS {
            world.produce(RECORDS);
            world.run(world.now() + MS).expect("each record and gap is right");
        }

        let lost = finish(&mut world, STEPS * RECORDS);
        let (mirror, _) = world.counters();
        assert_eq!((mirror.held_refused, mirror.held_dropped, world.fallbacks()), (0, 0, 0), "{mirror:?}");
        assert!((10..60).contains(&(lost + mirror.repaired_records)), "{mirror:?}");
        assert_eq!(lost == 0, capacity > STEPS * RECORDS, "{mirror:?}");
    }
}
