//! The rings of a feed that several cores write: `part-K-of-N` in one directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use sluice_base::sys::futex::WORDS_MAX;
use sluice_base::sys::shared_memory::ShmError;
use sluice_base::wire::parts::{parse_ring_name, ring_name};

use crate::error::RingError;

/// The high byte of a stream begin's flags has the number of the feed's rings, or 0. Unlike a file's name, it reaches the mirrors.
pub(super) const PART_COUNT_SHIFT: u32 = 8;

fn error(path: &Path, doing: &'static str, source: io::Error) -> RingError {
    ShmError::Io { doing, path: path.into(), source }.into()
}

/// An error after which the reader can continue.
pub(super) fn fault(ring: &Path, what: String) -> RingError {
    RingError::Part { path: ring.into(), what }
}

/// An error for a feed that cannot be opened.
pub(super) fn refused(path: &Path, text: String) -> RingError {
    error(path, "open", io::Error::new(io::ErrorKind::InvalidInput, text))
}

/// The N of `part-K-of-N`.
fn count_in(name: &str) -> Option<usize> {
    parse_ring_name(name).map(|(_, count)| count)
}

/// The same for a ring's path.
pub(crate) fn count_of(ring: &Path) -> Option<usize> {
    count_in(ring.file_name()?.to_str()?)
}

/// The files that a feed's rings must have, in the order of the parts. For a feed with one ring, this is `path` itself.
///
/// # Errors
/// The directory is empty ([`RingError::is_not_yet`]), or has rings of two different starts.
pub fn ring_files(path: &Path) -> Result<Vec<PathBuf>, RingError> {
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }
    let (mut counts, mut has_others) = (Vec::new(), false);
    for entry in fs::read_dir(path).map_err(|source| error(path, "list", source))? {
        let name = entry.map_err(|source| error(path, "list", source))?.file_name();
        let name = name.to_string_lossy();
        counts.extend(count_in(&name).filter(|count| !counts.contains(count)));
        // A writer makes its ring under a longer name.
        has_others |= !name.contains("part-");
    }
    counts.sort_unstable();
    match counts[..] {
        // The caller's attempt to open it names the mistake.
        [] if has_others => Ok(vec![path.into()]),
        [] => Err(error(path, "open", io::Error::new(io::ErrorKind::NotFound, "the directory has no ring"))),
        [count] if count <= WORDS_MAX => Ok((0..count).map(|part| path.join(ring_name(part, count))).collect()),
        [count] => Err(refused(path, format!("it has {count} parts, but a feed has at most {WORDS_MAX}"))),
        [first, second, ..] => {
            Err(refused(path, format!("it has rings of {first} parts and of {second} parts: remove the old ones")))
        }
    }
}

/// Whether the path is a directory with rings of parts.
pub fn has_ring_parts(path: &Path) -> bool {
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().and_then(count_in).is_some())
}
