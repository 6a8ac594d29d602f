//! Compresses blocks on a second thread. It works on copies, so the writer keeps the memory that io_uring has registered.

use std::sync::mpsc::{Receiver, Sender, channel};

use sluice_base::sys::file::AlignedBuffer;
use sluice_base::sys::process::signal;

use crate::StoreWriter;
use crate::segments::codec::Packer;

/// Most blocks that the thread has at one time. Each takes twice its size.
const JOBS_MAX: usize = 4;

#[derive(Default)]
struct Job {
    records: Vec<u8>,
    packed: Vec<u8>,
    /// The result of [`Packer::pack`].
    is_packed: bool,
}

/// The thread ends soon after this is dropped.
pub(super) struct Compressor {
    jobs: Sender<Job>,
    done: Receiver<Job>,
    free: Vec<Job>,
}

impl Compressor {
    /// `None` if the host refuses a thread.
    pub fn start(mut packer: Packer) -> Option<Compressor> {
        let (jobs, given) = channel::<Job>();
        let (finished, done) = channel();
        let work = move || {
            for mut job in given {
                job.is_packed = packer.pack(&job.records, &mut job.packed);
                if finished.send(job).is_err() {
                    return;
                }
            }
        };
        signal::shielded(|| std::thread::Builder::new().name("sluice-pack".into()).spawn(work)).ok()?;
        Some(Compressor { jobs, done, free: (0..JOBS_MAX).map(|_| Job::default()).collect() })
    }

    /// Takes the finished blocks from the thread, and gives it the next ones.
    pub fn exchange(&mut self, writer: &mut StoreWriter<AlignedBuffer>, now: i64) {
        while let Ok(job) = self.done.try_recv() {
            self.finish(job, writer, now);
        }
        for records in writer.unpacked().skip(JOBS_MAX - self.free.len()) {
            let Some(mut job) = self.free.pop() else { return };
            records.clone_into(&mut job.records);
            self.jobs.send(job).expect("the thread runs until the packer is dropped");
        }
    }

    /// Waits for one block. Returns false if the thread has none.
    pub fn wait(&mut self, writer: &mut StoreWriter<AlignedBuffer>, now: i64) -> bool {
        if self.free.len() == JOBS_MAX {
            return false;
        }
        let job = self.done.recv().expect("the thread runs until the packer is dropped");
        self.finish(job, writer, now);
        true
    }

    fn finish(&mut self, job: Job, writer: &mut StoreWriter<AlignedBuffer>, now: i64) {
        assert_eq!(writer.unpacked().next().map(<[u8]>::len), Some(job.records.len()), "blocks return in their order");
        writer.set_packed(job.is_packed.then_some(&job.packed), now);
        self.free.push(job);
    }
}
