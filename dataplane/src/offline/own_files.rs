//! Recognises the files that sluice writes, by their names.

use std::fs;
use std::path::{Path, PathBuf};

use sluice_store::has_parts;
use sluice_store::retention::{PARTIAL_SUFFIX, SEALED_SUFFIX};

const LEDGERS_SUFFIX: &str = ".ledgers";

/// Whether sluice has written this folder: a store, or a directory of ledgers.
pub(super) fn is_own_folder(path: &Path) -> bool {
    let is_own = |entry: PathBuf| is_segment(&entry) || has_ledgers(&entry);
    has_parts(path) || fs::read_dir(path).into_iter().flatten().flatten().any(|entry| is_own(entry.path()))
}

pub(crate) fn is_segment(path: &Path) -> bool {
    has_suffix(path, SEALED_SUFFIX) || has_suffix(path, PARTIAL_SUFFIX)
}

pub(super) fn has_ledgers(path: &Path) -> bool {
    has_suffix(path, LEDGERS_SUFFIX)
}

fn has_suffix(path: &Path, suffix: &str) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().ends_with(suffix))
}
