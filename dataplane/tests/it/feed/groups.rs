//! Feeds whose packets do not name their stream: the multicast group gives it, in captures and in `run`.

use std::path::Path;

use serde_json::{Value, json};
use sluice::internal::config;
use sluice::internal::wire::framing::write::{Packet, key_of, message_of, write};
use sluice::internal::wire::packet::{LinkType, UdpHeader, VLAN_NONE};
use sluice::internal::wire::pcap::PcapWriter;

use crate::support::command::sluice_in;
use crate::support::control;

const START_NS: i64 = 1_790_000_000_000_000_000;
/// Numbers that a side of a channel lacks: (side, channel, first, last).
const LOST: [(u8, u8, u64, u64); 4] = [(0, 0, 10, 12), (1, 0, 12, 14), (0, 1, 30, 30), (1, 1, 50, 51)];

fn report(folder: &Path, args: &[&str]) -> Value {
    let output = sluice_in(folder, args);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{args:?}: {error}: {output:?}"))
}

/// Two channels of CME, each on both sides, in one capture: all four groups count from 1.
fn capture(path: &Path) {
    let file = std::io::BufWriter::new(std::fs::File::create(path).expect("a file"));
    let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
    let protocol = config::capture::protocols::find("cme-mdp3").expect("known");
    for number in 1..=100 {
        for (side, channel) in [(0, 0), (1, 0), (0, 1), (1, 1)] {
            if LOST.iter().any(|(s, c, first, last)| (*s, *c) == (side, channel) && (*first..=*last).contains(&number))
            {
                continue;
            }
            let send_ns = START_NS + number as i64 * 1_000_000;
            let message = message_of(protocol, format!("message {number} of channel {channel}").as_bytes());
            let packet = Packet { first: number, count: 1, send_ns: Some(send_ns), messages: &[&message] };
            let (mut payload, mut frame) = (Vec::new(), Vec::new());
            assert!(write(&key_of(protocol, 0, 0), &packet, &mut payload));
            let header: UdpHeader = UdpHeader {
                src_mac: [2, 0, 0, 0, 0, 1],
                vlan: VLAN_NONE,
                src: [10, 0, 0, 1].into(),
                dst: [239, 0, side, channel].into(),
                src_port: 1,
                dst_port: 14_310,
                identification: 0,
            };
            header.write_frame(&payload, &mut frame);
            writer.packet(send_ns + 10 + i64::from(side), frame.len() as u32, &frame).expect("written");
        }
    }
    writer.finish().expect("flushed");
}

#[test]
fn gaps_and_arbitrate_keep_the_channels_of_a_capture_apart() {
    let folder = tempfile::tempdir().expect("room");
    capture(&folder.path().join("day.pcap"));
    let gaps = report(folder.path(), &["feed", "gaps", "--json", "day.pcap"]);
    let lost: Vec<&Value> =
        gaps["copies"].as_array().expect("two").iter().map(|copies| &copies["gaps_on_all"]).collect();
    assert_eq!(lost, [&json!([[0, [[12, 12]]]]), &json!([])], "{gaps}");
    let streams = gaps["streams"].as_array().expect("four");
    let of = |copy: &str| streams.iter().find(|stream| stream["copy"] == copy).expect(copy)["gaps"].clone();
    assert_eq!(of("239.0.1.1:14310"), json!([[50, 51]]));
    let merged = report(folder.path(), &["feed", "arbitrate", "--json", "day.pcap"]);
    let streams = merged["streams"].as_array().expect("two");
    assert_eq!((streams.len(), &streams[0]["gaps"], &streams[1]["gaps"]), (2, &json!([[12, 12]]), &json!([])));
}

const CONFIG: &str = r#"
[[core]]
name = "a"
cpu = 0
[[core]]
name = "b"
cpu = 1
[[feed]]
name = "cme"
protocol = "GLBX.MDP3"
core = "a"
store = "day"
[[feed.side]]
name = "A"
source = "file"
file = "day.pcap"
core = "a"
groups = ["239.0.0.0:14310", "239.0.0.1:14310"]
[[feed.side]]
name = "B"
source = "file"
file = "day.pcap"
core = "a"
groups = ["239.0.1.0:14310", "239.0.1.1:14310"]
[[store]]
name = "day"
path = "store"
core = "b"
segment = "16MiB"
blocks_in_flight = 8
[process]
lock_memory = false
"#;

#[test]
fn run_takes_the_groups_of_one_capture_apart() {
    let folder = tempfile::tempdir().expect("room");
    capture(&folder.path().join("day.pcap"));
    std::fs::write(folder.path().join("run.toml"), control("listen = '127.0.0.1:0'") + CONFIG).expect("room");
    let run = sluice_in(folder.path(), &["run", "run.toml"]);
    assert!(run.status.success(), "{run:?}");
    let info = report(folder.path(), &["store", "info", "store", "--json"]);
    let streams: Vec<(&Value, &Value)> = info["streams"]
        .as_array()
        .expect("two")
        .iter()
        .map(|stream| (&stream["key"], &stream["data_records"]))
        .collect();
    assert_eq!(streams, [(&json!("cme-mdp3/r0"), &json!(99)), (&json!("cme-mdp3/g2/r0"), &json!(100))], "{info}");
    let rows =
        sluice_in(folder.path(), &["store", "query", "store", "--stream", "cme-mdp3/g2/r0", "--sequence", "50..51"]);
    let rows = String::from_utf8_lossy(&rows.stdout).into_owned();
    assert_eq!((rows.lines().count(), rows.contains("A")), (3, true), "{rows}");
    // A frame of the exchange's own form, which foreign tools read.
    let export = sluice_in(folder.path(), &["store", "export", "store", "--format", "pcapng", "--out", "out.pcapng"]);
    assert_eq!(export.status.code(), Some(3), "one message is lost: {export:?}");
    let again = report(folder.path(), &["feed", "gaps", "--json", "--protocol", "cme-mdp3", "out.pcapng"]);
    assert!(again["frames"]["matched"].as_u64() >= Some(199), "{again}");
}

#[test]
fn check_refuses_lists_that_do_not_match_and_unknown_names() {
    let told = |from: &str, to: &str| {
        let config = config::parse(&CONFIG.replace(from, to)).expect("parses");
        config::check(&config).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    assert_eq!(told("", ""), "");
    let lists = told("groups = [\"239.0.1.0:14310\", \"239.0.1.1:14310\"]", "groups = [\"239.0.1.0:14310\"]");
    assert!(lists.contains("side \"B\": groups: has 1, but side \"A\" has 2"), "{lists}");
    let name = told("GLBX.MDP3", "cme-mpd3");
    assert!(name.contains("did you mean cme-mdp3?") && name.contains("sluice feed protocols"), "{name}");
    for (form, cause) in [
        ("header = 4\nsequence = \"u32@2\"", "sequence: ends at byte 6, but header = 4"),
        ("header = 4\nsequence = \"u32@0\"\nrepeat = true", "repeat: is true, but length is missing"),
        ("header = 4", "sequence: is missing"),
        ("header = 4\nsequence = \"u24@0\"", "sequence: \"u24@0\" has an unknown type"),
    ] {
        let config = format!("{CONFIG}[[protocol]]\nname = \"pricer\"\norder = \"little\"\n{form}\n");
        let config = config::parse(&config).expect("parses");
        let told = config::check(&config).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        assert!(told.contains(cause), "{form}: {told}");
    }
    let own = format!("{CONFIG}[[protocol]]\nname = \"eobi\"\norder = \"little\"\nheader = 4\nsequence = \"u32@0\"\n");
    let config = config::parse(&own).expect("parses");
    assert!(config::check(&config)[0].to_string().contains("the name of a built-in protocol"));
}

#[test]
fn the_busiest_moments_of_each_side_are_found() {
    let folder = tempfile::tempdir().expect("room");
    let protocol = config::capture::protocols::find("moldudp64").expect("known");
    let file = std::io::BufWriter::new(std::fs::File::create(folder.path().join("day.pcap")).expect("a file"));
    let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
    // A packet a millisecond, and forty within 80 µs in the middle.
    let times = (1..=100).map(|at| at * 1_000_000).chain((1..=40).map(|at| 50_000_000 + at * 2_000));
    let mut times: Vec<i64> = times.collect();
    times.sort_unstable();
    for (number, at_ns) in times.into_iter().enumerate() {
        let (mut payload, mut frame) = (Vec::new(), Vec::new());
        let packet = Packet { first: 1 + 2 * number as u64, count: 2, send_ns: None, messages: &[b"one", b"two"] };
        assert!(write(&key_of(protocol, 0, 7), &packet, &mut payload));
        let header: UdpHeader = UdpHeader {
            src_mac: [2, 0, 0, 0, 0, 1],
            vlan: VLAN_NONE,
            src: [10, 0, 0, 1].into(),
            dst: [239, 0, 0, 1].into(),
            src_port: 1,
            dst_port: 26_400,
            identification: 0,
        };
        header.write_frame(&payload, &mut frame);
        writer.packet(START_NS + at_ns, frame.len() as u32, &frame).expect("written");
    }
    writer.finish().expect("flushed");
    let gaps = report(folder.path(), &["feed", "gaps", "--json", "day.pcap"]);
    let peaks = &gaps["bursts"][0]["peaks"];
    let of =
        |peak: &Value| [&peak["packets"], &peak["messages"], &peak["messages_at_ns"]].map(|number| number.as_i64());
    let end_ns = START_NS + 50_080_000;
    assert_eq!(of(&peaks[0]), [Some(41), Some(82), Some(end_ns)], "{gaps}");
    assert_eq!(of(&peaks[1]), [Some(41), Some(82), Some(end_ns)], "{gaps}");
    let text = String::from_utf8(sluice_in(folder.path(), &["feed", "gaps", "day.pcap"]).stdout).expect("text");
    assert!(text.contains("busiest 1 ms: 82 messages, 41 packets"), "{text}");

    let config = control("listen = '127.0.0.1:0'") + &CONFIG.replace("GLBX.MDP3", "moldudp64");
    let config = config.lines().filter(|line| !line.starts_with("groups = ")).collect::<Vec<_>>().join("\n");
    std::fs::write(folder.path().join("run.toml"), config).expect("room");
    let run = sluice_in(folder.path(), &["run", "run.toml", "--report", "report.json"]);
    assert!(run.status.success(), "{run:?}");
    let status = std::fs::read(folder.path().join("report.json")).expect("a report");
    let status: Value = serde_json::from_slice(&status).expect("JSON");
    let sides = &status["capture"]["feeds"][0]["report"]["bursts"];
    assert_eq!([&sides[0], &sides[1]].map(|side| of(&side["peaks"][0])[0]), [Some(41); 2], "{sides}");
}
