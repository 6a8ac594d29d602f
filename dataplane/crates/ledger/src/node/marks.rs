//! The files about the node, beside the segments. Their names have the facts, because an empty file needs no block of a full disk.
//!
//! All calls block.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::{file, modes};
use sluice_base::units::NANOS_PER_SECOND;

use super::log_parser::{Cause, Failure};

/// With a cause's label. The file has the text, if the disk has room.
const FAILED: &str = "node-failed-";
/// With the first ledger that a full disk does not delete.
const KEEPS: &str = "node-keeps-";
/// `ledger reset` or `ledger take-back` has run, and the node is not rebuilt yet.
pub(crate) const RESET: &str = "node-reset";
/// A failure's text has three short lines of the node.
const TEXT_BYTES_MAX: u64 = 16 << 10;

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// When a file was written, ns since the Unix epoch.
pub(super) fn written_ns(path: &Path) -> Option<i64> {
    let file = path.metadata().ok()?;
    Some(file.mtime().saturating_mul(NANOS_PER_SECOND).saturating_add(file.mtime_nsec()))
}

/// The saved failure, and when it was saved.
pub(super) fn load_failure(directory: &Path) -> Option<(Failure, i64)> {
    Cause::LABELS.into_iter().find_map(|(cause, label)| {
        let path = directory.join(format!("{FAILED}{label}"));
        let bytes = file::read_small(&path, TEXT_BYTES_MAX).ok()?;
        let text = if bytes.is_empty() { label.replace('_', " ") } else { String::from_utf8_lossy(&bytes).into() };
        Some((Failure { cause, text: text.replace(char::is_control, " ") }, written_ns(&path)?))
    })
}

pub(super) fn save_failure(directory: &Path, failure: Option<&Failure>) -> io::Result<()> {
    for (cause, label) in Cause::LABELS {
        let path = directory.join(format!("{FAILED}{label}"));
        match failure.filter(|failure| failure.cause == cause) {
            Some(failure) => drop(modes::create_file(&path)?.write_all(failure.text.as_bytes())),
            None => remove(&path)?,
        }
    }
    file::sync_directory(directory)
}

pub(crate) fn floor_path(directory: &Path, floor: u32) -> PathBuf {
    directory.join(format!("{KEEPS}{floor}"))
}

fn floors(directory: &Path) -> io::Result<Vec<u32>> {
    let mut floors = Vec::new();
    for entry in fs::read_dir(directory)? {
        floors.extend(entry?.file_name().to_str().and_then(|name| name.strip_prefix(KEEPS)?.parse::<u32>().ok()));
    }
    Ok(floors)
}

/// The first ledger that a full disk does not delete. A floor before the `oldest` stored ledger has ended.
pub(crate) fn load_floor(directory: &Path, oldest: u32) -> io::Result<Option<u32>> {
    Ok(floors(directory)?.into_iter().filter(|&floor| floor >= oldest).min())
}

pub(crate) fn save_floor(directory: &Path, floor: Option<u32>) -> io::Result<()> {
    floors(directory)?.into_iter().try_for_each(|old| remove(&floor_path(directory, old)))?;
    floor.map(|floor| modes::create_file(&floor_path(directory, floor))).transpose()?;
    file::sync_directory(directory)
}

/// Forgets the node's failures, and lets its next start rebuild it.
pub(crate) fn request_rebuild(directory: &Path) -> io::Result<()> {
    // An earlier file is replaced, because its time counts.
    let path = directory.join(RESET);
    remove(&path)?;
    modes::file_options(&path).create_new(true).open(&path)?;
    save_failure(directory, None)
}

/// As [`request_rebuild`], after all ledgers were deleted.
pub(crate) fn reset(directory: &Path) -> io::Result<()> {
    request_rebuild(directory)?;
    save_floor(directory, None)
}
