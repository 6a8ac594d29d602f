//! The thread that checks a ring's path, and makes the file again when it is deleted or replaced.
//!
//! Linux cannot link a deleted file again (linkat(2): ENOENT). So the thread copies the ring into a new file, while the writer
//! continues. The writer then copies the last records, and maps the new file in the place of the old one.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sluice_base::sync::slots;
use sluice_base::sys::clock::monotonic_coarse_ms;
use sluice_base::sys::shared_memory::{MapOptions, Mapping, PathState, RingFile, ShmError, WordAt};
use sluice_base::wire::parts::parse_ring_name;
use sluice_base::wire::ring::{Geometry, Header, MAGIC, MOVED, MOVING, RingState, SERVED_BYTE, offset};

use super::{copy, report, write_header};
use crate::link;
use crate::mapping::{Registry, prune};

/// Time between two checks of the path. Each check takes two system calls.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Time between two attempts to make the file.
const RETRY_MS: i64 = 1_000;
/// How long an old file without registered readers stays open. Other readers leave it when they reach its end.
const LEFT_MS: i64 = 5_000;
/// Most such files. Each takes the memory of a ring.
const LEFT_MAX: usize = 2;
/// Copies of the ring before the writer gets the new file. Each takes only the records that came during the one before.
const PASSES: usize = 3;

/// The ending of the new file's name during the copy.
const PARTIAL: &str = ".partial";

/// The state that a writer shares with its thread.
#[derive(Debug)]
pub(super) struct Shared {
    /// The path as the user gave it.
    pub name: PathBuf,
    pub options: MapOptions,
    pub geometry: Geometry,
    /// The writer's memory. It shows the new file after a move.
    pub mapping: Mapping,
    /// 0 makes the writer call [`Shared::move_writer`].
    pub calm: WordAt,
    pub counts: Arc<Counts>,
    pub stop: AtomicBool,
    pub files: Mutex<Files>,
}

/// The results of the checks.
#[derive(Default, Debug)]
pub(super) struct Counts {
    pub restored: AtomicU64,
    pub is_served: AtomicBool,
    /// The ring has left a note for the next one.
    has_note: AtomicBool,
}

#[derive(Debug)]
pub(super) struct Files {
    /// The file that the writer writes.
    written: Arc<RingFile>,
    /// The file at the path, until the writer moves to it.
    new: Option<NewFile>,
    left: Vec<LeftFile>,
}

#[derive(Debug)]
struct NewFile {
    file: Arc<RingFile>,
    mapping: Mapping,
    /// The records below this sequence are copied.
    copied: u64,
    /// A second mapping of the written file, which stays on it after the move.
    old: Mapping,
}

/// A file that the writer has left. Readers may still read it.
#[derive(Debug)]
struct LeftFile {
    file: Arc<RingFile>,
    mapping: Mapping,
    since_ms: i64,
}

impl Files {
    pub fn of(written: Arc<RingFile>) -> Mutex<Files> {
        Mutex::new(Files { written, new: None, left: Vec::new() })
    }
}

/// Whether a process serves the file to mirrors.
pub(super) fn is_served(file: &RingFile) -> bool {
    file.bytes_are_locked(SERVED_BYTE, 1) == Some(true)
}

impl Shared {
    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The loop of the thread.
    pub fn watch(&self) {
        let (mut retry_at_ms, mut failure) = (i64::MIN, None);
        loop {
            std::thread::park_timeout(CHECK_EVERY);
            if self.stop.load(Ordering::Acquire) {
                return;
            }
            let file = self.file_at_path();
            self.close_left();
            self.counts.is_served.store(is_served(&file), Ordering::Relaxed);
            let state = file.path_now();
            if state == PathState::Same {
                if !self.counts.has_note.load(Ordering::Relaxed) {
                    self.leave_note(&file, self.counts.is_served.load(Ordering::Relaxed));
                }
                if failure.take().is_some() {
                    report::found(&self.name);
                }
            } else if monotonic_coarse_ms() >= retry_at_ms {
                match self.restore(&file) {
                    Ok(()) => {
                        failure = None;
                        self.counts.restored.fetch_add(1, Ordering::Relaxed);
                        report::restored(&self.name, state);
                    }
                    Err(error) => {
                        retry_at_ms = monotonic_coarse_ms() + RETRY_MS;
                        let error = error.to_string();
                        if failure.replace(error.clone()).is_none_or(|before| before != error) {
                            report::missing(&self.name, error);
                        }
                    }
                }
            }
        }
    }

    /// Tells the next producer of this ring, if it is live or was ever served. A copy has the incarnation of its source.
    pub fn leave_note(&self, file: &RingFile, is_served: bool) {
        let state = RingState::decode(self.mapping.word(offset::STATE).load(Ordering::Relaxed));
        let is_wanted = state.is_live || is_served || self.counts.has_note.load(Ordering::Relaxed);
        if is_wanted && state.is_linked && !state.is_counted {
            link::write_note(file.path(), self.mapping.word(offset::INCARNATION).load(Ordering::Relaxed));
            self.counts.has_note.store(true, Ordering::Relaxed);
        }
    }

    /// The file that should be at the path. If the writer is idle and has not moved to it, it gets the writer's last records.
    fn file_at_path(&self) -> Arc<RingFile> {
        let Files { written, new, .. } = &mut *self.files();
        let Some(new) = new else { return written.clone() };
        new.copied = self.copy_published(&new.mapping, new.copied);
        new.file.clone()
    }

    /// Copies the published records from `first` on. Returns the next sequence.
    fn copy_published(&self, to: &Mapping, first: u64) -> u64 {
        let head = copy::head_of(&self.mapping);
        copy::records(&self.mapping, to, &self.geometry, first..head + 1, head);
        head + 1
    }

    /// Puts a copy of the ring at the path of `lost`, and asks the writer to move to it.
    fn restore(&self, lost: &RingFile) -> Result<(), ShmError> {
        // A file that the writer never reached is given up. Its readers continue in the next one.
        let written = {
            let mut files = self.files();
            if let Some(unused) = files.new.take() {
                self.leave(&mut files, unused.file, unused.mapping, unused.copied);
            }
            files.written.clone()
        };
        let old = written.map(&MapOptions { writable: true, ..MapOptions::default() })?;
        // Readers must not take the new file for the ring of another producer.
        let mark = old.word(offset::MOVE);
        mark.store(MOVING, Ordering::SeqCst);
        self.create(lost, old).inspect_err(|_| mark.store(0, Ordering::Release))
    }

    fn create(&self, lost: &RingFile, old: Mapping) -> Result<(), ShmError> {
        // As at the start, only a ring without a producer gives way.
        if lost.path_now() == PathState::Replaced {
            RingFile::create(lost.path(), 0, 0o600, MAGIC)?.unlink();
        }
        // The directory of a feed's parts is sluice's own. If this fails, the next step has the error.
        if lost.path().file_name().and_then(|name| name.to_str()).and_then(parse_ring_name).is_some() {
            let _ = lost.path().parent().map(std::fs::create_dir);
        }
        // The copy is made under another name, so that the path never has an incomplete ring.
        let mut name = lost.path().as_os_str().to_owned();
        name.push(PARTIAL);
        let mut file = RingFile::create(name.as_ref(), lost.bytes(), 0o600, MAGIC)?;
        file.copy_access(lost);
        let mapping = file.map(&self.options).inspect_err(|_| file.unlink())?;
        write_header(&mapping, &Header { geometry: self.geometry, ..Header::default() });
        // Now, so that the next attempt replaces the file after a crash.
        mapping.word(offset::MAGIC).store(MAGIC, Ordering::Release);
        let copied = (0..PASSES).fold(1, |first, _| self.copy_published(&mapping, first));
        // The writer waits for this lock, so it writes nothing unnoticed once readers can find the new file.
        let mut files = self.files();
        self.calm.store(0, Ordering::SeqCst);
        if let Err(error) = file.rename(lost.path()) {
            drop(files);
            file.unlink();
            return Err(error);
        }
        files.new = Some(NewFile { file: Arc::new(file), mapping, copied, old });
        Ok(())
    }

    /// Moves the writer to the new file, if there is one. `next` is its next sequence. Only the writer calls this.
    /// Returns the new file, and the reader registry of the old one.
    pub fn move_writer(&self, next: u64) -> Option<(Arc<RingFile>, Option<Registry>)> {
        let mut files = self.files();
        self.calm.store(1, Ordering::SeqCst);
        let NewFile { file, mapping, copied, old } = files.new.take()?;
        copy::records(&self.mapping, &mapping, &self.geometry, copied..next, copy::head_of(&self.mapping));
        if self.mapping.replace_with(mapping).is_err() {
            // The thread finds the path without a file, and begins again.
            file.unlink();
            return None;
        }
        let registry = Registry::of(&old, &self.geometry);
        let written = std::mem::replace(&mut files.written, file.clone());
        self.leave(&mut files, written, old, next);
        Some((file, registry))
    }

    /// Sends the readers of a file on to the path, when they reach `next`. A busy slot stops also readers that only poll.
    fn leave(&self, files: &mut Files, file: Arc<RingFile>, mapping: Mapping, next: u64) {
        mapping.word(offset::MOVE).store(MOVED, Ordering::Release);
        // Belongs to the `Acquire` load of the sequence word: a reader that sees the busy slot also sees the mark.
        copy::slots_of(&mapping, &self.geometry).row(next)[0].store(slots::BUSY, Ordering::Release);
        copy::wake(&mapping);
        files.left.push(LeftFile { file, mapping, since_ms: monotonic_coarse_ms() });
    }

    /// Closes the old files that no reader needs.
    fn close_left(&self) {
        let has_readers = |left: &LeftFile| {
            Registry::of(&left.mapping, &self.geometry).is_some_and(|registry| {
                prune(Some(&left.file), &registry, |_, _| false);
                registry.entries().any(|entry| entry.position().is_some())
            })
        };
        // Without the lock, because freeing the memory takes milliseconds.
        let mut left = std::mem::take(&mut self.files().left);
        let (now_ms, mut count) = (monotonic_coarse_ms(), left.len());
        left.retain(|left| {
            count -= 1;
            has_readers(left) || (count < LEFT_MAX && now_ms - left.since_ms < LEFT_MS)
        });
        self.files().left.splice(..0, left);
    }

    /// Writes the last records into the old files too, because their readers may find no file at the path. The thread has ended.
    pub fn finish(&self, next: u64) {
        for left in self.files().left.drain(..) {
            copy::records(&self.mapping, &left.mapping, &self.geometry, 1..next, copy::head_of(&self.mapping));
            left.mapping.word(offset::MOVE).store(MOVING, Ordering::Release);
            left.file.release();
        }
    }
}
