//! Euronext Optiq MDG Interface Specification 5.31: the day (3.1), compression (3.4), a failover (3.7) and the packet (4.2).

use super::super::{Day, SECOND, run};
use super::{case, decode, rows};

const COMPRESSED: u16 = 1;
const FIRST_RESTART: u16 = 1 << 1;
const FIRST_OVERFLOW: u16 = 1 << 4;
/// The packet has Start Of Day, End Of Day or Health Status.
const STATUS: u16 = 1 << 9;

fn packet(day: &mut Day, number: u32, flags: u16, body: &[u8]) {
    day.send([&day.now().to_le_bytes()[..], &number.to_le_bytes(), &flags.to_le_bytes(), &[10, 0], body].concat());
}

/// 4.3: a message of 26 bytes: its length, the SBE header and a block.
fn message(day: &Day, template: u16) -> Vec<u8> {
    [&[26, 16, template, 0, 331].map(u16::to_le_bytes).concat()[..], &[0; 8], &day.now().to_le_bytes()].concat()
}

fn plain(day: &mut Day, number: u32, flags: u16, template: u16) {
    packet(day, number, flags, &message(day, template));
}

/// 3.4: an LZ4 block with three equal messages: 26 literals, a match of 46 bytes at distance 26, and 6 literals.
fn compressed(day: &mut Day, number: u32, flags: u16) {
    let message = message(day, 1001);
    let block = [&[0xff, 26 - 15][..], &message, &[26, 0, 46 - 4 - 15, 0x60], &message[20..]].concat();
    packet(day, number, flags | COMPRESSED, &block);
}

#[test]
fn a_day_with_a_failover_and_a_lost_last_update() {
    let mut day = Day::new("optiq");
    plain(&mut day, 1, STATUS, 1101);
    compressed(&mut day, 2, 0);
    // Health Status takes a number like every packet.
    for number in 3..=62 {
        day.wait(2 * SECOND);
        plain(&mut day, number, STATUS, 1103);
    }
    plain(&mut day, 1, FIRST_RESTART | STATUS, 1101);
    compressed(&mut day, 2, FIRST_RESTART);
    for number in 4..=6 {
        day.wait(2 * SECOND);
        plain(&mut day, number, FIRST_RESTART | STATUS, 1102);
    }
    day.wait(8 * 3_600 * SECOND);
    (1..=2).for_each(|number| plain(&mut day, number, STATUS, 1101));
    let runs = [run("optiq/10/0/r0", 62, &[]), run("optiq/10/1/r0", 5, &[(3, 3)]), run("optiq/10/0/r1", 2, &[])];
    day.play().expect(&runs, 0);
}

#[test]
fn an_overflow_continues_the_run() {
    let mut day = Day::new("optiq");
    for (number, flags) in [(u32::MAX - 1, 0), (u32::MAX, 0), (0, FIRST_OVERFLOW), (1, FIRST_OVERFLOW)] {
        plain(&mut day, number, flags, 1001);
    }
    day.play().expect(&[run("optiq/10/0/r0", 4, &[])], 0);
}

#[test]
fn compressed_messages_are_decoded_from_the_capture_and_from_an_export() {
    let mut day = Day::new("optiq");
    plain(&mut day, 1, FIRST_RESTART, 1101);
    compressed(&mut day, 2, FIRST_RESTART);
    let decoded = day.decoded();
    assert_eq!((&decoded.rows, decoded.exit), (&rows(&[(1, "1101"), (2, "1001"), (2, "1001"), (2, "1001")]), Some(0)));
    assert_eq!(decoded.bodies[1], decoded.bodies[3]);
    assert_eq!(day.exported(), decoded);
}

#[test]
fn bytes_that_are_no_message_get_a_row_and_an_error() {
    let mut day = Day::new("optiq");
    packet(&mut day, 1, COMPRESSED, &[0xf0, 200, 1, 2, 3]);
    let cut_short = [message(&day, 1001), vec![90, 0, 7]].concat();
    packet(&mut day, 2, 0, &cut_short);
    let decoded = day.decoded();
    assert_eq!((decoded.rows, decoded.exit), (rows(&[(1, ""), (2, "1001"), (2, "")]), Some(3)));
    assert_eq!(decoded.bodies[2], "length=3;body=5a0007");
}

#[test]
fn each_compressed_packet_has_rows() {
    let Some(file) = case("exchange-rules/inputs/optiq-compressed.pcap") else { return };
    let wanted: Vec<_> = (2..14).map(|row| (row / 2, "1001".to_string())).collect();
    assert_eq!(decode("optiq", &file).rows, wanted);
    assert_eq!(decode("auto", &file).rows, wanted);
}
