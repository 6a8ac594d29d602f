//! Threads that make blocking calls for a core. Passing a call or its result allocates nothing.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::errno::Errno;

use crate::sys::io_uring::request::{BlockingCall, Completion};
use crate::sys::process::cpu::{self, Event};
use crate::sys::process::{background, privilege};

/// Longest futex wait, so that the thread of a cancelled one ends. It counts as a spurious wake-up, which futex(2) allows.
const FUTEX_SECONDS_MAX: libc::time_t = 1;

/// When it is dropped, each thread ends after its calls.
pub(super) struct Threads {
    calls: SyncSender<(BlockingCall, u64)>,
    results: Receiver<Completion>,
    /// Calls whose result was not taken.
    unfinished: usize,
    shared: Arc<Shared>,
}

struct Shared {
    calls: Mutex<Receiver<(BlockingCall, u64)>>,
    results: SyncSender<Completion>,
    eventfd: Arc<Event>,
    is_stopped: AtomicBool,
}

impl Threads {
    /// Starts `count` threads without signals and capabilities. If `cpus` is empty, they run on those of the caller.
    pub(super) fn start(count: usize, calls_max: usize, cpus: &[usize], eventfd: &Arc<Event>) -> io::Result<Threads> {
        let (calls, queue) = sync_channel(calls_max);
        let (out, results) = sync_channel(calls_max);
        let (started, starts) = sync_channel(count);
        let is_stopped = AtomicBool::new(false);
        let shared = Arc::new(Shared { calls: Mutex::new(queue), results: out, eventfd: eventfd.clone(), is_stopped });
        for _ in 0..count {
            let shared = shared.clone();
            let started = started.clone();
            let cpus = cpus.to_vec();
            let work = move || {
                let placed = if cpus.is_empty() { Ok(()) } else { cpu::allow(&cpus) };
                let _ = started.send(privilege::renounce().and(placed));
                shared.work();
            };
            background::without_signals(|| std::thread::Builder::new().name("sluice-io".into()).spawn(work))?;
        }
        // A process checks that no thread has capabilities left.
        starts.iter().take(count).collect::<io::Result<()>>()?;
        Ok(Threads { calls, results, unfinished: 0, shared })
    }

    /// Fails with EAGAIN if too many calls wait.
    pub(super) fn run(&mut self, call: BlockingCall, key: u64) -> io::Result<()> {
        self.calls.try_send((call, key)).map_err(|_| Errno::EAGAIN)?;
        self.unfinished += 1;
        Ok(())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unfinished == 0
    }

    pub(super) fn take_results(&mut self, done: &mut VecDeque<Completion>) {
        while self.unfinished > 0
            && let Ok(completion) = self.results.try_recv()
        {
            self.unfinished -= 1;
            done.push_back(completion);
        }
    }

    /// Cancels the calls that have not begun, and waits for the others. False: none has ended for `patience`.
    pub(super) fn stop(self, patience: Duration) -> bool {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        (0..self.unfinished).all(|_| self.results.recv_timeout(patience).is_ok())
    }
}

impl Shared {
    fn work(&self) {
        let next = || self.calls.lock().ok()?.recv().ok();
        while let Some((call, key)) = next() {
            let result = if self.is_stopped.load(Ordering::Relaxed) { -libc::ECANCELED } else { carry_out(call) };
            let _ = self.results.send(Completion { user_data: key, result, flags: 0 });
            self.eventfd.signal();
        }
    }
}

/// Returns the bytes or 0, or a negated errno.
fn carry_out(call: BlockingCall) -> i32 {
    loop {
        let result = match call {
            // SAFETY: the kernel only reads the block, which the ring keeps mapped.
            BlockingCall::Write { fd, from, bytes, offset, .. } => unsafe {
                libc::pwrite(fd, from.cast(), bytes as usize, offset as libc::off_t) as i32
            },
            // SAFETY: it takes no pointer.
            BlockingCall::SyncData(fd) => unsafe { libc::fdatasync(fd) },
            BlockingCall::FutexWait { word, expected } => {
                let limit = libc::timespec { tv_sec: FUTEX_SECONDS_MAX, tv_nsec: 0 };
                // SAFETY: the kernel only reads the limit and the word, and returns an error if the word is not mapped.
                unsafe {
                    libc::syscall(libc::SYS_futex, word, libc::FUTEX_WAIT, expected, &raw const limit, 0, 0) as i32
                }
            }
        };
        match Errno::result(result) {
            Ok(result) => return result,
            Err(Errno::EINTR) => {}
            Err(Errno::ETIMEDOUT) if matches!(call, BlockingCall::FutexWait { .. }) => return 0,
            Err(errno) => return -(errno as i32),
        }
    }
}
