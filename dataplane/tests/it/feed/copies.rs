//! Copies of a feed that differ only in their delay: the reported losses of each copy must be the generated ones.

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::feed::copies::{CopyScanner, Route, lost_on_all};
use sluice::internal::feed::gap::GapSettings;
use sluice::internal::feed::intervals::{self, Range};
use sluice::internal::wire::packet::VLAN_NONE;

use crate::support::feed::{Packet, Publisher};

const ROUTE: Route = Route {
    destination: std::net::IpAddr::V4(std::net::Ipv4Addr::new(239, 0, 0, 1)),
    port: 10_378,
    source: std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1)),
    vlan: VLAN_NONE,
    interface: 0,
    file: 0,
};

/// A session of one-message packets, its copies with these delays and jitters, and what each of them lost.
fn session(seed: u64, copies: &[(i64, i64)], loss: f64) -> (Vec<(i64, Packet)>, Vec<Vec<Range>>) {
    let (mut random, mut publisher) = (Pcg64Mcg::seed_from_u64(seed), Publisher::new(7));
    let (mut arrivals, mut lost) = (Vec::new(), vec![Vec::new(); copies.len()]);
    for number in 0..2_000 {
        publisher.now_ns += 20_000;
        let packet = publisher.packet(1);
        for ((delay_ns, jitter_ns), lost) in copies.iter().zip(&mut lost) {
            // Both ends arrive, so that every loss can be seen.
            if (10..1_990).contains(&number) && random.random_bool(loss) {
                lost.push(Range { first: packet.first, last: packet.first });
            } else {
                arrivals.push((packet.send() + delay_ns + random.random_range(0..=*jitter_ns), packet.clone()));
            }
        }
    }
    arrivals.sort_by_key(|(capture_ns, packet)| (*capture_ns, packet.first));
    (arrivals, lost.into_iter().map(intervals::joined).collect())
}

fn scan(arrivals: &[(i64, Packet)]) -> sluice::internal::feed::copies::SessionGaps {
    let mut scanner = CopyScanner::new(GapSettings::default());
    for (capture_ns, packet) in arrivals {
        scanner.on_segment(&packet.segment(), &ROUTE, *capture_ns);
    }
    scanner.finish();
    scanner.joined(|group| group).remove(0).gaps
}

#[test]
fn copies_with_different_delays_are_separated_exactly() {
    for seed in 0..20 {
        let (arrivals, lost) = session(seed, &[(5_000, 1_000), (90_000, 2_000), (400_000, 5_000)], 0.02);
        let found = scan(&arrivals);
        let gaps: Vec<Vec<Range>> = found.copies.iter().map(|copy| copy.streams[0].gaps.clone()).collect();
        assert_eq!(gaps, lost, "seed {seed}");
    }
}

#[test]
fn copies_whose_delays_overlap_still_lose_each_message_exactly_as_often() {
    for seed in 0..20 {
        let (arrivals, lost) = session(seed, &[(5_000, 30_000), (10_000, 30_000)], 0.02);
        let found = scan(&arrivals);
        assert_eq!(found.copies.len(), 2, "seed {seed}");
        let sum = found.copies.iter().map(|copy| copy.streams[0].lost()).sum::<u64>();
        assert_eq!(sum, lost.iter().map(|lost| intervals::count(lost)).sum::<u64>(), "seed {seed}");
        let both = intervals::intersection(&lost[0], &lost[1]);
        let on_all: Vec<Range> = lost_on_all(&found.copies).into_iter().flat_map(|(_, lost)| lost).collect();
        assert_eq!(on_all, intervals::joined(both), "seed {seed}");
    }
}

#[test]
fn a_side_that_repeats_packets_now_and_then_is_one_copy() {
    for (seed, share) in [(1, 0.001), (2, 0.05), (3, 0.5)] {
        let (arrivals, lost) = session(seed, &[(5_000, 30_000)], 0.02);
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let copies = arrivals.iter().flat_map(|(ns, packet)| {
            let again = random.random_bool(share).then(|| (ns + 1_000, packet.clone()));
            std::iter::once((*ns, packet.clone())).chain(again)
        });
        let found = scan(&copies.collect::<Vec<_>>());
        assert!(found.copies.is_empty(), "{share}");
        assert_eq!(found.streams[0].gaps, lost[0], "{share}");
    }
}
