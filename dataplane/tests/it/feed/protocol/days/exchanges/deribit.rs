//! Deribit. No specification was at hand, so the day has the layout of real packets.
//!
//! They show that the number counts packets and begins at 0. None is a heartbeat, so only the next packet shows a loss.

use super::super::{Day, SECOND, real, run};
use crate::support;

/// A packet of channel 21 with one price index.
fn packet(day: &Day, number: u32) -> Vec<u8> {
    let header = bytes![[32, 0], 1008_u16.to_le_bytes(), [1, 0, 2, 0, 0, 0, 0, 0]];
    let index = bytes![b"btc_usd", [0; 9], 17_303.5_f64.to_le_bytes(), (day.now() / 1_000).to_le_bytes()];
    bytes![[44, 0, 21, 0], number.to_le_bytes(), header, index]
}

fn day_of(numbers: &[&[u32]]) -> Day {
    let mut day = Day::new("deribit");
    for numbers in numbers {
        numbers.iter().for_each(|number| day.send(packet(&day, *number)));
        day.wait(120 * SECOND);
    }
    day
}

#[test]
fn a_day_with_restarts_at_0() {
    // The second restart has lost its first packet.
    let day = day_of(&[&[0, 1, 2], &[3, 5], &[0, 1, 2, 3], &[1, 2]]);
    let runs = [run("deribit/21/r0", 5, &[(4, 4)]), run("deribit/21/r1", 4, &[]), run("deribit/21/r2", 2, &[(0, 0)])];
    day.play().expect(&runs, 0);
}

#[test]
fn a_rollover_goes_to_0() {
    let day = day_of(&[&[u32::MAX - 1, u32::MAX, 0, 1, 2]]);
    day.play().expect(&[run("deribit/21/r0", 2, &[]), run("deribit/21/r1", 3, &[])], 0);
}

#[test]
fn real_channels_begin_at_0() {
    let Some(data) = support::data() else { return };
    let file = data.join("framings/deribit/price_index.pcapng");
    let outcome = real("deribit", &file, &file);
    let mut messages: Vec<u64> = outcome.runs.iter().map(|run| run.messages).collect();
    messages.sort();
    assert_eq!((messages, outcome.unplaced.len(), outcome.is_healthy), (vec![175, 1_102], 0, true));
    for stream in outcome.gaps["streams"].as_array().expect("streams") {
        assert!(stream["first_sequence"] == 0 && stream["gaps"] == serde_json::json!([]), "{stream}");
    }
}
