//! Publishes a store as a ring, so that a program for a live ring can read an earlier day.

pub(super) mod late_fills;

use std::path::Path;
use std::time::Duration;

use zerocopy::IntoBytes;

use self::late_fills::{FilledGaps, LateFills};
use super::fills;
use super::ring_records::RingStream;
use super::{HistoryError, published, ring_key};
use crate::ring::feed::indexes::{StreamIndex, StreamIndexes};
use crate::ring::feed::names::{Put, StreamNames};
use crate::ring::inspect::inspect;
use crate::ring::producer::READERS_DEFAULT;
use crate::ring::{BytesProducer, RecordLayout, RingError, RingSettings};
use crate::store::{FoundRecord, QueryResult, Reader, RecordKind, Select, StreamInfo};
use crate::sys::clock;
use crate::sys::net::packet_socket::{Pace, wait};
use crate::units::NANOS_PER_MILLI;
use crate::wire::feed_record::{FeedMeta, FeedRecord};
use crate::wire::ring::signature;
use crate::wire::tri::RecordHeader;

/// Most records that are published together when they are due at the same time.
const BATCH_MAX: u32 = 64;
/// Time between two heartbeats, and between two calls of `each`.
const BEAT_NS: i64 = 20 * NANOS_PER_MILLI;
/// If the player is later than this, the schedule moves. Otherwise many records would follow at once.
const LATE_NS_MAX: i64 = 100 * NANOS_PER_MILLI;
/// A reader that takes nothing for this long no longer delays the others.
const READER_STALL_MAX: Duration = Duration::from_secs(30);

/// Settings for playing a store.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PlaySettings {
    /// Number of records in the ring; a power of two.
    pub capacity: u64,
    /// Size of its arena in bytes; a power of two.
    pub arena_bytes: u64,
    /// The times of the records. With [`Pace::Flat`], the ring waits for its slowest reader.
    pub pace: Pace,
    /// Longest pause between two records, ns.
    pub silence_ns_max: Option<i64>,
    /// The first record waits for this many readers.
    pub readers: usize,
}

/// The result of playing a store.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Played {
    /// Messages published.
    pub messages: u64,
    /// Messages that are too long for the arena.
    pub too_long: u64,
    /// Damaged parts of the store, and late fills whose gap is not among the selected records.
    pub damage: u64,
    /// Total delay of the schedule because the player was late, ns.
    pub slipped_ns: i64,
    /// Whether it has reached the end.
    pub finished: bool,
}

/// The times at which records are due.
struct Schedule {
    pace: Pace,
    silence_ns_max: i64,
    zero_ns: i64,
    last_ns: Option<i64>,
    /// The time in the store since the first record, without the shortened pauses.
    passed_ns: i64,
    records: u64,
}

impl Schedule {
    /// When the next record is due, monotonic ns.
    fn due_ns(&mut self, capture_ns: i64) -> i64 {
        let last = self.last_ns.map_or(capture_ns, |last| last.max(capture_ns));
        let silence = last.saturating_sub(self.last_ns.unwrap_or(last)).min(self.silence_ns_max);
        self.passed_ns = self.passed_ns.saturating_add(silence);
        self.last_ns = Some(last);
        self.records += 1;
        self.zero_ns.saturating_add(match self.pace {
            Pace::Flat => 0,
            Pace::Rate(rate) => ((self.records - 1) as f64 * 1e9 / rate) as i64,
            Pace::Stamps { speed } => (self.passed_ns as f64 / speed) as i64,
        })
    }
}

/// The ring that the player writes.
struct Stage {
    ring: BytesProducer,
    /// Of a feed: the indexes of the streams that have not ended, by their numbers in the store.
    open: Vec<(usize, StreamIndex)>,
    indexes: StreamIndexes,
    names: StreamNames,
    unpublished: u32,
    beat_at: i64,
}

impl Stage {
    /// Publishes the records so far, or a heartbeat.
    fn show(&mut self, now: i64) {
        if self.ring.is_served() {
            let (names, mut put) = self.output();
            names.serve(now, &mut put);
        }
        match std::mem::take(&mut self.unpublished) {
            0 => self.ring.beat(),
            _ => drop(self.ring.publish()),
        }
        self.beat_at = now + BEAT_NS;
    }

    /// Returns `false` if the blob is too long for the ring.
    fn write(&mut self, record: &[u8], flags: u32, blob: &[u8]) -> Result<bool, RingError> {
        match self.ring.write_next(record, flags, blob) {
            Err(RingError::BlobTooLong { .. }) => return Ok(false),
            written => written?,
        }
        self.unpublished += 1;
        Ok(true)
    }

    /// Writes a record of a feed, and before it the names of the streams if necessary.
    fn write_feed(
        &mut self,
        found: &FoundRecord<'_>,
        key: &str,
        mut meta: FeedMeta,
        record: FeedRecord,
    ) -> Result<bool, RingError> {
        let index = self.index(found.stream, key, &meta);
        meta = index.mark(meta);
        let blob = match record {
            FeedRecord::StreamBegin => key.as_bytes(),
            FeedRecord::StreamEnd => &[],
            FeedRecord::SideState => {
                meta.flags = if found.body.first() == Some(&1) { FeedMeta::FLAG_LIVE } else { 0 };
                &[]
            }
            FeedRecord::Message | FeedRecord::Gap => found.body,
        };
        let taken = self.write_named(&meta, blob);
        if record == FeedRecord::StreamEnd {
            self.open.retain(|(stream, ..)| *stream != found.stream);
            self.indexes.give_back(index);
        }
        Ok(taken)
    }

    /// The index of a stream. Publishes its key before its first record.
    fn index(&mut self, stream: usize, key: &str, meta: &FeedMeta) -> StreamIndex {
        if let Some((_, index)) = self.open.iter().find(|(known, _)| *known == stream) {
            return *index;
        }
        let index = self.indexes.take(stream);
        self.open.push((stream, index));
        if meta.kind != FeedRecord::StreamBegin as u8 {
            let begin =
                FeedMeta { kind: FeedRecord::StreamBegin as u8, flags: FeedMeta::FLAG_REPEATED, ..index.mark(*meta) };
            self.write_named(&begin, key.as_bytes());
        }
        index
    }

    /// Returns `false` if the blob is too long for the ring.
    fn write_named(&mut self, meta: &FeedMeta, blob: &[u8]) -> bool {
        let (names, mut put) = self.output();
        names.write(meta, blob, &mut put)
    }

    /// The names of a feed's streams, and the way into the ring.
    fn output(&mut self) -> (&mut StreamNames, impl Put) {
        let Stage { ring, names, unpublished, .. } = self;
        let put = move |meta: &FeedMeta, blob: &[u8]| {
            let is_written = ring.write_next(meta.as_bytes(), 0, blob).is_ok();
            *unpublished += u32::from(is_written);
            is_written
        };
        (names, put)
    }
}

/// What a stream of the store becomes.
enum Source {
    /// A stream of a feed, with its key in the ring.
    Feed(String),
    /// The records of another ring.
    Ring(RingStream),
}

/// The streams that can be in a ring, and the layout of this ring's records.
fn sources(store: &Reader, select: Select) -> Result<(Vec<Option<Source>>, RecordLayout), HistoryError> {
    let only = match select {
        Select::Sequence { stream, .. } | Select::Time { stream: Some(stream), .. } => Some(stream),
        _ => None,
    };
    let source = |(number, stream): (usize, &StreamInfo)| {
        let feed = || ring_key(&stream.key).map(Source::Feed);
        let is_wanted = only.is_none_or(|only| only == number);
        is_wanted.then(|| RingStream::parse(&stream.key).map(Source::Ring).or_else(feed)).flatten()
    };
    let sources: Vec<_> = store.streams().iter().enumerate().map(source).collect();
    let of_ring = |source: &Source| match source {
        Source::Feed(_) => None,
        Source::Ring(stream) => Some((stream.name.clone(), stream.records)),
    };
    let mut rings = sources.iter().flatten().map(of_ring);
    let first = rings.next().flatten();
    if rings.any(|ring| ring != first) {
        let named = store.streams().iter().zip(&sources).filter(|(_, source)| source.is_some());
        return Err(HistoryError::Rings(named.map(|(stream, _)| stream.key.clone()).collect()));
    }
    let of_feed = RecordLayout { bytes: size_of::<FeedMeta>(), blobs: true, signature: signature::<FeedMeta>() };
    Ok((sources, first.map_or(of_feed, |(_, records)| records)))
}

/// Publishes the records of `select` in a new ring at `path`. Late fills take the place of their gap; raw frames are left out. The
/// records of another ring get new sequences, without gaps. Calls `each` every 20 ms with the number of messages. It returns `false` to
/// stop.
///
/// # Errors
/// The ring cannot be created, or the store cannot be read.
pub fn play(
    store: &mut Reader,
    select: Select,
    path: &Path,
    settings: &PlaySettings,
    each: &mut dyn FnMut(u64) -> bool,
) -> Result<Played, HistoryError> {
    let (played, omitted) = play_and_count(store, select, path, settings, each)?;
    Ok(Played { damage: played.damage + omitted, ..played })
}

/// As [`play`], but the late fills that it has left out are counted separately.
pub(crate) fn play_and_count(
    store: &mut Reader,
    select: Select,
    path: &Path,
    settings: &PlaySettings,
    each: &mut dyn FnMut(u64) -> bool,
) -> Result<(Played, u64), HistoryError> {
    let ring_settings = RingSettings {
        capacity: settings.capacity,
        lossless: settings.pace == Pace::Flat,
        // Only a registry shows the readers to wait for.
        readers_max: (settings.readers > 0).then_some(READERS_DEFAULT),
        reader_stall_max: Some(READER_STALL_MAX),
        heartbeat: true,
        ..RingSettings::default()
    };
    let (sources, records) = sources(store, select)?;
    let ring = BytesProducer::create_like(path, &ring_settings, &records, settings.arena_bytes)?;
    let mut stage = Stage {
        ring,
        open: Vec::new(),
        indexes: StreamIndexes::default(),
        names: StreamNames::new(settings.capacity, settings.arena_bytes),
        unpublished: 0,
        beat_at: 0,
    };
    while settings.readers > 0
        && inspect(path)?.readers.iter().filter(|reader| reader.active).count() < settings.readers
    {
        stage.show(clock::monotonic_ns());
        if !each(0) {
            return Ok((Played::default(), 0));
        }
        clock::sleep(Duration::from_millis(1));
    }
    let schedule = Schedule {
        pace: settings.pace,
        silence_ns_max: settings.silence_ns_max.unwrap_or(i64::MAX),
        zero_ns: clock::monotonic_ns(),
        last_ns: None,
        passed_ns: 0,
        records: 0,
    };
    let mut player = Player {
        stage,
        schedule,
        played: Played::default(),
        each,
        fills: LateFills::new(store.path()),
        filled: FilledGaps::default(),
        omitted: 0,
        stopped: false,
    };
    player.play(store, select, &sources)?;
    Ok((player.played, player.omitted))
}

/// Publishes records when they are due.
struct Player<'a> {
    stage: Stage,
    schedule: Schedule,
    played: Played,
    each: &'a mut dyn FnMut(u64) -> bool,
    fills: LateFills,
    filled: FilledGaps,
    /// Late fills that were not played, because their gap is not among the selected records.
    omitted: u64,
    /// The caller has asked for the end.
    stopped: bool,
}

impl Player<'_> {
    fn play(&mut self, store: &mut Reader, select: Select, sources: &[Option<Source>]) -> Result<(), HistoryError> {
        let key_if_filled = |stream: &StreamInfo| (stream.late_fills > 0).then(|| stream.key.clone());
        let filled_keys: Vec<Option<String>> = store.streams().iter().map(key_if_filled).collect();
        let (lowest, highest) = match select {
            Select::Sequence { first, last, .. } => (first, last),
            _ => (0, u64::MAX),
        };
        // After a crash, the gap of the next process can begin inside the last one.
        let mut gaps_from = vec![lowest; filled_keys.len()];
        let mut query = store.query(select);
        while let Some(step) = query.step()? {
            let QueryResult::Record(found) = step else {
                self.played.damage += 1;
                continue;
            };
            let header = found.header;
            match (&sources[found.stream], &filled_keys[found.stream]) {
                (Some(Source::Feed(_)), _) if fills::is_late(&header) => {
                    self.omitted += u64::from(!self.filled.pass(found.stream, header.sequence));
                }
                (Some(Source::Feed(key)), Some(stored_key)) if header.kind == RecordKind::Gap => {
                    let from = &mut gaps_from[found.stream];
                    let range = (header.sequence.max(*from), header.sequence_last(found.body).min(highest));
                    *from = range.1.saturating_add(1).max(*from);
                    self.fill_gap(&found, key, stored_key, range)?;
                }
                (Some(Source::Feed(key)), _) => self.of_feed(&found, key, header.capture_ns)?,
                (Some(Source::Ring(stream)), _) if header.kind == RecordKind::Raw => self.of_ring(&found, stream)?,
                _ => {}
            }
            if self.stopped {
                return Ok(());
            }
        }
        self.stage.show(clock::monotonic_ns());
        self.played.finished = true;
        Ok(())
    }

    /// Plays the late fills of a gap at the gap's time, and a gap for each part that stays.
    fn fill_gap(
        &mut self,
        gap: &FoundRecord<'_>,
        key: &str,
        stored_key: &str,
        (first, last): (u64, u64),
    ) -> Result<(), HistoryError> {
        let (mut next, mut count) = (Some(first), 0);
        while let Some(mut from) = next.filter(|next| *next <= last && !self.stopped) {
            let fills = self.fills.lowest(stored_key, from, last)?;
            let Some((highest, _)) = fills.last_key_value() else {
                self.part_of_gap(gap, key, from, last)?;
                break;
            };
            next = highest.checked_add(1);
            for (&sequence, fill) in &fills {
                if sequence > from {
                    self.part_of_gap(gap, key, from, sequence - 1)?;
                }
                self.of_feed(&fill.in_place_of(gap), key, gap.header.capture_ns)?;
                (from, count) = (sequence.saturating_add(1), count + 1);
            }
        }
        self.filled.add(gap.stream, first, last, count);
        Ok(())
    }

    fn part_of_gap(&mut self, gap: &FoundRecord<'_>, key: &str, first: u64, last: u64) -> Result<(), RingError> {
        let header = RecordHeader { sequence: first, ..gap.header };
        self.of_feed(&FoundRecord { header, body: &last.to_le_bytes(), ..*gap }, key, header.capture_ns)
    }

    /// Plays a record of a feed when the store's time is `time_ns`.
    fn of_feed(&mut self, found: &FoundRecord<'_>, key: &str, time_ns: i64) -> Result<(), RingError> {
        let Some((meta, record)) = published(&found.header, found.stamp_source, found.clock_epoch) else {
            return Ok(());
        };
        if self.wait_for(time_ns) {
            let taken = self.stage.write_feed(found, key, meta, record)?;
            if record == FeedRecord::Message {
                self.count(taken);
            }
        }
        Ok(())
    }

    fn of_ring(&mut self, found: &FoundRecord<'_>, stream: &RingStream) -> Result<(), RingError> {
        let Some((record, flags, blob)) = stream.split(found.body) else {
            self.played.damage += 1;
            return Ok(());
        };
        if self.wait_for(found.header.capture_ns) {
            let taken = self.stage.write(record, flags, blob)?;
            self.count(taken);
        }
        Ok(())
    }

    fn count(&mut self, taken: bool) {
        *(if taken { &mut self.played.messages } else { &mut self.played.too_long }) += 1;
    }

    /// Waits until the next record is due. Returns false if the caller has asked for the end.
    fn wait_for(&mut self, time_ns: i64) -> bool {
        let (stage, due) = (&mut self.stage, self.schedule.due_ns(time_ns));
        while !self.stopped {
            let now = clock::monotonic_ns();
            if now >= stage.beat_at || (now < due && stage.unpublished > 0) || stage.unpublished >= BATCH_MAX {
                let is_time = now >= stage.beat_at;
                stage.show(now);
                self.stopped = is_time && !(self.each)(self.played.messages);
            }
            if now >= due {
                let late = if self.schedule.pace == Pace::Flat { 0 } else { now - due };
                if late > LATE_NS_MAX {
                    self.schedule.zero_ns += late;
                    self.played.slipped_ns += late;
                }
                break;
            }
            wait((due - now).min(BEAT_NS));
        }
        !self.stopped
    }
}
