//! HKEX OMD-D Binary Protocol 2.0: the start (2.2.1), the packet (3.3) and the control messages (3.4). OMD-C 1.45 has the same
//! rules, without compression.

use std::io::Write;

use super::super::{Day, SECOND, run};
use super::{case, decode, made, rows};

fn packet(day: &mut Day, number: u32, count: u8, mode: u8, body: &[u8]) {
    let size = 16 + body.len() as u16;
    day.send([&size.to_le_bytes()[..], &[count, mode], &number.to_le_bytes(), &day.now().to_le_bytes(), body].concat());
}

/// Add Order messages.
fn orders(day: &Day, count: u8) -> Vec<u8> {
    let order = |at| [&[32, 0][..], &330_u16.to_le_bytes(), &day.now().to_le_bytes(), &[at; 20]].concat();
    (0..count).flat_map(order).collect()
}

fn plain(day: &mut Day, number: u32, count: u8) {
    packet(day, number, count, 0, &orders(day, count));
}

/// 3.3.1: all messages of the packet are one zlib stream.
fn compressed(day: &mut Day, number: u32, count: u8) {
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
    zlib.write_all(&orders(day, count)).expect("memory");
    packet(day, number, count, 1, &zlib.finish().expect("memory"));
}

/// 3.4.2: the number of the packet means nothing. The next message has number 1.
fn reset(day: &mut Day, number: u32) {
    packet(day, number, 1, 0, &[8, 0, 100, 0, 1, 0, 0, 0]);
}

/// 3.4.1: a heartbeat has the number of the message before it.
fn quiet(day: &mut Day, last: u32) {
    for _ in 0..60 {
        day.wait(2 * SECOND);
        packet(day, last, 0, 0, &[]);
    }
}

#[test]
fn a_day_with_a_second_reset_and_a_lost_last_message() {
    let mut day = Day::new("hkex-omd");
    reset(&mut day, 1);
    quiet(&mut day, 1);
    plain(&mut day, 1, 4);
    compressed(&mut day, 5, 9);
    quiet(&mut day, 13);
    plain(&mut day, 14, 1);
    reset(&mut day, 15);
    compressed(&mut day, 1, 2);
    plain(&mut day, 3, 2);
    quiet(&mut day, 5);
    // Each reset is stored as message 0.
    day.play().expect(&[run("hkex-omd/r0", 15, &[]), run("hkex-omd/r1", 5, &[(5, 5)])], 0);
}

#[test]
fn compressed_messages_are_decoded_from_the_capture_and_from_an_export() {
    let mut day = Day::new("hkex-omd");
    reset(&mut day, 1);
    compressed(&mut day, 1, 3);
    plain(&mut day, 4, 1);
    let decoded = day.decoded();
    assert_eq!(decoded.rows, rows(&[(0, "100"), (1, "330"), (2, "330"), (3, "330"), (4, "330")]));
    assert!(decoded.bodies[3].starts_with("length=32;body=20004a01") && decoded.bodies[3].ends_with("0202"));
    assert_eq!((day.exported(), Some(0)), (decoded, day.decoded().exit));
}

#[test]
fn a_packet_that_cannot_be_unpacked_is_one_row_and_an_error() {
    let mut day = Day::new("hkex-omd");
    compressed(&mut day, 1, 3);
    *day.packets[0].1.last_mut().expect("the checksum") ^= 1;
    // This one has fewer messages than its header states.
    compressed(&mut day, 4, 2);
    day.packets[1].1[2] = 3;
    plain(&mut day, 7, 1);
    let decoded = day.decoded();
    assert_eq!((decoded.rows, decoded.exit), (rows(&[(1, ""), (4, ""), (7, "330")]), Some(3)));
}

#[test]
fn compressed_packets_are_no_gap() {
    let Some(outcome) = made("hkex-omd", "hkex-compressed.pcap") else { return };
    outcome.expect(&[run("hkex-omd/r0", 20, &[])], 0);
    let file = case("exchange-rules/inputs/hkex-compressed.pcap").expect("the cases");
    let wanted: Vec<_> = (1..=20).map(|number| (number, "330".to_string())).collect();
    assert_eq!(decode("hkex-omd", &file).rows, wanted);
    assert_eq!(decode("auto", &file).rows, wanted);
}
