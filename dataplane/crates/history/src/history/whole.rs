//! Reads the past and the present of a feed. It gives the reader's state machine the real rings and clocks.

use std::path::Path;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_ring::consumer::anchored;
use sluice_ring::feed::follow::{FeedFollower, Followed};
use sluice_ring::{ConsumerSettings, Received, RingError, StartAt, Wait};
use sluice_store::StoreError;

use super::position::{Checkpoint, Move};
use super::reader::{Begin, HistorySettings, Host, Reader, Step, without_record};
use super::{HistoryError, Position};

/// Pause between two checks for new records in the store.
const PAUSE: Duration = Duration::from_millis(1);
/// A search through records that are not selected takes this long before a shorter timeout ends it.
const SEARCH_MIN: Duration = Duration::from_millis(100);

struct RealHost;

impl Host for RealHost {
    type Ring = FeedFollower;

    const IS_REAL: bool = true;

    fn open(&self, path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<FeedFollower, RingError> {
        FeedFollower::open(path, start, settings)
    }

    #[inline(always)]
    fn recv(ring: &mut FeedFollower, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, RingError> {
        ring.recv(wait, timeout)
    }

    fn lag(ring: &FeedFollower) -> u64 {
        ring.lag()
    }

    fn follows(ring: &FeedFollower) -> bool {
        ring.follows()
    }

    fn capacity(ring: &FeedFollower) -> u64 {
        ring.capacity()
    }

    fn streams(ring: &FeedFollower) -> impl Iterator<Item = &str> {
        ring.streams()
    }

    fn has_parts(&self, path: &Path) -> bool {
        path.is_dir()
    }

    fn utc_ns(&self) -> i64 {
        clock::utc_ns()
    }

    fn timed<T>(work: impl FnOnce() -> T) -> (T, i64) {
        let begun_ns = clock::monotonic_ns();
        (work(), clock::monotonic_ns() - begun_ns)
    }
}

/// Reads a feed from its past into the live stream. `stream_index` of a record is the number of its stream in this reader. A
/// `ring_sequence` of 0 means that the record comes from the store.
///
/// Late fills that the store has take the place of their gap. A reader that keeps up with the ring returns the gap, because its late
/// fills do not exist yet. Side states come only from the ring. Repaired messages come among the other streams by their capture times.
///
/// The ring and the store can have parts. The order is then exact within each stream, and the past is merged by capture time.
pub struct HistoryReader(Box<Reader<RealHost>>);

impl HistoryReader {
    /// Opens the published feed at `ring`, and the store of the same feed.
    ///
    /// The ring need not exist. The reader then returns what the store has, and [`Received::Died`] after it. With
    /// [`ConsumerSettings::follow`](sluice_ring::ConsumerSettings::follow) it waits for the ring instead, unless the path is empty.
    ///
    /// # Errors
    /// One of them cannot be read, or it is unclear which stream [`Begin::Sequence`] means. [`StoreError::Unsupported`]: the store or the
    /// position is of another feed.
    pub fn open(
        ring: &Path,
        store: &Path,
        begin: &Begin,
        settings: HistorySettings,
    ) -> Result<HistoryReader, HistoryError> {
        let reader = Reader::open(RealHost, &anchored(ring), &anchored(store), begin, settings, clock::monotonic_ns())?;
        Ok(HistoryReader(Box::new(reader)))
    }

    /// The position before the first record, for a reader that was just opened at `begin`.
    pub(super) fn first_position(&self, begin: &Begin) -> Result<Position, RingError> {
        let position = self.0.first_position(begin, &self.0.ring().map(FeedFollower::cursors).unwrap_or_default())?;
        Ok(self.with_repairs(position))
    }

    /// As [`HistoryReader::position`], also before the first message of a reader that began in the store.
    pub(super) fn position_or_beginning(&self) -> Option<Position> {
        self.0.position_or_beginning()
    }

    /// Adds to a position how far the reader has returned or reported the store's repairs.
    pub(super) fn with_repairs(&self, position: Position) -> Position {
        self.0.with_repairs(position)
    }

    /// Waits for the next record, at most `timeout`. A gap with
    /// [`FeedMeta::FLAG_NOT_HELD`](sluice_base::wire::feed_record::FeedMeta::FLAG_NOT_HELD) means messages that neither the ring nor the
    /// store has.
    ///
    /// # Errors
    /// The ring or the store can no longer be read, or the store is of another feed than a ring that came later. The reader can
    /// continue after two errors: [`HistoryError::is_loss`], and [`RingError::is_of_part`](sluice_ring::RingError::is_of_part).
    pub fn recv(&mut self, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, HistoryError> {
        if self.advance_in_batch() {
            return Ok(self.current());
        }
        Ok(match self.advance(wait, timeout, clock::monotonic_ns())? {
            Received::Record { .. } => self.current(),
            event => without_record(&event),
        })
    }

    /// As [`HistoryReader::advance`], if the next record needs no clock.
    #[inline]
    pub(super) fn advance_in_batch(&mut self) -> bool {
        self.0.step_in_batch()
    }

    /// As [`HistoryReader::recv`] at the time `begun_ns`. The record and its sequence are then in [`HistoryReader::current`].
    pub(super) fn advance(
        &mut self,
        wait: Wait,
        timeout: Duration,
        begun_ns: i64,
    ) -> Result<Received<()>, HistoryError> {
        let (mut now_ns, mut passed) = (begun_ns, Duration::ZERO);
        loop {
            let left = timeout.saturating_sub(passed);
            match self.0.step(wait, left, now_ns)? {
                Step::Record => return Ok(Received::Record { sequence: 0, record: () }),
                Step::Event(event) => return Ok(event),
                Step::Again if passed > timeout.max(SEARCH_MIN) => return Ok(Received::TimedOut),
                Step::Wait if left.is_zero() => return Ok(Received::TimedOut),
                Step::Wait if self.0.in_store => clock::sleep(PAUSE.min(left)),
                Step::Again | Step::Wait => {}
            }
            now_ns = clock::monotonic_ns();
            passed = Duration::from_nanos((now_ns - begun_ns) as u64);
        }
    }

    /// The last returned record.
    #[inline]
    pub(super) fn current(&self) -> Received<Followed<'_>> {
        self.0.current()
    }

    /// How the last returned record has changed the position.
    pub(super) fn last_move(&self) -> Option<Move> {
        self.0.last_move()
    }

    /// The checkpoint of a feed with parts, unless it is hardly newer than that of `edition`, which it updates.
    pub(super) fn newer_checkpoint(&self, edition: &mut Option<u64>) -> Option<Checkpoint> {
        (self.0.has_parts() && edition.replace(self.0.edition()) != Some(self.0.edition())).then(|| self.0.checkpoint())
    }

    /// An arrival index of a store without parts before which the reader has returned everything, if it knows one.
    pub(super) fn read_to(&self) -> Option<u64> {
        self.0.read_to()
    }

    /// The producer has ended. Notes how far this is in the store. A reader of parts knows that already.
    pub(super) fn find_the_end(&mut self) -> Result<(), StoreError> {
        self.0.find_the_end()
    }

    /// The caller has processed all returned records.
    pub(super) fn confirm(&mut self) {
        self.0.confirm();
    }

    /// The position after the last processed record.
    pub(super) fn confirmed(&self) -> Option<Position> {
        self.0.confirmed()
    }

    /// Whether the next record is in memory, so that [`HistoryReader::recv`] neither waits nor reads a file.
    pub fn is_at_hand(&self) -> bool {
        self.0.is_at_hand(clock::monotonic_ns)
    }

    /// The position after the last returned record. `None` before the first message.
    pub fn position(&self) -> Option<Position> {
        self.0.position()
    }

    /// From now on, the reader continues with each new ring, as with [`ConsumerSettings::following`](sluice_ring::ConsumerSettings::following).
    /// This also works after [`Received::Replaced`], which then comes again with `followed`.
    pub fn follow(&mut self) {
        self.0.follow().into_iter().for_each(FeedFollower::follow);
    }

    /// Whether the reader continues with the next ring, so that records can come after [`Received::Died`].
    pub fn follows(&self) -> bool {
        self.0.follows()
    }

    /// As [`FeedFollower::has_counted_change`].
    #[doc(hidden)]
    pub fn has_counted_change(&self) -> bool {
        self.0.ring().is_some_and(FeedFollower::has_counted_change)
    }

    /// As [`FeedFollower::unproved_ends`].
    #[doc(hidden)]
    pub fn unproved_ends(&self) -> u64 {
        self.0.ring().map_or(0, FeedFollower::unproved_ends)
    }

    /// Whether the past is over: the reader has caught up with the ring, and has not needed the store since then.
    pub fn is_live(&self) -> bool {
        self.0.is_live()
    }

    /// The published records that the reader has not returned yet. In the store, this is an estimate.
    pub fn lag(&self) -> u64 {
        self.0.lag()
    }

    /// Whether it reads the store now.
    pub fn is_in_store(&self) -> bool {
        self.0.in_store
    }

    /// Whether records of the past remain: the reader searches the store, or waits until the store has written them.
    pub fn is_behind(&self) -> bool {
        self.0.is_behind(clock::monotonic_ns())
    }

    /// Messages in the returned gaps with [`FeedMeta::FLAG_NOT_HELD`](sluice_base::wire::feed_record::FeedMeta::FLAG_NOT_HELD).
    /// A gap between the late fills of a time that retention had deleted before the reader began does not count.
    pub fn not_held(&self) -> u64 {
        self.0.not_held
    }

    /// Arguments of [`HistoryReader::open`] that are probably mistakes, such as a ring that does not exist. One line for each.
    /// The reader adds a line when repaired messages come after newer ones.
    pub fn warnings(&self) -> &[String] {
        &self.0.warnings
    }

    /// As [`Answer::warnings`](sluice_store::Answer::warnings), for the time from the reader's beginning until it was opened.
    /// Gaps between two messages of the reader are left out, and so are the times that it returns as [`HistoryError::Outage`].
    /// The reader adds a line when a repair stores messages that it does not return, because it has passed their place.
    pub fn store_warnings(&self) -> &[String] {
        &self.0.store_warnings
    }

    /// Whether it has warned of an outage that began after its opening.
    #[doc(hidden)]
    pub fn has_met_outage(&self) -> bool {
        self.0.has_met_outage()
    }

    /// Whether it has warned of repaired messages that it does not return.
    #[doc(hidden)]
    pub fn has_missed_repair(&self) -> bool {
        self.0.has_missed_repair()
    }

    /// Whether it is attached to a ring.
    #[doc(hidden)]
    pub fn has_ring(&self) -> bool {
        self.0.has_ring()
    }

    /// The earliest and the latest capture time in the store, UTC ns.
    #[doc(hidden)]
    pub fn stored_times(&self) -> Option<(i64, i64)> {
        self.0.stored_times()
    }
}
