//! The two framings with a Unit Header.
//!
//! - LSE MIT303 Level 2 MITCH 11.9: a restart (3.2.2), the numbers (4.2), the header (4.6) and the heartbeat (4.8.1).
//! - LSEG GTP002 Technical Guide 26.2: the numbers (3.3), the header (3.8) and the heartbeat (3.10.1).

use super::super::{Day, SECOND, run};
use super::{case, decode, made};
use crate::support::command::{sluice, text};

fn unit(day: &mut Day, number: u32, count: u8, message: fn(&Day) -> Vec<u8>) {
    let body = message(day).repeat(count.into());
    day.send([&(8 + body.len() as u16).to_le_bytes()[..], &[count, b'A'], &number.to_le_bytes(), &body].concat());
}

/// Both have the next number in a header without messages, and begin with 1 again after an outage.
fn trade(day: &mut Day, message: fn(&Day) -> Vec<u8>) {
    let quiet = |day: &mut Day, next| {
        for _ in 0..60 {
            day.wait(2 * SECOND);
            unit(day, next, 0, message);
        }
    };
    quiet(day, 1);
    unit(day, 1, 3, message);
    quiet(day, 4);
    unit(day, 4, 2, message);
    // A message outside the numbering has number 0.
    unit(day, 0, 1, message);
    day.wait(30 * SECOND);
    unit(day, 1, 2, message);
    unit(day, 3, 1, message);
    quiet(day, 5);
}

#[test]
fn a_day_of_mitch_with_a_failover_and_a_lost_last_message() {
    let mut day = Day::new("mitch");
    // 4.9.1: a Time message. Its length has one byte.
    trade(&mut day, |day| [&[6, b'T'][..], &((day.now() / SECOND as u64 % 86_400) as u32).to_le_bytes()].concat());
    day.play().expect(&[run("mitch/65/r0", 5, &[]), run("mitch/65/r1", 3, &[(4, 4)])], 1);
}

#[test]
fn a_day_of_the_ticker_plant_with_a_restart_and_a_lost_last_message() {
    let mut day = Day::new("lseg-gtp");
    // 3.11.1: a System Event. Its length has two bytes.
    trade(&mut day, |day| [&[14, 0, b'S'][..], &day.now().to_le_bytes(), b"O\x01\0"].concat());
    day.play().expect(&[run("lseg-gtp/65/r0", 5, &[]), run("lseg-gtp/65/r1", 3, &[(4, 4)])], 1);
    assert_eq!(day.decoded().rows[0], (1, b'S'.to_string()));
}

#[test]
fn jse_has_lengths_of_two_bytes() {
    let advice = text(&sluice(&["feed", "gaps", "--protocol", "jse", "-"]).stderr);
    assert!(advice.contains("lseg-gtp") && !advice.contains("mitch"), "{advice}");
    let Some(outcome) = made("lseg-gtp", "jse.pcap") else { return };
    outcome.expect(&[run("lseg-gtp/49/r0", 10, &[])], 0);
    let decoded = decode("lseg-gtp", &case("exchange-rules/inputs/jse.pcap").expect("the cases"));
    assert_eq!(decoded.rows[4..6], [(5, 0x41.to_string()), (6, 0x75.to_string())]);
    assert!(decoded.bodies[5].starts_with("length=1066;"));
}
