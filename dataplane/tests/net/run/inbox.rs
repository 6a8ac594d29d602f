//! Root repairs the stores of a running service and of its recorder. A service also completes the repair that a release has left.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use sluice::internal::store::repair::inbox::Repair;
use sluice::internal::store::{FLAG_LATE_FILL, RecordKind, RecordMeta};
use sluice::internal::sys::clock;
use sluice::internal::units::{Side, StreamId};

use crate::appliance::{CONTROL, Config, Publisher, Run, done, emitted, output, read_rows, stored, workspace};
use crate::support::Process;
use crate::support::command::{text, tied_in};
use crate::support::netns::{self, Raw, Veth};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::wait;

const KEY: &str = "iex-tp/0x8004/1/0x00000007/r0";
const BODY_BYTES: usize = 20;

/// Brings the gap from 11 to 30, and an evening from 41 to 65.
fn repair(store: &Path) {
    let repair = Repair::begin(store).expect("it has an inbox");
    let mut file = repair.file(store).expect("writable");
    file.stream_begin_key(StreamId(0), KEY);
    let meta = |number| RecordMeta::message(StreamId(0), Side::A, number, clock::utc_ns());
    file.append(&RecordMeta { kind: RecordKind::Gap, ..meta(41) }, &65_u64.to_le_bytes()).expect("writable");
    for number in (11..=30).chain(41..=65) {
        let fill = RecordMeta { flags: FLAG_LATE_FILL, ..meta(number) };
        file.append(&fill, &Publisher::body(number, BODY_BYTES)).expect("writable");
    }
    assert_eq!(repair.deliver(vec![file]).expect("appended"), 45);
}

fn wait_for_messages(directory: &Path, store: &str, count: usize) {
    wait("the store has the messages", || {
        let rows = output(directory, &["store", "query", store, "--format", "jsonl"]).stdout;
        read_rows(&text(&rows)).get(KEY).is_some_and(|messages| messages.len() == count)
    });
}

fn repair_beside_live_packets(store_alone: bool) {
    let folder = workspace();
    let directory = folder.path();
    let veth = Veth::new("v", 1, 1500);
    let ring = Shm::new(&format!("inbox-{store_alone}"));
    let ring = ring.to_str().expect("ASCII");
    let zstd = u8::from(store_alone);
    let config = Config {
        sides: vec![&veth.inside],
        feed: &format!("link = 1024\nhold = \"10ms\"\npublish = \"{ring}\""),
        store: &format!("segment = \"8MiB\"\nblocks_in_flight = 4\nzstd = {zstd}\non_seal = [\"/bin/true\"]"),
        control: "\n[process]\nuser = \"nobody\"",
        store_alone,
        ..Config::default()
    };
    let run = Run::start(directory, &config);
    let record = ["ring", "record", ring, "--out", "recorded", "--flush", "50ms"];
    let mut recorder = Process::start(&mut tied_in(directory, &record));
    let sender = Raw::sender(&veth.outside);
    let mut publisher = Publisher::new(7, BODY_BYTES);
    let frames: Vec<_> = (0..10).map(|_| publisher.frame(10)).collect();
    for packet in [0, 3] {
        sender.send(&frames[packet]);
    }
    for store in ["store", "recorded"] {
        wait_for_messages(directory, store, 20);
        repair(&directory.join(store));
    }
    run.until("the destination has the repair", |status| status["stores"][0]["handed_segments"] == 1);
    let stat = text(&output(directory, &["stat", "--control", CONTROL]).stdout);
    assert!(stat.contains("20 messages lost on every side") && stat.contains("has had a repair since"), "{stat}");
    // The arbiter fills a part of the gap too, and the session was not over.
    for packet in [1, 4, 5, 6, 7, 8, 9] {
        sender.send(&frames[packet]);
    }
    run.until("all came", |status| emitted(status) == 90);
    assert_eq!(run.stop()["stores"][0]["lost"], 0);
    wait_for_messages(directory, "recorded", 100);
    recorder.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(recorder.wait().success());
    for store in ["store", "recorded"] {
        let expected = (1..=100).map(|number| (number, Publisher::body(number, BODY_BYTES)));
        assert_eq!(stored(directory, store)[KEY], expected.collect(), "{store}");
        done(directory, &["store", "verify", store]);
    }
    assert!(std::fs::read_to_string(directory.join("store/streams.groups")).expect("kept").contains(KEY));
    done(directory, &["feed", "generate", "--protocol", "deep", "--out", "other.pcap", "--messages", "100"]);
    done(directory, &["feed", "arbitrate", "other.pcap", "--out", "store"]);
    for entry in directory.join("store").read_dir().expect("a store").flatten() {
        assert_ne!(entry.metadata().expect("there").uid(), 0, "the service must own {entry:?}");
    }
}

#[test]
fn a_store_behind_a_link_takes_a_repair() {
    netns::run(|| repair_beside_live_packets(false));
}

#[test]
fn a_store_with_lanes_and_a_core_for_its_disk_takes_a_repair() {
    netns::run(|| repair_beside_live_packets(true));
}

/// The release and its repair were both killed before the writer had read the inbox.
#[test]
fn a_run_appends_the_fills_of_a_released_inbox() {
    let Some(data) = crate::support::data() else { return };
    netns::run(move || {
        let folder = workspace();
        let directory = folder.path();
        // Not with tar's own xz, which a host can lack.
        let packed = std::fs::File::open(data.join("released/0e89cce2/store-inbox.tar.xz")).expect("released data");
        let mut plain = std::fs::File::create(directory.join("store.tar")).expect("room");
        std::io::copy(&mut liblzma::read::XzDecoder::new(packed), &mut plain).expect("xz");
        let tar = Command::new("tar").args(["--extract", "--file=store.tar"]).current_dir(directory).status();
        assert!(tar.expect("tar runs").success());
        std::fs::rename(directory.join("store-inbox"), directory.join("store")).expect("unpacked");
        let sequences = || {
            let query = ["store", "query", "store", "--stream", "moldudp64/0000000101/r0", "--format", "jsonl"];
            let rows = text(&output(directory, &query).stdout);
            let rows = rows.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
            let messages = rows.filter(|row| row["kind"] == "message");
            let mut sequences: Vec<u64> = messages.map(|row| row["sequence"].as_u64().expect("a number")).collect();
            sequences.sort_unstable();
            sequences
        };
        assert_eq!(sequences(), Vec::from_iter((1..=10).chain(21..=30)));
        let veth = Veth::new("v", 1, 1500);
        let run = Run::start(directory, &Config { sides: vec![&veth.inside], ..Config::default() });
        wait("the store has the fills", || sequences().len() >= 30);
        run.stop();
        assert_eq!(sequences(), Vec::from_iter(1..=30));
        done(directory, &["store", "verify", "store"]);
    });
}
