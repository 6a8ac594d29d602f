//! Links a producer's ring to the one that had its path before, so that a wholly missed ring shows.
//!
//! A producer deletes its file at its end. So a live or served ring leaves its incarnation in a note beside its path.
//! The note is a symbolic link: it appears at once, and needs no room in a full file system.
//! Without it, the next ring follows none, and readers count a loss. So a failure to write it is no error.

use std::fs;
use std::path::{Path, PathBuf};

use sluice_base::wire::ring::incarnation_after;

use super::error::RingError;
use super::mapping::{MappedRing, WritablePart};

/// Lets `create` make the next ring at `path`, with the incarnation that it gets.
pub(super) fn create_linked<T>(path: &Path, create: impl FnOnce(u64) -> Result<T, RingError>) -> Result<T, RingError> {
    let random = sluice_base::sys::random::nonzero().map_err(RingError::Random)?;
    let noted = read_note(path);
    let previous = match MappedRing::open(path, WritablePart::ReadOnly, false) {
        Ok(ring) => Some(ring.incarnation),
        // A note that this user cannot remove would hide the new ring from the one after it.
        Err(_) => noted.filter(|_| fs::remove_file(note_of(path)).is_ok()),
    };

    let incarnation = previous.map_or(random, |previous| incarnation_after(previous, random));
    let created = create(incarnation)?;
    if noted.is_some() {
        write_note(path, incarnation);
    }
    Ok(created)
}

/// The path of a ring's note: `.NAME.last` in its directory.
pub fn note_of(ring: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.extend([ring.file_name().unwrap_or_default(), ".last".as_ref()]);
    ring.with_file_name(name)
}

/// The path of the ring whose note has this path.
pub(super) fn ring_of(note: &Path) -> Option<PathBuf> {
    let name = note.file_name()?.to_str()?.strip_prefix('.')?.strip_suffix(".last")?;
    Some(note.with_file_name(name))
}

fn read_note(ring: &Path) -> Option<u64> {
    u64::from_str_radix(fs::read_link(note_of(ring)).ok()?.to_str()?, 16).ok()
}

/// Removes a ring's note. Another file with its name stays.
pub(super) fn remove_note(ring: &Path) {
    if read_note(ring).is_some() {
        let _ = fs::remove_file(note_of(ring));
    }
}

/// Notes the newest ring at the path `ring`. Only its writer may call this.
pub(super) fn write_note(ring: &Path, incarnation: u64) {
    if read_note(ring) != Some(incarnation) {
        remove_note(ring);
        let _ = std::os::unix::fs::symlink(format!("{incarnation:016x}"), note_of(ring));
    }
}
