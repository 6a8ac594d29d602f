//! Silent sides, limits, and requests for lost messages.

use sluice::internal::feed::arbiter::Arrival;
use sluice::internal::units::StreamId;
use sluice::internal::wire::framing::segment::{Framing, Protocol, SegmentKind, SessionId, SessionKey};

use super::*;

#[test]
fn one_side_is_silent_from_the_start() {
    let mut publisher = Publisher::new(1);
    let mut bench = Bench::live();
    let mut p = Vec::new();
    for _ in 0..100 {
        publisher.now_ns += 100 * MS;
        p.push(publisher.packet(3));
    }
    for packet in &p {
        bench.give(A, packet);
    }
    let counts = bench.arbiter.streams()[0].counts();
    assert_eq!((counts.held, counts.unique), (0, 300));
    bench.finish();
    assert_eq!(bench.gaps(), []);
    let report = bench.arbiter.report();
    let side_b = &report.streams[0].sides[1];
    assert_eq!((side_b.lost, side_b.recovered, side_b.wins), (300, 300, 0));
}

#[test]
fn a_returning_side_does_not_hold_the_others_back() {
    let mut publisher = Publisher::new(1);
    let mut bench = Bench::live();
    let first = publisher.packets(&[5]);
    bench.both(&first);
    bench.tick(20 * MS);
    let mut missed = Vec::new();
    for _ in 0..50 {
        publisher.now_ns += 100 * MS;
        missed.push(publisher.packet(1));
    }
    missed.iter().for_each(|p| bench.give(A, p)); // B is dead by now
    bench.give(B, &missed[0]); // and comes back with old data
    let p = publisher.packets(&[1, 1, 1]);
    bench.give(A, &p[1]);
    assert_eq!(bench.gaps(), [(0, 56, 56)], "B has not reached 56 yet, so message 56 does not wait for B");
    bench.give(B, &p[2]); // B has caught up
    let more = publisher.packets(&[1, 1]);
    bench.give(A, &more[1]);
    assert_eq!(bench.gaps().len(), 1, "B counts again");
    bench.give(B, &more[0]);
    bench.finish();
    assert_eq!(bench.gaps().len(), 1);
}

#[test]
fn moldudp64_runs_by_session_id_and_its_end_has_the_next_number() {
    let key = |name: &[u8; 10]| SessionKey {
        protocol: Protocol::MoldUdp64,
        protocol_id: 0,
        channel: 0,
        session: SessionId(*name),
    };
    let packet = |name, kind, first, bodies: &[&[u8]]| {
        let mut block = Vec::new();
        for body in bodies {
            block.extend_from_slice(&(body.len() as u16).to_be_bytes());
            block.extend_from_slice(body);
        }
        Packet {
            key: key(name),
            run: 0,
            kind,
            first,
            count: bodies.len() as u32,
            offset: None,
            send_ns: None,
            framing: Framing::U16Be,
            block,
        }
    };
    let mut bench = Bench::files();
    bench.both(&[
        packet(b"SESSION001", SegmentKind::Data, 1, &[b"one", b"two"]),
        packet(b"SESSION001", SegmentKind::Data, 4, &[b"four"]),
        packet(b"SESSION001", SegmentKind::EndOfSession, 1000, &[]),
        packet(b"SESSION002", SegmentKind::Data, 1, &[b"uno"]),
        packet(b"SESSION001", SegmentKind::Data, 1, &[b"one"]),
    ]);
    bench.finish();
    assert_eq!(bench.arbiter.streams().len(), 2);
    assert_eq!(bench.arbiter.streams()[0].counts().frontier, 1000);
    assert_eq!(bench.gaps(), [(0, 3, 3), (0, 5, 999)]);
    assert_eq!(bench.out.sequences(1), [1]);
}

#[test]
fn limits_of_runs_and_streams_are_counted() {
    let mut bench = Bench::new(|s| s.streams_max = 3);
    for id in 0..5 {
        bench.both(&Publisher::new(id).packets(&[2]));
    }
    assert_eq!(bench.arbiter.streams().len(), 3);
    assert_eq!(bench.arbiter.unattributed().rejected_limit, 2 * 2 * 2);
    bench.finish();

    // B stays in the first run, so only the limit closes runs.
    let mut bench = Bench::new(|s| s.runs_max = 2);
    let mut publisher = Publisher::new(1);
    bench.both(&publisher.packets(&[9, 9]));
    for _ in 0..4 {
        publisher.restart(NANOS_PER_SECOND);
        publisher.packets(&[3, 3]).iter().for_each(|p| bench.give(A, p));
    }
    let closed: Vec<bool> = bench.arbiter.streams().iter().map(|stream| stream.closed()).collect();
    assert_eq!((closed, bench.arbiter.unattributed().rejected_limit), (vec![true, true, true, false, false], 0));
    bench.finish();
}

#[test]
fn gap_lists_are_bounded_and_their_totals_exact() {
    let mut bench = Bench::new(|s| (s.gaps_max, s.sides) = (4, 1));
    let mut publisher = Publisher::new(1);
    let p = publisher.packets(&[1; 21]);
    p.iter().step_by(2).for_each(|p| bench.give(A, p));
    let report = bench.arbiter.report();
    assert_eq!((report.streams[0].counts.gap, report.streams[0].gaps.len()), (10, 4));
    assert!(report.streams[0].truncated);
    assert_eq!(report.streams[0].sides[0].lost, 10);
    bench.give(A, &p[1]);
    bench.give(A, &p[19]);
    let counts = bench.arbiter.streams()[0].counts();
    assert_eq!((counts.late, counts.late_fill, counts.gap), (1, 1, 9), "the forgotten one is late, not a fill");
    bench.finish();
}

#[test]
fn lead_and_latency_are_reported_with_their_signs() {
    let mut bench = Bench::files();
    let mut publisher = Publisher::new(1);
    let p = publisher.packets(&[1; 10]);
    for (i, packet) in p.iter().enumerate() {
        let (first, second) = if i < 7 { (A, B) } else { (B, A) };
        bench.out.give(&mut bench.arbiter, first, packet, packet.send() - 50);
        bench.out.give(&mut bench.arbiter, second, packet, packet.send() + 1950);
    }
    bench.finish();
    let report = bench.arbiter.report();
    let stream = &report.streams[0];
    assert_eq!((stream.lead_a_over_b.samples, stream.lead_a_over_b.negative), (10, 3));
    assert_eq!((stream.lead_a_over_b.min_ns, stream.lead_a_over_b.max_ns), (-2000, 2000));
    assert_eq!((stream.sides[0].wins, stream.sides[1].wins), (7, 3));
    assert_eq!(stream.sides[0].capture_minus_send.negative, 7);
    assert_eq!((stream.send_minus_message.samples, stream.send_minus_message.max_ns), (10, 500));
}

/// Two sides, and a third that brings only what was asked for.
fn recovering() -> Bench {
    Bench::new(|s| *s = ArbiterSettings { recovers: true, hold_ns: Some(20 * MS), sides: 3, ..*s })
}

/// Gives a packet as the answer of a request server.
fn answer(bench: &mut Bench, packet: &Packet) {
    bench.out.last_told = false;
    let arrival = Arrival { side: Side(2), capture_ns: bench.now, segment: packet.segment() };
    bench.arbiter.on_recovered(StreamId(0), &arrival, bench.now, &mut bench.out);
    bench.check();
}

fn emitted(bench: &Bench) -> Vec<(u64, bool)> {
    let of = |event: &Event| match event {
        Event::Message { sequence, late_fill, .. } => Some((*sequence, *late_fill)),
        _ => None,
    };
    bench.out.events.iter().filter_map(of).collect()
}

#[test]
fn messages_missing_on_every_side_are_requested_once_and_awaited() {
    let mut bench = recovering();
    let packets = Publisher::new(1).packets(&[1, 1, 2, 1, 1, 1]);
    bench.both(&packets[..1]);
    bench.tick(20 * MS);
    // A lacks 2 to 4 and 6. While B can still deliver them, the arbiter requests nothing.
    bench.give(A, &packets[3]);
    bench.give(A, &packets[5]);
    assert_eq!(bench.out.missing, []);
    bench.give(B, &packets[1]);
    bench.give(B, &packets[5]);
    assert_eq!(bench.out.missing, [(3, 4), (6, 6)]);
    answer(&mut bench, &packets[2]);
    answer(&mut bench, &packets[4]);
    assert_eq!(emitted(&bench), (1..=7).map(|sequence| (sequence, false)).collect::<Vec<_>>());
    bench.finish();
    assert_eq!((bench.gaps(), bench.out.missing.len()), (vec![], 2));
    assert_eq!(bench.arbiter.streams()[0].side_wins(Side(2)), 3);
}

#[test]
fn an_answer_that_comes_too_late_fills_the_gap() {
    let mut bench = recovering();
    let packets = Publisher::new(1).packets(&[1, 2, 1]);
    bench.both(&packets[..1]);
    bench.tick(20 * MS);
    bench.both(&packets[2..]);
    bench.tick(19 * MS);
    assert_eq!(bench.gaps(), []);
    bench.tick(MS);
    assert_eq!(bench.gaps(), [(0, 2, 3)]);
    answer(&mut bench, &packets[1]);
    answer(&mut bench, &packets[1]);
    assert_eq!(emitted(&bench), [(1, false), (4, false), (2, true), (3, true)]);
    bench.finish();
    assert_eq!((bench.arbiter.streams()[0].counts().gap, bench.arbiter.streams()[0].counts().duplicate), (0, 4));
}

#[test]
fn an_answer_is_not_taken_if_it_can_belong_to_another_run() {
    let mut bench = recovering();
    let mut publisher = Publisher::new(1);
    let old = publisher.packets(&[2, 2, 2, 4, 2, 2, 2]);
    for at in [0, 2, 3, 5] {
        bench.both(&old[at..=at]);
        bench.tick(20 * MS);
    }
    // No request has reached 15.
    answer(&mut bench, &old[6]);
    publisher.restart(NANOS_PER_SECOND);
    let new = publisher.packets(&[2, 2, 2]);
    bench.both(&new);
    // Both runs have 3 and 4. Only the old one has 11 and 12.
    answer(&mut bench, &new[1]);
    answer(&mut bench, &old[4]);
    assert_eq!(bench.late_fills(), [11, 12]);
    assert_eq!(bench.arbiter.streams()[0].counts().frontier, 15);
}
