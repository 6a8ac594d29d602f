//! A feed that several cores write is one feed for its readers, also when the number of cores changes.

mod commands;
mod history;
mod live;
mod strategy;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use sluice::internal::ring::ConsumerSettings;
use sluice::internal::ring::feed::follow::Followed;
use sluice::internal::ring::link::note_of;

use super::*;

const CHANNELS: usize = 4;

/// Where a capture writes.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Cores {
    One,
    /// A store and a ring for each core.
    Parts(usize),
    /// A store for each core, and one ring.
    OneRing(usize),
}

fn key(channel: usize) -> String {
    format!("moldudp64/CHANNEL-0{channel}/r0")
}

/// Writes what the service writes. Channel `i` belongs to core `i` modulo the number of cores.
struct Capture {
    stores: Vec<SyncStore>,
    /// A ring is `None` after its producer has ended.
    rings: Vec<Option<FeedPublisher>>,
    begun: BTreeSet<usize>,
    /// Is added to all capture times.
    clock_ns: i64,
    last_ns: i64,
}

impl Capture {
    /// Without `ring`, it only stores. Each ring holds 256 records.
    fn start(site: &Site, ring: Option<&Shm>, cores: Cores) -> Capture {
        let (Cores::Parts(count) | Cores::OneRing(count)) = cores else {
            return Capture::of(vec![site.store.clone()], ring.map(|ring| ring.to_path_buf()), ring);
        };
        let stores = (0..count).map(|part| site.store.join(format!("part-{part}"))).collect();
        let capture = match ring.filter(|_| cores == Cores::Parts(count)) {
            Some(folder) => Capture::of(stores, (0..count).map(|k| folder.join(format!("part-{k}-of-{count}"))), ring),
            None => Capture::of(stores, ring.map(|ring| ring.to_path_buf()), ring),
        };
        let most =
            fs::read_to_string(site.store.join("parts")).map_or(0, |text| text.trim().parse().expect("a number"));
        fs::write(site.store.join("parts"), format!("{}\n", count.max(most))).expect("written");
        capture
    }

    fn of(stores: Vec<PathBuf>, rings: impl IntoIterator<Item = PathBuf>, old: Option<&Shm>) -> Capture {
        let settings = SyncSettings { block_bytes: 16 << 10, segment_bytes: 1 << 20, ..SyncSettings::default() };
        let stores = stores.iter().map(|path| SyncStore::create(path, settings).expect("a store")).collect();
        let rings = Vec::from_iter(rings);
        // As the capture does, it keeps the notes of rings whose names stay.
        if let Some(old) = old.filter(|_| !rings.iter().all(|ring| note_of(ring).is_symlink())) {
            _ = fs::remove_file(old.path()).or_else(|_| fs::remove_dir_all(old.path()));
            _ = fs::remove_file(note_of(old));
        }
        let rings = rings.into_iter().map(|path| Some(publisher(path))).collect();
        Capture { stores, rings, begun: BTreeSet::new(), clock_ns: 0, last_ns: 0 }
    }

    fn store(&mut self, channel: usize, kind: RecordKind, sequence: u64, body: &[u8]) {
        let meta =
            RecordMeta { kind, ..RecordMeta::message(StreamId(channel as u32), Side::A, sequence, self.last_ns) };
        let part = channel % self.stores.len();
        self.stores[part].append(&meta, body).expect("stored");
    }

    fn ring(&mut self, channel: usize) -> Option<&mut FeedPublisher> {
        let part = channel % self.rings.len().max(1);
        self.rings.get_mut(part)?.as_mut()
    }

    /// The ring's own number of a channel. The rings of all parts begin with 0.
    fn id(&self, channel: usize) -> StreamId {
        StreamId((channel / self.rings.len().max(1)) as u32)
    }

    fn send(&mut self, channel: usize, sequences: RangeInclusive<u64>) {
        for sequence in sequences {
            let (capture_ns, stream) = (FIRST_DAY.time(sequence) + self.clock_ns, self.id(channel));
            self.last_ns = capture_ns;
            if self.begun.insert(channel) {
                let (part, (session, _)) = (channel % self.stores.len(), parse_key(&key(channel)).expect("a key"));
                self.stores[part].stream_begin_key(StreamId(channel as u32), &key(channel));
                self.store(channel, RecordKind::StreamBegin, sequence, &[]);
                self.ring(channel)
                    .into_iter()
                    .for_each(|ring| ring.stream_begin(stream, &session, 0, sequence, capture_ns));
            }
            let body = &Stream { content: channel as u8, ..FIRST_DAY }.body(sequence);
            self.store(channel, RecordKind::Message, sequence, body);
            if let Some(ring) = self.ring(channel) {
                let (side, clock, send_ns) = (Side::A, CaptureClock::Recorder, None);
                ring.message(&PublishedMessage { stream, side, sequence, capture_ns, clock, send_ns, body });
                ring.turn(0);
            }
        }
    }

    /// Sends these messages on all channels, in turns.
    fn send_all(mut self, sequences: RangeInclusive<u64>) -> Capture {
        sequences.for_each(|sequence| (0..CHANNELS).for_each(|channel| self.send(channel, sequence..=sequence)));
        self
    }

    fn flush(mut self) -> Capture {
        self.stores.iter_mut().for_each(|store| store.flush().expect("written"));
        self
    }

    /// Ends all streams, and then the stores and the rings.
    fn stop(mut self) {
        for channel in std::mem::take(&mut self.begun) {
            let (stream, last_ns) = (self.id(channel), self.last_ns);
            self.store(channel, RecordKind::StreamEnd, 0, &[]);
            if let Some(ring) = self.ring(channel) {
                ring.stream_end(stream, last_ns);
                ring.turn(0);
            }
        }
        self.stores.into_iter().for_each(|store| drop(store.close().expect("closed")));
    }
}

fn publisher(path: PathBuf) -> FeedPublisher {
    fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
    let (stamp, arena_bytes) = (StampOrigin::Software, 1 << 18);
    let mut ring = FeedPublisher::new(PublishSettings {
        path,
        capacity: 256,
        arena_bytes,
        huge_pages: false,
        numa_node: None,
        stamp,
    });
    ring.start().expect("a ring");
    ring
}

/// The [`Ranges`] of each channel, and the errors after which the reader has continued.
#[derive(Default)]
struct Got {
    channels: BTreeMap<String, Ranges>,
    errors: Vec<String>,
}

impl Got {
    fn add(&mut self, record: &Followed<'_>) {
        let (key, sequence) = (record.stream.expect("a key"), record.meta.sequence);
        if record.record == Some(FeedRecord::Message) {
            let content = (0..CHANNELS).find(|&channel| self::key(channel) == key).expect("a channel") as u8;
            assert_eq!(record.body, Stream { content, ..FIRST_DAY }.body(sequence));
        }
        if matches!(record.record, Some(FeedRecord::Message | FeedRecord::Gap)) {
            self.channels.entry(key.into()).or_default().add(sequence, record.gap_last, record.meta.flags);
        }
    }

    /// One text for each channel that had records.
    fn texts(&self) -> Vec<String> {
        self.channels.values().map(Ranges::text).collect()
    }

    /// Reads until `is_done`.
    fn read(&mut self, reader: &mut CursorReader, is_done: impl Fn(&Got) -> bool) {
        while !is_done(self) {
            match reader.recv(Wait::default(), BOUND) {
                Ok(Received::Record { record, .. }) => self.add(&record),
                Ok(Received::TimedOut) => panic!("nothing came after {:?} {:?}", self.texts(), self.errors),
                Ok(_) => {}
                Err(error) if error.is_loss() => self.errors.push(error.to_string()),
                Err(error) => panic!("{error} after {:?}", self.texts()),
            }
        }
    }

    /// Whether all channels have reached this sequence.
    fn all_at(&self, sequence: u64) -> bool {
        let last = |ranges: &Ranges| ranges.0.last().map_or(0, |range| range.2);
        self.channels.len() == CHANNELS && self.channels.values().all(|ranges| last(ranges) >= sequence)
    }
}

/// A reader that follows, with the site's cursor file.
fn follow(site: &Site, ring: &Shm, begin: Begin, save: Save) -> CursorReader {
    let following = ConsumerSettings { follow: true, ..ConsumerSettings::default() };
    let settings = HistorySettings { ring: following, ..HistorySettings::default() };
    CursorReader::open(ring, &site.store, &begin, settings, Some(Path::new(&site.cursor)), save).expect("opens")
}

/// Runs `ring tail`. Returns its exit code, the ranges of each channel, and its error output.
fn tail(ring: &str, more: &[&str]) -> (i32, Vec<String>, String) {
    let output = sluice(&[&["ring", "tail", ring, "--json", "--idle", "100ms"], more].concat());
    let lines = text(&output.stdout);
    let of_channel = |channel| {
        let own: Vec<&str> =
            lines.lines().filter(|line| line.contains(&format!("\"stream\":\"{}\"", key(channel)))).collect();
        Ranges::of_lines(&own.join("\n"))
    };
    (output.status.code().expect("a code"), (0..CHANNELS).map(of_channel).collect(), text(&output.stderr))
}

/// Checks `ring tail --store`. Returns its error output.
#[track_caller]
fn expect(site: &Site, ring: &str, more: &[&str], code: i32, ranges: [&str; CHANNELS]) -> String {
    let (found, printed, errors) = tail(ring, &[&["--store", site.path()], more].concat());
    assert_eq!((found, printed), (code, ranges.map(String::from).into()), "{more:?}: {errors}");
    errors
}

/// The sealed segments of a part, oldest first.
fn segments(site: &Site, part: &str) -> Vec<PathBuf> {
    crate::store::operation::sealed(&site.store.join(part))
}
