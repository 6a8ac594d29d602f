//! Waits until a ring has a new record, and takes none. So an event loop can give up its wait at any time.

use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::{ConsumerSettings, Producer, RawReader, StartAt, Wait};
use sluice::internal::sys::{clock, futex};

use crate::wait::{PART, since};

/// Time between two polls of a ring that this process may only read: its producer cannot wake it.
const PAUSE: Duration = Duration::from_micros(200);

/// Watches the ring at a path, also across restarts of its producer.
#[pyclass(module = "sluice._native")]
pub struct Watch {
    path: PathBuf,
    ring: Option<RawReader>,
    /// The ring's head at the end of the last wait.
    seen: u64,
    /// For a directory with the rings of a feed's parts: a second reader, which only waits.
    parts: Option<FeedFollower>,
}

#[pymethods]
impl Watch {
    #[new]
    fn new(path: PathBuf) -> Watch {
        Watch { path, ring: None, seen: 0, parts: None }
    }

    /// Returns when the ring has more records than at the last return, and after 50 ms at the latest.
    fn wait(&mut self, py: Python<'_>) {
        py.detach(|| self.sleep());
    }
}

impl Watch {
    /// Sleeps until any part has a new record.
    fn sleep_on_parts(&mut self) {
        let Some(parts) = &mut self.parts else {
            let settings = ConsumerSettings { register: false, follow: true, prefault: false, ..Default::default() };
            self.parts = FeedFollower::open(&self.path, StartAt::Head, &settings).ok();
            // It returns at once if it has opened the parts: they can have records already.
            if self.parts.is_none() {
                clock::sleep(PART);
            }
            return;
        };
        // The reader reports each error.
        if parts.recv(Wait::default(), PART).is_err_and(|error| !error.is_of_part()) {
            self.parts = None;
            return clock::sleep(PART);
        }
        parts.skip_all();
    }

    fn sleep(&mut self) {
        if self.parts.is_some() || self.path.is_dir() {
            self.ring = None;
            return self.sleep_on_parts();
        }
        if self.ring.as_mut().is_none_or(|ring| ring.producer(clock::monotonic_ns()) == Producer::Replaced) {
            // The reader reports a ring that cannot be opened.
            self.ring = RawReader::open(&self.path, true).or_else(|_| RawReader::open(&self.path, false)).ok();
            self.seen = 0;
        }
        let Some(ring) = &self.ring else { return clock::sleep(PART) };
        let begun = clock::monotonic_ns();
        while ring.head() == self.seen
            && let Some(left) = PART.checked_sub(since(begun))
        {
            match (ring.announce(self.seen + 1), ring.futex()) {
                (Some(value), Some(word)) => {
                    futex::wait(word, value, left);
                    ring.withdraw();
                }
                (_, None) => clock::sleep(PAUSE),
                (None, Some(_)) => {}
            }
        }
        self.seen = ring.head();
    }
}
