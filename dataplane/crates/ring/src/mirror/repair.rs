//! Handles missing datagrams: holds those that come early, and asks for the records in the gaps.
//!
//! A gap is between the next sequence, held datagrams, and the last sequence that a heartbeat announced. The mirror
//! asks for several gaps at once. It repeats a request only when no part of any answer came for a while. Records that
//! come by TCP replace those of datagrams.
//!
//! It learns the round trip and the reordering of the path. So it asks for a lost record once, and not at all for a late one.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::mirror::NAK_RECORDS_MAX;

use super::head_history::HeadHistory;
use super::repair_window::{ANSWER_NS_MAX, RepairWindow};

/// Most NAKs without an answer. With 1 % loss, 50,000 datagrams/s and a round trip of 100 ms, 50 gaps are open; others
/// wait.
pub const NAKS_MAX: usize = 64;
/// Most requested records without an answer, unless they are one gap. These are two full NAKs: one is being answered while the next one is
/// sent.
pub const NAK_RECORDS_OUTSTANDING_MAX: u64 = 2 * NAK_RECORDS_MAX;
/// Repeats double the wait up to 2⁵ times (640 ms with the default of 20): a gap that the source cannot fill costs
/// nothing.
pub const BACKOFF_DOUBLINGS_MAX: u32 = 5;
/// Most ranges that are remembered as lost while records below them are missing; others are requested again.
const GONE_MAX: usize = NAKS_MAX;
/// Most spare buffers for held datagrams.
const POOL_MAX: usize = 256;
/// Memory of a held datagram beside its records: 48 bytes in a half-full node of the tree, and the allocator's rounding.
const OVERHEAD_BYTES: usize = 128;
/// So much overhead does not count, so that a small limit is one for the records alone.
const FREE_OVERHEAD_BYTES: usize = 1 << 20;
/// Longest wait before the first repeat. After 5 s without progress the mirror connects again.
const WAIT_NS_MAX: i64 = 2 * NANOS_PER_SECOND;
/// A longer path has no window: each step of it would cost a round trip.
const WINDOW_ROUND_TRIP_NS_MAX: i64 = 50 * NANOS_PER_MILLI;
/// Precision of the age of a gap.
const AGE_STEP_NS: i64 = NANOS_PER_MILLI;
/// A late datagram delays requests for one to two of these periods.
const REORDER_PERIOD_NS: i64 = 10 * NANOS_PER_SECOND;

/// Limits of a [`RepairState`].
#[derive(Clone, Copy, Debug)]
pub struct RepairSettings {
    /// Most datagrams held.
    pub datagrams_max: usize,
    /// Most bytes held.
    pub bytes_max: usize,
    /// Time after which a range is requested again.
    pub repeat_ns: i64,
    /// Datagrams have a trailer: held ones can be trusted.
    pub trusted: bool,
}

/// The result of storing a datagram that came early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EarlyDatagram {
    /// It is stored.
    Held,
    /// The same one is held already.
    Duplicate,
    /// A different one is held for the same records: both are dropped.
    Conflict,
    /// There is no room, and nothing farther ahead to drop.
    NoRoom,
}

/// Held records that can be written now.
#[derive(Debug)]
pub struct ReadyRecords {
    /// The first; it may be below the next sequence.
    pub first: u64,
    /// How many.
    pub count: u16,
    /// Their DATA payload; return it with [`RepairState::recycle`].
    pub bytes: Vec<u8>,
    /// They came over TCP.
    pub authoritative: bool,
}

#[derive(Debug)]
struct HeldDatagram {
    count: u16,
    authoritative: bool,
    since_ns: i64,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    first: u64,
    last: u64,
    /// The first request, until its answer begins. TCP loses no request, so the answer belongs to it and not to a repeat.
    sent_ns: Option<i64>,
    due_ns: i64,
    repeats: u32,
}

/// How long after its gap was seen a datagram came: the most in this period, and in the one before.
#[derive(Clone, Copy, Debug, Default)]
struct Reordering {
    late_ns: [i64; 2],
    period_end_ns: i64,
}

impl Reordering {
    fn late_ns(&mut self, now: i64) -> i64 {
        if now >= self.period_end_ns {
            let is_recent = now - self.period_end_ns < REORDER_PERIOD_NS;
            self.late_ns = [0, if is_recent { self.late_ns[0] } else { 0 }];
            self.period_end_ns = now + REORDER_PERIOD_NS;
        }
        self.late_ns[0].max(self.late_ns[1])
    }
}

/// The records between the copy and the highest sequence that was sent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backlog {
    /// For how long the next record is missing.
    pub(super) age_ns: i64,
    /// Those that had a datagram, and those of them that are not held.
    pub(super) records: u64,
    pub(super) missing_records: u64,
    pub(super) held_bytes: usize,
}

/// Held datagrams and requested records.
#[derive(Debug)]
pub struct RepairState {
    settings: RepairSettings,
    held: BTreeMap<u64, HeldDatagram>,
    held_bytes: usize,
    held_records: u64,
    /// The most records of one entry since the list was last empty. It limits the search for those that overlap a sequence.
    count_max: u16,
    /// No held record from here on came by TCP.
    authoritative_end: u64,
    /// Each record below this one is written, held, requested or lost. So the search for gaps passes a datagram only once.
    searched: u64,
    /// One past the highest sequence that was held since the list was last empty.
    frontier: u64,
    /// The highest sequence that the last heartbeat announced.
    announced: u64,
    outstanding: Vec<PendingRequest>,
    /// Ranges first..end that will not come.
    gone: Vec<(u64, u64)>,
    /// The gaps must be searched again.
    dirty: bool,
    /// Usual time of an answer, smoothed; 0 until the first.
    answer_ns: i64,
    /// The shortest one.
    round_trip_ns: i64,
    /// Only in a multicast group.
    window: Option<RepairWindow>,
    /// Since when each missing record is known.
    known: HeadHistory,
    reordering: Reordering,
    /// When a gap has waited long enough for a late datagram.
    ripe_ns: Option<i64>,
    /// While a stream replaces the datagrams: it brings this record next, and all later ones without a request.
    stream_next: Option<u64>,
    pool: Vec<Vec<u8>>,
    /// Held datagrams that were dropped: untrusted, or replaced by a nearer one.
    dropped: u64,
}

/// A NAK to send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RepairRequest {
    /// First missing.
    pub first: u64,
    /// Last missing, inclusive.
    pub last: u64,
    /// It was requested before.
    pub repeat: bool,
}

impl RepairState {
    /// Nothing is held or missing.
    pub fn new(settings: RepairSettings) -> RepairState {
        RepairState {
            settings,
            held: BTreeMap::new(),
            held_bytes: 0,
            held_records: 0,
            count_max: 0,
            authoritative_end: 0,
            searched: 0,
            frontier: 0,
            announced: 0,
            outstanding: Vec::with_capacity(NAKS_MAX),
            gone: Vec::with_capacity(GONE_MAX),
            dirty: false,
            answer_ns: 0,
            round_trip_ns: 0,
            window: None,
            known: HeadHistory::new(AGE_STEP_NS),
            reordering: Reordering::default(),
            ripe_ns: None,
            stream_next: None,
            pool: Vec::new(),
            dropped: 0,
        }
    }

    /// A new session begins: deletes all data of the last one.
    pub fn reset(&mut self, trusted: bool) {
        while let Some(first) = self.first_held() {
            self.discard(first);
        }
        (self.searched, self.announced) = (0, 0);
        self.outstanding.clear();
        self.gone.clear();
        self.known.clear();
        (self.dirty, self.ripe_ns, self.stream_next) = (false, None, None);
        self.settings.trusted = trusted;
        self.window = None;
    }

    /// Other mirrors of this session's source may ask for the same records over the same link.
    pub(super) fn share_link(&mut self) {
        self.window = Some(RepairWindow::new(NAKS_MAX, NAK_RECORDS_OUTSTANDING_MAX));
    }

    /// The handshake has measured the round trip.
    pub(super) fn set_round_trip(&mut self, round_trip_ns: i64) {
        (self.answer_ns, self.round_trip_ns) = (round_trip_ns, round_trip_ns);
    }

    pub(super) fn round_trip_ns(&self) -> i64 {
        self.round_trip_ns
    }

    /// The highest sequence that is held or announced.
    pub(super) fn horizon(&self) -> u64 {
        self.announced.max(self.last_held())
    }

    /// The highest sequence that is held, or 0.
    pub(super) fn last_held(&self) -> u64 {
        self.frontier.saturating_sub(1)
    }

    /// Where a stream begins that replaces the datagrams: at the first gap without a request. The held datagrams before it stay in use.
    /// Further rounds of requests would wait behind the stream's newer records.
    pub(super) fn begin_stream(&mut self, next: u64) -> u64 {
        let first = self.first_unasked(next).map_or(next.max(self.horizon() + 1), |(first, _)| first);
        *self.stream_next.get_or_insert(first)
    }

    /// The stream has passed all records below `end`.
    pub(super) fn streamed(&mut self, end: u64) {
        if let Some(next) = self.stream_next.as_mut().filter(|next| end > **next) {
            (*next, self.dirty) = (end, true);
        }
    }

    pub(super) fn end_stream(&mut self) {
        self.dirty |= self.stream_next.take().is_some();
    }

    /// The records up to `history_end` had no datagram.
    pub(super) fn backlog(&self, next: u64, history_end: u64, now: i64) -> Backlog {
        if next > self.horizon() {
            return Backlog::default();
        }
        let first = next.max(history_end + 1);
        let records = (self.horizon() + 1).saturating_sub(first);
        let held_history: u64 = self.held.range(..first).map(|(_, held)| u64::from(held.count)).sum();
        let held = self.held_records - held_history;
        Backlog {
            age_ns: self.known.age_ns(next, now),
            records,
            missing_records: records.saturating_sub(held),
            held_bytes: self.held().1,
        }
    }

    /// A datagram has brought the missing record `sequence`. If a later one came before it, the path reorders.
    pub(super) fn came(&mut self, sequence: u64, now: i64) {
        if let Some(since_ns) = self.known.since(sequence) {
            self.reordering.late_ns(now);
            self.reordering.late_ns[0] = self.reordering.late_ns[0].max(now - since_ns);
        }
    }

    /// Whether nothing is held, announced beyond `next` or requested.
    #[inline]
    pub fn is_quiet(&self, next: u64) -> bool {
        self.held.is_empty() && self.outstanding.is_empty() && self.announced < next && self.gone.is_empty()
    }

    /// Datagrams held, and their bytes.
    pub fn held(&self) -> (usize, usize) {
        (self.held.len(), self.held_bytes)
    }

    /// Held datagrams that were dropped so far.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The first sequence that is held.
    pub fn first_held(&self) -> Option<u64> {
        self.held.first_key_value().map(|(&first, _)| first)
    }

    /// Holds the payload of a DATA frame that begins beyond the next sequence. `authoritative`: it came by TCP.
    pub fn hold(&mut self, first: u64, count: u16, payload: &[u8], authoritative: bool, now: i64) -> EarlyDatagram {
        let end = first + u64::from(count);
        if authoritative {
            self.remove_overlapping(first, end);
        } else if first < self.authoritative_end && self.overlaps_authoritative(first, end) {
            return EarlyDatagram::Duplicate;
        } else if let Some(held) = self.held.get(&first) {
            // A source that sends records again may cut its datagrams elsewhere.
            let agrees = match held.count.cmp(&count) {
                Ordering::Less => payload.starts_with(&held.bytes),
                Ordering::Equal => held.bytes == payload,
                Ordering::Greater => held.bytes.starts_with(payload),
            };
            if agrees {
                return EarlyDatagram::Duplicate;
            }
            self.discard(first);
            return EarlyDatagram::Conflict;
        }
        if !self.make_room(first, payload.len()) {
            return EarlyDatagram::NoRoom;
        }
        let mut bytes = self.pool.pop().unwrap_or_default();
        bytes.clear();
        // A buffer has about the size that counts, also if it comes from a long frame.
        bytes.shrink_to(payload.len() + OVERHEAD_BYTES);
        bytes.reserve_exact(payload.len());
        bytes.extend_from_slice(payload);
        self.held_bytes += bytes.len();
        self.held_records += u64::from(count);
        self.count_max = self.count_max.max(count);
        if authoritative {
            self.authoritative_end = self.authoritative_end.max(end);
        }
        // It continues a held one, so there is no new gap. A burst behind one gap needs one search.
        self.dirty |= first != self.frontier;
        self.frontier = self.frontier.max(end);
        self.held.insert(first, HeldDatagram { count, authoritative, since_ns: now, bytes });
        EarlyDatagram::Held
    }

    /// The held records that can be written at `next`. `live`: a datagram brought the ring to `next`, not an answer. Then records that
    /// were held for longer than an answer takes are dropped: an answer would have replaced correct ones before.
    pub fn take(&mut self, next: u64, live: bool, now: i64) -> Option<ReadyRecords> {
        loop {
            let (&first, held) = self.held.first_key_value()?;
            if first > next {
                return None;
            }
            let doubted = live
                && !self.settings.trusted
                && !held.authoritative
                && now - held.since_ns > self.settings.repeat_ns.max(2 * self.answer_ns);
            if doubted {
                self.dropped += 1;
                self.discard(first);
                continue;
            }
            let held = self.remove(first);
            if first + u64::from(held.count) <= next {
                self.recycle(held.bytes);
                continue;
            }
            return Some(ReadyRecords {
                first,
                count: held.count,
                bytes: held.bytes,
                authoritative: held.authoritative,
            });
        }
    }

    /// Records first..end will not come, but some below them may. The ring skips them when it gets there.
    pub fn gone(&mut self, first: u64, end: u64) {
        if self.gone.len() < GONE_MAX {
            self.gone.push((first, end));
            self.outstanding.retain(|asked| asked.first < first || asked.last >= end);
            self.dirty = true;
        }
    }

    /// Where the ring continues if its next record is lost.
    pub fn take_gone(&mut self, next: u64) -> Option<u64> {
        if self.gone.is_empty() {
            return None;
        }
        let to = self.gone.iter().filter(|&&(first, _)| first <= next).map(|&(_, end)| end).max();
        self.gone.retain(|&(first, _)| first > next);
        to.filter(|&to| to > next)
    }

    /// Takes a buffer back.
    pub fn recycle(&mut self, bytes: Vec<u8>) {
        if self.pool.len() < POOL_MAX {
            self.pool.push(bytes);
        }
    }

    /// A heartbeat datagram announced `last` as the last sequence. Held records beyond it were never sent.
    pub fn announced(&mut self, last: u64) {
        self.dirty |= last > self.announced;
        self.announced = last;
        if !self.settings.trusted {
            self.drop_beyond(last);
        }
    }

    /// The datagrams from `jump` on were strays: the source is at `sent`.
    pub(super) fn forget_jump(&mut self, jump: u64, sent: u64) {
        self.announced = self.announced.min(sent);
        self.drop_beyond(jump - 1);
        self.known.clear();
    }

    /// Drops the datagrams that begin above `last`, and the requests that they caused.
    fn drop_beyond(&mut self, last: u64) {
        while let Some((&first, held)) = self.held.last_key_value()
            && first > last
            && !held.authoritative
        {
            self.drop_last(first);
        }
        self.forget_asked_beyond();
    }

    /// Requests that an announcement caused are not repeated once a later one is lower.
    fn forget_asked_beyond(&mut self) {
        let held_last = self.held.last_key_value().map_or(0, |(&first, _)| first);
        let horizon = self.announced.max(held_last);
        self.outstanding.retain_mut(|asked| {
            asked.last = asked.last.min(horizon);
            asked.first <= horizon
        });
        self.searched = self.searched.min(horizon.saturating_add(1));
    }

    /// The stream announced `last`; unlike [`RepairState::announced`] this may be old.
    pub fn announced_at_least(&mut self, last: u64) {
        self.dirty |= last > self.announced;
        self.announced = self.announced.max(last);
    }

    /// Records first..end came by TCP: answers are on their way, so no request is repeated before they pause.
    pub fn answered(&mut self, first: u64, end: u64, now: i64) {
        let wait_ns = self.wait_ns();
        let turn_ns = self.turn_ns();
        let mut sample_ns = None;
        for asked in &mut self.outstanding {
            if let Some(sent_ns) = asked.sent_ns.take_if(|_| first <= asked.last && asked.first < end) {
                sample_ns.get_or_insert(now - sent_ns);
            }
            // The source answers the lowest request first.
            asked.due_ns = asked.due_ns.max(now + if first <= asked.last { turn_ns } else { wait_ns });
        }
        if let Some(sample_ns) = sample_ns {
            self.answer_ns = if self.answer_ns == 0 { sample_ns } else { (7 * self.answer_ns + sample_ns) / 8 };
            self.round_trip_ns = self.round_trip_ns.min(sample_ns);
        }

        let head = self.horizon();
        if let Some(window) = &mut self.window {
            window.answered(&(first..end), head, self.round_trip_ns, now);
            self.dirty = true;
        }
    }

    /// The next NAK that is due. Call it until `None`, after each change and at each deadline.
    pub fn next_ask(&mut self, next: u64, now: i64) -> Option<RepairRequest> {
        if self.is_quiet(next) {
            return None;
        }
        self.known.forget_below(next);
        self.known.record(self.horizon(), now);
        self.dirty |= self.ripe_ns.take_if(|ripe_ns| *ripe_ns <= now).is_some();
        self.dirty |= self.window.as_mut().is_some_and(|window| window.expire(now));
        let before = self.outstanding.len();
        self.outstanding.retain(|asked| asked.last >= next);
        self.dirty |= self.outstanding.len() < before;
        if let Some(ask) = self.next_repeat(next, now) {
            return Some(ask);
        }
        if !self.dirty {
            return None;
        }
        let ask = self.next_new(next, now);
        self.dirty = ask.is_some();
        ask
    }

    /// When a range must be requested, or requested again.
    pub fn deadline(&self) -> Option<i64> {
        let room_ns = self.window.as_ref().and_then(RepairWindow::deadline);
        self.outstanding.iter().map(|asked| asked.due_ns).chain(self.ripe_ns).chain(room_ns).min()
    }

    /// The wait for an answer that may still be on its way.
    fn turn_ns(&self) -> i64 {
        self.wait_ns().max(if self.window.is_some() { ANSWER_NS_MAX } else { 0 })
    }

    fn wait_ns(&self) -> i64 {
        // Twice the usual time of an answer: on a long path 20 ms would repeat everything five times.
        self.settings.repeat_ns.max((2 * self.answer_ns).min(WAIT_NS_MAX))
    }

    /// How long a gap waits for a late datagram: a quarter more than was seen. A repair is faster than a wait of a round trip.
    fn reorder_wait_ns(&mut self, now: i64) -> i64 {
        (self.reordering.late_ns(now) * 5 / 4).min(self.round_trip_ns)
    }

    fn next_repeat(&mut self, next: u64, now: i64) -> Option<RepairRequest> {
        while let Some(at) = self.outstanding.iter().position(|asked| asked.due_ns <= now) {
            let asked = self.outstanding[at];
            let Some((first, last)) = self.missing_within(next, asked.first, asked.last) else {
                self.outstanding.swap_remove(at);
                self.dirty = true;
                continue;
            };
            let repeats = asked.repeats + 1;
            let due_ns = now + (self.wait_ns() << repeats.min(BACKOFF_DOUBLINGS_MAX)).max(self.turn_ns());
            self.outstanding[at] = PendingRequest { first, last, due_ns, repeats, ..asked };
            return Some(RepairRequest { first, last, repeat: true });
        }
        None
    }

    /// The first gap without a request.
    fn next_new(&mut self, next: u64, now: i64) -> Option<RepairRequest> {
        let records: u64 = self.outstanding.iter().map(|asked| asked.last - asked.first + 1).sum();
        if self.outstanding.len() >= NAKS_MAX || records >= NAK_RECORDS_OUTSTANDING_MAX {
            return None;
        }
        if self.stream_next.is_some_and(|stream_next| next.max(self.searched) >= stream_next) {
            return None;
        }
        let (first, last) = self.first_unasked(next)?;
        let wait_ns = self.reorder_wait_ns(now);
        let ripe = if wait_ns == 0 { u64::MAX } else { self.known.head_at(now - wait_ns) };
        if let Some(since_ns) = self.known.since(first).filter(|_| first > ripe) {
            self.ripe_ns = Some(since_ns + wait_ns);
            return None;
        }
        let last = last.min(ripe.max(first)).min(self.stream_next.map_or(u64::MAX, |next| next - 1));
        if last < first {
            return None;
        }
        let last = self.last_in_window(first, last, now)?;
        let due_ns = now + self.turn_ns();
        self.outstanding.push(PendingRequest { first, last, sent_ns: Some(now), due_ns, repeats: 0 });
        Some(RepairRequest { first, last, repeat: false })
    }

    /// How much of the gap first..=last may be requested now.
    fn last_in_window(&mut self, first: u64, last: u64, now: i64) -> Option<u64> {
        let head = self.horizon();
        let Some(window) = self.window.as_mut().filter(|_| self.round_trip_ns <= WINDOW_ROUND_TRIP_NS_MAX) else {
            return Some(last);
        };

        if let Some(bytes) = (self.held_bytes as u64).checked_div(self.held_records) {
            window.set_record_bytes(bytes);
        }
        window.take(first..last + 1, head, now).map(|records| records.end - 1)
    }

    /// The first missing records that are neither requested nor lost, as many as one NAK has.
    fn first_unasked(&mut self, next: u64) -> Option<(u64, u64)> {
        let mut at = next.max(self.searched);
        let mut held = self.held.range(self.reach_of(at)..).peekable();
        loop {
            // `at` is the first sequence without a known state: skip held records there.
            while let Some((first, entry)) = held.next_if(|(first, _)| **first <= at) {
                at = at.max(first + u64::from(entry.count));
            }
            self.searched = at;
            let hole_last = match held.peek() {
                Some((first, _)) => **first - 1,
                None if at <= self.announced => self.announced,
                None => return None,
            };
            // Inside the gap, skip requested and lost records.
            let asked = self.outstanding.iter().map(|asked| (asked.first, asked.last));
            let passed = asked.chain(self.gone.iter().map(|&(first, end)| (first, end - 1)));
            if let Some((_, last)) = passed.clone().find(|&(first, last)| first <= at && at <= last) {
                at = last + 1;
                continue;
            }
            let passed_next = passed.map(|(first, _)| first).filter(|&first| first > at).min();
            let last = hole_last.min(passed_next.map_or(u64::MAX, |first| first - 1)).min(at + NAK_RECORDS_MAX - 1);
            return Some((at, last));
        }
    }

    /// The first and last missing sequence in first..=last.
    fn missing_within(&self, next: u64, first: u64, last: u64) -> Option<(u64, u64)> {
        let mut low = first.max(next);
        for (&from, entry) in self.held.range(self.reach_of(low)..) {
            if from > low {
                break;
            }
            low = low.max(from + u64::from(entry.count));
        }
        let gone = self.gone.iter().filter(|&&(from, end)| from <= low && low < end).map(|&(_, end)| end);
        low = gone.max().unwrap_or(low);
        if low > last {
            return None;
        }
        let high = match self.held.range(..=last).next_back() {
            Some((&from, entry)) if from + u64::from(entry.count) > last && from > low => from - 1,
            _ => last,
        };
        Some((low, high))
    }

    /// The lowest sequence at which a held entry with the record `sequence` can begin.
    fn reach_of(&self, sequence: u64) -> u64 {
        sequence.saturating_sub(u64::from(self.count_max))
    }

    fn remove(&mut self, first: u64) -> HeldDatagram {
        let held = self.held.remove(&first).expect("the caller saw it there");
        self.held_bytes -= held.bytes.len();
        self.held_records -= u64::from(held.count);
        if self.held.is_empty() {
            (self.frontier, self.count_max, self.authoritative_end) = (0, 0, 0);
        }
        held
    }

    /// Removes an entry whose records are then missing again.
    fn discard(&mut self, first: u64) {
        let held = self.remove(first);
        self.recycle(held.bytes);
        self.searched = self.searched.min(first);
        self.dirty = true;
    }

    /// Discards the farthest entry, which begins at `first`.
    fn drop_last(&mut self, first: u64) {
        self.discard(first);
        self.dropped += 1;
        self.frontier = self.held.last_key_value().map_or(0, |(first, held)| first + u64::from(held.count));
    }

    fn overlapping(&self, first: u64, end: u64) -> impl Iterator<Item = (&u64, &HeldDatagram)> {
        self.held.range(self.reach_of(first)..end).filter(move |(key, held)| **key + u64::from(held.count) > first)
    }

    fn remove_overlapping(&mut self, first: u64, end: u64) {
        loop {
            let Some((&key, _)) = self.overlapping(first, end).next() else { return };
            self.discard(key);
        }
    }

    fn overlaps_authoritative(&self, first: u64, end: u64) -> bool {
        self.overlapping(first, end).any(|(_, held)| held.authoritative)
    }

    fn has_room(&self, bytes: usize) -> bool {
        let overhead_bytes = ((self.held.len() + 1) * OVERHEAD_BYTES).saturating_sub(FREE_OVERHEAD_BYTES);
        self.held.len() < self.settings.datagrams_max
            && self.held_bytes + bytes + overhead_bytes <= self.settings.bytes_max
    }

    /// Drops records farther ahead than `first` until `bytes` more fit.
    fn make_room(&mut self, first: u64, bytes: usize) -> bool {
        while !self.has_room(bytes) {
            match self.held.last_key_value() {
                Some((&last, _)) if last > first => self.drop_last(last),
                _ => return false,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i64 = 1_000_000;

    fn loss(trusted: bool) -> RepairState {
        RepairState::new(RepairSettings { datagrams_max: 4, bytes_max: 64, repeat_ns: 20 * MS, trusted })
    }

    fn asks(loss: &mut RepairState, next: u64, now: i64) -> Vec<(u64, u64)> {
        core::iter::from_fn(|| loss.next_ask(next, now)).map(|ask| (ask.first, ask.last)).collect()
    }

    #[test]
    fn each_gap_is_requested_once_and_again_only_without_an_answer() {
        let mut loss = loss(true);
        assert_eq!(loss.hold(5, 2, b"ab", false, 0), EarlyDatagram::Held);
        assert_eq!(asks(&mut loss, 1, 0), [(1, 4)]);
        assert_eq!(loss.hold(7, 1, b"c", false, 0), EarlyDatagram::Held);
        assert_eq!(loss.hold(10, 1, b"d", false, 0), EarlyDatagram::Held);
        assert_eq!(asks(&mut loss, 1, 0), [(8, 9)]);
        loss.announced(12);
        assert_eq!(asks(&mut loss, 1, 0), [(11, 12)]);
        assert_eq!(asks(&mut loss, 1, 19 * MS), []);
        assert_eq!(loss.deadline(), Some(20 * MS));
        assert_eq!(asks(&mut loss, 1, 20 * MS), [(1, 4), (8, 9), (11, 12)]);
        // Back-off: the next repeat waits twice as long.
        assert_eq!(loss.deadline(), Some(60 * MS));
        // An answer for the first gap delays the other requests.
        loss.answered(1, 5, 59 * MS);
        assert_eq!(asks(&mut loss, 5, 60 * MS), []);
    }

    #[test]
    fn a_long_path_gets_no_repeat_and_a_late_datagram_no_request() {
        let mut loss = loss(true);
        loss.set_round_trip(140 * MS);
        loss.hold(2, 1, b"b", false, 0);
        assert_eq!(asks(&mut loss, 1, 0), [(1, 1)]);
        assert_eq!(asks(&mut loss, 1, 139 * MS), []);
        // The datagram was only 40 ms late. The next gaps wait for 50 ms.
        loss.came(1, 40 * MS);
        loss.take(2, true, 140 * MS);
        loss.hold(4, 1, b"d", false, 200 * MS);
        assert_eq!(asks(&mut loss, 3, 200 * MS), []);
        loss.announced(9);
        assert_eq!((asks(&mut loss, 3, 230 * MS), loss.deadline()), (vec![], Some(250 * MS)));
        assert_eq!(asks(&mut loss, 3, 250 * MS), [(3, 3)]);
        assert_eq!(asks(&mut loss, 3, 280 * MS), [(5, 9)]);
        // The path has not reordered for 20 s.
        loss.announced(11);
        assert_eq!(asks(&mut loss, 10, 20_040 * MS), [(10, 11)]);
    }

    #[test]
    fn a_large_gap_is_requested_in_parts() {
        let mut loss = loss(true);
        loss.announced(200_000);
        assert_eq!(asks(&mut loss, 1, 0), [(1, 65_535), (65_536, 131_070)]);
        assert_eq!(asks(&mut loss, 60_000, 0), []);
        assert_eq!(asks(&mut loss, 65_536, 0), [(131_071, 196_605)]);
    }

    #[test]
    fn held_records_are_returned_once_in_order() {
        let mut loss = loss(true);
        loss.hold(5, 2, b"ab", false, 0);
        loss.hold(4, 2, b"xa", false, 0);
        assert_eq!(loss.hold(5, 2, b"ab", false, 0), EarlyDatagram::Duplicate);
        assert!(loss.take(3, true, 0).is_none());
        let ready = loss.take(4, true, 0).unwrap();
        assert_eq!((ready.first, &ready.bytes[..]), (4, &b"xa"[..]));
        let ready = loss.take(6, true, 0).unwrap();
        assert_eq!((ready.first, ready.count), (5, 2));
        assert!(loss.take(7, true, 0).is_none());
        assert!(loss.is_quiet(7));
        assert_eq!(loss.held(), (0, 0));
    }

    #[test]
    fn without_room_the_nearest_records_stay() {
        let mut loss = loss(true);
        for first in [10, 20, 30, 40] {
            assert_eq!(loss.hold(first, 1, b"0123456789", false, 0), EarlyDatagram::Held);
        }
        assert_eq!(loss.hold(50, 1, b"x", false, 0), EarlyDatagram::NoRoom);
        assert_eq!(loss.hold(15, 1, b"x", false, 0), EarlyDatagram::Held);
        assert_eq!(loss.hold(5, 1, &[0; 60], false, 0), EarlyDatagram::Held);
        assert_eq!(loss.held(), (1, 60));
        assert_eq!(loss.hold(4, 1, &[0; 65], false, 0), EarlyDatagram::NoRoom);
    }

    #[test]
    fn an_answer_replaces_datagrams() {
        let mut loss = loss(false);
        loss.hold(5, 2, b"!!", false, 0);
        loss.hold(8, 1, b"!", false, 0);
        assert_eq!(loss.hold(4, 3, b"abc", true, 0), EarlyDatagram::Held);
        assert_eq!(loss.hold(6, 2, b"!!", false, 0), EarlyDatagram::Duplicate);
        assert_eq!(loss.take(4, false, 0).unwrap().bytes, b"abc");
        assert_eq!(loss.first_held(), Some(8));
    }

    #[test]
    fn lost_records_are_not_requested_and_are_skipped_in_order() {
        let mut loss = loss(true);
        loss.hold(20, 1, b"t", false, 0);
        loss.gone(5, 9);
        assert_eq!(asks(&mut loss, 3, 0), [(3, 4), (9, 19)]);
        assert_eq!(loss.take_gone(3), None);
        assert_eq!(loss.take_gone(5), Some(9));
        assert_eq!(loss.take_gone(9), None);
        loss.take(20, false, 0);
        assert!(asks(&mut loss, 21, 0).is_empty() && loss.is_quiet(21));
    }

    #[test]
    fn two_different_datagrams_are_dropped_and_requested() {
        let mut loss = loss(false);
        loss.hold(5, 1, b"a", false, 0);
        assert_eq!(asks(&mut loss, 1, 0), [(1, 4)]);
        assert_eq!(loss.hold(5, 1, b"b", false, 0), EarlyDatagram::Conflict);
        loss.hold(6, 1, b"c", false, 0);
        assert_eq!(asks(&mut loss, 1, 0), [(5, 5)]);
    }

    #[test]
    fn records_beyond_the_announced_head_are_dropped() {
        let mut loss = loss(false);
        loss.hold(100, 1, b"!", false, 0);
        loss.hold(3, 1, b"c", false, 0);
        loss.announced(60);
        assert_eq!(loss.held(), (1, 1));
        assert_eq!(loss.dropped(), 1);
    }

    #[test]
    fn without_a_mac_old_held_records_are_dropped() {
        for trusted in [false, true] {
            let mut loss = loss(trusted);
            loss.hold(5, 1, b"!", false, 0);
            assert_eq!(loss.take(5, true, 21 * MS).is_some(), trusted);
            let mut loss = self::loss(trusted);
            loss.hold(5, 1, b"e", false, 0);
            assert!(loss.take(5, false, 21 * MS).is_some(), "after an answer the held datagram is used");
        }
    }
}
