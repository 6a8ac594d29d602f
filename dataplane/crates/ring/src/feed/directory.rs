//! Prepares the path of `publish`: a ring for one core, or a directory of rings for several.
//!
//! Each start replaces the rings of the last one. With another number of cores they have other names, so they are removed here.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use sluice_base::sys::shared_memory::RingFile;
use sluice_base::wire::parts::parse_ring_name;
use sluice_base::wire::ring::MAGIC;
use sluice_runtime::config::Feed;

use crate::link;

/// The entries of a directory: the rings of parts, and all others. A note stands for its ring, which may be gone.
fn entries(directory: &Path) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let paths: BTreeSet<PathBuf> = paths.map(|path| link::ring_of(&path).unwrap_or(path)).collect();
    paths
        .into_iter()
        .partition(|path| path.file_name().and_then(|name| name.to_str()).and_then(parse_ring_name).is_some())
}

/// The rings of an earlier start that this one does not replace by itself.
fn old_rings(feed: &Feed, path: &Path) -> Vec<PathBuf> {
    let mut old = if path.is_file() { vec![path.into()] } else { entries(path).0 };
    let new = feed.ring_files();
    old.retain(|ring| !new.contains(ring));
    old
}

/// Whether one ring replaces a directory that has only the rings of parts. After a stop, it has only their notes.
fn replaces_directory(feed: &Feed, path: &Path) -> bool {
    feed.ring_files() == [path] && path.is_dir() && !path.is_symlink() && entries(path).1.is_empty()
}

/// The files that the start replaces or removes. Each must be a ring, if it exists.
pub fn replaced(feed: &Feed) -> Vec<PathBuf> {
    match (feed.publish.as_deref(), feed.ring_files()) {
        (Some(path), _) if replaces_directory(feed, path) => old_rings(feed, path),
        (Some(path), new) if new.len() > 1 => [new, old_rings(feed, path)].concat(),
        (_, new) => new,
    }
}

/// Makes room for the feed's rings.
///
/// # Errors
/// An old file is no ring, or another process writes it.
pub fn prepare(feed: &Feed) -> Result<(), String> {
    let Some(path) = feed.publish.as_deref() else { return Ok(()) };
    let (has_parts, was_directory) = (feed.ring_files().len() > 1, replaces_directory(feed, path));
    if !has_parts && !was_directory {
        return Ok(());
    }

    for ring in old_rings(feed, path) {
        RingFile::create(&ring, 0, 0o600, MAGIC).map_err(|error| error.to_string())?.unlink();
        link::remove_note(&ring);
    }
    // A later ring at this path does not follow an earlier one, if parts came between.
    link::remove_note(path);

    let done = if has_parts { fs::create_dir_all(path) } else { fs::remove_dir(path) };
    done.map_err(|error| format!("feed \"{}\": publish: {}: {error}", feed.name, path.display()))
}
