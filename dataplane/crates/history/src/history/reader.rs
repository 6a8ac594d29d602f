//! Reads a feed without parts from its store and its ring as one stream: every message once, in order.
//!
//! The reader first reads the store, until this has the oldest record of the ring. Then it reads the ring. If the ring overwrites records
//! before they are read, the reader goes back to the store. The store can be a second late, and a small ring can overwrite its records in
//! less time. So the reader copies records of the ring that it will need.

pub(super) mod begin;
mod live;
mod losses;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) use self::live::ATTACH_EVERY_NS;
use self::live::Copied;
pub(super) use self::losses::{deleted_text, gap_part};
use super::identity::{Sample, digest, protocol_of};
use super::position::Move;
use super::stored::{Entry, Stored, StoredRecords};
use super::streams::{Place, Streams, Verdict};
use super::{HistoryError, Position, fills, published};
use crate::ring::feed::follow::{FeedFollower, Followed};
use crate::ring::{ConsumerSettings, Received, StartAt, Wait};
use crate::store::without_parts;
use crate::sys::clock;
use crate::units::NANOS_PER_MILLI;
use crate::wire::feed_record::{FeedMeta, FeedRecord};

/// Pause between two checks for new records in the store.
pub(super) const PAUSE: Duration = Duration::from_millis(1);
/// A search through records that are not selected takes this long before a shorter timeout ends it.
pub(super) const SEARCH_MIN: Duration = Duration::from_millis(100);
/// Time between two checks whether the store has got parts.
const PARTS_EVERY_NS: i64 = 100 * NANOS_PER_MILLI;

/// The beginning of a reader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Begin {
    /// In the ring. The store is used only for records that the ring has overwritten.
    Ring(StartAt),
    /// With the oldest record of the store.
    Oldest,
    /// With this message of the feed. Other streams begin at the same point of time.
    Sequence(u64),
    /// With the first record that was captured at this time or later, UTC ns.
    Time(i64),
    /// After the last record of another reader.
    After(Position),
}

/// Settings of a reader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistorySettings {
    /// Settings for the ring.
    pub ring: ConsumerSettings,
    /// Only the stream with this key, or the streams whose key contains this text. Without it: the streams of the ring's protocol.
    pub stream: Option<String>,
    /// Most bytes that it copies from the ring while it waits for the store. The rest comes from the store later.
    pub copied_bytes_max: usize,
    /// Longest wait for the store to write records that the ring no longer has. After it, the reader reports a gap.
    pub patience: Duration,
}

impl Default for HistorySettings {
    fn default() -> HistorySettings {
        HistorySettings {
            ring: ConsumerSettings::default(),
            stream: None,
            copied_bytes_max: 256 << 20,
            patience: Duration::from_secs(60),
        }
    }
}

/// A record without its body.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Head {
    /// 0 for a record of the store.
    pub ring_sequence: u64,
    pub meta: FeedMeta,
    pub record: Option<FeedRecord>,
    pub gap_last: Option<u64>,
}

impl Head {
    /// The record as the caller gets it.
    pub fn followed<'a>(&self, streams: &'a Streams, body: &'a [u8]) -> Received<Followed<'a>> {
        let Head { ring_sequence, meta, record, gap_last } = *self;
        let stream = streams.key(meta.stream_index as usize);
        let body = if record == Some(FeedRecord::Message) { body } else { &[] };
        let record = Followed { ring_sequence, meta, record, stream, body, gap_last, lapped: 0, skipped: 0 };
        Received::Record { sequence: ring_sequence, record }
    }

    /// `None` for an unknown kind of record, and for one without a stream.
    pub fn place(&self) -> Option<Place> {
        let FeedMeta { stream_index, flags, sequence, capture_ns, .. } = self.meta;
        let (stream, first, last) = (stream_index as usize, sequence, self.gap_last.unwrap_or(sequence));
        let has_stream = stream_index != FeedMeta::NO_STREAM;
        Some(Place { stream, kind: self.record.filter(|_| has_stream)?, flags, first, last, capture_ns })
    }
}

/// The comparison of the ring with the store.
enum Check {
    /// The ring has had no message yet.
    NoSample,
    /// A message of the ring, when it was read, and the time of the next comparison.
    Open {
        sample: Sample,
        since_ns: i64,
        next_ns: i64,
    },
    Done,
}

/// The decision about a record.
pub(super) enum Offer {
    /// It is the next one, and is ready to be returned.
    Given,
    /// A gap or a late fill is ready to be returned. The record, or its rest, comes after it.
    GapFirst,
    /// It was returned before.
    Known,
    /// Some records before it are missing.
    Hole,
}

/// The result of one step.
pub(super) enum Step {
    /// A record is ready to be returned.
    Record,
    Event(Received<()>),
    Again,
    /// There is no record now.
    Wait,
}

/// The reader of a feed without parts. [`HistoryReader`](super::HistoryReader) describes its methods.
pub(super) struct SingleReader {
    /// `None` while there is no ring.
    ring: Option<FeedFollower>,
    ring_path: PathBuf,
    /// The time of the next check for the ring, while the reader waits for it.
    attach_at: Option<i64>,
    /// Without a ring: it has reported the end of the store.
    has_ended: bool,
    store: StoredRecords,
    settings: HistorySettings,
    streams: Streams,
    /// The prefix of the keys of the ring's streams, because a store can also have other feeds.
    protocols: Vec<String>,
    check: Check,
    /// Whether it reads the store now.
    pub in_store: bool,
    /// The next record of the ring may come after a gap, because the store does not have the missing records either.
    may_miss: bool,
    copied: VecDeque<Copied>,
    copied_bytes: usize,
    lapped: u64,
    /// The last stream of the ring: its number there, and its number here.
    last_stream: Option<((u32, [u8; 6]), usize)>,
    /// Since when the store has had no new record.
    idle_since: i64,
    begin: Begin,
    /// Leaves out earlier records, until the first one with this capture time or a later one.
    begin_ns: Option<i64>,
    /// For a reader that began at the head of the ring: the capture time there.
    ring_begin_ns: Option<i64>,
    /// The arrival index of the position that the reader began at. A position does not list ended streams, but the ring can have them.
    resumed_at: Option<u64>,
    /// See [`SingleReader::read_to`], for a reader in the ring.
    read_to: Option<u64>,
    /// Gaps for damage, which come before the next record of the store.
    gaps: VecDeque<Head>,
    /// A loss without known sequences, which the next call returns.
    loss: Option<HistoryError>,
    /// Damage with known sequences came after the last record of the store.
    is_in_damage: bool,
    /// A stream that began at a sequence, and its lowest stored one. The store need not have the messages before that.
    before_store: Option<(usize, u64)>,
    /// The latest capture time of the ring and the store at the start.
    past_ns: Option<i64>,
    /// The time of the next check for parts; 0 after a new ring.
    parts_check_ns: i64,
    outdated_ns: Option<i64>,
    pub not_held: u64,
    pub fills_left_out: u64,
    pub warnings: Vec<String>,
    /// The record that is ready to be returned.
    head: Head,
    body: Vec<u8>,
    /// The body of the last record that was read from the ring.
    ring_body: Vec<u8>,
}

impl SingleReader {
    /// Waits for the next record, at most `timeout`. It is then in [`SingleReader::current`].
    pub(super) fn advance(&mut self, wait: Wait, timeout: Duration) -> Result<Received<()>, HistoryError> {
        let begun = clock::monotonic_ns();
        if self.in_store {
            self.store.recover()?;
        }
        loop {
            let now = clock::monotonic_ns();
            let passed = Duration::from_nanos((now - begun) as u64);
            let left = timeout.saturating_sub(passed);
            if let Some(loss) = self.loss.take() {
                return Err(loss);
            }
            if self.outdated_ns.is_some() || self.has_got_parts(now) {
                self.outdated_ns = Some(begun);
                return Ok(Received::TimedOut);
            }
            let step = if self.in_store { self.step_store(now)? } else { self.step_ring(wait, left)? };
            match step {
                Step::Record => {
                    if self.head.record == Some(FeedRecord::Message) {
                        self.streams.note_digest(digest(&self.body));
                    }
                    (self.read_to, self.has_ended) = (None, false);
                    return Ok(Received::Record { sequence: self.head.ring_sequence, record: () });
                }
                Step::Event(event) => return Ok(event),
                Step::Again if passed > timeout.max(SEARCH_MIN) => return Ok(Received::TimedOut),
                Step::Again => {}
                Step::Wait if left.is_zero() => return Ok(Received::TimedOut),
                Step::Wait => clock::sleep(PAUSE.min(left)),
            }
        }
    }

    /// The last returned record.
    pub(super) fn current(&self) -> Received<Followed<'_>> {
        self.head.followed(&self.streams, &self.body)
    }

    /// How the last returned record has changed the position.
    pub(super) fn last_move(&self) -> Option<Move> {
        self.streams.move_of(&self.head.place()?)
    }

    /// An arrival index of the store before which the reader has returned everything, if it knows one.
    pub(super) fn read_to(&self) -> Option<u64> {
        match self.in_store {
            true => self.store.read_to().filter(|_| self.gaps.is_empty() && self.loss.is_none()),
            false => self.read_to,
        }
    }

    /// The caller has processed all returned records.
    pub(super) fn confirm(&mut self) {
        self.streams.confirm();
    }

    /// The position after the last processed record.
    pub(super) fn confirmed(&self) -> Option<Position> {
        self.streams.confirmed()
    }

    /// Whether the next record is in memory, so that the reader neither waits nor reads a file.
    pub fn is_at_hand(&self) -> bool {
        if self.in_store { self.store.is_at_hand() } else { !self.copied.is_empty() || self.lag() > 0 }
    }

    /// The position after the last returned record. `None` before the first message.
    pub fn position(&self) -> Option<Position> {
        self.streams.position()
    }

    /// Whether records of the past remain: the reader searches the store, or waits until the store has written them.
    pub fn is_behind(&self) -> bool {
        self.in_store && (self.store.has_more() || !self.gaps.is_empty() || self.oldest_copied().is_some())
    }

    /// If the feed has got parts: when the call of [`SingleReader::advance`] began that has found them.
    pub fn outdated_since(&self) -> Option<i64> {
        self.outdated_ns
    }

    /// Whether the capture was restarted with several cores. Only a reader in the store, or in a new ring, can meet that.
    fn has_got_parts(&mut self, now_ns: i64) -> bool {
        if (self.parts_check_ns != 0 && !self.in_store) || now_ns < self.parts_check_ns {
            return false;
        }
        self.parts_check_ns = now_ns + PARTS_EVERY_NS;
        (self.settings.ring.follow || self.ring.is_none())
            && (without_parts(self.store.reader().path()).is_err() || self.ring_path.is_dir())
    }

    /// The arguments with which another reader continues for this one.
    pub fn arguments(&self) -> (&Path, &Path, Begin, HistorySettings) {
        let begin = match (self.position(), &self.begin) {
            (Some(position), _) => Begin::After(position),
            (None, Begin::Ring(_)) => self.past_ns.map_or(Begin::Oldest, |past| Begin::Time(past.saturating_add(1))),
            (None, begin) => begin.clone(),
        };
        (&self.ring_path, self.store.reader().path(), begin, self.settings.clone())
    }

    pub fn began_in_ring(&self) -> bool {
        matches!(self.begin, Begin::Ring(_))
    }

    /// Gives away its streams, and the one that began at a sequence.
    pub fn take_streams(&mut self) -> (Streams, Option<(usize, u64)>) {
        (std::mem::take(&mut self.streams), self.before_store)
    }

    /// Whether it is attached to a ring.
    #[cfg(feature = "cli")]
    pub(crate) fn has_ring(&self) -> bool {
        self.ring.is_some()
    }

    /// The earliest and the latest capture time in the store, UTC ns.
    #[cfg(feature = "cli")]
    pub(crate) fn stored_times(&self) -> Option<(i64, i64)> {
        self.store.reader().times()
    }

    /// Takes a record if it is the next one of its stream. `may_miss`: neither the store nor the ring has the missing records.
    fn offer(&mut self, head: &Head, may_miss: bool) -> Result<Offer, HistoryError> {
        let Some(place) = head.place() else {
            self.head = *head;
            return Ok(Offer::Given);
        };
        if self.begin_ns.is_some_and(|begin| place.capture_ns < begin) {
            if head.ring_sequence > 0 {
                self.streams.skip(&place);
            }
            return Ok(Offer::Known);
        }
        let verdict = match self.streams.judge(&place) {
            Verdict::Next if head.ring_sequence > 0 && self.lacks_beginning(&place) => {
                Verdict::Hole { first: 1, last: place.first - 1 }
            }
            verdict => verdict,
        };
        Ok(match verdict {
            Verdict::Known => Offer::Known,
            Verdict::Next if place.kind == FeedRecord::Gap => {
                self.begin_ns = None;
                // The caller takes the body of a given record, so a late fill must not count as one.
                let is_last = self.give_gap(head)?;
                if is_last && self.head.record == head.record { Offer::Given } else { Offer::GapFirst }
            }
            Verdict::Next => {
                (self.begin_ns, self.head) = (None, *head);
                self.streams.pass(&place);
                Offer::Given
            }
            Verdict::Hole { .. } if !may_miss => Offer::Hole,
            Verdict::Hole { first, last } => {
                self.give_gap(&Head::not_held(head.meta, first, last))?;
                Offer::GapFirst
            }
        })
    }

    /// Whether a reader of the past meets a stream first in the middle of the ring, and the store has nothing of it.
    fn lacks_beginning(&self, place: &Place) -> bool {
        let is_new = place.has_sequence() && place.first > 1 && self.streams.is_untouched(place.stream);
        is_new
            && !matches!(self.begin, Begin::Ring(_))
            && self.streams.key(place.stream).is_some_and(|key| self.store.stream(key).is_none())
    }

    /// Reads one entry of the store.
    fn step_store(&mut self, now_ns: i64) -> Result<Step, HistoryError> {
        if let Some(gap) = self.gaps.front().copied() {
            let is_new = gap.place().is_some_and(|place| self.streams.judge(&place) != Verdict::Known);
            if !is_new || self.give_gap(&gap)? {
                self.gaps.pop_front();
            }
            return Ok(if is_new { Step::Record } else { Step::Again });
        }
        if self.copied.is_empty() && self.streams.forget_old() {
            self.last_stream = None;
        }
        self.attach(now_ns)?;
        self.copy_ahead()?;
        if matches!(self.check, Check::NoSample) && self.oldest_copied().is_some() {
            self.check = Check::Done;
            self.take_sample()?;
            self.store.refresh()?;
        }
        if !self.check_store(now_ns)? {
            clock::sleep(5 * PAUSE);
            self.store.refresh()?;
            return Ok(Step::Wait);
        }
        let (head, key, header) = match self.store.peek()? {
            None => return Ok(self.at_end_of_store(now_ns)),
            Some(Entry::Record(stored)) => (head_of(stored), stored.key.clone(), stored.header),
            Some(Entry::Damage(damage)) => {
                let damage = damage.clone();
                self.note_damage(&damage)?;
                self.store.pass();
                return Ok(Step::Again);
            }
            Some(Entry::Moved) => return self.seek_to_the_last(None).map(|_| Step::Again),
        };
        (self.idle_since, self.is_in_damage) = (now_ns, false);
        let is_ours = self.is_ours(&key);
        let Some(mut head) = head.filter(|_| is_ours) else {
            if is_ours && fills::is_late(&header) && matches!(self.begin, Begin::Oldest | Begin::Time(_)) {
                let stream = self.streams.place(&key);
                self.fills_left_out += u64::from(self.streams.is_before_first(stream, header.sequence));
            }
            self.store.pass();
            return Ok(Step::Again);
        };
        head.meta.stream_index = self.streams.place(&key) as u32;
        if head.record == Some(FeedRecord::Gap) {
            head.gap_last = Some(header.sequence_last(self.store.body()));
        }
        let place = head.place().filter(Place::has_sequence);
        let reached = |oldest: Place| place.is_some_and(|at| at.stream == oldest.stream && at.first >= oldest.first);
        if self.oldest_copied().is_some_and(reached) {
            self.join_ring();
            return Ok(Step::Again);
        }
        Ok(match self.offer(&head, true)? {
            Offer::GapFirst => Step::Record,
            Offer::Given => {
                self.body.clear();
                self.body.extend_from_slice(self.store.body());
                self.store.pass();
                Step::Record
            }
            Offer::Known | Offer::Hole => {
                self.store.pass();
                Step::Again
            }
        })
    }

    /// The store has no record now.
    fn at_end_of_store(&mut self, now_ns: i64) -> Step {
        if self.store.has_more_now() {
            self.idle_since = now_ns;
            return Step::Again;
        }
        if self.ring.is_none() {
            let ends = self.attach_at.is_none() && !self.has_ended && !self.store.has_more();
            self.has_ended |= ends;
            return if ends { Step::Event(Received::Died) } else { Step::Wait };
        }
        let oldest = self.oldest_copied();
        // If the reader has passed the oldest copied record, the ring has all records after the reader's position.
        let has_passed = oldest.is_some_and(|oldest| self.streams.judge(&oldest) == Verdict::Known);
        let gives_up = oldest.is_some() && now_ns - self.idle_since > self.settings.patience.as_nanos() as i64;
        if !has_passed && !gives_up && !self.store.is_closed() {
            return Step::Wait;
        }
        self.join_ring();
        Step::Again
    }

    /// The reader has reached the records of the ring, or the store will have no more.
    fn join_ring(&mut self) {
        (self.in_store, self.may_miss) = (false, true);
    }

    /// The ring has overwritten records that the store may have.
    fn join_store(&mut self) -> Result<Step, HistoryError> {
        self.store.refresh()?;
        self.seek_to_the_last(self.read_to)?;
        (self.in_store, self.idle_since) = (true, clock::monotonic_ns());
        Ok(Step::Again)
    }

    /// Whether a stream of the store belongs to this feed.
    fn has_protocol(&self, key: &str) -> bool {
        self.protocols.is_empty() || self.protocols.iter().any(|known| known == protocol_of(key))
    }

    /// Whether a stream of the store belongs to this feed, and is selected.
    fn is_ours(&self, key: &str) -> bool {
        self.has_protocol(key) && self.streams.wants(key)
    }
}

pub(super) fn note_protocol(protocols: &mut Vec<String>, key: &str) {
    let protocol = protocol_of(key);
    if !protocols.iter().any(|known| known == protocol) {
        protocols.push(protocol.into());
    }
}

/// Converts the event to one for another type of record. A record becomes `TimedOut`.
pub(super) fn without_record<T, U>(event: &Received<T>) -> Received<U> {
    match *event {
        Received::Record { .. } | Received::TimedOut => Received::TimedOut,
        Received::Died => Received::Died,
        Received::Stalled => Received::Stalled,
        Received::Resumed => Received::Resumed,
        Received::Replaced { followed, incarnation } => Received::Replaced { followed, incarnation },
    }
}

/// A stored record as in a ring; `None` for records that are no part of the merged stream.
pub(super) fn head_of(stored: &Stored) -> Option<Head> {
    // The change to the ring is found by sequences, and side states have none.
    let (meta, record) = published(&stored.header, stored.stamp_source, stored.clock_epoch)?;
    (record != FeedRecord::SideState).then_some(Head { ring_sequence: 0, meta, record: Some(record), gap_last: None })
}
