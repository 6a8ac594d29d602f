//! Readers in Rust and C get each message once when the copies of a feed get new files, and count what the mirrors have not proved.

use std::path::PathBuf;

use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::raw::RawReader;
use sluice::internal::ring::{ConsumerSettings, FeedFollower, FeedRecord, Received, StampOrigin, StartAt, Wait};
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::framing::segment::{Protocol, SessionId, SessionKey};

use super::*;
use crate::ring::c_readers::{C, compile, finish, start, wait_for_readers};
use crate::support::wait::{BOUND, together};

/// Messages of each part between two checks.
const STEP: u64 = 10;

/// One ring of a live feed, with its server and its mirror.
struct Part {
    source: PathBuf,
    copy: PathBuf,
    bind: String,
    publisher: Option<FeedPublisher>,
    server: Option<Process>,
    mirror: Option<Process>,
    sequence: u64,
}

impl Part {
    /// Each ring has a stream of its own, so that no sequence number shows a loss.
    fn start_source(&mut self, channel: u32) {
        let mut publisher = FeedPublisher::new(PublishSettings {
            path: self.source.clone(),
            capacity: 256,
            arena_bytes: 1 << 16,
            huge_pages: false,
            numa_node: None,
            stamp: StampOrigin::Software,
        });
        publisher.start().expect("a ring");
        let key = SessionKey { protocol: Protocol::IexTp, protocol_id: 0x8004, channel, session: SessionId::default() };
        publisher.stream_begin(StreamId(0), &key, 0, 1, 0);

        (self.publisher, self.sequence) = (Some(publisher), 0);
        self.server = Some(serve(&self.source, &self.bind, &[]));
    }

    fn start_mirror(&mut self) {
        self.mirror = Some(mirror(&self.bind, &self.copy, "resume", &[]));
    }

    /// Publishes messages whose capture times count on from `sent`.
    fn send(&mut self, sent: &mut u64) {
        let publisher = self.publisher.as_mut().expect("started");
        for _ in 0..STEP {
            (self.sequence, *sent) = (self.sequence + 1, *sent + 1);
            publisher.message(&PublishedMessage {
                stream: StreamId(0),
                side: Side::A,
                sequence: self.sequence,
                capture_ns: *sent as i64,
                clock: CaptureClock::Recorder,
                send_ns: None,
                body: b"body",
            });
        }
        publisher.turn(0);
    }

    /// As a capture that serves its own ring: the ring's lock outlasts the server.
    fn stop_source(&mut self) {
        self.publisher.as_mut().expect("started").finish();
        self.server.take().expect("started").terminate();
        until("the mirror has the end", || {
            RawReader::open(&self.copy, false).ok().filter(|copy| copy.state().has_ended)
        });
        self.publisher = None;
    }

    fn crash_source(&mut self) {
        self.server.take().expect("started").kill();
        self.publisher = None;
    }

    fn stop_mirror(&mut self) {
        self.mirror.take().expect("started").terminate();
    }

    fn delete_copy(&mut self) {
        self.stop_mirror();
        std::fs::remove_file(&self.copy).expect("a copy");
    }
}

type Event = fn(&mut Part);

/// What happens to each part before the next messages, and how many records its readers count for that.
const EVENTS: [(&str, Event, u64); 6] = [
    ("nothing", |_| (), 0),
    ("a deleted copy", Part::delete_copy, 0),
    ("a clean restart", Part::stop_source, 0),
    (
        "a clean restart of both ends",
        |part| [Part::stop_source, Part::stop_mirror].iter().for_each(|step| step(part)),
        0,
    ),
    ("a crash", Part::crash_source, 1),
    (
        "a deleted copy and a crash",
        |part| [Part::delete_copy, Part::crash_source].iter().for_each(|step| step(part)),
        1,
    ),
];

/// Reads so many messages, and returns the sum of their capture times.
fn read(reader: &mut FeedFollower, messages: u64) -> u64 {
    let mut next_time = || loop {
        match reader.recv(Wait::default(), BOUND) {
            Ok(Received::Record { record, .. }) if record.record == Some(FeedRecord::Message) => {
                return record.meta.capture_ns as u64;
            }
            Ok(event) => assert!(!matches!(event, Received::TimedOut | Received::Replaced { followed: false, .. })),
            // On a busy host, the mirror of one part can be seconds ahead.
            Err(error) => assert!(error.is_of_part(), "{error}"),
        }
    };
    (0..messages).map(|_| next_time()).sum()
}

fn play(program: &Path, names: &[&str]) {
    let (sources, copies) = (Shm::new("sources"), Shm::new("copies"));
    [&sources, &copies].into_iter().try_for_each(|folder| std::fs::create_dir(folder.path())).expect("folders");
    let part = |name: &&str| {
        let (source, copy, bind) = (sources.join(name), copies.join(name), tcp_address());
        Part { source, copy, bind, publisher: None, server: None, mirror: None, sequence: 0 }
    };
    let mut parts = Vec::from_iter(names.iter().map(part));
    let mut channels = 1..;
    let mut start_all = |parts: &mut [Part]| {
        for part in parts {
            if part.publisher.is_none() {
                part.start_source(channels.next().expect("no end"));
            }
            if part.mirror.is_none() {
                part.start_mirror();
            }
        }
    };
    start_all(&mut parts);

    let path = if names.len() == 1 { parts[0].copy.clone() } else { copies.to_path_buf() };
    let step = STEP * names.len() as u64;
    let mut rust =
        until("the copies", || FeedFollower::open(&path, StartAt::Oldest, &ConsumerSettings::default()).ok());
    let c = start(program, &[path.to_str().expect("ASCII"), &step.to_string(), &EVENTS.len().to_string()]);
    parts.iter().for_each(|part| wait_for_readers(&part.copy, [&c]));

    let (mut sent, mut sum, mut lapped) = (0, 0, 0);
    for (line, (name, event, counted)) in EVENTS.into_iter().enumerate() {
        parts.iter_mut().for_each(event);
        start_all(&mut parts);
        parts.iter_mut().for_each(|part| part.send(&mut sent));
        lapped += counted * names.len() as u64;

        sum += read(&mut rust, step);
        assert_eq!((sum, rust.lapped()), (sent * (sent + 1) / 2, lapped), "Rust, {names:?}, after {name}");
        let printed = until("a line of C", || c.printed().split_inclusive('\n').nth(line).map(str::to_owned));
        assert_eq!(printed, format!("sum {sum} missing {lapped} lapped {lapped}\n"), "C, {names:?}, after {name}");
    }
    finish(c);
}

#[test]
#[ignore = "slow"]
fn readers_of_copies_get_each_message_once_and_count_each_unproved_end() {
    let folder = tempfile::tempdir().expect("a directory");
    let Some(programs) = compile(folder.path(), C, "dataplane/tests/c/count_losses.c") else { return };
    // The last program has the checks of its memory.
    let program = programs.last().expect("three programs");
    together([&["ring"][..], &["part-0-of-2", "part-1-of-2"]], |names| play(program, names));
}
