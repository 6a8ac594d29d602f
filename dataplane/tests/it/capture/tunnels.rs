//! Frames inside other frames, cut frames, and reports about frames without a feed.

use std::path::PathBuf;
use std::process::Command;

use proptest::prelude::*;
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::feed::gap::{GapScanner, GapSettings};
use sluice::internal::feed::seen::Seen;
use sluice::internal::wire::framing::segment::{Protocol, SegmentError};
use sluice::internal::wire::framing::{cut, iextp, moldudp64};
use sluice::internal::wire::packet::{LinkType, PacketReason, udp, udp_or_cut};
use sluice::internal::wire::pcap::PcapWriter;

use crate::capture::sources::{frame_of, read_all};
use crate::support;

/// A file of the situations that users reported.
pub fn reported(name: &str) -> Option<PathBuf> {
    Some(support::data()?.join("reported/captures").join(name))
}

/// The frames of one file.
pub fn packets_of(path: &std::path::Path) -> Vec<crate::capture::sources::Packet> {
    let mut source = FileSource::open(path.to_str().expect("UTF-8")).expect("a capture");
    read_all(&mut source).0
}

#[test]
fn a_feed_in_tunnels_is_read() {
    for (file, messages) in
        [("erspan.pcap", 398), ("vxlan.pcap", 398), ("erspan2.pcap", 0), ("mpls.pcap", 0), ("ppi.pcap", 0)]
    {
        let Some(path) = reported(file) else { return };
        let mut sum = 0;
        for packet in packets_of(&path) {
            let view = udp(&packet.data, packet.link).unwrap_or_else(|reason| panic!("{file}: {reason:?}"));
            assert_eq!(view.dst_port, 10_378, "{file}");
            sum += iextp::parse(view.payload).unwrap_or_else(|error| panic!("{file}: {error:?}")).count;
        }
        assert!(sum == messages || messages == 0 && sum > 0, "{file}: {sum} messages");
    }
}

#[test]
fn packets_without_a_feed_are_reported_by_kind() {
    let Some(path) = reported("moldudp64.pcap") else { return };
    let mut seen = Seen::default();
    for packet in packets_of(&path) {
        seen.frame(&packet.data, packet.link);
    }
    assert_eq!(seen.lines(5), ["199 UDP to 233.252.0.1:26477 (MoldUDP64)"]);
}

#[test]
fn a_cut_payload_still_has_its_sequence_numbers() {
    let Some(path) = reported("day.pcap") else { return };
    let packets = packets_of(&path);
    let mut whole = GapScanner::new(GapSettings::default());
    for packet in &packets {
        let view = udp(&packet.data, packet.link).expect("UDP");
        whole.on_segment(&iextp::parse(view.payload).expect("a segment"), packet.capture_ns);
    }
    whole.finish();
    assert_eq!(whole.streams()[0].lost(), 2);
    for keep in 82..packets[0].data.len() {
        let mut scanner = GapScanner::new(GapSettings::default());
        for packet in &packets {
            let frame = &packet.data[..keep];
            assert_eq!(udp(frame, packet.link), Err(PacketReason::Truncated));
            let datagram = udp_or_cut(frame, packet.link).expect("headers");
            assert!(datagram.is_cut());
            scanner.on_segment(&cut::segment(&datagram, Protocol::IexTp).expect("a header"), packet.capture_ns);
        }
        scanner.finish();
        assert_eq!(format!("{:?}", scanner.streams()), format!("{:?}", whole.streams()), "{keep} bytes of each frame");
    }
    let datagram = udp_or_cut(&packets[0].data[..81], LinkType::Ethernet).expect("headers");
    assert_eq!(cut::segment(&datagram, Protocol::IexTp).err(), Some(SegmentError::Short));
}

/// What a header carries, and so what may stand inside it.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Inner {
    Ethernet,
    Ip,
}

fn ether(ether_type: u16, body: &[u8]) -> Vec<u8> {
    // A group's address, whose first half byte is 0 as a control word's is.
    [&[1, 0, 0x5e, 1, 2, 3, 2, 0, 0, 0, 0, 1][..], &ether_type.to_be_bytes(), body].concat()
}

fn ip(protocol: u8, body: &[u8]) -> Vec<u8> {
    let mut header = vec![0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, protocol, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
    header[2..4].copy_from_slice(&(20 + body.len() as u16).to_be_bytes());
    [&header[..], body].concat()
}

fn ip6(protocol: u8, body: &[u8]) -> Vec<u8> {
    let mut header = [0x60, 0, 0, 0, 0, 0, protocol, 64];
    header[4..6].copy_from_slice(&(body.len() as u16).to_be_bytes());
    [&header[..], &[0xfd; 32], body].concat()
}

fn to_port(port: u16, body: &[u8]) -> Vec<u8> {
    let fields = [50_000, port, 8 + body.len() as u16, 0];
    [&fields.map(u16::to_be_bytes).concat()[..], body].concat()
}

/// A name, what it carries, and the Ethernet frame around that.
type Tunnel = (&'static str, Inner, fn(&[u8]) -> Vec<u8>);

const TUNNELS: [Tunnel; 27] = [
    ("a VLAN tag", Inner::Ip, |body| ether(0x8100, &[&[0, 5, 8, 0], body].concat())),
    ("four VLAN tags", Inner::Ip, |body| {
        ether(0x88a8, &[&[0, 5, 0x91, 0, 0, 6, 0x81, 0, 0, 7, 0x81, 0, 0, 8, 8, 0], body].concat())
    }),
    ("SNAP", Inner::Ip, |body| ether(8 + body.len() as u16, &[&[0xaa, 0xaa, 3, 0, 0, 0, 8, 0], body].concat())),
    ("a backbone bridge", Inner::Ethernet, |body| ether(0x88e7, &[&[0, 0, 0, 9], body].concat())),
    ("Arista's stamp of 64 bits", Inner::Ip, |body| {
        ether(0xd28b, &[&[0, 1, 0, 0x10, 1, 2, 3, 4, 5, 6, 7, 8, 8, 0], body].concat())
    }),
    ("Arista's stamp of 48 bits", Inner::Ip, |body| {
        ether(0xd28b, &[&[0, 1, 1, 0x20, 1, 2, 3, 4, 5, 6, 8, 0], body].concat())
    }),
    ("IP in IP", Inner::Ip, |body| ether(0x0800, &ip(4, body))),
    ("IP in IPv6", Inner::Ip, |body| ether(0x86dd, &ip6(4, body))),
    ("GRE with IP", Inner::Ip, |body| ether(0x0800, &ip(47, &[&[0, 0, 8, 0], body].concat()))),
    ("GRE with checksum, key and sequence", Inner::Ip, |body| {
        ether(0x0800, &ip(47, &[&[0xb0, 0, 8, 0][..], &[7; 12], body].concat()))
    }),
    ("GRE with Ethernet", Inner::Ethernet, |body| {
        ether(0x0800, &ip(47, &[&[0x20, 0, 0x65, 0x58, 0, 0, 1, 0], body].concat()))
    }),
    ("ERSPAN I", Inner::Ethernet, |body| ether(0x0800, &ip(47, &[&[0, 0, 0x88, 0xbe], body].concat()))),
    ("ERSPAN II", Inner::Ethernet, |body| {
        ether(0x0800, &ip(47, &[&[0x10, 0, 0x88, 0xbe, 0, 0, 0, 1, 0x10, 5, 0, 1, 0, 0, 0, 0], body].concat()))
    }),
    ("ERSPAN II over IPv6", Inner::Ethernet, |body| {
        ether(0x86dd, &ip6(47, &[&[0x10, 0, 0x88, 0xbe, 0, 0, 0, 1, 0x10, 5, 0, 1, 0, 0, 0, 0], body].concat()))
    }),
    ("ERSPAN III", Inner::Ethernet, |body| {
        let header = [0x10, 0, 0x22, 0xeb, 0, 0, 0, 1, 0x20, 5, 0, 1, 9, 9, 9, 9, 0, 0, 0x80, 0];
        ether(0x0800, &ip(47, &[&header[..], body].concat()))
    }),
    ("ERSPAN III with a platform header", Inner::Ethernet, |body| {
        let header = [0x10, 0, 0x22, 0xeb, 0, 0, 0, 1, 0x20, 5, 0, 1, 9, 9, 9, 9, 0, 0, 0x80, 1];
        ether(0x0800, &ip(47, &[&header[..], &[0x0c, 0, 0, 0, 1, 2, 3, 4], body].concat()))
    }),
    ("ERSPAN III with IP", Inner::Ip, |body| {
        let header = [0x10, 0, 0x22, 0xeb, 0, 0, 0, 1, 0x20, 5, 0, 1, 9, 9, 9, 9, 0, 0, 0x08, 0];
        ether(0x0800, &ip(47, &[&header[..], body].concat()))
    }),
    ("VXLAN", Inner::Ethernet, |body| {
        ether(0x0800, &ip(17, &to_port(4_789, &[&[8, 0, 0, 0, 0, 0, 42, 0], body].concat())))
    }),
    ("VXLAN on Linux's port", Inner::Ethernet, |body| {
        ether(0x0800, &ip(17, &to_port(8_472, &[&[8, 0, 0, 0, 0, 0, 42, 0], body].concat())))
    }),
    ("VXLAN with a group policy, over IPv6", Inner::Ethernet, |body| {
        ether(0x86dd, &ip6(17, &to_port(4_789, &[&[0x88, 0, 0, 7, 0, 0, 42, 0], body].concat())))
    }),
    ("VXLAN-GPE with IP", Inner::Ip, |body| {
        ether(0x0800, &ip(17, &to_port(4_790, &[&[0x0c, 0, 0, 1, 0, 0, 42, 0], body].concat())))
    }),
    ("Geneve", Inner::Ethernet, |body| {
        ether(0x0800, &ip(17, &to_port(6_081, &[&[0, 0, 0x65, 0x58, 0, 0, 42, 0], body].concat())))
    }),
    ("Geneve with options", Inner::Ethernet, |body| {
        ether(0x0800, &ip(17, &to_port(6_081, &[&[2, 0, 0x65, 0x58, 0, 0, 42, 0], &[1; 8], body].concat())))
    }),
    ("MPLS", Inner::Ip, |body| ether(0x8847, &[&[0, 0x3e, 0x81, 0x40], body].concat())),
    ("three MPLS labels", Inner::Ip, |body| {
        ether(0x8847, &[&[0, 0x3e, 0x80, 0x40, 0, 1, 0, 0x40, 0, 2, 1, 0x40], body].concat())
    }),
    ("an Ethernet pseudowire", Inner::Ethernet, |body| ether(0x8847, &[&[0, 0x3e, 0x81, 0x40], body].concat())),
    ("an Ethernet pseudowire with a control word", Inner::Ethernet, |body| {
        ether(0x8847, &[&[0, 0x3e, 0x81, 0x40, 0, 0, 0, 7], body].concat())
    }),
];

/// Puts a frame into tunnels, the last one outermost.
fn wrapped(frame: &[u8], tunnels: &[usize]) -> Vec<u8> {
    tunnels.iter().fold(frame.to_vec(), |frame, &tunnel| {
        let (_, inner, wrap) = TUNNELS[tunnel];
        // What stands before the IP header can only be carried by a tunnel of frames.
        let untagged = frame[12..14] == [8, 0];
        match inner {
            Inner::Ethernet => wrap(&frame),
            Inner::Ip if untagged => wrap(&frame[14..]),
            Inner::Ip => frame,
        }
    })
}

#[test]
fn every_tunnel_is_stepped_over() {
    let frame = frame_of(b"a payload");
    for (number, (name, ..)) in TUNNELS.iter().enumerate() {
        let outer = wrapped(&frame, &[number]);
        assert_ne!(outer, frame, "{name}");
        for trailer in [0, 4, 20] {
            let outer = [&outer[..], &vec![0xee; trailer]].concat();
            let view = udp(&outer, LinkType::Ethernet).unwrap_or_else(|reason| panic!("{name}: {reason:?}"));
            assert_eq!((view.payload, view.dst_port), (&b"a payload"[..], 10_378), "{name}");
            let at = view.payload_offset as usize;
            assert_eq!(&outer[at..at + 9], b"a payload", "{name}");
        }
    }
    let ppi = [&[0, 0, 12, 0, 1, 0, 0, 0, 9, 9, 9, 9][..], &frame].concat();
    assert_eq!(udp(&ppi, LinkType::Other(192)).expect("PPI").payload, b"a payload");
}

#[test]
fn nesting_has_an_end() {
    let frame = frame_of(b"a payload");
    let vxlan = TUNNELS.iter().position(|(name, ..)| *name == "VXLAN").expect("there");
    // A link type, and for each frame Ethernet and IP.
    assert!(udp(&wrapped(&frame, &[vxlan; 14]), LinkType::Ethernet).is_ok());
    assert_eq!(udp(&wrapped(&frame, &[vxlan; 16]), LinkType::Ethernet), Err(PacketReason::BadHeader));
}

#[test]
fn a_feed_on_a_tunnels_port_is_still_a_feed() {
    let payload = moldudp64::Header { session: *b"8000000001", sequence: 7, count: 0 }.encode();
    for port in [4_789, 4_790, 6_081, 6_635, 8_472] {
        let frame = ether(0x0800, &ip(17, &to_port(port, &payload)));
        let view = udp(&frame, LinkType::Ethernet).unwrap_or_else(|reason| panic!("{port}: {reason:?}"));
        assert_eq!((view.payload, view.dst_port), (&payload[..], port));
    }
}

proptest! {
    /// Tunnels in any order give the innermost payload; changed and cut anywhere they give a reason or a payload that lies
    /// in the frame.
    #[test]
    fn tunnels_in_tunnels(
        tunnels in prop::collection::vec(0..TUNNELS.len(), 0..5),
        payload in prop::collection::vec(any::<u8>(), 0..60),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        keep in any::<prop::sample::Index>(),
    ) {
        let frame = wrapped(&frame_of(&payload), &tunnels);
        let view = udp(&frame, LinkType::Ethernet);
        prop_assert_eq!(view.map(|view| view.payload), Ok(&payload[..]), "{:?}", tunnels);
        // The headers of a cut frame say what its payload had.
        let cut = frame.len() - payload.len() / 2;
        let datagram = udp_or_cut(&frame[..cut], LinkType::Ethernet).expect("headers");
        prop_assert_eq!(datagram.payload_bytes, payload.len());
        prop_assert_eq!(datagram.view.payload, &payload[..payload.len() - payload.len() / 2]);
        let mut bad = frame.clone();
        for (at, byte) in changes {
            let at = at.index(bad.len());
            bad[at] = byte;
        }
        bad.truncate(keep.index(bad.len()) + 1);
        for link in [1, 0, 101, 113, 276, 192, 197].map(LinkType::from_value) {
            let mut seen = Seen::default();
            seen.frame(&bad, link);
            prop_assert_eq!((seen.frames(), seen.lines(3).len()), (1, 1));
            if let Ok(view) = udp(&bad, link) {
                let at = view.payload_offset as usize;
                prop_assert_eq!(view.payload, &bad[at..at + view.payload.len()]);
            }
            if let Ok(datagram) = udp_or_cut(&bad, link) {
                let _ = cut::segment(&datagram, Protocol::IexTp);
                let _ = cut::segment(&datagram, Protocol::MoldUdp64);
            }
        }
    }
}

#[test]
fn every_kind_of_other_traffic_has_a_name() {
    let mut seen = Seen::default();
    let frame = frame_of(b"");
    for (count, frame) in [
        (5, ether(0x0806, &[0; 28])),
        (4, ether(0x0800, &ip(6, &[0; 20]))),
        (3, frame_of(b"\x01\x02\x03\x04\x05")),
        (2, frame[..20].to_vec()),
        (1, ether(0x88f7, &[0; 40])),
    ] {
        (0..count).for_each(|_| seen.frame(&frame, LinkType::Ethernet));
    }
    seen.frame(&frame, LinkType::Other(147));
    let want = [
        "5 ARP",
        "4 TCP",
        "3 UDP to 233.215.21.4:10378 (begins with 01 02 03 04)",
        "2 cut before the end of their headers",
        "2 of 2 other kinds",
    ];
    assert_eq!((seen.lines(4), seen.frames()), (want.map(str::to_string).to_vec(), 16));
}

/// Tunnels that tshark leaves closed: it reads no IP in ERSPAN, and takes a group's address for a control word.
const CLOSED_TO_TSHARK: &[&str] = &["ERSPAN III with IP", "an Ethernet pseudowire"];

#[test]
fn tshark_finds_the_same_payloads() {
    let mut writer = PcapWriter::new(Vec::new(), LinkType::Ethernet).expect("memory");
    for (number, (name, ..)) in TUNNELS.iter().enumerate() {
        let frame = wrapped(&frame_of(name.as_bytes()), &[number]);
        writer.packet(1_700_000_000_000_000_000, frame.len() as u32, &frame).expect("memory");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("tunnels.pcap");
    std::fs::write(&file, writer.finish().expect("memory")).expect("a file");
    let told = Command::new("tshark")
        .args(["-n", "-T", "fields", "-e", "udp.payload", "-d", "udp.port==8472,vxlan", "-r"])
        .arg(&file)
        .output();
    let Ok(told) = told else { return support::skip("tshark is not installed", false) };
    let text = String::from_utf8(told.stdout).expect("UTF-8");
    let mut differ = Vec::new();
    for ((name, ..), line) in TUNNELS.iter().zip(text.lines()) {
        let want: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
        let innermost = line.rsplit(',').next().unwrap_or("");
        if (innermost == want) == CLOSED_TO_TSHARK.contains(name) {
            differ.push((name, line.to_string()));
        }
    }
    assert_eq!(text.lines().count(), TUNNELS.len());
    assert!(differ.is_empty(), "{differ:#?}");
}
