//! MOEX SIMBA SPECTRA 4.0.0: the streams (1.4.1), the header (2.3.3), the session messages (3.1) and restarts (4.2.7, 4.2.8).

use super::super::{Day, SECOND, real, run};
use super::{case, made};

const LAST_FRAGMENT: u16 = 1;
const SNAPSHOT_START: u16 = 2;
const SNAPSHOT_END: u16 = 4;
const INCREMENTAL: u16 = 8;
const BOOK_AGAIN: u16 = 0x10;

const HEARTBEAT: u16 = 1;
const SEQUENCE_RESET: u16 = 2;
const EMPTY_BOOK: u16 = 4;
const ORDER_UPDATE: u16 = 15;
const SNAPSHOT: u16 = 17;

/// 2.3.3: every packet takes one number, whatever its flags and its message are.
fn packet(day: &mut Day, number: u32, flags: u16, template: u16) {
    let block = match template {
        HEARTBEAT => Vec::new(),
        SEQUENCE_RESET => 1_u32.to_le_bytes().to_vec(),
        _ => number.to_le_bytes().repeat(4),
    };
    let time = day.now().to_le_bytes();
    let transaction = if flags & INCREMENTAL == 0 { Vec::new() } else { [&time[..], &[9, 0, 0, 0]].concat() };
    let body = [transaction, [block.len() as u16, template, 19_780, 4].map(u16::to_le_bytes).concat(), block].concat();
    let size = 16 + body.len() as u16;
    day.send([&number.to_le_bytes()[..], &size.to_le_bytes(), &flags.to_le_bytes(), &time, &body].concat());
}

#[test]
fn a_day_with_a_recovery_and_a_lost_last_update() {
    let mut day = Day::new("moex-simba");
    let flags = INCREMENTAL | LAST_FRAGMENT;
    packet(&mut day, 1, flags, EMPTY_BOOK);
    // 4.2.8: all orders come again with a flag, at the start and after a crash. They are part of the numbering.
    packet(&mut day, 2, flags | BOOK_AGAIN, ORDER_UPDATE);
    packet(&mut day, 3, flags, ORDER_UPDATE);
    for number in 4..=9 {
        day.wait(30 * SECOND);
        packet(&mut day, number, flags, HEARTBEAT);
    }
    packet(&mut day, 10, flags, EMPTY_BOOK);
    packet(&mut day, 11, flags | BOOK_AGAIN, ORDER_UPDATE);
    day.wait(30 * SECOND);
    packet(&mut day, 13, flags, HEARTBEAT);
    packet(&mut day, 14, flags, SEQUENCE_RESET);
    day.wait(3_600 * SECOND);
    packet(&mut day, 1, flags, EMPTY_BOOK);
    packet(&mut day, 2, flags, ORDER_UPDATE);
    day.play().expect(&[run("moex-simba/r0", 13, &[(12, 12)]), run("moex-simba/r1", 2, &[])], 0);
}

/// 1.4.1: each loop begins with 1 and ends with a reset. The loops of a quiet market have the same messages.
#[test]
fn each_snapshot_loop_is_a_run() {
    let mut day = Day::new("moex-simba");
    for _ in 0..3 {
        for (number, flags) in (1..).zip([SNAPSHOT_START, 0, 0, SNAPSHOT_END | LAST_FRAGMENT]) {
            packet(&mut day, number, flags, SNAPSHOT);
        }
        packet(&mut day, 5, LAST_FRAGMENT, SEQUENCE_RESET);
        day.wait(SECOND / 100);
    }
    day.play().expect(&["moex-simba/r0", "moex-simba/r1", "moex-simba/r2"].map(|key| run(key, 5, &[])), 0);
}

#[test]
fn the_first_and_the_last_packet_of_a_snapshot_are_no_gap() {
    let Some(outcome) = made("moex-simba", "moex-snapshots.pcap") else { return };
    outcome.expect(&[run("moex-simba/r0", 20, &[])], 0);
}

#[test]
fn four_real_groups_have_no_gap() {
    let Some(file) = case("trading-day/data/moex-simba.pcap") else { return };
    let outcome = real("moex-simba", &file, &file);
    let mut runs: Vec<_> = outcome.runs.iter().map(|run| (run.messages, run.gaps.len())).collect();
    runs.sort_unstable();
    assert_eq!(runs, [(6, 0), (11, 0), (35, 0), (48, 0)]);
    assert_eq!((outcome.unplaced.len(), outcome.is_healthy), (0, true), "{}", outcome.said);
}
