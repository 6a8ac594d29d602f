//! Streams in a store: runs that outlive a process, very many short ones, their groups, and unplaced packets.

mod contents;
mod imports;
mod later_format;
mod many;
mod repairs;
mod restarts;
mod rivals;
mod time;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::support::command::{SLUICE, command_in, json, sluice_in, sluice_line, text};
use crate::support::frames::Udp;
use crate::support::wait::wait;
use crate::support::{Process, control, mold};

const SECOND: i64 = 1_000_000_000;
const START_NS: i64 = 1_767_600_000 * SECOND;
/// The two commands that write a store from files.
const WRITERS: [&str; 2] = ["arbitrate", "run"];

/// A folder with captures, and the store `s`.
struct Folder(tempfile::TempDir);

/// A file of the real and made-up trading days.
fn case(name: &str) -> Option<String> {
    Some(crate::support::data()?.join("../cases/trading-day").join(name).display().to_string())
}

/// A frame to 239.1.1.`group`, port 30001.
fn frame(group: u8, payload: &[u8]) -> Vec<u8> {
    Udp::to(Ipv4Addr::new(239, 1, 1, group), 30_001, payload).frame()
}

/// MoldUDP64 packets with one message each, 1 ms apart.
fn messages(sequences: impl Iterator<Item = u64>) -> Vec<(i64, Vec<u8>)> {
    sequences.map(|sequence| (sequence as i64 * 1_000_000, frame(1, &mold::packet(sequence, 1, mold::body)))).collect()
}

/// A packet of CME MDP 3.0: sequence and send time, then one message with its length and an SBE header.
fn cme(sequence: u32, at_ns: i64) -> (i64, Vec<u8>) {
    let send = (START_NS + at_ns).to_le_bytes();
    let message = [18_u16, 8, 52, 1, 9].map(u16::to_le_bytes).concat();
    (at_ns, frame(1, &[&sequence.to_le_bytes()[..], &send, &message, &send].concat()))
}

/// The frames of a pcap file.
fn frames_of(file: &[u8]) -> Vec<&[u8]> {
    let (mut rest, mut frames) = (&file[24..], Vec::new());
    while let Some((head, body)) = rest.split_first_chunk::<16>() {
        let (frame, after) = body.split_at(u32::from_le_bytes(head[8..12].try_into().unwrap()) as usize);
        frames.push(frame);
        rest = after;
    }
    frames
}

impl Folder {
    fn new() -> Folder {
        Folder(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes frames, each with its time since the start, as a pcap file.
    fn capture(&self, name: &str, frames: impl IntoIterator<Item = (i64, Vec<u8>)>) {
        let mut file = [0xa1b2_3c4d, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
        for (at_ns, frame) in frames {
            let head =
                [(START_NS + at_ns) / SECOND, (START_NS + at_ns) % SECOND, frame.len() as i64, frame.len() as i64];
            file.extend(head.map(|number| (number as u32).to_le_bytes()).concat());
            file.extend(frame);
        }
        std::fs::write(self.path(name), file).unwrap();
    }

    fn output(&self, words: &str) -> Output {
        sluice_line(self.0.path(), words)
    }

    /// The standard output of a command that must end with 0.
    #[track_caller]
    fn printed(&self, words: &str) -> String {
        let output = self.output(words);
        assert_eq!(output.status.code(), Some(0), "{words}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Waits until a ring can be read. Before that, a reader with a store would take everything from the store.
    fn wait_for_ring(&self, ring: &Path) {
        wait("the ring", || self.output(&format!("ring stat {}", ring.display())).status.success());
    }

    fn spawn(&self, words: &str) -> Process {
        Process::start(&mut command_in(self.0.path(), &Vec::from_iter(words.split(' '))))
    }

    /// Writes `run.toml`. `keys` are those of the store.
    fn configure(&self, protocol: &str, files: [&str; 2], keys: &str) {
        let cpu = sluice::internal::sys::process::cpu::allowed()[0];
        let control = control("listen = '127.0.0.1:0'");
        let mut config = format!(
            "{control}\
             [[core]]\nname = \"all\"\ncpu = {cpu}\n\
             [[store]]\nname = \"main\"\npath = \"s\"\ncore = \"all\"\n{keys}\n\
             [[feed]]\nname = \"day\"\nprotocol = \"{protocol}\"\ncore = \"all\"\nstore = \"main\"\n"
        );
        for (name, file) in ('A'..).zip(files) {
            config +=
                &format!("[[feed.side]]\nname = \"{name}\"\nsource = \"file\"\nfile = {file:?}\ncore = \"all\"\n");
        }
        std::fs::write(self.path("run.toml"), config).unwrap();
    }

    /// Stores two sides with one of the [`WRITERS`].
    fn store(&self, writer: &str, protocol: &str, [a, b]: [&str; 2]) -> Output {
        if writer == "arbitrate" {
            return sluice_in(self.0.path(), &["feed", "arbitrate", "--protocol", protocol, "--out", "s", a, b]);
        }
        self.configure(protocol, [a, b], "segment = \"16MiB\"");
        self.output("run run.toml --report report.json")
    }

    /// Stores frames as both sides. Returns the standard error.
    #[track_caller]
    fn store_frames(&self, writer: &str, protocol: &str, frames: impl IntoIterator<Item = (i64, Vec<u8>)>) -> String {
        self.capture("part.pcap", frames);
        let output = self.store(writer, protocol, ["part.pcap"; 2]);
        assert_eq!(output.status.code(), Some(0), "{writer}: {}{}", text(&output.stdout), text(&output.stderr));
        text(&output.stderr)
    }

    fn info(&self) -> Value {
        json(&self.output("store info s --json"))
    }

    /// The run and the number of messages of each stream.
    fn runs(&self) -> Vec<(u64, u64)> {
        let run = |stream: &Value| {
            let run = stream["key"].as_str().unwrap().rsplit_once("/r").unwrap().1;
            (run.parse().unwrap(), stream["data_records"].as_u64().unwrap())
        };
        self.info()["streams"].as_array().unwrap().iter().map(run).collect()
    }

    fn gaps(&self) -> Vec<(u64, u64)> {
        gaps_in(&rows(&self.printed("store query s --format jsonl --partial")))
    }

    fn segments(&self) -> Vec<PathBuf> {
        sluice::internal::store::retention::list(&self.path("s")).unwrap().into_iter().map(|file| file.path).collect()
    }
}

fn rows(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn gaps_in(rows: &[Value]) -> Vec<(u64, u64)> {
    let gaps = rows.iter().filter(|row| row["kind"] == "gap");
    gaps.map(|gap| (gap["sequence"].as_u64().unwrap(), gap["last"].as_u64().unwrap())).collect()
}
