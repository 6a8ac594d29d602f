//! Restarted numbering under seeded sides that lose packets, lag, cut packets differently, have clocks of their own, are away for a
//! while and replay old data. Every packet must be filed under the run that its publisher sent it in.
//!
//! `SLUICE_SEEDS` sets how many seeds run (400); `SLUICE_SEED` replays one.

use std::collections::{BTreeSet, HashMap};

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::feed::arbiter::{Arbiter, ArbiterSettings};
use sluice::internal::feed::session_runs::{PacketRange, RESTART_NS_MIN, RunList, RunMatch};
use sluice::internal::units::Side;
use sluice::internal::wire::framing::segment::{Framing, SegmentKind};

use crate::support::feed::{EPOCH_NS, Packet, Recorder, body, session};

const SEEDS: u64 = 400;
/// The clocks of two sides differ by less than 60 of these, and a restart takes longer.
const TICK_NS: i64 = RESTART_NS_MIN / 60;

/// One published message.
#[derive(Clone, Copy)]
struct Message {
    run: u32,
    sequence: u64,
    /// Offset in the run's byte stream.
    offset: u64,
    at: i64,
}

/// One packet as a side delivers it; times in ticks.
#[derive(Clone)]
struct Delivery {
    at: i64,
    side: Side,
    packet: Packet,
}

fn publish(g: &mut Pcg64Mcg) -> Vec<Message> {
    let (mut messages, mut at) = (Vec::new(), 0);
    for run in 0..3 {
        let mut offset = 0;
        for sequence in 1..g.random_range(20..=120) {
            at += g.random_range(0..=4);
            messages.push(Message { run, sequence, offset, at });
            offset += 2 + body(run, sequence, 0).len() as u64;
        }
        at += [70, 1000][g.random_range(0..2usize)];
    }
    messages
}

/// Cuts the messages into packets of one side's own, with the times of its own clock.
fn cut(g: &mut Pcg64Mcg, messages: &[Message], skew: i64) -> Vec<Packet> {
    let (mut packets, mut rest, mut last) = (Vec::new(), messages, -1_000_000_000);
    while let Some(first) = rest.first() {
        let most = g.random_range(1..=6usize);
        let count = rest.iter().take(most).take_while(|message| message.run == first.run).count();
        let (own, after) = rest.split_at(count);
        last = (own[count - 1].at + skew).max(last + 1);
        packets.push(packet(own, last));
        if g.random_bool(0.1) {
            last += 1;
            let end = own[count - 1];
            let offset = end.offset + 2 + body(end.run, end.sequence, 0).len() as u64;
            let mut heartbeat = packet(&[Message { sequence: end.sequence + 1, offset, ..end }], last);
            (heartbeat.count, heartbeat.kind) = (0, SegmentKind::Heartbeat);
            heartbeat.block.clear();
            packets.push(heartbeat);
        }
        rest = after;
    }
    packets
}

fn packet(messages: &[Message], at: i64) -> Packet {
    let mut block = Vec::new();
    for message in messages {
        let body = body(message.run, message.sequence, 0);
        block.extend_from_slice(&(body.len() as u16).to_le_bytes());
        block.extend_from_slice(&body);
    }
    Packet {
        key: session(1),
        run: messages[0].run,
        kind: SegmentKind::Data,
        first: messages[0].sequence,
        count: messages.len() as u32,
        offset: Some(messages[0].offset),
        send_ns: Some(EPOCH_NS + at * TICK_NS),
        framing: Framing::U16Le,
        block,
    }
}

fn deliveries(seed: u64) -> Vec<Delivery> {
    let mut g = Pcg64Mcg::seed_from_u64(seed);
    let messages = publish(&mut g);
    let mut out: Vec<Delivery> = Vec::new();
    let lag = [0, 2, 30, 300][g.random_range(0..4usize)];
    let skew = [0, 0, 1, -1, 25, -25][g.random_range(0..6usize)];
    for (side, lag, skew) in [(Side::A, 0, 0), (Side::B, lag, skew)] {
        let mut at = 0;
        for packet in cut(&mut g, &messages, skew) {
            if g.random_bool(0.1) {
                continue;
            }
            at = at.max(sent(&packet) - skew + lag + g.random_range(0..=3));
            out.push(Delivery { at, side, packet });
        }
    }
    if g.random_bool(0.3) {
        let from = g.random_range(0..=600);
        let to = from + g.random_range(50..=2500);
        out.retain(|delivery| delivery.side == Side::A || !(from..to).contains(&sent(&delivery.packet)));
    }
    if g.random_bool(0.5) {
        let at = out[g.random_range(0..out.len())].at;
        let old = out.iter().filter(|old| old.side == Side::B && (at - 199..at).contains(&old.at));
        let replay: Vec<Delivery> = old.map(|old| Delivery { at, ..old.clone() }).collect();
        out.extend(replay);
    }
    out.sort_by_key(|delivery| (delivery.at, delivery.side));
    out
}

fn sent(packet: &Packet) -> i64 {
    (packet.send() - EPOCH_NS) / TICK_NS
}

#[test]
fn arbiter_files_every_packet_under_its_own_run() {
    let (mut packets, mut wrong, mut seeds_wrong) = (0_u64, 0_u64, Vec::new());
    for seed in crate::seeds(SEEDS) {
        let mut runs = RunList::with_capacity(4);
        let mut published = HashMap::new();
        let before = wrong;
        for delivery in deliveries(seed) {
            let (side, packet) = (delivery.side, &delivery.packet);
            let claim = PacketRange::of(&packet.segment(), packet.send()).expect("small numbers");
            let place = runs.place_on(side, &claim);
            match place {
                RunMatch::Open(rank) => _ = runs.open_on(side, rank, &claim, 0),
                _ => runs.accept_on(side, place, &claim),
            }
            // The first packet of a run names it.
            let id = runs.as_slice()[place.rank()].id;
            packets += 1;
            wrong += u64::from(*published.entry(id).or_insert(packet.run) != packet.run);
            if std::env::var("SLUICE_SEED").is_ok() {
                let (at, sent, end) = (delivery.at, sent(packet), packet.end());
                eprintln!("{at} {side} run {} {}..{end} sent {sent}: {place:?} id {id}", packet.run, packet.first);
            }
        }
        let ids: BTreeSet<u32> = published.values().copied().collect();
        wrong += (published.len() - ids.len()) as u64;
        if wrong > before {
            seeds_wrong.push(seed);
        }
    }
    eprintln!("{packets} packets, {wrong} in the wrong run, by seeds {seeds_wrong:?}");
    // Where the clocks, a restart and an absent side meet within the 500 ms, the numbers fit two runs: 2 of 100,000 seeds.
    let bound = crate::seeds(SEEDS).count() / 20_000;
    assert!(seeds_wrong.len() <= bound, "{wrong} of {packets} packets: seeds {seeds_wrong:?}");
}

#[test]
fn arbiter_returns_the_messages_of_both_sides_across_restarts() {
    let mut torn = Vec::new();
    for seed in crate::seeds(SEEDS) {
        let settings = ArbiterSettings { streams_max: 8, window_messages: 1024, ..ArbiterSettings::files(2) };
        let mut arbiter = Arbiter::new(settings);
        let mut out = Recorder::default();
        let mut delivered: BTreeSet<(u32, u64)> = BTreeSet::new();
        let mut now = 0;
        for delivery in deliveries(seed) {
            let packet = &delivery.packet;
            delivered.extend((packet.first..packet.end()).map(|sequence| (packet.run, sequence)));
            now = EPOCH_NS + delivery.at * TICK_NS;
            out.give(&mut arbiter, delivery.side, packet, now);
        }
        arbiter.finish(now, &mut out);
        assert_eq!(arbiter.check_conservation(), [], "seed {seed}");
        let merged = out.merged().unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        let bodies = merged.values().flat_map(|merged| &merged.bodies);
        let given: Vec<(u32, u64)> = bodies
            .map(|(sequence, body)| (u32::from_le_bytes(body[10..14].try_into().expect("four bytes")), *sequence))
            .collect();
        let mut once: BTreeSet<(u32, u64)> = given.iter().copied().collect();
        // A capture may begin in mid-session: messages below its first one that come later are late.
        let base = once.iter().next().map_or(0, |&(_, sequence)| sequence);
        once.extend(delivered.range(..(0, base)));
        if once.len() != delivered.len() || given.len() > delivered.len() {
            torn.push(seed);
        }
    }
    // In a run of 20 messages loss may leave no two packets that join, and no packet that goes back. No rule sees that restart.
    eprintln!("{} seeds with a run too damaged to recognise: {torn:?}", torn.len());
    assert!(torn.len() as u64 <= crate::seeds(SEEDS).count() as u64 / 200, "{} seeds: {torn:?}", torn.len());
}
