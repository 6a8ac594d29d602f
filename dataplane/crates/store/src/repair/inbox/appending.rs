//! The writer's end of the inbox. It carries out the tasks of the thread between live records, and never waits.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};
use sluice_base::sys::file::AlignedBuffer;
use sluice_base::sys::process::privilege;
use sluice_base::units::NANOS_PER_SECOND;

use super::format::Record;
use super::reading::{Reading, Reply, Task, announce};
use crate::block::block_writer::conflicts::CONFLICTS_KEY;
use crate::coverage::Notes;
use crate::write::segment_files::Notify;
use crate::{StoreError, StoreWriter, SyncStore};

type Writer = StoreWriter<AlignedBuffer>;

/// How long a task waits for a failing disk. The writer tries it again five times a second, and until then it still
/// reports a full disk on which a user has just freed space.
const RECOVERY_NS: i64 = 2 * NANOS_PER_SECOND;

/// Lets a running writer take repairs. Drop it before the writer's files.
pub struct Inbox {
    tasks: Receiver<Task>,
    replies: Sender<Reply>,
    current: Option<(Task, Stage)>,
    /// The writer's failures before this repair.
    failures: u64,
    /// When the current task found the disk failing.
    failing_since: Option<i64>,
    /// Dropped after the channels, whose end stops the thread.
    thread: Joined,
}

/// What a task waits for.
#[derive(Clone, Copy)]
enum Stage {
    /// Spare blocks. So many bytes of its records are appended.
    Spare { done_bytes: usize },
    /// The writes of the writer's first blocks.
    Writes { blocks: u64 },
    /// The seals of the segments up to this number.
    Seals { segment: u64 },
}

struct Joined(Option<JoinHandle<()>>);

impl Drop for Joined {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            let _ = thread.join();
        }
    }
}

fn failures(writer: &Writer) -> u64 {
    let counters = writer.counters();
    counters.failed_blocks + counters.failed_syncs + counters.failed_seals
}

impl Inbox {
    /// Starts the thread. The writer must allow repairs.
    pub(crate) fn start(part: &Path, writer: &Writer, notes: Arc<Notes>, notify: Notify) -> Result<Inbox, StoreError> {
        let (to_writer, tasks) = bounded(1);
        let (replies, from_writer) = bounded(1);
        let body_bytes_max = writer.body_bytes_max();
        let reading =
            Reading { part: part.into(), notes, tasks: to_writer, replies: from_writer, notify, body_bytes_max };
        let served = announce(part);
        let thread = std::thread::Builder::new()
            .name("store-inbox".into())
            .spawn(move || match privilege::renounce() {
                Ok(()) => reading.run(served),
                Err(error) => sluice_base::log::error!("store-inbox: giving up capabilities: {error}"),
            })
            .map_err(|source| StoreError::io("start a thread for", Path::new("store-inbox"), source))?;
        Ok(Inbox { tasks, replies, current: None, failures: 0, failing_since: None, thread: Joined(Some(thread)) })
    }

    /// The inbox of a blocking store whose streams have numbers below `streams`. A single file has none.
    pub fn of(store: &mut SyncStore, streams: u32) -> Result<Option<Inbox>, StoreError> {
        let next_conflict = store.known_runs().next_raw(CONFLICTS_KEY);
        let (writer, notes) = store.writer_and_notes();
        let Some(part) = notes.directory() else { return Ok(None) };
        writer.allow_repairs(streams, next_conflict);
        Inbox::start(&part, writer, notes.clone(), Box::new(|| ())).map(Some)
    }

    /// Does the next step for a blocking store. Returns whether there was a task: the next call should then follow soon.
    #[inline]
    pub fn serve(&mut self, store: &mut SyncStore) -> Result<bool, StoreError> {
        if !self.has_task() {
            return Ok(false);
        }
        self.turn(store.writer_and_notes().0, sluice_base::sys::clock::monotonic_ns());
        store.tick().map(|()| true)
    }

    /// Whether its thread still takes files.
    pub(super) fn is_open(&self) -> bool {
        self.thread.0.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    #[inline]
    pub fn has_task(&self) -> bool {
        self.current.is_some() || !self.tasks.is_empty()
    }

    /// Does the next step. At the end of a repair, it returns the number of its messages.
    #[cold]
    pub(crate) fn turn(&mut self, writer: &mut Writer, now: i64) -> Option<u64> {
        let next = || Some((self.tasks.try_recv().ok()?, Stage::Spare { done_bytes: 0 }));
        let (task, mut stage) = self.current.take().or_else(next)?;
        if matches!(task, Task::Begin(_)) {
            self.failures = failures(writer);
        }

        self.failing_since = writer.is_failing().then(|| self.failing_since.unwrap_or(now));
        if self.failing_since.is_some_and(|since| now < since + RECOVERY_NS) {
            self.current = Some((task, stage));
            return None;
        }
        self.failing_since = None;

        let result = if failures(writer) != self.failures {
            writer.forget_repairs();
            Err("a write or a sync has failed: check the disk")
        } else if writer.is_short_of_space() {
            Err("the file system is full: free some space")
        } else if writer.is_failing() {
            Err("no segment can be made or sealed: check the disk")
        } else if advance(&task, &mut stage, writer, now) {
            Ok(writer.repaired_messages())
        } else {
            self.current = Some((task, stage));
            return None;
        };
        let messages = result.ok().filter(|_| matches!(task, Task::Seal));
        // It has room, because the thread waits for each reply.
        let _ = self.replies.try_send(Reply { result, _task: task });
        messages
    }
}

/// Returns whether the task is done. Otherwise it waits for a result of the disk.
fn advance(task: &Task, stage: &mut Stage, writer: &mut Writer, now: i64) -> bool {
    if let Stage::Spare { done_bytes } = *stage
        && writer.has_spare_blocks()
    {
        *stage = match task {
            Task::Begin(streams) => {
                writer.begin_repair(streams, now);
                Stage::Writes { blocks: writer.ended_blocks() }
            }
            Task::Append(records) => match done_bytes + fill_block(writer, &records[done_bytes..], now) {
                done_bytes if done_bytes < records.len() => Stage::Spare { done_bytes },
                _ => Stage::Writes { blocks: writer.ended_blocks() },
            },
            Task::Seal => writer.end_segment(now).map_or(*stage, |segment| Stage::Seals { segment }),
        };
    }
    match *stage {
        Stage::Spare { .. } => false,
        Stage::Writes { blocks } => writer.has_written(blocks),
        Stage::Seals { segment } => writer.has_sealed(segment),
    }
}

/// Appends the records that fit into one block. Returns their bytes.
fn fill_block(writer: &mut Writer, records: &[u8], now: i64) -> usize {
    let mut block = writer.repair_block(now);
    let mut done_bytes = 0;
    while done_bytes < records.len() {
        let (record, length) = Record::parse(&records[done_bytes..]).expect("the thread has encoded it");
        if !block.append(&record.meta, record.body, record.envelope().as_ref()) {
            break;
        }
        done_bytes += length;
    }
    done_bytes
}
