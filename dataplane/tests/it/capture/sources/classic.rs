//! Classic pcap files, and files of other formats.

use sluice::internal::wire::pcap::{InterfaceName, PACKET_BYTES_MAX, PcapWriter, PcapngWriter};

use super::*;

#[test]
fn classic_files_of_both_orders_and_resolutions_are_read() {
    for order in ORDERS {
        for (magic, unit) in [(0xa1b2_c3d4, 1_000), (0xa1b2_3c4d, 1)] {
            let bytes = classic(order, magic, (2, 4), &[(1_499_697_138, 433_824, b"one"), (u32::MAX, 7, b"")]);
            let packets = whole(&bytes);
            let stamps: Vec<i64> = packets.iter().map(|packet| packet.capture_ns).collect();
            assert_eq!(
                stamps,
                [1_499_697_138_000_000_000 + 433_824 * unit, i64::from(u32::MAX) * 1_000_000_000 + 7 * unit]
            );
            assert_eq!((packets[0].data.as_slice(), packets[1].data.as_slice()), (&b"one"[..], &b""[..]));
            let (packets, damage) =
                read_bytes(&classic(order, magic, (2, 4), &[(5, 2_000_000_000, b"x")])).expect("a capture");
            assert_eq!((packets[0].capture_ns, damage.len()), (5_000_000_000, 1), "the whole second");
        }
    }
}

#[test]
fn unsupported_formats_are_refused_with_the_reason() {
    let refused = |bytes: &[u8]| read_bytes(bytes).expect_err("refused").to_string();
    let cases: &[(&[u8], &str)] = &[
        (b"", "the file is empty"),
        (b"abc", "only 3 bytes"),
        (b"PK\x03\x04 and so on and so on", "this is a zip archive: unpack it with \"unzip test\""),
        (b"\xf0\xf1\xf2\xf3\xf4", "not a capture file: it begins with f0 f1 f2 f3"),
        (&classic(ByteOrder::Big, 0xa1b2_34cd, (2, 4), &[]), "Mesquita's modified pcap"),
        (&classic(ByteOrder::Little, 0xa12b_3c4d, (2, 4), &[]), "Navtel's modified pcap"),
        (&classic(ByteOrder::Little, 0xa1b2_c3d4, (3, 0), &[]), "pcap version 3.0: sluice reads only 2.x"),
        (&classic(ByteOrder::Little, 0xa1b2_c3d4, (2, 4), &[])[..23], "ends inside the pcap header (23 of 24 bytes)"),
        (b"\x0a\x0d\x0d\x0a\x1c\0\0\0\x11\x22\x33\x44\x01\0\0\0", "without a byte-order magic"),
    ];
    for (bytes, what) in cases {
        let message = refused(bytes);
        assert!(message.contains(what), "{message:?} should say {what:?}");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let message = FileSource::open(folder.path().to_str().expect("UTF-8")).err().expect("refused").to_string();
    assert!(message.contains("cannot open: is a directory"), "{message}");
}

#[test]
fn a_cut_classic_file_gives_every_complete_record_and_the_place_of_the_cut() {
    let records: Vec<Vec<u8>> = (0..5u8).map(|number| vec![number; 20 + usize::from(number)]).collect();
    let listed: Vec<(u32, u32, &[u8])> = records.iter().map(|data| (1, 2, &data[..])).collect();
    let bytes = classic(ByteOrder::Little, 0xa1b2_3c4d, (2, 4), &listed);
    let mut edges = vec![24];
    for record in &records {
        edges.push(edges.last().expect("one") + 16 + record.len());
    }
    for cut in 24..=bytes.len() {
        let (packets, damage) = read_bytes(&bytes[..cut]).expect("a capture");
        let wholes = edges.iter().filter(|edge| **edge <= cut).count() - 1;
        assert_eq!(packets.len(), wholes, "cut at {cut}");
        let offsets: Vec<u64> = damage.iter().map(|damage| damage.offset).collect();
        let want = if edges.contains(&cut) { vec![] } else { vec![edges[wholes] as u64] };
        assert_eq!(offsets, want, "cut at {cut}");
    }
    let mut long = bytes.clone();
    let second = edges[1];
    long[second + 8..second + 12].copy_from_slice(&(PACKET_BYTES_MAX + 1).to_le_bytes());
    let (packets, damage) = read_bytes(&long).expect("a capture");
    assert_eq!((packets.len(), damage.len(), damage[0].offset), (4, 1, second as u64));
    let goes_on = format!("above the limit of 262144; reading continues at offset {}", edges[2]);
    assert!(damage[0].what.contains(&goes_on), "{damage:?}");
}

#[test]
fn our_writers_are_read_by_us_and_by_others() {
    let names =
        [InterfaceName { name: "A", link: LinkType::Ethernet }, InterfaceName { name: "B", link: LinkType::Ethernet }];
    let frames: Vec<(u32, i64, Vec<u8>)> = (0..50u8)
        .map(|number| {
            let stamp = 1_517_058_016_623_564_338 + i64::from(number);
            (u32::from(number % 2), stamp, frame_of(&vec![number; usize::from(number)]))
        })
        .collect();
    let mut ng = PcapngWriter::new(Vec::new(), &names).expect("memory");
    let mut classic = PcapWriter::new(Vec::new(), LinkType::Ethernet).expect("memory");
    for (interface, stamp, frame) in &frames {
        ng.packet(*interface, *stamp, frame.len() as u32 + 4, frame).expect("memory");
        classic.packet(*stamp, frame.len() as u32 + 4, frame).expect("memory");
    }
    let (ng, classic) = (ng.finish().expect("memory"), classic.finish().expect("memory"));
    for (bytes, sides) in [(&ng, true), (&classic, false)] {
        let got = whole(bytes);
        assert_eq!(got.len(), frames.len());
        for (packet, (interface, stamp, frame)) in got.iter().zip(&frames) {
            assert_eq!(packet.interface, if sides { *interface } else { 0 });
            assert_eq!((packet.capture_ns, packet.stamped, packet.link), (*stamp, true, LinkType::Ethernet));
            assert_eq!((packet.original_bytes as usize, &packet.data), (frame.len() + 4, frame));
        }
    }
    assert_eq!(foreign(&ng), frames);
    let flat: Vec<(u32, i64, Vec<u8>)> = frames.iter().map(|(_, stamp, frame)| (0, *stamp, frame.clone())).collect();
    assert_eq!(foreign(&classic), flat);

    let mut ng = PcapngWriter::new(Vec::new(), &names).expect("memory");
    assert_eq!(ng.packet(0, -1, 1, b"x").expect_err("before 1970").kind(), io::ErrorKind::InvalidInput);
    let long = vec![0; PACKET_BYTES_MAX as usize + 1];
    assert_eq!(ng.packet(0, 1, 1, &long).expect_err("too long").kind(), io::ErrorKind::InvalidInput);
    let mut classic = PcapWriter::new(Vec::new(), LinkType::Raw).expect("memory");
    assert!(classic.packet(i64::MAX, 1, b"x").is_err(), "seconds are a u32");
}

/// What pcap-parser reads of a file with nanosecond stamps: interface, stamp, data.
fn foreign(bytes: &[u8]) -> Vec<(u32, i64, Vec<u8>)> {
    use pcap_parser::{Block, PcapBlockOwned, PcapError};
    let mut reader = pcap_parser::create_reader(1 << 20, io::Cursor::new(bytes.to_vec())).expect("a capture");
    let mut packets = Vec::new();
    loop {
        match reader.next() {
            Ok((used, block)) => {
                match block {
                    PcapBlockOwned::Legacy(record) => {
                        let stamp = i64::from(record.ts_sec) * 1_000_000_000 + i64::from(record.ts_usec);
                        packets.push((0, stamp, record.data[..record.caplen as usize].to_vec()));
                    }
                    PcapBlockOwned::NG(Block::EnhancedPacket(packet)) => {
                        let stamp = i64::from(packet.ts_high) << 32 | i64::from(packet.ts_low);
                        packets.push((packet.if_id, stamp, packet.data[..packet.caplen as usize].to_vec()));
                    }
                    PcapBlockOwned::NG(Block::InterfaceDescription(interface)) => {
                        assert_eq!(interface.ts_resolution(), Some(1_000_000_000));
                    }
                    PcapBlockOwned::NG(_) | PcapBlockOwned::LegacyHeader(_) => {}
                }
                reader.consume(used);
            }
            Err(PcapError::Eof) => return packets,
            Err(PcapError::Incomplete(_)) => reader.refill().expect("memory"),
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[test]
fn name_and_progress_are_reported() {
    let mut ng = Ng::new(ByteOrder::Little);
    ng.interface(1, 0, &[(2, b"A")]);
    ng.packet(0, 5, b"x");
    let total = ng.bytes.len() as u64;
    let mut source =
        FileSource::from_reader("test", Box::new(io::Cursor::new(ng.bytes)), Some(total)).expect("a capture");
    assert!(source.next().expect("readable").is_some());
    assert_eq!((source.progress(), source.packets(), source.name()), ((total, Some(total)), 1, "test"));
}
