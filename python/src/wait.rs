//! How long a call waits: in parts, so that Python can handle signals between them.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use pyo3::prelude::*;
use sluice::internal::sys::clock;

use crate::{failed, wrong};

/// Longest time between two checks for signals, and for `close` in another thread.
pub const PART: Duration = Duration::from_millis(50);
/// Time between two checks for a ring that does not exist yet.
pub const RETRY_AFTER: Duration = Duration::from_millis(5);

/// A time in seconds, as Python gives it. A negative one is a deadline that has passed.
pub fn seconds(seconds: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(if seconds < 0.0 { 0.0 } else { seconds })
        .map_err(|_| wrong(format!("timeout = {seconds}, but a timeout is a number of seconds")))
}

/// The time since a reading of [`clock::monotonic_ns`].
pub fn since(begun_ns: i64) -> Duration {
    Duration::from_nanos((clock::monotonic_ns() - begun_ns) as u64)
}

/// A wait for a record.
pub struct Wait {
    /// Its beginning and its length. `None`: without end.
    limit: Option<(i64, Duration)>,
    next: Duration,
}

impl Wait {
    /// Begins a wait of at most `timeout` seconds; `None` waits without end.
    pub fn new(timeout: Option<f64>) -> PyResult<Wait> {
        let limit = timeout.map(seconds).transpose()?.map(|length| (clock::monotonic_ns(), length));
        Ok(Wait { limit, next: Duration::ZERO })
    }

    /// The part that comes next. The first has no length: it keeps the GIL.
    pub fn part(&self) -> Duration {
        self.next
    }

    /// A part has brought nothing. False when the time is over.
    pub fn has_time(&mut self) -> bool {
        self.next = self.limit.map_or(PART, |(begun, length)| length.saturating_sub(since(begun)).min(PART));
        !self.next.is_zero()
    }
}

/// Runs long work in a thread, and handles signals meanwhile. After Ctrl-C the thread ends its work and drops the result.
pub fn in_thread<T: Send + 'static>(py: Python<'_>, work: impl FnOnce() -> T + Send + 'static) -> PyResult<T> {
    let (sender, mut receiver) = sync_channel(1);
    std::thread::Builder::new().name("sluice-open".into()).spawn(move || _ = sender.send(work())).map_err(failed)?;
    loop {
        let waiting: &mut Receiver<T> = &mut receiver;
        match py.detach(move || waiting.recv_timeout(PART)) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Timeout) => py.check_signals()?,
            Err(RecvTimeoutError::Disconnected) => {
                return Err(failed("sluice has a bug: a thread ended without a result"));
            }
        }
    }
}
