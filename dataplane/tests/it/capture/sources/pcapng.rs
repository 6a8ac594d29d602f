//! pcapng files: timestamps, sections, damaged and cut blocks.

use sluice::internal::capture::source::file::DAMAGE_MAX;

use super::*;

#[test]
fn stamps_of_any_resolution_and_offset_are_read() {
    let second = 1_000_000_000i64;
    type Options<'a> = &'a [(u16, &'a [u8])];
    let cases: &[(Options<'_>, u64, i64)] = &[
        (&[], 1_517_058_016_623_564, 1_517_058_016_623_564_000),
        (&[(9, &[6])], 1_517_058_016_623_564, 1_517_058_016_623_564_000),
        (&[(9, &[9])], 1_517_058_016_623_564_338, 1_517_058_016_623_564_338),
        (&[(9, &[0])], 1_517_058_016, 1_517_058_016 * second),
        (&[(9, &[3])], 1_517_058_016_623, 1_517_058_016_623_000_000),
        (&[(9, &[12])], 1_517_058_016_623_564_338, 1_517_058_016_623_564),
        (&[(9, &[127])], u64::MAX, 0),
        (&[(9, &[0x80])], 1_517_058_016, 1_517_058_016 * second),
        (&[(9, &[0x8a])], 1_517_058_016 * 1024 + 512, 1_517_058_016 * second + second / 2),
        (&[(9, &[0xa0])], 3 << 31, second + second / 2),
        (&[(9, &[0xff])], u64::MAX, 0),
    ];
    for order in ORDERS {
        for (options, ticks, want) in cases {
            let mut ng = Ng::new(order);
            ng.interface(1, 0, options);
            ng.packet(0, *ticks, b"x");
            assert_eq!(whole(&ng.bytes)[0].capture_ns, *want, "{options:?}");
        }
        let mut ng = Ng::new(order);
        let hours = |hours: i64| match order {
            ByteOrder::Little => (hours * 3_600).to_le_bytes(),
            ByteOrder::Big => (hours * 3_600).to_be_bytes(),
        };
        ng.interface(1, 0, &[(14, &hours(-5))]);
        ng.interface(1, 0, &[(9, &[9]), (14, &hours(5))]);
        ng.packet(0, 18_000_000_001, b"x");
        ng.packet(1, 7, b"x");
        let stamps: Vec<i64> = whole(&ng.bytes).iter().map(|packet| packet.capture_ns).collect();
        assert_eq!(stamps, [1_000, 18_000 * second + 7]);
    }
}

#[test]
fn a_timestamp_above_i64_loses_only_its_packet() {
    let mut ng = Ng::new(ByteOrder::Little);
    ng.interface(1, 0, &[]);
    let at = ng.packet(0, u64::MAX, b"x");
    ng.packet(0, 1, b"y");
    let (packets, damage) = read_bytes(&ng.bytes).expect("a capture");
    assert_eq!(packets.iter().map(|packet| &packet.data[..]).collect::<Vec<_>>(), [b"y"]);
    assert_eq!(damage.len(), 1);
    assert_eq!(damage[0].offset, at as u64);
}

#[test]
fn sections_have_their_own_interfaces_and_byte_order() {
    let mut ng = Ng::new(ByteOrder::Little);
    ng.interface(1, 0, &[(9, &[9])]);
    ng.interface(101, 0, &[]);
    ng.packet(1, 5, b"raw");
    ng.packet(0, 5, b"ethernet");
    ng.section(ByteOrder::Big);
    ng.interface(113, 0, &[(9, &[3]), (2, b"eth7")]);
    ng.packet(0, 5, b"cooked");
    let undeclared = ng.packet(1, 5, b"undeclared here");
    ng.packet(0, 6, b"after");
    let (packets, damage) = read_bytes(&ng.bytes).expect("a capture");
    let seen: Vec<(u32, u32, LinkType, i64, &[u8])> = packets
        .iter()
        .map(|packet| (packet.section, packet.interface, packet.link, packet.capture_ns, &packet.data[..]))
        .collect();
    assert_eq!(
        seen,
        [
            (0, 1, LinkType::Raw, 5_000, &b"raw"[..]),
            (0, 0, LinkType::Ethernet, 5, b"ethernet"),
            (1, 0, LinkType::LinuxSll, 5_000_000, b"cooked"),
            (1, 0, LinkType::LinuxSll, 6_000_000, b"after"),
        ]
    );
    let what = "a packet of interface 1, but the section declares 1".to_string();
    assert_eq!(damage, [Damage { offset: undeclared as u64, what }]);
}

#[test]
fn simple_and_obsolete_packets_are_read() {
    for order in ORDERS {
        let mut ng = Ng::new(order);
        ng.interface(1, 6, &[]);
        let mut simple = order_u32(order, 10).to_vec();
        simple.extend_from_slice(b"123456");
        ng.block(3, &simple);
        let mut obsolete = [order_u16(order, 0), order_u16(order, 9)].concat();
        for field in [0, 77, 3, 4] {
            obsolete.extend_from_slice(&order_u32(order, field));
        }
        obsolete.extend_from_slice(b"abc");
        ng.block(2, &obsolete);
        ng.block(0x0bad, b"custom");
        let packets = whole(&ng.bytes);
        assert_eq!((packets[0].stamped, packets[0].original_bytes, &packets[0].data[..]), (false, 10, &b"123456"[..]));
        assert_eq!((packets[1].stamped, packets[1].original_bytes, &packets[1].data[..]), (true, 4, &b"abc"[..]));
        assert_eq!((packets[1].capture_ns, packets.len()), (77_000, 2));
    }
}

fn numbers(packets: &[Packet]) -> Vec<u8> {
    packets.iter().map(|packet| packet.data[0]).collect()
}

#[test]
fn a_damaged_block_loses_only_itself() {
    for order in ORDERS {
        let (bytes, places) = ten_packets(order);
        let at = places[4];
        let length = 92;
        let changes: &[(&str, usize, [u8; 4])] = &[
            ("length of zero", at + 4, [0; 4]),
            ("length that is no multiple of four", at + 4, order_u32(order, 93)),
            ("length far beyond the file", at + 4, order_u32(order, 1 << 20)),
            ("length beyond the limit", at + 4, [0xff; 4]),
            ("length of two blocks", at + 4, order_u32(order, 2 * length)),
            ("length behind the body", at + length as usize - 4, order_u32(order, 88)),
            ("captured length beyond the block", at + 20, order_u32(order, 64)),
            ("captured length beyond the limit", at + 20, [0xff; 4]),
            ("interface without a description", at + 8, order_u32(order, 1)),
        ];
        for (what, place, value) in changes {
            let mut damaged = bytes.clone();
            damaged[*place..place + 4].copy_from_slice(value);
            let (packets, damage) = read_bytes(&damaged).expect("a capture");
            assert_eq!(numbers(&packets), [0, 1, 2, 3, 5, 6, 7, 8, 9], "{what}: {damage:?}");
            assert_eq!(damage.iter().map(|damage| damage.offset).collect::<Vec<_>>(), [at as u64], "{what}");
        }
        // Bytes that belong to no block, and bytes that are missing.
        let mut inserted = bytes.clone();
        inserted.splice(at..at, [0xee; 40]);
        assert_eq!(numbers(&read_bytes(&inserted).expect("a capture").0), [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
        let mut removed = bytes.clone();
        removed.drain(at + 16..at + 36);
        assert_eq!(numbers(&read_bytes(&removed).expect("a capture").0), [0, 1, 2, 3, 5, 6, 7, 8, 9]);
    }
}

#[test]
fn damaged_interfaces_never_lend_their_number() {
    let order = ByteOrder::Little;
    // A description whose options are broken keeps its number, and costs its own packets.
    let mut ng = Ng::new(order);
    let at = ng.interface(1, 0, &[(9, &[9])]);
    ng.interface(101, 0, &[]);
    ng.packet(0, 5, b"left out");
    ng.packet(1, 5, b"kept");
    ng.bytes[at + 18..at + 20].copy_from_slice(&[0xff, 0xff]);
    let (packets, damage) = read_bytes(&ng.bytes).expect("a capture");
    assert_eq!((packets.len(), packets[0].link, damage.len()), (1, LinkType::Raw, 2));

    // A lost description would move the numbers of those behind it: their packets are left out until the next section.
    let mut ng = Ng::new(order);
    ng.interface(1, 0, &[]);
    ng.packet(0, 5, b"before");
    let lost = ng.interface(101, 0, &[]);
    ng.packet(0, 5, b"still sure");
    ng.interface(113, 0, &[]);
    ng.packet(1, 5, b"whose?");
    ng.section(order);
    ng.interface(1, 0, &[]);
    ng.packet(0, 5, b"sure again");
    ng.bytes[lost + 4..lost + 8].copy_from_slice(&[0xff; 4]);
    let (packets, damage) = read_bytes(&ng.bytes).expect("a capture");
    let seen: Vec<&[u8]> = packets.iter().map(|packet| &packet.data[..]).collect();
    assert_eq!(seen, [&b"before"[..], b"still sure", b"sure again"]);
    assert_eq!(damage.len(), 3);
    assert!(damage[0].what.contains("reading continues at offset"), "{damage:?}");
}

#[test]
fn a_damaged_file_uses_little_memory() {
    let mut ng = Ng::new(ByteOrder::Little);
    for _ in 0..5_000 {
        ng.packet(9, 0, b"x");
    }
    let reader = Box::new(io::Cursor::new(ng.bytes));
    let mut source = FileSource::from_reader("test", reader, None).expect("a capture");
    let (packets, damage) = read_all(&mut source);
    assert_eq!((packets.len(), damage.len(), source.damage_count()), (0, DAMAGE_MAX, 5_000));
}

#[test]
fn a_cut_pcapng_file_gives_every_complete_block() {
    let (bytes, places) = ten_packets(ByteOrder::Big);
    for cut in 28..=bytes.len() {
        let (packets, damage) = read_bytes(&bytes[..cut]).expect("a capture");
        let wholes = places.iter().filter(|at| **at + 92 <= cut).count();
        assert_eq!(numbers(&packets), (0..wholes as u8).collect::<Vec<_>>(), "cut at {cut}");
        let edge = cut == 28 || cut == places[0] || places.iter().any(|at| at + 92 == cut);
        assert_eq!(damage.is_empty(), edge, "cut at {cut}: {damage:?}");
    }
}
