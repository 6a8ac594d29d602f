//! The framings of T7.
//!
//! - T7 Enhanced Order Book Interface 14.1: 4.15, 4.16, 7.1 and 8.2.
//! - For the FAST feeds no manual and no capture was at hand. Their day follows public decoders, and claims nothing.

use super::super::{Day, SECOND, run};
use super::quiet;

/// A datagram of product 589 in partition 1. Every datagram takes a number.
fn eobi(day: &Day, number: u32, reset: bool, message: &[u8]) -> Vec<u8> {
    let head = bytes![[32, 0], 13_002_u16.to_le_bytes(), [0xff; 4], number.to_le_bytes(), 589_u32.to_le_bytes()];
    bytes![head, [1, 1, u8::from(reset), 0, 0, 0, 0, 0], day.now().to_le_bytes(), message]
}

/// The functional heartbeat, with the product's last message number.
fn heartbeat(last: u32) -> Vec<u8> {
    bytes![[16, 0], 13_001_u16.to_le_bytes(), [0xff; 4], last.to_le_bytes(), [0; 4]]
}

/// The first fields of an Order Add, and zeros for the others.
fn order_add(day: &Day, number: u32) -> Vec<u8> {
    bytes![[56, 0], 13_100_u16.to_le_bytes(), number.to_le_bytes(), day.now().to_le_bytes(), [0; 40]]
}

/// Technical heartbeats have any length. Only their first two bytes are fixed.
fn technical_heartbeats(day: &mut Day) {
    for more in [0, 20, 1_200] {
        day.send(bytes![[0xc0, 0xf8], vec![0x55; more]]);
    }
}

#[test]
fn a_day_of_eobi_with_a_restart() {
    let mut day = Day::new("eobi");
    technical_heartbeats(&mut day);
    // The first few datagrams after a start have the reset indicator.
    let mut numbers = 1..;
    quiet(&mut day, 30, |day| eobi(day, numbers.next().expect("a number"), true, &heartbeat(0)));
    day.send(eobi(&day, 5, false, &order_add(&day, 1)));
    let mut numbers = 6..;
    quiet(&mut day, 30, |day| eobi(day, numbers.next().expect("a number"), false, &heartbeat(1)));
    for number in 1..=5 {
        day.send(eobi(&day, number, number <= 3, &order_add(&day, number)));
    }
    // The feed has no end mark. Datagram 6 is lost.
    let mut numbers = 7..;
    quiet(&mut day, 30, |day| eobi(day, numbers.next().expect("a number"), false, &heartbeat(6)));
    day.play().expect(&[run("eobi/r0", 9, &[]), run("eobi/r1", 9, &[(6, 6)])], 3);
}

#[test]
fn losses_among_the_first_datagrams_of_eobi_are_gaps_of_one_run() {
    let mut day = Day::new("eobi");
    for (number, reset) in [(700, false), (701, false), (2, true), (4, true), (5, false)] {
        day.send(eobi(&day, number, reset, &order_add(&day, number)));
        day.wait(SECOND);
    }
    day.play().expect(&[run("eobi/r0", 2, &[]), run("eobi/r1", 3, &[(1, 1), (3, 3)])], 0);
}

/// 4.16: for a while after a restart, datagrams of the old sender can arrive. They were sent before those of the new one.
#[test]
fn a_late_datagram_of_the_old_sender_makes_no_gap() {
    let mut day = Day::new("eobi");
    (700..=701).for_each(|number| day.send(eobi(&day, number, false, &order_add(&day, number))));
    let late = eobi(&day, 702, false, &order_add(&day, 702));
    day.wait(SECOND);
    (1..=2).for_each(|number| day.send(eobi(&day, number, true, &order_add(&day, number))));
    day.send(late);
    (3..=4).for_each(|number| day.send(eobi(&day, number, false, &order_add(&day, number))));
    let outcome = day.play();
    assert!(outcome.is_healthy, "{:?} {:?} {}", outcome.runs, outcome.unplaced, outcome.said);
    assert_eq!(outcome.runs, [run("eobi/r0", 3, &[]), run("eobi/r1", 4, &[])], "{:?}", outcome.unplaced);
}

/// A packet of EMDI in partition 1: header, FAST reset, and bytes in place of messages.
fn emdi(day: &Day, sender: u8, number: u32) -> Vec<u8> {
    let head = bytes![[0xc0, 0xbd, 0x81, 0x80 | sender, 0x84], number.to_be_bytes(), [0x88], day.now().to_be_bytes()];
    bytes![head, [0x84, 0, 0, 0, 9], [0xc0, 0xf8], [0xc0, 0xed, 0x80 | sender, 0x80 | number as u8]]
}

#[test]
fn a_day_of_emdi_with_a_second_sender() {
    let mut day = Day::new("t7-fast");
    technical_heartbeats(&mut day);
    day.send(emdi(&day, 5, 1));
    // A packet with only a beacon takes a number too.
    let mut numbers = 2..;
    quiet(&mut day, 30, |day| emdi(day, 5, numbers.next().expect("a number")));
    // In a failover both senders can be heard for a moment.
    for (sender, number) in [(6, 1), (5, 6), (6, 2)] {
        day.send(emdi(&day, sender, number));
    }
    // Packet 3 is lost.
    let mut numbers = 4..;
    quiet(&mut day, 30, |day| emdi(day, 6, numbers.next().expect("a number")));
    day.play().expect(&[run("t7-fast/5/r0", 6, &[]), run("t7-fast/6/r0", 6, &[(3, 3)])], 3);
}
