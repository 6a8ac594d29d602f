//! Very many short streams share few numbers. Each record keeps its own key.

use std::path::Path;
use std::time::Duration;

use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::{ConsumerSettings, Received, StartAt, Wait};
use sluice::internal::store::{QueryResult, Reader, RecordKind, Select};
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::feed_record::{FeedRecord, StampOrigin};

use super::*;
use crate::support::feed::session;
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{Deadline, wait};

/// More than a segment and a ring have room for.
const STREAMS: u64 = 6_000;

/// Sessions of two messages, each with its end. The name of the session is the body of its messages.
fn sessions(count: u64) -> impl Iterator<Item = (i64, Vec<u8>)> {
    let packets = (0..count).flat_map(|number| {
        let name: [u8; 10] = format!("S{number:09}").into_bytes().try_into().unwrap();
        let message = [&[0, 10], &name[..]].concat();
        [[mold::header(&name, 1, 2), message.clone(), message].concat(), mold::header(&name, 3, 0xffff)]
    });
    (0..).zip(packets).map(|(at, packet)| (at * 1_000_000, frame(1, &packet)))
}

/// Asserts that the store has each message of `count` sessions under its own key.
fn has_sessions(store: &Path, count: u64) {
    let mut reader = Reader::open(store).unwrap();
    assert_eq!(reader.streams().iter().filter(|stream| stream.data_records == 2).count() as u64, count);
    let keys: Vec<String> = reader.streams().iter().map(|stream| stream.key.clone()).collect();
    let mut query = reader.query(Select::All);
    while let Some(result) = query.step().unwrap() {
        let QueryResult::Record(found) = result else { panic!("{result:?}") };
        if found.header.kind == RecordKind::Message {
            assert_eq!(keys[found.stream], format!("moldudp64/{}/r0", text(found.body)));
        }
    }
}

#[test]
#[ignore = "slow"]
fn thousands_of_sessions_are_stored_in_segments_with_a_limited_table() {
    for writer in WRITERS {
        let folder = Folder::new();
        folder.store_frames(writer, "moldudp64", sessions(STREAMS));
        has_sessions(&folder.path("s"), STREAMS);
        assert_eq!(folder.segments().len(), 2, "{writer}");
        if writer == "run" {
            let report = std::fs::read_to_string(folder.path("report.json")).unwrap();
            assert!(report.matches("moldudp64/S").count() < 1000, "the status has only the latest streams");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_recorder_of_a_played_store_gets_the_key_of_each_session() {
    let (folder, ring) = (Folder::new(), Shm::new("store-sessions"));
    folder.store_frames("arbitrate", "moldudp64", sessions(STREAMS));
    let mut player = folder.spawn(&format!("ring play s {} --flat-out", ring.display()));
    wait("a recording", || folder.output(&format!("ring record {} --out recorded", ring.display())).status.success());
    player.wait();
    has_sessions(&folder.path("recorded"), STREAMS);
}

#[test]
fn a_reader_with_a_cursor_does_not_repeat_the_ended_sessions_of_the_ring() {
    let (folder, ring) = (Folder::new(), Shm::new("store-cursor"));
    folder.store_frames("arbitrate", "moldudp64", sessions(200));
    let messages = |limit: &str| {
        let (mut player, deadline) =
            (folder.spawn(&format!("ring play s {} --flat-out", ring.display())), Deadline::new());
        folder.wait_for_ring(&ring);
        let tail = format!("ring tail {} --store s --from oldest --cursor cursor --json{limit}", ring.display());
        let lines = rows(&text(&folder.output(&tail).stdout));
        // A quick reader can come and go between two checks of the player, which then still waits for one.
        while player.ended().is_none() {
            deadline.check("the player ends");
            folder.output(&format!("ring tail {} --idle 100ms", ring.display()));
        }
        lines.iter().filter(|row| row["kind"] == "message").count()
    };
    // Some sessions have ended when the first reader stops.
    let (first, second) = (messages(" --count 500"), messages(""));
    assert!((200..400).contains(&first) && first + second == 400, "{first} and {second}");
}

#[test]
fn a_reader_that_missed_a_beginning_never_gets_the_key_of_an_earlier_stream() {
    let ring = Shm::new("store-indexes");
    let (path, stamp) = (ring.to_path_buf(), StampOrigin::File);
    let settings =
        PublishSettings { path, capacity: 64, arena_bytes: 1 << 17, huge_pages: false, numa_node: None, stamp };
    let mut publisher = FeedPublisher::new(settings);
    publisher.start().unwrap();
    let mut follower = FeedFollower::open(&ring, StartAt::Oldest, &ConsumerSettings::default()).unwrap();
    let (stream, mut named, mut nameless) = (StreamId(0), 0, 0);
    for run in 0..STREAMS as u32 {
        publisher.stream_begin(stream, &session(1), run, 1, 0);
        // In the last runs, the ring overwrites the beginning before it is read.
        for sequence in 1..if run < 5_900 { 2 } else { 100 } {
            let (side, clock, body) = (Side::A, CaptureClock::Recorder, &run.to_le_bytes());
            publisher.message(&PublishedMessage { stream, side, sequence, capture_ns: 0, clock, send_ns: None, body });
        }
        publisher.stream_end(stream, 0);
        publisher.turn(0);
        while let Received::Record { record, .. } = follower.recv(Wait::Spin, Duration::ZERO).unwrap() {
            assert!(record.meta.stream_index < 4_096);
            match record.stream.filter(|_| record.record == Some(FeedRecord::Message)) {
                Some(key) => {
                    assert!(key.ends_with(&format!("/r{run}")), "{key} in run {run}");
                    named += 1;
                }
                None => nameless += u32::from(record.stream.is_none()),
            }
        }
    }
    assert!(named > 5_900 && nameless == 0, "{named} and {nameless}");
}
