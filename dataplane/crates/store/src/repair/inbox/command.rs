//! The command's end of the inbox: its lock, and the wait for the writers.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::{clock, file};
use sluice_base::units::NANOS_PER_SECOND;

use super::appending::Inbox;
use super::format::{ANSWER_BYTES, Answer, HEAD_BYTES, NAME, NEW_NAME, SERVED_NAME};
use super::new_file::InboxFile;
use crate::segments::file_list::{self, PARTIAL_SUFFIX, has_writer_name, number_in};
use crate::segments::owner::act_as_writer_of;
use crate::{Codec, StoreError, SyncSettings, SyncStore, parts};

/// The lock of the commands, in the store's own directory.
const LOCK_NAME: &str = ".sluice.repair";
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Time between two steps while the command appends a file itself.
const STEP_EVERY: Duration = Duration::from_micros(200);
/// A writer that is starting gets this time to open its inbox.
const START_NS: i64 = NANOS_PER_SECOND;
/// The service starts again after 1 s, and would fail if the command had its store then.
const RESTART_NS: i64 = 3 * NANOS_PER_SECOND;
/// A writer that stops keeps its lock until its deliveries end.
const STOP_NS: i64 = 60 * NANOS_PER_SECOND;
/// Smallest segment for a file that the command appends itself.
const SEGMENT_BYTES_MIN: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    Absent,
    WithInbox,
    WithoutInbox,
}

fn writer_of(part: &Path) -> Result<Writer, StoreError> {
    let failed = |source| StoreError::io("open", part, source);
    if file::is_name_locked(&part.join(SERVED_NAME)).map_err(failed)? {
        return Ok(Writer::WithInbox);
    }
    Ok(if file::is_locked(part).map_err(failed)? { Writer::WithoutInbox } else { Writer::Absent })
}

/// The right to add to a store. Only one command has it at a time.
pub struct Repair {
    served: Vec<PathBuf>,
    /// For each of them, the oldest segment that can still get records.
    first_segments: Vec<u64>,
    lock: Arc<file::Lock>,
}

impl Repair {
    /// Locks a store against other commands, and completes the files that a killed one has left. Read the store only after this.
    pub fn begin(store: &Path) -> Result<Repair, StoreError> {
        crate::segments::lock::refuse_restored(store)?;
        crate::parts::later_format::refuse_later_format(store)?;
        let lock = file::lock_name(&store.join(LOCK_NAME)).map_err(|source| StoreError::io("lock", store, source))?;
        let lock = lock.ok_or_else(|| StoreError::Locked(store.into()))?;
        let (parts, _) = parts::list(store)?;
        served_among(store, &parts)?;
        for part in &parts {
            remove(&part.join(NEW_NAME))?;
            if writer_of(part)? == Writer::WithoutInbox {
                // The part rests, and this repair can give the same messages to another one.
                remove(&part.join(NAME))?;
            }
            complete(part, &mut 0)?;
        }
        Repair::of_served(served_among(store, &parts::list(store)?.0)?, Arc::new(lock))
    }

    fn of_served(served: Vec<PathBuf>, lock: Arc<file::Lock>) -> Result<Repair, StoreError> {
        let first_segments = served.iter().map(|part| first_open_segment(part)).collect::<Result<_, _>>()?;
        Ok(Repair { served, first_segments, lock })
    }

    /// The same right for some parts, of which one can be written. Read them only after this.
    pub(crate) fn of_parts(&self, parts: &[PathBuf]) -> Result<Repair, StoreError> {
        let served = Vec::from_iter(parts.iter().filter(|part| self.served.contains(part)).cloned());
        assert_eq!(served.is_empty(), self.served.is_empty(), "a running store must not seem stopped");
        Repair::of_served(served, Arc::clone(&self.lock))
    }

    /// The parts that have a running writer.
    pub fn served(&self) -> &[PathBuf] {
        &self.served
    }

    /// Begins the file for one of these parts.
    pub fn file(&self, part: &Path) -> Result<InboxFile, StoreError> {
        let place = self.served.iter().position(|served| served == part).expect("the part has a writer");
        InboxFile::create(part, self.first_segments[place])
    }

    /// Gives the files to the writers, and waits until their records are durable. Returns the number of appended messages.
    pub fn deliver(&self, files: Vec<InboxFile>) -> Result<u64, StoreError> {
        let files: Vec<(PathBuf, File)> = files.into_iter().map(InboxFile::commit).collect::<Result<_, _>>()?;
        let mut free_at = clock::monotonic_ns() + RESTART_NS;
        let mut messages = 0;
        for (part, file) in &files {
            complete(part, &mut free_at)?;
            messages += answer_in(file).map_err(|why| {
                StoreError::Unsupported(format!("store {}: {why}; then repeat the command", part.display()))
            })?;
        }
        Ok(messages)
    }
}

fn answer_in(file: &File) -> Answer {
    let mut bytes = [0; ANSWER_BYTES];
    let read = file::read_at(file, &mut bytes, HEAD_BYTES as u64);
    let answer = read.ok().and_then(|_| serde_json::from_slice(&bytes).ok());
    answer.unwrap_or_else(|| Err("its writer has not confirmed the repair: read its log".into()))
}

fn remove(path: &Path) -> Result<(), StoreError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(StoreError::io("delete", path, source)),
        _ => Ok(()),
    }
}

fn takes_no_repair(store: &Path) -> StoreError {
    StoreError::Unsupported(format!(
        "store {}: another process writes to it, and takes no repairs: wait for its end, or stop it. \
         A live capture takes them from version 0.4.0 on",
        store.display()
    ))
}

/// The parts with an inbox. Fails if the store has a writer without any.
fn served_among(store: &Path, parts: &[PathBuf]) -> Result<Vec<PathBuf>, StoreError> {
    let until = clock::monotonic_ns() + START_NS;
    loop {
        let writers: Vec<Writer> = parts.iter().map(|part| writer_of(part)).collect::<Result<_, _>>()?;
        if writers.contains(&Writer::WithInbox) || !writers.contains(&Writer::WithoutInbox) {
            let served = parts.iter().zip(writers).filter(|(_, writer)| *writer == Writer::WithInbox);
            return Ok(served.map(|(part, _)| part.clone()).collect());
        }
        if clock::monotonic_ns() > until {
            return Err(takes_no_repair(store));
        }
        clock::sleep(LOOK_EVERY);
    }
}

fn first_open_segment(part: &Path) -> Result<u64, StoreError> {
    let paths = file_list::segment_paths(part)?;
    let names = paths.iter().filter(|path| has_writer_name(path)).filter_map(|path| path.file_name()?.to_str());
    let open = names.clone().filter(|name| name.ends_with(PARTIAL_SUFFIX)).filter_map(number_in).min();
    Ok(open.or_else(|| names.filter_map(number_in).max()).unwrap_or(1))
}

/// Waits until the inbox of a part is empty. Without a writer, it appends the file itself from the time `free_at` on.
fn complete(part: &Path, free_at: &mut i64) -> Result<(), StoreError> {
    let path = part.join(NAME);
    let mut served_at = clock::monotonic_ns();
    while let Ok(waiting) = path.symlink_metadata() {
        let now = clock::monotonic_ns();
        let writer = writer_of(part)?;
        match writer {
            Writer::WithInbox => served_at = now,
            Writer::WithoutInbox if now - served_at > STOP_NS => return remove(&path).and(Err(takes_no_repair(part))),
            Writer::Absent if now >= *free_at => match append_alone(part, waiting.len()) {
                Err(StoreError::Locked(_)) => {}
                done => return done,
            },
            Writer::WithoutInbox | Writer::Absent => {}
        }
        if writer != Writer::Absent {
            *free_at = now + RESTART_NS;
        }
        clock::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// Becomes the writer of a part, for the file in its inbox.
fn append_alone(part: &Path, file_bytes: u64) -> Result<(), StoreError> {
    let _owner = act_as_writer_of(part);
    let codec = if parts::is_compressed(part) { Codec::Zstd } else { Codec::None };
    let mut settings = SyncSettings { uring: false, codec, ..SyncSettings::default() };
    settings.segment_bytes = file_bytes.saturating_mul(2).clamp(SEGMENT_BYTES_MIN, settings.segment_bytes);
    let mut store = SyncStore::create(part, settings)?;
    let mut inbox = Inbox::of(&mut store, 0)?.expect("a part is a directory");
    let path = part.join(NAME);
    while path.symlink_metadata().is_ok() && inbox.is_open() {
        inbox.serve(&mut store)?;
        clock::sleep(STEP_EVERY);
    }
    drop(inbox);
    store.close()?;
    // The file is still there only if it cannot be deleted.
    remove(&path)
}
