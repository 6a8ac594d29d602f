//! Locks of files and directories that also hold between the hosts of a network file system.
//!
//! NFS sends only the lock of a regular file to its server, and an exclusive one needs a descriptor for writing (flock(2), "NFS
//! details"). So a directory has two locks: its own, which earlier releases take, and that of a file in it.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The file in a locked directory. The holder deletes it. After a crash it stays, and has no effect.
pub const LOCK_NAME: &str = ".sluice.lock";
/// Most tries. Another one is needed only if the file was deleted during the last one.
const TRIES_MAX: u32 = 16;

/// An advisory lock (flock) on a file or directory; freed when dropped and when the process dies.
#[derive(Debug)]
pub struct Lock {
    /// The file in a directory. It is freed first.
    inner: Option<(Held, PathBuf)>,
    _own: Option<Held>,
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((_, path)) = self.inner.as_ref().filter(|(held, path)| held.is_at(path).unwrap_or(false)) {
            let _ = fs::remove_file(path);
        }
    }
}

#[derive(Debug)]
struct Held(File);

impl Held {
    fn take(file: File, how: fn(&File) -> Result<(), TryLockError>) -> io::Result<Option<Held>> {
        match how(&file) {
            Ok(()) => Ok(Some(Held(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Whether the path still leads to this file. An open asks the server, but a stat can use a cache (nfs(5), "Close-to-open").
    fn is_at(&self, path: &Path) -> io::Result<bool> {
        let own = self.0.metadata()?;
        let named = open_inner(path, false)?.metadata()?;
        Ok(own.dev() == named.dev() && own.ino() == named.ino())
    }
}

impl Drop for Held {
    /// A child that is just starting has a copy of the descriptor, so closing it is not enough.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Takes the exclusive lock of `path`; `None` if another process has it.
pub fn lock_exclusive(path: &Path) -> io::Result<Option<Lock>> {
    let file = File::options().read(true).write(true).open(path).or_else(|_| File::open(path))?;
    let is_directory = file.metadata()?.is_dir();
    let Some(own) = Held::take(file, File::try_lock)? else { return Ok(None) };
    if is_directory {
        let inner = std::path::absolute(path.join(LOCK_NAME))?;
        match lock_inner(&inner) {
            Ok(held) => return Ok(held.map(|held| Lock { inner: Some((held, inner)), _own: Some(own) })),
            // This process cannot change the directory either.
            Err(error) if is_unwritable(&error) => {}
            // Retention must still be able to make room. NFS 3 can run without its lock service.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT | libc::ENOLCK)) => {
                crate::log::warn!("{}: {error}: the directory is locked only on this host", inner.display());
            }
            Err(error) => return Err(io::Error::new(error.kind(), format!("{LOCK_NAME}: {error}"))),
        }
    }
    Ok(Some(Lock { inner: None, _own: Some(own) }))
}

/// Takes a lock whose file exists only while it is held; `None` if another process has it.
pub fn lock_name(path: &Path) -> io::Result<Option<Lock>> {
    let path = std::path::absolute(path)?;
    Ok(lock_inner(&path)?.map(|held| Lock { inner: Some((held, path)), _own: None }))
}

fn lock_inner(path: &Path) -> io::Result<Option<Held>> {
    for _ in 0..TRIES_MAX {
        let file = match open_inner(path, true) {
            // Another user has made it. It is replaced if that user's process has ended.
            Err(error) if is_unwritable(&error) && path.exists() => {
                if is_name_locked(path)? {
                    return Ok(None);
                }
                fs::remove_file(path)?;
                continue;
            }
            opened => opened?,
        };
        // Each reader of the directory must be able to test the lock, whatever the umask is.
        if file.metadata().is_ok_and(|found| found.len() == 0 && found.nlink() == 1 && found.mode() & 0o044 != 0o044) {
            let _ = file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644));
        }
        let Some(held) = Held::take(file, File::try_lock)? else { return Ok(None) };
        match held.is_at(path) {
            Ok(true) => return Ok(Some(held)),
            Err(error) if !matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => return Err(error),
            // The last holder has deleted this file.
            _ => {}
        }
    }
    Ok(None)
}

/// Follows no link, because root can lock the directory of another user.
fn open_inner(path: &Path, writes: bool) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    File::options().read(true).write(writes).create(writes).custom_flags(flags).open(path)
}

fn is_unwritable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
}

/// Whether a process has the exclusive lock of `path`.
pub fn is_locked(path: &Path) -> io::Result<bool> {
    let is_held = Held::take(File::open(path)?, File::try_lock_shared)?.is_none();
    Ok(is_held || is_name_locked(&path.join(LOCK_NAME))?)
}

/// Whether a process has the lock of [`lock_name`].
pub fn is_name_locked(path: &Path) -> io::Result<bool> {
    const NO_LOCK: [i32; 6] = [libc::ENOENT, libc::ENOTDIR, libc::ELOOP, libc::EACCES, libc::ESTALE, libc::ENOLCK];
    match open_inner(path, false).and_then(|file| Held::take(file, File::try_lock_shared)) {
        Err(error) if error.raw_os_error().is_some_and(|code| NO_LOCK.contains(&code)) => Ok(false),
        taken => Ok(taken?.is_none()),
    }
}
