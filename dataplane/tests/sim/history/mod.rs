//! The history reader on random days: bursts, gaps, slow and lossy stores, restarts with other cores, readers that end at any record.
//!
//! Each sequence must come once and in order. Without parts, the order between streams must be exact too.
//! Rings and time are simulated, and the store has real files. `SLUICE_SEEDS` sets how many seeds run; `SLUICE_SEED` replays one.

mod rings;

use std::collections::VecDeque;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::history::{Begin, HistorySettings, Reader, Step};
use sluice::internal::ring::feed::follow::Followed;
use sluice::internal::ring::{ConsumerSettings, Received, StartAt, Wait};
use sluice::internal::store::{RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{NANOS_PER_MILLI, Side, StreamId};
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord};

use self::rings::Rings;

const SEEDS: u64 = 40;
const KEYS: [&str; 4] =
    ["moldudp64/CHANNEL-00/r0", "moldudp64/CHANNEL-01/r0", "moldudp64/CHANNEL-02/r0", "moldudp64/CHANNEL-03/r0"];
/// The numbers of stores and of rings that a capture writes.
const LAYOUTS: [(usize, usize); 7] = [(1, 1), (1, 1), (2, 2), (3, 3), (4, 4), (2, 1), (3, 1)];
const ACTIONS: usize = 120;

/// A record of the feed. Each has its own capture time.
#[derive(Clone, Copy, Debug)]
struct Record {
    kind: FeedRecord,
    stream: usize,
    first: u64,
    last: u64,
    capture_ns: i64,
    is_stored: bool,
}

impl Record {
    fn body(&self) -> [u8; 8] {
        if self.kind == FeedRecord::Gap { self.last.to_le_bytes() } else { self.capture_ns.to_le_bytes() }
    }
}

/// The cases that were reached, summed over seeds.
#[derive(Default, Debug)]
struct Tally {
    from_store: u64,
    from_ring: u64,
    gaps: u64,
    not_held: u64,
    new_rings: u64,
    /// New readers after a position of version 1, and of version 2.
    resumed: [u64; 2],
}

struct World<'a> {
    random: Pcg64Mcg,
    layouts: &'a [(usize, usize)],
    rings: Rings,
    /// Empty while the capture is stopped.
    stores: Vec<SyncStore>,
    folder: tempfile::TempDir,
    parts_max: usize,
    has_begun: [bool; KEYS.len()],
    sent: [u64; KEYS.len()],
    /// The messages and gaps of each stream that the reader has not returned yet.
    unread: [VecDeque<Record>; KEYS.len()],
    read_ns: i64,
    tally: &'a mut Tally,
}

impl World<'_> {
    fn pass(&self, ns: i64) -> i64 {
        self.rings.now_ns.set(self.rings.now_ns.get() + ns);
        self.rings.now_ns.get()
    }

    /// Starts the capture, unless it runs.
    fn start(&mut self) {
        if !self.stores.is_empty() {
            return;
        }
        let (stores, rings) = self.layouts[self.random.random_range(0..self.layouts.len())];
        let settings = SyncSettings {
            block_bytes: 16 << 10,
            segment_bytes: 1 << 20,
            // Only the seed decides when a block is written.
            flush_ns: i64::MAX / 4,
            uring: false,
            ..SyncSettings::default()
        };
        let own = self.folder.path();
        let path = |part| if stores == 1 { own.into() } else { own.join(format!("part-{part}")) };
        self.stores = (0..stores).map(|part| SyncStore::create(&path(part), settings).expect("a store")).collect();
        if stores > self.parts_max {
            self.parts_max = stores;
            std::fs::write(own.join("parts"), format!("{stores}\n")).expect("written");
        }
        self.rings.start(rings);
    }

    fn stop(&mut self) {
        for stream in 0..KEYS.len() {
            if std::mem::take(&mut self.has_begun[stream]) {
                self.write(FeedRecord::StreamEnd, stream, 0, true);
            }
        }
        self.stores.drain(..).for_each(|store| drop(store.close().expect("closed")));
        self.rings.stop();
    }

    /// Writes a record that has `count` sequences.
    fn write(&mut self, kind: FeedRecord, stream: usize, count: u64, is_stored: bool) {
        let (id, part) = (StreamId(stream as u32), stream % self.stores.len());
        if count > 0 && !std::mem::replace(&mut self.has_begun[stream], true) {
            self.stores[part].stream_begin_key(id, KEYS[stream]);
            self.write(FeedRecord::StreamBegin, stream, 0, true);
        }
        let first = if kind == FeedRecord::StreamEnd { 0 } else { self.sent[stream] + 1 };
        self.sent[stream] += count;
        let record = Record { kind, stream, first, last: self.sent[stream], capture_ns: self.pass(1_000), is_stored };
        self.rings.publish(record);
        self.unread[stream].extend((count > 0).then_some(record));
        let (kind, bytes) = match kind {
            FeedRecord::Message => (RecordKind::Message, 8),
            FeedRecord::Gap => (RecordKind::Gap, 8),
            FeedRecord::StreamBegin => (RecordKind::StreamBegin, 0),
            FeedRecord::StreamEnd => (RecordKind::StreamEnd, 0),
            FeedRecord::SideState => (RecordKind::SideState, 0),
        };
        if is_stored {
            let meta = RecordMeta { kind, ..RecordMeta::message(id, Side::A, first, record.capture_ns) };
            self.stores[part].append(&meta, &record.body()[..bytes]).expect("stored");
        }
    }

    /// Messages of one stream. Before them can come a gap of the feed, or a message that the store loses.
    fn burst(&mut self) {
        self.start();
        let (stream, most) =
            (self.random.random_range(0..KEYS.len()), [2, 8, 60][self.random.random_range(0..3_usize)]);
        match self.random.random_range(0..20) {
            count @ 1..3 => self.write(FeedRecord::Gap, stream, count, true),
            0 => self.write(FeedRecord::Message, stream, 1, false),
            _ => {}
        }
        (0..self.random.random_range(1..=most)).for_each(|_| self.write(FeedRecord::Message, stream, 1, true));
    }

    fn flush(&mut self, share: f64) {
        self.stores
            .iter_mut()
            .filter(|_| self.random.random_bool(share))
            .for_each(|store| store.flush().expect("written"));
    }

    fn open(&mut self, begin: &Begin) -> Result<Reader<Rings>, String> {
        let settings = HistorySettings {
            ring: ConsumerSettings { follow: true, ..ConsumerSettings::default() },
            copied_bytes_max: if self.random.random_bool(0.3) { 4 << 10 } else { 1 << 20 },
            ..HistorySettings::default()
        };
        let store = self.folder.path();
        Reader::open(self.rings.clone(), &store.join("ring"), store, begin, settings, self.pass(0))
            .map_err(|error| error.to_string())
    }

    /// Replaces the reader with one that continues at its position, in the form of a cursor file.
    fn resume(&mut self, reader: &mut Reader<Rings>) -> Result<(), String> {
        let Some(position) = reader.position() else { return Ok(()) };
        let saved = serde_json::to_value(position).expect("JSON");
        if self.parts_max == 1 && saved["version"] != 1 {
            return Err(format!("a feed without parts has the position {saved}"));
        }
        self.tally.resumed[usize::from(saved["version"] == 2)] += 1;
        *reader = self.open(&Begin::After(serde_json::from_value(saved).expect("a position")))?;
        Ok(())
    }

    fn read(&mut self, reader: &mut Reader<Rings>, steps: usize) -> Result<(), String> {
        for _ in 0..steps {
            match reader.step(Wait::Spin, Duration::ZERO, self.pass(1_000)).map_err(|error| error.to_string())? {
                Step::Record => {
                    let Received::Record { record, .. } = reader.current() else { return Err("no record".into()) };
                    self.judge(&record).map_err(|what| format!("{what}, but got {record:?}"))?;
                }
                Step::Event(Received::Replaced { .. }) => self.tally.new_rings += 1,
                Step::Event(_) | Step::Again => {}
                Step::Wait => break,
            }
        }
        Ok(())
    }

    fn judge(&mut self, got: &Followed<'_>) -> Result<(), String> {
        let Some(kind @ (FeedRecord::Message | FeedRecord::Gap)) = got.record else { return Ok(()) };
        let stream = KEYS.iter().position(|key| got.stream == Some(key)).ok_or("expected a key")?;
        let next = self.unread[stream].pop_front().ok_or("expected no more")?;
        let is_held = got.meta.flags & FeedMeta::FLAG_NOT_HELD == 0;
        let is_equal = (kind, got.meta.capture_ns) == (next.kind, next.capture_ns)
            && (kind == FeedRecord::Gap || got.body == next.body());
        let is_right = if is_held { is_equal } else { !next.is_stored };
        if !is_right || (got.meta.sequence, got.gap_last.unwrap_or(next.first)) != (next.first, next.last) {
            return Err(format!("expected {next:?}"));
        }
        if std::mem::replace(&mut self.read_ns, next.capture_ns) > next.capture_ns && self.parts_max == 1 {
            return Err("expected the order of the capture".into());
        }
        *match kind {
            _ if !is_held => &mut self.tally.not_held,
            FeedRecord::Gap => &mut self.tally.gaps,
            _ if got.ring_sequence == 0 => &mut self.tally.from_store,
            _ => &mut self.tally.from_ring,
        } += 1;
        Ok(())
    }

    fn run(&mut self) -> Result<(), String> {
        self.start();
        let begin = if self.random.random_bool(0.3) { Begin::Ring(StartAt::Head) } else { Begin::Oldest };
        let mut reader = self.open(&begin)?;
        for _ in 0..ACTIONS {
            match self.random.random_range(0..24) {
                0..8 => self.burst(),
                8..10 => self.flush(0.6),
                10 => self.stop(),
                11 => self.resume(&mut reader)?,
                12..16 => {
                    let ms = [1, 6, 120, 600][self.random.random_range(0..4_usize)];
                    self.pass(ms * NANOS_PER_MILLI);
                }
                _ => {
                    let steps = self.random.random_range(1..120);
                    self.read(&mut reader, steps)?;
                }
            }
        }
        // The feed is quiet now. All must come long before the reader's patience ends.
        self.start();
        self.flush(1.0);
        for _ in 0..100 {
            self.pass(100 * NANOS_PER_MILLI);
            self.read(&mut reader, 10_000)?;
            if self.unread.iter().all(VecDeque::is_empty) && !reader.is_behind(self.pass(0)) {
                return Ok(());
            }
        }
        Err(format!("the reader is still behind, before {:?}", self.unread.each_ref().map(VecDeque::front)))
    }
}

/// Even seeds never have parts.
fn day(seed: u64, hides_laps: bool, tally: &mut Tally) -> Result<(), String> {
    let mut rings = Rings::default();
    rings.hides_laps = hides_laps;
    let mut world = World {
        random: Pcg64Mcg::seed_from_u64(seed),
        layouts: if seed.is_multiple_of(2) { &LAYOUTS[..1] } else { &LAYOUTS },
        rings,
        stores: Vec::new(),
        folder: tempfile::tempdir_in(crate::support::memory_folder()).expect("a folder"),
        parts_max: 1,
        has_begun: Default::default(),
        sent: Default::default(),
        unread: Default::default(),
        read_ns: 0,
        tally,
    };
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run()));
    result.unwrap_or_else(|_| Err("a panic".into())).map_err(|what| format!("SLUICE_SEED={seed}: {what}"))
}

#[test]
fn each_sequence_comes_once_and_in_order() {
    let (seeds, mut tally) = (crate::seeds(SEEDS), Tally::default());
    let failed: Vec<String> = seeds.clone().filter_map(|seed| day(seed, false, &mut tally).err()).take(10).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    println!("{tally:?}");
    let Tally { from_store, from_ring, gaps, not_held, new_rings, resumed } = tally;
    let counts = [from_store, from_ring, gaps, not_held, new_rings, resumed[0], resumed[1]];
    assert!(seeds.end - seeds.start < SEEDS || !counts.contains(&0), "a case was never reached: {tally:?}");
}

#[test]
fn a_ring_that_hides_its_losses_is_caught() {
    assert!((0..SEEDS).any(|seed| day(seed, true, &mut Tally::default()).is_err()));
}
