//! Readers that join late know the stream of each message, in Rust and in C. `ring record` loses none silently.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::inspect::inspect;
use sluice::internal::ring::raw::{RawSettings, RawWriter};
use sluice::internal::ring::{BlobProducer, ConsumerSettings, Received, RingSettings, StartAt, Wait};
use sluice::internal::sys::clock::monotonic_ns;
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
use sluice::internal::wire::framing::segment::{Protocol, SessionId, SessionKey};
use zerocopy::IntoBytes;

use super::c_readers;
use crate::support;
use crate::support::Process;
use crate::support::command::{json, sluice, text};
use crate::support::ring::mirrors::{Shm, mirror, serve, tcp_address};
use crate::support::wait::{BOUND, until};

/// A feed whose messages have the key of their stream as their body.
struct Feed {
    publisher: FeedPublisher,
    /// The run and the last sequence of each stream.
    streams: Vec<(u32, u64)>,
}

fn session(stream: usize) -> SessionKey {
    SessionKey { protocol: Protocol::IexTp, protocol_id: 0x8004, channel: stream as u32, session: SessionId::default() }
}

impl Feed {
    fn begin(ring: &Path, capacity: u64, arena_bytes: u64, streams: usize) -> Feed {
        let (path, stamp) = (ring.into(), StampOrigin::File);
        let mut publisher = FeedPublisher::new(PublishSettings {
            path,
            capacity,
            arena_bytes,
            huge_pages: false,
            numa_node: None,
            stamp,
        });
        publisher.start().expect("a ring");
        (0..streams).for_each(|stream| publisher.stream_begin(StreamId(stream as u32), &session(stream), 0, 1, 0));
        Feed { publisher, streams: vec![(0, 0); streams] }
    }

    fn message(&mut self, stream: usize) {
        let (run, sequence) = &mut self.streams[stream];
        *sequence += 1;
        self.publisher.message(&PublishedMessage {
            stream: StreamId(stream as u32),
            side: Side::A,
            sequence: *sequence,
            capture_ns: 1,
            clock: CaptureClock::Recorder,
            send_ns: None,
            body: format!("{}/r{run}", session(stream)).as_bytes(),
        });
        self.publisher.turn(monotonic_ns());
    }

    fn restart(&mut self, stream: usize) {
        let run = self.streams[stream].0 + 1;
        self.streams[stream] = (run, 0);
        self.publisher.stream_end(StreamId(stream as u32), 1);
        self.publisher.stream_begin(StreamId(stream as u32), &session(stream), run, 1, 1);
        self.publisher.turn(monotonic_ns());
    }
}

fn open(ring: &Path, start: StartAt) -> FeedFollower {
    let settings = ConsumerSettings { prefault: false, ..ConsumerSettings::default() };
    until("a ring", || FeedFollower::open(ring, start, &settings).ok())
}

/// Reads the messages that are there, checks their keys, and returns their number.
#[track_caller]
fn named(follower: &mut FeedFollower) -> u64 {
    let mut count = 0;
    loop {
        match follower.recv(Wait::Spin, Duration::ZERO).expect("readable") {
            Received::Record { record, .. } if record.record == Some(FeedRecord::Message) => {
                assert_eq!(record.stream.map(str::as_bytes), Some(record.body), "{record:?}");
                count += 1;
            }
            Received::TimedOut | Received::Died => return count,
            _ => {}
        }
    }
}

/// A program of `tests/c`. `None` without a compiler: the test counts as skipped.
fn c_reader(folder: &Path, name: &str) -> Option<PathBuf> {
    let (root, program) = (Path::new(env!("CARGO_MANIFEST_DIR")), folder.join(name));
    let mut compiler = Command::new("cc");
    compiler
        .args(["-std=c11", "-Wall", "-Wextra", "-Werror", "-fsanitize=undefined", "-I"])
        .arg(root.join("../include"));
    match compiler.arg(root.join(format!("tests/c/{name}.c"))).arg("-o").arg(&program).status() {
        Ok(status) => assert!(status.success()),
        Err(error) => {
            support::skip(&format!("no cc on this host: {error}"), true);
            return None;
        }
    }
    Some(program)
}

fn count_keys(program: &Path, ring: &Shm, start: u64, count: u64) -> Process {
    c_readers::start(program, &[ring.text(), &start.to_string(), &count.to_string()])
}

#[test]
#[ignore = "slow"]
fn each_start_gives_each_key_also_in_small_rings_with_many_streams() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(program) = c_reader(folder.path(), "count_keys") else { return };
    // The arena of the last two is overwritten before their slots.
    let rings =
        [(64, 1 << 16, 1), (64, 1 << 16, 7), (64, 1 << 16, 500), (16, 1 << 16, 40), (256, 2_048, 3), (256, 4_096, 90)];
    for (capacity, arena_bytes, streams) in rings {
        let ring = Shm::new("late");
        let mut feed = Feed::begin(&ring, capacity, arena_bytes, streams);
        let mut random = Pcg64Mcg::seed_from_u64(streams as u64);
        let (mut prompt, mut slow) = (open(&ring, StartAt::Head), open(&ring, StartAt::Head));
        for step in 1..=600_u64 {
            // One busy stream, and quiet ones.
            let stream = if random.random_bool(0.5) { 0 } else { random.random_range(0..streams) };
            if random.random_bool(0.02) {
                feed.restart(stream);
            }
            feed.message(stream);
            assert_eq!(named(&mut prompt), 1, "the keys overwrite no message of a reader that keeps up");
            let held = named(&mut open(&ring, StartAt::Oldest));
            assert!(held > 0);
            if step % 97 == 0 {
                named(&mut slow);
                let middle = inspect(&ring).expect("a ring").head - capacity.min(arena_bytes / 64) / 2;
                for (start, count) in [(0, held), (middle, named(&mut open(&ring, StartAt::Sequence(middle))))] {
                    let counted = count_keys(&program, &ring, start, count).finish();
                    assert_eq!(
                        text(&counted.stdout),
                        format!("right {count} nameless 0 wrong 0\n"),
                        "{streams} streams"
                    );
                }
            }
        }
    }
}

#[test]
fn a_mirror_that_joins_a_quiet_feed_gives_each_key() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(program) = c_reader(folder.path(), "count_keys") else { return };
    let (ring, copy, address) = (Shm::new("late-source"), Shm::new("late-copy"), tcp_address());
    let mut feed = Feed::begin(&ring, 65_536, 1 << 20, 3);
    (0..30).for_each(|step| feed.message(step % 3));
    let _serve = serve(&ring, &address, &[]);
    // The publisher has noticed the server when it repeats the keys.
    until("a round of keys", || {
        feed.publisher.turn(monotonic_ns());
        (inspect(&ring).expect("a ring").head > 33).then_some(())
    });
    let _mirror = mirror(&address, &copy, "latest", &[]);
    until("the copy", || inspect(&copy).ok().filter(|copy| copy.head > 0));
    let status = json(&sluice(&["ring", "stat", copy.text(), "--json"]));
    assert_eq!((&status["held"], &status["head"]), (&0.into(), &36.into()), "{status}");
    assert!(text(&sluice(&["ring", "stat", copy.text()]).stdout).contains("(0 held)"));
    let mut follower = open(&copy, StartAt::Oldest);
    let mut in_c = count_keys(&program, &copy, 0, 6);
    (0..6).for_each(|step| feed.message(step % 3));
    let mut count = 0;
    until("six messages for both readers", || {
        feed.publisher.turn(monotonic_ns());
        count += named(&mut follower);
        in_c.ended().filter(|_| count == 6)
    });
    assert_eq!(text(&in_c.finish().stdout), "right 6 nameless 0 wrong 0\n");
}

/// The copy of a ring of an earlier release, which has the key no more.
#[test]
#[ignore = "slow"]
fn a_message_without_a_key_is_delivered_and_recorded() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(program) = c_reader(folder.path(), "count_keys") else { return };
    let (ring, copy) = (Shm::new("keyless-source"), Shm::new("keyless"));
    let source =
        BlobProducer::<FeedMeta>::create(&ring, &RingSettings { capacity: 64, ..RingSettings::default() }, 4_096);
    let geometry = *source.expect("made").geometry();
    let mut writer = RawWriter::create(&copy, &geometry, 100, 9, &RawSettings::default()).expect("made");
    for sequence in 1..=5 {
        let meta = FeedMeta { kind: FeedRecord::Message as u8, sequence, ..FeedMeta::default() };
        writer.write(&[meta.as_bytes(), &[0; 16]].concat(), b"body").expect("short");
    }
    writer.publish();
    // The mirror runs, so both readers wait for the key first.
    let in_c = count_keys(&program, &copy, 0, 5);
    let mut follower = open(&copy, StartAt::Oldest);
    for sequence in 1..=5 {
        let Received::Record { record, .. } = follower.recv(Wait::default(), BOUND).expect("readable") else {
            panic!("no message {sequence}")
        };
        assert_eq!((record.meta.sequence, record.stream), (sequence, None));
    }
    assert_eq!(text(&in_c.finish().stdout), "right 0 nameless 5 wrong 0\n");
    drop(writer);
    let store = folder.path().join("store").display().to_string();
    let recorded = sluice(&["ring", "record", copy.text(), "--out", &store]);
    assert!(recorded.status.success() && text(&recorded.stdout).contains("5 messages recorded"), "{recorded:?}");
    assert!(text(&recorded.stderr).contains("5 messages stored under \"unnamed/\""), "{recorded:?}");
    assert!(text(&sluice(&["store", "info", &store]).stdout).contains("unnamed/0x9/0/r0"));
    let again = sluice(&["ring", "record", copy.text(), "-o", &format!("{store}2"), "--json"]);
    assert_eq!(crate::support::command::json(&again)["recorded"], 5);
}

#[test]
fn a_recorder_that_was_lapped_ends_with_3() {
    // Only a later message of the same stream shows which messages are missing.
    for (missed_stream, line) in [(0, "messages overwritten"), (1, "records overwritten")] {
        let folder = tempfile::tempdir().expect("a folder");
        let (ring, store) = (Shm::new("lapped-recorder"), folder.path().display().to_string());
        let mut feed = Feed::begin(&ring, 64, 1 << 16, 1);
        feed.message(0);
        let mut recorder = Process::sluice(&["ring", "record", ring.text(), "--out", &store]);
        until("the first message", || {
            inspect(&ring).ok()?.readers.iter().any(|reader| reader.cursor == 3).then_some(())
        });
        recorder.halt();
        feed.streams.push((0, 0));
        feed.publisher.stream_begin(StreamId(1), &session(1), 0, 1, 0);
        (0..200).for_each(|_| feed.message(missed_stream));
        drop(feed);
        recorder.signal(Signal::SIGCONT);
        assert_eq!(recorder.wait().code(), Some(3));
        assert!(recorder.log().contains(line), "{}", recorder.log());
        let rows = text(&sluice(&["store", "query", &store]).stdout);
        assert_eq!(rows.contains("gap"), missed_stream == 0, "{rows}");
        let verdict = sluice(&["store", "coverage", &store]);
        assert_eq!(verdict.status.code(), Some(1));
        assert!(text(&verdict.stdout).contains("lost on this host"), "{verdict:?}");
        assert!(!text(&verdict.stdout).contains("every side"), "{verdict:?}");
        let tail = sluice(&["ring", "tail", ring.text(), "--store", &store, "--from", "oldest"]);
        assert_eq!(text(&tail.stdout).contains("neither in the ring"), missed_stream == 0, "{tail:?}");
    }
}

#[test]
fn a_stream_that_jumps_between_two_rings_has_a_gap() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(program) = c_reader(folder.path(), "print_gaps") else { return };
    let parts = tempfile::tempdir_in(crate::support::memory_folder()).expect("a folder");
    let single = Shm::new("jump");
    for (path, ring) in
        [(Path::new(single.text()), single.to_path_buf()), (parts.path(), parts.path().join("part-0-of-1"))]
    {
        let publish = |sequence: u64| {
            let mut feed = Feed::begin(&ring, 64, 1 << 16, 1);
            feed.streams[0].1 = sequence - 1;
            feed.message(0);
            feed
        };
        let mut feed = Some(publish(1));
        let settings = ConsumerSettings { follow: true, ..ConsumerSettings::default() };
        let mut follower = FeedFollower::open(path, StartAt::Oldest, &settings).expect("a feed");
        let mut in_c = c_readers::start(&program, &[path.to_str().expect("text"), "3"]);
        let steps =
            [("1..1 flags 0", Some(2)), ("2..2 flags 0", Some(9)), ("3..8 flags 4", None), ("9..9 flags 0", None)];
        for (index, (expected, next)) in steps.into_iter().enumerate() {
            let in_rust = until("a record", || match follower.recv(Wait::default(), BOUND).expect("readable") {
                Received::Record { record, .. } if record.record != Some(FeedRecord::StreamBegin) => {
                    let FeedMeta { sequence, flags, .. } = record.meta;
                    Some(format!("{sequence}..{} flags {flags}", record.gap_last.unwrap_or(sequence)))
                }
                _ => None,
            });
            let line = in_c.until("a line", |in_c| in_c.printed().lines().nth(index).map(String::from));
            assert_eq!([in_rust, line], [expected; 2]);
            if let Some(next) = next {
                drop(feed.take());
                feed = Some(publish(next));
            }
        }
        assert!(in_c.wait().success());
    }
}
