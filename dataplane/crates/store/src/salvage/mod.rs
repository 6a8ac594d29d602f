//! Replaces a damaged segment with a copy that has each readable chunk. The damage is then an ordinary loss, which a repair fills.
//!
//! The copy keeps the name, the format and the arrival indexes. Its file size always differs from the size in the manifest.
//! That tells readers that the manifest's entry is out of date, so they read the copy and see which records are missing.
//!
//! `remains` reads the original, and `copy` writes the new file. This file decides, and swaps the two.

mod copy;
mod remains;

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::sys::durable::{AtomicFile, Durability};
use sluice_base::sys::{clock, file};

use self::copy::SegmentWriter;
use self::remains::Remains;
use crate::StoreError;
use crate::coverage::manifest::part::name_of;
use crate::coverage::manifest::spans::Spans;
use crate::segments::file_list::{RESTORED_NAME, SEALED_SUFFIX, has_writer_name};
pub use crate::segments::originals::is_salvaged;
use crate::segments::originals::{original_paths, originals, temporary_path};
use crate::segments::seal::sync_parent;

/// In each part. The upload and a repair can meet the same damage.
const LOCK_NAME: &str = ".sluice.salvage";
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// Is asked before each block. If it returns true, the work ends with an error, and nothing has changed.
type MustStop<'a> = &'a dyn Fn() -> bool;

pub enum Salvage {
    /// The copy is in place, and the original has this path now.
    Done(PathBuf),
    /// Each block has its checksums, and nothing lies between the blocks.
    NotNeeded,
    /// The file is unchanged, for this reason.
    Refused(&'static str),
}

/// The result of [`condition_of`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Sound,
    /// A crash or a failed write has left a hole or a torn block. The footer leaves it out, so that loss is known.
    WithRemains,
    Damaged,
}

/// Tests the header, the footer and all blocks that the footer lists.
pub fn condition_of(segment: &Path, must_stop: MustStop<'_>) -> Result<Condition, StoreError> {
    Remains::open(segment, false)?.map_or(Ok(Condition::Damaged), |remains| remains.condition(must_stop))
}

/// Reads a sealed segment again from the disk, and replaces it if it is damaged.
pub fn salvage(segment: &Path, must_stop: MustStop<'_>) -> Result<Salvage, StoreError> {
    let is_own = has_writer_name(segment) && segment.to_string_lossy().ends_with(SEALED_SUFFIX);
    let Some(part) = segment.parent().filter(|_| is_own) else {
        return Ok(Salvage::Refused("its name is not that of a sealed segment"));
    };
    if part.join(RESTORED_NAME).exists() {
        return Ok(Salvage::Refused("only `sluice store restore` changes a restored copy"));
    }
    let _lock = lock(part, must_stop)?;

    // The first reading can have failed in memory, or in a cable.
    _ = File::open(segment).and_then(file::drop_cache);
    let sealed_bytes = size_at_seal(part, segment);
    let Some(remains) = Remains::open(segment, sealed_bytes.is_some())? else {
        return Ok(Salvage::Refused("it is another segment, or has an unknown format"));
    };
    if remains.condition(must_stop)? == Condition::Sound {
        return Ok(Salvage::NotNeeded);
    }

    let failed = |source| StoreError::io("write a copy of", segment, source);
    let metadata = remains.file.metadata().map_err(failed)?;
    if file::space(part).map_err(failed)?.available_bytes < metadata.len() {
        // A capture on the same disk must not find it full.
        return Err(failed(io::Error::from_raw_os_error(libc::ENOSPC)));
    }

    let mut new = AtomicFile::create(&temporary_path(segment)).map_err(failed)?;
    let mut writer = SegmentWriter::begin(new.file(), &remains).map_err(failed)?;
    for block in remains.blocks(must_stop) {
        let Some(block) = block? else { continue };
        writer.add(&block).map_err(failed)?;
    }

    let of_originals = originals(segment).filter_map(|path| Some(path.metadata().ok()?.len()));
    writer.finish(&Vec::from_iter(of_originals.chain(sealed_bytes).chain([metadata.len()]))).map_err(failed)?;
    inherit(new.file(), &metadata).map_err(failed)?;

    // Retention deletes the temporary file before the segment. So neither step can bring a deleted segment back.
    let original = keep_original(segment)?;
    new.commit(segment, Durability::DataAndName).map_err(failed)?;
    Ok(Salvage::Done(original))
}

/// Whether the store has sealed a segment of this name.
pub fn is_in_manifest(segment: &Path) -> bool {
    segment.parent().and_then(|part| size_at_seal(part, segment)).is_some()
}

fn check_stop(path: &Path, must_stop: MustStop<'_>) -> Result<(), StoreError> {
    if must_stop() { Err(StoreError::io("test", path, io::ErrorKind::Interrupted.into())) } else { Ok(()) }
}

fn lock(part: &Path, must_stop: MustStop<'_>) -> Result<file::Lock, StoreError> {
    loop {
        check_stop(part, must_stop)?;
        match file::lock_name(&part.join(LOCK_NAME)).map_err(|source| StoreError::io("lock", part, source))? {
            Some(lock) => return Ok(lock),
            None => clock::sleep(LOCK_PAUSE),
        }
    }
}

/// `None` if the manifest does not describe the segment.
fn size_at_seal(part: &Path, segment: &Path) -> Option<u64> {
    let name = name_of(segment)?;
    let mut subjects = Spans::open(part).ok()?.heads.all.into_iter().map(|head| head.subject);
    subjects.find(|subject| subject.is_segment() && subject.edge.name() == name).map(|subject| subject.file_bytes)
}

/// Gives the copy the original's readers, and its age for retention.
fn inherit(copy: &File, original: &Metadata) -> io::Result<()> {
    // Only root can give a file away. Each user can choose among the own groups (chown(2)).
    _ = fchown(copy, Some(original.uid()), Some(original.gid())).or_else(|_| fchown(copy, None, Some(original.gid())));
    copy.set_permissions(original.permissions())?;
    copy.set_modified(original.modified()?)?;
    copy.sync_all()
}

/// Gives the segment a second name, so that its first one never leads to nothing.
fn keep_original(segment: &Path) -> Result<PathBuf, StoreError> {
    let inode = |path: &Path| path.symlink_metadata().ok().map(|metadata| metadata.ino());
    // A power cut can have left that name.
    let is_usable = |path: &PathBuf| inode(path).is_none_or(|own| Some(own) == inode(segment));
    let original = original_paths(segment).find(is_usable).expect("the names do not end");

    if inode(&original).is_none() {
        fs::hard_link(segment, &original).map_err(|source| StoreError::io("keep the original of", segment, source))?;
    }
    sync_parent(segment).map(|()| original)
}
