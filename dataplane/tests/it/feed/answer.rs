//! `sluice feed answer` and `sluice ring play` give all messages of a store in order: also late fills, and those of several runs.

use std::net::UdpSocket;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use sluice::internal::store::{FLAG_LATE_FILL, RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use crate::support::command::{sluice, sluice_in, text};
use crate::support::mold::{self, body, packet};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{BOUND, until};
use crate::support::{Process, control};

/// `sluice feed answer`, and a client of it.
struct Server {
    process: Process,
    client: UdpSocket,
}

impl Server {
    fn start(store: &Path, more: &[&str]) -> Server {
        let args = ["feed", "answer", store.to_str().expect("text"), "--listen", "127.0.0.1:0"];
        let mut process = Process::sluice(&[&args, more].concat());
        let address = process
            .until("it listens", |server| Some(server.printed().split_once(" at ")?.1.split_once('\n')?.0.to_owned()));
        let client = UdpSocket::bind("127.0.0.1:0").expect("the loopback");
        client.connect(address).expect("an address");
        Server { process, client }
    }

    fn ask(&self, sequence: u64, count: u16) -> Vec<u8> {
        mold::ask(&self.client, sequence, count, BOUND).expect("an answer")
    }

    /// Sends a request that must get no answer. The next answer would show one.
    fn ask_without_answer(&self, sequence: u64, count: u16) {
        self.client.send(&mold::header(mold::SESSION, sequence, count)).expect("sent");
    }

    /// The last line of its output.
    fn stop(self) -> String {
        let output = self.process.stop(nix::sys::signal::Signal::SIGTERM);
        assert!(output.status.success());
        text(&output.stdout).lines().last().expect("a line").to_owned()
    }
}

/// One capture process that writes a store.
struct Writer {
    store: SyncStore,
    stream: StreamId,
    now: i64,
}

impl Writer {
    fn open(path: &Path, run: &str) -> Writer {
        let store = SyncStore::create(path, SyncSettings::default()).expect("a store");
        let mut writer = Writer { store, stream: StreamId(0), now: 0 };
        writer.run(run);
        writer
    }

    fn run(&mut self, run: &str) -> &mut Writer {
        self.stream.0 += 1;
        self.store.stream_begin_key(self.stream, &format!("moldudp64/SESSION001/{run}"));
        self
    }

    fn record(&mut self, kind: RecordKind, flags: u16, sequence: u64, body: &[u8]) -> &mut Writer {
        self.now += 1;
        let meta = RecordMeta { kind, flags, ..RecordMeta::message(self.stream, Side::A, sequence, self.now) };
        self.store.append(&meta, body).expect("stored");
        self
    }

    fn messages(&mut self, numbers: RangeInclusive<u64>, body: fn(u64) -> Vec<u8>) -> &mut Writer {
        numbers.fold(self, |writer, sequence| writer.record(RecordKind::Message, 0, sequence, &body(sequence)))
    }

    fn gap(&mut self, first: u64, last: u64) -> &mut Writer {
        self.record(RecordKind::Gap, 0, first, &last.to_le_bytes())
    }

    fn late(&mut self, numbers: impl IntoIterator<Item = u64>) -> &mut Writer {
        for sequence in numbers {
            self.record(RecordKind::Message, FLAG_LATE_FILL, sequence, &body(sequence));
        }
        self
    }

    fn close(self) {
        self.store.close().expect("closed");
    }
}

fn other_body(sequence: u64) -> Vec<u8> {
    (!sequence).to_be_bytes().to_vec()
}

/// Plays a store. Returns the exit code, the error output, and the messages and gaps that a reader got, as ranges.
fn played(store: &Path, more: &[&str]) -> (Option<i32>, String, Vec<(String, u64, u64)>) {
    let ring = Shm::new("late-fills");
    let args = ["ring", "play", store.to_str().expect("text"), ring.text(), "--flat-out", "--arena", "1MiB"];
    let mut player = Process::sluice(&[&args, more].concat());
    until("the ring is there", || sluice(&["ring", "stat", ring.text()]).status.success().then_some(()));
    let tail = sluice(&["ring", "tail", ring.text(), "--from", "oldest", "--json"]);
    let mut ranges: Vec<(String, u64, u64)> = Vec::new();
    for line in text(&tail.stdout).lines() {
        let row: Value = serde_json::from_str(line).expect("JSON");
        let (Some(kind @ ("message" | "gap")), Some(first)) = (row["kind"].as_str(), row["sequence"].as_u64()) else {
            continue;
        };
        assert!(kind == "gap" || row["body"] == format!("{first:016x}"), "{row}");
        match ranges.last_mut() {
            Some((before, _, last)) if before == "message" && kind == "message" && *last + 1 == first => *last = first,
            _ => ranges.push((kind.into(), first, row["last"].as_u64().unwrap_or(first))),
        }
    }
    (player.wait().code(), player.log(), ranges)
}

fn ranges(list: &[(&str, u64, u64)]) -> Vec<(String, u64, u64)> {
    list.iter().map(|&(kind, first, last)| (kind.into(), first, last)).collect()
}

#[test]
fn late_records_of_a_capture_are_answered_and_played_in_their_place() {
    let Some(data) = crate::support::data() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let side = |name: &str| {
        let file = data.join(format!("../cases/exchange-rules/inputs/mold-late-{name}.pcap"));
        format!("[[feed.side]]\nname = \"{name}\"\nsource = \"file\"\nfile = {file:?}\ncore = \"all\"\n")
    };
    let config = "[[core]]\nname = \"all\"\ncpu = 0\n\
        [[store]]\nname = \"main\"\npath = \"store\"\ncore = \"all\"\nsegment = \"8MiB\"\ndirect = false\n\
        [[feed]]\nname = \"f\"\nprotocol = \"moldudp64\"\ncore = \"all\"\nstore = \"main\"\nhold = \"20ms\"\n";
    let config = control("listen = '127.0.0.1:0'") + config + &side("a") + &side("b");
    std::fs::write(folder.path().join("late.toml"), config).expect("written");
    let run = sluice_in(folder.path(), &["run", "late.toml", "--details"]);
    assert!(text(&run.stdout).contains("3 late fills"), "{run:?}");
    let store = folder.path().join("store");
    let server = Server::start(&store, &[]);
    assert_eq!(server.ask(11, 30), packet(11, 30, body));
    assert_eq!(server.ask(1, 65_535), packet(1, 40, body));
    let (code, log, got) = played(&store, &[]);
    assert_eq!((code, got), (Some(0), ranges(&[("message", 1, 40)])), "{log}");
}

#[test]
fn an_answer_begins_with_the_first_stored_message_and_has_as_many_as_fit() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut writer = Writer::open(folder.path(), "r0");
    writer.messages(1..=10, body).gap(11, 2_000).messages(2_001..=3_000, body).late([1_999, 12, 2_000, 11]);
    writer.close();
    let server = Server::start(folder.path(), &[]);
    assert_eq!(server.ask(9, 100), packet(9, 4, body));
    // 20 + 138 × (2 + 8) = 1,400 bytes.
    assert_eq!(server.ask(13, 65_535), packet(1_999, 138, body));
    server.ask_without_answer(13, 1_986);
    server.ask_without_answer(1, 0);
    server.ask_without_answer(u64::MAX, 2);
    assert_eq!(server.ask(3_000, 65_535), packet(3_000, 1, body));
    assert!(server.stop().ends_with("1 not in the store, 0 ambiguous, 2 invalid"));
}

#[test]
fn runs_with_one_numbering_answer_together() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut writer = Writer::open(folder.path(), "r0");
    writer.messages(1..=10, body).run("r1").messages(11..=20, body).gap(21, 22).messages(23..=30, body);
    writer.run("r2").messages(15..=40, body).record(RecordKind::StreamEnd, 0, 0, &[]);
    writer.close();
    // A later process continues the run.
    let mut writer = Writer::open(folder.path(), "r2");
    writer.record(RecordKind::StreamBegin, 0, 41, &[]).gap(41, 49).messages(50..=60, body).late(41..=49);
    writer.close();
    assert_eq!(Server::start(folder.path(), &[]).ask(5, 100), packet(5, 56, body));
    let (code, log, got) = played(folder.path(), &["--stream", "/r2"]);
    assert_eq!((code, got), (Some(0), ranges(&[("message", 15, 60)])), "{log}");
}

#[test]
fn an_earlier_numbering_never_answers_for_the_present_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut writer = Writer::open(folder.path(), "r0");
    writer.messages(1..=100, other_body).run("r1").messages(1..=20, body).gap(21, 22).messages(23..=30, body);
    writer.store.flush().expect("written");
    let live = Server::start(folder.path(), &[]);
    live.ask_without_answer(21, 2);
    live.ask_without_answer(50, 5);
    assert_eq!(live.ask(19, 10), packet(19, 2, body));
    writer.close();
    // Without a capture, nothing shows which numbering the client hears.
    let closed = Server::start(folder.path(), &[]);
    closed.ask_without_answer(19, 10);
    assert_eq!(closed.ask(50, 5), packet(50, 5, other_body));
    assert!(closed.stop().ends_with("1 ambiguous, 0 invalid"));
    assert_eq!(Server::start(folder.path(), &["--stream", "/r0"]).ask(19, 10), packet(19, 10, other_body));
}

#[test]
fn the_server_waits_for_its_store() {
    let folder = tempfile::tempdir().expect("a folder");
    let stores = [folder.path().join("empty"), folder.path().join("new")];
    std::fs::create_dir(&stores[0]).expect("a folder");
    for store in stores {
        let server = Server::start(&store, &[]);
        assert_eq!(mold::ask(&server.client, 4, 1, Duration::from_millis(50)), None);
        let mut writer = Writer::open(&store, "r0");
        writer.messages(1..=3, body);
        writer.close();
        let answer = until("an answer", || mold::ask(&server.client, 1, 3, Duration::from_millis(50)));
        assert_eq!(answer, packet(1, 3, body));
    }
    let mistake = sluice_in(folder.path(), &["feed", "answer", "no/such/store", "--listen", "127.0.0.1:0"]);
    assert_eq!(mistake.status.code(), Some(2), "{mistake:?}");
}

#[test]
fn a_replay_keeps_the_rest_of_a_gap_and_plays_late_fills_without_their_gap() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut writer = Writer::open(folder.path(), "r0");
    let far = 1 << 40;
    writer.messages(1..=10, body).gap(11, far).messages(far + 1..=far + 5, body).late([far, 70_000, 13, 12]);
    writer.close();
    let all = [("message", 1, 10), ("gap", 11, 11), ("message", 12, 13), ("gap", 14, 69_999)];
    let rest = [("message", 70_000, 70_000), ("gap", 70_001, far - 1), ("message", far, far + 5)];
    let (code, log, got) = played(folder.path(), &[]);
    assert_eq!((code, got), (Some(3), ranges(&[&all[..], &rest].concat())), "{log}");
    let (code, log, got) = played(folder.path(), &["--sequence", "13..20"]);
    assert_eq!((code, got), (Some(3), ranges(&[("message", 13, 13), ("gap", 14, 20)])), "{log}");
    // The gap has arrival index 10.
    let (code, log, got) = played(folder.path(), &["--arrival", "11.."]);
    assert_eq!((code, got), (Some(3), ranges(&[&all[2..], &rest].concat())), "{log}");
}

#[test]
fn one_answer_has_the_messages_of_several_parts() {
    let folder = tempfile::tempdir().expect("a folder");
    for (part, numbers) in [("part-1", 1..=5), ("", 6..=9), ("part-0", 10..=12)] {
        let mut writer = Writer::open(&folder.path().join(part), "r0");
        writer.messages(numbers, body);
        writer.close();
    }
    let server = Server::start(folder.path(), &[]);
    assert_eq!(server.ask(4, 8), packet(4, 8, body));
    assert!(server.stop().starts_with("1 request, 8 messages sent"));
}
