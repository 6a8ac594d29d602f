//! The rings and the slow clocks of a reader. A simulation replaces them, because a real ring watches its producer in real time.

use std::path::Path;
use std::time::Duration;

use sluice_ring::feed::follow::Followed;
use sluice_ring::{ConsumerSettings, Received, RingError, StartAt, Wait};

/// All that a reader uses, except the files of its store. The ring's functions are those of
/// [`FeedFollower`](sluice_ring::feed::follow::FeedFollower).
pub trait Host {
    /// A reader of the published feed.
    type Ring;

    /// Whether time passes by itself. Otherwise the reader waits for its other thread, so that a seed replays a run.
    const IS_REAL: bool = false;

    /// Attaches to a ring.
    ///
    /// # Errors
    /// There is no ring of a feed.
    fn open(&self, path: &Path, start: StartAt, settings: &ConsumerSettings) -> Result<Self::Ring, RingError>;

    /// Waits for the next record, at most `timeout`.
    ///
    /// # Errors
    /// The ring cannot be read.
    fn recv(ring: &mut Self::Ring, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, RingError>;

    /// The number of unread records.
    fn lag(ring: &Self::Ring) -> u64;

    /// Whether it continues with the next ring.
    fn follows(ring: &Self::Ring) -> bool;

    /// The slots of the ring.
    fn capacity(ring: &Self::Ring) -> u64;

    /// The known stream keys.
    fn streams(ring: &Self::Ring) -> impl Iterator<Item = &str>;

    /// Whether the ring at this path has parts.
    fn has_parts(&self, path: &Path) -> bool;

    /// The clock of the capture times. The reader asks only after the ring has lost records.
    fn utc_ns(&self) -> i64;

    /// Does work on files, and returns how many ns it took. The reader repeats slow work less often.
    fn timed<T>(work: impl FnOnce() -> T) -> (T, i64);
}
