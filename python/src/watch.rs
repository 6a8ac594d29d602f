//! Waits until a ring has a new record, and takes none. So an event loop can give up its wait at any time.

use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use sluice::ring::{Producer, RawReader};
use sluice::sys::{clock, futex};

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
}

#[pymethods]
impl Watch {
    #[new]
    fn new(path: PathBuf) -> Watch {
        Watch { path, ring: None, seen: 0 }
    }

    /// Returns when the ring has more records than at the last return, and after 50 ms at the latest.
    fn wait(&mut self, py: Python<'_>) {
        py.detach(|| self.sleep());
    }
}

impl Watch {
    fn sleep(&mut self) {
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
