//! Space for rings, which are created in shared memory at the start, and the space that old files have.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_runtime::config::Config;

use super::published_bytes;

/// One ring that `run` creates, and its size.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RingRoom {
    /// The key with its file, as in messages.
    pub key: String,
    /// The file.
    pub path: PathBuf,
    pub bytes: u64,
}

impl RingRoom {
    pub fn directory(&self) -> &Path {
        match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        }
    }
}

/// The rings of feeds, because the file has their size. A mirror's ring has the size of its source.
pub fn rings(config: &Config) -> Vec<RingRoom> {
    let room = |feed: &sluice_runtime::config::Feed| {
        let key = format!("feed \"{}\": publish", feed.name);
        Some(RingRoom { key, path: feed.publish.clone()?, bytes: published_bytes(feed) })
    };
    config.feeds.iter().filter_map(room).collect()
}

/// The disk space of the segments in the directory of a store, or in `data_dir` of a ledger server.
pub fn stored_bytes(directory: &Path) -> u64 {
    /// The most files that are counted.
    const ENTRIES_MAX: usize = 100_000;
    let mut folders = sluice_store::parts_of(directory).map_or_else(|_| vec![directory.into()], |(parts, _)| parts);
    folders.push(directory.join("ledgers"));
    let entries = folders.iter().filter_map(|folder| std::fs::read_dir(folder).ok()).flatten().flatten();
    let is_segment = |entry: &std::fs::DirEntry| {
        entry.file_name().to_string_lossy().split('.').skip(1).any(|part| matches!(part, "tri" | "ledgers"))
    };
    entries.take(ENTRIES_MAX).filter(is_segment).map(|entry| taken_bytes(&entry.path())).sum()
}

/// The disk space of a file; 0 if it does not exist.
pub fn taken_bytes(path: &Path) -> u64 {
    /// The unit of `st_blocks`, for all file systems (stat(2)).
    const STAT_BLOCK_BYTES: u64 = 512;
    std::fs::metadata(path).map_or(0, |file| file.blocks().saturating_mul(STAT_BLOCK_BYTES))
}
