//! MIAX MACH Protocol 1.2e: sessions (2.2), the header (2.4) and the kinds of packet (3.1, 3.2).

use super::super::{Day, SECOND, real, run};
use super::{case, made};

const HEARTBEAT: u8 = 0;
const START: u8 = 1;
const END: u8 = 2;

fn packet(number: u64, kind: u8, session: u8, message: &[u8]) -> Vec<u8> {
    [&number.to_le_bytes()[..], &(12 + message.len() as u16).to_le_bytes(), &[kind, session], message].concat()
}

/// 2.1: a datagram has several packets, each with one message.
fn messages(day: &mut Day, session: u8, numbers: std::ops::RangeInclusive<u64>) {
    let message = [&b"B"[..], &day.now().to_le_bytes()].concat();
    day.send(numbers.flat_map(|number| packet(number, 3, session, &message)).collect());
}

/// 3.1.2: a heartbeat has the last number.
fn quiet(day: &mut Day, session: u8, last: u64, seconds: u32) {
    for _ in 0..seconds {
        day.wait(SECOND);
        day.send(packet(last, HEARTBEAT, session, &[]));
    }
}

#[test]
fn a_day_with_two_restarts_and_a_lost_last_message() {
    let mut day = Day::new("miax-mach");
    // 2.2.2: heartbeats before the start belong to no session.
    quiet(&mut day, 0, 0, 3);
    day.send(packet(0, START, 1, &[]));
    quiet(&mut day, 1, 0, 10);
    messages(&mut day, 1, 1..=1);
    quiet(&mut day, 1, 1, 120);
    messages(&mut day, 1, 2..=6);
    // 2.2.4: a session can begin without an end of the one before. Real ones then keep their number.
    day.send(packet(0, START, 1, &[]));
    messages(&mut day, 1, 1..=4);
    day.send(packet(4, END, 1, &[]));
    day.send(packet(0, START, 2, &[]));
    messages(&mut day, 2, 1..=2);
    // 3.1.3: the end has the last number too.
    day.send(packet(3, END, 2, &[]));
    let runs = [run("miax-mach/1/r0", 6, &[]), run("miax-mach/1/r1", 4, &[]), run("miax-mach/2/r0", 2, &[(3, 3)])];
    day.play().expect(&runs, 0);
}

#[test]
fn a_heartbeat_shows_the_loss_of_the_last_message() {
    let Some(outcome) = made("miax-mach", "miax-last-lost.pcap") else { return };
    outcome.expect(&[run("miax-mach/1/r0", 29, &[(30, 30)])], 0);
}

#[test]
fn three_real_sessions_with_one_number_are_three_runs_without_a_gap() {
    let Some(file) = case("trading-day/data/miax-three-sessions.pcap.xz") else { return };
    let runs =
        [run("miax-mach/1/r0", 7_451, &[]), run("miax-mach/1/r1", 1_455, &[]), run("miax-mach/1/r2", 1_455, &[])];
    // One heartbeat comes before each start.
    real("miax-mach", &file, &file).expect(&runs, 0);
}
