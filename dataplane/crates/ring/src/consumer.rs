//! Reads the records of a ring. Counts lost records, checks the producer, and follows it to its next ring.

mod expected;
mod leave;
mod moved;
mod pace;
mod polls;

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::sync::reader_registry;
use sluice_base::sync::slots::{self, SlotRead};
use sluice_base::sys::clock::monotonic_ns;
use sluice_base::wire::ring::{Geometry, MOVED, RingState};

pub(super) use self::expected::ExpectedRing;
pub use self::leave::RingChange;
use self::moved::Move;
use self::pace::Pace;
use self::polls::Polls;
use super::error::RingError;
use super::mapping::{AHEAD, MappedRing, WritablePart};
use super::producer::Record;
use super::producer_liveness::{Producer, ProducerWatch};
use super::registration::Registration;
use super::wait::{Wait, WaitStep, Waiting};

/// The first record that a reader gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StartAt {
    /// The last published record, then all that follow.
    #[default]
    Latest,
    /// The next record that is published.
    Head,
    /// The oldest record in the ring.
    Oldest,
    /// The record with this sequence. If it is overwritten already: the oldest one, and the records between count as lapped.
    Sequence(u64),
}

/// The path as it is meant now. A reader opens its files again later, when the process can have another working directory.
pub fn anchored(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.into())
}

impl StartAt {
    /// The start of a reader that was there before this ring: all records are new for it.
    ///
    /// A producer's ring begins with 1, so records that are overwritten already count as lapped. A copy begins where its source was.
    #[doc(hidden)]
    pub fn after_wait(self, ring: &Geometry) -> StartAt {
        match self {
            StartAt::Sequence(_) => self,
            _ if ring.is_sparse() => StartAt::Oldest,
            _ => StartAt::Sequence(1),
        }
    }
}

/// How a reader attaches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerSettings {
    /// The reader's name in the registry, at most 31 bytes. A longer name is cut.
    pub name: String,
    /// Register the reader if the ring has a registry. A lossless producer waits only for registered readers.
    pub register: bool,
    /// The reader may sleep on the ring's futex. This maps the header's page writable.
    pub sleeps: bool,
    /// When another producer replaces the ring, continue with the new one. [`Received::Replaced`] comes first.
    ///
    /// A program that only polls, and calls neither `recv` nor `producer`, follows too: the reader's `incarnation` then changes.
    /// Its next `recv` still returns [`Received::Replaced`]. Only `recv` can report a new ring with other records.
    pub follow: bool,
    /// Follow a live capture also without `follow`. A replay, a run of files and a ring of your own records are not live.
    pub follow_live: bool,
    /// Map every page before the first record is read.
    pub prefault: bool,
}

impl Default for ConsumerSettings {
    fn default() -> Self {
        ConsumerSettings {
            name: "consumer".into(),
            register: true,
            sleeps: true,
            follow: false,
            follow_live: true,
            prefault: true,
        }
    }
}

impl ConsumerSettings {
    /// The default settings, for a reader that continues when any producer is restarted, and not only a live capture.
    pub fn following() -> ConsumerSettings {
        ConsumerSettings { follow: true, ..ConsumerSettings::default() }
    }

    /// Whether a reader continues with the ring after one with this state.
    pub(super) fn follows(&self, ring: RingState) -> bool {
        self.follow || (self.follow_live && ring.is_live)
    }

    /// The same settings for a reader that stays in its ring.
    pub(super) fn staying(&self) -> ConsumerSettings {
        ConsumerSettings { follow: false, follow_live: false, ..self.clone() }
    }
}

/// The result of a wait for a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Received<T> {
    /// The next record.
    Record {
        /// The record's sequence.
        sequence: u64,
        /// The record as the producer wrote it.
        record: T,
    },
    /// No record came in time.
    TimedOut,
    /// The producer has ended, and every record was read. Returned once. The producer of a copy is its mirror.
    Died,
    /// The producer still holds the ring, but does not update it. Returned once.
    Stalled,
    /// A stalled producer continues.
    Resumed,
    /// Another ring is at the path, and every record of the old one was read. Returned once. The new ring is another history:
    /// its sequences begin again.
    Replaced {
        /// Whether the reader is attached to the new ring now, at its oldest record. If not, call the reader's `follow`.
        followed: bool,
        /// The incarnation of the reader's ring; 0 if the producer writes none.
        incarnation: u64,
    },
}

impl<T> Received<T> {
    /// The record, or else the same event for records of another type.
    #[doc(hidden)]
    #[inline(always)]
    pub fn into_record<U>(self) -> Result<T, Received<U>> {
        match self {
            Received::Record { record, .. } => Ok(record),
            Received::TimedOut => Err(Received::TimedOut),
            Received::Died => Err(Received::Died),
            Received::Stalled => Err(Received::Stalled),
            Received::Resumed => Err(Received::Resumed),
            Received::Replaced { followed, incarnation } => Err(Received::Replaced { followed, incarnation }),
        }
    }
}

/// The state of a slot that does not hold the expected record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SlotState {
    Older,
    Busy,
    Newer(u64),
}

/// The part that readers of records and readers of blobs share: the position in the ring, and the checks of the producer.
#[derive(Debug)]
pub(super) struct Reader {
    pub view: MappedRing,
    /// The next sequence to read.
    pub cursor: u64,
    pub lapped: u64,
    pub skipped: u64,
    is_sparse: bool,
    empty_polls: u32,
    polls: Polls,
    /// The reader prefetches from this sequence on. Each empty poll moves it.
    behind_from: u64,
    registration: Option<Registration>,
    watch: ProducerWatch,
    moving: Move,
    /// The producer's state that `recv` returned last. [`Reader::producer`] does not change it.
    reported: Producer,
    settings: ConsumerSettings,
    path: PathBuf,
    /// `None` accepts each ring.
    expected: Option<ExpectedRing>,
    /// How it has come to this ring; `None` in its first one.
    pub change: Option<RingChange>,
}

/// Empty polls of a sparse ring before the reader searches it for a gap. The search reads the producer's cache line.
const POLLS_PER_SEARCH: u32 = 64;
/// A reader that found this many records without a pause is behind, and prefetches. A reader that keeps up must not prefetch: it would
/// take cache lines from the producer, which is about to write them.
const STREAK_MIN: u64 = 32;

impl Reader {
    pub fn open(
        path: &Path,
        start: StartAt,
        settings: &ConsumerSettings,
        expected: Option<ExpectedRing>,
    ) -> Result<Reader, RingError> {
        let view = open_view(path, settings, expected.as_ref())?;
        let watch = ProducerWatch::new(&view);
        let mut reader = Reader {
            is_sparse: view.geometry.is_sparse(),
            view,
            cursor: 1,
            lapped: 0,
            skipped: 0,
            empty_polls: 0,
            polls: Polls::default(),
            behind_from: 0,
            registration: None,
            moving: Move::NotTried,
            reported: watch.producer(),
            watch,
            settings: settings.clone(),
            path: anchored(path),
            expected,
            change: None,
        };
        reader.begin(start)?;
        Ok(reader)
    }

    /// Sets the position and registers the reader.
    fn begin(&mut self, start: StartAt) -> Result<(), RingError> {
        self.stand_at(start);
        self.register()?;
        if self.registration.is_some() {
            // The producer did not wait for it before, and may have overwritten records.
            self.catch_up(0);
        }
        Ok(())
    }

    fn register(&mut self) -> Result<(), RingError> {
        if !self.settings.register || self.view.registry.is_none() {
            return Ok(());
        }
        self.registration = Registration::new(&self.view, &self.settings.name, self.cursor);
        // Without an entry this reader would lose records of a lossless ring.
        match self.registration.is_none() && self.view.geometry.is_lossless() {
            true => Err(RingError::ReadersFull { path: self.path.clone(), count: self.view.geometry.registry_count }),
            false => Ok(()),
        }
    }

    fn unregister(&mut self) {
        if let Some(registration) = self.registration.take() {
            registration.release(&self.view);
        }
    }

    /// Moves on after a record was read.
    #[inline(always)]
    pub fn pass(&mut self) {
        if self.is_behind() {
            self.view.fetch_ahead(self.cursor.wrapping_add(AHEAD));
        }
        self.cursor = self.cursor.wrapping_add(1);
    }

    /// Whether the reader has found many records without an empty poll.
    #[inline(always)]
    pub fn is_behind(&self) -> bool {
        self.cursor >= self.behind_from
    }

    /// Begins a new streak of records at the cursor.
    #[inline(always)]
    fn end_streak(&mut self) {
        self.behind_from = self.cursor.wrapping_add(STREAK_MIN);
    }

    /// Publishes the position in the registry, for the producer.
    #[inline(always)]
    pub fn tell(&mut self) {
        match &self.registration {
            Some(registration) if registration.is_inherited() => self.register_child(),
            Some(registration) => reader_registry::advance(&*registration.cursor, self.cursor),
            None => {}
        }
    }

    /// A forked child that reads takes an entry of its own. If there is none, it counts its losses as other readers do.
    #[cold]
    #[inline(never)]
    fn register_child(&mut self) {
        self.registration = Registration::new(&self.view, &self.settings.name, self.cursor);
    }

    /// Handles a slot without the expected record. Returns whether the cursor moved, so that another try makes sense.
    #[cold]
    #[inline(never)]
    pub fn missed(&mut self, miss: SlotState) -> bool {
        self.end_streak();
        match miss {
            SlotState::Older if !self.is_sparse => false,
            SlotState::Older => {
                self.empty_polls = self.empty_polls.wrapping_add(1);
                self.empty_polls.is_multiple_of(POLLS_PER_SEARCH) && self.pass_hole()
            }
            SlotState::Newer(seen) => {
                // Less than one lap newer: no producer writes that. The expected record will never come.
                if !self.catch_up(seen) && self.cursor < slots::BUSY - 2 {
                    self.pass_lost();
                }
                self.cursor < slots::BUSY - 2
            }
            SlotState::Busy if self.move_at_end() => true,
            // The slot is being overwritten, and the producer may have ended meanwhile.
            SlotState::Busy if self.view.is_overwritten(self.cursor) => {
                self.catch_up(self.cursor.saturating_add(self.view.geometry.capacity))
            }
            SlotState::Busy => false,
        }
    }

    /// Continues with the oldest record in the ring, after a newer one was found.
    #[cold]
    #[inline(never)]
    fn catch_up(&mut self, seen: u64) -> bool {
        let oldest = self.view.oldest(seen);
        let moved = oldest > self.cursor;
        if moved {
            self.lapped = self.lapped.wrapping_add(oldest - self.cursor);
            self.cursor = oldest;
            self.tell();
        }
        moved
    }

    #[cold]
    #[inline(never)]
    fn pass_hole(&mut self) -> bool {
        let Some(next) = self.view.after_hole(self.cursor) else { return false };
        let hole = next - self.cursor;
        self.lapped = self.lapped.wrapping_add(hole);
        self.skipped = self.skipped.wrapping_add(hole);
        self.cursor = next;
        self.tell();
        true
    }

    /// Counts the record at the cursor as lost, and the overwritten ones behind it.
    #[cold]
    pub fn pass_lost(&mut self) {
        let next = self.view.first_kept(self.cursor.saturating_add(1));
        self.lapped = self.lapped.wrapping_add(next - self.cursor);
        self.cursor = next;
        self.tell();
    }

    /// Waits a moment after an empty poll. `Some` ends the wait.
    pub fn idle<T>(&mut self, waiting: &mut Waiting) -> Result<Option<Received<T>>, RingError> {
        self.polls.is_watched = true;
        let check_ns = if self.polls.owes_check { i64::MIN } else { self.watch.due_ns() };
        match waiting.turn(&self.view, self.cursor, check_ns) {
            WaitStep::Poll => Ok(None),
            WaitStep::TimedOut => Ok(Some(Received::TimedOut)),
            WaitStep::CheckProducer(now_ns) => self.check_producer(now_ns),
        }
    }

    /// Checks the producer if it is time. Returns a change of its state.
    fn check_producer<T>(&mut self, now_ns: i64) -> Result<Option<Received<T>>, RingError> {
        self.polls.owes_check = false;
        let found = self.watch.check(&self.view, now_ns);
        let Some(found) = self.state_of_ring(found).filter(|found| *found != self.reported) else { return Ok(None) };
        if self.has_unread() {
            // Return the rest of the records first, then the new state.
            self.watch.make_due();
            return Ok(None);
        }
        if found == Producer::Replaced && self.follows() {
            return self.try_follow();
        }
        self.reported = found;
        Ok(Some(match found {
            Producer::Died => Received::Died,
            Producer::Stalled => Received::Stalled,
            Producer::Alive => Received::Resumed,
            Producer::Replaced => Received::Replaced { followed: false, incarnation: self.view.incarnation },
        }))
    }

    /// Whether the ring has unread records.
    fn has_unread(&self) -> bool {
        let sequence = slots::sequence(self.view.slot(self.cursor));
        sequence != slots::BUSY && sequence >= self.cursor || self.is_sparse && self.view.head() >= self.cursor
    }

    /// Whether the reader continues with the producer's next ring.
    pub fn follows(&self) -> bool {
        self.settings.follows(self.view.state())
    }

    /// Attaches to the new ring if it is ready.
    fn try_follow<T>(&mut self) -> Result<Option<Received<T>>, RingError> {
        match self.attach_to_path() {
            Ok(is_new) => {
                Ok(is_new.then_some(Received::Replaced { followed: true, incarnation: self.view.incarnation }))
            }
            Err(error) if error.is_not_yet() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Attaches to the ring that is at the path now.
    pub fn follow(&mut self) -> Result<u64, RingError> {
        self.attach_to_path().map(|_| self.view.incarnation)
    }

    /// Returns whether the reader begins another ring. In a new file of the same ring, it keeps its position.
    fn attach_to_path(&mut self) -> Result<bool, RingError> {
        let view = open_view(&self.path, &self.settings, self.expected.as_ref())?;
        if self.view.is_continued_by(&view) {
            self.move_to(view);
            return Ok(false);
        }

        let change = self.leave_for(view.incarnation);
        self.unregister();
        self.moving = Move::NotTried;
        self.polls.has_followed = false;
        self.watch = ProducerWatch::new(&view);
        self.reported = self.watch.producer();
        self.is_sparse = view.geometry.is_sparse();
        (self.view, self.change) = (view, Some(change));
        self.begin(change.start(&self.view.geometry))?;
        Ok(true)
    }

    /// Sets [`ConsumerSettings::follow`]. A new ring that was reported already is reported again, when the reader has followed.
    pub fn keep_following(&mut self) {
        self.settings.follow = true;
        if self.reported == Producer::Replaced {
            self.reported = Producer::Died;
        }
    }

    pub fn producer(&mut self) -> Producer {
        self.polls.is_watched = true;
        let (now_ns, due_ns) = (monotonic_ns(), self.watch.due_ns());
        let found = self.watch.check(&self.view, now_ns);
        self.polls.owes_check |= now_ns >= due_ns;

        // Between two checks, a file that the writer has left says nothing about the producer.
        let is_left = self.moving != Move::GivenUp && found != Producer::Alive && self.view.move_mark() == MOVED;
        let of_ring = if now_ns >= due_ns { self.state_of_ring(found) } else { (!is_left).then_some(found) };
        of_ring.unwrap_or(Producer::Alive)
    }

    pub fn is_registered(&self) -> bool {
        self.registration.is_some()
    }

    pub fn lag(&self) -> u64 {
        (self.view.head() + 1).saturating_sub(self.cursor)
    }

    pub fn seek(&mut self, start: StartAt) {
        self.stand_at(start);
        self.tell();
    }

    /// Sets the cursor to the start, or to the oldest record if that is newer. The records between count as lapped.
    fn stand_at(&mut self, start: StartAt) {
        let head = self.view.head();
        let oldest = self.view.geometry.oldest(head);
        let wanted = match start {
            StartAt::Latest => head.max(1),
            StartAt::Head => head + 1,
            StartAt::Oldest => self.view.first_kept(oldest),
            StartAt::Sequence(wanted) => wanted.clamp(1, slots::BUSY - 2),
        };
        self.lapped = self.lapped.wrapping_add(oldest.saturating_sub(wanted));
        self.cursor = wanted.max(oldest);
        self.end_streak();
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.unregister();
    }
}

/// Maps the ring: registry or header writable as the settings need it. Without write permission a ring that is not lossless is mapped
/// read-only.
fn open_view(
    path: &Path,
    settings: &ConsumerSettings,
    expected: Option<&ExpectedRing>,
) -> Result<MappedRing, RingError> {
    let front = match (settings.register, settings.sleeps) {
        (true, _) => WritablePart::Registry,
        (false, true) => WritablePart::Header,
        (false, false) => WritablePart::ReadOnly,
    };
    let mut view = match MappedRing::open(path, front, settings.prefault) {
        Err(RingError::Memory(error)) if front != WritablePart::ReadOnly && error.is_denied() => {
            let view = MappedRing::open(path, WritablePart::ReadOnly, settings.prefault)?;
            if view.geometry.is_lossless() && settings.register {
                return Err(error.into());
            }
            view
        }
        result => result?,
    };
    expected.map_or(Ok(()), |expected| expected.check(path, &view.geometry))?;
    view.file = view.file.take().map(|file| file.with_absolute_path());
    Ok(view)
}

/// Reads the records of a ring. A ring can have any number of readers, and they do not slow each other down. Only a lossless producer
/// waits for readers, and only for registered ones.
///
/// ```
/// # mod sluice { pub mod ring { pub use sluice_ring::*; } }
/// use sluice::ring::{ConsumerSettings, RingConsumer, RingProducer, RingSettings, StartAt};
///
/// let path = std::path::PathBuf::from(format!("/dev/shm/prices-{}", std::process::id()));
/// let mut producer = RingProducer::<u64>::create(&path, &RingSettings::default())?;
/// let mut reader = RingConsumer::<u64>::open(&path, StartAt::Oldest, &ConsumerSettings::following())?;
/// producer.push(&10_025);
/// assert_eq!(reader.try_recv(), Some(10_025));
/// # Ok::<(), sluice::ring::RingError>(())
/// ```
#[derive(Debug)]
pub struct RingConsumer<T> {
    reader: Reader,
    pace: Pace,
    record: PhantomData<fn() -> T>,
}

impl<T: Record> RingConsumer<T> {
    /// Attaches to the ring at `path`.
    ///
    /// # Errors
    /// No such file, an unknown format, other records, or no free entry in the registry of a lossless ring.
    pub fn open(path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<RingConsumer<T>, RingError> {
        const { assert!(align_of::<T>() <= 8, "a slot's payload is aligned to 8") };
        let reader = Reader::open(path, start, settings, Some(ExpectedRing::of::<T>(false)))?;
        Ok(RingConsumer { reader, pace: Pace::default(), record: PhantomData })
    }

    /// The next record, if there is one. Its sequence is then [`RingConsumer::cursor`] − 1.
    #[inline(always)]
    pub fn try_recv(&mut self) -> Option<T> {
        let record = self.take()?;
        self.reader.tell();
        Some(record)
    }

    #[inline(always)]
    fn take(&mut self) -> Option<T> {
        loop {
            let cursor = self.reader.cursor;
            // The cold path returns no record: then the compiler can keep the fast path's record in registers.
            let miss = match slots::read(self.reader.view.slot(cursor), cursor) {
                SlotRead::Record(record) => {
                    self.reader.pass();
                    return Some(record);
                }
                SlotRead::Older if !self.reader.is_sparse => {
                    self.reader.end_streak();
                    self.reader.note_empty_poll();
                    return None;
                }
                SlotRead::Older => SlotState::Older,
                SlotRead::Busy => SlotState::Busy,
                SlotRead::Newer(seen) => SlotState::Newer(seen),
            };
            if !self.reader.missed(miss) {
                self.reader.note_empty_poll();
                return None;
            }
        }
    }

    /// Fills `out` with the next records and returns how many there were. If records between them are missing,
    /// [`RingConsumer::lapped`] counts them.
    ///
    /// Above 5 million records a second, a call that has reached the producer makes the next one pause for 2 µs. This raises the
    /// rate of both. A single record never waits, and [`RingConsumer::try_recv`] makes no pause.
    #[inline]
    pub fn recv_batch(&mut self, out: &mut [T]) -> usize {
        self.pace.keep_distance(&self.reader.view, self.reader.cursor);
        let mut count = 0;
        for place in out.iter_mut() {
            let Some(record) = self.take() else { break };
            *place = record;
            count += 1;
        }
        self.pace.has_caught_up = count < out.len();
        if count > 0 {
            self.reader.tell();
        }
        count
    }

    /// Waits for the next record, at most `timeout`. Checks the producer meanwhile, and returns each change of its state once.
    ///
    /// It pauses for a fast producer as [`RingConsumer::recv_batch`] does. A single record never waits.
    ///
    /// # Errors
    /// Only for a reader that follows: it cannot read the new ring.
    #[inline(always)]
    pub fn recv(&mut self, wait: Wait, timeout: Duration) -> Result<Received<T>, RingError> {
        self.pace.keep_distance(&self.reader.view, self.reader.cursor);
        let mut waiting = Waiting::new(wait, timeout);
        loop {
            if let Some(restart) = self.reader.take_restart() {
                return Ok(restart);
            }
            if let Some(record) = self.try_recv() {
                return Ok(Received::Record { sequence: self.cursor().wrapping_sub(1), record });
            }
            self.pace.has_caught_up = true;
            if let Some(end) = self.reader.idle(&mut waiting)? {
                return Ok(end);
            }
        }
    }

    /// The producer's state, for readers that poll. Checks it if it is time: two system calls every 100 ms, and the ring's heartbeat
    /// every 25 ms. [`RingConsumer::recv`] checks by itself, and returns each change also after this call.
    pub fn producer(&mut self) -> Producer {
        self.reader.producer()
    }

    /// Attaches to the ring that is at the path now, at its oldest record, and returns its incarnation. Sequences begin again; the
    /// counters continue. Records that the new ring has overwritten already count as lapped, and so do those that a mirror has missed.
    /// In a new file of the same ring, the reader keeps its position.
    ///
    /// # Errors
    /// As [`RingConsumer::open`]: the reader stays on the old ring. If the registry of a lossless ring is full, the reader is on the
    /// new ring, but not registered.
    pub fn follow(&mut self) -> Result<u64, RingError> {
        self.reader.follow()
    }

    /// Moves to another record of this ring. Records that are overwritten already count as lapped.
    pub fn seek(&mut self, start: StartAt) {
        self.reader.seek(start);
    }

    /// The next sequence to read.
    pub fn cursor(&self) -> u64 {
        self.reader.cursor
    }

    /// Records that this reader missed: overwritten before it read them, or in gaps of a sparse ring. An unknown number
    /// counts as 1: in a later file of the ring that was deleted, or behind a copy whose end its mirror has not proved.
    pub fn lapped(&self) -> u64 {
        self.reader.lapped
    }

    /// The part of [`RingConsumer::lapped`] that was in gaps of a sparse ring.
    pub fn skipped(&self) -> u64 {
        self.reader.skipped
    }

    /// Published records that this reader has not read yet, including overwritten ones.
    pub fn lag(&self) -> u64 {
        self.reader.lag()
    }

    /// The ring's layout.
    pub fn geometry(&self) -> &Geometry {
        &self.reader.view.geometry
    }

    /// The ring's incarnation: a random number that each new producer writes; 0 if it writes none.
    pub fn incarnation(&self) -> u64 {
        self.reader.view.incarnation
    }

    /// Whether the reader is registered.
    pub fn is_registered(&self) -> bool {
        self.reader.is_registered()
    }
}
