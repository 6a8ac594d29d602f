//! The backend for hosts that refuse io_uring. It gives the same completions with plain system calls.
//!
//! The core makes the calls on sockets itself, and epoll reports when to repeat one. Threads make the calls that block.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use self::threads::Threads;
use self::waiting::Waiting;
use super::request::{BlockingCall, Completion, Request};
use crate::sys::clock;
use crate::sys::file::Arena;
use crate::sys::process::cpu::Event;

mod threads;
mod waiting;

/// Threads for writes and syncs. Two segments can be in a sync at once, and blocks must still be written.
const DISK_THREADS: usize = 4;
/// Most writes and syncs that wait for a thread, in addition to one write for each block.
const DISK_CALLS_MAX: usize = 256;
/// How long a dropped ring waits for running writes and syncs.
const DISK_STOP_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct EpollRing {
    /// Requests and their keys, until the next submission.
    queue: VecDeque<(Request, u64)>,
    done: VecDeque<Completion>,
    waiting: Waiting,
    /// The threads signal it after each result.
    eventfd: Arc<Event>,
    disk: Option<Threads>,
    /// `None` until the ring is enabled.
    disk_cpus: Option<Vec<usize>>,
    blocks: usize,
    arenas: Vec<Arc<Arena>>,
    sleepers: Vec<Sleeper>,
}

/// A thread for one futex wait at a time. It shares the core's CPU, so a wake-up needs no second CPU.
struct Sleeper {
    thread: Threads,
    /// The key of its last request.
    key: u64,
}

impl EpollRing {
    pub(super) fn new(entries: u32) -> io::Result<EpollRing> {
        /// `IORING_MAX_ENTRIES`, to which io_uring lowers the number too.
        const ENTRIES_MAX: u32 = 32_768;
        let entries = entries.clamp(1, ENTRIES_MAX) as usize;
        let eventfd = Arc::new(Event::new()?);
        Ok(EpollRing {
            queue: VecDeque::with_capacity(entries),
            done: VecDeque::with_capacity(2 * entries),
            waiting: Waiting::new(&eventfd)?,
            eventfd,
            disk: None,
            disk_cpus: None,
            blocks: 0,
            arenas: Vec::new(),
            sleepers: Vec::new(),
        })
    }

    pub(super) fn register(&mut self, blocks: usize, arenas: &[Arc<Arena>]) -> io::Result<()> {
        self.blocks = blocks;
        self.arenas = arenas.to_vec();
        self.prepare_disk()
    }

    pub(super) fn enable(&mut self, disk_cpus: &[usize]) -> io::Result<()> {
        self.disk_cpus = Some(disk_cpus.to_vec());
        self.prepare_disk()
    }

    /// Starts the threads of an enabled ring with blocks, so that its first write does not wait for them.
    fn prepare_disk(&mut self) -> io::Result<()> {
        if self.blocks > 0 && self.disk_cpus.is_some() { self.disk().map(drop) } else { Ok(()) }
    }

    fn disk(&mut self) -> io::Result<&mut Threads> {
        if self.disk.is_none() {
            let cpus = self.disk_cpus.as_deref().expect("the ring is enabled");
            self.disk = Some(Threads::start(DISK_THREADS, self.blocks + DISK_CALLS_MAX, cpus, &self.eventfd)?);
        }
        Ok(self.disk.as_mut().expect("they are started"))
    }

    pub(super) fn push(&mut self, request: Request, key: u64) -> io::Result<()> {
        match request {
            // At once: a caller that gets no thread must know it, and then waits by time.
            Request::Blocking(call @ BlockingCall::FutexWait { .. }) => {
                self.start_queued();
                return self.sleep_on(call, key);
            }
            _ if self.queue.len() == self.queue.capacity() => self.start_queued(),
            _ => {}
        }
        self.queue.push_back((request, key));
        Ok(())
    }

    fn sleep_on(&mut self, call: BlockingCall, key: u64) -> io::Result<()> {
        let free = self.sleepers.iter().position(|sleeper| sleeper.thread.is_idle()).unwrap_or(self.sleepers.len());
        if free == self.sleepers.len() {
            self.sleepers.push(Sleeper { thread: Threads::start(1, 1, &[], &self.eventfd)?, key });
        }
        self.sleepers[free].key = key;
        self.sleepers[free].thread.run(call, key)
    }

    fn start_queued(&mut self) {
        while let Some((request, key)) = self.queue.pop_front() {
            match request {
                Request::Socket(fd, call) => self.waiting.start(fd, call, key, &mut self.done),
                Request::Blocking(call) => {
                    if let Err(error) = self.disk().and_then(|disk| disk.run(call, key)) {
                        self.complete(key, -error.raw_os_error().unwrap_or(libc::EIO));
                    }
                }
                Request::Cancel(request) => {
                    let found = self.cancel(request);
                    self.complete(key, if found { 0 } else { -libc::ENOENT });
                }
            }
        }
    }

    fn complete(&mut self, key: u64, result: i32) {
        self.done.push_back(Completion { user_data: key, result, flags: 0 });
    }

    fn cancel(&mut self, key: u64) -> bool {
        let sleeps = |sleeper: &Sleeper| sleeper.key == key && !sleeper.thread.is_idle();
        let Some(index) = self.sleepers.iter().position(sleeps) else {
            return self.waiting.cancel(key, &mut self.done);
        };
        // The word may be unmapped already, so nothing can wake the thread. It ends after its time limit.
        self.sleepers.swap_remove(index);
        self.complete(key, -libc::ECANCELED);
        true
    }

    fn take_results(&mut self) {
        for threads in self.disk.iter_mut().chain(self.sleepers.iter_mut().map(|sleeper| &mut sleeper.thread)) {
            threads.take_results(&mut self.done);
        }
    }

    pub(super) fn submit(&mut self) -> io::Result<()> {
        self.start_queued();
        self.take_results();
        self.waiting.check_if_due(&mut self.done)
    }

    pub(super) fn submit_and_wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.start_queued();
        self.take_results();
        if !self.done.is_empty() {
            return self.waiting.check_if_due(&mut self.done);
        }
        let began_ns = clock::monotonic_ns();
        let mut left = timeout;
        // An event can complete nothing: a send continues, or the eventfd was signalled for a result that was taken.
        while self.waiting.sleep(left, &mut self.done)? {
            self.take_results();
            let slept = Duration::from_nanos((clock::monotonic_ns() - began_ns) as u64);
            left = timeout.map(|timeout| timeout.saturating_sub(slept));
            if !self.done.is_empty() || left == Some(Duration::ZERO) {
                break;
            }
        }
        Ok(())
    }

    /// Its `user_data` is the request's key.
    pub(super) fn next_completion(&mut self) -> Option<Completion> {
        self.done.pop_front()
    }
}

impl Drop for EpollRing {
    /// The caller closes its files next, so no write may begin later. The blocks of one that hangs are never freed.
    fn drop(&mut self) {
        if self.disk.take().is_some_and(|disk| !disk.stop(DISK_STOP_TIMEOUT)) {
            std::mem::forget(std::mem::take(&mut self.arenas));
        }
    }
}
