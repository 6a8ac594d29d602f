//! Runs several requests to a location at the same time.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use sluice_base::sys::process::stop;

/// Most requests at once. A round trip to a store takes 20 to 100 ms, which allows only 10 to 50 objects a second.
const REQUESTS_MAX: u32 = 16;
/// Large objects get fewer requests, so that about this many ledgers are in memory.
const LEDGERS_MAX: u32 = 256;
/// Time between two checks for a signal.
const CHECK: Duration = Duration::from_millis(100);

/// How many objects of this many ledgers to handle at once.
pub(super) fn width(ledgers_per_object: u32) -> usize {
    (LEDGERS_MAX / ledgers_per_object).clamp(1, REQUESTS_MAX) as usize
}

/// Does each job on a thread of its own. Returns the results in the order of the jobs.
pub(super) fn run<J: Send, T: Send>(jobs: Vec<J>, work: impl Fn(J) -> T + Sync) -> io::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let start = |job| {
            let (running, work) = (running.clone(), &work);
            std::thread::Builder::new().name("sluice-object".into()).spawn_scoped(scope, move || {
                let _running = running;
                work(job)
            })
        };
        let threads = jobs.into_iter().map(start).collect::<io::Result<Vec<_>>>()?;
        drop(running);
        // A store may not answer for minutes. The second signal ends the process only after the first one was seen.
        while ended.recv_timeout(CHECK) == Err(RecvTimeoutError::Timeout) {
            stop::asked();
        }
        let results = threads.into_iter().map(|thread| thread.join());
        Ok(results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect())
    })
}
