//! Reads a feed whose ring or store has parts: every message once, and in order within its stream.
//!
//! Ring and store have no common order, and a stream can move to another part. So only the sequences of each stream decide.
//! The reader merges the parts of the store by time, until all are at their end. Then it reads the ring, until a stream has a gap
//! that the store may fill. Meanwhile it compares the totals of each part with its streams, and so moves its place without reading.

mod begin;
mod identity;
mod live;
mod losses;
mod part;
mod past;

use std::collections::{HashSet, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use self::identity::Check;
use self::live::Live;
use self::part::{Part, Store};
use self::past::Detour;
use super::identity::{digest, protocol_of};
use super::position::{Checkpoint, Move};
use super::reader::{Head, HistorySettings, Offer, PAUSE, SEARCH_MIN, Step};
use super::streams::{Place, Streams, Verdict};
use super::{DISORDER_NS, HistoryError, Position};
use crate::ring::feed::follow::Followed;
use crate::ring::{Received, Wait};
use crate::sys::clock;
use crate::wire::feed_record::FeedRecord;

/// The places in the parts are noted after so many records. A reader that continues at older places only reads some records again.
const EDITION_RECORDS: u64 = 256;

/// The reader of a feed with parts.
pub(super) struct PartsReader {
    settings: HistorySettings,
    store: Store,
    live: Live,
    streams: Streams,
    /// The prefix of the keys of the feed's streams, because a store can also have other feeds.
    protocols: Vec<String>,
    check: Check,
    pub in_store: bool,
    /// Without a ring: it has reported the end of the store.
    has_ended: bool,
    /// It began in the ring, so it need not have the beginning of a stream.
    began_in_ring: bool,
    /// Late fills of gaps before the first record count as left out.
    wants_all_fills: bool,
    /// Earlier records are left out, until their stream has a later one.
    from_ns: Option<i64>,
    /// The streams that had only such records.
    early: HashSet<usize>,
    /// Parts that are read before their time, because they have the next messages of a stream. The last one comes first.
    detours: Vec<Detour>,
    /// The stream and the sequence that were last searched in all parts.
    searched: Option<(usize, u64)>,
    /// Gaps for damage, and records of the ring in their place. They come before all others.
    ready: VecDeque<(Head, Vec<u8>)>,
    /// Errors after which the reader continues. They come next.
    faults: VecDeque<HistoryError>,
    /// A stream that began at a sequence, and its lowest stored one. The store need not have the messages before that.
    before_store: Option<(usize, u64)>,
    /// Returned records. Each check of a part adds [`EDITION_RECORDS`].
    progress: u64,
    /// The edition of [`Part::saved`], and `from_ns` at that time.
    saved: (u64, Option<i64>),
    is_confirmed: bool,
    /// The confirmed position of the reader that this one has replaced, until the next confirmation.
    inherited: Option<Option<Position>>,
    pub not_held: u64,
    pub fills_left_out: u64,
    pub warnings: Vec<String>,
    /// The record that is ready to be returned.
    head: Head,
    body: Vec<u8>,
}

impl PartsReader {
    /// Waits for the next record, at most `timeout`. It is then in [`PartsReader::current`].
    pub fn advance(&mut self, wait: Wait, timeout: Duration) -> Result<Received<()>, HistoryError> {
        let begun = clock::monotonic_ns();
        let mut now = begun;
        loop {
            let passed = Duration::from_nanos((now - begun) as u64);
            let left = timeout.saturating_sub(passed);
            if let Some(fault) = self.faults.pop_front() {
                return Err(fault);
            }
            let step = match self.in_store {
                _ if !self.ready.is_empty() => self.step_ready()?,
                _ if now >= self.store.check_ns => self.check_part(now)?,
                true => self.step_store(now)?,
                false => self.step_ring(wait, left, now)?,
            };
            match step {
                Step::Record => return Ok(self.returned()),
                Step::Event(event) => return Ok(event),
                Step::Again if passed > timeout.max(SEARCH_MIN) => return Ok(Received::TimedOut),
                Step::Wait if left.is_zero() && self.faults.is_empty() => return Ok(Received::TimedOut),
                Step::Wait if self.in_store => clock::sleep(PAUSE.min(left)),
                Step::Again | Step::Wait => {}
            }
            now = clock::monotonic_ns();
        }
    }

    /// Notes that the ready record is returned.
    fn returned(&mut self) -> Received<()> {
        let Head { ring_sequence, meta, record, .. } = self.head;
        match record {
            Some(FeedRecord::Message) => self.streams.note_digest(digest(&self.body)),
            Some(FeedRecord::StreamEnd) => self.streams.touch(meta.stream_index as usize),
            _ => {}
        }
        if let Some(from_ns) = self.from_ns.filter(|_| record != Some(FeedRecord::SideState)) {
            self.early.remove(&(meta.stream_index as usize));
            // Later, an earlier time only means that the clock was set.
            let is_live = || ring_sequence > 0 && self.live.is_empty() && !self.live.has_unread();
            if meta.capture_ns > from_ns.saturating_add(DISORDER_NS) && (!self.has_ring() || is_live()) {
                (self.from_ns, self.early) = (None, HashSet::new());
            }
        }
        (self.progress, self.is_confirmed, self.has_ended) = (self.progress + 1, false, false);
        Received::Record { sequence: ring_sequence, record: () }
    }

    /// Whether a record is before the reader's beginning. Its stream then continues after it.
    fn leaves_out(&mut self, place: &Place) -> bool {
        if self.from_ns.is_none_or(|from_ns| place.capture_ns >= from_ns) {
            return false;
        }
        let next = self.streams.next(place.stream);
        if next.is_some() && !self.early.contains(&place.stream) {
            return place.kind == FeedRecord::SideState;
        }
        if place.has_sequence() || (place.kind == FeedRecord::StreamEnd && next.is_some()) {
            self.streams.leave_out(place);
            self.early.insert(place.stream);
        }
        true
    }

    fn judge(&self, place: &Place) -> Verdict {
        let is_passed = || self.streams.next(place.stream).is_some_and(|next| place.first < next);
        match place.kind {
            // The other source can bring the beginning of a stream that the reader has entered in its middle.
            FeedRecord::StreamBegin if is_passed() => Verdict::Known,
            _ => self.streams.judge(place),
        }
    }

    /// Takes a record if it is new. The caller has made sure that no source has the messages that are missing before it.
    fn offer(&mut self, head: &Head) -> Result<Offer, HistoryError> {
        let Some(place) = head.place() else {
            self.head = *head;
            return Ok(Offer::Given);
        };
        Ok(match self.judge(&place) {
            Verdict::Known => Offer::Known,
            Verdict::Next if place.kind == FeedRecord::Gap => {
                // The caller takes the body of a given record, so a late fill must not count as one.
                let is_last = self.give_gap(head)?;
                if is_last && self.head.record == head.record { Offer::Given } else { Offer::GapFirst }
            }
            Verdict::Next => {
                self.head = *head;
                self.streams.pass(&place);
                Offer::Given
            }
            Verdict::Hole { first, last } => {
                self.give_gap(&Head::not_held(head.meta, first, last))?;
                Offer::GapFirst
            }
        })
    }

    fn step_ready(&mut self) -> Result<Step, HistoryError> {
        let Some(&(head, _)) = self.ready.front() else { return Ok(Step::Again) };
        let offer = self.offer(&head)?;
        if matches!(offer, Offer::GapFirst) {
            return Ok(Step::Record);
        }
        self.body = self.ready.pop_front().map(|(_, body)| body).unwrap_or_default();
        Ok(if matches!(offer, Offer::Given) { Step::Record } else { Step::Again })
    }

    /// Forgets the oldest ended streams, if there are many and no record waits.
    fn forget_old(&mut self) {
        if self.live.is_empty() && self.detours.is_empty() && self.streams.forget_old() {
            self.live.forget_names();
            (self.searched, self.early) = (None, HashSet::new());
        }
    }

    /// Whether a stream of the store belongs to this feed.
    fn has_protocol(&self, key: &str) -> bool {
        self.protocols.is_empty() || self.protocols.iter().any(|known| known == protocol_of(key))
    }

    /// Whether a stream of the store belongs to this feed, and is selected.
    fn is_ours(&self, key: &str) -> bool {
        self.has_protocol(key) && self.streams.wants(key)
    }

    fn key(&self, stream: usize) -> String {
        self.streams.key(stream).unwrap_or_default().into()
    }

    fn note_loss(&mut self, store: PathBuf, text: String) {
        self.faults.push_back(HistoryError::loss(&store, text));
    }

    /// The last returned record.
    pub fn current(&self) -> Received<Followed<'_>> {
        self.head.followed(&self.streams, &self.body)
    }

    /// How the last returned record has changed the position.
    pub fn last_move(&self) -> Option<Move> {
        self.streams.move_of(&self.head.place()?)
    }

    /// A number that changes when the places are worth noting again.
    pub fn edition(&self) -> u64 {
        self.progress / EDITION_RECORDS
    }

    /// Whether a part has passed damage that the caller has not got yet.
    fn owes(&self) -> bool {
        !self.ready.is_empty() || !self.faults.is_empty()
    }

    fn saved_checkpoint(&self) -> Checkpoint {
        Checkpoint { parts: self.store.parts.iter().map(|part| part.saved).collect(), from_ns: self.saved.1 }
    }

    /// For each part, a place before which all records were returned.
    pub fn checkpoint(&self) -> Checkpoint {
        match self.owes() {
            true => self.saved_checkpoint(),
            false => Checkpoint { parts: self.store.parts.iter().map(Part::position).collect(), from_ns: self.from_ns },
        }
    }

    /// The position after the last returned record.
    pub fn position(&self) -> Option<Position> {
        Some(self.streams.position()?.in_parts(self.checkpoint(), self.streams.ended(false)))
    }

    /// The caller has processed all returned records.
    pub fn confirm(&mut self) {
        self.streams.confirm();
        (self.is_confirmed, self.inherited) = (true, None);
        if self.saved.0 != self.edition() && !self.owes() {
            self.saved = (self.edition(), self.from_ns);
            self.store.parts.iter_mut().for_each(|part| part.saved = part.position());
        }
    }

    /// The position after the last processed record.
    pub fn confirmed(&self) -> Option<Position> {
        match &self.inherited {
            Some(position) => position.clone(),
            None if self.is_confirmed => self.position(),
            None => Some(self.streams.confirmed()?.in_parts(self.saved_checkpoint(), self.streams.ended(true))),
        }
    }

    /// Whether the next record is in memory.
    pub fn is_at_hand(&self) -> bool {
        let is_there = match self.in_store {
            true => self.store.is_at_hand(),
            false => !self.live.is_empty() || self.live.has_unread(),
        };
        self.owes() || (is_there && clock::monotonic_ns() < self.store.check_ns)
    }

    /// Whether records of the past remain, or the store may still write some that the ring has lost.
    pub fn is_behind(&self) -> bool {
        let is_in_doubt = |part: &Part| part.goal.is_some() || (part.doubt_ns.is_some() && part.has_more());
        self.owes()
            || !self.live.is_empty()
            || (self.in_store && self.store.has_more())
            || self.store.parts.iter().any(is_in_doubt)
            || self.awaits_store(clock::monotonic_ns())
    }

    pub fn has_ring(&self) -> bool {
        self.live.ring.is_some()
    }

    /// The earliest and the latest capture time in the store, UTC ns.
    pub fn stored_times(&self) -> Option<(i64, i64)> {
        let times = self.store.all().filter_map(|records| records.reader().times());
        times.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }
}
