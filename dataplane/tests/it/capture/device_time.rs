//! Capture times that a tap or a switch wrote into the frames: how the commands read them from capture files.

use std::path::Path;

use serde_json::{Value, json};
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::sys::process::cpu;
use sluice::internal::wire::framing::iextp;
use sluice::internal::wire::packet::LinkType;
use sluice::internal::wire::pcap::PcapWriter;

use crate::support::command::sluice_in;
use crate::support::control;
use crate::support::frames::{Udp, tapped};

const START_NS: i64 = 1_790_000_000_000_000_000;
const SECOND: i64 = 1_000_000_000;
/// How much earlier than the capture the tap saw a frame.
const EARLIER_NS: i64 = 40_123;
/// The packet without a trailer, and the one whose trailer is an hour off.
const MISSING: u64 = 3;
const FAR: u64 = 7;
const PACKETS: u64 = 10;
const GROUP: [u8; 4] = [239, 0, 0, 1];

/// A command that must end with 0: its standard output and standard error.
#[track_caller]
fn done(folder: &Path, args: &[&str]) -> (String, String) {
    let output = sluice_in(folder, args);
    let [out, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("text"));
    assert!(output.status.success(), "sluice {}: {}: {error}", args.join(" "), output.status);
    (out, error)
}

/// Both outputs of `feed gaps` for `a.pcap`, which lacks its end mark.
fn gaps(folder: &Path, flags: &[&str]) -> (String, String) {
    let output = sluice_in(folder, &[&["feed", "gaps", "a.pcap"], flags].concat());
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("text")).into()
}

/// When the file has captured a packet.
fn captured_ns(sequence: u64) -> i64 {
    START_NS + sequence as i64 * SECOND
}

/// When the packet came, as far as can be known.
fn came_ns(sequence: u64) -> i64 {
    captured_ns(sequence) - if [MISSING, FAR].contains(&sequence) { 0 } else { EARLIER_NS }
}

/// One message of an IEX-TP session.
fn plain(sequence: u64) -> Vec<u8> {
    let mut block = Vec::new();
    iextp::write_message(b"SO\0\0\0\0\0\0\0\0", &mut block);
    let header = iextp::Header {
        version: iextp::VERSION,
        protocol_id: iextp::DEEP_1_0,
        channel: 1,
        session: 7,
        payload_length: block.len() as u16,
        count: 1,
        offset: (sequence - 1) * block.len() as u64,
        first: sequence,
        send_ns: START_NS,
        ..Default::default()
    };
    Udp::to(GROUP.into(), 10_378, &[&header.encode()[..], &block].concat()).frame()
}

/// The message as MetaWatch passes it on: with the frame's check sequence and the trailer.
fn frame(sequence: u64) -> Vec<u8> {
    let mut frame = plain(sequence);
    if sequence != MISSING {
        let time_ns = captured_ns(sequence) - if sequence == FAR { 3_600 * SECOND } else { EARLIER_NS };
        frame.extend([9; 4]);
        frame.extend(((time_ns / SECOND) as u32).to_be_bytes());
        frame.extend(((time_ns % SECOND) as u32).to_be_bytes());
        frame.extend([1, 0, 5, 2]);
    }
    frame
}

fn write(path: &Path) {
    write_frames(path, PACKETS, frame);
}

fn write_frames(path: &Path, packets: u64, frame: impl Fn(u64) -> Vec<u8>) {
    let file = std::io::BufWriter::new(std::fs::File::create(path).expect("a file"));
    let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
    for sequence in 1..=packets {
        let frame = frame(sequence);
        writer.packet(captured_ns(sequence), frame.len() as u32, &frame).expect("written");
    }
    writer.finish().expect("flushed");
}

/// (sequence, capture time, clock) of each message of a store.
fn stored(folder: &Path, store: &str) -> Vec<(u64, i64, Option<String>)> {
    let (rows, _) = done(folder, &["store", "query", store, "--format", "jsonl"]);
    let rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let messages = rows.filter(|row| row["kind"] == "message");
    let row = |row: Value| {
        let clock = row["clock"].as_str().map(str::to_owned);
        (row["sequence"].as_u64().expect("a number"), row["capture_ns"].as_i64().expect("a number"), clock)
    };
    messages.map(row).collect()
}

fn expected() -> Vec<(u64, i64, Option<String>)> {
    let clock = |sequence| (![MISSING, FAR].contains(&sequence)).then(|| "device".to_string());
    (1..=PACKETS).map(|sequence| (sequence, came_ns(sequence), clock(sequence))).collect()
}

const TOLD: &str = "2 frames without the device's time: the device's time is 3600.0 s behind the capture time";

#[test]
fn the_feed_commands_use_the_devices_time_or_report_why_not() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(&folder.join("a.pcap"));
    write(&folder.join("b.pcap"));
    let trailer = ["--trailer", "metamako"];

    let (_, told) = gaps(folder, &trailer);
    assert!(told.contains(&format!("a.pcap: {TOLD}")), "{told}");
    let (_, told) = gaps(folder, &[]);
    assert_eq!(told, "");

    let arbitrate = ["feed", "arbitrate", "a.pcap", "b.pcap", "--out", "merged.tri"];
    let (_, told) = done(folder, &[&arbitrate[..], &trailer].concat());
    assert!(told.contains(&format!("a.pcap: {TOLD}")) && told.contains(&format!("b.pcap: {TOLD}")), "{told}");
    assert_eq!(stored(folder, "merged.tri"), expected());

    let (_, told) = done(folder, &[&["feed", "split", "a.pcap", "--out-dir", "sides"][..], &trailer].concat());
    assert!(told.contains(TOLD), "{told}");
    let mut side = FileSource::open(&folder.join("sides/a.pcap").to_string_lossy()).expect("a capture");
    for sequence in 1..=PACKETS {
        let packet = side.next().expect("readable").expect("a packet");
        assert_eq!((packet.capture_ns, packet.data), (came_ns(sequence), &frame(sequence)[..]));
    }

    let refused = sluice_in(folder, &["feed", "gaps", "a.pcap", "--trailer", "vss"]);
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(refused.status.code() == Some(2) && told.contains("metamako, cpacket, exablaze, arista"), "{told}");
}

#[test]
fn a_run_over_files_stores_the_devices_time_and_marks_each_record() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(&folder.join("a.pcap"));
    let cpus = cpu::allowed();
    let (first, last) = (cpus[0], *cpus.last().expect("at least one CPU"));
    let work = if first == last { "c" } else { "d" };
    let mut text = format!("[[core]]\nname = \"c\"\ncpu = {first}\n");
    if first != last {
        text += &format!("[[core]]\nname = \"d\"\ncpu = {last}\n");
    }
    text += "[[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"c\"\nstore = \"main\"\n";
    text += "[[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"a.pcap\"\ncore = \"c\"\ntrailer = \"cpacket\"\n";
    text += &format!("[[store]]\nname = \"main\"\npath = \"store\"\ncore = \"{work}\"\n");
    text += "segment = \"4MiB\"\nblock = \"128KiB\"\nblocks_in_flight = 8\n";
    text += &control("listen = '127.0.0.1:0'");
    std::fs::write(folder.join("run.toml"), text).expect("writable");
    done(folder, &["run", "run.toml", "--report", "report.json"]);
    assert_eq!(stored(folder, "store"), expected());
    let report = std::fs::read_to_string(folder.join("report.json")).expect("written");
    let queue = &serde_json::from_str::<Value>(&report).expect("JSON")["capture"]["queues"][0];
    assert_eq!((&queue["trailer_missing"], &queue["trailer_far"]), (&json!(1), &json!(1)), "{queue}");
}

/// The packet with other flags. It is late enough for the short paths.
const ODD: u64 = 190;
const MANY: u64 = 200;

/// Writes packets without a UDP checksum, from port 2 of a tap. `odd` makes the packet [`ODD`] from its frame and its time.
fn write_tapped(path: &Path, earlier_ns: i64, flags: u8, odd: impl Fn(Vec<u8>, i64) -> Vec<u8>) {
    write_frames(path, MANY, |sequence| {
        let mut frame = plain(sequence);
        frame[40..42].fill(0);
        let time_ns = captured_ns(sequence) - earlier_ns;
        if sequence == ODD { odd(frame, time_ns) } else { tapped(frame, time_ns, flags, 2) }
    });
}

#[test]
fn a_copy_loses_only_if_the_tap_proves_its_damage() {
    // The flags of the other packets. Then the flags and the port of this one, whether its check sequence fits, and whether it loses.
    let cases = [
        (0x01, 0x00, 2, false, true),
        (0x03, 0x02, 2, false, true),
        (0x01, 0x00, 2, true, false),
        (0x03, 0x02, 2, true, false),
        (0x00, 0x00, 2, false, false),
        (0x01, 0x00, 3, false, false),
        (0x01, 0x01, 2, false, false),
    ];
    for (case, new_fcs_bytes) in cases.into_iter().flat_map(|case| [(case, 0), (case, 4)]) {
        let (usual, flags, port, fits, loses) = case;
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        write_tapped(&folder.join("a.pcap"), EARLIER_NS, usual, |frame, time_ns| {
            let mut frame = tapped(frame, time_ns, flags, port);
            // The source's MAC address.
            frame[11] ^= u8::from(!fits);
            [frame, vec![9; new_fcs_bytes]].concat()
        });
        write_tapped(&folder.join("b.pcap"), 0, 1, |frame, time_ns| tapped(frame, time_ns, 1, 2));
        done(folder, &["feed", "arbitrate", "a.pcap", "b.pcap", "--out", "s.tri", "--trailer", "metamako"]);
        let stored = stored(folder, "s.tri");
        let of_b = Vec::from_iter(stored.iter().filter(|row| row.1 == captured_ns(row.0)).map(|row| row.0));
        assert_eq!((stored.len() as u64, of_b), (MANY, Vec::from_iter(loses.then_some(ODD))), "{case:?}");
        let (report, _) = gaps(folder, &["--trailer", "metamako"]);
        assert_eq!(report.contains("damage in 1 packet"), loses, "{case:?}: {report}");
    }
}

#[test]
fn a_degraded_time_is_not_stored_as_the_devices() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write_tapped(&folder.join("a.pcap"), EARLIER_NS, 1, |frame, time_ns| tapped(frame, time_ns, 0x11, 2));
    let (_, told) = done(folder, &["feed", "arbitrate", "a.pcap", "--out", "s.tri", "--trailer", "metamako"]);
    let of_file = Vec::from_iter(stored(folder, "s.tri").into_iter().filter(|row| row.2.is_none()));
    assert_eq!(of_file, [(ODD, captured_ns(ODD), None)]);
    assert!(told.contains("marked as degraded"), "{told}");
}
