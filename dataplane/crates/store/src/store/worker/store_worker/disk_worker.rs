//! A store on two cores. The store worker fills blocks beside its arbiters, so that these can use lanes. The *disk worker* on the
//! store's own core compresses and writes them.
//!
//! For compression, the memory of a block moves into its *mailbox*, and a link names the mailbox. So only one core at a time wants its lock.
//! Unlike a link, a mailbox lets the store worker take its blocks back at the end, even from a core that has ended.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::disk_requests::{Request, register_blocks};
use crate::config::Store;
use crate::runtime::link::{Doorbell, LinkReceiver, LinkSender, link};
use crate::runtime::worker::{TURN_ITEMS, Turn, Worker};
use crate::store::StoreWriter;
use crate::store::block::block_writer::compression::pack;
use crate::sys::file::AlignedBuffer;
use crate::wire::tri::HEADER_BYTES;

/// Places for syncs in the links. A segment has one at a time. Further jobs wait in the writer.
const SYNCS_MAX: usize = 16;

type Writer = StoreWriter<AlignedBuffer>;

struct Mailbox {
    /// The block, or one page in its place.
    buffer: AlignedBuffer,
    /// The bytes of records that wait for compression.
    plain: Option<usize>,
    /// Their bytes after it, if these are fewer.
    packed: Option<usize>,
}

fn open(mailbox: &Mutex<Mailbox>) -> MutexGuard<'_, Mailbox> {
    mailbox.lock().unwrap_or_else(PoisonError::into_inner)
}

enum Job {
    Pack { slot: usize },
    Submit(Request),
}

/// Each job has one answer.
enum Answer {
    Packed,
    Completed { tag: u64, result: i32 },
}

/// The store worker's end.
pub(super) struct DiskWorkerLink {
    mailboxes: Arc<[Mutex<Mailbox>]>,
    jobs: LinkSender<Job>,
    answers: LinkReceiver<Answer>,
    /// Jobs without an answer. Both links have a place for each.
    open_jobs: usize,
    /// The blocks that are in their trays for compression, oldest first.
    away: VecDeque<usize>,
    /// Until the first turn, all blocks are in their trays. The disk worker registers them at its start.
    is_starting: bool,
}

pub(super) struct DiskWorker {
    name: String,
    settings: Store,
    mailboxes: Arc<[Mutex<Mailbox>]>,
    jobs: LinkReceiver<Job>,
    answers: LinkSender<Answer>,
    /// The blocks that wait for compression, oldest first.
    unpacked: VecDeque<usize>,
    scratch: Vec<u8>,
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
    let scratch = Vec::with_capacity(if settings.zstd > 0 { writer.settings().block_bytes } else { 0 });
    let mailbox = |(slot, mut buffer)| {
        writer.swap_buffer(slot, &mut buffer);
        Mutex::new(Mailbox { buffer, plain: None, packed: None })
    };
    let mailboxes: Arc<[Mutex<Mailbox>]> =
        AlignedBuffer::pool(blocks, 1)?.into_iter().enumerate().map(mailbox).collect();
    let (to_disk, jobs) = link(blocks + SYNCS_MAX, writing);
    let (answers, from_disk) = link(blocks + SYNCS_MAX, filling);
    let away = VecDeque::with_capacity(blocks);
    let core = DiskWorkerLink {
        mailboxes: mailboxes.clone(),
        jobs: to_disk,
        answers: from_disk,
        open_jobs: 0,
        away,
        is_starting: true,
    };
    let unpacked = VecDeque::with_capacity(blocks);
    let submitted = Vec::with_capacity(blocks + SYNCS_MAX);
    Ok((core, DiskWorker { name, settings, mailboxes, jobs, answers, unpacked, scratch, submitted }))
}

impl DiskWorkerLink {
    /// Gives the writer its blocks before their first use. All workers have started by then.
    #[inline]
    pub fn end_start(&mut self, writer: &mut Writer) {
        if std::mem::take(&mut self.is_starting) {
            self.mailboxes
                .iter()
                .enumerate()
                .for_each(|(slot, mailbox)| writer.swap_buffer(slot, &mut open(mailbox).buffer));
        }
    }

    pub fn has_room(&self) -> bool {
        self.open_jobs < self.jobs.capacity()
    }

    /// Only while it [has room](DiskWorkerLink::has_room).
    pub fn submit(&mut self, request: Request) {
        self.send(Job::Submit(request));
    }

    fn send(&mut self, job: Job) {
        self.open_jobs += 1;
        self.jobs.put(job);
        self.jobs.flush();
    }

    /// Sends the blocks that wait for compression.
    #[inline]
    pub fn send_unpacked(&mut self, writer: &mut Writer) {
        while self.has_room() {
            let Some((slot, bytes)) = writer.unpacked_slots().nth(self.away.len()) else { return };
            let mut mailbox = open(&self.mailboxes[slot]);
            writer.swap_buffer(slot, &mut mailbox.buffer);
            mailbox.plain = Some(bytes);
            drop(mailbox);
            self.away.push_back(slot);
            self.send(Job::Pack { slot });
        }
    }

    /// The tag and the result of the next completed request. Compressed blocks return to the writer meanwhile.
    #[inline]
    pub fn next_completion(&mut self, writer: &mut Writer, now: i64) -> Option<(u64, i32)> {
        loop {
            let answer = self.answers.pop()?;
            self.open_jobs -= 1;
            match answer {
                Answer::Packed => self.take_back(writer, now),
                Answer::Completed { tag, result } => return Some((tag, result)),
            }
        }
    }

    fn take_back(&mut self, writer: &mut Writer, now: i64) {
        let slot = self.away.pop_front().expect("a block is away");
        let mut mailbox = open(&self.mailboxes[slot]);
        writer.swap_buffer(slot, &mut mailbox.buffer);
        mailbox.plain = None;
        writer.set_packed_in_place(slot, mailbox.packed.take(), now);
    }

    /// Takes all blocks back, compressed or not. It waits for at most one compression.
    pub fn end(mut self, writer: &mut Writer, now: i64) {
        while !self.away.is_empty() {
            self.take_back(writer, now);
        }
    }
}

impl DiskWorker {
    fn compress(&mut self, slot: usize) {
        let mailbox = &mut *open(&self.mailboxes[slot]);
        let Some(bytes) = mailbox.plain.take() else { return };
        let records = &mut mailbox.buffer[HEADER_BYTES..][..bytes];
        mailbox.packed = pack(records, self.settings.zstd, &mut self.scratch);
        if let Some(bytes) = mailbox.packed {
            records[..bytes].copy_from_slice(&self.scratch[..bytes]);
        }
    }

    fn answer(&mut self, answer: Answer) {
        self.answers.put(answer);
        self.answers.flush();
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
        let mailboxes: Vec<_> = self.mailboxes.iter().map(open).collect();
        register_blocks(turn, &self.settings, mailboxes.iter().map(|mailbox| &mailbox.buffer))?;
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut work = 0;
        while let Some(job) = self.jobs.pop() {
            work += 1;
            match job {
                Job::Pack { slot } => self.unpacked.push_back(slot),
                Job::Submit(request) => {
                    request.submit(turn);
                    self.submitted.push(request);
                }
            }
        }
        // One block in a turn, so that writes and their results pass a backlog.
        let Some(slot) = self.unpacked.pop_front() else { return work };
        self.compress(slot);
        self.answer(Answer::Packed);
        TURN_ITEMS
    }

    fn complete(&mut self, _turn: &mut Turn<'_>, tag: u64, result: i32) {
        self.submitted.retain(|request| request.tag() != tag);
        self.answer(Answer::Completed { tag, result });
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {}

    /// It keeps its turns until the store worker has drained, and that waits for each answer.
    fn drained(&self) -> bool {
        true
    }
}
