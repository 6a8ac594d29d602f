//! The open segment files, and the threads that write and read them.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use sluice_base::sys::durable::{self, AtomicFile, Durability};
use sluice_base::sys::file::open_existing;
use sluice_base::sys::modes;
use sluice_runtime::disk::threads::DiskThreads;

use super::directory::segment_name;
use super::frames::ReadResult;
use super::full_disk::FullDisk;
use super::room::Reply;
use super::writer::{DiskError, DiskOperation};

/// One reads while the other waits for a sync.
const THREADS: usize = 2;
/// Segments that stay open. A limit for the number of ledgers fills 17.
const OPEN_MAX: usize = 20;

/// The result of a thread's work.
pub(super) enum DiskResult {
    /// An operation of the writer.
    Operation {
        /// The number and the file of its segment, unless that is deleted.
        result: Result<Option<(u64, Arc<File>)>, DiskError>,
        /// The disk is full, and deleting the oldest segment may help.
        may_delete: bool,
    },
    /// A read for replays, with its file.
    Read(ReadResult, io::Result<Arc<File>>),
    /// A write of the list of damage.
    Saved(io::Result<()>),
    /// The bytes that deleting a segment would free, for a request for room.
    Measured { segment: u64, freed: Result<u64, &'static str>, reply: Reply },
    /// A search for ledgers without classic events.
    Sampled(super::sample::Sampled),
}

/// See the module's description.
pub(super) struct Disk {
    directory: PathBuf,
    /// The open segments by their numbers. A thread opens any other one when it is needed.
    pub files: BTreeMap<u64, Arc<File>>,
    /// Their numbers, in the order of their opening.
    opened: VecDeque<u64>,
    /// The segment that is open for writes. It is never closed for another one.
    writable: Option<u64>,
    pub threads: DiskThreads<DiskResult>,
    /// One operation runs at a time, so only a request for room competes for the lock.
    full: Arc<Mutex<FullDisk>>,
}

impl Disk {
    pub fn new(directory: &Path) -> io::Result<Disk> {
        let threads = DiskThreads::start("sluice-disk", THREADS)?;
        let (files, opened, full) = Default::default();
        Ok(Disk { directory: directory.into(), files, opened, writable: None, threads, full })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Keeps a segment open for later reads.
    pub fn hold(&mut self, segment: u64, file: Arc<File>) {
        if self.files.contains_key(&segment) {
            return;
        }
        if self.opened.len() >= OPEN_MAX {
            let first = usize::from(self.opened.front() == self.writable.as_ref());
            self.release(self.opened[first]);
        }
        self.opened.push_back(segment);
        self.files.insert(segment, file);
    }

    /// Keeps a segment open for the writer.
    pub fn hold_writable(&mut self, segment: u64, file: Arc<File>) {
        if self.writable.replace(segment) != Some(segment) {
            self.release(segment);
            self.hold(segment, file);
        }
    }

    fn release(&mut self, segment: u64) -> Option<Arc<File>> {
        self.opened.retain(|&open| open != segment);
        self.files.remove(&segment)
    }

    /// Begins an operation of the writer. A full disk would delete the segment `oldest`.
    pub fn begin(&mut self, op: DiskOperation, oldest: Option<u64>) {
        let segment = op.segment();
        let path = self.directory.join(segment_name(segment));
        let file = match op {
            // The thread closes the file: freeing the blocks of a large file takes milliseconds.
            DiskOperation::Delete { .. } => self.release(segment),
            _ => self.files.get(&segment).filter(|_| self.writable == Some(segment)).cloned(),
        };
        let own = oldest.and_then(|oldest| self.files.get(&oldest)).cloned();
        let full = self.full.clone();
        self.threads.run(move || {
            let mut full = full.lock().unwrap_or_else(PoisonError::into_inner);
            if matches!(op, DiskOperation::Delete { .. }) {
                full.before_delete(&path);
            }
            let done = perform(&op, &path, file);
            if done.is_ok() && matches!(op, DiskOperation::Write { .. }) && std::mem::take(&mut *full).is_full() {
                sluice_base::log::info!("{}: the disk has room again", path.display());
            }
            let result = done.map(|file| Some((segment, file?))).map_err(|error| {
                let fault = match error.kind() {
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::NoSpace,
                    _ => DiskError::Io(error.raw_os_error().unwrap_or(libc::EIO)),
                };
                if fault != DiskError::NoSpace || !full.is_full() {
                    sluice_base::log::warn!("{}: {} failed: {error}", path.display(), op.name());
                }
                fault
            });
            let may_delete = matches!(result, Err(DiskError::NoSpace))
                && full.on_failure(
                    &path,
                    oldest.map(|oldest| path.with_file_name(segment_name(oldest))).as_deref(),
                    own.as_deref(),
                );
            DiskResult::Operation { result, may_delete }
        });
    }

    /// Finds out whether deleting a segment frees space.
    pub fn measure(&mut self, segment: u64, reply: Reply) {
        let path = self.directory.join(segment_name(segment));
        let own = self.files.get(&segment).cloned();
        // No segment has the number 0.
        let written = self.directory.join(segment_name(self.writable.unwrap_or(0)));
        let full = self.full.clone();
        self.threads.run(move || {
            let mut full = full.lock().unwrap_or_else(PoisonError::into_inner);
            DiskResult::Measured { segment, freed: full.on_node_failure(&written, &path, own.as_deref()), reply }
        });
    }

    /// Cuts the bytes after a segment's last record. If this fails, the next process that opens the directory does it. Blocks.
    pub fn cut(&self, segment: u64, end: u64) {
        if let Some(file) = self.files.get(&segment)
            && file.metadata().is_ok_and(|file| file.len() > end)
        {
            let _ = file.set_len(end);
        }
    }
}

/// Creates a segment with its header. On a full disk the writer tries again and again, with the same temporary file.
fn create_segment(path: &Path, header: &[u8]) -> io::Result<File> {
    // A file with records is no rest of an earlier try: a user has copied it here.
    if fs::metadata(path).is_ok_and(|file| file.len() > header.len() as u64) {
        return Err(io::Error::from_raw_os_error(libc::EEXIST));
    }
    let temporary = durable::with_suffix(path, ".tmp");
    let file = modes::file_options(&temporary).read(true).truncate(true).open(&temporary)?;
    let mut new = AtomicFile::adopt(file, &temporary);
    new.keep_on_error();
    new.file().write_all(header)?;
    new.commit(path, Durability::DataAndName)
}

/// Does an operation on the segment at `path`. Returns its file, unless that is deleted.
fn perform(op: &DiskOperation, path: &Path, file: Option<Arc<File>>) -> io::Result<Option<Arc<File>>> {
    let open = || file.map_or_else(|| open_existing(path).map(Arc::new), Ok);
    Ok(match op {
        DiskOperation::Create { header, .. } => Some(Arc::new(create_segment(path, header)?)),
        DiskOperation::Write { offset, head, frames, .. } => {
            let (file, mut at) = (open()?, *offset);
            for bytes in std::iter::once(head.as_slice()).chain(frames.iter().map(|frame| frame.frame())) {
                file.write_all_at(bytes, at)?;
                at += bytes.len() as u64;
            }
            Some(file)
        }
        DiskOperation::Sync { .. } => {
            let file = open()?;
            file.sync_data()?;
            Some(file)
        }
        DiskOperation::Seal { end, table, .. } => {
            let file = open()?;
            file.write_all_at(table, *end)?;
            // An earlier write that failed on a full disk may have left more bytes.
            file.set_len(end + table.len() as u64)?;
            file.sync_data()?;
            Some(file)
        }
        DiskOperation::Delete { .. } => match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => None,
        },
    })
}
