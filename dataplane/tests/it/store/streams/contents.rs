//! What a store has beside the messages: the groups of its streams, and unplaced packets.

use std::collections::BTreeSet;

use serde_json::json;

use super::*;
use crate::store::serve::Server;

/// The destination of an IPv4 frame, with or without a VLAN tag.
fn destination(frame: &[u8]) -> String {
    let ip = &frame[if frame[12..14] == [0x81, 0] { 18 } else { 14 }..];
    format!("{}:{}", Ipv4Addr::new(ip[16], ip[17], ip[18], ip[19]), u16::from_be_bytes([ip[22], ip[23]]))
}

impl Folder {
    /// The destinations of the frames of an export.
    fn exported(&self, selection: &str) -> Vec<String> {
        self.printed(&format!("store export s --force --out x.pcap{selection}"));
        frames_of(&std::fs::read(self.path("x.pcap")).unwrap()).into_iter().map(destination).collect()
    }
}

#[test]
fn the_channels_of_a_real_capture_keep_their_groups() {
    let Some(file) = case("data/cme-nine-channels.pcap") else { return };
    let sent: BTreeSet<String> = frames_of(&std::fs::read(&file).unwrap()).into_iter().map(destination).collect();
    let folder = Folder::new();
    sluice_in(folder.0.path(), &["feed", "arbitrate", &file, "--out", "s"]);
    let (info, lines) = (folder.info(), folder.printed("store info s"));
    let streams = info["streams"].as_array().unwrap();
    let groups = streams.iter().flat_map(|stream| stream["groups"].as_object().unwrap().values());
    let groups: BTreeSet<String> = groups.map(|group| group.as_str().unwrap().into()).collect();
    assert_eq!(streams.len(), 9);
    assert!(
        groups.len() >= 9 && groups.is_subset(&sent) && groups.iter().all(|group| lines.contains(group)),
        "{lines}"
    );
    let exported: BTreeSet<String> = folder.exported("").into_iter().collect();
    assert!(exported.len() >= 9 && exported.is_subset(&groups), "{exported:?}");
}

#[test]
fn an_exported_message_goes_to_the_group_of_its_side() {
    let side = |group: u8, lost: u64| {
        let packet =
            move |at: u64| (at as i64 * 1_000 + i64::from(group), frame(group, &mold::packet(at, 1, mold::body)));
        (1..5).filter(move |at| *at != lost).map(packet)
    };
    for writer in WRITERS {
        let folder = Folder::new();
        folder.capture("a.pcap", side(1, 3));
        folder.capture("b.pcap", side(2, 0));
        folder.store(writer, "moldudp64", ["a.pcap", "b.pcap"]);
        let (a, b) = ("239.1.1.1:30001", "239.1.1.2:30001");
        assert_eq!(folder.info()["streams"][0]["groups"], json!({"A": a, "B": b}), "{writer}");
        assert_eq!(folder.exported(""), [a, a, b, a], "{writer}");
    }
}

#[test]
fn the_groups_outlive_the_first_segment_of_their_stream() {
    let folder = Folder::new();
    let packet = |at: u64| (at as i64 * 1_000, frame(7, &mold::packet(at, 1, |_| vec![at as u8; 1000])));
    folder.capture("a.pcap", (1..1500).map(packet));
    folder.configure("moldudp64", ["a.pcap"; 2], "segment = \"512KiB\"\nblock = \"128KiB\"");
    folder.printed("run run.toml");
    assert_eq!(folder.exported(" --sequence 1499"), ["239.1.1.7:30001"]);
    folder.printed("store prune s --max-bytes 1M");
    let stream = &folder.info()["streams"][0];
    assert!(stream["first_sequence"].as_u64().unwrap() > 1 && stream["groups"]["A"] == "239.1.1.7:30001", "{stream}");
}

#[test]
fn a_store_begins_at_its_first_packet() {
    let Some(file) = case("data/miax-three-sessions.pcap.xz") else { return };
    let folder = Folder::new();
    folder.store("arbitrate", "miax-mach", [&file, &file]);
    // The time of the start of the session, by tshark. The frame before it is a heartbeat without a session.
    assert_eq!(folder.info()["segments"][0]["time_min_ns"], 1_457_115_460_511_837_000_i64);
}

#[test]
#[ignore = "slow"]
fn unplaced_packets_are_left_out_unless_they_are_selected() {
    let strangers = [frame(1, b"no packet of the feed"), frame(1, b"short")];
    for writer in WRITERS {
        let folder = Folder::new();
        let mut frames = messages(1..21);
        frames.splice(10..10, strangers.iter().map(|frame| (10_500_000, frame.clone())));
        folder.capture("a.pcap", frames);
        folder.capture("b.pcap", messages(1..21));
        folder.store(writer, "moldudp64", ["a.pcap", "b.pcap"]);
        let raw = |selection: &str| {
            let found = rows(&folder.printed(&format!("store query s --format jsonl{selection}")));
            ["message", "raw"].map(|kind| found.iter().filter(|row| row["kind"] == kind).count())
        };
        for selection in ["", " --time 2020.. --partial", " --arrival 0..", " --sequence 1..", " --stream moldudp64"] {
            assert_eq!(raw(selection), [20, 0], "{writer}{selection}");
        }
        for selection in ["", " --time 2020..", " --arrival 0..", " --sequence 1..", " --stream misfit"] {
            assert_eq!(raw(&format!(" --unplaced{selection}")), [0, 2], "{writer}{selection}");
        }
        assert_eq!(folder.exported("").len(), 20);
        folder.printed("store export s --unplaced --format pcap --out whole.pcap");
        assert_eq!(frames_of(&std::fs::read(folder.path("whole.pcap")).unwrap()), strangers);
        assert_eq!((folder.runs(), &folder.info()["unplaced"]), (vec![(0, 20)], &json!({"misfit": 2})));
        for command in ["store info s", "store verify s"] {
            assert!(folder.printed(command).contains("\n  2 unplaced packets (2 misfit)"), "{command}");
        }
        let server = Server::start(&folder.path("s"), &[]);
        let served = |query: &str| text(&server.curl(query, &[]).2).matches(",raw,").count();
        assert_eq!(["", "?unplaced", "?unplaced=true", "?unplaced=false"].map(served), [0, 2, 2, 0]);
    }
}
