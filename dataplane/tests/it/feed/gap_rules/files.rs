//! Gaps of one recorded side.

use sluice::internal::feed::gap::{GapScanner, GapSettings, StreamGaps};

use super::*;

fn scan(packets: &[Packet]) -> Vec<StreamGaps> {
    let mut scanner = GapScanner::new(GapSettings::default());
    for packet in packets {
        scanner.on_segment(&packet.segment(), packet.send() + 1000);
    }
    scanner.finish();
    scanner.streams()
}

#[test]
fn heartbeat_gap() {
    let mut publisher = Publisher::new(1);
    let p = publisher.packets(&[3, 2, 0]);
    let found = scan(&[p[0].clone(), p[2].clone()]);
    assert_eq!(found[0].gaps, [(4, 5).into()]);
    assert_eq!((found[0].messages, found[0].heartbeats, found[0].duplicates), (3, 1, 0));
    assert_eq!(found[0].bytes_lost, p[1].block.len() as u64);
}

#[test]
fn reordered_overlapping_and_repeated_segments() {
    let mut publisher = Publisher::new(1);
    let p = publisher.packets(&[5, 5, 5, 5]);
    let [a, b, c, d] = &p[..] else { panic!() };
    let found = |list: &[&Packet]| {
        let list: Vec<Packet> = list.iter().map(|&p| p.clone()).collect();
        let s = scan(&list).remove(0);
        (s.gaps.iter().map(|&g| g.into()).collect::<Vec<(u64, u64)>>(), s.duplicates, s.reordered, s.bytes_lost)
    };
    assert_eq!(found(&[a, c, b, d]), (vec![], 0, 1, 0));
    assert_eq!(found(&[a, b, b, c, d, a]), (vec![], 10, 0, 0));
    assert_eq!(found(&[b, a, c, d]), (vec![], 0, 1, 0), "the first two swapped");
    assert_eq!(found(&[a, d]), (vec![(6, 15)], 0, 0, (b.block.len() + c.block.len()) as u64));
    // Messages 8..=12, overlapping both its neighbours.
    let mut overlap = Publisher { next: 8, offset: 0, ..publisher.clone() };
    let bytes: usize = b.segment().messages().take(2).map(|body| body.len() + 2).sum();
    overlap.offset = b.offset.unwrap() + bytes as u64;
    let mut o = overlap.packet(5);
    o.send_ns = c.send_ns;
    assert_eq!(found(&[a, b, &o, c, d]), (vec![], 3 + 2, 0, 0));
    let lost: usize = b.segment().messages().take(2).map(|body| body.len() + 2).sum();
    assert_eq!(found(&[a, d, &o]).0, [(6, 7), (13, 15)]);
    let rest: usize = c.segment().messages().skip(2).map(|body| body.len() + 2).sum();
    assert_eq!(found(&[a, d, &o]).3, (lost + rest) as u64);
}

#[test]
fn a_pending_suspect_at_the_end_of_a_file_is_a_gap_and_unconfirmed() {
    let mut publisher = Publisher::new(1);
    let mut list = publisher.packets(&[5, 5]);
    publisher.skip(4_000_000);
    list.push(publisher.packet(1));
    let s = scan(&list).remove(0);
    assert_eq!((s.gaps, s.unconfirmed, s.last_sequence), (vec![(11, 4_000_010).into()], 1, 4_000_011));
}

#[test]
fn an_implausible_sequence_number_in_a_file_takes_no_time() {
    let mut publisher = Publisher::new(1);
    let mut list = publisher.packets(&[5, 5]);
    let mut wild = publisher.clone().packet(1);
    wild.first = 1 << 62;
    list.push(wild);
    list.extend(publisher.packets(&[5, 5]));
    let s = scan(&list).remove(0);
    assert_eq!(s.gaps, [], "the stream continued: nothing is lost");
    assert_eq!((s.unconfirmed, s.duplicates, s.reordered, s.messages), (1, 0, 0, 20));
}

#[test]
fn first_plus_count_beyond_i64_is_rejected_at_once() {
    let mut bench = Bench::files();
    let mut publisher = Publisher::new(1);
    bench.both(&publisher.packets(&[2]));
    let mut wild = publisher.packet(3);
    for (first, offset) in [(u64::MAX, 0), (i64::MAX as u64 - 1, 0), (3, u64::MAX), (3, i64::MAX as u64)] {
        (wild.first, wild.offset) = (first, Some(offset));
        bench.give(A, &wild);
    }
    let counts = *bench.arbiter.streams()[0].counts();
    assert_eq!((counts.rejected_overflow, counts.pending, counts.frontier), (12, 0, 3));
    bench.finish();
}

#[test]
fn overlapping_sides_that_begin_apart() {
    // A: 1-10, B: 8-23, A: 11-20.
    let mut publisher = Publisher::new(1);
    let a1 = publisher.packets(&[7, 3]);
    let rest = publisher.packets(&[10, 3]);
    let mut bench = Bench::files();
    a1.iter().for_each(|p| bench.give(A, p));
    bench.give(B, &a1[1]);
    rest.iter().for_each(|p| bench.give(B, p));
    bench.give(A, &rest[0]);
    bench.finish();
    let counts = bench.arbiter.streams()[0].counts();
    assert_eq!((counts.unique, counts.duplicate, counts.gap, counts.late), (23, 13, 0, 0));
    assert_eq!(bench.out.sequences(0), numbers(1, 23));
}
