//! One file gives the same store and report with lanes as without. Only Ethernet has short paths, so a cooked capture shows the general one.

use sluice::internal::wire::pcap::{InterfaceName, PcapngWriter};

use super::*;

/// Of each channel. Lanes open after 127 right checksums, and a scanner's short path after 256 messages.
const PACKETS: u32 = 600;

/// One copy of one packet.
struct Sent {
    is_b: bool,
    number: u32,
    at_us: i64,
    interface: u32,
    udp: Udp,
}

/// Two channels. Each side leads at times, and loses some packets. Both lose number 400.
fn day(protocol: &str) -> impl Iterator<Item = Sent> {
    let copies = (1..=PACKETS).flat_map(|number| (0..4u8).map(move |copy| (number, copy / 2, copy % 2 == 1)));
    let arrived = copies.filter(|(number, _, is_b)| *number != 400 && number % 90 != if *is_b { 50 } else { 20 });
    arrived.map(move |(number, channel, is_b)| {
        let sent_us = 100 * i64::from(number) + i64::from(channel);
        let payload = match protocol {
            "moldudp64" => mold::packet(number.into(), 1, |number| [&[channel][..], &mold::body(number)].concat()),
            "cboe-pitch" => pitch_packet(channel, messages_of(number, is_b)),
            "miax-mach" => messages_of(number, is_b).flat_map(|sequence| mach_packet(channel, sequence)).collect(),
            _ => cme_packet(0, number, sent_us).1[42..].to_vec(),
        };
        let at_us = sent_us + if is_b == (number / 70 % 2 == 0) { 30 } else { 10 };
        Sent { is_b, number, at_us, interface: 0, udp: Udp::to([239, 0, 0, 1 + channel].into(), 30_000, &payload) }
    })
}

/// Most borders of side B lie one or two messages after those of side A.
fn messages_of(number: u32, is_b: bool) -> std::ops::Range<u32> {
    let end = |number: u32| 1 + 4 * number + if is_b { number % 3 } else { 0 };
    end(number - 1)..end(number)
}

/// Multicast PITCH: a Sequenced Unit Header, and a Delete Order for each number.
fn pitch_packet(channel: u8, sequences: std::ops::Range<u32>) -> Vec<u8> {
    let count = sequences.len() as u8;
    let mut packet = [[8 + 14 * count, 0, count, 1 + channel], sequences.start.to_le_bytes()].concat();
    for sequence in sequences {
        packet.extend([14, 0x29, channel, 0, 0, 0]);
        packet.extend(u64::from(sequence).to_le_bytes());
    }
    packet
}

/// MACH: sequence, length, the type "application data" and the session, and then one message.
fn mach_packet(channel: u8, sequence: u32) -> Vec<u8> {
    let sequence = u64::from(sequence).to_le_bytes();
    [&sequence[..], &[22, 0, 3, 1, b'B', channel], &sequence].concat()
}

fn write_day(folder: &Folder, link: LinkType, day: &[Sent]) {
    let mut writer = PcapngWriter::new(Vec::new(), &["a", "b"].map(|name| InterfaceName { name, link })).unwrap();
    for sent in day {
        let mut frame = sent.udp.frame();
        // The source that sluice gives to a cooked frame.
        frame[6..12].copy_from_slice(&[2, 0, 0, 0, 0, 1]);
        *frame.last_mut().unwrap() ^= u8::from(sent.number == 450 && !sent.is_b);
        if link == LinkType::LinuxSll {
            frame.splice(..12, [0, 2, 0, 1, 0, 6, 2, 0, 0, 0, 0, 1, 0, 0]);
        }
        writer.packet(sent.interface, START_NS + 1000 * sent.at_us, frame.len() as u32, &frame).unwrap();
    }
    std::fs::write(folder.path("day"), writer.finish().unwrap()).unwrap();
}

/// `place_b` changes each packet of side B, and returns whether the capture has it. Returns the packets that the report gives to it.
fn compare(protocol: &str, place_b: impl Fn(&mut Sent) -> bool) -> u64 {
    let mut day: Vec<Sent> = day(protocol).collect();
    day.retain_mut(|sent| !sent.is_b || place_b(sent));
    day.sort_by_key(|sent| sent.at_us);
    let [lanes, general] = [LinkType::Ethernet, LinkType::LinuxSll].map(|link| {
        let folder = Folder::new();
        write_day(&folder, link, &day);
        let limits = "--window 1024 --fingerprints 4096";
        let merged = folder.output(&format!("feed arbitrate day --protocol {protocol} {limits} --out s --json"));
        let verdict = folder.ends(1, "s").out;
        (merged.json(), (merged.code, merged.err, verdict), folder.records("s"))
    });
    assert_eq!(lanes.0, general.0);
    assert_eq!(lanes.1, general.1);
    assert_eq!(lanes.2.len(), general.2.len());
    lanes.2.iter().zip(&general.2).for_each(|(lanes, general)| assert_eq!(lanes, general));
    let streams = lanes.0["streams"].as_array().unwrap();
    assert_eq!(streams.len(), 2);
    streams.iter().map(|stream| stream["sides"][1]["segments"].as_u64().unwrap()).sum()
}

fn compare_both(protocol: &str, place_b: impl Fn(&mut Sent)) {
    let of_b = compare(protocol, |sent| {
        place_b(sent);
        true
    });
    assert!(of_b > u64::from(PACKETS), "{of_b}");
}

fn to_own_group(sent: &mut Sent) {
    sent.udp.destination = [239, 0, 1, sent.udp.destination.octets()[3]].into();
}

#[test]
fn one_side() {
    assert_eq!(compare("moldudp64", |_| false), 0);
}

#[test]
fn sides_in_two_groups() {
    compare_both("cme-mdp3", to_own_group);
}

#[test]
fn sides_with_their_own_borders() {
    compare_both("cboe-pitch", to_own_group);
    compare_both("miax-mach", to_own_group);
}

#[test]
fn sides_on_two_interfaces() {
    compare_both("moldudp64", |sent| sent.interface = 1);
}

#[test]
fn sides_in_two_vlans() {
    compare_both("cme-mdp3", |sent| sent.udp.tags = vec![(0x8100, 7)]);
}

#[test]
fn sides_on_one_path() {
    compare_both("moldudp64", |_| ());
}

#[test]
fn a_side_that_changes_its_source() {
    compare_both("moldudp64", |sent| {
        to_own_group(sent);
        sent.udp.source = [10, 9, 1, 1 + u8::from(sent.number > 330)].into();
    });
}

#[test]
fn sides_with_two_clocks() {
    compare_both("cme-mdp3", |sent| {
        to_own_group(sent);
        sent.at_us += 5_000_000;
    });
}

/// Side B is 35 packets late, so the packets after each loss of side A wait for it. Their records keep the times of their own clock.
#[test]
fn a_late_side_that_fills_the_losses_of_the_other() {
    for (protocol, clock_us) in
        [("moldudp64", 0), ("cme-mdp3", 0), ("cme-mdp3", -5_000_000), ("cboe-pitch", 0), ("miax-mach", 0)]
    {
        compare_both(protocol, |sent| {
            to_own_group(sent);
            sent.at_us += clock_us + if (150..550).contains(&sent.number) { 3_500 } else { 0 };
            sent.at_us += if sent.number >= 550 { 3_500 - 70 * i64::from(sent.number - 550) } else { 0 };
        });
    }
}
