//! BOX HSVF Multicast 1.9: the packet (2.3), the numbers (2.4) and the messages U, V and Z (3.3.11 to 3.3.13).

use super::super::{Day, SECOND, run};

/// A packet of messages, each with its number, and its type and text.
fn packet(day: &mut Day, messages: &[(u32, &str)]) {
    day.send(messages.iter().flat_map(|(number, text)| format!("\x02{number:09}{text}\x03").into_bytes()).collect());
}

/// 3.3.12: after a silent minute, V repeats the last number.
fn quiet(day: &mut Day, last: u32) {
    for minute in 0..5 {
        day.wait(60 * SECOND);
        packet(day, &[(last, &format!("V 020{minute}00"))]);
    }
}

/// The specification has no failover: only a new day begins with 1 again.
#[test]
fn two_days_with_a_lost_last_message() {
    let mut day = Day::new("sola");
    packet(&mut day, &[(1, "Z 013500000"), (2, "Z 013501000")]);
    quiet(&mut day, 2);
    // A V can share its packet with the messages after it.
    packet(&mut day, &[(2, "V 021000"), (3, "Z 021000001"), (4, "Z 021001001")]);
    packet(&mut day, &[(5, "S  161500")]);
    quiet(&mut day, 6);
    day.wait(8 * 3_600 * SECOND);
    packet(&mut day, &[(1, "Z 013500007")]);
    packet(&mut day, &[(2, "U Q171500")]);
    day.play().expect(&[run("sola/r0", 5, &[(6, 6)]), run("sola/r1", 2, &[])], 0);
}

/// 2.4: number 0 follows the highest number.
#[test]
fn a_rollover_inside_a_packet_loses_nothing() {
    let mut day = Day::new("sola");
    packet(&mut day, &[(999_999_997, "Z 120000000")]);
    packet(&mut day, &[(999_999_998, "Z 120001000"), (999_999_999, "Z 120002000"), (0, "Z 120003000")]);
    packet(&mut day, &[(1, "Z 120004000")]);
    day.play().expect(&[run("sola/r0", 3, &[]), run("sola/r1", 2, &[])], 0);
}
