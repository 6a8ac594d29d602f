//! Parts and worker on one thread, with a real ring. So each test decides when the worker runs.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};
use sluice_base::wire::framing::segment::{Protocol, SessionId};

use super::*;
use crate::feed::follow::FeedFollower;
use crate::feed::publish::publisher;
use crate::{ConsumerSettings, Received, StartAt, Wait};

/// Records of each link.
const LINK_RECORDS: u64 = 64 + 64 * PACKET_RECORDS as u64;

#[derive(PartialEq, Debug)]
enum Seen {
    Begin(u64),
    /// Messages without a gap, from the first to the last.
    Messages(u64, u64),
    Gap(u64, u64),
    End,
}

struct Rig {
    worker: PublishWorker,
    parts: [Box<dyn Publisher>; 2],
    reader: FeedFollower,
    _folder: tempfile::TempDir,
}

fn key(channel: u32) -> SessionKey {
    SessionKey { protocol: Protocol::IexTp, protocol_id: 0x8004, channel, session: SessionId::default() }
}

fn body(sequence: u64, bytes: usize) -> Vec<u8> {
    (0..bytes as u64).map(|at| (sequence * 31 + at % 251) as u8).collect()
}

impl Rig {
    /// The second part continues a store, whose next run is 5.
    fn new() -> Rig {
        let folder = tempfile::tempdir_in("/dev/shm").expect("a folder");
        let path = folder.path().join("ring");
        let text = format!(
            "[[feed]]\nname = \"f\"\nprotocol = \"iex-tp\"\ncore = \"c\"\nside = []\nwindow = 64\nlink = 64\n\
             publish = {path:?}\npublish_arena = \"4MiB\""
        );
        let feed = config::parse(&text).expect("parses").feeds.remove(0);
        let doorbell = || Doorbell::new().expect("an eventfd");
        let mut worker = PublishWorker::new("f", publisher(&feed).expect("it publishes"), doorbell());
        let mut parts = [0, 5].map(|run| worker.add_part(&feed, doorbell(), Box::new(move |_| run)));
        parts.iter_mut().for_each(|part| part.start().expect("starts"));
        worker.ring.start().expect("a ring");
        let reader = FeedFollower::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("opens");
        Rig { worker, parts, reader, _folder: folder }
    }

    fn send(&mut self, part: usize, stream: u32, sequences: std::ops::RangeInclusive<u64>, bytes: usize) {
        for sequence in sequences {
            self.parts[part].message(&PublishedMessage {
                stream: StreamId(stream),
                side: Side::B,
                sequence,
                capture_ns: 7,
                clock: CaptureClock::Recorder,
                send_ns: Some(6),
                body: &body(sequence, bytes),
            });
        }
    }

    /// Runs the parts and the worker until the links are empty.
    fn settle(&mut self) {
        loop {
            self.parts.iter_mut().for_each(|part| part.turn(0));
            if self.worker.publish(0) == 0 {
                return;
            }
        }
    }

    /// The records of each stream, by its name. Each message must have its body, of `bytes` bytes.
    fn read(&mut self, bytes: usize) -> BTreeMap<String, Vec<Seen>> {
        let mut streams: BTreeMap<String, Vec<Seen>> = BTreeMap::new();
        while self.reader.lag() > 0 {
            let Received::Record { record, .. } = self.reader.recv(Wait::Spin, Duration::ZERO).expect("reads") else {
                continue;
            };
            let (seen, meta) = (streams.entry(record.stream.expect("a name").into()).or_default(), record.meta);
            match record.record.expect("a known kind") {
                FeedRecord::StreamBegin if meta.flags == FeedMeta::FLAG_REPEATED => {}
                FeedRecord::StreamBegin => seen.push(Seen::Begin(meta.sequence)),
                FeedRecord::Gap => seen.push(Seen::Gap(meta.sequence, record.gap_last.expect("an end"))),
                FeedRecord::StreamEnd => seen.push(Seen::End),
                FeedRecord::SideState => {}
                FeedRecord::Message => {
                    assert!(record.body == body(meta.sequence, bytes), "message {}", meta.sequence);
                    assert_eq!((meta.side, meta.capture_ns, meta.send_ns), (1, 7, 6));
                    match seen.last_mut() {
                        Some(Seen::Messages(_, last)) if *last + 1 == meta.sequence => *last += 1,
                        _ => seen.push(Seen::Messages(meta.sequence, meta.sequence)),
                    }
                }
            }
        }
        streams
    }
}

#[test]
fn parts_with_the_same_stream_number_stay_apart() {
    let mut rig = Rig::new();
    rig.parts[0].stream_begin(StreamId(0), &key(1), 0, 1, 5);
    rig.parts[1].stream_begin(StreamId(0), &key(2), 1, 101, 5);
    for round in 0..10 {
        rig.send(0, 0, 1 + 3 * round..=3 + 3 * round, 20);
        rig.send(1, 0, 101 + round..=101 + round, 20);
        rig.settle();
    }
    rig.parts[0].stream_end(StreamId(0), 8);
    rig.parts[1].gap(StreamId(0), 111, 119, 8);
    rig.send(1, 0, 120..=120, 20);
    rig.settle();
    let first = vec![Seen::Begin(1), Seen::Messages(1, 30), Seen::End];
    let second = vec![Seen::Begin(101), Seen::Messages(101, 110), Seen::Gap(111, 119), Seen::Messages(120, 120)];
    assert_eq!(rig.read(20), [(format!("{}/r0", key(1)), first), (format!("{}/r6", key(2)), second)].into());
    let marks: u64 = rig.parts.iter().map(|part| part.counts().marks).sum();
    assert_eq!(marks, rig.worker.ring.counts().marks);
}

#[test]
fn a_full_link_makes_one_gap_and_loses_no_event() {
    let mut rig = Rig::new();
    rig.parts[0].stream_begin(StreamId(0), &key(1), 0, 1, 5);
    rig.send(0, 0, 1..=1_000, 20);
    rig.parts[0].gap(StreamId(0), 1_001, 1_010, 8);
    rig.send(0, 0, 1_011..=2_000, 20);
    rig.parts[0].stream_end(StreamId(0), 8);
    // The next stream has the same number, and its sequence continues the gap.
    rig.parts[0].stream_begin(StreamId(0), &key(2), 0, 2_001, 9);
    rig.send(0, 0, 2_001..=2_005, 20);
    rig.settle();
    rig.send(0, 0, 2_006..=2_009, 20);
    rig.settle();
    let sent = LINK_RECORDS - 1;
    let first = vec![Seen::Begin(1), Seen::Messages(1, sent), Seen::Gap(sent + 1, 2_000), Seen::End];
    let second = vec![Seen::Begin(2_001), Seen::Gap(2_001, 2_005), Seen::Messages(2_006, 2_009)];
    assert_eq!(rig.read(20), [(format!("{}/r0", key(1)), first), (format!("{}/r0", key(2)), second)].into());
    let counts = rig.parts[0].counts();
    assert_eq!((counts.messages, counts.refused), (sent + 4, 1_990 - sent + 5));
}

#[test]
fn the_longest_message_fits_the_smallest_link_at_each_position() {
    const BYTES: usize = BODY_BYTES_MAX - 1;
    let mut rig = Rig::new();
    rig.parts[1].stream_begin(StreamId(3), &key(1), 0, 1, 5);
    for sequence in 1..=9 {
        rig.send(1, 3, sequence..=sequence, BYTES);
        rig.settle();
    }
    // The queue of bodies holds two of them.
    rig.send(1, 3, 10..=14, BYTES);
    rig.settle();
    let seen: Vec<Seen> = rig.read(BYTES).into_values().flatten().collect();
    assert_eq!(seen, [Seen::Begin(1), Seen::Messages(1, 11), Seen::Gap(12, 14)]);
}

#[test]
fn the_worker_is_drained_only_after_the_last_record_of_each_part() {
    let mut rig = Rig::new();
    rig.parts[0].finish();
    rig.parts[1].stream_begin(StreamId(0), &key(1), 0, 1, 5);
    rig.send(1, 0, 1..=1_000, 0);
    rig.parts[1].stream_end(StreamId(0), 8);
    rig.parts[1].finish();
    while rig.worker.publish(0) > 0 {}
    assert!(!rig.worker.drained(), "the gap and the end still wait in the part");
    rig.settle();
    assert!(rig.worker.drained());
    let seen: Vec<Seen> = rig.read(0).into_values().flatten().collect();
    assert_eq!(seen[2..], [Seen::Gap(LINK_RECORDS, 1_000), Seen::End]);
}
