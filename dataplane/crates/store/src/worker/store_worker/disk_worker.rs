//! A store on two cores. The store worker fills blocks beside its arbiters, so that these can use lanes. The *disk worker* on the
//! store's own core writes them.

use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sluice_base::sys::file::AlignedBuffer;
use sluice_runtime::config::Store;
use sluice_runtime::runtime::link::{Doorbell, LinkReceiver, LinkSender, link};
use sluice_runtime::runtime::worker::{Turn, Worker};

use super::disk_requests::{Request, register_blocks};
use crate::StoreWriter;

/// Places for syncs in the links. A segment has one at a time. Further jobs wait in the writer.
const SYNCS_MAX: usize = 16;

type Writer = StoreWriter<AlignedBuffer>;

/// The memory of the blocks until the first turn, because the disk worker must register it at its start. Later, one page for each.
type Lent = Arc<Mutex<Vec<AlignedBuffer>>>;

fn open(lent: &Lent) -> MutexGuard<'_, Vec<AlignedBuffer>> {
    lent.lock().unwrap_or_else(PoisonError::into_inner)
}

fn swap_blocks(lent: &Lent, writer: &mut Writer) {
    open(lent).iter_mut().enumerate().for_each(|(slot, buffer)| writer.swap_buffer(slot, buffer));
}

/// The result of a request.
pub(super) struct Answer {
    pub tag: u64,
    pub result: i32,
}

/// The store worker's end.
pub(super) struct DiskWorkerLink {
    /// `None` once the writer has its blocks back.
    lent: Option<Lent>,
    jobs: LinkSender<Request>,
    answers: LinkReceiver<Answer>,
    /// Jobs without an answer. Both links have a place for each.
    open_jobs: usize,
}

pub(super) struct DiskWorker {
    name: String,
    settings: Store,
    lent: Lent,
    jobs: LinkReceiver<Request>,
    answers: LinkSender<Answer>,
    /// They keep their files open.
    submitted: Vec<Request>,
}

/// Both ends. `filling` and `writing` wake their cores.
pub(super) fn pair(
    name: String,
    settings: Store,
    writer: &mut Writer,
    filling: &Arc<Doorbell>,
    writing: &Arc<Doorbell>,
) -> io::Result<(DiskWorkerLink, DiskWorker)> {
    let blocks = writer.blocks();
    let lent = Arc::new(Mutex::new(AlignedBuffer::pool(blocks, 1)?));
    swap_blocks(&lent, writer);
    let (to_disk, jobs) = link(blocks + SYNCS_MAX, writing);
    let (answers, from_disk) = link(blocks + SYNCS_MAX, filling);
    let core = DiskWorkerLink { lent: Some(lent.clone()), jobs: to_disk, answers: from_disk, open_jobs: 0 };
    let submitted = Vec::with_capacity(blocks + SYNCS_MAX);
    Ok((core, DiskWorker { name, settings, lent, jobs, answers, submitted }))
}

impl DiskWorkerLink {
    /// Gives the writer its blocks before their first use. All workers have started by then.
    #[inline]
    pub fn end_start(&mut self, writer: &mut Writer) {
        if let Some(lent) = self.lent.take() {
            swap_blocks(&lent, writer);
        }
    }

    pub fn has_room(&self) -> bool {
        self.open_jobs < self.jobs.capacity()
    }

    /// Only while it [has room](DiskWorkerLink::has_room).
    pub fn submit(&mut self, request: Request) {
        self.open_jobs += 1;
        self.jobs.put(request);
        self.jobs.flush();
    }

    #[inline]
    pub fn next_answer(&mut self) -> Option<Answer> {
        self.answers.pop().inspect(|_| self.open_jobs -= 1)
    }
}

impl Worker for DiskWorker {
    fn name(&self) -> &str {
        &self.name
    }

    fn stage(&self) -> u8 {
        2
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        register_blocks(turn, &self.settings, open(&self.lent).iter())?;
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut work = 0;
        while let Some(request) = self.jobs.pop() {
            work += 1;
            request.submit(turn);
            self.submitted.push(request);
        }
        work
    }

    fn complete(&mut self, _turn: &mut Turn<'_>, tag: u64, result: i32) {
        self.submitted.retain(|request| request.tag() != tag);
        self.answers.put(Answer { tag, result });
        self.answers.flush();
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {}

    /// It keeps its turns until the store worker has drained, and that waits for each answer.
    fn drained(&self) -> bool {
        true
    }
}
