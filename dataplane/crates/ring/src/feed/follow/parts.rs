//! Reads the rings of a feed's parts in turns, and gives their streams common numbers.

mod producers;
mod sleep;

use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};

use self::producers::Producers;
use self::sleep::Sleep;
use super::{Followed, RingFollower};
use crate::consumer::{ConsumerSettings, Received, StartAt};
use crate::error::RingError;
use crate::feed::keys::Earlier;
use crate::feed::part_files::{fault, refused, ring_files};
use crate::producer_liveness::Producer;
use crate::wait::Wait;

/// Most records of one part in a row. With 16 busy parts, a record waits for about 1,000 others.
const TURN_RECORDS: u32 = 64;
/// A ring has no higher index of a stream.
const INDEXES: usize = 4_096;

impl RingFollower {
    pub(super) fn seek(&mut self, start: StartAt) {
        self.consumer.seek(start);
        self.held = None;
        self.keys.forget_sequences();
        self.earlier = Earlier::default();
    }
}

/// An event as one for another type of record.
#[inline(always)]
pub(super) fn event_of<T>(event: Received<()>) -> Received<T> {
    match event {
        Received::Record { .. } | Received::TimedOut => Received::TimedOut,
        Received::Died => Received::Died,
        Received::Stalled => Received::Stalled,
        Received::Resumed => Received::Resumed,
        Received::Replaced { followed, incarnation } => Received::Replaced { followed, incarnation },
    }
}

/// A stream of one part.
#[derive(Clone, Default, Debug)]
struct Stream {
    key: String,
    /// It had a message since the last restart of any part.
    has_message: bool,
}

#[derive(Debug)]
struct Part {
    ring: RingFollower,
    path: PathBuf,
    /// The last state that the ring has reported. It does so only after its last record.
    producer: Producer,
    /// The ring's lapped and skipped records that are in the sums.
    counted: (u64, u64),
    /// A mirror's ring begins where its source was. The sequences before its first record are no loss.
    is_before_first: bool,
    /// By the ring's index.
    streams: Vec<Stream>,
    /// The ring's number of parts, once it was compared with the directory's.
    checked_count: u16,
}

impl Part {
    fn open(path: PathBuf, start: StartAt, settings: &ConsumerSettings) -> Result<Part, RingError> {
        // No part follows by itself: a stream can continue in another part, which must wait for the old one.
        let ring = RingFollower::open(&path, start, &settings.staying())?;
        let (producer, is_before_first) = (Producer::Alive, start == StartAt::Oldest);
        Ok(Part { ring, path, producer, counted: (0, 0), is_before_first, streams: Vec::new(), checked_count: 0 })
    }

    /// Adds the ring's new losses to the sums.
    #[inline]
    fn count_losses(&mut self, sums: &mut (u64, u64)) {
        let now = (self.ring.lapped(), self.ring.skipped());
        let before = std::mem::replace(&mut self.counted, now);
        let (lapped, skipped) = (now.0.wrapping_sub(before.0), now.1.wrapping_sub(before.1));
        let never_there = if self.is_before_first { skipped } else { 0 };
        *sums = (sums.0.wrapping_add(lapped.wrapping_sub(never_there)), sums.1.wrapping_add(skipped - never_there));
    }
}

/// The last record that was taken from a part. Its body is in [`Parts::body`].
#[derive(Clone, Copy, Default, Debug)]
struct Taken {
    part: usize,
    ring_sequence: u64,
    meta: FeedMeta,
    has_key: bool,
    gap_last: Option<u64>,
}

/// The rings of a feed. After a restart with one core, this is a single ring.
#[derive(Debug)]
pub(super) struct Parts {
    path: PathBuf,
    settings: ConsumerSettings,
    parts: Vec<Part>,
    /// The part whose turn it is, and the records that it can still give.
    turn: (usize, u32),
    producers: Producers,
    /// Lapped and skipped records of all rings, also of earlier ones.
    pub losses: (u64, u64),
    /// Each new part gets a copy, because a stream can continue in any part.
    earlier: Earlier,
    taken: Taken,
    body: Vec<u8>,
    /// An error came in the place of `taken`, so the next call returns that record.
    is_held: bool,
    /// The number of parts that was reported as another than the directory's, or 0.
    reported_count: u16,
}

impl Parts {
    pub(super) fn open(path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<Parts, RingError> {
        let files = ring_files(path)?;
        if files.len() > 1 && matches!(start, StartAt::Sequence(2..)) {
            let text = "each part counts its records by itself: begin with the oldest, the latest or the next one";
            return Err(refused(path, text.into()));
        }
        let parts = files.into_iter().map(|file| Part::open(file, start, settings)).collect::<Result<_, _>>()?;
        let mut parts = Parts { parts, producers: Producers::default(), ..Parts::without_rings(path, settings) };
        if start == StartAt::Oldest {
            // The first rings may have overwritten their start while the others were opened.
            parts.seek(start);
        }
        parts.parts.iter_mut().for_each(|part| part.count_losses(&mut parts.losses));
        Ok(parts)
    }

    /// A reader for a feed that was restarted with several cores, if that is the cause of its single ring's `error`.
    #[cold]
    pub(super) fn instead_of_ring(
        path: &Path,
        settings: &ConsumerSettings,
        error: RingError,
    ) -> Result<Box<Parts>, RingError> {
        if path.is_dir() { Ok(Box::new(Parts::without_rings(path, settings))) } else { Err(error) }
    }

    pub(super) fn cursors(&self) -> Vec<(PathBuf, u64)> {
        self.parts.iter().map(|part| (part.path.clone(), part.ring.consumer.cursor())).collect()
    }

    fn without_rings(path: &Path, settings: &ConsumerSettings) -> Parts {
        Parts {
            path: path.into(),
            settings: settings.clone(),
            parts: Vec::new(),
            turn: (0, TURN_RECORDS),
            producers: Producers::ended(),
            losses: (0, 0),
            earlier: Earlier::default(),
            taken: Taken::default(),
            body: Vec::new(),
            is_held: false,
            reported_count: 0,
        }
    }

    /// Only the record is built inline. A call that returns one would move that of a single ring out of the caller's registers too.
    #[inline(always)]
    pub(super) fn recv(&mut self, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, RingError> {
        Ok(match self.advance(wait, timeout)? {
            None => Received::Record { sequence: self.taken.ring_sequence, record: self.record() },
            Some(event) => event_of(event),
        })
    }

    /// Waits for an event, or for a record. `None`: the record is in `taken`.
    #[inline(never)]
    pub(super) fn advance(&mut self, wait: Wait, timeout: Duration) -> Result<Option<Received<()>>, RingError> {
        let mut sleep = Sleep::new(wait, timeout);
        while !std::mem::take(&mut self.is_held) {
            // Also while records come: a busy part must not hide one that has ended.
            if self.producers.needs_check()
                && let Some(event) = self.check_producers(clock::monotonic_ns())?
            {
                return Ok(Some(event));
            }
            if self.take()? {
                break;
            }
            if !self.producers.is_changed() && !sleep.turn(&self.parts) {
                return Ok(Some(Received::TimedOut));
            }
        }
        Ok(None)
    }

    /// Takes the next record of the part whose turn it is, or else of a later one. False: no part has one.
    #[inline]
    fn take(&mut self) -> Result<bool, RingError> {
        for _ in 0..self.parts.len() {
            let is_taken = self.take_from(self.turn.0)?;
            self.turn.1 -= 1;
            if !is_taken || self.turn.1 == 0 {
                self.turn = (if self.turn.0 + 1 < self.parts.len() { self.turn.0 + 1 } else { 0 }, TURN_RECORDS);
            }
            if is_taken {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Copies the next record of one part. An empty ring checks its producer, if that is due.
    #[inline]
    fn take_from(&mut self, place: usize) -> Result<bool, RingError> {
        if self.parts[place].checked_count != self.parts[place].ring.keys.part_count {
            self.check_count(place)?;
        }

        let part = &mut self.parts[place];
        let record = match part.ring.recv(Wait::Spin, Duration::ZERO)? {
            Received::Record { record, .. } => record,
            event => {
                if let Some(producer) = producers::state_in(&event) {
                    part.producer = producer;
                    self.producers.note_change();
                }
                part.count_losses(&mut self.losses);
                part.is_before_first = part.is_before_first && part.ring.lag() > 0;
                return Ok(false);
            }
        };
        let Followed { ring_sequence, meta, gap_last, .. } = record;
        let (index, mut is_first) = (meta.stream_index as usize, false);
        let key = record.stream.filter(|_| index < INDEXES);
        if let Some(key) = key {
            if part.streams.len() <= index {
                part.streams.resize(index + 1, Stream::default());
            }
            let stream = &mut part.streams[index];
            if stream.key != key {
                *stream = Stream { key: key.into(), has_message: false };
            }
            is_first = record.record == Some(FeedRecord::Message) && !std::mem::replace(&mut stream.has_message, true);
        }
        self.taken = Taken { part: place, ring_sequence, meta, has_key: key.is_some(), gap_last };
        self.body.clear();
        self.body.extend_from_slice(record.body);
        part.count_losses(&mut self.losses);
        part.is_before_first = false;
        if is_first { self.check_doubled(place, index).map(|()| true) } else { Ok(true) }
    }

    /// Reports a ring whose feed has another number of parts than the directory. A mirror keeps its file's name when that changes.
    #[cold]
    fn check_count(&mut self, place: usize) -> Result<(), RingError> {
        let count = self.parts[place].ring.keys.part_count;
        self.parts[place].checked_count = count;

        let here = self.parts.len() as u16;
        if self.rings().all(|ring| [0, here].contains(&ring.keys.part_count)) {
            self.reported_count = 0;
        }
        if [0, here, self.reported_count].contains(&count) || self.parts[place].path == self.path {
            return Ok(());
        }

        self.reported_count = count;
        let effect = if count > here { "a part is missing" } else { "a part is outdated" };
        let cure = format!("stop the mirrors, remove their copies, and mirror each ring as part-K-of-{count}");
        let text = format!("this ring is part {place} of {count}, but the directory has {here}, so {effect}: {cure}");
        Err(fault(&self.parts[place].path, text))
    }

    /// Reports a stream whose messages another part has too.
    #[cold]
    fn check_doubled(&mut self, place: usize, index: usize) -> Result<(), RingError> {
        let (own, key) = (&self.parts[place].path, &self.parts[place].streams[index].key);
        let has_it = |part: &&Part| part.streams.iter().any(|stream| stream.has_message && stream.key == *key);
        let Some(other) = self.parts.iter().filter(|part| part.path != *own).find(has_it) else { return Ok(()) };
        self.is_held = true;
        let (key, other) = (key.escape_debug(), other.path.display());
        let cure = "list the groups of all sides in the same order";
        Err(fault(own, format!("{other} also has the stream {key}, so its messages can come twice: {cure}")))
    }

    #[inline(always)]
    fn record(&self) -> Followed<'_> {
        let Taken { part, ring_sequence, meta, has_key, gap_last } = self.taken;
        let stream = has_key.then(|| self.parts[part].streams[meta.stream_index as usize].key.as_str());
        // `NO_STREAM` stays what it is.
        let stream_index = meta.stream_index.saturating_mul(self.parts.len() as u32).saturating_add(part as u32);
        let (meta, record, (lapped, skipped)) =
            (FeedMeta { stream_index, ..meta }, FeedRecord::of(meta.kind), self.losses);
        Followed { ring_sequence, meta, record, stream, body: &self.body, gap_last, lapped, skipped }
    }

    pub(super) fn seek(&mut self, start: StartAt) {
        self.parts.iter_mut().for_each(|part| part.ring.seek(start));
        self.is_held = false;
        self.earlier = Earlier::default();
    }

    /// Without rings, it has followed a single ring that parts replace.
    pub(super) fn follows(&self) -> bool {
        self.parts.is_empty() || self.rings().any(|ring| self.settings.follows(ring.consumer.ring().state()))
    }

    pub(super) fn keep_following(&mut self) {
        self.settings.follow = true;
    }

    /// Continues the streams of the single ring that the parts have replaced.
    pub(super) fn continue_after(&mut self, ring: RingFollower) {
        self.earlier = ring.earlier;
        self.earlier.add(&ring.keys);
        self.parts.iter_mut().for_each(|part| part.ring.earlier.clone_from(&self.earlier));
    }

    pub(super) fn rings(&self) -> impl Iterator<Item = &RingFollower> {
        self.parts.iter().map(|part| &part.ring)
    }

    pub(super) fn lag(&self) -> u64 {
        self.rings().map(RingFollower::lag).fold(u64::from(self.is_held), u64::saturating_add)
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.rings().map(RingFollower::incarnation).fold(0, u64::wrapping_add)
    }
}
