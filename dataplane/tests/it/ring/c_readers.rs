//! The C and C++ readers of `include/`: compiled like in a user's program, run on rings of the product, and compared with the Rust
//! readers. Each program runs plain, under ThreadSanitizer and under AddressSanitizer.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::raw::{RawSettings, RawWriter};
use sluice::internal::ring::{BlobProducer, ConsumerSettings, Received, RingConsumer, RingProducer, StartAt, Wait};
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
use sluice::internal::wire::framing::segment::{Protocol, SessionId, SessionKey};
use sluice::internal::wire::ring::offset;

use crate::support::ring::lines::{Line, line, small};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{BOUND, wait};
use crate::support::{self, Process};

pub const C: (&str, &[&str]) = ("cc", &["-std=c11"]);
const CPP: (&str, &[&str]) = ("c++", &["-x", "c++", "-std=c++17"]);
const WARNINGS: &[&str] = &["-O2", "-Wall", "-Wextra", "-Wpedantic", "-Werror"];
/// With a sanitizer, even -O1 takes twice as long to compile as -O0.
const SANITIZERS: [&str; 3] = ["", "-O0 -fsanitize=thread", "-O0 -fsanitize=address,undefined"];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Compiles a program three times: plain, and for each sanitizer. `None` without a compiler: the test counts as skipped.
pub fn compile(folder: &Path, (compiler, language): (&str, &[&str]), source: &str) -> Option<Vec<PathBuf>> {
    if let Err(error) = Command::new(compiler).arg("--version").output() {
        support::skip(&format!("no {compiler} on this host: {error}"), true);
        return None;
    }

    let name = Path::new(source).file_stem().expect("a file").to_str().expect("ASCII");
    let programs = Vec::from_iter((0..SANITIZERS.len()).map(|index| folder.join(format!("{name}-{compiler}-{index}"))));
    let compilers = Vec::from_iter(programs.iter().zip(SANITIZERS).map(|(program, sanitizer)| {
        let mut command = Command::new(compiler);
        command.args(language).args(WARNINGS).args(sanitizer.split_whitespace());
        command.arg("-I").arg(root().join("include")).arg(root().join(source)).arg("-o").arg(program);
        Process::start(command.stdin(Stdio::null()))
    }));
    for mut compiler in compilers {
        assert!(compiler.wait().success(), "{source} does not compile");
    }
    Some(programs)
}

pub fn start(program: &Path, words: &[&str]) -> Process {
    Process::start(Command::new(program).args(words).stdin(Stdio::null()))
}

/// Standard output of a program that must end well. `None` where a sanitizer does not support the host's memory layout.
pub fn finish(program: Process) -> Option<String> {
    let output = program.finish();
    let errors = String::from_utf8_lossy(&output.stderr);
    if errors.contains("unexpected memory mapping") {
        support::skip("ThreadSanitizer needs vm.mmap_rnd_bits = 28 on this host", false);
        return None;
    }
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(output.status.success() && errors.is_empty(), "{text}\n{errors}");
    Some(text)
}

/// Waits until each of the programs has mapped the ring that is at the path now.
pub fn wait_for_readers<'a>(ring: &Path, programs: impl IntoIterator<Item = &'a Process>) {
    let ring = ring.to_str().expect("ASCII");
    for program in programs {
        wait("a reader opens the ring", || {
            // A program that cannot run has no mappings: its output has the reason.
            let maps = std::fs::read_to_string(format!("/proc/{}/maps", program.id())).unwrap_or_default();
            maps.is_empty() || maps.lines().any(|line| line.ends_with(ring))
        });
    }
}

/// The lines that `examples/c/print_feed.c` prints.
fn printed(mut follower: FeedFollower) -> String {
    let mut text = String::new();
    loop {
        let record = match follower.recv(Wait::default(), BOUND).expect("a readable ring") {
            Received::Record { record, .. } => record,
            Received::Died => return text,
            Received::Stalled | Received::Resumed => continue,
            other => panic!("{other:?}"),
        };
        let (stream, side) = (record.stream.unwrap_or(""), char::from(b'A' + record.meta.side));
        let FeedMeta { sequence, capture_ns, flags, .. } = record.meta;
        text += &match record.record.expect("a known kind") {
            FeedRecord::Message => {
                let body: String = record.body.iter().map(|byte| format!("{byte:02x}")).collect();
                format!("message {stream} {sequence} {side} {capture_ns} {body}\n")
            }
            FeedRecord::Gap => format!("gap {stream} {sequence}..{}\n", record.gap_last.expect("its end")),
            FeedRecord::StreamBegin if flags & FeedMeta::FLAG_REPEATED != 0 => String::new(),
            FeedRecord::StreamBegin => format!("begin {stream} {sequence}\n"),
            FeedRecord::StreamEnd => format!("end {stream}\n"),
            FeedRecord::SideState => {
                format!("side {side} {}\n", if flags & FeedMeta::FLAG_LIVE != 0 { "up" } else { "down" })
            }
        };
    }
}

/// Two streams with a gap each 100 messages; bodies of up to 3,000 bytes.
fn publish(publisher: &mut FeedPublisher, keys: &[SessionKey; 2], sequences: std::ops::Range<u64>) {
    for sequence in sequences {
        let stream = StreamId((sequence % 2) as u32);
        let (side, capture_ns) = (Side((sequence % 3 % 2) as u8), 1_700_000_000_000_000_000 + sequence as i64);
        match sequence % 100 {
            0 => publisher.gap(stream, sequence, sequence + 1, capture_ns),
            1 => publisher.side_state(&keys[0], side, sequence % 200 == 1, capture_ns),
            _ => {
                let length = if sequence == 777 { 3_000 } else { sequence as usize % 60 };
                let body: Vec<u8> = (0..length).map(|at| (sequence as usize + at) as u8).collect();
                publisher.message(&PublishedMessage {
                    stream,
                    side,
                    sequence,
                    clock: CaptureClock::default(),
                    capture_ns,
                    send_ns: None,
                    body: &body,
                });
            }
        }
        publisher.turn(capture_ns);
    }
}

#[test]
#[ignore = "slow"]
fn c_examples_print_what_the_rust_reader_reads() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(mut printers) = compile(folder.path(), C, "examples/c/print_feed.c") else { return };
    let Some(as_cpp) = compile(folder.path(), CPP, "examples/c/print_feed.c") else { return };
    let Some(counters) = compile(folder.path(), C, "examples/c/count_gaps.c") else { return };
    let Some(delays) = compile(folder.path(), CPP, "examples/cpp/side_delay.cpp") else { return };
    printers.extend(as_cpp);
    let ring = Shm::new("c-feed");
    let path = ring.to_str().expect("ASCII");
    let mut publisher = FeedPublisher::new(PublishSettings {
        path: ring.to_path_buf(),
        capacity: 4_096,
        arena_bytes: 1 << 20,
        huge_pages: false,
        numa_node: None,
        stamp: StampOrigin::File,
    });
    publisher.start().expect("a ring");
    let keys = [1, 2].map(|channel| SessionKey {
        protocol: Protocol::IexTp,
        protocol_id: 0x8004,
        channel,
        session: SessionId::default(),
    });
    for (index, key) in keys.iter().enumerate() {
        publisher.stream_begin(StreamId(index as u32), key, 0, 1, 5);
    }
    publish(&mut publisher, &keys, 1..1_000);
    let follower = FeedFollower::open(&ring, StartAt::Oldest, &ConsumerSettings::default()).expect("a feed");
    let programs = [&printers, &counters, &delays];
    let start = |programs: &Vec<PathBuf>| programs.iter().map(|program| start(program, &[path])).collect();
    let running: Vec<Vec<Process>> = programs.map(start).into();
    wait_for_readers(&ring, running.iter().flatten());
    publish(&mut publisher, &keys, 1_000..3_000);
    publisher.stream_end(StreamId(0), 9);
    publisher.turn(0);
    drop(publisher);
    let expected = printed(follower);
    assert!(expected.lines().count() > 2_900 && expected.contains("gap ") && expected.contains("end "));
    let texts: Vec<Vec<String>> =
        running.into_iter().map(|programs| programs.into_iter().filter_map(finish).collect()).collect();
    assert!(texts.iter().all(|texts| texts.len() >= 2), "plain and one sanitizer at least");
    for text in &texts[0] {
        assert!(*text == expected, "{}", first_difference(text, &expected));
    }
    let messages =
        |key: &SessionKey| expected.lines().filter(|line| line.starts_with(&format!("message {key}/r0 "))).count();
    let [first, second] = keys.map(|key| (key, messages(&key)));
    let counted = format!(
        "{}/r0: {} messages, 29 gaps, 58 lost\n{}/r0: {} messages, 0 gaps, 0 lost\n",
        first.0, first.1, second.0, second.1
    );
    assert!(texts[1].iter().all(|text| *text == counted), "{:?}, not {counted}", texts[1]);
    let first_of_a = expected.lines().filter(|line| line.starts_with("message") && line.contains(" A ")).count();
    let line = format!("side A: first for {first_of_a} messages, median delay 0 ns");
    assert!(texts[2].iter().all(|text| text.lines().next() == Some(&*line)), "{:?}, not {line}", texts[2]);
}

#[test]
fn the_cpp_header_needs_no_exceptions_and_passes_strict_warnings() {
    let flags = ["-fsyntax-only", "-fno-exceptions", "-Wformat=2", "-Wold-style-cast", "-Wshadow"];
    match Command::new(CPP.0).args(CPP.1).args(WARNINGS).args(flags).arg(root().join("include/sluice.hpp")).status() {
        Ok(status) => assert!(status.success()),
        Err(error) => support::skip(&format!("no c++ on this host: {error}"), true),
    }
}

fn first_difference<'a>(left: &'a str, right: &'a str) -> String {
    let pair = left.lines().zip(right.lines()).find(|(left, right)| left != right);
    format!("{} and {} lines; {pair:?}", left.lines().count(), right.lines().count())
}

/// What the last line of `check_ring` counts: records, lapped, skipped.
fn counted(text: &str, event: &str) -> [u64; 3] {
    let line =
        text.lines().find(|line| line.starts_with(event)).unwrap_or_else(|| panic!("no \"{event}\" in {text:?}"));
    let mut numbers = line.split(' ').filter_map(|word| word.parse().ok());
    std::array::from_fn(|_| numbers.next().expect("three numbers"))
}

/// Rings of 8 records are overwritten under the readers, at full speed, then replaced by a restarted producer. Every record is whole
/// or counted.
#[test]
#[ignore = "slow"]
fn c_readers_count_lost_records_and_follow_a_restarted_producer() {
    const RECORDS: u64 = 200_000;
    let folder = tempfile::tempdir().expect("a folder");
    let Some(mut programs) = compile(folder.path(), C, "dataplane/tests/c/check_ring.c") else { return };
    let Some(as_cpp) = compile(folder.path(), CPP, "dataplane/tests/c/check_ring.c") else { return };
    programs.extend(as_cpp);
    let (records, bodies) = (Shm::new("c-records"), Shm::new("c-bodies"));
    let mut running = Vec::<(&str, Process)>::new();
    let (mut of_records, mut of_bodies) = (None::<RingProducer<Line>>, None::<BlobProducer<u64>>);
    for life in 0..2 {
        // A reader that finds no producer ends, so the readers do not run during the restart.
        // One whose sanitizer does not support the host has ended already.
        let alive =
            Vec::from_iter(running.iter_mut().filter_map(|(_, program)| program.ended().is_none().then_some(program)));
        alive.iter().for_each(|program| program.halt());
        drop(of_records.take());
        let fixed = of_records.insert(RingProducer::create(&records, &small(8)).expect("made"));
        drop(of_bodies.take());
        let blobs = of_bodies.insert(BlobProducer::create(&bodies, &small(8), 512).expect("made"));
        alive.iter().for_each(|program| program.signal(Signal::SIGCONT));
        if life == 0 {
            running = programs
                .iter()
                .flat_map(|program| [(&records, "records"), (&bodies, "bodies")].map(|ring| (program, ring)))
                .map(|(program, (ring, kind))| (kind, start(program, &[ring.to_str().expect("ASCII"), kind])))
                .collect();
        }
        for (ring, of) in [(&records, "records"), (&bodies, "bodies")] {
            wait_for_readers(ring, running.iter().filter(|(kind, _)| *kind == of).map(|(_, program)| program));
        }
        let bytes: Vec<u8> = (0..256 + 200).map(|at| at as u8).collect();
        for sequence in 1..=RECORDS {
            let body = &bytes[sequence as usize % 256..][..sequence as usize % 200];
            fixed.push(&line(sequence));
            blobs.push(&sequence, sequence as u32, body).expect("short");
            // Each yield gives all spinning readers a complete time slice, so the yields decide the time of this test.
            if sequence % 5_000 == 0 {
                std::thread::yield_now();
            }
        }
    }
    drop((of_records, of_bodies));
    for (kind, program) in running {
        let Some(text) = finish(program) else { continue };
        let (first, both) = (counted(&text, "replaced"), counted(&text, "stopped"));
        assert_eq!((first[0] + first[1], first[2]), (RECORDS, 0), "{kind}: {text}");
        assert_eq!((both[0] + both[1], both[2]), (2 * RECORDS, 0), "{kind}: {text}");
        assert!(first[0] >= 2 && first[1] > 0, "{kind}: nothing was overwritten: the test proves nothing: {text}");
    }
}

/// A mirror's ring begins late and has a gap: C and Rust count the same.
#[test]
#[ignore = "slow"]
fn c_readers_skip_overwritten_bodies_and_records_that_the_mirror_never_had() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(programs) = compile(folder.path(), C, "dataplane/tests/c/check_ring.c") else { return };
    let (source, copy) = (Shm::new("c-source"), Shm::new("c-copy"));
    let source = RingProducer::<Line>::create(&source, &small(32)).expect("made");
    let mut mirror = RawWriter::create(&copy, source.geometry(), 5, 9, &RawSettings::default()).expect("made");
    for sequence in (5..12).chain(20..30) {
        mirror.skip_to(sequence);
        mirror.write(&line(sequence).map(u64::to_le_bytes).concat(), &[]).expect("no blob");
    }
    mirror.publish();
    drop(mirror);
    let mut reader =
        RingConsumer::<Line>::open(&copy, StartAt::Sequence(1), &ConsumerSettings::default()).expect("a ring");
    let mut records = 0;
    while let Received::Record { .. } = reader.recv(Wait::default(), BOUND).expect("readable") {
        records += 1;
    }
    assert_eq!((records, reader.lapped(), reader.skipped()), (17, 12, 12));
    for program in &programs {
        let Some(text) = finish(start(program, &[copy.to_str().expect("ASCII"), "records"])) else { continue };
        assert_eq!(counted(&text, "stopped"), [records, reader.lapped(), reader.skipped()], "{text}");
    }

    // The arena has the last four bodies, and record 200 has none.
    let path = Shm::new("c-bodies");
    let settings = sluice::internal::ring::RingSettings { keep: true, ..small(256) };
    let mut producer = BlobProducer::<u64>::create(&path, &settings, 256).expect("made");
    for sequence in 1..=250u64 {
        let body = Vec::from_iter((0..sequence % 200).map(|at| (sequence + at) as u8));
        producer.push(&sequence, sequence as u32, &body).expect("short");
    }
    drop(producer);
    for program in &programs {
        let Some(text) = finish(start(program, &[path.text(), "bodies"])) else { continue };
        assert_eq!(text, "stopped records 5 lapped 245 skipped 0\njumps 2\n");
    }
}

#[test]
#[ignore = "slow"]
fn c_readers_refuse_what_they_cannot_read() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(programs) = compile(folder.path(), C, "dataplane/tests/c/check_ring.c") else { return };
    let ring = Shm::new("c-refused");
    let producer = RingProducer::<Line>::create(&ring, &small(8)).expect("made");
    let good = std::fs::read(&*ring).expect("there");
    drop(producer);
    let with = |at: usize, bytes: &[u8]| {
        let mut file = good.clone();
        file[at..at + bytes.len()].copy_from_slice(bytes);
        file
    };
    let cases: [(&str, Vec<u8>, &str); 11] = [
        ("records", with(offset::VERSION, &[3]), "-4 FILE: format version 3, but this reader knows version 2"),
        ("records", with(offset::ELEMENT_SIZE, &[56]), "-6 FILE: slots of 56 bytes, but this record needs 64"),
        ("records", with(offset::SCHEMA_SIG, &[1; 8]), "-7 FILE: records of another type than [u64; 7] of 56 bytes"),
        ("bodies", good.clone(), "-5 FILE: the records have no bodies: open the ring with sluice_open"),
        ("records", with(offset::FLAGS, &[0x21]), "-5 FILE: rings with several producers are not supported"),
        ("records", with(offset::CAPACITY, &[7]), "-8 FILE: the header is damaged"),
        ("records", with(offset::SLOTS_OFFSET, &[0; 8]), "-8 FILE: the header is damaged"),
        ("records", good[..200].to_vec(), "-8 FILE: the ring needs 640 bytes, but the file has 200"),
        ("records", with(0, &[0; 8]), "-2 FILE: the ring is still being created"),
        ("records", vec![b'x'; 500], "-3 FILE: the file is not a ring"),
        ("records", Vec::new(), "-2 FILE: too short for a ring"),
    ];
    let path = folder.path().join("ring");
    let text = path.to_str().expect("UTF-8");
    let read = |program: &Path, kind| finish(start(program, &[text, kind]));
    for program in &programs {
        for (kind, file, expected) in &cases {
            std::fs::write(&path, file).expect("room");
            let Some(told) = read(program, kind) else { break };
            assert!(told.starts_with(&expected.replace("FILE", text)), "{told} is not {expected}");
        }
        std::fs::remove_file(&path).expect("there");
        let told = read(program, "records");
        assert!(told.is_none_or(|told| told == format!("-2 {text}: there is no such file\n")));
    }
}
