//! Locks on a file of shared memory. They show whether its creator and its readers are running.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use super::RingFile;

impl RingFile {
    /// Whether no process has the creator's lock: the creator has ended, or never locks. Do not ask with the creator's own handle.
    /// One system call while the creator runs, two after; a creator that starts in between tries again.
    pub fn creator_is_gone(&self) -> bool {
        let free = lock(&self.file, libc::LOCK_SH).unwrap_or(false);
        if free {
            unlock(&self.file);
        }
        free
    }

    /// Releases the creator's lock. Closing the file is not enough: a remaining mapping also keeps the lock.
    pub fn release(&self) {
        self.held.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        unlock(&self.file);
    }

    /// Locks `bytes` bytes at `offset` for this handle, until it is closed or its process dies; false if another has them.
    /// The file must be open for writing.
    pub fn lock_bytes(&self, offset: u64, bytes: u64) -> bool {
        self.byte_lock(libc::F_OFD_SETLK, libc::F_WRLCK, offset, bytes).is_some()
    }

    /// Locks one byte together with other handles, until this one is closed. The file may be open only for reading.
    pub fn share_byte(&self, offset: u64) {
        self.byte_lock(libc::F_OFD_SETLK, libc::F_RDLCK, offset, 1);
    }

    /// Releases the bytes.
    pub fn unlock_bytes(&self, offset: u64, bytes: u64) {
        self.byte_lock(libc::F_OFD_SETLK, libc::F_UNLCK, offset, bytes);
    }

    /// Whether another handle has locked any of the bytes; `None` if the kernel does not say.
    pub fn bytes_are_locked(&self, offset: u64, bytes: u64) -> Option<bool> {
        let found = self.byte_lock(libc::F_OFD_GETLK, libc::F_WRLCK, offset, bytes)?;
        Some(found.l_type != libc::F_UNLCK as libc::c_short)
    }

    fn byte_lock(&self, command: libc::c_int, kind: libc::c_int, offset: u64, bytes: u64) -> Option<libc::flock> {
        // SAFETY: an all-zero flock is a valid value (l_pid must be 0 for these commands).
        let mut what: libc::flock = unsafe { std::mem::zeroed() };
        what.l_type = kind as libc::c_short;
        what.l_whence = libc::SEEK_SET as libc::c_short;
        what.l_start = offset as libc::off_t;
        what.l_len = bytes as libc::off_t;
        // SAFETY: the descriptor is open and `what` is a valid, exclusive pointer for the duration of the call.
        let result = unsafe { libc::fcntl(self.file.as_raw_fd(), command, &raw mut what) };
        (result == 0).then_some(what)
    }
}

/// Takes the file's lock; false if another process has it.
pub(super) fn lock(file: &File, kind: libc::c_int) -> io::Result<bool> {
    // SAFETY: the call takes an open descriptor and a number.
    if unsafe { libc::flock(file.as_raw_fd(), kind | libc::LOCK_NB) } == 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    if error.kind() == io::ErrorKind::WouldBlock { Ok(false) } else { Err(error) }
}

pub(super) fn unlock(file: &File) {
    // SAFETY: the call takes an open descriptor and a number.
    unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_UN) };
}

/// Whether there is a process of that number in this PID namespace.
pub fn process_exists(pid: u32) -> bool {
    let Ok(pid) = libc::pid_t::try_from(pid) else { return false };
    if pid == 0 {
        return false;
    }
    // SAFETY: signal 0 is none; the call takes numbers.
    let result = unsafe { libc::kill(pid, 0) };
    result == 0 || io::Error::last_os_error().raw_os_error() == Some(libc::EPERM)
}

/// Start time of this process, in clock ticks since boot; `None` without such a process or without `/proc`.
pub fn process_started(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name (field 2) is in parentheses and can contain any character; field 22 is the 20th after it.
    let after = &text[text.rfind(')')? + 1..];
    after.split_ascii_whitespace().nth(19)?.parse().ok()
}

/// Clock ticks since boot, as [`process_started`] counts them.
pub fn ticks_since_boot() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid, exclusive pointer for the duration of the call.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut time) };
    // SAFETY: the call takes a number.
    let per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) }.max(1) as u64;
    time.tv_sec as u64 * per_second + time.tv_nsec as u64 * per_second / 1_000_000_000
}
