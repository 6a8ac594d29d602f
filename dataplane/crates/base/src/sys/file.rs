//! Files for the store: aligned block memory, O_DIRECT, preallocation, durable renames, locks, free space.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::ptr::NonNull;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice as Advice, fallocate, posix_fadvise};
use nix::unistd::{Whence, lseek};

pub use super::lock::{LOCK_NAME, Lock, is_locked, is_name_locked, lock_exclusive, lock_name};

/// Alignment of block memory: a page, and the largest logical sector for O_DIRECT.
pub const ALIGN_BYTES: usize = 4096;

/// Whether the file is also open elsewhere, in any process. False if the kernel does not tell, as for a file of another user.
///
/// Only the sole opener of a file gets a write lease (fcntl(2), "Leases").
pub fn is_open_elsewhere(file: &File) -> bool {
    use nix::sys::statfs::{NFS_SUPER_MAGIC, fstatfs};
    /// From `asm-generic/fcntl.h`.
    const F_SETSIG: libc::c_int = 10;
    // SAFETY: the descriptor is open, and both commands take an integer.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == 0;
    // NFS also refuses a lease for other reasons. An open during the lease sends a signal: SIGURG is ignored, but SIGIO kills.
    if fstatfs(file).is_ok_and(|found| found.filesystem_type() == NFS_SUPER_MAGIC) || !set(F_SETSIG, libc::SIGURG) {
        return false;
    }
    if set(libc::F_SETLEASE, libc::F_WRLCK) {
        set(libc::F_SETLEASE, libc::F_UNLCK);
        return false;
    }
    io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
}

/// One mapping for all blocks of a pool. It gets its pages at once, so that no page fault comes later.
#[derive(Debug)]
pub struct Arena {
    base: NonNull<u8>,
    bytes: usize,
}

// SAFETY: the mapping is plain memory; it is written only through the `AlignedBuffer`s, which share no byte.
unsafe impl Send for Arena {}
// SAFETY: as for `Send`; the arena itself hands out no reference.
unsafe impl Sync for Arena {}

impl Arena {
    fn new(bytes: usize) -> io::Result<Arena> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: a fresh anonymous mapping; no existing memory is touched.
        let base = unsafe { libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) };
        if base == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the range was just mapped; advice changes no contents. Large pages spare the TLB where they exist.
        unsafe { libc::madvise(base, bytes, libc::MADV_HUGEPAGE) };
        // Only now: MAP_POPULATE would take small pages before the advice (madvise(2), MADV_POPULATE_WRITE, Linux 5.14).
        // SAFETY: as above.
        if unsafe { libc::madvise(base, bytes, libc::MADV_POPULATE_WRITE) } != 0 {
            for offset in (0..bytes).step_by(ALIGN_BYTES) {
                // SAFETY: a byte of the new mapping, which is 0 already.
                unsafe { base.cast::<u8>().add(offset).write_volatile(0) };
            }
        }
        Ok(Arena { base: NonNull::new(base.cast()).expect("a mapping is not at 0"), bytes })
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        // SAFETY: the mapping was made by `new` with these bounds, and every buffer holds an `Arc` to it.
        unsafe { libc::munmap(self.base.as_ptr().cast(), self.bytes) };
    }
}

/// Page-aligned memory of fixed size, with zeros at first; one part of an [`Arena`].
#[derive(Debug)]
pub struct AlignedBuffer {
    arena: Arc<Arena>,
    offset: usize,
    bytes: usize,
}

impl AlignedBuffer {
    /// One separate buffer; `bytes` is rounded up to [`ALIGN_BYTES`].
    pub fn new(bytes: usize) -> io::Result<AlignedBuffer> {
        Ok(AlignedBuffer::pool(1, bytes)?.pop().expect("one buffer"))
    }

    /// `count` buffers of `bytes` bytes (rounded up to [`ALIGN_BYTES`]) in one mapping.
    pub fn pool(count: usize, bytes: usize) -> io::Result<Vec<AlignedBuffer>> {
        let bytes = bytes.max(1).next_multiple_of(ALIGN_BYTES);
        let total = bytes.checked_mul(count.max(1)).ok_or(io::ErrorKind::OutOfMemory)?;
        let arena = Arc::new(Arena::new(total)?);
        Ok((0..count).map(|at| AlignedBuffer { arena: arena.clone(), offset: at * bytes, bytes }).collect())
    }

    /// Address and length, for registration with io_uring, and what keeps the memory mapped.
    pub(super) fn raw(&self) -> (*mut u8, usize, Arc<Arena>) {
        // SAFETY: `offset..offset + bytes` lies inside the mapping (`pool` cut it so).
        let at = unsafe { self.arena.base.as_ptr().add(self.offset) };
        (at, self.bytes, self.arena.clone())
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: in bounds of a live, initialised mapping; this buffer is the only one over these bytes.
        unsafe { std::slice::from_raw_parts(self.arena.base.as_ptr().add(self.offset), self.bytes) }
    }
}

impl DerefMut for AlignedBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as for `deref`, and `&mut self` makes the access exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.arena.base.as_ptr().add(self.offset), self.bytes) }
    }
}

/// A new file for block writes.
#[derive(Debug)]
pub struct BlockFile {
    /// The file, open for reading and writing.
    pub file: File,
    /// Whether writes go past the page cache (O_DIRECT).
    pub direct: bool,
    /// Preallocated bytes; 0 if the file system cannot do it.
    pub preallocated_bytes: u64,
}

/// Creates a file that must not exist; with O_DIRECT where the file system allows it.
pub fn create_block_file(path: &Path, direct: bool) -> io::Result<BlockFile> {
    let create =
        |flags| File::options().read(true).write(true).create_new(true).mode(0o644).custom_flags(flags).open(path);
    if direct {
        match create(libc::O_DIRECT) {
            Ok(file) => return Ok(BlockFile { file, direct: true, preallocated_bytes: 0 }),
            // EINVAL: no O_DIRECT here. The kernel may have created the file before this error.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                let _ = std::fs::remove_file(path);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(BlockFile { file: create(0)?, direct: false, preallocated_bytes: 0 })
}

/// Opens an existing file for writing through the page cache (to seal it after a crash).
pub fn open_existing(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

/// Why a small file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SmallFileError {
    /// The system's word.
    #[error("{0}; {next}", next = unread(.0))]
    Read(#[from] io::Error),
    /// A directory, a pipe, a device.
    #[error("is not a regular file")]
    NoFile,
    /// Longer than was allowed, in bytes.
    #[error("is longer than {0} bytes")]
    TooLong(u64),
}

/// Reads a small regular file of at most `bytes_max` bytes. Refuses a pipe, so it never waits for a writer.
///
/// # Errors
/// See [`SmallFileError`].
pub fn read_small(path: &Path, bytes_max: u64) -> Result<Vec<u8>, SmallFileError> {
    use std::io::Read;
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(SmallFileError::NoFile);
    }
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(SmallFileError::TooLong(bytes_max)) } else { Ok(bytes) }
}

/// Whether a file has an access control list (ACL) in addition to its mode.
pub fn has_access_list(path: &Path) -> bool {
    let Ok(path) = path_text(path) else { return false };
    // SAFETY: both texts are NUL-terminated and outlive the call; with a size of 0 nothing is written.
    unsafe { libc::getxattr(path.as_ptr(), c"system.posix_acl_access".as_ptr(), std::ptr::null_mut(), 0) > 0 }
}

/// The ACL of a file in the kernel's format; `None` if it has none.
pub(crate) fn access_list(path: &Path) -> Option<Vec<u8>> {
    /// `XATTR_SIZE_MAX` (linux/limits.h).
    const BYTES_MAX: usize = 65_536;
    let text = path_text(path).ok().filter(|_| has_access_list(path))?;
    let mut list = vec![0_u8; BYTES_MAX];
    let name = c"system.posix_acl_access";
    // SAFETY: both texts are NUL-terminated and outlive the call; the kernel writes at most `list.len()` bytes.
    let bytes = unsafe { libc::getxattr(text.as_ptr(), name.as_ptr(), list.as_mut_ptr().cast(), list.len()) };
    list.truncate(usize::try_from(bytes).ok()?);
    Some(list)
}

/// Whether a path is on a mount that allows no writing.
pub fn is_read_only(path: &Path) -> bool {
    nix::sys::statvfs::statvfs(path).is_ok_and(|stat| stat.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY))
}

/// The next step for a file that cannot be read.
pub fn unread(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => "create it, or correct the path",
        io::ErrorKind::PermissionDenied => "change its owner or mode (chown, chmod)",
        _ => "set the path of a readable file",
    }
}

/// The mode of a file that every user of the host may read or write; `None` for other files, and without a file.
pub fn open_to_all(path: &Path) -> Option<u32> {
    use std::os::unix::fs::PermissionsExt;
    let mode = std::fs::metadata(path).ok()?.permissions().mode() & 0o777;
    (mode & 0o006 != 0).then_some(mode)
}

fn path_text(path: &Path) -> io::Result<CString> {
    CString::new(path.as_os_str().as_bytes()).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))
}

/// Reserves the file's first `bytes` bytes and extends it to them, so that later writes neither allocate nor extend
/// (both would be punted to kernel workers). Returns false where the file system cannot preallocate.
///
/// Also false on btrfs. It frees an extent only as a whole, so a file that is cut later would keep up to 256 MiB of the disk.
pub fn preallocate(file: &File, bytes: u64) -> io::Result<bool> {
    use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};
    if fstatfs(file).is_ok_and(|found| found.filesystem_type() == BTRFS_SUPER_MAGIC) {
        return Ok(false);
    }

    loop {
        return match fallocate(file, FallocateFlags::empty(), 0, bytes as i64) {
            Ok(()) => Ok(true),
            Err(nix::errno::Errno::EINTR) => continue,
            Err(nix::errno::Errno::EOPNOTSUPP | nix::errno::Errno::ENOSYS) => Ok(false),
            Err(errno) => Err(errno.into()),
        };
    }
}

/// Makes the file's data durable.
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes new and removed names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Writes all of `bytes` at `offset`.
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// One positioned write; may be short.
pub fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.write_at(bytes, offset)
}

/// Fills `bytes` from `offset`, or up to the end of the file; returns the number of bytes read.
pub fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < bytes.len() {
        match file.read_at(&mut bytes[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// Fills `bytes` from `offset` if all of them are in the page cache. Never waits for the disk (preadv2(2), `RWF_NOWAIT`).
pub fn read_cached(file: &File, bytes: &mut [u8], offset: u64) -> bool {
    let place = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: bytes.len() };
    // SAFETY: the kernel writes at most the bytes of the one buffer, and only during the call.
    let read = unsafe { libc::preadv2(file.as_raw_fd(), &place, 1, offset as i64, libc::RWF_NOWAIT) };
    usize::try_from(read) == Ok(bytes.len())
}

/// Position of the next data at or after `offset`; `None` if only holes follow.
pub fn next_data(file: &File, offset: u64) -> io::Result<Option<u64>> {
    match lseek(file, offset as i64, Whence::SeekData) {
        Ok(at) => Ok(Some(at as u64)),
        Err(Errno::ENXIO) => Ok(None),
        // A file system without holes: everything may be data.
        Err(Errno::EINVAL) => Ok(Some(offset)),
        Err(error) => Err(error.into()),
    }
}

/// Whether an error is a lack of descriptors or memory (open(2), ERRORS).
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}

/// Makes a file without a name in a directory. It is deleted when it is closed, also by a crash (open(2), O_TMPFILE).
pub fn create_nameless(directory: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    File::options().read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(directory)
}

/// Space of a file system, bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Free to unprivileged users.
    pub available_bytes: u64,
    /// All of it.
    pub total_bytes: u64,
}

/// Space of the file system of `path`.
pub fn space(path: &Path) -> io::Result<Space> {
    let stat = nix::sys::statvfs::statvfs(path)?;
    let unit = stat.fragment_size();
    Ok(Space { available_bytes: stat.blocks_available() * unit, total_bytes: stat.blocks() * unit })
}

/// Switches read-ahead on or off for this descriptor. Without it, the kernel reads only the requested pages (`FMODE_RANDOM` in its
/// `mm/readahead.c`).
pub fn set_read_ahead(file: impl AsFd, is_on: bool) -> io::Result<()> {
    let advice = if is_on { Advice::POSIX_FADV_NORMAL } else { Advice::POSIX_FADV_RANDOM };
    Ok(posix_fadvise(file, 0, 0, advice)?)
}

/// Starts to read a part of a file into the page cache, and does not wait (`POSIX_FADV_WILLNEED`, posix_fadvise(2)). If this fails, the
/// later read is only slower.
pub fn read_soon(file: impl AsFd, part: std::ops::Range<u64>) {
    let (at, bytes) = (part.start as libc::off_t, (part.end - part.start) as libc::off_t);
    let _ = posix_fadvise(file, at, bytes, Advice::POSIX_FADV_WILLNEED);
}

/// Drops a file's clean pages from the page cache (for measurements of cold reads).
pub fn drop_cache(file: impl AsFd) -> io::Result<()> {
    Ok(posix_fadvise(file, 0, 0, Advice::POSIX_FADV_DONTNEED)?)
}
