//! A lock that belongs to one process. The kernel frees it when the process ends, and a forked child never has it.
//!
//! This is a record lock of fcntl(2): "Record locks are not inherited by a child created via fork(2)". A lock of flock(2) would stay with
//! the child. The same page names the price: a process never conflicts with itself, and closing any descriptor of the file frees the lock.
//! So this module keeps a list of its own locks, and opens each file only once.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};

/// Most tries. Another one is needed only if an owner has ended during the last one.
const TRIES_MAX: u32 = 16;

/// The locked files, each with its process: a forked child has a copy of its parent's list.
static LOCKED: Mutex<Vec<(u32, PathBuf)>> = Mutex::new(Vec::new());

/// A locked file. Its owner deletes it when it drops the lock.
#[derive(Debug)]
pub struct ProcessLock {
    file: Option<File>,
    path: PathBuf,
    owner: u32,
}

impl ProcessLock {
    /// Creates the file if necessary, and locks it. The inner error is the process that has the lock; 0 if its number is unknown here.
    pub fn take(path: &Path) -> io::Result<Result<ProcessLock, u32>> {
        let path = std::path::absolute(path)?;
        let (directory, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let (path, owner) = (directory.canonicalize()?.join(name), std::process::id());
        let mut locked = LOCKED.lock().unwrap_or_else(PoisonError::into_inner);
        if locked.iter().any(|(process, known)| *process == owner && *known == path) {
            return Ok(Err(owner));
        }
        for _ in 0..TRIES_MAX {
            let file = File::options().write(true).create(true).truncate(false).open(&path)?;
            let mut range = whole_file();
            match fcntl(&file, FcntlArg::F_SETLK(&range)) {
                Ok(_) if is_at(&file, &path) => {
                    locked.push((owner, path.clone()));
                    return Ok(Ok(ProcessLock { file: Some(file), path, owner }));
                }
                // The last owner has deleted this file.
                Ok(_) => {}
                Err(Errno::EACCES | Errno::EAGAIN) => {
                    fcntl(&file, FcntlArg::F_GETLK(&mut range))?;
                    if range.l_type != libc::F_UNLCK as libc::c_short {
                        return Ok(Err(u32::try_from(range.l_pid).unwrap_or(0)));
                    }
                }
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(Err(0))
    }

    /// Whether this process has the lock. A forked child has only a copy of this value.
    pub fn is_owned(&self) -> bool {
        self.owner == std::process::id()
    }
}

impl Drop for ProcessLock {
    fn drop(&mut self) {
        let file = self.file.take();
        if !self.is_owned() {
            // The child may have locked the same file itself meanwhile. Closing this descriptor would free that lock.
            return std::mem::forget(file);
        }
        let mut locked = LOCKED.lock().unwrap_or_else(PoisonError::into_inner);
        if file.as_ref().is_some_and(|file| is_at(file, &self.path)) {
            let _ = fs::remove_file(&self.path);
        }
        drop(file);
        locked.retain(|(process, path)| *process != self.owner || *path != self.path);
    }
}

/// A write lock of all bytes.
fn whole_file() -> libc::flock {
    // SAFETY: an all-zero flock is a valid value. Start and length 0 mean the complete file.
    let mut range: libc::flock = unsafe { std::mem::zeroed() };
    (range.l_type, range.l_whence) = (libc::F_WRLCK as libc::c_short, libc::SEEK_SET as libc::c_short);
    range
}

/// Whether the path still leads to the open file.
fn is_at(file: &File, path: &Path) -> bool {
    let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    file.metadata().map(identity).is_ok_and(|open| fs::metadata(path).map(identity).is_ok_and(|named| named == open))
}
