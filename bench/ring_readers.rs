//! The time that a reader needs for one record, in Rust, in C and in Python, with sluice and with ringfire:
//! `cargo xtask bench figures ring-readers`.
//!
//! A round publishes records. Then each reader in turn reads them, and nothing else runs. So the times have no waits. Python takes part
//! if `SLUICE_PYTHON` names an interpreter with the package. xtask makes one.
//!
//! The first reader of a ring brings its records into the cache for the second. So the order is swapped in each round, and a sample is
//! the mean of two rounds.

// A measurement may read the clock; the product reads it in `sys::clock` alone.
#![allow(clippy::disallowed_methods)]

mod common;

use std::hint::black_box;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use common::Running;
use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::{ConsumerSettings, Received, RingConsumer, RingProducer, RingSettings, StartAt, Wait};
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::feed_record::StampOrigin;
use sluice::internal::wire::framing::segment::{Protocol, SessionId, SessionKey};

/// Number of records that are published in a round.
const RECORDS: u64 = 50_000;
/// Number of records in the ring: a round, and the beginnings of streams.
const CAPACITY: u64 = 65_536;
const ROUNDS: usize = 202;
/// A message of the size of an order in a depth feed.
const BODY: [u8; 40] = [7; 40];

/// A reader in another process. It answers each line with its time for one record.
struct Reader {
    name: &'static str,
    _process: Running,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    times: Vec<f64>,
}

impl Reader {
    fn start(name: &'static str, command: &mut Command, words: &[&str]) -> Reader {
        let mut process = command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let (input, output) = (process.stdin.take().expect("piped"), process.stdout.take().expect("piped"));
        let mut reader =
            Reader { name, _process: Running(process), input, output: BufReader::new(output), times: Vec::new() };
        assert_eq!(reader.line(), "ready\n", "{name}");
        reader
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("text");
        line
    }

    fn read(&mut self) {
        self.input.write_all(b"go\n").expect("it runs");
        let line = self.line();
        let time = line.split(' ').next().and_then(|time| time.parse().ok());
        self.times.push(time.unwrap_or_else(|| panic!("{}: no time in {line:?}", self.name)));
    }
}

/// The source folder of ringfire. It has the headers for C and the package for Python.
fn ringfire_folder() -> PathBuf {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR")).args(["metadata", "--offline", "--format-version=1"]);
    let output = cargo.stderr(Stdio::inherit()).output().expect("cargo runs");
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON");
    let packages = metadata["packages"].as_array().expect("a list");
    let ringfire = packages.iter().find(|package| package["name"] == "ringfire").expect("a dependency");
    let manifest = Path::new(ringfire["manifest_path"].as_str().expect("a path"));
    manifest.parent().expect("a folder").into()
}

fn compile(folder: &Path, ringfire: &Path) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let program = folder.join("read");
    let mut command = Command::new("cc");
    command.args(["-std=gnu11", "-O2", "-I"]).arg(root.join("include")).arg("-isystem").arg(ringfire.join("include"));
    command.arg(root.join("bench/readers/read.c"));
    assert!(command.arg("-o").arg(&program).status().expect("a C compiler").success());
    program
}

/// Reads `count` records, and returns the time for one of them, ns.
#[inline(never)]
fn timed(count: u64, mut read: impl FnMut() -> u64) -> f64 {
    let begun = Instant::now();
    for _ in 0..count {
        black_box(read());
    }
    begun.elapsed().as_nanos() as f64 / count as f64
}

fn publish(feed: &mut FeedPublisher, sequences: std::ops::Range<u64>) {
    for sequence in sequences {
        feed.message(&PublishedMessage {
            stream: StreamId(0),
            side: Side::A,
            sequence,
            clock: CaptureClock::default(),
            capture_ns: sequence as i64,
            send_ns: None,
            body: &BODY,
        });
    }
    feed.turn(0);
}

fn main() {
    let (rounds, count) = if common::is_test() { (2, 1_000) } else { (ROUNDS, RECORDS) };
    let folder = common::memory_folder();
    let (ticks, deep) = (folder.path().join("ticks"), folder.path().join("deep"));
    let settings = RingSettings { capacity: CAPACITY, ..RingSettings::default() };
    let mut producer = RingProducer::<[u64; 7]>::create(&ticks, &settings).expect("a ring");
    let mut feed = FeedPublisher::new(PublishSettings {
        path: deep.clone(),
        capacity: CAPACITY,
        arena_bytes: 16 << 20,
        huge_pages: false,
        numa_node: None,
        stamp: StampOrigin::File,
    });
    feed.start().expect("a ring");
    let session = SessionId::default();
    let key = SessionKey { protocol: Protocol::IexTp, protocol_id: 0x8004, channel: 1, session };
    feed.stream_begin(StreamId(0), &key, 0, 1, 0);
    let open = ConsumerSettings::default();
    let mut records = RingConsumer::<[u64; 7]>::open(&ticks, StartAt::Head, &open).expect("a ring");
    let mut peer = ringfire::RingConsumer::<[u64; 7]>::attach(&ticks).expect("a ring");
    let mut messages = FeedFollower::open(&deep, StartAt::Head, &open).expect("a feed");
    let (ringfire, each) = (ringfire_folder(), count.to_string());
    let c = compile(folder.path(), &ringfire);
    let [ticks, deep] = [&ticks, &deep].map(|path| path.to_str().expect("ASCII"));
    let mut readers = vec![
        Reader::start("records/c", &mut Command::new(&c), &[ticks, "records", &each]),
        Reader::start("records/ringfire-c", &mut Command::new(&c), &[ticks, "ringfire", &each]),
        Reader::start("feed/c", &mut Command::new(&c), &[deep, "feed", &each]),
    ];
    let python = std::env::var_os("SLUICE_PYTHON").map(PathBuf::from);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bench/readers/read.py");
    let script = script.to_str().expect("UTF-8");
    for (name, kind, path) in [
        ("records/python-batches", "records", ticks),
        ("records/ringfire-python-batches", "ringfire", ticks),
        ("feed/python-batches", "feed", deep),
        ("feed/python-messages", "messages", deep),
    ] {
        let start = |python: &PathBuf| {
            let mut command = Command::new(python);
            command.env("PYTHONPATH", ringfire.join("python")).env("PYTHONDONTWRITEBYTECODE", "1");
            Reader::start(name, &mut command, &[script, path, kind, &each])
        };
        readers.extend(python.iter().map(start));
    }
    let mut own: [Vec<f64>; 3] = Default::default();
    for round in 0..rounds as u64 {
        let first = round * count + 1;
        for sequence in first..first + count {
            producer.push(&[sequence; 7]);
        }
        publish(&mut feed, first..first + count);
        let is_swapped = round % 2 == 1;
        for is_ours in [!is_swapped, is_swapped] {
            match is_ours {
                true => own[0].push(timed(count, || records.try_recv().expect("published")[0])),
                false => own[1].push(timed(count, || peer.try_recv().expect("published")[0])),
            }
        }
        own[2].push(timed(count, || match messages.recv(Wait::default(), Duration::ZERO).expect("readable") {
            Received::Record { record, .. } => {
                record.meta.sequence + record.body.first().map_or(0, |byte| u64::from(*byte))
            }
            other => panic!("{other:?}"),
        }));
        match is_swapped {
            true => readers.iter_mut().rev().for_each(Reader::read),
            false => readers.iter_mut().for_each(Reader::read),
        }
    }
    let names = ["records/rust", "records/ringfire-rust", "feed/rust"];
    let others = readers.iter().map(|reader| (reader.name, &reader.times));
    for (name, times) in names.into_iter().zip(&own).chain(others) {
        report(name, "ns", &by_two_rounds(times));
    }
    let (ours, theirs) = (by_two_rounds(&own[0]), by_two_rounds(&own[1]));
    let ratios: Vec<f64> = ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect();
    report("records/rust_of_ringfire", "x", &ratios);
}

fn by_two_rounds(times: &[f64]) -> Vec<f64> {
    times.as_chunks().0.iter().map(|[first, second]| (first + second) / 2.0).collect()
}

fn report(name: &str, unit: &str, samples: &[f64]) {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    println!("{name:<32} {:>8.2} {unit}", common::percentile(&sorted, 50.0));
    common::figure(&format!("ring-readers/{name}"), unit, samples);
}
