//! Aquis Market Data Technical Specification 4.1: the numbers (2.1), the byte order (3.1) and the packet (3.2, 3.3).

use super::super::{Day, SECOND, run};
use super::{made, rows};

/// A packet of Order Cancel messages, each with its own number.
fn cancels(day: &mut Day, first: u32, count: u8) {
    let cancel = |number: u32| [&[3, 21][..], &number.to_le_bytes(), &[7; 6], &day.now().to_le_bytes(), &[0]].concat();
    day.send([vec![count], (first..first + u32::from(count)).flat_map(cancel).collect()].concat());
}

/// 3.3.2: a heartbeat is a message header with the next number.
fn quiet(day: &mut Day, next: u32) {
    for _ in 0..120 {
        day.wait(SECOND);
        day.send([&[1, 1, 6][..], &next.to_le_bytes()].concat());
    }
}

/// The specification has no failover: only a new day begins with 1 again.
#[test]
fn two_days_with_a_lost_last_message() {
    let mut day = Day::new("aquis");
    quiet(&mut day, 1);
    cancels(&mut day, 1, 60);
    quiet(&mut day, 61);
    (0..5).for_each(|at| cancels(&mut day, 61 + 60 * at, 60));
    quiet(&mut day, 362);
    day.wait(12 * 3_600 * SECOND);
    quiet(&mut day, 1);
    cancels(&mut day, 1, 2);
    cancels(&mut day, 3, 1);
    day.play().expect(&[run("aquis/r0", 360, &[(361, 361)]), run("aquis/r1", 3, &[])], 0);
}

#[test]
fn the_type_is_a_number_and_an_export_has_the_same_messages() {
    let mut day = Day::new("aquis");
    cancels(&mut day, 0x0102, 2);
    assert_eq!(day.decoded().rows, rows(&[(0x0102, "3"), (0x0103, "3")]));
    assert_eq!(day.exported(), day.decoded());
}

#[test]
fn the_lowest_byte_is_first() {
    let Some(outcome) = made("aquis", "aquis.pcap") else { return };
    outcome.expect(&[run("aquis/r0", 60, &[])], 0);
}
