//! Extended attributes of files, and a rename that never replaces a file.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Longest value that [`mark`] reads.
const MARK_MAX: usize = 256;

/// Sets an extended attribute (`user.…`) of a file.
///
/// # Errors
/// As `fsetxattr(2)`: not every file system has them.
pub fn set_mark(file: &File, name: &CStr, value: &str) -> io::Result<()> {
    // SAFETY: the name is terminated, and the value's address and length are those of one slice, which outlives the call.
    let result = unsafe { libc::fsetxattr(file.as_raw_fd(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// An extended attribute of a file; `None` if it is missing or is not a short text.
pub fn mark(path: &Path, name: &CStr) -> Option<String> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    let mut value = [0_u8; MARK_MAX];
    // SAFETY: both strings are terminated, and the call writes at most the length that it is given of `value`.
    let length = unsafe { libc::getxattr(path.as_ptr(), name.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    let value = value.get(..usize::try_from(length).ok()?)?;
    String::from_utf8(value.to_vec()).ok()
}

/// Renames a file to a name that must be free.
///
/// # Errors
/// Errors of `renameat2(2)`; `AlreadyExists` if the name is in use.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        Ok(()) => Ok(()),
        // This file system cannot do it. Another process can still create the file between this check and the rename.
        Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOSYS) if to.symlink_metadata().is_err() => {
            std::fs::rename(from, to)
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_taken_is_not_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let (one, other) = (directory.path().join("one"), directory.path().join("other"));
        std::fs::write(&one, "1").expect("written");
        std::fs::write(&other, "2").expect("written");
        assert_eq!(rename_new(&one, &other).expect_err("taken").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&other).expect("there"), "2");
        rename_new(&one, &directory.path().join("new")).expect("free");
        assert_eq!(mark(&other, c"user.sluice.none"), None);
    }
}
