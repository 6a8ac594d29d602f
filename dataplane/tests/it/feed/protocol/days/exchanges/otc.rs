//! OTC Link ATS Multicast 4.10.4: the packet (3.1.1 to 3.1.3) and the two sides (4.1).

use super::super::{Day, SECOND, run};
use super::{made, play_sides, rows};
use crate::support;

const HEARTBEAT: u8 = 1;
const RESET: u8 = 2;
const REPLAY: u8 = 0x40;

/// A packet with Quote Updates. `messages` are their own numbers in the channel.
fn packet(day: &mut Day, number: u32, flags: u8, messages: std::ops::Range<u32>) {
    let update = |own: u32| [&[0, 36, 2][..], &own.to_be_bytes(), &[own as u8; 29]].concat();
    let (count, body) = (messages.len() as u8, messages.flat_map(update).collect::<Vec<u8>>());
    let (size, milli) = (12 + body.len() as u16, (day.now() / 1_000_000 % 86_400_000) as u32);
    day.send([&size.to_be_bytes()[..], &number.to_be_bytes(), &[flags, count], &milli.to_be_bytes(), &body].concat());
}

fn quiet(day: &mut Day, next: u32) {
    for _ in 0..120 {
        day.wait(SECOND);
        packet(day, next, HEARTBEAT, 0..0);
    }
}

#[test]
fn a_day_with_a_fresh_start_and_a_lost_last_packet() {
    let mut day = Day::new("otc-link");
    packet(&mut day, 1, RESET, 0..0);
    quiet(&mut day, 1);
    packet(&mut day, 1, 0, 1..8);
    packet(&mut day, 2, 0, 8..9);
    quiet(&mut day, 3);
    packet(&mut day, 3, 0, 9..12);
    packet(&mut day, 1, REPLAY, 2..4);
    // 3.1.2: the reset has the next number, and takes none.
    packet(&mut day, 1, RESET, 0..0);
    packet(&mut day, 1, 0, 1..3);
    packet(&mut day, 2, 0, 3..9);
    quiet(&mut day, 4);
    day.play().expect(&[run("otc-link/r0", 3, &[]), run("otc-link/r1", 2, &[(3, 3)])], 1);
}

#[test]
fn an_export_has_all_messages_of_a_packet() {
    let mut day = Day::new("otc-link");
    packet(&mut day, 1, 0, 1..3);
    packet(&mut day, 2, 0, 3..4);
    assert_eq!(day.decoded().rows, rows(&[(1, "2"), (1, "2"), (2, "2")]));
    assert_eq!(day.exported(), day.decoded());
}

/// 4.1: the sides have the same messages in different packets.
#[test]
fn the_description_of_the_manual_merges_the_sides_by_message() {
    let manual = include_str!("../../../../../../../docs/reference/feeds.md");
    let form = manual.split("```").find(|block| block.contains("otc-messages")).expect("the description");
    let folder = tempfile::tempdir().expect("room");
    let file = folder.path().join("otc.toml");
    std::fs::write(&file, form.trim_start_matches("toml")).expect("room");
    let (mut a, mut b) = (Day::new("otc-link"), Day::new("otc-link"));
    packet(&mut a, 1, 0, 1..4);
    packet(&mut a, 3, 0, 6..9);
    packet(&mut a, 4, HEARTBEAT, 0..0);
    packet(&mut b, 1, 0, 1..2);
    packet(&mut b, 2, 0, 2..7);
    packet(&mut b, 3, 0, 7..9);
    let outcome = play_sides(file.to_str().expect("UTF-8"), &a, &b);
    assert_eq!(outcome.runs, [run("otc-messages/r0", 8, &[])], "{}", outcome.said);
    assert_eq!(outcome.unplaced, [].into());
}

#[test]
fn the_number_counts_packets() {
    let Some(whole) = made("otc-link", "otc-link.pcap") else { return };
    whole.expect(&[run("otc-link/r0", 30, &[])], 0);
    assert_eq!(whole.bodies["otc-link/r0"].concat().len(), 69 * 20);
    let lossy = made("otc-link", "otc-link-3-packets-lost.pcap").expect("the cases");
    lossy.expect(&[run("otc-link/r0", 27, &[(3, 5)])], 0);
}

#[test]
fn two_real_packets_follow_each_other() {
    let Some(data) = support::data() else { return };
    let mut day = Day::new("otc-link");
    for name in ["v4_3-EndOfSpin.12.pcap", "v4_3-MarketOpen.13.pcap"] {
        let file = data.join("framings/otc-link").join(name);
        let mut source =
            sluice::internal::capture::source::file::FileSource::open(file.to_str().expect("UTF-8")).expect("opens");
        let found = source.next().expect("readable").expect("a packet");
        day.send(sluice::internal::wire::packet::udp(found.data, found.link).expect("UDP").payload.to_vec());
    }
    day.play().expect(&[run("otc-link/r0", 2, &[])], 0);
}
