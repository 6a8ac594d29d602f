//! Locks and memory that a child of fork(2) does not inherit.
//!
//! `flock` and `F_OFD_SETLK` locks belong to an open file description, and end with its last reference. Descriptors and mappings
//! are such references, and a child inherits both (flock(2), fcntl(2)). It does not inherit a mapping with `MADV_DONTFORK`
//! (madvise(2)). So a lock that only such a mapping holds ends with the process that took it.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::ptr::NonNull;

use super::{Mapping, RingFile, lock, open_plain};

/// Holds the locks of one open file description for this process alone, until it is dropped.
#[derive(Debug)]
pub struct HeldLocks {
    address: usize,
    pid: u32,
}

impl HeldLocks {
    /// Maps one page of `file`. The caller must close the descriptor, and must not map it in another way.
    fn of(file: &File) -> Option<HeldLocks> {
        // SAFETY: a new mapping at an address of the kernel's choice touches no memory that exists; the descriptor is open.
        let page =
            unsafe { libc::mmap(std::ptr::null_mut(), 1, libc::PROT_NONE, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if page == libc::MAP_FAILED {
            return None;
        }
        let held = HeldLocks { address: page as usize, pid: std::process::id() };
        // SAFETY: the range is the new mapping, and the advice changes no content.
        (unsafe { libc::madvise(page, 1, libc::MADV_DONTFORK) } == 0).then_some(held)
    }
}

impl Drop for HeldLocks {
    fn drop(&mut self) {
        // In a child, another mapping can be at this address.
        if self.pid == std::process::id() {
            // SAFETY: exactly the mapping of `of`, in the process that made it. Nothing refers to it.
            unsafe { libc::munmap(self.address as *mut libc::c_void, 1) };
        }
    }
}

impl RingFile {
    /// Opens the same file again for writing, with locks of its own. Through `/proc` this also works for a deleted file.
    pub fn reopen(&self) -> Option<RingFile> {
        let by_number = PathBuf::from(format!("/proc/self/fd/{}", self.file.as_raw_fd()));
        [&by_number, &self.path].into_iter().find_map(|path| {
            let again = RingFile::of(open_plain(path, true).ok()?, &self.path).ok()?;
            (again.inode == self.inode).then_some(again)
        })
    }

    /// Closes a file that was never mapped, and keeps its locks. Returns the file if the kernel refuses.
    pub fn into_locks(self) -> Result<HeldLocks, RingFile> {
        // There, munmap(2) refuses a length that is less than a huge page.
        if is_hugetlbfs(&self.file) {
            return Err(self);
        }
        HeldLocks::of(&self.file).ok_or(self)
    }

    /// Keeps the creator's lock from children. Call it before the file is mapped. If the kernel refuses, children share the lock.
    pub(super) fn hide_lock(self) -> RingFile {
        let Some(again) = self.reopen() else { return self };
        match self.into_locks() {
            Ok(held) => RingFile { held: Some(held).into(), ..again },
            Err(file) => file,
        }
    }

    /// The same file with the creator's lock, if no process has that lock.
    pub fn succeed_creator(&self) -> Option<RingFile> {
        let again = self.reopen()?;
        lock(&again.file, libc::LOCK_EX).ok()?.then(|| again.hide_lock())
    }
}

fn is_hugetlbfs(file: &File) -> bool {
    // SAFETY: an all-zero statfs is a valid value.
    let mut found: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open, and `found` is a valid, exclusive pointer for the duration of the call.
    unsafe { libc::fstatfs(file.as_raw_fd(), &raw mut found) == 0 && found.f_type == libc::HUGETLBFS_MAGIC }
}

impl Mapping {
    /// One private word that is 0 again in a child (`MADV_WIPEONFORK`, Linux 4.14). So a load shows a fork.
    ///
    /// # Errors
    /// As `mmap(2)`.
    pub fn wiped_by_fork() -> io::Result<Mapping> {
        let (access, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: a new mapping at an address of the kernel's choice touches no memory that exists.
        let base = unsafe { libc::mmap(std::ptr::null_mut(), size_of::<u64>(), access, flags, -1, 0) };
        if base == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let base = NonNull::new(base.cast::<u8>()).expect("the kernel maps nothing at 0");
        // SAFETY: `base` is the beginning of the new, writable mapping, which has no other owner.
        let mapping = unsafe { Mapping::of(base, size_of::<u64>(), true) };
        // Without it a child is noticed only when it drops the owner of this word.
        let _ = mapping.advise(libc::MADV_WIPEONFORK);
        Ok(mapping)
    }
}
