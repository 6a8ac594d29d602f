//! A thread that waits for the disk in place of a reader. It runs one job at a time.
//!
//! A socket pair carries the signals. A channel would look like a data race to the ThreadSanitizer of a C program.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use sluice_base::sys::process::background;

struct Shared<T> {
    job: Option<Box<dyn FnOnce() -> T + Send>>,
    result: Option<T>,
}

fn locked<T>(shared: &Mutex<Shared<T>>) -> MutexGuard<'_, Shared<T>> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs jobs with the result `T`. Its drop waits for the running one.
pub(super) struct DiskThread<T> {
    shared: Arc<Mutex<Shared<T>>>,
    socket: UnixStream,
    thread: Option<AssertUnwindSafe<JoinHandle<()>>>,
    /// A forked child has no copy of the thread (fork(2)).
    process: u32,
    is_busy: bool,
}

impl<T: Send + 'static> DiskThread<T> {
    pub fn spawn(name: &str) -> io::Result<DiskThread<T>> {
        let (socket, mut other_end) = UnixStream::pair()?;
        let shared = Arc::new(Mutex::new(Shared { job: None, result: None }));
        let jobs = Arc::clone(&shared);

        let thread = background::spawn(name, move || {
            while other_end.read_exact(&mut [0]).is_ok() {
                let job = locked(&jobs).job.take();
                let result = job.map(|job| job());
                locked(&jobs).result = result;
                _ = other_end.write_all(&[0]);
            }
        })?;
        let thread = Some(AssertUnwindSafe(thread));
        Ok(DiskThread { shared, socket, thread, process: std::process::id(), is_busy: false })
    }

    /// Whether the thread runs in this process. Otherwise the caller must drop it, and do the work itself.
    pub fn is_alive(&self) -> bool {
        self.process == std::process::id() && self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Whether a job has begun whose result was not taken yet.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub fn start(&mut self, job: impl FnOnce() -> T + Send + 'static) {
        assert!(!self.is_busy, "one job at a time");
        locked(&self.shared).job = Some(Box::new(job));
        self.is_busy = self.socket.write_all(&[0]).is_ok();
    }

    /// The result of the job, if it has ended. `waits`: wait for that.
    pub fn result(&mut self, waits: bool) -> Option<T> {
        if !self.is_busy {
            return None;
        }
        self.socket.set_nonblocking(!waits).and_then(|()| self.socket.read_exact(&mut [0])).ok()?;
        self.is_busy = false;
        locked(&self.shared).result.take()
    }
}

impl<T> Drop for DiskThread<T> {
    fn drop(&mut self) {
        let Some(AssertUnwindSafe(thread)) = self.thread.take() else { return };
        if self.process != std::process::id() {
            return std::mem::forget(thread);
        }
        _ = self.socket.shutdown(Shutdown::Write);
        _ = thread.join();
    }
}
