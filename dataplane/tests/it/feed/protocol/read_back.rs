//! Each packet can be read back: the export of a store has the UDP payloads of its input.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::Value;
use sluice::internal::capture::source::file::FileSource;
use sluice::internal::wire::packet;

use super::framings::captures;
use crate::support::command::{json, sluice, text};
use crate::support::frames::Udp;
use crate::support::{self, control};

/// Capture time and UDP payload.
type Packet = (i64, Vec<u8>);

const SECOND: i64 = 1_000_000_000;
const START_NS: i64 = 1_767_600_000 * SECOND;

/// Packets in a row, each with bytes that the description does not name. Its messages have their lengths before them.
const OWN: &str = "[[protocol]]\nname = 'own'\norder = 'big'\nheader = 11\nlength = 'u16@0'\nsequence = 'u32@2'\n\
    count = 'u8@6'\nmessages = 'u8@0 +1'\nrepeat = true\nfields = { desk = 'u32@7' }\n";

pub fn read(path: &str) -> Vec<Packet> {
    let (mut source, mut packets) = (FileSource::open(path).unwrap(), Vec::new());
    while let Some(found) = source.next().unwrap() {
        packets.extend(packet::udp(found.data, found.link).map(|view| (found.capture_ns, view.payload.to_vec())));
    }
    packets
}

fn rows(args: &[&str]) -> Vec<Value> {
    let output = sluice(&[&["store", "query", "--format", "jsonl"], args].concat());
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

struct Site {
    folder: tempfile::TempDir,
    protocol: String,
}

impl Site {
    fn new(protocol: &str) -> Site {
        let mut site = Site { folder: tempfile::tempdir().unwrap(), protocol: protocol.into() };
        if protocol == "own" {
            site.protocol = site.path("own.toml");
            std::fs::write(&site.protocol, OWN).unwrap();
        }
        site
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn capture(&self, name: &str, packets: &[Packet]) -> String {
        let mut file = [0xa1b2_3c4d, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
        for (at_ns, payload) in packets {
            let frame = Udp::to(Ipv4Addr::new(239, 1, 1, 1), 30_001, payload).frame();
            let head = [(at_ns / SECOND) as u32, (at_ns % SECOND) as u32, frame.len() as u32, frame.len() as u32];
            file.extend([head.map(u32::to_le_bytes).concat(), frame].concat());
        }
        std::fs::write(self.path(name), file).unwrap();
        self.path(name)
    }

    fn arbitrate(&self, name: &str, args: &[&str]) -> String {
        sluice(&[&["feed", "arbitrate", "--protocol", &self.protocol, "--out", &self.path(name)], args].concat());
        self.path(name)
    }

    /// `sluice run` over files.
    fn run(&self, protocol: &str, sides: &[&str]) -> String {
        let store = self.path("run");
        let control = control("listen = '127.0.0.1:0'");
        let mut config = format!(
            "{control}[[core]]\nname = 'c'\ncpu = 0\n{OWN}\
             [[store]]\nname = 's'\npath = '{store}'\ncore = 'c'\nsegment = '16MiB'\n\
             [[feed]]\nname = 'f'\nprotocol = '{protocol}'\ncore = 'c'\nstore = 's'\n"
        );
        for (name, file) in ["A", "B"].iter().zip(sides) {
            config += &format!("[[feed.side]]\nname = '{name}'\nsource = 'file'\nfile = '{file}'\ncore = 'c'\n");
        }
        std::fs::write(self.path("run.toml"), config).unwrap();
        let output = sluice(&["run", &self.path("run.toml")]);
        assert!(output.status.success(), "{output:?}");
        store
    }

    /// The packets, and the number of messages with a rebuilt header.
    fn export(&self, args: &[&str]) -> (Vec<Packet>, u64) {
        self.export_ends(0, args)
    }

    /// The same for an export that must end with `code`.
    fn export_ends(&self, code: i32, args: &[&str]) -> (Vec<Packet>, u64) {
        let out = self.path("export.pcap");
        let output = sluice(&[&["store", "export", "--json", "--force", "--out", &out], args].concat());
        assert_eq!(output.status.code(), Some(code), "{}: {output:?}", self.protocol);
        (read(&out), json(&output)["rebuilt_headers"].as_u64().unwrap_or(0))
    }
}

/// Asserts that each stored message comes back in a datagram of the capture, and that the export ends with `code`.
pub fn assert_only_sent(protocol: &str, capture: &Path, store: &Path, code: i32) {
    let (site, capture) = (Site::new(protocol), capture.to_str().unwrap());
    // These have several streams in a datagram. With two sides, one stream can wait while the others continue.
    let one_side = ["tmx-xmt", "twse"].contains(&protocol).then(|| site.arbitrate("store", &[capture]));
    let (packets, rebuilt) = site.export_ends(code, &[one_side.as_deref().or(store.to_str()).unwrap()]);
    let sent: BTreeSet<Vec<u8>> = read(capture).into_iter().map(|(_, payload)| payload).collect();
    assert_eq!((packets.iter().find(|packet| !sent.contains(&packet.1)), rebuilt), (None, 0), "{protocol}");
}

#[test]
#[ignore = "slow"]
fn real_packets_come_back_byte_for_byte() {
    let Some(data) = support::data() else { return };
    // Each file starts the program twice, so a sample of each market is the default.
    let (step, mut files) = (if std::env::var_os("SLUICE_ALL_FRAMINGS").is_some() { 1 } else { 8 }, BTreeMap::new());
    for (path, expected) in captures(&data).into_iter().filter(|(path, _)| !path.ends_with("made-ab.pcap")) {
        let with_messages = expected["packets"].as_array().unwrap().iter().filter(|row| row[7].as_u64() > Some(0));
        // The first copy of each packet, by channel, session and sequence.
        let mut times = BTreeMap::new();
        for row in with_messages.filter(|row| row[5] != "other") {
            times.entry(format!("{} {} {}", row[3], row[4], row[6])).or_insert(row[1].as_i64().unwrap());
        }
        if times.is_empty() {
            continue;
        }
        let count = files.entry(path.parent().unwrap().to_owned()).and_modify(|count| *count += 1).or_insert(0);
        if *count % step != 0 {
            continue;
        }
        let (site, path) = (Site::new(expected["protocol"].as_str().unwrap()), path.to_str().unwrap());
        let store = site.arbitrate("store", &[path]);
        let has_gap = rows(&[&store, "--partial"]).iter().any(|row| row["kind"] == "gap");
        let (packets, rebuilt) = site.export_ends(if has_gap { 3 } else { 0 }, &[&store]);
        let sent: BTreeSet<Packet> = read(path).into_iter().collect();
        assert!(rebuilt == 0 && packets.iter().all(|packet| sent.contains(packet)), "{path}");
        assert_eq!(packets.len(), times.len(), "{path}");
    }
    assert!(files.len() >= 17, "{files:?}");
}

#[test]
fn simba_keeps_its_flags_in_exports_rows_and_tables() {
    let Some(data) = support::data() else { return };
    let (site, file) = (Site::new("moex-simba"), data.join("../cases/trading-day/data/moex-simba.pcap"));
    let (file, lake) = (file.to_str().unwrap(), site.path("lake"));
    let (store, sent) = (site.arbitrate("store", &[file]), read(file));
    assert_eq!(site.export(&[&store]), (sent.clone(), 0));
    let flags: Vec<Value> = sent.iter().map(|(_, payload)| payload[6].into()).collect();
    let table = rows(&[&store, "--table", "other"]);
    assert_eq!(table.iter().map(|row| row["_header_msg_flags"].clone()).collect::<Vec<_>>(), flags);
    let decoded = text(&sluice(&["feed", "decode", "--protocol", "moex-simba", file]).stdout);
    assert_eq!(decoded.matches(";header_msg_flags=9;").count(), flags.iter().filter(|flags| **flags == 9).count());
    assert!(sluice(&["store", "tables", &store, "--out", &lake, "--feed", "f", "--box", "b"]).status.success());
    let sql = sluice(&["store", "sql", &lake, "--feed", "f", "--engine", "duckdb"]);
    assert!(text(&sql.stdout).contains("_header_msg_flags"), "{sql:?}");
}

/// The header and the rest of a packet. Some have padding, or a reserved byte that is not 0.
fn packet_of(protocol: &str, first: u64, count: u64) -> (Vec<u8>, Vec<u8>) {
    let prefix: &[u8] = match protocol {
        "iex-tp" => &[24, 0],
        "moldudp64" => &[0, 24],
        _ => &[24],
    };
    let mut rest: Vec<u8> =
        (first..first + count).flat_map(|at| [prefix, &at.to_le_bytes().repeat(3)].concat()).collect();
    let length = rest.len() as u16;
    rest.extend(first.is_multiple_of(37).then_some(0));
    let head = match protocol {
        "iex-tp" => {
            let names = [1, first.is_multiple_of(41).into(), 4, 0x80, 1, 0, 0, 0, 7, 0, 0, 0];
            let numbers = [26 * (first - 1), first, START_NS as u64 + first].map(u64::to_le_bytes).concat();
            [&names[..], &length.to_le_bytes(), &[count as u8, 0], &numbers].concat()
        }
        "moldudp64" => [&b"SESSION001"[..], &first.to_be_bytes(), &[0, count as u8]].concat(),
        _ => {
            let [sequence, desk] = [first, first * 977 + count].map(|number| (number as u32).to_be_bytes());
            [&(11 + rest.len() as u16).to_be_bytes()[..], &sequence, &[count as u8], &desk].concat()
        }
    };
    (head, rest)
}

/// 1,200 messages, in packets of `count`. Neighbours can have the same capture time.
fn side(protocol: &str, count: u64, lag_ns: i64) -> Vec<Packet> {
    let packet = |first: u64| {
        let (head, rest) = packet_of(protocol, first, count);
        (START_NS + (first / 8 + 1) as i64 * 8_000 + lag_ns, [head, rest].concat())
    };
    (1..=1_200).step_by(count as usize).map(packet).collect()
}

#[test]
#[ignore = "slow"]
fn one_side_comes_back_from_an_import_a_run_and_a_merge_of_stores() {
    for protocol in ["iex-tp", "moldudp64", "own"] {
        let (site, mut sent) = (Site::new(protocol), side(protocol, 3, 0));
        if protocol == "own" {
            // Two packets in each datagram, with heartbeats before, between and after them.
            let beat = |at: u64| packet_of(protocol, 1 + 3 * at, 0);
            let beat = |at: u64| [beat(at).0, beat(at).1].concat();
            let join = |(at, two): (u64, &[Packet])| {
                (two[0].0, [&beat(at)[..], &two[0].1, &beat(at + 1), &two[1].1, &beat(at + 2)].concat())
            };
            sent = (0..).step_by(2).zip(sent.chunks(2)).map(join).collect();
        }
        // A late fill.
        let late = (sent[60].0, sent.remove(50).1);
        sent.insert(60, late);
        let file = site.capture("a.pcap", &sent);
        let (imported, run) = (site.arbitrate("import", &[&file, "--zstd", "3"]), site.run(protocol, &[&file]));
        let merged = site.arbitrate("merged", &[&imported, &run]);
        sent.sort();
        for store in [imported, run, merged] {
            let (mut packets, rebuilt) = site.export(&[&store]);
            packets.sort();
            assert!(packets == sent && rebuilt == 0, "{protocol} {store}: {rebuilt} rebuilt");
            let verified = json(&sluice(&["store", "verify", "--json", &store]));
            assert_eq!((&verified["data_records"], &verified["damage"][0]), (&1_200.into(), &Value::Null));
            assert!(!text(&sluice(&["store", "info", "--json", &store]).stdout).contains("header/"));
        }
    }
}

#[test]
#[ignore = "slow"]
fn each_message_keeps_the_header_of_its_own_packet_where_sides_cut_differently() {
    for protocol in ["iex-tp", "moldudp64", "own"] {
        let site = Site::new(protocol);
        // A loses each seventh packet, so its next ones are held until B comes.
        let a: Vec<Packet> = side(protocol, 3, 0).chunks(7).flat_map(|seven| seven.iter().take(6).cloned()).collect();
        let (a, b) = (site.capture("a.pcap", &a), site.capture("b.pcap", &side(protocol, 5, 20_000)));
        for store in [site.arbitrate("import", &[&a, &b]), site.run(protocol, &[&a, &b])] {
            // The query begins inside a packet, and after the first chunk.
            let rows = rows(&[&store, "--header", "--sequence", "404..1200"]);
            assert!(rows.len() == 797 && rows.iter().any(|row| row["side"] == "B"), "{protocol} {store}");
            for row in rows {
                let (sequence, count) = (row["sequence"].as_u64().unwrap(), if row["side"] == "A" { 3 } else { 5 });
                let (head, _) = packet_of(protocol, sequence - (sequence - 1) % count, count);
                assert_eq!(row["header"], hex(&head), "{store}: {row}");
            }
        }
    }
}

#[test]
fn a_part_of_a_packet_gets_a_valid_header_and_is_counted() {
    let (site, sent) = (Site::new("own"), side("own", 3, 0));
    let store = site.arbitrate("store", &[&site.capture("a.pcap", &sent)]);
    let (packets, rebuilt) = site.export(&[&store, "--protocol", &site.protocol, "--sequence", "903..906"]);
    let (head, rest) = packet_of("own", 903, 1);
    let part = [&head[..7], &sent[300].1[7..11], &rest].concat();
    assert_eq!((packets, rebuilt), (vec![(sent[300].0, part), sent[301].clone()], 1));
}
