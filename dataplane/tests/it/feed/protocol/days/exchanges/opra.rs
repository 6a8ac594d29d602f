//! OPRA Binary Data Recipient Interface Specification 6.3a: the block (3.03, 3.05) and the control messages (6.06).

use super::super::{Day, SECOND, play_files, run};
use super::{case, made, rows};

const START_OF_DAY: u8 = b'C';
const END_OF_DAY: u8 = b'J';
const RESET: u8 = b'K';
const LINE_INTEGRITY: u8 = b'N';
const RECOVERY_SITE: u8 = b'P';

/// 3.05: the header, then the messages and a pad byte up to an even length (3.03).
fn block(day: &Day, number: u32, count: u8, messages: &[u8]) -> Vec<u8> {
    let bytes = (21 + messages.len()).next_multiple_of(2);
    let time = [day.now() / SECOND as u64, day.now() % SECOND as u64].map(|part| (part as u32).to_be_bytes());
    let size = (bytes as u16).to_be_bytes();
    let mut block =
        [&[6][..], &size, b"O \0", &number.to_be_bytes(), &[count], &time.concat(), &[0, 0], messages].concat();
    block.resize(bytes, 0);
    let sum = block.iter().map(|byte| u32::from(*byte)).sum::<u32>() as u16;
    block[19..21].copy_from_slice(&sum.to_be_bytes());
    block
}

/// 6.06: a control message is only a message header, alone in its block.
fn control(day: &mut Day, kind: u8, number: u32) {
    day.send(block(day, number, 1, &[b'O', b'H', kind, b' ', 0, 0, 0, 0, 0, 0, 0, 0]));
}

/// A block of short quotes, of 29 bytes each.
fn quotes(day: &mut Day, number: u32, count: u8) {
    let quote = |at| [&b"Cq A"[..], &day.now().to_be_bytes(), b"ABC A", &[at; 12]].concat();
    day.send(block(day, number, count, &(0..count).flat_map(quote).collect::<Vec<u8>>()));
}

/// 6.06.8: Line Integrity repeats the last number every 10 s.
fn quiet(day: &mut Day, last: u32) {
    for _ in 0..12 {
        day.wait(10 * SECOND);
        control(day, LINE_INTEGRITY, last);
    }
}

#[test]
fn a_day_with_a_move_to_the_recovery_site_and_a_lost_last_message() {
    let mut day = Day::new("opra");
    quiet(&mut day, 0);
    control(&mut day, START_OF_DAY, 0);
    quiet(&mut day, 0);
    quotes(&mut day, 1, 3);
    quotes(&mut day, 4, 2);
    quiet(&mut day, 5);
    quotes(&mut day, 6, 1);
    // 3.06: a block that is sent again has a V.
    let mut again = day.packets.last().expect("a block").1.clone();
    again[4] = b'V';
    day.send(again);
    quiet(&mut day, 6);
    // 6.06.9: several resets count up from 1, then the site announces itself.
    day.wait(300 * SECOND);
    (1..=3).for_each(|number| control(&mut day, RESET, number));
    control(&mut day, RECOVERY_SITE, 4);
    quotes(&mut day, 5, 4);
    // End of Day has number 9 and is lost.
    quiet(&mut day, 9);
    day.play().expect(&[run("opra/r0", 7, &[]), run("opra/r1", 8, &[(9, 9)])], 1);
}

#[test]
fn a_reset_to_a_higher_number_a_rollover_and_the_next_day_lose_nothing() {
    let mut day = Day::new("opra");
    control(&mut day, START_OF_DAY, 0);
    quotes(&mut day, 1, 2);
    // 3.05.6: a reset can name any higher number. After the highest number it names 1, without a pause.
    control(&mut day, RESET, u32::MAX - 4);
    day.skips_numbers = true;
    quotes(&mut day, u32::MAX - 3, 4);
    control(&mut day, RESET, 1);
    quotes(&mut day, 2, 2);
    control(&mut day, END_OF_DAY, 4);
    day.wait(7 * 3_600 * SECOND);
    control(&mut day, START_OF_DAY, 0);
    quotes(&mut day, 1, 1);
    let runs = [run("opra/r0", 3, &[]), run("opra/r1", 5, &[]), run("opra/r2", 4, &[]), run("opra/r3", 2, &[])];
    day.play().ends_only("opra/r2", 5).expect(&runs, 0);
}

#[test]
fn an_export_has_the_start_and_the_reset() {
    let mut day = Day::new("opra");
    control(&mut day, START_OF_DAY, 0);
    quotes(&mut day, 1, 1);
    control(&mut day, RESET, 500);
    day.skips_numbers = true;
    quotes(&mut day, 501, 1);
    assert_eq!(day.exported().rows, rows(&[(0, "HC"), (1, "q "), (500, "HK"), (501, "q ")]));
}

#[test]
fn quiet_times_begin_no_run() {
    let Some(quiet) = made("opra", "opra-quiet.pcap") else { return };
    quiet.expect(&[run("opra/r0", 60, &[])], 0);
    let days = made("opra", "opra-two-days.pcap").expect("the cases");
    days.expect(&[run("opra/r0", 701, &[]), run("opra/r1", 301, &[])], 0);
    let long = case("trading-day/opra-quiet.pcap.xz").expect("the cases");
    play_files("opra", &long, &long).expect(&[run("opra/r0", 1_000, &[])], 0);
}

#[test]
fn a_rollover_needs_no_pause() {
    let Some(outcome) = made("opra", "opra-rollover.pcap") else { return };
    outcome.expect(&[run("opra/r0", 20, &[]), run("opra/r1", 2_001, &[])], 0);
}
