//! Reads files for a thread that must not hang. A call to a stalled disk or a dead server never returns.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use sluice_base::sys::process::{privilege, signal};

/// Runs one piece of work at a time, on a thread of its own.
#[derive(Default)]
pub(super) struct TimeLimit {
    /// The thread has a clone while it works.
    running: Arc<()>,
}

impl TimeLimit {
    /// The result, if it comes within `limit`. While earlier work still hangs, this returns `None` at once.
    pub fn run<T: Send + 'static>(&self, limit: Duration, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let running = (Arc::strong_count(&self.running) == 1).then(|| self.running.clone())?;
        let (answer, answered) = mpsc::channel();
        let run = move || {
            let result = privilege::renounce().ok().map(|()| work());
            drop(running);
            drop(answer.send(result));
        };
        signal::shielded(|| std::thread::Builder::new().name("store-check".into()).spawn(run)).ok()?;
        answered.recv_timeout(limit).ok()?
    }
}
