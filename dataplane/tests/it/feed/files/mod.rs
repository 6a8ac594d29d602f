//! `feed gaps`, `feed arbitrate` and `run` on captures and stores as users have them.

mod answers;
mod channels;
mod inputs;
mod keys;
mod lanes;
mod large;
mod readers;
mod runs;
mod slow_side;
mod stores;
mod summary;
mod two_feeds;
mod unplaced;
mod vendors;
mod verdict;

use std::path::{Path, PathBuf};

use serde_json::Value;
use sluice::internal::store::{Answer, QueryResult, Selection};
use sluice::internal::wire::packet::LinkType;
use sluice::internal::wire::pcap::PcapWriter;
use sluice::internal::wire::tri::RecordHeader;

use crate::support::command::{sluice_line, text};
use crate::support::frames::Udp;
use crate::support::{control, data, mold};

/// 2026-09-21T14:13:20Z.
const START_NS: i64 = 1_790_000_000_000_000_000;

/// A frame, and its time in microseconds after [`START_NS`].
type Timed = (i64, Vec<u8>);

/// A folder in which commands run.
struct Folder(tempfile::TempDir);

/// The result of a command.
#[derive(Debug)]
struct Ran {
    code: i32,
    out: String,
    err: String,
}

impl Ran {
    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// One value of each stream of a report.
    #[track_caller]
    fn each(&self, key: &str) -> Value {
        self.json()["streams"].as_array().expect("streams").iter().map(|stream| stream[key].clone()).collect()
    }
}

impl Folder {
    fn new() -> Folder {
        Folder(tempfile::tempdir().expect("a folder"))
    }

    /// With the trading day's captures as `day/`, and the other data as `data/`.
    fn with_cases() -> Option<Folder> {
        let (data, folder) = (data()?.canonicalize().expect("it exists"), Folder::new());
        for (name, target) in [("day", data.join("../cases/trading-day")), ("data", data)] {
            std::os::unix::fs::symlink(target, folder.path(name)).expect("a link");
        }
        Some(folder)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs `sluice` with the words of `line`.
    fn output(&self, line: &str) -> Ran {
        let output = sluice_line(self.0.path(), line);
        Ran { code: output.status.code().expect("no signal"), out: text(&output.stdout), err: text(&output.stderr) }
    }

    #[track_caller]
    fn ends(&self, code: i32, line: &str) -> Ran {
        let ran = self.output(line);
        assert_eq!(ran.code, code, "{line}: {ran:?}");
        ran
    }

    fn capture(&self, name: &str, frames: impl IntoIterator<Item = Timed>) {
        let mut frames: Vec<Timed> = frames.into_iter().collect();
        frames.sort_by_key(|(at_us, _)| *at_us);
        let frames = frames.into_iter().map(|(at_us, frame)| (START_NS + 1000 * at_us, frame.len(), frame));
        write(&self.path(name), LinkType::Ethernet, frames);
    }

    /// `sluice run` over one file for each side, without lists of groups, into the store `s`.
    fn run(&self, protocol: &str, files: &[&str]) -> Ran {
        let side =
            |(name, file)| format!("[[feed.side]]\nname = '{name}'\nsource = 'file'\nfile = '{file}'\ncore = 'all'\n");
        let sides: String = ["A", "B"].into_iter().zip(files).map(side).collect();
        self.configure(protocol, &sides);
        self.output("run run.toml")
    }

    /// Writes `run.toml` with these sections of the sides.
    fn configure(&self, protocol: &str, sides: &str) {
        let control = control("listen = '127.0.0.1:0'");
        let config = format!(
            "{control}[process]\nlock_memory = false\n[[core]]\nname = 'all'\ncpu = 0\n\
             [[feed]]\nname = 'feed'\nprotocol = '{protocol}'\ncore = 'all'\nstore = 'main'\n{sides}\
             [[store]]\nname = 'main'\npath = 's'\ncore = 'all'\nsegment = '16MiB'\nblocks_in_flight = 8\n"
        );
        std::fs::write(self.path("run.toml"), config).expect("written");
    }

    /// The key, the header and the body of each record of a store, which can have gaps.
    fn records(&self, store: &str) -> Vec<(String, RecordHeader, Vec<u8>)> {
        let mut answer = Answer::open(&self.path(store), &Selection::default()).expect("a store");
        let keys: Vec<String> = answer.streams().iter().map(|stream| stream.key.to_string()).collect();
        let mut records = Vec::new();
        while let Some(result) = answer.step().expect("readable") {
            let found = match result {
                QueryResult::Record(found) => found,
                QueryResult::Damage(damage) if damage.is_of_verdict() => continue,
                QueryResult::Damage(damage) => panic!("{store} is damaged: {damage}"),
            };
            // The clock decides where a block ends, and so the numbers of its streams.
            records.push((keys[found.stream].clone(), RecordHeader { local: 0, ..found.header }, found.body.to_vec()));
        }
        records
    }

    /// The key and the number of messages or packets of each stream of a store, by key.
    fn stored(&self, store: &str) -> Vec<String> {
        let reader = sluice::internal::store::Reader::open(&self.path(store)).expect("a store");
        let streams = reader.streams().iter().map(|stream| format!("{} {}", stream.key, stream.data_records));
        let mut streams: Vec<String> = streams.collect();
        streams.sort();
        streams
    }
}

/// Writes frames with their time and their length on the wire.
fn write(path: &Path, link: LinkType, frames: impl IntoIterator<Item = (i64, usize, Vec<u8>)>) {
    let file = std::io::BufWriter::new(std::fs::File::create(path).expect("a file"));
    let mut writer = PcapWriter::new(file, link).expect("a header");
    for (capture_ns, bytes, frame) in frames {
        writer.packet(capture_ns, bytes as u32, &frame).expect("written");
    }
    writer.finish().expect("flushed");
}

/// A datagram to `239.0.0.GROUP:30000`.
fn frame(group: u8, payload: &[u8]) -> Vec<u8> {
    Udp::to([239, 0, 0, group].into(), 30_000, payload).frame()
}

/// MoldUDP64 packets with one message each, 1 ms apart and `group` µs late. `channel` is a part of each message.
fn mold_packets(group: u8, channel: u8, numbers: impl IntoIterator<Item = u64>) -> Vec<Timed> {
    let packet = |number| mold::packet(number, 1, |number| [&[channel][..], &mold::body(number)].concat());
    numbers.into_iter().map(|number| (1000 * number as i64 + i64::from(group), frame(group, &packet(number)))).collect()
}

/// A packet of CME MDP 3.0 ("Binary Packet Header": number, send time), with one message of template 46 that has its time.
fn cme_packet(group: u8, number: u32, at_us: i64) -> Timed {
    let sent = (START_NS + 1000 * at_us).to_le_bytes();
    let message = [18u16, 8, 46, 1, 9].map(u16::to_le_bytes).concat();
    (at_us + 5 + i64::from(group), frame(group, &[&number.to_le_bytes()[..], &sent, &message, &sent].concat()))
}

fn without(numbers: std::ops::RangeInclusive<u64>, lost: &[u64]) -> Vec<u64> {
    numbers.filter(|number| !lost.contains(number)).collect()
}
