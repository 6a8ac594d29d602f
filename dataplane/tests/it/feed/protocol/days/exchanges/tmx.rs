//! TMX XMT. Its specification is not public, and no real packet is in the shared data.
//!
//! These frames have the layout of six real packets of TSX from 2015, and of two public parsers. A frame has a header of 11 bytes.
//! Its length leaves out the first 5. Each message names its own stream and number. Sides A and B have different session ids.

use super::super::{Day, SECOND, run};
use super::{decode, play_sides, rows};
use crate::support::command::sluice;

fn frame(day: &mut Day, session: u32, count: u8, body: &[u8]) {
    let length = 6 + body.len() as u16;
    day.send([&b"\x02X1"[..], &length.to_le_bytes(), &session.to_le_bytes(), &[b'0', count], body].concat());
}

/// A frame of messages, each with its stream and number.
fn messages(day: &mut Day, session: u32, messages: &[(u16, u32)]) {
    let message = |&(stream, number): &(u16, u32)| {
        [&[40, 0, b'Q', 210, b'Q'][..], &stream.to_le_bytes(), &[0], &number.to_le_bytes(), &[number as u8; 28]]
            .concat()
    };
    frame(day, session, messages.len() as u8, &messages.iter().flat_map(message).collect::<Vec<u8>>());
}

/// A heartbeat lists streams with a number. No source says which number that is, so it is stored without one.
fn heartbeat(day: &mut Day, streams: &[(u16, u32)]) {
    let entry =
        |&(stream, number): &(u16, u32)| [&b"Q"[..], &stream.to_le_bytes(), &[0], &number.to_le_bytes()].concat();
    let list: Vec<u8> = streams.iter().flat_map(entry).collect();
    day.wait(SECOND);
    frame(day, 1, streams.len() as u8, &[&[6 + list.len() as u8, 0, 0x30, 1, 0xe8, 3][..], &list].concat());
}

#[test]
fn a_frame_can_have_messages_of_several_streams() {
    let mut day = Day::new("tmx-xmt");
    heartbeat(&mut day, &[]);
    messages(&mut day, 1, &[(213, 1)]);
    messages(&mut day, 1, &[(213, 2), (214, 1), (213, 3)]);
    heartbeat(&mut day, &[(213, 3), (214, 1)]);
    messages(&mut day, 1, &[(214, 3), (213, 4)]);
    day.play().expect(&[run("tmx-xmt/81.213/r0", 4, &[]), run("tmx-xmt/81.214/r0", 2, &[(2, 2)])], 2);
}

#[test]
fn sides_with_different_session_ids_fill_each_other() {
    let (mut a, mut b) = (Day::new("tmx-xmt"), Day::new("tmx-xmt"));
    [1, 3, 4].into_iter().for_each(|number| messages(&mut a, 1_000_001, &[(213, number)]));
    [1, 2, 4].into_iter().for_each(|number| messages(&mut b, 1_000_101, &[(213, number)]));
    let outcome = play_sides("tmx-xmt", &a, &b);
    assert_eq!((outcome.runs, outcome.unplaced.len()), (vec![run("tmx-xmt/81.213/r0", 4, &[])], 0));
}

#[test]
fn no_generated_message_has_the_type_of_a_heartbeat() {
    let folder = tempfile::tempdir().expect("room");
    let file = folder.path().join("made.pcap");
    let out = file.to_str().expect("UTF-8");
    assert!(sluice(&["feed", "generate", "--protocol", "tmx-xmt", "--messages", "300", "--out", out]).status.success());
    assert_eq!(decode("tmx-xmt", &file).rows.len(), 300);
}

#[test]
fn an_export_has_the_same_messages() {
    let mut day = Day::new("tmx-xmt");
    messages(&mut day, 1, &[(213, 8), (213, 9)]);
    assert_eq!(day.decoded().rows, rows(&[(8, "Q"), (9, "Q")]));
    assert_eq!(day.exported(), day.decoded());
}
