//! Reads the ring, and copies the records that it would overwrite while the reader is in the store.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};
use sluice_ring::feed::follow::Followed;
use sluice_ring::{Received, StartAt, Wait};
use sluice_store::streams::renames::Renames;

use super::head::Head;
use super::identity::check_protocol;
use super::part::PAUSE_NS_MAX;
use super::{Host, Offer, Reader, Step, note_protocol, without_record};
use crate::history::streams::{Extent, Verdict};
use crate::history::{DISORDER_NS, HistoryError};

/// Pause between two checks for a ring that does not exist yet.
const ATTACH_EVERY_NS: i64 = 20 * NANOS_PER_MILLI;
/// A running store has written a record this long after its capture: five times the default `flush`.
const WRITTEN_NS: i64 = 5 * NANOS_PER_SECOND;
/// Within one part, a record that is so much later than another one also comes after it.
const LATER_NS: i64 = NANOS_PER_SECOND;
/// Steps between two checks of the ring's lag, which read a cache line of each producer.
const STEPS_PER_LAG: u32 = 32;

/// A record of the ring, without its body.
#[derive(Clone, Copy)]
struct Seen {
    head: Head,
    /// The ring may have lost earlier records of its stream.
    is_after_loss: bool,
    /// When it was read, on the monotonic clock.
    read_ns: i64,
}

/// Records that were read from the ring and not returned yet.
enum Copied {
    Record(Seen, Vec<u8>),
    Event(Received<()>),
}

/// The next thing in the ring. The body of a record is in [`Live::body`].
enum Fresh {
    Record(Seen),
    Event(Received<()>),
    Unwanted,
    Nothing,
}

/// A stream of the ring.
#[derive(Clone, Copy)]
struct Name {
    pad: [u8; 6],
    /// Its number in the reader.
    stream: usize,
    /// It had a record since the ring's last loss.
    is_seen: bool,
}

/// The state of the first copied entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Front {
    New,
    /// The reader went to the store for it.
    Waiting,
    /// The store has nothing more that must come before it.
    Released,
}

/// The ring of a feed, and the copies of its records.
pub(super) struct Live<H: Host> {
    /// `None` while there is no ring.
    pub ring: Option<H::Ring>,
    pub path: PathBuf,
    /// The time of the next check for the ring, while the reader waits for it.
    attach_ns: Option<i64>,
    /// The reader began at the ring's head, and has got all records since then.
    is_complete: bool,
    /// The reader has returned the producer's end, and no later event.
    pub has_stopped: bool,
    /// By their numbers in the ring.
    names: BTreeMap<u32, Name>,
    lapped: u64,
    /// The ring's skipped records at its last record, and whether it was replaced since then.
    skipped: (u64, bool),
    /// Until then, the store can still write records that the ring has lost.
    written_ns: i64,
    copied: VecDeque<Copied>,
    copied_bytes: usize,
    front: Front,
    steps: u32,
    body: Vec<u8>,
}

impl<H: Host> Live<H> {
    pub fn new(path: &Path, ring: Option<H::Ring>, awaits_ring: bool, is_complete: bool) -> Self {
        Live {
            ring,
            path: path.into(),
            attach_ns: awaits_ring.then_some(0),
            is_complete,
            has_stopped: false,
            names: BTreeMap::new(),
            lapped: 0,
            skipped: (0, false),
            written_ns: i64::MIN,
            copied: VecDeque::new(),
            copied_bytes: 0,
            front: Front::New,
            steps: 0,
            body: Vec::new(),
        }
    }

    /// Whether nothing is copied.
    pub fn is_empty(&self) -> bool {
        self.copied.is_empty()
    }

    pub fn has_unread(&self) -> bool {
        self.lag() > 0
    }

    /// The records in the ring and among the copies.
    pub fn unread(&self) -> u64 {
        self.lag().saturating_add(self.copied.len() as u64)
    }

    pub fn await_ring(&mut self) {
        if self.ring.is_none() && !self.path.as_os_str().is_empty() {
            self.attach_ns = Some(0);
        }
    }

    pub fn awaits_ring(&self) -> bool {
        self.attach_ns.is_some()
    }

    pub fn forget_names(&mut self) {
        self.names.clear();
    }

    /// Whether a copied record has a sequence of the stream.
    pub fn has_stream(&self, stream: usize) -> bool {
        self.with_sequence().any(|extent| extent.stream == stream)
    }

    /// The first copied record with a sequence. In a common order, the ring is complete from there on.
    pub fn oldest(&self) -> Option<Extent> {
        self.with_sequence().next()
    }

    /// Whether the copies go on with a record of the store, or before it.
    #[inline]
    pub fn has_reached(&self, record: &Extent) -> bool {
        self.oldest().is_some_and(|oldest| record.stream == oldest.stream && record.first >= oldest.first)
    }

    pub fn with_sequence(&self) -> impl Iterator<Item = Extent> {
        self.copied.iter().filter_map(|copied| match copied {
            Copied::Record(seen, _) => seen.head.extent().filter(Extent::has_sequence),
            Copied::Event(_) => None,
        })
    }

    fn forget_copies(&mut self) {
        self.copied.retain(|copied| matches!(copied, Copied::Event(_)));
        (self.copied_bytes, self.front) = (0, Front::New);
    }

    fn lag(&self) -> u64 {
        self.ring.as_ref().map_or(0, H::lag)
    }

    /// Whether more than a quarter of the ring is unread.
    fn is_filling(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| H::lag(ring) > H::capacity(ring) / 4)
    }

    /// Keeps the last record of the ring.
    fn copy(&mut self, seen: Seen) {
        self.copied_bytes += size_of::<Copied>() + self.body.len();
        self.copied.push_back(Copied::Record(seen, self.body.clone()));
    }

    /// Removes the first copied entry, and returns its body.
    fn pop(&mut self) -> Vec<u8> {
        self.front = Front::New;
        let Some(Copied::Record(_, body)) = self.copied.pop_front() else { return Vec::new() };
        self.copied_bytes -= size_of::<Copied>() + body.len();
        assert!(!self.copied.is_empty() || self.copied_bytes == 0, "only copies count as copied bytes");
        body
    }

    /// Records are gone, so the next one of each stream may come after others.
    pub fn note_loss(&mut self) {
        self.is_complete = false;
        self.names.values_mut().for_each(|name| name.is_seen = false);
    }
}

impl<H: Host> Reader<H> {
    /// Attaches to the ring that the reader waits for, if it exists now.
    pub(super) fn attach(&mut self, now_ns: i64) -> Result<(), HistoryError> {
        if self.live.attach_ns.is_none_or(|at| now_ns < at) {
            return Ok(());
        }
        assert!(!self.has_ring(), "a reader waits only for its first ring");
        let (opened, took_ns) = H::timed(|| self.host.open(&self.live.path, StartAt::Oldest, &self.settings.ring));
        match opened {
            Ok(ring) => (self.live.ring, self.live.attach_ns) = (Some(ring), None),
            Err(error) if error.is_not_yet() => {
                // With a missing part, the attempt has opened other rings, which takes long.
                self.live.attach_ns = Some(now_ns + took_ns + (10 * took_ns).clamp(ATTACH_EVERY_NS, PAUSE_NS_MAX));
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        if let Some(order) = &mut self.order {
            order.idle_ns = None;
        }
        if self.notice_parts()? { self.join_store().map(drop) } else { Ok(()) }
    }

    /// Reads one record of the ring, beginning with copied ones.
    pub(super) fn step_ring(&mut self, wait: Wait, timeout: Duration, now_ns: i64) -> Result<Step, HistoryError> {
        assert!(self.has_ring(), "a reader without a ring stays in the store");
        if self.order.as_ref().is_some_and(|order| order.needs_store || order.has_new_ring) {
            return self.return_to_store();
        }
        if !self.live.is_empty() {
            self.copy_ahead(now_ns)?;
            return self.step_copied();
        }
        self.has_caught_up = self.has_caught_up || !self.live.has_unread();
        self.forget_old();
        let until_check = Duration::from_nanos((self.store.check_ns - now_ns).max(0) as u64);
        let seen = match self.fresh(wait, timeout.min(until_check), now_ns)? {
            Fresh::Record(seen) => seen,
            Fresh::Nothing => return Ok(Step::Wait),
            Fresh::Unwanted => return Ok(Step::Again),
            Fresh::Event(event) => {
                self.live.copied.push_back(Copied::Event(event));
                return Ok(Step::Again);
            }
        };
        if self.is_early(&seen) {
            return Ok(Step::Again);
        }
        Ok(match if self.lacks_earlier(&seen)? { Offer::Hole } else { self.offer(&seen.head)? } {
            Offer::Known => Step::Again,
            Offer::Given => {
                std::mem::swap(&mut self.body, &mut self.live.body);
                Step::Record
            }
            offer => {
                self.live.copy(seen);
                if matches!(offer, Offer::GapFirst) { Step::Record } else { Step::Again }
            }
        })
    }

    fn step_copied(&mut self) -> Result<Step, HistoryError> {
        let is_released = self.live.front == Front::Released || self.order.as_ref().is_some_and(|order| order.may_miss);
        let seen = match self.live.copied.front() {
            None => return Ok(Step::Again),
            Some(&Copied::Record(seen, _)) => seen,
            // The store can have more than the ring had, also in new parts.
            Some(Copied::Event(Received::Died | Received::Replaced { .. })) if !is_released && self.has_parts() => {
                return self.wait_in_store();
            }
            Some(&Copied::Event(event)) => {
                self.live.pop();
                self.live.has_stopped = matches!(event, Received::Died);
                if let Some(order) = &mut self.order {
                    order.has_new_ring = matches!(event, Received::Replaced { followed: true, .. });
                }
                return Ok(Step::Event(event));
            }
        };
        let offer = match self.is_early(&seen) {
            true => Offer::Known,
            false if !is_released && self.lacks_earlier(&seen)? => return self.wait_in_store(),
            false if is_released && self.lacks_beginning(&seen.head) => {
                self.give_gap(&Head::not_held(seen.head.meta, 1, seen.head.meta.sequence - 1));
                Offer::GapFirst
            }
            false => self.offer(&seen.head)?,
        };
        if matches!(offer, Offer::GapFirst) {
            return Ok(Step::Record);
        }
        self.body = self.live.pop();
        Ok(if matches!(offer, Offer::Given) { Step::Record } else { Step::Again })
    }

    fn wait_in_store(&mut self) -> Result<Step, HistoryError> {
        if let Some(order) = &mut self.order {
            order.needs_store = true;
            return Ok(Step::Again);
        }
        let step = self.join_store()?;
        self.live.front = Front::Waiting;
        Ok(step)
    }

    fn is_early(&mut self, seen: &Seen) -> bool {
        let Some(from_ns) = self.from_ns else { return false };
        if !self.has_parts() && seen.head.extent().is_some_and(|at| at.has_sequence() && at.capture_ns >= from_ns) {
            // In a common order, all later records are after the beginning, unless the reader goes back for its first one.
            self.from_ns.take_if(|_| self.streams.anchor().is_some());
        }
        !self.live.is_complete && seen.head.extent().is_some_and(|extent| self.leaves_out(&extent))
    }

    /// Whether the store may have records that must come before this one.
    fn lacks_earlier(&mut self, seen: &Seen) -> Result<bool, HistoryError> {
        if self.order.as_ref().is_some_and(|order| order.needs_store) {
            return Ok(true);
        }
        let Some(extent) = seen.head.extent() else { return Ok(false) };
        if self.has_parts() && !self.live.is_complete {
            self.note_passed(extent.stream)?;
        }
        Ok(match self.judge(&extent) {
            Verdict::Hole { .. } => true,
            Verdict::Next if !seen.is_after_loss => false,
            Verdict::Next if !self.has_parts() => self.lacks_beginning(&seen.head),
            Verdict::Next if extent.has_sequence() => extent.first > 1 && self.streams.next(extent.stream).is_none(),
            Verdict::Next => extent.kind == FeedRecord::StreamEnd,
            Verdict::Known => false,
        })
    }

    /// Whether a reader of the past meets a stream first in the middle of the ring, and the store has nothing of it.
    fn lacks_beginning(&self, head: &Head) -> bool {
        let is_new = |stream| self.streams.next(stream).is_none() && self.store.sequences(&self.key(stream)).is_none();
        !self.began_in_ring && head.extent().is_some_and(|at| at.has_sequence() && at.first > 1 && is_new(at.stream))
    }

    /// Whether a running store may still write records that the ring has lost.
    pub(super) fn awaits_store(&self, now_ns: i64) -> bool {
        now_ns < self.live.written_ns && !self.store.is_closed()
    }

    /// At the end of the store: whether the first copied entry still waits for it.
    pub(super) fn must_wait(&mut self, now_ns: i64) -> Result<bool, HistoryError> {
        if self.live.front != Front::Waiting {
            return Ok(false);
        }
        let front = if let Some(Copied::Record(seen, _)) = self.live.copied.front() { Some(*seen) } else { None };
        let waits = match front {
            Some(seen) if !self.lacks_earlier(&seen)? => {
                self.live.front = Front::New;
                return Ok(false);
            }
            Some(seen) => {
                // A quiet ring can hold records that retention has deleted.
                let is_deleted = self.store.all().any(|records| records.first() > 0)
                    && self
                        .stored_times()
                        .is_some_and(|(earliest, _)| seen.head.meta.capture_ns < earliest.saturating_sub(DISORDER_NS));
                let waited = Duration::from_nanos((now_ns - seen.read_ns).max(0) as u64);
                !is_deleted && !self.store.is_closed() && waited <= self.settings.patience
            }
            None => self.awaits_store(now_ns),
        };
        if !waits {
            self.live.front = Front::Released;
        }
        Ok(waits)
    }

    /// Makes the ring's copies of these sequences ready, because the store does not have them. Returns whether there are any.
    #[cold]
    pub(super) fn rescue(
        &mut self,
        stream: usize,
        (first, last): (u64, u64),
        capture_ns: i64,
        now_ns: i64,
    ) -> Result<bool, HistoryError> {
        if !self.has_parts() {
            // In a common order, no copy may come before an older one.
            return Ok(false);
        }
        self.copy_all(now_ns)?;
        let Live { copied, copied_bytes, front, .. } = &mut self.live;
        let is_later = |seen: &Seen| seen.head.meta.capture_ns > capture_ns.saturating_add(DISORDER_NS);
        if copied.iter().all(|copied| matches!(copied, Copied::Record(seen, _) if is_later(seen))) {
            return Ok(false);
        }
        let before = self.ready.len();
        copied.retain_mut(|copied| {
            let Copied::Record(Seen { head, .. }, body) = copied else { return true };
            let extent = head.extent().filter(|extent| extent.stream == stream && extent.has_sequence());
            let is_missing = extent.is_some_and(|extent| extent.first <= last && extent.last >= first);
            if is_missing {
                *copied_bytes -= size_of::<Copied>() + body.len();
                self.ready.push_back((*head, std::mem::take(body)));
            }
            !is_missing
        });
        if self.ready.len() > before {
            *front = Front::New;
        }
        Ok(self.ready.len() > before)
    }

    /// Copies records that the ring would overwrite before the reader reaches them.
    pub(super) fn copy_ahead(&mut self, now_ns: i64) -> Result<(), HistoryError> {
        if !self.has_parts() {
            // The oldest copy shows where the reader leaves the store.
            let copies = self.in_store && self.has_ring();
            while copies && (self.live.is_filling() || self.live.oldest().is_none()) && self.copy_one(now_ns)? {}
            return Ok(());
        }
        self.live.steps = self.live.steps.wrapping_add(1);
        if self.live.front != Front::Waiting && self.live.steps % STEPS_PER_LAG != 1 {
            return Ok(());
        }
        if self.live.is_filling() { self.copy_all(now_ns) } else { Ok(()) }
    }

    /// Copies as many records as the ring has now.
    pub(super) fn copy_all(&mut self, now_ns: i64) -> Result<(), HistoryError> {
        for _ in 0..self.live.lag() {
            if !self.copy_one(now_ns)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if the ring has nothing now.
    fn copy_one(&mut self, now_ns: i64) -> Result<bool, HistoryError> {
        match self.fresh(Wait::Spin, Duration::ZERO, now_ns)? {
            Fresh::Nothing => return Ok(false),
            Fresh::Unwanted => {}
            Fresh::Event(event) => self.live.copied.push_back(Copied::Event(event)),
            Fresh::Record(seen) if self.live.copied_bytes > self.settings.copied_bytes_max => {
                // The store has them too.
                self.live.forget_copies();
                self.note_ring_loss();
                self.doubt_all_parts(None, now_ns);
                self.live.copy(Seen { is_after_loss: true, ..seen });
            }
            Fresh::Record(seen) => self.live.copy(seen),
        }
        Ok(true)
    }

    /// Records of the ring are gone. In a common order, the store must give all before the next one.
    #[cold]
    fn note_ring_loss(&mut self) {
        self.live.note_loss();
        if let Some(order) = &mut self.order {
            order.needs_store = true;
            self.live.forget_copies();
        }
    }

    /// The ring has lost records before this capture time, or before now. Any part can have them.
    #[cold]
    fn doubt_all_parts(&mut self, capture_ns: Option<i64>, now_ns: i64) {
        if !self.has_parts() {
            return;
        }
        let utc_ns = self.host.utc_ns();
        let capture_ns = capture_ns.unwrap_or(utc_ns);
        let doubt_ns = Some(capture_ns.saturating_add(LATER_NS));
        self.store.parts.iter_mut().for_each(|part| part.doubt_ns = part.doubt_ns.max(doubt_ns));
        let left_ns = capture_ns.saturating_add(WRITTEN_NS).saturating_sub(utc_ns).clamp(0, WRITTEN_NS);
        self.live.written_ns = self.live.written_ns.max(now_ns + left_ns);
    }

    /// Reads the next record of the ring.
    fn fresh(&mut self, wait: Wait, timeout: Duration, now_ns: i64) -> Result<Fresh, HistoryError> {
        let Live { ring: Some(ring), names, lapped, skipped, body, is_complete, .. } = &mut self.live else {
            return Ok(Fresh::Nothing);
        };
        let record = match H::recv(ring, wait, timeout) {
            // The gap of a jump between two rings: the store can have these messages.
            Ok(Received::Record { sequence: 0, .. }) => return Ok(Fresh::Unwanted),
            Ok(Received::Record { record, .. }) => record,
            Ok(Received::TimedOut) => return Ok(Fresh::Nothing),
            Ok(event) => {
                if matches!(event, Received::Replaced { .. }) {
                    names.clear();
                    (*is_complete, skipped.1) = (false, true);
                }
                return Ok(Fresh::Event(without_record(&event)));
            }
            Err(error) if error.is_of_part() => {
                self.faults.push_back(error.into());
                return Ok(Fresh::Unwanted);
            }
            Err(error) => return Err(error.into()),
        };
        let Followed { ring_sequence, meta, record: kind, gap_last, .. } = record;
        let (skipped_before, is_new_ring) = std::mem::replace(skipped, (record.skipped, false));
        // The records before the reader's first one are no loss.
        if *lapped != record.lapped && (is_new_ring || self.streams.anchor().is_some()) {
            self.outages.note_ring_loss(meta.capture_ns, is_new_ring && skipped_before != record.skipped);
        }

        let is_new = |name: &Name| name.pad != meta.pad || kind == Some(FeedRecord::StreamBegin);
        let mut named = None;
        if let Some(key) = record.stream.filter(|_| names.get(&meta.stream_index).is_none_or(is_new)) {
            note_protocol(&mut self.protocols, key);
            self.faults.extend(self.streams.doubt(key).map(|text| HistoryError::loss(&self.store.path, text)));
            let stream = self.streams.index_of(key);
            let is_seen = names.get(&meta.stream_index).is_some_and(|name| name.stream == stream && name.is_seen);
            names.insert(meta.stream_index, Name { pad: meta.pad, stream, is_seen });
            named = Some(stream);
        }
        body.clear();
        body.extend_from_slice(record.body);
        let (has_key, was_lapped) =
            (record.stream.is_some(), std::mem::replace(lapped, record.lapped) != record.lapped);
        let head = Head { ring_sequence, meta, record: kind, gap_last };
        if let Some(stream) = named.filter(|_| !self.has_parts()) {
            self.note_passed(stream)?;
        }
        Ok(self.name(head, has_key, was_lapped, now_ns))
    }

    /// Gives a record of the ring the reader's number of its stream, and notes what the ring may have lost before it.
    fn name(&mut self, mut head: Head, has_key: bool, was_lapped: bool, now_ns: i64) -> Fresh {
        let FeedMeta { stream_index, flags, capture_ns, .. } = head.meta;
        let is_of_stream = matches!(head.record, Some(FeedRecord::Message | FeedRecord::Gap | FeedRecord::StreamEnd));
        let begins = head.record == Some(FeedRecord::StreamBegin) && flags & FeedMeta::FLAG_REPEATED == 0;
        let is_lost = was_lapped || (!has_key && (is_of_stream || begins));
        if is_lost {
            self.note_ring_loss();
        }
        let (mut stream, mut is_after_loss) = (None, false);
        if let Some(name) = self.live.names.get_mut(&stream_index).filter(|_| has_key) {
            is_after_loss = is_of_stream && !name.is_seen && !self.live.is_complete;
            name.is_seen |= is_of_stream || begins;
            stream = Some(name.stream);
        }
        if is_lost || is_after_loss {
            self.doubt_all_parts(Some(capture_ns), now_ns);
        }
        if !stream.map_or(head.record == Some(FeedRecord::SideState), |stream| self.streams.is_wanted(stream)) {
            return Fresh::Unwanted;
        }
        head.meta.stream_index = stream.map_or(FeedMeta::NO_STREAM, |stream| stream as u32);
        head.meta.pad = [0; 6];
        if head.record == Some(FeedRecord::Message) && !self.check.has_sample() {
            self.take_sample(&head, now_ns);
        }
        Fresh::Record(Seen { head, is_after_loss, read_ns: now_ns })
    }

    fn take_sample(&mut self, head: &Head, now_ns: i64) {
        let key = self.key(head.meta.stream_index as usize);
        self.check.open(key, &head.meta, &self.live.body, now_ns);
        if let Some((key, ring)) = self.check.resumed_key.take().zip(self.live.ring.as_ref()) {
            self.faults.extend(check_protocol(&key, H::streams(ring), &Renames::read(&self.store.path)).err());
        }
    }
}
