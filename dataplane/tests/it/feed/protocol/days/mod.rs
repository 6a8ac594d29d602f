//! A whole day of each framing, with bytes that are written from the exchange's specification.
//!
//! A day goes through the program as two equal sides. No code of the product makes its packets or its expected results.

mod claims;
mod exchanges;
mod marks;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::Value;
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};

use crate::support::command::{json, sluice, text};
use crate::support::frames::Udp;

pub const MILLISECOND: i64 = 1_000_000;
pub const SECOND: i64 = 1_000_000_000;
/// The start of each day: 5 January 2026, 08:00 UTC.
const START_NS: i64 = 1_767_600_000 * SECOND;
/// The time between two packets that follow each other without a pause.
const STEP_NS: i64 = 20_000;
/// Side B is this much behind side A.
const LAG_NS: i64 = 5_000;

/// The packets of one multicast group.
pub struct Day {
    protocol: &'static str,
    now_ns: i64,
    /// Capture time and UDP payload.
    packets: Vec<(i64, Vec<u8>)>,
    /// A reset skips numbers. The verdict cannot tell them from lost ones.
    skips_numbers: bool,
}

/// One run of a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// Its key in the store.
    pub key: String,
    /// Stored records: one for each number that arrived.
    pub messages: u64,
    /// The first and last number of each lost range.
    pub gaps: Vec<(u64, u64)>,
}

/// An expected run.
pub fn run(key: &str, messages: u64, gaps: &[(u64, u64)]) -> Run {
    Run { key: key.to_string(), messages, gaps: gaps.to_vec() }
}

/// What the program made of a day.
#[derive(Debug)]
pub struct Outcome {
    /// The runs in the store, ordered by their keys.
    pub runs: Vec<Run>,
    /// The bodies of the stored messages, by the key of their run.
    pub bodies: BTreeMap<String, Vec<Vec<u8>>>,
    /// The unplaced packets of both sides together, by their reason.
    pub unplaced: BTreeMap<String, u64>,
    /// The number after the end mark, by the key of each run that has one.
    pub ends: BTreeMap<String, u64>,
    /// `feed gaps` has checked all of its input, and `feed arbitrate` has ended with 0.
    pub is_healthy: bool,
    /// The report of `feed gaps` for side A.
    pub gaps: Value,
    /// The report of `feed arbitrate`.
    pub arbitrate: Value,
    /// The standard error of both commands.
    pub said: String,
}

impl Day {
    pub fn new(protocol: &'static str) -> Day {
        Day { protocol, now_ns: START_NS, packets: Vec::new(), skips_numbers: false }
    }

    /// The send time of the next packet, in ns since 1970.
    pub fn now(&self) -> u64 {
        self.now_ns as u64
    }

    /// Sends a packet. The clock moves on by 20 µs.
    pub fn send(&mut self, payload: Vec<u8>) {
        self.packets.push((self.now_ns + STEP_NS / 2, payload));
        self.now_ns += STEP_NS;
    }

    pub fn wait(&mut self, ns: i64) {
        self.now_ns += ns;
    }

    /// Writes a side as a pcap file with times in ns.
    fn write(&self, path: &Path, lag_ns: i64) {
        let mut file = [0xa1b2_3c4d, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
        for (at_ns, payload) in &self.packets {
            let frame = Udp::to(Ipv4Addr::new(239, 1, 1, 1), 30_001, payload).frame();
            let (at_ns, bytes) = (at_ns + lag_ns, frame.len() as u32);
            let head = [(at_ns / SECOND) as u32, (at_ns % SECOND) as u32, bytes, bytes];
            file.extend(head.map(u32::to_le_bytes).concat());
            file.extend(frame);
        }
        std::fs::write(path, file).expect("room");
    }

    /// Gives the day to `feed gaps` and `feed arbitrate`, and reads the store. Its export must have the day's payloads.
    pub fn play(&self) -> Outcome {
        let folder = tempfile::tempdir().expect("room");
        let [a, b] = ["a.pcap", "b.pcap"].map(|name| folder.path().join(name));
        self.write(&a, 0);
        self.write(&b, LAG_NS);
        let store = folder.path().join("store");
        let outcome = play_into(self.protocol, &a, &b, &store);
        super::read_back::assert_only_sent(self.protocol, &a, &store, self.reader_code(&outcome));
        outcome
    }

    /// The exit code of a reader of the day's whole store.
    fn reader_code(&self, outcome: &Outcome) -> i32 {
        if self.skips_numbers || outcome.runs.iter().any(|run| !run.gaps.is_empty()) { 3 } else { 0 }
    }

    /// As [`Day::play`], for the capture that `store export` makes of the day's store.
    pub fn play_export(&self) -> Outcome {
        let folder = tempfile::tempdir().expect("room");
        let paths = ["a.pcap", "b.pcap", "store", "export.pcap"].map(|name| folder.path().join(name));
        self.write(&paths[0], 0);
        self.write(&paths[1], LAG_NS);
        let stored = play_into(self.protocol, &paths[0], &paths[1], &paths[2]);
        let [_, _, store, export] = paths.each_ref().map(|path| path.to_str().expect("UTF-8"));
        let exported = sluice(&["store", "export", store, "--out", export]);
        assert_eq!(exported.status.code(), Some(self.reader_code(&stored)), "{exported:?}");
        play_files(self.protocol, &paths[3], &paths[3])
    }
}

/// As [`Day::play`], for captures of an exchange. Both sides can be the same file.
pub fn real(protocol: &str, a: &Path, b: &Path) -> Outcome {
    play_files(protocol, a, b)
}

fn play_files(protocol: &str, a: &Path, b: &Path) -> Outcome {
    let folder = tempfile::tempdir().expect("room");
    play_into(protocol, a, b, &folder.path().join("store"))
}

fn play_into(protocol: &str, a: &Path, b: &Path, store: &Path) -> Outcome {
    let [a, b, out] = [a, b, store].map(|path| path.to_str().expect("UTF-8"));
    let gaps = sluice(&["feed", "gaps", "--json", "--protocol", protocol, a]);
    let merged = sluice(&["feed", "arbitrate", "--json", "--protocol", protocol, "--out", out, a, b]);
    let report = json(&gaps);
    let codes = [("complete", 0), ("incomplete", 1), ("not_proved", 3)];
    let code = codes.into_iter().find(|(state, _)| report["verdict"]["state"] == *state).map(|(_, code)| code);
    assert_eq!(gaps.status.code(), code, "{report}");

    let is_checked = !report["coverage"]["spans"].to_string().contains("a part was not checked");
    let mut outcome = Outcome {
        runs: Vec::new(),
        bodies: BTreeMap::new(),
        unplaced: BTreeMap::new(),
        ends: marks::of(store).into_iter().filter_map(|(key, marks)| Some((key, marks.end?.next))).collect(),
        is_healthy: is_checked && merged.status.success(),
        gaps: report,
        arbitrate: json(&merged),
        said: text(&gaps.stderr) + &text(&merged.stderr),
    };
    outcome.read(store);
    outcome
}

impl Outcome {
    fn read(&mut self, store: &Path) {
        let mut reader = Reader::open(store).unwrap_or_else(|error| panic!("{error}: {}", self.said));
        for (stream, info) in reader.streams().to_vec().into_iter().enumerate() {
            if info.key.starts_with("unplaced/") {
                let reason = info.key.rsplit('/').next().expect("a reason");
                *self.unplaced.entry(reason.to_string()).or_default() += info.data_records;
                continue;
            }
            let (mut bodies, mut gaps) = (Vec::new(), Vec::<(u64, u64)>::new());
            let mut query = reader.query(Select::Sequence { stream, first: 0, last: u64::MAX });
            while let Some(result) = query.step().expect("readable") {
                let QueryResult::Record(found) = result else { panic!("{}: {result:?}", info.key) };
                if found.header.kind == RecordKind::Message {
                    bodies.push(found.body.to_vec());
                } else if found.header.kind == RecordKind::Gap {
                    let last = u64::from_le_bytes(found.body[..8].try_into().expect("eight bytes"));
                    match gaps.last_mut() {
                        Some(before) if before.1 + 1 == found.header.sequence => before.1 = last,
                        _ => gaps.push((found.header.sequence, last)),
                    }
                }
            }
            self.runs.push(Run { key: info.key.clone(), messages: bodies.len() as u64, gaps });
            self.bodies.insert(info.key, bodies);
        }
        self.runs.sort_by(|a, b| a.key.cmp(&b.key));
    }

    /// Asserts that only this run has an end mark, and that `next` is the number after it.
    #[track_caller]
    pub fn ends_only(&self, key: &str, next: u64) -> &Outcome {
        assert_eq!(self.ends, BTreeMap::from([(key.to_string(), next)]));
        self
    }

    /// Asserts a healthy day: the store and both reports have exactly these runs, and neither command finds a fault.
    ///
    /// `unnumbered` is how many packets of one side have no number by their protocol. No other packet may be unplaced.
    #[track_caller]
    pub fn expect(&self, runs: &[Run], unnumbered: u64) {
        let mut runs = runs.to_vec();
        runs.sort_by(|a, b| a.key.cmp(&b.key));
        assert_eq!(self.runs, runs, "the store; {:?} {}", self.unplaced, self.said);
        let mut gaps: Vec<_> = runs.iter().map(|run| run.gaps.clone()).collect();
        gaps.sort();
        assert!(self.gaps["copies"].is_null(), "feed gaps takes a run for a copy: {}", self.gaps);
        assert_eq!(gaps_of(&self.gaps), gaps, "feed gaps: {}", self.gaps);
        assert_eq!(gaps_of(&self.arbitrate), gaps, "feed arbitrate: {}", self.arbitrate);
        let unplaced = (unnumbered > 0).then(|| ("unnumbered".to_string(), 2 * unnumbered));
        assert_eq!(self.unplaced, unplaced.into_iter().collect::<BTreeMap<_, _>>(), "{}", self.said);
        assert!(self.is_healthy, "{}", self.said);
    }
}

/// The gaps of each run in a report, sorted.
fn gaps_of(report: &Value) -> Vec<Vec<(u64, u64)>> {
    let streams = report["streams"].as_array().expect("streams").iter();
    let mut gaps: Vec<Vec<(u64, u64)>> =
        streams.map(|stream| serde_json::from_value(stream["gaps"].clone()).expect("ranges")).collect();
    gaps.sort();
    gaps
}
