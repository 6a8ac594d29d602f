//! The free space of a file system, with the deleted bytes that it does not show yet.
//!
//! XFS frees space in the background, and its statfs does not wait for that (since Linux 5.19). By the readings alone, more
//! segments would be deleted for the same bytes. But no reading may be left out: a fast capture fills its reserve within a second.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use sluice_base::sys::file::{self, Space};
use sluice_base::units::NANOS_PER_SECOND;

use crate::StoreError;

/// How long deleted bytes count as free, because some file systems free space late.
pub(super) const FREED_AFTER_NS: i64 = NANOS_PER_SECOND;

/// The bytes that must become free. 0 for a limit above the size of the file system, because no deletion can reach it.
pub(super) fn lacking(space: &Space, least: u64) -> u64 {
    if least <= space.total_bytes { least.saturating_sub(space.available_bytes) } else { 0 }
}

/// The part of a deletion that no reading has shown.
#[derive(Debug)]
struct Freed {
    bytes: u64,
    /// Then it no longer counts, monotonic ns. A snapshot or a link can keep the blocks for ever.
    until_ns: i64,
}

#[derive(Debug)]
pub(super) struct FreeSpace {
    read: fn(&Path) -> io::Result<Space>,
    /// The free bytes of the last reading.
    shown_bytes: u64,
    /// Oldest first. It has at most the turns of retention of one second.
    unshown: VecDeque<Freed>,
}

impl Default for FreeSpace {
    fn default() -> FreeSpace {
        FreeSpace::read_by(file::space)
    }
}

impl FreeSpace {
    pub(super) fn read_by(read: fn(&Path) -> io::Result<Space>) -> FreeSpace {
        FreeSpace { read, shown_bytes: 0, unshown: VecDeque::new() }
    }

    /// `taken_bytes`: what the caller has allocated since its last call. It can hide freed bytes in the reading.
    pub(super) fn measure(&mut self, directory: &Path, taken_bytes: u64, now_ns: i64) -> Result<Space, StoreError> {
        let space = (self.read)(directory).map_err(|source| StoreError::io("stat", directory, source))?;
        Ok(Space { available_bytes: self.available(space.available_bytes, taken_bytes, now_ns), ..space })
    }

    /// Counts deleted bytes as free.
    pub(super) fn freed(&mut self, directory: &Path, bytes: u64, now_ns: i64) {
        if bytes == 0 {
            return;
        }
        self.unshown.push_back(Freed { bytes, until_ns: now_ns + FREED_AFTER_NS });

        // Most file systems show them at once, before another writer takes them. The next turn reports an error.
        _ = self.measure(directory, 0, now_ns);
    }

    fn available(&mut self, shown_bytes: u64, taken_bytes: u64, now_ns: i64) -> u64 {
        let mut risen_bytes = shown_bytes.saturating_add(taken_bytes).saturating_sub(self.shown_bytes);
        self.shown_bytes = shown_bytes;

        for freed in &mut self.unshown {
            let bytes = freed.bytes.min(risen_bytes);
            freed.bytes -= bytes;
            risen_bytes -= bytes;
        }
        self.unshown.retain(|freed| freed.bytes > 0 && now_ns < freed.until_ns);

        self.unshown.iter().map(|freed| freed.bytes).fold(shown_bytes, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_bytes_count_once_and_new_segments_at_once() {
        // 100 bytes were free, and then 10 were deleted.
        for (what, shown_bytes, taken_bytes, now_ns, expected) in [
            ("they are freed late", 100, 0, 1, 110),
            ("they are freed", 110, 0, 1, 110),
            ("they are never freed", 100, 0, FREED_AFTER_NS, 100),
            ("a new segment has them", 100, 10, 1, 100),
            ("a new segment came first", 70, 30, 1, 80),
            ("another program writes", 70, 0, 1, 80),
        ] {
            let mut free = FreeSpace::read_by(|_| Ok(Space { available_bytes: 100, total_bytes: 1000 }));
            free.measure(Path::new(""), 0, 0).expect("a reading");
            free.freed(Path::new(""), 10, 0);
            assert_eq!(free.available(shown_bytes, taken_bytes, now_ns), expected, "{what}");
        }
    }
}
