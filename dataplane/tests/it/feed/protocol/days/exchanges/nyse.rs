//! NYSE's two framings.
//!
//! - Pillar Equities Common Client Specification 2.4p: 2.1, 2.2, 3.3, 4.1, 5.1.4, 5.1.6, 8.1 and 8.2.
//! - OpenBook Ultra Client Specification 2.1k: 2.1, 2.2, 5.1, 6.2.1 and 6.3.

use super::super::{Day, MILLISECOND, SECOND, run};
use super::quiet;

const HEARTBEAT: u8 = 1;
const FAILOVER: u8 = 10;
const ORIGINAL: u8 = 11;
const RESET: u8 = 12;

/// Seconds and nanoseconds.
fn time(ns: u64) -> Vec<u8> {
    bytes![((ns / 1_000_000_000) as u32).to_le_bytes(), ((ns % 1_000_000_000) as u32).to_le_bytes()]
}

fn pillar(day: &Day, flag: u8, sequence: u32, messages: &[Vec<u8>]) -> Vec<u8> {
    let body = messages.concat();
    let size = 16 + body.len() as u16;
    bytes![size.to_le_bytes(), [flag, messages.len() as u8], sequence.to_le_bytes(), time(day.now()), body]
}

/// Type 1, for product 11 and channel 1. `source_ns` is when the order book made it.
fn sequence_reset(source_ns: u64) -> Vec<u8> {
    bytes![[14, 0, 1, 0], time(source_ns), [11, 1]]
}

/// Type 32.
fn symbol_clear(day: &Day, symbol: u32) -> Vec<u8> {
    bytes![[20, 0, 32, 0], time(day.now()), symbol.to_le_bytes(), [1, 0, 0, 0]]
}

fn pillar_day() -> Day {
    let mut day = Day::new("nyse-pillar");
    // 8.1: the groups are primed with heartbeats.
    quiet(&mut day, 1, |day| pillar(day, HEARTBEAT, 1, &[]));
    day.send(pillar(&day, RESET, 1, &[sequence_reset(day.now())]));
    day.send(pillar(&day, ORIGINAL, 2, &[symbol_clear(&day, 1), symbol_clear(&day, 2)]));
    quiet(&mut day, 1, |day| pillar(day, HEARTBEAT, 4, &[]));
    day.send(pillar(&day, ORIGINAL, 4, &[symbol_clear(&day, 3)]));
    // 8.2: the backup primes with heartbeats too. Its reset has the flag of the failover.
    quiet(&mut day, 1, |day| pillar(day, HEARTBEAT, 1, &[]));
    day.send(pillar(&day, FAILOVER, 1, &[sequence_reset(day.now())]));
    day.send(pillar(&day, FAILOVER, 2, &[symbol_clear(&day, 1), symbol_clear(&day, 2)]));
    day.send(pillar(&day, ORIGINAL, 4, &[symbol_clear(&day, 3)]));
    // The feed has no end mark. Message 5 is lost.
    quiet(&mut day, 1, |day| pillar(day, HEARTBEAT, 6, &[]));
    day
}

#[test]
fn a_day_of_pillar_with_a_failover() {
    let mut day = pillar_day();
    // Retransmissions, refreshes and "message unavailable" are not in the stream.
    for flag in [13, 15, 17, 18, 19, 20, 21] {
        day.send(pillar(&day, flag, 2, &[symbol_clear(&day, 1)]));
    }
    day.play().expect(&[run("nyse-pillar/r0", 4, &[]), run("nyse-pillar/r1", 4, &[(5, 5)])], 7);
}

#[test]
fn an_export_of_pillar_keeps_the_reset_messages() {
    let day = pillar_day();
    assert_eq!(day.play_export().bodies, day.play().bodies);
}

/// 8.1 and 8.2 also allow priming with reset messages, for several seconds.
#[test]
fn repeated_resets_of_pillar_open_one_run() {
    let mut day = Day::new("nyse-pillar");
    for flag in [RESET, FAILOVER] {
        let reset = sequence_reset(day.now());
        for _ in 0..5 {
            day.send(pillar(&day, RESET, 1, std::slice::from_ref(&reset)));
            day.wait(SECOND);
        }
        day.send(pillar(&day, flag, 1, &[reset]));
        day.send(pillar(&day, ORIGINAL, 2, &[symbol_clear(&day, 1), symbol_clear(&day, 2)]));
        day.wait(60 * SECOND);
    }
    day.play().expect(&[run("nyse-pillar/r0", 3, &[]), run("nyse-pillar/r1", 3, &[])], 0);
}

/// The text does not promise that the repeated resets have the same source time.
#[test]
fn repeated_resets_of_pillar_with_new_times_are_no_fault() {
    let mut day = Day::new("nyse-pillar");
    for _ in 0..3 {
        day.send(pillar(&day, RESET, 1, &[sequence_reset(day.now())]));
        day.wait(SECOND);
    }
    day.send(pillar(&day, ORIGINAL, 2, &[symbol_clear(&day, 1), symbol_clear(&day, 2)]));
    let outcome = day.play();
    assert!(outcome.is_healthy, "{:?} {:?} {}", outcome.runs, outcome.unplaced, outcome.said);
    assert_eq!(outcome.runs, [run("nyse-pillar/r0", 3, &[])], "{:?}", outcome.unplaced);
}

/// Nothing follows the reset for a while, so only its type shows the new run.
#[test]
fn the_reset_of_a_failover_opens_a_run_at_once() {
    let mut day = Day::new("nyse-pillar");
    day.send(pillar(&day, ORIGINAL, 500, &[symbol_clear(&day, 1)]));
    day.send(pillar(&day, ORIGINAL, 501, &[symbol_clear(&day, 2)]));
    day.send(pillar(&day, FAILOVER, 1, &[sequence_reset(day.now())]));
    day.play().expect(&[run("nyse-pillar/r0", 2, &[]), run("nyse-pillar/r1", 1, &[])], 0);
}

/// A packet of OpenBook Ultra for product 12. Its number counts packets, however many messages they have.
fn ultra(day: &Day, kind: u16, sequence: u32, retransmission: u8, messages: &[Vec<u8>]) -> Vec<u8> {
    let (body, since_midnight_ms) = (messages.concat(), (day.now() as i64 / MILLISECOND % 86_400_000) as u32);
    bytes![
        (14 + body.len() as u16).to_be_bytes(),
        kind.to_be_bytes(),
        sequence.to_be_bytes(),
        since_midnight_ms.to_be_bytes(),
        [12, retransmission, messages.len() as u8, 0],
        body,
    ]
}

/// An original packet of type 230, with empty books for so many symbols.
fn full_updates(day: &Day, sequence: u32, symbols: u32) -> Vec<u8> {
    let source_ms = (day.now() as i64 / MILLISECOND % 86_400_000) as u32;
    let update = |symbol: u32| {
        let numbers = bytes![[0, 34], symbol.to_be_bytes(), source_ms.to_be_bytes(), [0, 0], sequence.to_be_bytes()];
        bytes![numbers, [0], b"ABC\0\0\0\0\0\0\0\0", [4, b' ', b'O', 0, 0, 1]]
    };
    ultra(day, 230, sequence, 1, &(1..=symbols).map(update).collect::<Vec<_>>())
}

fn ultra_reset(day: &Day) -> Vec<u8> {
    ultra(day, 1, 1, 1, &[vec![0, 0, 0, 2]])
}

#[test]
fn a_day_of_openbook_ultra_with_a_recovery() {
    let mut day = Day::new("nyse-pdp");
    // Before the reset, real heartbeats have number 0.
    quiet(&mut day, 1, |day| ultra(day, 2, 0, 1, &[]));
    day.send(ultra_reset(&day));
    day.send(full_updates(&day, 2, 21));
    day.send(full_updates(&day, 3, 2));
    quiet(&mut day, 1, |day| ultra(day, 2, 4, 1, &[]));
    day.send(full_updates(&day, 4, 3));
    day.send(ultra_reset(&day));
    day.send(full_updates(&day, 2, 5));
    // A retransmission and a refresh are not in the stream.
    for flag in [2, 5, 6] {
        let mut packet = full_updates(&day, 2, 1);
        packet[13] = flag;
        day.send(packet);
    }
    // The feed has no end mark. Packet 3 is lost.
    quiet(&mut day, 1, |day| ultra(day, 2, 4, 1, &[]));

    let outcome = day.play();
    outcome.expect(&[run("nyse-pdp/12/r0", 4, &[]), run("nyse-pdp/12/r1", 2, &[(3, 3)])], 3);
    assert_eq!(outcome.bodies["nyse-pdp/12/r0"].iter().map(Vec::len).collect::<Vec<_>>(), [4, 714, 68, 102]);
}

#[test]
fn a_rollover_of_openbook_ultra_has_a_reset() {
    let mut day = Day::new("nyse-pdp");
    day.send(full_updates(&day, u32::MAX - 1, 2));
    day.send(full_updates(&day, u32::MAX, 2));
    day.send(ultra_reset(&day));
    day.send(full_updates(&day, 2, 2));
    day.play().expect(&[run("nyse-pdp/12/r0", 2, &[]), run("nyse-pdp/12/r1", 2, &[])], 0);
}
