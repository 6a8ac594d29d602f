//! A thread of a running store's compressor. It has one zstd context, and serves its share of the store's parts in turn.
//!
//! Never does: touch the memory of a block, or share a lock with a core. So a core can write a block while the thread has its copy.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sluice_base::sys::process::{cpu, privilege, signal};
use sluice_runtime::runtime::link::{Doorbell, LinkReceiver, LinkSender, link};

use crate::segments::codec::Packer;

/// How often an idle thread checks whether its store has ended. Nothing joins it, because one block can take seconds.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// A copy of a block's records. Each part has one job, which moves between its core and the thread.
struct Job {
    records: Vec<u8>,
    /// Whether `records` is now compressed. Records that do not shrink stay as they are.
    is_compressed: bool,
}

/// The end of a part's core.
pub(super) struct CompressorLink {
    /// `None` while the thread has it.
    job: Option<Job>,
    jobs: LinkSender<Job>,
    results: LinkReceiver<Job>,
    /// Whether the job's block still waits. Only the core writes it. A stale value costs the thread one needless block.
    is_wanted: Arc<AtomicBool>,
}

/// The thread's end.
struct Part {
    jobs: LinkReceiver<Job>,
    results: LinkSender<Job>,
    is_wanted: Arc<AtomicBool>,
    core: Arc<Doorbell>,
}

struct Thread {
    parts: Vec<Part>,
    doorbell: Arc<Doorbell>,
    packer: Packer,
    scratch: Vec<u8>,
}

/// Starts the thread on `cpus`, and returns a link for the doorbell of each core.
pub(super) fn start(
    packer: Packer,
    block_bytes: usize,
    cpus: Vec<usize>,
    cores: impl Iterator<Item = Arc<Doorbell>>,
) -> io::Result<Vec<CompressorLink>> {
    let doorbell = Doorbell::new()?;
    // Not zeroes: the kernel must provide the pages now, and not during a core's first copy.
    let buffer = || vec![1; block_bytes];
    let connect = |core: Arc<Doorbell>| {
        let (to_thread, jobs) = link(1, &doorbell);
        let (results, from_thread) = link(1, &core);
        let is_wanted = Arc::<AtomicBool>::default();
        let job = Some(Job { records: buffer(), is_compressed: false });
        let own = CompressorLink { job, jobs: to_thread, results: from_thread, is_wanted: is_wanted.clone() };
        (own, Part { jobs, results, is_wanted, core })
    };
    let (links, parts) = cores.map(connect).unzip();
    let thread = Thread { parts, doorbell, packer, scratch: buffer() };
    let (report, started) = crossbeam_channel::bounded(1);
    // After an error the caller drops the links, and that ends the thread.
    let main = move || {
        let _ = report.send(cpu::allow(&cpus).and_then(|()| privilege::renounce()));
        thread.run();
    };
    signal::shielded(|| std::thread::Builder::new().name("store-zstd".into()).spawn(main))?;
    started.recv().expect("the thread reports its start").map(|()| links)
}

impl CompressorLink {
    pub fn is_free(&self) -> bool {
        self.job.is_some()
    }

    /// Only while it [is free](CompressorLink::is_free).
    pub fn send(&mut self, records: &[u8]) {
        let mut job = self.job.take().expect("the thread has no job of this part");
        assert!(records.len() <= job.records.capacity(), "a job has the size of a block");
        records.clone_into(&mut job.records);
        job.is_compressed = false;
        self.is_wanted.store(true, Ordering::Relaxed);
        self.jobs.put(job);
        self.jobs.flush();
    }

    /// Discards the result of the job that the thread has.
    pub fn cancel(&mut self) {
        self.is_wanted.store(false, Ordering::Relaxed);
    }

    /// Takes a finished job back. Returns whether it has a [result](CompressorLink::result) that was not cancelled.
    pub fn receive(&mut self) -> bool {
        let Some(job) = self.results.pop() else { return false };
        self.job = Some(job);
        self.is_wanted.load(Ordering::Relaxed)
    }

    /// The compressed records of the received job. `None` if they did not shrink.
    pub fn result(&self) -> Option<&[u8]> {
        let job = self.job.as_ref().expect("the job has returned");
        job.is_compressed.then_some(&job.records)
    }
}

impl Thread {
    fn run(mut self) {
        while !self.parts.iter().all(|part| part.jobs.is_closed()) {
            (0..self.parts.len()).for_each(|part| self.serve(part));
            self.doorbell.parked.announce();
            if self.parts.iter().all(|part| part.jobs.is_empty()) {
                self.doorbell.event.wait(SLEEP_MAX);
            }
            self.doorbell.parked.clear();
        }
    }

    fn serve(&mut self, part: usize) {
        let part = &mut self.parts[part];
        let Some(mut job) = part.jobs.pop() else { return };
        if part.is_wanted.load(Ordering::Relaxed) {
            job.is_compressed = self.packer.pack(&job.records, &mut self.scratch);
        }
        if job.is_compressed {
            std::mem::swap(&mut job.records, &mut self.scratch);
        }
        part.results.put(job);
        // Always a signal: it also ends a nap that is about to begin, during which this thread would get no next block.
        part.core.event.signal();
    }
}
