//! Cboe US Multicast Depth of Book (PITCH) 2.41.66: "Sequenced Unit Header", "Heartbeat Messages" and "End of Session".

use super::super::{Day, SECOND, run};
use super::quiet;

const UNIT_CLEAR: u8 = 0x97;
const TIME: u8 = 0x20;
const END_OF_SESSION: u8 = 0x2d;

/// A frame of unit 3. Each of these types has six bytes, and ends with a time. Without any it is a heartbeat.
fn frame(day: &Day, sequence: u32, types: &[u8]) -> Vec<u8> {
    let time = (day.now() / 1_000) as u32;
    let messages: Vec<u8> = types.iter().flat_map(|kind| bytes![[6, *kind], time.to_le_bytes()]).collect();
    bytes![(8 + messages.len() as u16).to_le_bytes(), [types.len() as u8, 3], sequence.to_le_bytes(), messages]
}

#[test]
fn a_day_with_the_daily_restart() {
    let mut day = Day::new("cboe-pitch");
    // Outside of trading hours a heartbeat has no number.
    quiet(&mut day, 1, |day| frame(day, 0, &[]));
    day.send(frame(&day, 1, &[TIME, UNIT_CLEAR]));
    quiet(&mut day, 1, |day| frame(day, 3, &[]));
    // Messages without a number come between the others.
    day.send(frame(&day, 0, &[TIME]));
    // In a failover the unit's books are cleared by a numbered message.
    day.send(frame(&day, 3, &[TIME, UNIT_CLEAR]));
    // Message 5 ends the session, and is lost. Heartbeats continue.
    quiet(&mut day, 1, |day| frame(day, 6, &[]));
    quiet(&mut day, 1, |day| frame(day, 0, &[]));
    day.wait(600 * SECOND);
    quiet(&mut day, 1, |day| frame(day, 1, &[]));
    day.send(frame(&day, 1, &[TIME]));
    day.send(frame(&day, 2, &[TIME, END_OF_SESSION]));
    quiet(&mut day, 1, |day| frame(day, 4, &[]));
    day.play()
        .ends_only("cboe-pitch/3/r1", 4)
        .expect(&[run("cboe-pitch/3/r0", 4, &[(5, 5)]), run("cboe-pitch/3/r1", 3, &[])], 1);
}

/// After 4,294,967,295 comes 1, without a mark or a pause.
#[test]
fn a_rollover_between_two_frames_loses_nothing() {
    let mut day = Day::new("cboe-pitch");
    for sequence in [u32::MAX - 3, u32::MAX - 1, 1, 3] {
        day.send(frame(&day, sequence, &[TIME, TIME]));
    }
    day.play().expect(&[run("cboe-pitch/3/r0", 4, &[]), run("cboe-pitch/3/r1", 4, &[])], 0);
}

/// The second frame ends with the messages 1 and 2. They stay in the old run, and are not missing in the new one.
#[test]
fn a_rollover_inside_a_frame_loses_nothing() {
    let mut day = Day::new("cboe-pitch");
    for sequence in [u32::MAX - 5, u32::MAX - 1, 3, 7] {
        day.send(frame(&day, sequence, &[TIME; 4]));
    }
    day.play().expect(&[run("cboe-pitch/3/r0", 8, &[]), run("cboe-pitch/3/r1", 8, &[])], 0);
}

/// The text's example of a gap at the rollover: 4,294,967,293 is followed by 3.
#[test]
fn a_loss_at_the_rollover_is_a_gap_in_both_runs() {
    let mut day = Day::new("cboe-pitch");
    for sequence in [u32::MAX - 3, u32::MAX - 2, 3, 4] {
        day.send(frame(&day, sequence, &[TIME]));
    }
    let last = u64::from(u32::MAX);
    day.play().expect(&[run("cboe-pitch/3/r0", 2, &[(last - 1, last)]), run("cboe-pitch/3/r1", 2, &[(1, 2)])], 0);
}
