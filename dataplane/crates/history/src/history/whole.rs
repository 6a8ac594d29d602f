//! Reads the past and the present of a feed, whether one core has written it or several.

use std::path::Path;
use std::time::Duration;

use super::parts::PartsReader;
use super::position::{Checkpoint, Move};
use super::reader::{Begin, HistorySettings, SingleReader, without_record};
use super::{HistoryError, Position};
use crate::ring::feed::follow::Followed;
use crate::ring::{Received, Wait};
use crate::store::{StoreError, has_parts};
use crate::sys::clock;

enum Reader {
    /// Its ring and its store have the same order.
    Single(Box<SingleReader>),
    Parts(Box<PartsReader>),
}

/// Evaluates the same expression for both kinds of readers.
macro_rules! either {
    ($kinds:expr, $reader:ident => $result:expr) => {
        match $kinds {
            Reader::Single($reader) => $result,
            Reader::Parts($reader) => $result,
        }
    };
}

/// Reads a feed from its past into the live stream. `stream_index` of a record is the number of its stream in this reader. A
/// `ring_sequence` of 0 means that the record comes from the store.
///
/// Late fills that the store has take the place of their gap. A reader that keeps up with the ring returns the gap, because its late
/// fills do not exist yet. Side states come only from the ring.
///
/// The ring and the store can have parts. The order is then exact within each stream, and the past is merged by capture time.
pub struct HistoryReader(Reader);

impl HistoryReader {
    /// Opens the published feed at `ring`, and the store of the same feed.
    ///
    /// The ring need not exist. The reader then returns what the store has, and [`Received::Died`] after it. With
    /// [`ConsumerSettings::follow`](crate::ring::ConsumerSettings::follow) it waits for the ring instead, unless the path is empty.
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
        let had_parts = matches!(begin, Begin::After(position) if position.has_parts());
        Ok(HistoryReader(match had_parts || ring.is_dir() || has_parts(store) {
            true => Reader::Parts(Box::new(PartsReader::open(ring, store, begin, settings)?)),
            false => Reader::Single(Box::new(SingleReader::open(ring, store, begin, settings)?)),
        }))
    }

    /// Waits for the next record, at most `timeout`. A gap with
    /// [`FeedMeta::FLAG_NOT_HELD`](crate::wire::feed_record::FeedMeta::FLAG_NOT_HELD) means messages that neither the ring nor the
    /// store has.
    ///
    /// # Errors
    /// The ring or the store can no longer be read, or the store is of another feed than a ring that came later. The reader can
    /// continue after two errors: [`HistoryError::is_loss`], and [`RingError::is_of_part`](crate::ring::RingError::is_of_part).
    pub fn recv(&mut self, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, HistoryError> {
        Ok(match self.advance(wait, timeout)? {
            Received::Record { .. } => self.current(),
            event => without_record(&event),
        })
    }

    /// As [`HistoryReader::recv`]. The record is then in [`HistoryReader::current`].
    pub(super) fn advance(&mut self, wait: Wait, timeout: Duration) -> Result<Received<()>, HistoryError> {
        let single = match &mut self.0 {
            Reader::Single(single) => single,
            Reader::Parts(parts) => return parts.advance(wait, timeout),
        };
        let received = single.advance(wait, timeout)?;
        let Some(begun_ns) = single.outdated_since() else { return Ok(received) };
        // The capture was restarted with several cores.
        self.0 = Reader::Parts(Box::new(PartsReader::succeed(single)?));
        self.advance(wait, timeout.saturating_sub(Duration::from_nanos((clock::monotonic_ns() - begun_ns) as u64)))
    }

    /// The last returned record.
    pub(super) fn current(&self) -> Received<Followed<'_>> {
        either!(&self.0, reader => reader.current())
    }

    /// How the last returned record has changed the position.
    pub(super) fn last_move(&self) -> Option<Move> {
        either!(&self.0, reader => reader.last_move())
    }

    /// The places in the parts of the store, unless they are hardly newer than those of `edition`, which it updates.
    pub(super) fn newer_checkpoint(&self, edition: &mut Option<u64>) -> Option<Checkpoint> {
        let Reader::Parts(parts) = &self.0 else { return None };
        (edition.replace(parts.edition()) != Some(parts.edition())).then(|| parts.checkpoint())
    }

    /// An arrival index of a store without parts before which the reader has returned everything, if it knows one.
    pub(super) fn read_to(&self) -> Option<u64> {
        let Reader::Single(single) = &self.0 else { return None };
        single.read_to()
    }

    /// The producer has ended. Notes how far this is in the store. A reader of parts knows that already.
    pub(super) fn find_the_end(&mut self) -> Result<(), StoreError> {
        let Reader::Single(single) = &mut self.0 else { return Ok(()) };
        single.find_the_end()
    }

    /// The caller has processed all returned records.
    pub(super) fn confirm(&mut self) {
        either!(&mut self.0, reader => reader.confirm());
    }

    /// The position after the last processed record.
    pub(super) fn confirmed(&self) -> Option<Position> {
        either!(&self.0, reader => reader.confirmed())
    }

    /// Whether the next record is in memory, so that [`HistoryReader::recv`] neither waits nor reads a file.
    pub fn is_at_hand(&self) -> bool {
        either!(&self.0, reader => reader.is_at_hand())
    }

    /// The position after the last returned record. `None` before the first message.
    pub fn position(&self) -> Option<Position> {
        either!(&self.0, reader => reader.position())
    }

    /// Whether it reads the store now.
    pub fn is_in_store(&self) -> bool {
        either!(&self.0, reader => reader.in_store)
    }

    /// Whether records of the past remain: the reader searches the store, or waits until the store has written them.
    pub fn is_behind(&self) -> bool {
        either!(&self.0, reader => reader.is_behind())
    }

    /// Messages in the returned gaps with [`FeedMeta::FLAG_NOT_HELD`](crate::wire::feed_record::FeedMeta::FLAG_NOT_HELD). Messages
    /// before the store's first one do not count if [`Begin::Sequence`] asked for them.
    pub fn not_held(&self) -> u64 {
        either!(&self.0, reader => reader.not_held)
    }

    /// Late fills that the reader has left out, because their gap is before its first record.
    pub fn late_fills_left_out(&self) -> u64 {
        either!(&self.0, reader => reader.fills_left_out)
    }

    /// Arguments of [`HistoryReader::open`] that are probably mistakes, for example a stream that no key contains. One line for each.
    pub fn warnings(&self) -> &[String] {
        either!(&self.0, reader => &reader.warnings)
    }

    /// Whether it is attached to a ring.
    #[cfg(feature = "cli")]
    #[doc(hidden)]
    pub fn has_ring(&self) -> bool {
        either!(&self.0, reader => reader.has_ring())
    }

    /// The earliest and the latest capture time in the store, UTC ns.
    #[cfg(feature = "cli")]
    #[doc(hidden)]
    pub fn stored_times(&self) -> Option<(i64, i64)> {
        either!(&self.0, reader => reader.stored_times())
    }
}
