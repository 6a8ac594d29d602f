//! Reads a published feed, whether it is one ring or a directory with the rings of its parts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::parts::{Parts, event_of};
use super::{Followed, RingFollower};
use crate::consumer::{ConsumerSettings, Received, StartAt, anchored};
use crate::error::RingError;
use crate::wait::Wait;

/// Reads a published feed: one ring, or a directory with the rings of its parts.
///
/// The parts take turns, so the order is exact only within a stream. `stream_index` is unique over all parts, and `ring_sequence`
/// counts in the record's own part. [`Received::Died`] comes when all parts have ended. The counters are sums.
#[derive(Debug)]
pub struct FeedFollower {
    /// It does not count if there are `parts`.
    ring: Option<RingFollower>,
    parts: Option<Box<Parts>>,
    path: PathBuf,
    settings: ConsumerSettings,
}

impl FeedFollower {
    /// Attaches to the feed at `path`. [`StartAt::Latest`] gives the last record of each part.
    ///
    /// # Errors
    /// There is no ring, or it is not the ring of a feed. A part is missing, or a feed with parts gets a sequence above 1.
    pub fn open(path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<FeedFollower, RingError> {
        let (ring, parts) = match path.is_dir() {
            true => (None, Some(Box::new(Parts::open(&anchored(path), start, settings)?))),
            false => (Some(RingFollower::open(path, start, settings)?), None),
        };
        Ok(FeedFollower { ring, parts, path: anchored(path), settings: settings.clone() })
    }

    /// Waits for the next record, at most `timeout`. A new ring has its own stream numbers, so the known names are then deleted.
    /// If a stream continues there with a later sequence, a gap with the flag `FLAG_NOT_HELD` comes first.
    /// After a crash of the capture, the messages that the old ring had are left out.
    ///
    /// A new mirror can get a message before its key. The message then waits for the key, at most one second.
    ///
    /// # Errors
    /// As [`BlobConsumer::recv`](crate::BlobConsumer::recv). Or one part has failed: see [`RingError::is_of_part`].
    #[inline(always)]
    pub fn recv(&mut self, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, RingError> {
        if self.parts.is_some() {
            if self.ring.is_some() {
                self.close_ring();
            }
            return self.parts.as_mut().map_or(Ok(Received::TimedOut), |parts| parts.recv(wait, timeout));
        }
        let Some(ring) = &mut self.ring else { return Ok(Received::TimedOut) };
        match ring.recv(wait, timeout) {
            Ok(received) => Ok(received),
            Err(error) => {
                let parts = Parts::instead_of_ring(&self.path, &self.settings, error)?;
                // No record comes before the event of the new rings.
                Ok(self.parts.insert(parts).advance(wait, timeout)?.map_or(Received::TimedOut, event_of))
            }
        }
    }

    /// Closes the single ring that parts have replaced.
    #[cold]
    fn close_ring(&mut self) {
        if let (Some(parts), Some(ring)) = (&mut self.parts, self.ring.take()) {
            parts.losses = (parts.losses.0.wrapping_add(ring.lapped()), parts.losses.1.wrapping_add(ring.skipped()));
            parts.continue_after(ring);
        }
    }

    fn rings(&self) -> impl Iterator<Item = &RingFollower> {
        let one = self.ring.iter().filter(|_| self.parts.is_none());
        one.chain(self.parts.iter().flat_map(|parts| parts.rings()))
    }

    /// The file of each ring, and the next sequence to read there.
    #[doc(hidden)]
    pub fn cursors(&self) -> Vec<(PathBuf, u64)> {
        match &self.parts {
            Some(parts) => parts.cursors(),
            None => self.ring.iter().map(|ring| (self.path.clone(), ring.consumer.cursor())).collect(),
        }
    }

    /// The records that producers have published before this reader's next one. A copy does not know that number.
    #[doc(hidden)]
    pub fn records_before(&self) -> u64 {
        self.rings().filter(|ring| !ring.consumer.geometry().is_sparse()).map(|ring| ring.consumer.cursor() - 1).sum()
    }

    /// From now on, the reader continues with each new ring, as with [`ConsumerSettings::following`](crate::ConsumerSettings::following).
    /// This also works after [`Received::Replaced`], which then comes again with `followed`.
    pub fn follow(&mut self) {
        self.settings.follow = true;
        self.ring.iter_mut().for_each(|ring| ring.consumer.reader_mut().keep_following());
        self.parts.iter_mut().for_each(|parts| parts.keep_following());
    }

    /// Whether the reader continues with the next ring, so that records can come after [`Received::Died`].
    pub fn follows(&self) -> bool {
        match &self.parts {
            Some(parts) => parts.follows(),
            None => self.ring.as_ref().is_some_and(|ring| ring.consumer.reader().follows()),
        }
    }

    /// Whether it has counted all that it lacks between its last two rings.
    #[doc(hidden)]
    pub fn has_counted_change(&self) -> bool {
        let mut changes = self.rings().filter_map(|ring| ring.consumer.reader().change).peekable();
        changes.peek().is_some() && changes.all(|change| change.is_counted)
    }

    /// The further loss of a reader that ends here: 1 for each copy whose mirror has stopped before the end of its ring.
    #[doc(hidden)]
    pub fn unproved_ends(&self) -> u64 {
        self.rings().filter(|ring| ring.consumer.reader().has_unproved_end()).count() as u64
    }

    /// Leaves out all records that are published so far. They do not count as lapped.
    pub fn skip_all(&mut self) {
        self.ring.iter_mut().for_each(|ring| ring.seek(StartAt::Head));
        self.parts.iter_mut().for_each(|parts| parts.seek(StartAt::Head));
    }

    /// Records that were overwritten before this reader read them.
    #[inline]
    pub fn lapped(&self) -> u64 {
        self.losses().0
    }

    /// Sequences that the ring never had, because it is a mirror.
    #[inline]
    pub fn skipped(&self) -> u64 {
        self.losses().1
    }

    #[inline]
    fn losses(&self) -> (u64, u64) {
        let of_ring = self.ring.as_ref().map_or((0, 0), |ring| (ring.lapped(), ring.skipped()));
        let of_parts = self.parts.as_ref().map_or((0, 0), |parts| parts.losses);
        (of_ring.0.wrapping_add(of_parts.0), of_ring.1.wrapping_add(of_parts.1))
    }

    /// Published records that this reader has not read yet.
    #[inline]
    pub fn lag(&self) -> u64 {
        match (&self.parts, &self.ring) {
            (Some(parts), _) => parts.lag(),
            (None, ring) => ring.as_ref().map_or(0, RingFollower::lag),
        }
    }

    /// Slots of the ring. Of a feed with parts: of its smallest ring.
    pub fn capacity(&self) -> u64 {
        self.rings().map(RingFollower::capacity).min().unwrap_or(0)
    }

    /// The known stream keys.
    pub fn streams(&self) -> impl Iterator<Item = &str> {
        self.rings().flat_map(RingFollower::streams)
    }

    /// The ring's incarnation. Of a feed with parts: a number that changes with that of any part.
    #[inline]
    pub fn incarnation(&self) -> u64 {
        match (&self.parts, &self.ring) {
            (Some(parts), _) => parts.incarnation(),
            (None, ring) => ring.as_ref().map_or(0, RingFollower::incarnation),
        }
    }
}
