//! A whole trading day: restarts, loops, many sessions, and copies that are none. Each packet is stored, or proved to be a copy.

mod copies;
mod restarts;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Output;

use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};

use crate::support::command::{sluice_in, text};
use crate::support::control;
use crate::support::frames::Udp;

const MILLISECOND: i64 = 1_000_000;
const START_NS: i64 = 1_767_600_000_000_000_000;

/// A packet: capture time since the start, the last byte of its group, and its payload.
type Sent = (i64, u8, Vec<u8>);

/// A folder for one test.
struct Desk(tempfile::TempDir);

/// What a command has stored.
#[derive(Debug, Default)]
struct Stored {
    /// The bodies of each run, by its key.
    runs: BTreeMap<String, Vec<Vec<u8>>>,
    /// Messages in gaps.
    lost: u64,
    /// The frames by `SIDE/REASON`.
    unplaced: BTreeMap<String, Vec<Vec<u8>>>,
    exit: Option<i32>,
    said: String,
}

/// The folder with the captures of trading days.
fn cases() -> Option<PathBuf> {
    Some(crate::support::data()?.join("../cases/trading-day"))
}

/// A MoldUDP64 packet (MoldUDP64 1.00, "Downstream Packet") with one message.
fn mold(session: &str, sequence: u64, body: &str) -> Vec<u8> {
    let (session, length) = (format!("{session:<10}"), (body.len() as u16).to_be_bytes());
    [session.as_bytes(), &sequence.to_be_bytes(), &[0, 1], &length, body.as_bytes()].concat()
}

fn frame(group: u8, payload: &[u8]) -> Vec<u8> {
    Udp::to(Ipv4Addr::new(239, 1, 1, group), 30_001, payload).frame()
}

impl Desk {
    fn new() -> Desk {
        Desk(tempfile::tempdir().expect("room"))
    }

    fn capture(&self, name: &str, packets: impl IntoIterator<Item = Sent>) -> PathBuf {
        let mut file = [0xa1b2_3c4d, 0x0004_0002, 0, 0, 262_144, 1].map(u32::to_le_bytes).concat();
        for (at_ns, group, payload) in packets {
            let (at_ns, frame) = (START_NS + at_ns, frame(group, &payload));
            let head = [at_ns / 1_000_000_000, at_ns % 1_000_000_000, frame.len() as i64, frame.len() as i64];
            file.extend(head.map(|number| (number as u32).to_le_bytes()).concat());
            file.extend(frame);
        }
        let path = self.0.path().join(name);
        std::fs::write(&path, file).expect("room");
        path
    }

    fn arbitrate(&self, protocol: &str, a: &Path, b: &Path) -> Stored {
        let [a, b] = [a, b].map(|path| path.to_str().expect("UTF-8"));
        self.read(sluice_in(self.0.path(), &["feed", "arbitrate", "--protocol", protocol, "--out", "store", a, b]))
    }

    /// `sluice run` with a side for each file and its groups. `keys` are those of the feed.
    fn run(&self, protocol: &str, keys: &str, sides: &[(&Path, &[&str])]) -> Stored {
        let cpu = sluice::internal::sys::process::cpu::allowed()[0];
        let control = control("listen = '127.0.0.1:0'");
        let mut config = format!(
            "{control}[[core]]\nname = \"all\"\ncpu = {cpu}\n\
             [[store]]\nname = \"main\"\npath = \"store\"\ncore = \"all\"\nsegment = \"16MiB\"\n\
             [[feed]]\nname = \"day\"\nprotocol = \"{protocol}\"\ncore = \"all\"\nstore = \"main\"\n{keys}\n"
        );
        for (name, (file, groups)) in ('A'..).zip(sides) {
            config += &format!(
                "[[feed.side]]\nname = \"{name}\"\nsource = \"file\"\nfile = {file:?}\ncore = \"all\"\ngroups = {groups:?}\n"
            );
        }
        std::fs::write(self.0.path().join("run.toml"), config).expect("room");
        self.read(sluice_in(self.0.path(), &["run", "run.toml"]))
    }

    /// Both commands, with side A on group 1 and side B on group 2.
    fn both(&self, protocol: &str, a: &Path, b: &Path) -> [Stored; 2] {
        [
            self.arbitrate(protocol, a, b),
            self.run(protocol, "", &[(a, &["239.1.1.1:30001"]), (b, &["239.1.1.2:30001"])]),
        ]
    }

    /// Reads the store, and removes it.
    fn read(&self, output: Output) -> Stored {
        let (path, said) = (self.0.path().join("store"), text(&output.stdout) + &text(&output.stderr));
        let mut reader = Reader::open(&path).unwrap_or_else(|error| panic!("{error}: {said}"));
        let mut stored = Stored { exit: output.status.code(), said, ..Stored::default() };
        for (stream, info) in reader.streams().to_vec().into_iter().enumerate() {
            let mut query = reader.query(Select::Sequence { stream, first: 0, last: u64::MAX });
            while let Some(result) = query.step().expect("readable") {
                let QueryResult::Record(found) = result else { panic!("{}: {result:?}", info.key) };
                match found.header.kind {
                    RecordKind::Message => stored.runs.entry(info.key.clone()).or_default().push(found.body.to_vec()),
                    RecordKind::Gap => {
                        stored.lost += found.header.sequence_last(found.body) + 1 - found.header.sequence
                    }
                    RecordKind::Raw => {
                        let name = info.key.splitn(3, '/').nth(2).expect("side and reason");
                        stored.unplaced.entry(name.into()).or_default().push(found.body.to_vec());
                    }
                    _ => {}
                }
            }
        }
        std::fs::remove_dir_all(path).expect("removable");
        stored
    }
}

impl Stored {
    /// The number of messages in each run, in the order of the keys.
    fn sizes(&self) -> Vec<usize> {
        self.runs.values().map(Vec::len).collect()
    }

    fn unplaced_counts(&self) -> Vec<(&str, usize)> {
        self.unplaced.iter().map(|(name, frames)| (name.as_str(), frames.len())).collect()
    }

    /// Asserts runs of these sizes, no gap, no unplaced packet, and exit code 0.
    #[track_caller]
    fn is_healthy(&self, sizes: &[usize]) {
        let found = (self.runs.len(), self.lost, self.unplaced_counts(), self.exit);
        assert_eq!(found, (sizes.len(), 0, Vec::new(), Some(0)), "{}", self.said);
        assert_eq!(self.sizes(), sizes);
    }

    #[track_caller]
    fn has_line(&self, parts: &[&str]) {
        assert!(self.said.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{parts:?}: {}", self.said);
    }
}
