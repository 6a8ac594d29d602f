//! CQS Pillar Multicast Output 2.10a: the block (3.5, 3.6) and the control messages (6.2). CTS 2.11b has the same rules.

use super::super::{Day, SECOND, run};
use super::made;

const START_OF_DAY: u8 = b'A';
const RESET: u8 = b'L';
const RECOVERY_SITE: u8 = b'P';
const LINE_INTEGRITY: u8 = b'T';
const END_OF_DAY: u8 = b'Z';

fn time(day: &Day) -> Vec<u8> {
    [day.now() / SECOND as u64, day.now() % SECOND as u64].map(|part| (part as u32).to_be_bytes()).concat()
}

/// 3.5: the header, then `count` messages of `bytes` each, and a pad byte up to an even length.
fn block(day: &mut Day, number: u32, count: u8, kind: [u8; 2], bytes: u16) {
    let size = (20 + u16::from(count) * bytes).next_multiple_of(2);
    let mut block =
        [&[2][..], &size.to_be_bytes(), b"QO", &number.to_be_bytes(), &[count], &time(day), &[0, 0]].concat();
    for id in 1..=count {
        let mut message = [&bytes.to_be_bytes()[..], &kind, b"S", &time(day), &[id]].concat();
        message.resize(bytes.into(), 0);
        block.extend(message);
    }
    block.resize(size.into(), 0);
    let sum = block.iter().map(|byte| u32::from(*byte)).sum::<u32>() as u16;
    block[18..20].copy_from_slice(&sum.to_be_bytes());
    day.send(block);
}

fn control(day: &mut Day, kind: u8, number: u32) {
    block(day, number, 1, [b'C', kind], 26);
}

fn quotes(day: &mut Day, number: u32, count: u8) {
    block(day, number, count, *b"QQ", 41);
}

fn quiet(day: &mut Day, last: u32) {
    for _ in 0..12 {
        day.wait(10 * SECOND);
        control(day, LINE_INTEGRITY, last);
    }
}

#[test]
fn a_day_with_a_failover_and_a_lost_last_message() {
    let mut day = Day::new("cta");
    // Appendix C: Line Integrity begins more than an hour before Start of Day. Both have number 0.
    quiet(&mut day, 0);
    control(&mut day, START_OF_DAY, 0);
    quotes(&mut day, 1, 3);
    // 6.2.6 names the last message, and 3.5.3 the last block. Neither may begin a run.
    quiet(&mut day, 3);
    quotes(&mut day, 4, 5);
    quiet(&mut day, 4);
    quotes(&mut day, 9, 1);
    // 3.6: a block that is sent again has a V.
    let mut again = day.packets.last().expect("a block").1.clone();
    again[4] = b'V';
    day.send(again);
    // 6.2.3, 6.2.5: after a failure the numbers continue higher up. The numbers between were never sent.
    day.wait(60 * SECOND);
    control(&mut day, RESET, 5_000);
    control(&mut day, RECOVERY_SITE, 5_001);
    quotes(&mut day, 5_002, 2);
    // 6.2.7: End of Day has the next number and is lost. Line Integrity continues after it.
    quiet(&mut day, 5_004);
    day.play().expect(&[run("cta/r0", 10, &[]), run("cta/r1", 4, &[(5_004, 5_004)])], 1);
}

#[test]
fn a_rollover_and_the_next_day_begin_one_run_each() {
    let mut day = Day::new("cta");
    quotes(&mut day, u32::MAX - 2, 3);
    control(&mut day, RESET, 1);
    day.skips_numbers = true;
    quotes(&mut day, 2, 200);
    quotes(&mut day, 202, 200);
    control(&mut day, END_OF_DAY, 402);
    quiet(&mut day, 402);
    day.wait(4 * 3_600 * SECOND);
    quiet(&mut day, 0);
    control(&mut day, START_OF_DAY, 0);
    quotes(&mut day, 1, 2);
    day.play()
        .ends_only("cta/r1", 403)
        .expect(&[run("cta/r0", 3, &[]), run("cta/r1", 402, &[]), run("cta/r2", 3, &[])], 0);
}

#[test]
fn quiet_times_begin_no_run() {
    let Some(outcome) = made("cta", "cta-quiet.pcap") else { return };
    outcome.expect(&[run("cta/r0", 60, &[])], 0);
}
