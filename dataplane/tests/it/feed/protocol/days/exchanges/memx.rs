//! MEMX-UDP 1.1: the header (2.1) and the three kinds of datagram (2.2).

use super::super::{Day, SECOND, run};
use super::made;

const HEARTBEAT: u8 = 0;
const SHUTDOWN: u8 = 1;

fn header(kind: u8, session: u64, number: u64) -> Vec<u8> {
    [&[kind, 18][..], &session.to_be_bytes(), &number.to_be_bytes()].concat()
}

fn messages(day: &mut Day, session: u64, number: u64, count: u16) {
    let message = [&[0, 15, 0, 9, 5, 2, 1, 3][..], &day.now().to_be_bytes(), b"2"].concat();
    day.send([header(2, session, number), count.to_be_bytes().to_vec(), message.repeat(count.into())].concat());
}

/// 2.2.1, 2.2.2: both have the highest number that was sent, or 0.
fn repeated(day: &mut Day, kind: u8, session: u64, last: u64) {
    for _ in 0..120 {
        day.wait(SECOND);
        day.send(header(kind, session, last));
    }
}

#[test]
fn a_day_with_a_second_session_and_a_lost_last_message() {
    let mut day = Day::new("memoir");
    repeated(&mut day, HEARTBEAT, 7, 0);
    messages(&mut day, 7, 1, 1);
    repeated(&mut day, HEARTBEAT, 7, 1);
    messages(&mut day, 7, 2, 5);
    repeated(&mut day, HEARTBEAT, 7, 6);
    messages(&mut day, 8, 1, 3);
    repeated(&mut day, SHUTDOWN, 8, 4);
    let runs = [run("memoir/0x0000000000000007/r0", 6, &[]), run("memoir/0x0000000000000008/r0", 3, &[(4, 4)])];
    day.play().expect(&runs, 0);
}

#[test]
fn a_heartbeat_shows_the_loss_of_the_last_message() {
    let Some(outcome) = made("memoir", "memoir-last-lost.pcap") else { return };
    outcome.expect(&[run("memoir/0x000000000000004d/r0", 29, &[(30, 30)])], 0);
}
