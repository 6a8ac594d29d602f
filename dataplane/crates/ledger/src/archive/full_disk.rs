//! Finds out whether deleting a segment helps a full disk. Its calls block.
//!
//! A reader, a hard link or a snapshot keeps the blocks of a deleted file (unlink(2)). Another writer may take them at once.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;

/// The unit of `st_blocks` (inode(7)).
const BLOCK_BYTES: u64 = 512;

/// The space when an operation failed.
#[derive(Clone)]
struct Space {
    free_bytes: u64,
    /// The operation's segment, and its size. A write that fails still takes all space that it gets.
    segment: PathBuf,
    segment_bytes: u64,
}

impl Space {
    fn measure(segment: &Path) -> Space {
        let free_bytes = file::space(segment.parent().unwrap_or(segment)).map_or(0, |space| space.available_bytes);
        Space { free_bytes, segment: segment.into(), segment_bytes: taken_bytes(segment) }
    }

    fn gained_since(&self, before: &Space) -> u64 {
        let had_bytes = if self.segment == before.segment { before.segment_bytes } else { 0 };
        (self.free_bytes + self.segment_bytes).saturating_sub(before.free_bytes + had_bytes)
    }
}

/// The state of a full disk since the last ledger was written.
#[derive(Default)]
pub(super) struct FullDisk {
    last_failure: Option<Space>,
    /// The space before the last deletion, and the bytes of that segment.
    deleted: Option<(Space, u64)>,
    has_warned: bool,
}

impl FullDisk {
    pub fn is_full(&self) -> bool {
        self.last_failure.is_some()
    }

    /// This segment is about to be deleted.
    pub fn before_delete(&mut self, segment: &Path) {
        self.deleted = self.last_failure.clone().map(|space| (space, taken_bytes(segment)));
    }

    /// The one rule for the server and its node. Returns the bytes that deleting the `oldest` segment frees, or why it gains nothing.
    ///
    /// Each failure measures again, because the space can come late: a reader ends, or the file system frees it in the background.
    fn gain(&self, oldest: &Path, own: Option<&File>) -> Result<u64, &'static str> {
        let bytes = freed_by(oldest, own)?;
        match (&self.deleted, &self.last_failure) {
            // Half is enough: other programs write to this disk too.
            (Some((before, deleted_bytes)), Some(now)) if now.gained_since(before) < deleted_bytes / 2 => {
                Err("a reader, a snapshot or another writer has the space of the last deleted segment")
            }
            _ => Ok(bytes),
        }
    }

    /// The node found no space, while the server writes to `segment`. Returns as [`FullDisk::gain`].
    pub fn on_node_failure(&mut self, segment: &Path, oldest: &Path, own: Option<&File>) -> Result<u64, &'static str> {
        let segment = self.last_failure.as_ref().map_or(segment, |last| last.segment.as_path());
        self.last_failure = Some(Space::measure(segment));
        self.gain(oldest, own)
    }

    /// An operation on `segment` found no space. Returns whether to delete the `oldest` segment. `own` is the archive's open file of it.
    pub fn on_failure(&mut self, segment: &Path, oldest: Option<&Path>, own: Option<&File>) -> bool {
        let directory = segment.parent().unwrap_or(segment);
        self.last_failure = Some(Space::measure(segment));
        let Some(oldest) = oldest else { return false };
        let Err(why) = self.gain(oldest, own) else { return true };
        if !std::mem::replace(&mut self.has_warned, true) {
            sluice_base::log::warn!(
                "{}: the disk is full, and deleting frees no space: {why}; the stored ledgers stay, and new ones wait in memory",
                directory.display()
            );
        }
        false
    }
}

/// The bytes that deleting the oldest segment frees, or why it frees none.
fn freed_by(oldest: &Path, own: Option<&File>) -> Result<u64, &'static str> {
    match fs::metadata(oldest) {
        Ok(file) if file.nlink() > 1 => Err("the oldest segment has another hard link"),
        _ if has_reader(oldest, own) => Err("a reader has the oldest segment open"),
        _ => Ok(taken_bytes(oldest)),
    }
}

fn has_reader(path: &Path, own: Option<&File>) -> bool {
    own.map_or_else(|| File::open(path).is_ok_and(|own| file::is_open_elsewhere(&own)), file::is_open_elsewhere)
}

fn taken_bytes(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.blocks() * BLOCK_BYTES)
}
