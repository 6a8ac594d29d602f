//! TWSE Information Transmission Manual B.12.07: the number (field 2.5) in the formats 1, 6, 10 and 16.

use super::super::{Day, SECOND, play_files, run};
use super::{case, made};

/// Two decimal digits a byte.
fn digits(value: u32, bytes: u32) -> Vec<u8> {
    (0..bytes)
        .rev()
        .map(|place| value / 100_u32.pow(place) % 100)
        .map(|pair| (pair / 10 * 16 + pair % 10) as u8)
        .collect()
}

/// A record: escape, length, market, format, version, number, body, a check byte and a line end. Each format has its own numbers.
fn record(format: u32, number: u32, body: &[u8]) -> Vec<u8> {
    let fields =
        [&digits(13 + body.len() as u32, 2)[..], &[1], &digits(format, 1), &[1], &digits(number, 4), body].concat();
    [&[0x1b][..], &fields, &[fields.iter().fold(0, |check, byte| check ^ byte)], b"\r\n"].concat()
}

fn quote(number: u32) -> Vec<u8> {
    record(6, number, &[&b"2330  "[..], &digits(9_000_000 + number, 4), &[0; 9]].concat())
}

/// Format 16 is the heartbeat. It has numbers of its own, which continue after an outage.
fn heartbeat(day: &mut Day, number: u32, time: u32, state: u8) {
    day.wait(30 * SECOND);
    day.send(record(16, number, &[digits(time, 3), vec![state]].concat()));
}

/// No packet names the last number of another format. So only the closing record shows that the last quote is lost.
#[test]
fn a_day_with_an_outage_and_a_lost_last_quote() {
    let mut day = Day::new("twse");
    heartbeat(&mut day, 1, 80_000, b'S');
    // Format 10: each index of the day before has number 0.
    day.send(record(10, 0, b"IX0001\0\0\0\x01\x02\x03\x04"));
    day.send(record(10, 0, b"IX0002\0\0\0\x05\x06\x07\x08"));
    day.send((1..=9).flat_map(quote).collect());
    (2..=6).for_each(|number| heartbeat(&mut day, number, 80_000 + number, b'L'));
    day.wait(300 * SECOND);
    heartbeat(&mut day, 7, 81_000, b'R');
    day.send([quote(10), record(10, 1, b"IX0001\x09\0\x05\x01\x02\x03\x05"), quote(11)].concat());
    day.send(record(6, 13, &[&b"000000"[..], &[0x99; 6], &[0; 7]].concat()));
    // The last heartbeat is repeated for five minutes.
    (0..10).for_each(|_| heartbeat(&mut day, 8, 999_999, b'T'));
    let runs = [run("twse/1.6/r0", 12, &[(12, 12)]), run("twse/1.10/r0", 1, &[]), run("twse/1.16/r0", 8, &[])];
    day.play().expect(&runs, 2);
}

/// Format 1: each loop over the stocks begins with 1.
#[test]
fn a_loop_with_other_stocks_is_a_new_run() {
    let mut day = Day::new("twse");
    for stocks in [&["1101  ", "1102  ", "1103  "][..], &["9901  ", "9902  "]] {
        (1..).zip(stocks).for_each(|(number, stock)| day.send(record(1, number, stock.as_bytes())));
        day.wait(60 * SECOND);
    }
    day.play().expect(&[run("twse/1.1/r0", 3, &[]), run("twse/1.1/r1", 2, &[])], 0);
}

#[test]
fn a_datagram_can_have_several_records() {
    let Some(outcome) = made("twse", "twse-three-in-a-datagram.pcap") else { return };
    outcome.expect(&[run("twse/1.6/r0", 30, &[])], 0);
    let file = case("trading-day/twse.pcap.xz").expect("the cases");
    play_files("twse", &file, &file).expect(&[run("twse/1.6/r0", 199, &[])], 0);
}
