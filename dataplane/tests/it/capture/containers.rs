//! Capture files as users have them: compressed, joined, cut, or in other formats.

use std::io::{self, Write};
use std::path::Path;

use proptest::prelude::*;
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::wire::framing::iextp;
use sluice::internal::wire::packet::{LinkType, udp, udp_or_cut};
use sluice::internal::wire::pcap::{ByteOrder, PcapWriter};

use crate::capture::sources::{Dribble, Ng, ORDERS, Packet, classic, frame_of, gzip, read_all, read_bytes, zstd};
use crate::capture::tunnels::reported;

fn open(path: &Path) -> Result<(Vec<Packet>, Vec<String>), String> {
    let mut source = FileSource::open(path.to_str().expect("UTF-8")).map_err(|error| error.to_string())?;
    let (packets, damage) = read_all(&mut source);
    Ok((packets, damage.into_iter().map(|damage| format!("{}: {}", damage.offset, damage.what)).collect()))
}

/// The messages of the IEX-TP segments in `packets`.
fn messages(packets: &[Packet]) -> u32 {
    let payloads = packets.iter().filter_map(|packet| udp(&packet.data, packet.link).ok());
    payloads.filter_map(|view| iextp::parse(view.payload).ok()).map(|segment| segment.count).sum()
}

#[test]
fn erf_is_read_alone_and_in_pcap() {
    let (Some(plain), Some(inside)) = (reported("plain.erf"), reported("erf-in-pcap.pcap")) else { return };
    let (plain, inside) = (open(&plain).expect("ERF"), open(&inside).expect("ERF in pcap"));
    assert_eq!((plain.0.len(), plain.1.len(), inside.1.len()), (6, 0, 0));
    assert!(messages(&plain.0) > 0);
    let shape = |packets: &[Packet]| -> Vec<(i64, Vec<u8>, LinkType, u32)> {
        packets.iter().map(|p| (p.capture_ns, p.data.clone(), p.link, p.original_bytes)).collect()
    };
    assert_eq!(shape(&plain.0), shape(&inside.0));
    assert_eq!((plain.0[0].capture_ns, plain.0[1].capture_ns), (1_790_000_000_000_000_000, 1_790_000_000_000_001_000));
}

#[test]
fn every_compression_is_read_and_other_formats_are_named() {
    let Some(day) = reported("day.pcap") else { return };
    let want = open(&day).expect("a capture");
    assert_eq!((messages(&want.0), want.1.len()), (398, 0));
    for file in ["day.pcap.xz", "day.pcap.bz2", "twice.pcap.gz"] {
        assert_eq!(open(&day.with_file_name(file)).expect(file), want, "{file}");
    }
    for (file, what) in [
        ("day.zip", "this is a zip archive: unpack it with \"unzip "),
        ("01302020.NASDAQ_ITCH50", "this is a file of NASDAQ ITCH messages"),
        ("utf-16.toml", "this is text: record packets"),
        ("raw.toml", "this is text: record packets"),
    ] {
        let message = open(&day.with_file_name(file)).expect_err(file);
        assert!(message.contains(what), "{file}: {message}");
    }
}

#[test]
fn files_with_a_long_zstd_window_or_trailing_zeros_are_read() {
    for file in ["long31.pcap.zst", "zeros-behind.pcap.gz"] {
        let Some(path) = reported(file) else { return };
        let (packets, damage) = open(&path).expect(file);
        assert!(messages(&packets) > 0 && damage.is_empty(), "{file}: {damage:?}");
    }
}

#[test]
fn cut_frames_are_reported_by_their_headers() {
    let Some(path) = reported("some-cut.pcap") else { return };
    let (packets, damage) = open(&path).expect("a capture");
    assert_eq!((packets.len(), damage.len()), (200, 0));
    let datagrams: Vec<_> =
        packets.iter().map(|packet| udp_or_cut(&packet.data, packet.link).expect("headers")).collect();
    assert_eq!(datagrams.iter().filter(|datagram| datagram.is_cut()).count(), 2);
}

#[test]
fn zeros_at_the_end_are_damage() {
    let (Some(path), Some(day)) = (reported("zero-tail.pcap"), reported("day.pcap")) else { return };
    let (packets, damage) = open(&path).expect("a capture");
    assert_eq!(packets, open(&day).expect("a capture").0);
    let what = "35446: only zeros from here to the end (65536 bytes): the rest of the file was never written";
    assert_eq!(damage, [what]);
}

fn xz(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = liblzma::write::XzEncoder::new(Vec::new(), 1);
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

fn lzma(bytes: &[u8]) -> Vec<u8> {
    let options = liblzma::stream::LzmaOptions::new_preset(1).expect("a preset");
    let stream = liblzma::stream::Stream::new_lzma_encoder(&options).expect("an encoder");
    let mut encoder = liblzma::write::XzEncoder::new_stream(Vec::new(), stream);
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

fn bzip2(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = ::bzip2::write::BzEncoder::new(Vec::new(), ::bzip2::Compression::fast());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

fn lz4(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

type Pack = fn(&[u8]) -> Vec<u8>;
const PACKS: [(&str, Pack); 7] = [
    ("plain", |bytes| bytes.to_vec()),
    ("gzip", gzip),
    ("zstd", zstd),
    ("xz", xz),
    ("lzma", lzma),
    ("bzip2", bzip2),
    ("lz4", lz4),
];

/// The packets of a file that must be whole.
fn whole(bytes: &[u8], what: &str) -> Vec<Vec<u8>> {
    let (packets, damage) = read_bytes(bytes).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(damage, [], "{what}");
    packets.into_iter().map(|packet| packet.data).collect()
}

/// Packets that differ, `count` of them from `first` on.
fn bodies(first: u16, count: u16) -> Vec<Vec<u8>> {
    (first..first + count).map(|number| frame_of(&number.to_be_bytes().repeat(1 + usize::from(number % 90)))).collect()
}

/// A file of one format with these packets, a millisecond apart.
fn file_of(format: usize, bodies: &[Vec<u8>]) -> Vec<u8> {
    let stamped =
        |second: u32| bodies.iter().enumerate().map(move |(number, body)| (second, number as u32 * 1_000, &body[..]));
    let records: Vec<(u32, u32, &[u8])> = stamped(1_700_000_000).collect();
    match format {
        0 => classic(ByteOrder::Little, 0xa1b2_c3d4, (2, 4), &records),
        1 => classic(ByteOrder::Big, 0xa1b2_c3d4, (2, 4), &records),
        2 => classic(ByteOrder::Little, 0xa1b2_3c4d, (2, 4), &records),
        3 | 4 => {
            let mut ng = Ng::new(ORDERS[format - 3]);
            ng.interface(1, 0, &[]);
            for (second, micros, body) in records {
                ng.packet(0, u64::from(second) * 1_000_000 + u64::from(micros), body);
            }
            ng.bytes
        }
        _ => erf(&records),
    }
}

/// An ERF file of Ethernet records.
fn erf(records: &[(u32, u32, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (second, micros, body) in records {
        bytes.extend_from_slice(&((u64::from(*micros) << 32) / 1_000_000).to_le_bytes()[..4]);
        bytes.extend_from_slice(&second.to_le_bytes());
        bytes.extend_from_slice(&[2, 4]);
        for field in [body.len() as u16 + 18, 0, body.len() as u16] {
            bytes.extend_from_slice(&field.to_be_bytes());
        }
        bytes.extend_from_slice(&[0, 0]);
        bytes.extend_from_slice(body);
    }
    bytes
}

/// The first bytes of the lz4 frame look like a record of the capture before it.
#[test]
fn an_lz4_capture_after_a_big_endian_one_is_found() {
    let (first, second) = (bodies(0, 1), bodies(100, 1));
    let bytes = [file_of(1, &first), lz4(&file_of(0, &second))].concat();
    assert_eq!(whole(&bytes, "big-endian, lz4"), [first, second].concat());
}

/// As `lz4 --content-size` writes it. The size stands where a record has its fraction of a second and its length.
#[test]
fn an_lz4_capture_with_its_size_is_found_after_each_kind_of_pcap() {
    for count in [1, 2, 30, 500, 520, 1_000] {
        let second = bodies(100, count);
        let file = file_of(0, &second);
        let frame = lz4_flex::frame::FrameInfo::new().content_size(Some(file.len() as u64));
        let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, Vec::new());
        encoder.write_all(&file).expect("memory");
        let packed = encoder.finish().expect("memory");
        for (format, first) in (0..3).flat_map(|format| [(format, bodies(0, 0)), (format, bodies(0, 2))]) {
            let bytes = [file_of(format, &first), packed.clone()].concat();
            let what = format!("{} packets in format {format}, then {count}", first.len());
            assert_eq!(whole(&bytes, &what), [first, second.clone()].concat(), "{what}");
        }
    }
}

#[test]
fn an_lz4_frame_without_its_end_mark_is_damage() {
    let packed = lz4(&file_of(0, &bodies(0, 400)));
    let (_, damage) = read_bytes(packed.strip_suffix(&[0; 4]).expect("an end mark")).expect("a capture");
    assert_eq!(damage.len(), 1);
}

/// A file's format, its packing, its number of packets, and the zeros behind it.
type Part = (usize, usize, u16, usize);

fn parts() -> impl Strategy<Value = Vec<Part>> {
    prop::collection::vec((0..6usize, 0..PACKS.len(), 1..40u16, 0..9usize), 1..6)
}

/// The joined files, their packets, and their description.
fn joined(parts: &[Part]) -> (Vec<u8>, Vec<Vec<u8>>, String) {
    let (mut bytes, mut want, mut what) = (Vec::new(), Vec::new(), String::new());
    for (number, (format, pack, count, zeros)) in parts.iter().enumerate() {
        // Nothing marks the beginning of an ERF file: it stands first, or in a packing of its own.
        let format = if number > 0 && *format == 5 { 0 } else { *format };
        let pack = if number > 0 && parts[0].0 == 5 && parts[0].1 == 0 { &0 } else { pack };
        let packets = bodies(number as u16 * 100, *count);
        bytes.extend(PACKS[*pack].1(&file_of(format, &packets)));
        if *pack > 0 {
            bytes.extend(vec![0; *zeros]);
        }
        what.push_str(&format!("{format} {}, ", PACKS[*pack].0));
        want.extend(packets);
    }
    (bytes, want, what)
}

/// A case with a pipe takes half a second. `cargo xtask deep seeds` runs many more.
fn pipe_cases() -> u32 {
    std::env::var("SLUICE_SEEDS").map_or(6, |seeds| seeds.parse().expect("a number in SLUICE_SEEDS"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(pipe_cases()))]

    #[test]
    #[ignore = "slow"]
    fn joined_files_come_through_a_pipe_that_dribbles(parts in parts()) {
        let (bytes, want, _) = joined(&parts);
        let reader = Box::new(Dribble(io::Cursor::new(bytes), 0));
        let mut source = FileSource::from_reader("test", reader, None).expect("a capture");
        let (packets, damage) = read_all(&mut source);
        prop_assert_eq!(damage, []);
        prop_assert_eq!(packets.into_iter().map(|packet| packet.data).collect::<Vec<_>>(), want);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// Files of any format, each packed in any way or not, joined by `cat`, also with zeros behind a packed one, give all of
    /// their packets.
    #[test]
    fn joined_files_give_all_their_packets(parts in parts()) {
        let (bytes, want, what) = joined(&parts);
        prop_assert_eq!(whole(&bytes, &what), want, "{}", what);
    }

    /// A packed file that is cut gives the packets before the cut, and reports the cut.
    #[test]
    #[ignore = "slow"]
    fn a_cut_packing_is_damage(pack in 1..PACKS.len(), keep in 1..100usize) {
        let file = file_of(0, &bodies(0, 400));
        let packed = PACKS[pack].1(&file);
        let cut = packed.len() * keep / 100;
        match read_bytes(&packed[..cut]) {
            Ok((packets, damage)) => prop_assert!(!damage.is_empty() && packets.len() < 400, "{} cut at {cut}", PACKS[pack].0),
            Err(error) => prop_assert!(!error.to_string().contains("empty") || cut < 14, "{error}"),
        }
    }

    /// Nothing that a file can hold stops the reader: changed bytes, holes, cuts.
    #[test]
    fn damage_never_stops_the_reader(
        format in 0..6usize,
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        hole in (any::<prop::sample::Index>(), 0..300usize),
        keep in any::<prop::sample::Index>(),
    ) {
        let mut bytes = file_of(format, &bodies(0, 30));
        let at = hole.0.index(bytes.len());
        let end = bytes.len().min(at + hole.1);
        bytes[at..end].fill(0);
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(keep.index(bytes.len()) + 1);
        if let Ok((packets, _)) = read_bytes(&bytes) {
            prop_assert!(packets.len() <= 30 + 20);
        }
    }
}

#[test]
fn a_file_whose_last_record_is_cut_does_not_swallow_the_next_one() {
    let (first, second) = (bodies(0, 20), bodies(100, 20));
    for formats in [(0, 0), (0, 1), (0, 3), (2, 4)] {
        let whole = file_of(formats.0, &first);
        let last = first.last().expect("one").len();
        for missing in [1, 30, last - 1, last] {
            let joined = [&whole[..whole.len() - missing], &file_of(formats.1, &second)].concat();
            let (packets, damage) = read_bytes(&joined).expect("a capture");
            let got: Vec<Vec<u8>> = packets.into_iter().map(|packet| packet.data).collect();
            assert_eq!(got, [&first[..19], &second].concat(), "{formats:?}, {missing} bytes missing: {damage:?}");
            assert_eq!(damage.len(), 1);
            assert!(damage[0].what.contains("another file begins inside it"), "{damage:?}");
        }
    }
}

#[test]
fn a_hole_loses_only_its_records() {
    let packets = bodies(0, 300);
    for format in [0, 1, 2, 3, 4] {
        let whole = file_of(format, &packets);
        let mut holed = whole.clone();
        holed[4_096..8_192].fill(0);
        let (got, damage) = read_bytes(&holed).expect("a capture");
        let got: Vec<&[u8]> = got.iter().map(|packet| &packet.data[..]).collect();
        let kept = packets.iter().filter(|packet| got.contains(&&packet[..])).count();
        assert!(kept > 240 && !damage.is_empty(), "{format}: {kept} of 300 are kept; {damage:?}");
        assert!(damage.iter().any(|damage| damage.what.contains("reading continues at offset")), "{damage:?}");
    }
}

#[test]
fn nanoseconds_in_a_microsecond_file_are_reported() {
    for order in ORDERS {
        let records: Vec<(u32, u32, &[u8])> =
            (0..500u32).map(|number| (9, number * 1_000_000 + 70, &b"x"[..])).collect();
        let bytes = classic(order, 0xa1b2_c3d4, (2, 4), &records);
        let length = bytes.len() as u64;
        let mut source = FileSource::from_reader("test", Box::new(io::Cursor::new(bytes)), Some(length)).expect("pcap");
        let (packets, damage) = read_all(&mut source);
        let want: Vec<i64> = (0..500).map(|number| 9_000_000_070 + number * 1_000_000).collect();
        assert_eq!(packets.iter().map(|packet| packet.capture_ns).collect::<Vec<_>>(), want);
        assert_eq!(damage, []);
        // One wild stamp among many is damage.
        let mut records: Vec<(u32, u32, &[u8])> = (0..500u32).map(|number| (9, number * 1_000, &b"x"[..])).collect();
        records[400].1 = 5_000_000;
        let (packets, damage) = read_bytes(&classic(order, 0xa1b2_c3d4, (2, 4), &records)).expect("pcap");
        assert_eq!((packets[499].capture_ns, damage.len()), (9_499_000_000, 1));
    }
}

#[test]
fn modified_pcap_is_read() {
    let bodies = bodies(0, 20);
    for order in ORDERS {
        let number = |value: u32| if order == ByteOrder::Little { value.to_le_bytes() } else { value.to_be_bytes() };
        for (magic, head, more) in [(0xa1b2_cd34, 0, 8), (0xa1b2_cd34, 0, 12), (0x1c00_01ac, 4, 0), (0x1c00_01ab, 4, 0)]
        {
            let mut bytes = classic(order, magic, (2, 4), &[]);
            bytes.extend(vec![7; head]);
            for body in &bodies {
                for field in [1_000_000_000, 500, body.len() as u32, body.len() as u32] {
                    bytes.extend_from_slice(&number(field));
                }
                bytes.extend(vec![1; more]);
                bytes.extend_from_slice(body);
            }
            let (packets, damage) = read_bytes(&bytes).expect("a capture");
            assert_eq!(
                packets.iter().map(|packet| packet.data.clone()).collect::<Vec<_>>(),
                bodies,
                "{magic:x} {more}"
            );
            let unit = if magic == 0x1c00_01ac { 500 } else { 500_000 };
            assert_eq!(
                (packets[3].capture_ns - 1_000_000_000_000_000_000, damage.len()),
                (unit, 0),
                "{magic:x} {more}"
            );
        }
    }
}

#[test]
fn compressed_files_are_named_with_their_compression() {
    let mut tar = vec![0; 1_024];
    tar[..5].copy_from_slice(b"a.pcp");
    tar[257..262].copy_from_slice(b"ustar");
    let message = read_bytes(&gzip(&tar)).expect_err("refused").to_string();
    assert_eq!(message, "test: compressed with gzip; in it: this is a tar archive: unpack it with \"tar -xf test\"");
    let zeros = read_bytes(&[0; 600]).expect_err("refused").to_string();
    assert!(zeros.contains("this is only zeros"), "{zeros}");
    let page = read_bytes(b"<!DOCTYPE html><html><body>404</body></html>").expect_err("refused").to_string();
    assert!(page.contains("a web page"), "{page}");
}

#[test]
fn a_written_file_behind_itself_is_read_twice() {
    let mut writer = PcapWriter::new(Vec::new(), LinkType::Ethernet).expect("memory");
    let frame = frame_of(b"twice");
    writer.packet(1_700_000_000_000_000_123, frame.len() as u32, &frame).expect("memory");
    let once = writer.finish().expect("memory");
    let (packets, damage) = read_bytes(&once.repeat(3)).expect("a capture");
    assert_eq!((packets.len(), damage.len(), packets[2].section), (3, 0, 2));
}
