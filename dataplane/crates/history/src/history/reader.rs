//! Reads a feed from its store and its ring: every message once, and in order within its stream. State machine: the caller passes the time.
//!
//! A store without parts is a store with one part. The reader merges the parts by time, and the store's merge puts late messages
//! in their place. The sequences of each stream decide what is new. It then reads the ring, and goes back to the store for records that the ring has lost.
//!
//! With parts, ring and store have no common order. The reader leaves the store when all parts are at their end. In the ring it compares
//! the totals of each part with its streams, and so moves its place without reading. Without parts, `order` uses the common order.

mod batch;
mod begin;
mod first_position;
mod head;
mod host;
mod identity;
mod later_repairs;
mod live;
mod losses;
mod merged;
mod order;
mod outages;
mod part;
mod past;
mod place;
mod survey;
mod verdict;

use std::collections::{HashSet, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use sluice_base::wire::feed_record::FeedRecord;
use sluice_ring::feed::follow::Followed;
use sluice_ring::{ConsumerSettings, Received, StartAt, Wait};
use sluice_store::streams::renames::Renames;

use self::head::Head;
pub use self::host::Host;
use self::identity::Check;
use self::later_repairs::LaterRepairs;
use self::live::Live;
use self::merged::Merged;
use self::order::Order;
use self::part::{Part, Store};
use self::survey::Surveyor;
use super::identity::{digest, protocol_of};
use super::position::{Checkpoint, Move};
use super::streams::{Extent, Streams, Verdict};
use super::{DISORDER_NS, HistoryError, Position, StreamPosition};

/// The places in the parts are noted after so many records. A reader that continues at older places only reads some records again.
const EDITION_RECORDS: u64 = 256;

/// The beginning of a reader.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::large_enum_variant, reason = "a reader gets one, and a box would only be work for its caller")]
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

/// The decision about a record.
enum Offer {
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
pub enum Step {
    /// A record is ready to be returned.
    Record,
    /// The producer has a new state.
    Event(Received<()>),
    /// The next step can follow at once.
    Again,
    /// There is no record now.
    Wait,
}

/// The state machine of a [`HistoryReader`](super::HistoryReader).
pub struct Reader<H: Host> {
    host: H,
    /// `None` once the ring, the store or the position has had parts.
    order: Option<Order>,
    settings: HistorySettings,
    store: Store,
    surveyor: Surveyor,
    /// `None` until the reader needs it.
    merged: Option<Box<Merged>>,
    /// The last step has returned a message of this part in its turn. See [`batch`].
    is_in_batch: bool,
    batch_part: usize,
    outages: outages::Outages,
    ahead: verdict::Ahead,
    later_repairs: LaterRepairs,
    /// It has met damage, or retention has passed its place.
    has_lost_records: bool,
    has_warned_of_order: bool,
    /// It has reached the newest record of the ring since it was in the store.
    has_caught_up: bool,
    live: Live<H>,
    streams: Streams,
    /// The prefix of the keys of the feed's streams, because a store can also have other feeds.
    protocols: Vec<String>,
    renames: Renames,
    check: Check,
    pub(super) in_store: bool,
    /// Without a ring: it has reported the end of the store.
    has_ended: bool,
    /// It began in the ring, so it need not have the beginning of a stream.
    began_in_ring: bool,
    /// It began at a time or at a number, so it can have asked for messages that retention has deleted.
    is_selective: bool,
    /// See [`Reader::is_unasked`].
    since_ns: i64,
    /// Earlier records are left out, until their stream has a later one.
    from_ns: Option<i64>,
    /// The streams that had only such records.
    early: HashSet<usize>,
    /// The stream and the sequence that were last searched in all parts.
    searched: Option<(usize, u64)>,
    /// Gaps for damage, and records of the ring in their place. They come before all others.
    ready: VecDeque<(Head, Vec<u8>)>,
    /// Errors after which the reader continues. They come next.
    faults: VecDeque<HistoryError>,
    /// The stream in which [`Begin::Sequence`] has found its message.
    begun_stream: Option<usize>,
    /// Returned records. Each check of a part adds [`EDITION_RECORDS`].
    progress: u64,
    /// The edition of [`Part::saved`], and `from_ns` at that time.
    saved: (u64, Option<i64>),
    is_confirmed: bool,
    /// The confirmed position from before the feed got parts, until the next confirmation.
    inherited: Option<Option<Position>>,
    pub(super) not_held: u64,
    pub(super) warnings: Vec<String>,
    pub(super) store_warnings: Vec<String>,
    /// The record that is ready to be returned.
    head: Head,
    body: Vec<u8>,
}

impl<H: Host> Reader<H> {
    /// Does one piece of work at the monotonic time `now_ns`. Only a read of the ring waits, at most `timeout`.
    ///
    /// # Errors
    /// As [`HistoryReader::recv`](super::HistoryReader::recv).
    #[inline]
    pub fn step(&mut self, wait: Wait, timeout: Duration, now_ns: i64) -> Result<Step, HistoryError> {
        if let Some(fault) = self.faults.pop_front() {
            return Err(fault);
        }
        if self.step_beside_ring(now_ns)? {
            return Ok(Step::Record);
        }

        self.is_in_batch = false;
        self.streams.keeps_anchor = false;
        let step = match self.in_store {
            _ if !self.ready.is_empty() => self.step_ready()?,
            _ if now_ns >= self.store.check_ns => self.check_part(now_ns)?,
            true => self.step_store(now_ns)?,
            false => self.step_ring(wait, timeout, now_ns)?,
        };
        match step {
            Step::Record => self.returned(),
            Step::Wait if self.owes() => return Ok(Step::Again),
            _ => {}
        }
        Ok(step)
    }

    /// Notes that the ready record is returned.
    #[inline]
    fn returned(&mut self) {
        let Head { ring_sequence, meta, record, .. } = self.head;
        match record {
            Some(FeedRecord::Message) => self.streams.note_digest(digest(&self.body)),
            Some(FeedRecord::StreamBegin) => self.check_beginning(&meta),
            Some(FeedRecord::StreamEnd) => self.streams.touch(meta.stream_index as usize),
            _ => {}
        }
        if self.outages.ring_loss.is_some() {
            self.check_ring_loss(&meta);
        }
        self.report_outages(meta.capture_ns);
        if self.later_repairs.has_pending()
            && let Some(extent) = self.head.extent().filter(Extent::has_sequence)
        {
            self.pass_pending(&extent);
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
        if let Some(order) = &mut self.order {
            order.note_returned(&self.head);
        }
    }

    /// Whether a record is before the reader's beginning. Its stream then continues after it.
    fn leaves_out(&mut self, extent: &Extent) -> bool {
        if self.from_ns.is_none_or(|from_ns| extent.capture_ns >= from_ns) {
            return false;
        }
        let next = self.streams.next(extent.stream);
        if next.is_some() && !self.early.contains(&extent.stream) {
            return extent.kind == FeedRecord::SideState;
        }
        if extent.has_sequence() || (extent.kind == FeedRecord::StreamEnd && next.is_some()) {
            self.streams.leave_out(extent);
            self.early.insert(extent.stream);
        }
        true
    }

    fn judge(&self, extent: &Extent) -> Verdict {
        let is_passed = || self.streams.next(extent.stream).is_some_and(|next| extent.first < next);
        match extent.kind {
            // The other source can bring the beginning of a stream that the reader has entered in its middle.
            FeedRecord::StreamBegin if is_passed() => Verdict::Known,
            _ => self.streams.judge(extent),
        }
    }

    /// Takes a record that is not from the store, if it is new. The store's messages in a gap come first.
    fn offer(&mut self, head: &Head) -> Result<Offer, HistoryError> {
        let gap = head.extent().filter(|record| record.kind == FeedRecord::Gap && self.judge(record) != Verdict::Known);
        if let Some(gap) = gap
            && self.fill_gap(&gap)?
        {
            return Ok(Offer::GapFirst);
        }
        Ok(self.offer_in_order(head))
    }

    /// Takes a record if it is new. The caller has made sure that no source has the messages that are missing before it.
    fn offer_in_order(&mut self, head: &Head) -> Offer {
        let Some(extent) = head.extent() else {
            self.head = *head;
            return Offer::Given;
        };
        self.expect_missing_start(&extent);
        match self.judge(&extent) {
            Verdict::Known => Offer::Known,
            Verdict::Next if extent.kind == FeedRecord::Gap => {
                self.give_gap(head);
                Offer::Given
            }
            Verdict::Next => {
                self.head = *head;
                self.streams.pass(&extent);
                Offer::Given
            }
            Verdict::Hole { first, last } => {
                self.give_gap(&Head::not_held(head.meta, first, last));
                Offer::GapFirst
            }
        }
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
        assert!(self.ready.is_empty(), "ready records come before all others");
        if self.live.is_empty()
            && let Some(forgotten_ns) = self.streams.forget_old()
        {
            self.live.forget_names();
            self.since_ns = self.since_ns.max(forgotten_ns.saturating_add(1));
            (self.searched, self.early) = (None, HashSet::new());
        }
    }

    /// Whether a stream of the store belongs to this feed.
    fn has_protocol(&self, key: &str) -> bool {
        let is_own = |known: &String| self.renames.is_same_feed(known, protocol_of(key));
        self.protocols.is_empty() || self.protocols.iter().any(is_own)
    }

    /// Whether a stream of the store belongs to this feed, and is selected.
    fn is_ours(&self, key: &str) -> bool {
        self.has_protocol(key) && self.streams.wants(key)
    }

    fn key(&self, stream: usize) -> String {
        self.streams.key(stream).unwrap_or_default().into()
    }

    fn note_loss(&mut self, store: PathBuf, text: String) {
        self.has_lost_records = true;
        self.faults.push_back(HistoryError::loss(&store, text));
    }

    /// Whether the ring, the store or the position has had parts.
    pub(super) fn has_parts(&self) -> bool {
        self.order.is_none()
    }

    /// The last returned record.
    pub fn current(&self) -> Received<Followed<'_>> {
        self.head.followed(&self.streams, &self.body)
    }

    /// How the last returned record has changed the position.
    pub(super) fn last_move(&self) -> Option<Move> {
        self.streams.move_of(&self.head.extent()?)
    }

    /// A number that changes when the places are worth noting again.
    pub(super) fn edition(&self) -> u64 {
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
    pub(super) fn checkpoint(&self) -> Checkpoint {
        match self.owes() {
            true => self.saved_checkpoint(),
            false => Checkpoint { parts: self.store.parts.iter().map(Part::position).collect(), from_ns: self.from_ns },
        }
    }

    /// The position after the last returned record. Without parts it has version 1, which all releases read.
    pub fn position(&self) -> Option<Position> {
        self.position_or_beginning().filter(|_| self.streams.has_moved())
    }

    pub(super) fn position_or_beginning(&self) -> Option<Position> {
        let position = self.with_repairs(self.streams.position()?);
        Some(if self.has_parts() { position.in_parts(self.checkpoint()) } else { position })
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
        let position = match &self.inherited {
            Some(position) => position.clone()?,
            None if !self.has_parts() => self.streams.confirmed()?,
            None if self.is_confirmed => self.position()?,
            None => self.streams.confirmed()?.in_parts(self.saved_checkpoint()),
        };
        Some(self.with_repairs(position))
    }

    /// Adds to a position how far the reader has returned or reported the store's repairs, and which of them it does not want.
    pub(super) fn with_repairs(&self, mut position: Position) -> Position {
        let named = position.streams.iter().chain(position.ended.iter().flatten());
        let first = |own: &StreamPosition| self.streams.progress(&own.key).0.filter(|first| *first < own.next);
        position.first = named.filter_map(|own| Some((own.key.clone(), first(own)?))).collect();
        position.since_ns = (self.since_ns > i64::MIN).then_some(self.since_ns);
        self.later_repairs.mark(position)
    }

    /// Whether it has warned of repaired messages that it does not return, or could not search for.
    pub(super) fn has_missed_repair(&self) -> bool {
        self.later_repairs.has_missed
    }

    /// Whether it has warned of an outage that began after its opening.
    pub(super) fn has_met_outage(&self) -> bool {
        self.outages.has_warned
    }

    /// Whether the next record is in memory.
    pub(super) fn is_at_hand(&self, now_ns: impl FnOnce() -> i64) -> bool {
        let is_there = match self.in_store {
            true => self.store.is_at_hand(),
            false => !self.live.is_empty() || self.live.has_unread(),
        };
        self.owes() || (is_there && (!self.has_parts() || now_ns() < self.store.check_ns))
    }

    /// Whether records of the past remain, or the store may still write some that the ring has lost.
    pub fn is_behind(&self, now_ns: i64) -> bool {
        if !self.has_parts() {
            return self.owes() || (self.in_store && (self.store.has_more() || self.live.oldest().is_some()));
        }
        let is_in_doubt = |part: &Part| part.goal.is_some() || (part.doubt_ns.is_some() && part.has_more());
        self.owes()
            || !self.live.is_empty()
            || (self.in_store && self.store.has_more())
            || self.store.parts.iter().any(is_in_doubt)
            || self.awaits_store(now_ns)
    }

    /// Whether it has caught up with the ring, and has not needed the store since then.
    pub(super) fn is_live(&self) -> bool {
        !self.in_store && (self.has_caught_up || self.live.unread() == 0)
    }

    /// The unread records of the ring, or of the store if that has more.
    pub(super) fn lag(&self) -> u64 {
        let parts = self.store.all().filter(|_| self.in_store);
        self.live.unread().max(parts.map(|records| records.end().saturating_sub(records.next_arrival())).sum())
    }

    /// From now on, it waits for a missing ring. Returns the ring, which must follow its producer too.
    pub(super) fn follow(&mut self) -> Option<&mut H::Ring> {
        self.settings.ring.follow = true;
        self.live.await_ring();
        self.live.ring.as_mut()
    }

    pub(super) fn follows(&self) -> bool {
        self.ring().map_or(self.settings.ring.follow, H::follows)
    }

    pub(super) fn ring(&self) -> Option<&H::Ring> {
        self.live.ring.as_ref()
    }

    pub(super) fn has_ring(&self) -> bool {
        self.live.ring.is_some()
    }

    /// The earliest and the latest capture time in the store, UTC ns.
    pub(super) fn stored_times(&self) -> Option<(i64, i64)> {
        let times = self.store.all().filter_map(|records| records.reader().times());
        times.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }
}

fn note_protocol(protocols: &mut Vec<String>, key: &str) {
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
