//! A feed from its store into its ring: every message once, in order, also for slow readers.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use sluice::internal::feed::arbiter::publish::{PublishedMessage, Publisher};
use sluice::internal::feed::generate::{Product, Settings};
use sluice::internal::feed::split::SideSplit;
use sluice::internal::history::{
    Begin, CursorReader, HistoryReader, HistorySettings, PlaySettings, Position, Save, play,
};
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::{ConsumerSettings, Received, StartAt, Wait};
use sluice::internal::store::{Reader, RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::sys::net::packet_socket;
use sluice::internal::units::{CaptureClock, Side, StreamId};
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
use sluice::internal::wire::framing::segment::SessionKey;

use crate::support::Process;
use crate::support::command::sluice;
use crate::support::feed::session;
use crate::support::memory_queue::{Faults, MemoryQueue, Pace};
use crate::support::pipeline::{Lines, PATIENT, Tampering, live_config, merged, reread, sides, start};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{BOUND, until, wait};

const GROUP: &str = "239.192.0.1:10378";

/// What a reader gave out.
#[derive(Default, Debug)]
struct Read {
    messages: BTreeMap<String, Vec<(u64, Vec<u8>)>>,
    gaps: BTreeMap<String, Vec<(u64, u64)>>,
    not_held: Vec<(u64, u64)>,
    from_store: u64,
    from_ring: u64,
    /// How often it went from the store to the ring.
    joined: u64,
}

/// Reads to the end of the producer, and calls `stop` after so many messages.
fn read(mut reader: HistoryReader, stop_after: u64, stop: impl Fn()) -> Read {
    let (mut read, mut messages, mut was_stored) = (Read::default(), 0, false);
    loop {
        let record = match reader.recv(Wait::default(), BOUND).expect("readable") {
            Received::Record { record, .. } => record,
            Received::Died => return read,
            Received::Stalled | Received::Resumed => continue,
            other => panic!("{other:?}"),
        };
        let key = record.stream.map(str::to_owned);
        match record.record.expect("a known kind") {
            FeedRecord::Message => {
                let is_stored = record.ring_sequence == 0;
                *(if is_stored { &mut read.from_store } else { &mut read.from_ring }) += 1;
                read.joined += u64::from(was_stored && !is_stored);
                was_stored = is_stored;
                let of_stream = read.messages.entry(key.expect("named")).or_default();
                of_stream.push((record.meta.sequence, record.body.to_vec()));
                messages += 1;
                if messages == stop_after {
                    stop();
                }
            }
            FeedRecord::Gap => {
                let gap = (record.meta.sequence, record.gap_last.expect("an end"));
                match record.meta.flags & FeedMeta::FLAG_NOT_HELD {
                    0 => read.gaps.entry(key.expect("named")).or_default().push(gap),
                    _ => read.not_held.push(gap),
                }
            }
            _ => {}
        }
    }
}

#[test]
#[ignore = "slow"]
fn history_of_a_running_feed_is_complete_for_a_stopped_reader() {
    let seed = 18;
    let directory = tempfile::tempdir().expect("a directory");
    let ring = Shm::new("history");
    let session = Settings { restarts: 0, idle_every: 0, ..Settings::new(Product::Deep, 60_000, seed) };
    let side = |delay_ns| SideSplit { loss: 0.04, delay_ns, jitter_ns: 40_000, ..SideSplit::default() };
    let sides = sides(&session, seed, &[side(0), side(15_000)]);
    let frames = 4 * 4_096;
    let queue = |packets: &Vec<_>| {
        MemoryQueue::new(packets.clone(), frames, frames as usize / 2, Pace::PerSecond(10_000), Faults::default())
    };
    let [a, b] = [queue(&sides.packets[0]), queue(&sides.packets[1])];
    let facts = vec![a.facts(), b.facts()];
    let feed = format!("{PATIENT}publish = \"{}\"\npublish_capacity = 4096\n", ring.text());
    let store = "segment = \"16MiB\"\nblock = \"128KiB\"\nblocks_in_flight = 32\n";
    let config = live_config(directory.path(), &Lines { protocol: "iex-tp", feed: &feed, store }, frames, GROUP);
    let path = config.stores[0].path.clone();
    let running = start(&config, BTreeMap::from([("a", vec![a]), ("b", vec![b])]), &Tampering::default());
    let open = || HistoryReader::open(ring.path(), &path, &Begin::Oldest, HistorySettings::default());
    let reader = until("ring and store", || open().ok());
    let file = ring.to_path_buf();
    let until_overrun = move || {
        let head = || sluice::internal::ring::inspect::inspect(&file).ok().map(|ring| ring.head);
        let Some(stopped_at) = head() else { return };
        wait("the ring is overrun or gone", || head().is_none_or(|head| head > stopped_at + 4 * 4_096));
    };
    let reader = std::thread::spawn(move || read(reader, 10_000, until_overrun));
    running.wait_for(&facts);
    let finished = running.stop();
    finished.balanced();
    let read = reader.join().expect("the reader ends well");
    let stored = reread(&path);
    let stored = merged(&stored);
    assert_eq!((stored.len(), read.messages.len()), (1, 1));
    let kept: BTreeMap<u64, _> =
        stored[0].messages.iter().map(|(sequence, late, body)| (*sequence, (*late, body))).collect();
    let messages = read.messages.values().next().expect("a stream");
    assert!(
        messages.is_sorted_by(|a, b| a.0 < b.0) && messages.iter().all(|(sequence, body)| kept[sequence].1 == body)
    );
    // On a busy host there are late fills. Those that the store had in time are in the place of their gap.
    let fills = messages.iter().filter(|(sequence, _)| kept[sequence].0).count();
    assert_eq!(messages.len() - fills, kept.values().filter(|(late, _)| !late).count());
    let numbers = |gaps: &[(u64, u64)]| gaps.iter().flat_map(|&(first, last)| first..=last).collect::<Vec<_>>();
    let mut unfilled = numbers(&stored[0].gaps);
    unfilled.retain(|sequence| messages.binary_search_by_key(sequence, |message| message.0).is_err());
    assert!(numbers(read.gaps.values().next().map_or(&[], Vec::as_slice)) == unfilled);
    assert_eq!(read.not_held, []);
    eprintln!("{} from the store, {} from the ring, joined {} times", read.from_store, read.from_ring, read.joined);
    assert!(read.from_store > 0, "the ring was never overrun: the test proves nothing");
}

/// A feed as an arbiter gives it to a ring and to a store.
struct Feed {
    ring: FeedPublisher,
    store: SyncStore,
    key: SessionKey,
}

impl Feed {
    fn begin(ring: &Shm, store: &std::path::Path, capacity: u64) -> Feed {
        let settings = PublishSettings {
            path: ring.path().into(),
            capacity,
            arena_bytes: 1 << 20,
            huge_pages: false,
            numa_node: None,
            stamp: StampOrigin::Software,
        };
        let settings_of_store =
            SyncSettings { block_bytes: 16 << 10, segment_bytes: 16 << 20, ..SyncSettings::default() };
        let mut feed = Feed {
            ring: FeedPublisher::new(settings),
            store: SyncStore::create(store, settings_of_store).expect("a store"),
            key: session(7),
        };
        feed.ring.start().expect("a ring");
        feed.ring.stream_begin(StreamId(0), &feed.key, 0, 1, 1);
        feed.store.stream_begin(StreamId(0), &feed.key, 0);
        feed
    }

    fn message(&mut self, sequence: u64, is_stored: bool) {
        let (stream, side, capture_ns, body) = (StreamId(0), Side::A, 1_000 * sequence as i64, sequence.to_le_bytes());
        let (clock, send_ns) = (CaptureClock::Recorder, None);
        self.ring.message(&PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body: &body });
        self.ring.turn(sequence as i64);
        if is_stored {
            self.store.append(&RecordMeta::message(stream, side, sequence, capture_ns), &body).expect("stored");
        }
    }

    fn gap(&mut self, first: u64, last: u64) {
        self.ring.gap(StreamId(0), first, last, 7);
        let meta = RecordMeta { kind: RecordKind::Gap, ..RecordMeta::message(StreamId(0), Side::A, first, 7) };
        self.store.append(&meta, &last.to_le_bytes()).expect("stored");
    }
}

#[test]
fn history_reports_messages_missing_in_ring_and_store() {
    let directory = tempfile::tempdir().expect("a directory");
    let ring = Shm::new("history-lost");
    let mut feed = Feed::begin(&ring, directory.path(), 256);
    // The store lost 101 to 200, the feed itself 301 to 310.
    (1..=300).for_each(|sequence| feed.message(sequence, !(101..=200).contains(&sequence)));
    feed.gap(301, 310);
    (311..=2_000).for_each(|sequence| feed.message(sequence, true));
    feed.store.flush().expect("written");
    let open = |begin| HistoryReader::open(ring.path(), directory.path(), &begin, HistorySettings::default());
    let [all, some, latest] =
        [Begin::Oldest, Begin::Sequence(1_990), Begin::Ring(StartAt::Latest)].map(|b| open(b).expect("opens"));
    drop(feed.ring);
    feed.store.close().expect("closed");
    let all = read(all, 0, || ());
    let sequences: Vec<u64> = all.messages.values().flatten().map(|(sequence, _)| *sequence).collect();
    let expected: Vec<u64> = (1..=100).chain(201..=300).chain(311..=2_000).collect();
    assert_eq!(sequences, expected);
    assert_eq!((all.not_held, all.gaps.into_values().flatten().collect()), (vec![(101, 200)], vec![(301, 310)]));
    let some = read(some, 0, || ());
    assert_eq!(
        some.messages.into_values().flatten().map(|(sequence, _)| sequence).collect::<Vec<_>>(),
        (1_990..=2_000).collect::<Vec<_>>()
    );
    assert_eq!(read(latest, 0, || ()).from_ring, 1);
}

#[test]
fn history_continues_at_the_cursor_of_the_last_reader() {
    let directory = tempfile::tempdir().expect("a directory");
    let (ring, store, cursor) =
        (Shm::new("history-tail"), directory.path().join("store"), directory.path().join("cursor"));
    let mut feed = Feed::begin(&ring, &store, 256);
    (1..=2_000).for_each(|sequence| feed.message(sequence, true));
    feed.store.flush().expect("written");
    let tail = |arguments: &[&str]| {
        let args = ["ring", "tail", ring.text(), "--json", "--store", store.to_str().expect("text")];
        let done = sluice(&[&args, arguments].concat());
        (
            done.status.code(),
            String::from_utf8(done.stdout).expect("text"),
            String::from_utf8(done.stderr).expect("text"),
        )
    };
    let sequences = |text: &str| -> Vec<u64> {
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        lines
            .filter(|line| line["kind"] == "message")
            .map(|line| line["sequence"].as_u64().expect("a number"))
            .collect()
    };
    let cursor = cursor.to_str().expect("text");
    let (code, text, errors) = tail(&["--from", "100", "--count", "500", "--cursor", cursor]);
    assert_eq!((code, sequences(&text)), (Some(0), (100..600).collect()), "{errors}");
    let (_, text, errors) = tail(&["--from", "100", "--idle", "200ms", "--cursor", cursor]);
    assert_eq!(sequences(&text), (600..=2_000).collect::<Vec<_>>(), "{errors}");
    // What comes meanwhile turns the ring seven times.
    (2_001..=4_000).for_each(|sequence| feed.message(sequence, true));
    feed.store.flush().expect("written");
    let (_, text, errors) = tail(&["--idle", "200ms", "--cursor", cursor]);
    assert_eq!(sequences(&text), (2_001..=4_000).collect::<Vec<_>>(), "{errors}");
    let (_, text, _) = tail(&["--from", "1970-01-01T00:00:00.003900Z", "--idle", "200ms"]);
    assert_eq!(sequences(&text), (3_900..=4_000).collect::<Vec<_>>());
    std::fs::write(cursor, "nothing").expect("written");
    let (code, _, errors) = tail(&["--cursor", cursor]);
    assert_eq!(code, Some(2), "{errors}");
    assert!(errors.contains("is not a cursor file"), "{errors}");
}

#[test]
#[ignore = "slow"]
fn history_repeats_only_the_messages_that_a_program_had_not_processed() {
    let directory = tempfile::tempdir().expect("a directory");
    let (ring, store) = (Shm::new("history-cursor"), directory.path().join("store"));
    let mut feed = Feed::begin(&ring, &store, 256);
    (1..=2_000).for_each(|sequence| feed.message(sequence, true));
    feed.store.flush().expect("written");
    let open = |name: &str, save| {
        let file = directory.path().join(name);
        let settings = HistorySettings::default();
        CursorReader::open(ring.path(), &store, &Begin::Oldest, settings, Some(&file), save).expect("opens")
    };
    // Reads a number of messages, the last ones as a batch. Returns the first and the last sequence.
    let read = |reader: &mut CursorReader, single: usize, batch: usize| {
        let mut sequences = Vec::new();
        while sequences.len() < single + batch {
            let got = match sequences.len() > single {
                true => reader.recv_more(Wait::default(), BOUND),
                false => reader.recv(Wait::default(), BOUND),
            };
            let Received::Record { record, .. } = got.expect("readable") else { panic!("no record") };
            sequences.extend((record.record == Some(FeedRecord::Message)).then_some(record.meta.sequence));
        }
        (sequences[0], sequences[single + batch - 1])
    };
    assert_eq!(read(&mut open("single", Save::EachSecond), 100, 0), (1, 100));
    let mut reader = open("single", Save::EachSecond);
    assert_eq!(read(&mut reader, 0, 50), (100, 149));
    drop(reader);
    let mut reader = open("single", Save::EachSecond);
    assert_eq!(read(&mut reader, 1, 50), (100, 150));
    reader.finish().expect("written");
    drop(reader);
    assert_eq!(read(&mut open("single", Save::EachSecond), 1, 0), (151, 151));
    // The reader never writes the position itself, also not after a second.
    let mut reader = open("manual", Save::OnRequest);
    assert_eq!(read(&mut reader, 10, 0), (1, 10));
    reader.save().expect("written");
    std::thread::sleep(Duration::from_millis(1_100));
    assert_eq!(read(&mut reader, 10, 0), (11, 20));
    drop(reader);
    assert_eq!(read(&mut open("manual", Save::OnRequest), 1, 0), (11, 11));
    // After a second it does, while it waits too.
    let mut reader = open("waiting", Save::EachSecond);
    assert_eq!(read(&mut reader, 2_000, 0), (1, 2_000));
    while reader.recv(Wait::default(), Duration::from_millis(1_500)).expect("readable") != Received::TimedOut {}
    let saved = || Position::read(&directory.path().join("waiting")).expect("a cursor");
    wait("its thread has written the file", || saved().is_some_and(|position| position.sequence == 2_000));
    std::fs::copy(directory.path().join("waiting"), directory.path().join("crashed")).expect("written");
    let mut reader = open("crashed", Save::EachSecond);
    feed.message(2_001, true);
    assert_eq!(read(&mut reader, 1, 0), (2_001, 2_001));
}

/// A record's fixed part, stream, body and, of a gap, last sequence.
type Record = (FeedMeta, Option<String>, Vec<u8>, Option<u64>);

/// Every record of a ring but the streams' repeated beginnings, without the numbers that are the ring's own.
fn all_of(mut ring: FeedFollower) -> Vec<Record> {
    let mut records = Vec::new();
    loop {
        match ring.recv(Wait::default(), BOUND).expect("readable") {
            Received::Record { record, .. } => {
                if record.meta.flags & FeedMeta::FLAG_REPEATED == 0 {
                    let meta = FeedMeta { stream_index: 0, ..record.meta };
                    records.push((meta, record.stream.map(str::to_owned), record.body.to_vec(), record.gap_last));
                }
            }
            Received::Died => return records,
            Received::Stalled | Received::Resumed => {}
            other => panic!("{other:?}"),
        }
    }
}

/// Plays a store as fast as one reader takes it.
fn played(store: &Path, ring: &Shm) -> Vec<Record> {
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let open = || FeedFollower::open(ring.path(), StartAt::Oldest, &ConsumerSettings::default());
            all_of(until("the ring", || open().ok()))
        });
        let settings = PlaySettings {
            capacity: 256,
            arena_bytes: 1 << 16,
            pace: packet_socket::Pace::Flat,
            silence_ns_max: None,
            readers: 1,
        };
        let mut answer = sluice::store::Answer::open(store, &Default::default()).expect("opens");
        let (played, left_out) =
            play(&mut answer, (None, false), ring.path(), &settings, &mut |_| true).expect("plays");
        assert_eq!(left_out.messages, 0);
        assert_eq!((played.finished, played.too_long, played.damage), (true, 0, 0));
        reader.join().expect("the reader ends well")
    })
}

fn recorder(ring: &Shm, store: &Path) -> Process {
    Process::sluice(&["ring", "record", ring.text(), "--flush", "20ms", "--out", store.to_str().expect("text")])
}

#[test]
fn history_recorded_from_a_ring_survives_a_kill_and_plays_as_it_was() {
    let directory = tempfile::tempdir().expect("a directory");
    let [store, recorded] = ["store", "recorded"].map(|name| directory.path().join(name));
    let ring = Shm::new("history-record");
    let mut feed = Feed::begin(&ring, &store, 4_096);
    let original = FeedFollower::open(ring.path(), StartAt::Oldest, &ConsumerSettings::default()).expect("opens");
    let first = recorder(&ring, &recorded);
    (1..=1_000).for_each(|sequence| feed.message(sequence, true));
    feed.gap(1_001, 1_010);
    let stored = || {
        let reader = Reader::open(&recorded).ok()?;
        Some(reader.streams().first()?.sequences?.1)
    };
    wait("the flush", || stored() == Some(1_000));
    first.kill();
    // The store has the flushed records. The ring still has those that came while no recorder was running.
    assert_eq!(stored(), Some(1_000));
    (1_011..=2_000).for_each(|sequence| feed.message(sequence, true));
    let mut second = recorder(&ring, &recorded);
    (2_001..=3_000).for_each(|sequence| feed.message(sequence, true));
    feed.ring.stream_end(StreamId(0), 9);
    let end = RecordMeta { kind: RecordKind::StreamEnd, ..RecordMeta::message(StreamId(0), Side::A, 0, 9) };
    feed.store.append(&end, &[]).expect("stored");
    feed.ring.turn(0);
    // The second recorder must have the ring before that goes.
    wait("the recorder reads the ring", || {
        sluice::internal::ring::inspect::inspect(ring.path())
            .is_ok_and(|seen| seen.readers.iter().any(|r| r.pid == second.id()))
    });
    drop(feed.ring);
    feed.store.close().expect("closed");
    wait("the last flush", || stored() == Some(3_000));
    second.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(second.wait().success());
    let original = all_of(original);
    assert_eq!(original.len(), 1 + 2_990 + 1 + 1);
    let again = played(&recorded, &Shm::new("history-played"));
    assert!(again == original, "{} records played, {} recorded", again.len(), original.len());
    // The feed's own store plays as the same feed; a store has no source of its streams' beginnings.
    let of_store = played(&store, &Shm::new("history-feed"));
    let messages = |records: &[Record]| -> Vec<_> {
        let messages = records.iter().filter(|(meta, ..)| meta.kind == FeedRecord::Message as u8);
        messages.map(|(meta, key, body, _)| (meta.sequence, meta.capture_ns, key.clone(), body.clone())).collect()
    };
    assert_eq!(messages(&of_store), messages(&original));
}

#[test]
fn history_plays_at_its_own_pace_into_a_ring() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().join("store");
    let mut writer = SyncStore::create(&store, SyncSettings::default()).expect("a store");
    writer.stream_begin(StreamId(0), &session(7), 0);
    // Ten messages in 9 s of the store's time, after a night of silence.
    for sequence in 1..=10_u64 {
        let capture_ns = sequence as i64 * 1_000_000_000 + if sequence > 5 { 50_000_000_000_000 } else { 0 };
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, capture_ns);
        writer.append(&meta, b"body").expect("stored");
    }
    writer.close().expect("closed");
    let ring = Shm::new("history-pace");
    let play = ["ring", "play", store.to_str().expect("text"), ring.text()];
    let mut player =
        Process::sluice(&[&play[..], &["--speed", "20", "--silence-max", "1s", "--readers", "1"]].concat());
    let tail = sluice(&["ring", "tail", ring.text(), "--follow", "--from", "oldest", "--json", "--count", "11"]);
    let text = String::from_utf8(tail.stdout).expect("text");
    assert_eq!(text.lines().filter(|line| line.contains("\"kind\":\"message\"")).count(), 10, "{text}");
    assert!(player.wait().success());
    assert!(player.printed().contains("10 messages played"));
}
