//! Threads for work that waits for a disk, so that a core never does.

use std::io;
use std::os::fd::AsRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use sluice_base::sys::io_uring::CoreRing;
use sluice_base::sys::process::cpu::Event;
use sluice_base::sys::process::{privilege, signal};

type Job<T> = Box<dyn FnOnce() -> T + Send>;

/// Runs jobs and returns their results. When dropped, it waits until every job has ended.
pub struct DiskThreads<T> {
    /// `None` once no more jobs come.
    jobs: Option<Sender<Job<T>>>,
    results: Receiver<thread::Result<T>>,
    threads: Vec<JoinHandle<()>>,
    unfinished: usize,
    /// Readable after a job has ended.
    ended: Arc<Event>,
    /// A ring polls `ended`.
    polled: bool,
}

impl<T: Send + 'static> DiskThreads<T> {
    /// Starts `count` threads. They run on the caller's CPUs, without capabilities.
    ///
    /// # Errors
    /// Errors of the kernel.
    pub fn start(name: &str, count: usize) -> io::Result<DiskThreads<T>> {
        let (jobs, queue) = unbounded::<Job<T>>();
        let (out, results) = unbounded();
        let (started, starts) = bounded(count);
        let ended = Arc::new(Event::new()?);
        let mut threads = Vec::new();
        for _ in 0..count {
            let (queue, out, started, ended) = (queue.clone(), out.clone(), started.clone(), ended.clone());
            let work = move || {
                let _ = started.send(privilege::renounce());
                for job in queue {
                    let _ = out.send(catch_unwind(AssertUnwindSafe(job)));
                    ended.signal();
                }
            };
            threads.push(signal::shielded(|| thread::Builder::new().name(name.into()).spawn(work))?);
        }
        // A process checks that no thread has capabilities left.
        starts.iter().take(count).collect::<io::Result<()>>()?;
        Ok(DiskThreads { jobs: Some(jobs), results, threads, unfinished: 0, ended, polled: false })
    }

    /// Gives the threads a job.
    pub fn run(&mut self, job: impl FnOnce() -> T + Send + 'static) {
        self.unfinished += 1;
        let jobs = self.jobs.as_ref().expect("open until the end");
        jobs.send(Box::new(job)).expect("a thread ends only when no more jobs come");
    }

    /// The result of a job that has ended; waits for one at most `wait`.
    ///
    /// # Panics
    /// If the job panicked.
    pub fn next(&mut self, wait: Duration) -> Option<T> {
        if self.unfinished == 0 && wait.is_zero() {
            return None;
        }
        // `recv_timeout` spins and yields the CPU, also with a timeout of zero.
        let result = if wait.is_zero() { self.results.try_recv().ok() } else { self.results.recv_timeout(wait).ok() }?;
        self.unfinished -= 1;
        Some(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Jobs whose result was not taken.
    pub fn unfinished(&self) -> usize {
        self.unfinished
    }

    /// Lets the next job that ends wake the core of `ring`, by a completion with `tag`.
    pub fn wake(&mut self, ring: &mut CoreRing, tag: u64) {
        if self.unfinished > 0 && !self.polled {
            // Without it the core finds the result when it wakes for something else.
            self.polled = ring.poll_raw_once(self.ended.as_raw_fd(), tag).is_ok();
        }
    }

    /// The completion has come.
    pub fn woken(&mut self) {
        self.polled = false;
        self.ended.clear();
    }
}

impl<T> Drop for DiskThreads<T> {
    fn drop(&mut self) {
        self.jobs = None;
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_wait::BOUND;

    #[test]
    fn jobs_end_while_the_caller_does_something_else() {
        let mut threads = DiskThreads::start("sluice-test", 2).expect("threads");
        assert_eq!(threads.next(Duration::ZERO), None);
        (0..10).for_each(|job| threads.run(move || job * job));
        let mut results: Vec<u32> = std::iter::from_fn(|| threads.next(BOUND)).take(10).collect();
        results.sort_unstable();
        assert_eq!(results, [0, 1, 4, 9, 16, 25, 36, 49, 64, 81]);
        assert_eq!(threads.unfinished(), 0);
    }

    #[test]
    fn a_job_that_panics_is_not_lost() {
        let mut threads = DiskThreads::start("sluice-test", 1).expect("threads");
        threads.run(|| panic!("on purpose"));
        assert!(catch_unwind(AssertUnwindSafe(|| threads.next(BOUND))).is_err());
        threads.run(|| 7);
        assert_eq!(threads.next(BOUND), Some(7), "the thread takes the next one");
    }

    #[test]
    fn a_ring_sleeps_until_a_job_has_ended() {
        let mut ring = CoreRing::new(8).expect("io_uring, or else epoll");
        ring.enable(&[], 0).expect("enables");
        let mut threads = DiskThreads::start("sluice-test", 1).expect("threads");
        threads.run(|| thread::sleep(Duration::from_millis(20)));
        threads.wake(&mut ring, 5);
        while threads.next(Duration::ZERO).is_none() {
            ring.submit_and_wait(Some(BOUND)).expect("waits");
            assert_eq!(ring.next_completion().map(|completion| completion.user_data), Some(5));
            threads.woken();
        }
    }
}
