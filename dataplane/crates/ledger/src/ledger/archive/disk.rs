//! The open segment files, and the threads that write and read them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::directory::segment_name;
use super::frames::ReadResult;
use super::writer::{DiskError, DiskOperation};
use crate::disk::threads::DiskThreads;
use crate::sys::durable::{self, AtomicFile, Durability};

/// One reads while the other waits for a sync.
const THREADS: usize = 2;

/// The result of a thread's work.
pub(super) enum DiskResult {
    /// An operation of the writer: the number and the file of a segment that it created.
    Operation(Result<Option<(u64, File)>, DiskError>),
    /// A read for replays.
    Read(ReadResult),
}

/// See the module's description.
pub(super) struct Disk {
    directory: PathBuf,
    /// By segment number. A reader keeps a deleted file open.
    pub files: BTreeMap<u64, Arc<File>>,
    pub threads: DiskThreads<DiskResult>,
    /// A full disk was logged, and no ledger was written since. Relaxed: one operation runs at a time.
    is_full: Arc<AtomicBool>,
}

impl Disk {
    pub fn new(directory: &Path, files: BTreeMap<u64, Arc<File>>) -> io::Result<Disk> {
        let threads = DiskThreads::start("sluice-disk", THREADS)?;
        Ok(Disk { directory: directory.into(), files, threads, is_full: Arc::default() })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Begins an operation of the writer.
    pub fn begin(&mut self, op: DiskOperation) {
        let segment = op.segment();
        let path = self.directory.join(segment_name(segment));
        let file = match op {
            // The thread closes the file: freeing the blocks of a large file takes milliseconds.
            DiskOperation::Delete { .. } => self.files.remove(&segment),
            _ => self.files.get(&segment).cloned(),
        };
        let is_full = self.is_full.clone();
        self.threads.run(move || {
            let done = perform(&op, &path, file.as_deref());
            if done.is_ok() && matches!(op, DiskOperation::Write { .. }) && is_full.swap(false, Ordering::Relaxed) {
                crate::log::info!("{}: the disk has room again", path.display());
            }
            DiskResult::Operation(done.map(|created| Some((segment, created?))).map_err(|error| {
                let fault = match error.kind() {
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::NoSpace,
                    _ => DiskError::Io(error.raw_os_error().unwrap_or(libc::EIO)),
                };
                if fault != DiskError::NoSpace || !is_full.swap(true, Ordering::Relaxed) {
                    crate::log::warn!("{}: {} failed: {error}", path.display(), op.name());
                }
                fault
            }))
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
    let temporary = durable::with_suffix(path, ".tmp");
    let file = File::options().read(true).write(true).create(true).truncate(true).open(&temporary)?;
    let mut new = AtomicFile::adopt(file, &temporary);
    new.keep_on_error();
    new.file().write_all(header)?;
    new.commit(path, Durability::DataAndName)
}

/// Does an operation on the segment at `path`. Returns the file that it created.
fn perform(op: &DiskOperation, path: &Path, file: Option<&File>) -> io::Result<Option<File>> {
    let open = || file.ok_or(io::Error::from_raw_os_error(libc::EBADF));
    match op {
        DiskOperation::Create { header, .. } => return create_segment(path, header).map(Some),
        DiskOperation::Write { offset, head, frames, .. } => {
            let (file, mut at) = (open()?, *offset);
            for bytes in std::iter::once(head.as_slice()).chain(frames.iter().map(|frame| frame.frame())) {
                file.write_all_at(bytes, at)?;
                at += bytes.len() as u64;
            }
        }
        DiskOperation::Sync { .. } => open()?.sync_data()?,
        DiskOperation::Seal { end, table, .. } => {
            let file = open()?;
            file.write_all_at(table, *end)?;
            // An earlier write that failed on a full disk may have left more bytes.
            file.set_len(end + table.len() as u64)?;
            file.sync_data()?;
        }
        DiskOperation::Delete { .. } => match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        },
    }
    Ok(None)
}
