//! Shared memory by name: a file of a fixed size, its mappings, and its locks.
//!
//! A creator keeps the file's `flock` while it runs. The kernel frees the lock when the process ends, in any PID namespace. If
//! an existing file has no lock, the next creator puts a new inode in its place. Processes that map the old one keep it.
//! Readers lock the bytes of their entries (`F_OFD_SETLK`), for the same reason.
//!
//! sluice never shortens a file, and never maps more than its length. So an access can fail (SIGBUS) only after an `ftruncate`
//! by another process.

mod fork;
mod holders;
mod mapping;
mod owner_lock;
#[cfg(test)]
mod tests;

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::ptr::NonNull;
use std::sync::Mutex;

pub use self::fork::HeldLocks;
pub use self::mapping::{HalfAt, Halves, Mapping, ReadRows, ReadWord, ReadWordAt, ReadWords, Rows, WordAt, Words};
use self::owner_lock::lock;
pub use self::owner_lock::{process_exists, process_started, ticks_since_boot};

/// How often a creator tries again when another one replaces the file under it, or a watcher probes its lock. More than
/// any race of two needs; each attempt waits [`RETRY_AFTER_US`] if the lock was taken.
const ATTEMPTS_MAX: usize = 8;
/// A watcher's probe holds a stopped creator's lock for two system calls (about 1 us); 500 us passes one that was preempted.
const RETRY_AFTER_US: u64 = 500;
/// Bytes of a huge page of the architectures that we run on.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Why a ring's shared memory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ShmError {
    /// The kernel refused.
    #[error("{}: {doing}: {source}{}", path.display(), hint(doing, path, source))]
    Io {
        /// The failed action.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The kernel's reason.
        source: io::Error,
    },
    /// The file already has a producer that runs.
    #[error("{} already has a producer that runs: stop it first, or use another path", .0.display())]
    InUse(PathBuf),
    /// The path has a file that is not a ring.
    #[error(
        "{} exists and is not a ring, so it was not replaced: use another path, or remove the file", .0.display()
    )]
    NoRing(PathBuf),
    /// Others replace the file as fast as it is created.
    #[error("{} was replaced {ATTEMPTS_MAX} times during its creation: stop the other producer, which restarts again and again", .0.display())]
    Contended(PathBuf),
    /// The host gave small pages.
    #[error("{}: no huge pages{why}", path.display())]
    HugePages {
        /// The file.
        path: PathBuf,
        /// The cause and the next step.
        why: &'static str,
    },
    /// The memory is not on the wanted node.
    #[error("{}: memory on NUMA node {node}: {source}; \"numactl --hardware\" lists the nodes", path.display())]
    Numa {
        /// The file.
        path: PathBuf,
        node: u32,
        /// The kernel's reason.
        source: io::Error,
    },
}

impl ShmError {
    /// Whether the path does not exist.
    pub fn is_absent(&self) -> bool {
        matches!(self, ShmError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether a process still maps an earlier file of this path. `None` if the file system is not full.
    #[doc(hidden)]
    pub fn is_room_held(&self) -> Option<bool> {
        match self {
            ShmError::Io { path, source, .. } if is_full(source) => Some(!holders::of_deleted(path).is_empty()),
            _ => None,
        }
    }

    /// Whether the file's mode or a read-only file system is the cause.
    pub fn is_denied(&self) -> bool {
        let denied = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
        };
        matches!(self, ShmError::Io { source, .. } if denied(source))
    }
}

/// Loading pages fails with EFAULT on a full file system.
fn is_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EFAULT))
}

/// The next step. For another user's file it names the user, and says whether a process writes the file.
fn hint(doing: &str, path: &Path, error: &io::Error) -> String {
    if let (Some(libc::EACCES | libc::EPERM), Ok(found)) = (error.raw_os_error(), std::fs::metadata(path)) {
        let word = crate::units::quoted_path(path);
        let (owner, mode, path) = (found.uid(), found.mode() & 0o7777, path.display());
        if !matches!(doing, "replace" | "take over") {
            return format!("; it belongs to user {owner} (mode {mode:o}): run as this user, or change the mode");
        }
        // Unknown without the right to read the file.
        let free = File::open(path.to_string()).is_ok_and(|file| lock(&file, libc::LOCK_SH).unwrap_or(false));
        let next =
            if free { "no process writes it: remove it with" } else { "if no process writes it, remove it with" };
        return format!("; it belongs to user {owner} (mode {mode:o}); {next} \"sudo rm {word}\"");
    }
    let hint = match error.raw_os_error() {
        _ if is_full(error) => {
            if let holders @ [_, ..] = &holders::of_deleted(path)[..] {
                let holders = holders.join(", ");
                return format!(
                    "; these processes still hold the ring before it: {holders}. A ring server frees it within 10 s. Stop the others, or give the file system room for two rings"
                );
            }
            "; \"df /dev/shm\" shows the free space: make the ring smaller, or the file system larger"
        }
        Some(libc::EACCES | libc::EPERM) => {
            "; this user cannot create files in the directory: change its mode or owner"
        }
        _ => "",
    };
    hint.to_string()
}

/// The file at a path now, compared with the file that was opened there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathState {
    Same,
    /// To another one.
    Replaced,
    /// Nowhere.
    Gone,
}

/// How a file is mapped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MapOptions {
    /// Whether memory may be written through the mapping.
    pub writable: bool,
    /// Whether every page is touched before the call returns.
    pub prefault: bool,
    /// Whether the memory must be huge pages (an error where the host gives none).
    pub huge_pages: bool,
    /// The NUMA node that the memory must come from (an error where it cannot).
    pub numa_node: Option<u32>,
}

/// An open file of shared memory.
#[derive(Debug)]
pub struct RingFile {
    file: File,
    path: PathBuf,
    inode: (u64, u64),
    bytes: u64,
    /// The creator's lock, if `file` does not have it.
    held: Mutex<Option<HeldLocks>>,
}

impl RingFile {
    /// Creates the file with `bytes` of zeros and takes the creator's lock. It reserves the space now, so that a full file system is
    /// an error here, and not a signal later. A new inode replaces a ring without a lock (a file that begins with `magic`), and
    /// the rest of a creator that died before it wrote its magic. Other files stay.
    ///
    /// # Errors
    /// Another process has the lock ([`ShmError::InUse`]), the existing file is not a ring ([`ShmError::NoRing`]), or the kernel
    /// refuses.
    pub fn create(path: &Path, bytes: u64, mode: u32, magic: u64) -> Result<RingFile, ShmError> {
        let mut in_use = false;
        for _ in 0..ATTEMPTS_MAX {
            let (file, is_new) = match open_new(path, mode) {
                Ok(file) => (file, true),
                Err(source) if source.kind() == io::ErrorKind::AlreadyExists => match open_plain(path, true) {
                    Ok(file) => (file, false),
                    // It went away in between.
                    Err(source) if source.kind() == io::ErrorKind::NotFound => continue,
                    Err(source) => return Err(error(path, "replace", source)),
                },
                Err(source) => return Err(error(path, "create", source)),
            };
            in_use = !lock(&file, libc::LOCK_EX).map_err(|source| error(path, "lock", source))?;
            if in_use {
                std::thread::sleep(std::time::Duration::from_micros(RETRY_AFTER_US));
                continue;
            }
            let mut ring = RingFile::of(file, path)?;
            // Between open and lock another creator may have replaced it.
            if ring.path_now() != PathState::Same {
                continue;
            }
            if !is_new {
                if !ring.is_ring(magic).map_err(|source| error(path, "read", source))? {
                    return Err(ShmError::NoRing(path.into()));
                }
                // Never taken over, not even empty: who made it may shorten it under our mapping, and its mode is his.
                std::fs::remove_file(path).map_err(|source| error(path, "replace", source))?;
                continue;
            }
            if let Err(source) = ring.file.set_len(bytes) {
                ring.unlink();
                return Err(error(path, "set the size", source));
            }
            ring.bytes = bytes;
            return Ok(ring.hide_lock());
        }
        Err(if in_use { ShmError::InUse(path.into()) } else { ShmError::Contended(path.into()) })
    }

    /// Whether a ring of `bytes` in `directory` would get huge pages. It tries with a file without a name, which disappears at once. A
    /// file system without such files gives no answer.
    ///
    /// # Errors
    /// As [`RingFile::map`].
    pub fn try_huge_pages(directory: &Path, bytes: u64) -> Result<(), ShmError> {
        let options = OpenOptions::new().read(true).write(true).custom_flags(libc::O_TMPFILE).open(directory);
        let Ok(file) = options else { return Ok(()) };
        // Two pages hold an aligned one wherever they begin.
        let bytes = bytes.min(2 * HUGE_PAGE_BYTES as u64);
        file.set_len(bytes).map_err(|source| error(directory, "set the size", source))?;
        let ring = RingFile::of(file, directory)?;
        ring.map(&MapOptions { writable: true, prefault: true, huge_pages: true, numa_node: None }).map(drop)
    }

    /// Whether [`RingFile::create`] would refuse the file at the path because it is not a ring. What cannot be looked at is not
    /// refused here.
    pub fn is_refused(path: &Path, magic: u64) -> bool {
        match open_plain(path, false) {
            Ok(file) => RingFile::of(file, path).is_ok_and(|ring| !ring.is_ring(magic).unwrap_or(true)),
            // No plain file.
            Err(source) => source.raw_os_error().is_none() || source.kind() == io::ErrorKind::IsADirectory,
        }
    }

    /// Whether the file is a ring, or one that its creator had not finished: no magic yet, and nothing but zeros and the
    /// words of header and arena.
    fn is_ring(&self, magic: u64) -> io::Result<bool> {
        /// Words that a creator writes before the magic, at most: a header's, and the arena's two.
        const UNFINISHED_WORDS_MAX: usize = 16 + 2;
        let mut block = vec![0; 1 << 20];
        let (mut at, mut words) = (0, 0);
        loop {
            let length = self.file.read_at(&mut block, at)?;
            let read = &block[..length];
            if at == 0 && read.starts_with(&magic.to_ne_bytes()) {
                return Ok(true);
            }
            if at == 0 && read.iter().take(size_of::<u64>()).any(|byte| *byte != 0) {
                return Ok(false);
            }
            words += read.chunks(size_of::<u64>()).filter(|word| word.iter().any(|byte| *byte != 0)).count();
            if length == 0 || words > UNFINISHED_WORDS_MAX {
                return Ok(words <= UNFINISHED_WORDS_MAX);
            }
            at += length as u64;
        }
    }

    /// Opens an existing file, to write as well if `writable`.
    pub fn open(path: &Path, writable: bool) -> Result<RingFile, ShmError> {
        RingFile::of(open_plain(path, writable).map_err(|source| error(path, "open", source))?, path)
    }

    /// Opens an existing file as its new creator; `None` without a file.
    ///
    /// # Errors
    /// Another process has the lock ([`ShmError::InUse`]), or the kernel refuses.
    pub fn adopt(path: &Path) -> Result<Option<RingFile>, ShmError> {
        let file = match open_plain(path, true) {
            Ok(file) => file,
            Err(source) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(error(path, "take over", source)),
        };
        for _ in 0..ATTEMPTS_MAX {
            if lock(&file, libc::LOCK_EX).map_err(|source| error(path, "lock", source))? {
                let ring = RingFile::of(file, path)?;
                return Ok((ring.path_now() == PathState::Same).then(|| ring.hide_lock()));
            }
            std::thread::sleep(std::time::Duration::from_micros(RETRY_AFTER_US));
        }
        Err(ShmError::InUse(path.into()))
    }

    fn of(file: File, path: &Path) -> Result<RingFile, ShmError> {
        let metadata = file.metadata().map_err(|source| error(path, "stat", source))?;
        let inode = (metadata.dev(), metadata.ino());
        Ok(RingFile { file, path: path.into(), inode, bytes: metadata.len(), held: Mutex::new(None) })
    }

    /// Its size when it was opened, or as it was created.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn inode(&self) -> (u64, u64) {
        self.inode
    }

    /// Whether the file system has reserved space for all bytes of the file. Also false if the file system
    /// does not say it.
    pub fn has_all_pages(&self) -> bool {
        /// The unit of `st_blocks` on every file system (stat(2)).
        const STAT_BLOCK_BYTES: u64 = 512;
        self.file.metadata().is_ok_and(|now| now.blocks().saturating_mul(STAT_BLOCK_BYTES) >= self.bytes)
    }

    /// The first 8 bytes; `None` if the file is shorter. A mapping would raise SIGBUS for a new file on a full tmpfs.
    pub fn first_word(&self) -> Option<u64> {
        let mut word = [0; size_of::<u64>()];
        self.file.read_exact_at(&mut word, 0).ok().map(|()| u64::from_ne_bytes(word))
    }

    /// The file at the path now. One system call.
    pub fn path_now(&self) -> PathState {
        match std::fs::metadata(&self.path) {
            Ok(now) if (now.dev(), now.ino()) == self.inode => PathState::Same,
            Ok(_) => PathState::Replaced,
            Err(_) => PathState::Gone,
        }
    }

    /// Removes the path if it still leads to this file. The creator does this under its lock, so that no other process can have put
    /// its own file there.
    pub fn unlink(&self) {
        if self.path_now() == PathState::Same {
            // A path that went away in this moment is as good.
            let _ = std::fs::remove_file(&self.path);
        }
    }

    /// Gives the file the group and the permissions of `other`, as far as the kernel allows it.
    pub fn copy_access(&self, other: &RingFile) {
        if let Ok(other) = other.file.metadata() {
            let _ = std::os::unix::fs::fchown(&self.file, None, Some(other.gid()));
            let _ = self.file.set_permissions(other.permissions());
        }
    }

    /// Gives the file another path, at which no file may be.
    ///
    /// # Errors
    /// As `renameat2(2)`.
    pub fn rename(&mut self, to: &Path) -> Result<(), ShmError> {
        use std::os::unix::ffi::OsStrExt;
        let name = |path: &Path| {
            CString::new(path.as_os_str().as_bytes()).map_err(|source| error(to, "create", source.into()))
        };
        let (old, new, here) = (name(&self.path)?, name(to)?, libc::AT_FDCWD);
        // SAFETY: both names end with a zero and live for the duration of the call.
        if unsafe { libc::syscall(libc::SYS_renameat2, here, old.as_ptr(), here, new.as_ptr(), libc::RENAME_NOREPLACE) }
            != 0
        {
            return Err(error(to, "create", io::Error::last_os_error()));
        }
        self.path = to.into();
        Ok(())
    }

    /// The same file under a path that does not depend on the working directory.
    pub fn with_absolute_path(mut self) -> RingFile {
        self.path = std::path::absolute(&self.path).unwrap_or(self.path);
        self
    }

    /// Maps the whole file.
    pub fn map(&self, options: &MapOptions) -> Result<Mapping, ShmError> {
        let bytes = usize::try_from(self.bytes).expect("a file of 2^63 bytes at most");
        self.map_first(bytes, options)
    }

    /// Maps the first `bytes` of the file (rounded up to pages).
    ///
    /// # Errors
    /// As [`RingFile::map`].
    ///
    /// # Panics
    /// If `bytes` is 0 or beyond the file.
    pub fn map_first(&self, bytes: usize, options: &MapOptions) -> Result<Mapping, ShmError> {
        assert!(bytes > 0 && bytes as u64 <= self.bytes, "a mapping lies inside its file");
        let access = if options.writable { libc::PROT_READ | libc::PROT_WRITE } else { libc::PROT_READ };
        let fd = self.file.as_raw_fd();
        // SAFETY: a new mapping at an address of the kernel's choice touches no memory that exists; the descriptor is open.
        let base = unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, fd, 0) };
        if base == libc::MAP_FAILED {
            return Err(error(&self.path, "map", io::Error::last_os_error()));
        }
        let base = NonNull::new(base.cast::<u8>()).expect("the kernel maps nothing at 0");
        // SAFETY: `base` is the beginning of the new mapping of `bytes`, which has no other owner.
        let mapping = unsafe { Mapping::of(base, bytes, options.writable) };
        self.settle(&mapping, options)?;
        Ok(mapping)
    }

    /// Chooses and fills the pages of a mapping, in this order: node and size of pages count only for pages not there yet.
    fn settle(&self, mapping: &Mapping, options: &MapOptions) -> Result<(), ShmError> {
        if let Some(node) = options.numa_node {
            mapping.bind(node).map_err(|source| ShmError::Numa { path: self.path.clone(), node, source })?;
        }
        if options.huge_pages {
            mapping.advise(libc::MADV_HUGEPAGE).map_err(|_| self.no_huge_pages(": this kernel has none"))?;
        }
        let whole = options.writable && mapping.bytes() as u64 == self.bytes;
        // Room reserved by the file alone is small pages: with huge ones the mapping touches it first.
        if whole && !options.huge_pages {
            self.reserve()?;
        }
        if options.prefault || options.huge_pages {
            mapping.populate().map_err(|source| error(&self.path, "load its pages", source))?;
        }
        if options.huge_pages && !mapping.has_huge_pages() {
            return Err(self.no_huge_pages(match mapping.bytes() < HUGE_PAGE_BYTES {
                true => ": the ring is smaller than one page of 2 MiB",
                // A mounted tmpfs follows its own option, and not `shmem_enabled`.
                false => ": mount its file system with huge=advise, such as \"mount -o remount,huge=advise /dev/shm\"",
            }));
        }
        Ok(())
    }

    fn no_huge_pages(&self, why: &'static str) -> ShmError {
        ShmError::HugePages { path: self.path.clone(), why }
    }

    /// Reserves the file's space now: on a full tmpfs a later access would end the process with SIGBUS.
    fn reserve(&self) -> Result<(), ShmError> {
        loop {
            // SAFETY: the call takes an open descriptor and numbers.
            let result = unsafe { libc::fallocate(self.file.as_raw_fd(), 0, 0, self.bytes as libc::off_t) };
            let source = io::Error::last_os_error();
            match source.raw_os_error() {
                _ if result == 0 => return Ok(()),
                // A timer of the application interrupted the call. tmpfs keeps the space reserved so far, so the next try is shorter.
                Some(libc::EINTR) => {}
                Some(libc::EOPNOTSUPP | libc::ENOSYS) => return Ok(()),
                _ => return Err(error(&self.path, "reserve its space", source)),
            }
        }
    }
}

/// Creates the file, which must not exist.
fn open_new(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(path)
}

/// Opens an existing regular file. In a directory that all may write, another process can put a pipe at the path of an old
/// ring, and open(2) would then wait for the other end.
fn open_plain(path: &Path, writable: bool) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(writable).custom_flags(libc::O_NONBLOCK).open(path)?;
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::Error::other("not a regular file: another process put something else at the ring's path")),
    }
}

fn error(path: &Path, doing: &'static str, source: io::Error) -> ShmError {
    ShmError::Io { doing, path: path.into(), source }
}
