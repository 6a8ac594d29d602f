//! The files beside a salvaged segment: its damaged originals, and a copy that is still being written. No listing shows them.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::with_suffix;

const ORIGINAL_SUFFIX: &str = ".damaged";

pub(crate) fn temporary_path(segment: &Path) -> PathBuf {
    with_suffix(segment, ".salvage")
}

/// `X.tri.damaged`, then `X.tri.damaged2` and so on, because a copy can become damaged too.
pub(crate) fn original_paths(segment: &Path) -> impl Iterator<Item = PathBuf> {
    let later = (2_u32..).map(|nth| format!("{ORIGINAL_SUFFIX}{nth}"));
    std::iter::once(ORIGINAL_SUFFIX.into()).chain(later).map(|suffix| with_suffix(segment, &suffix))
}

/// Those that exist, the oldest first.
pub(crate) fn originals(segment: &Path) -> impl Iterator<Item = PathBuf> {
    original_paths(segment).take_while(|path| path.symlink_metadata().is_ok())
}

/// Whether a segment is the copy of a damaged one.
pub fn is_salvaged(segment: &Path) -> bool {
    originals(segment).next().is_some()
}

/// The salvaged segments of a directory.
pub(crate) fn salvaged_in(directory: &Path) -> HashSet<PathBuf> {
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter_map(|name| Some(directory.join(name.to_str()?.strip_suffix(ORIGINAL_SUFFIX)?))).collect()
}

/// Deletes all of them. Returns whether there was an original.
pub(crate) fn remove_beside(segment: &Path) -> bool {
    _ = fs::remove_file(temporary_path(segment));

    let all = Vec::from_iter(originals(segment));
    all.iter().rev().for_each(|path| _ = fs::remove_file(path));
    !all.is_empty()
}
