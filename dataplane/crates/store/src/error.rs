//! The errors of a store.

use std::io;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::sys::io_uring::RingError;
use sluice_base::units::counted;
use sluice_base::wire::tri::BlockError;

/// An error of the store.
#[derive(thiserror::Error, Debug)]
pub enum StoreError {
    /// A file operation failed.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The file is no segment.
    #[error("{}: at byte {offset}: {source}", path.display())]
    Format {
        /// The file.
        path: PathBuf,
        /// First byte.
        offset: u64,
        /// The damage.
        source: BlockError,
    },
    /// A segment that a crash left, and that this version cannot read. The file stays as it is.
    #[error(
        "{}: its first block: {source}; the file was not changed: read it with the version that wrote it, \
         or move it away",
        path.display()
    )]
    Kept {
        /// The file.
        path: PathBuf,
        /// The damage.
        source: BlockError,
    },
    /// Another process writes to the store.
    #[error("store {}: another process writes to it: stop that process, or choose another directory", .0.display())]
    Locked(
        /// The directory or file.
        PathBuf,
    ),
    /// A retention limit that no deletion can reach.
    #[error(
        "store {}: {least} bytes must stay free, but its file system has only {total}: set a lower limit",
        path.display()
    )]
    Unreachable {
        /// The directory.
        path: PathBuf,
        /// Bytes that must stay free.
        least: u64,
        /// Bytes of the file system.
        total: u64,
    },
    /// A file that must not be overwritten.
    #[error("{} exists: remove it, or choose another name", .0.display())]
    Exists(
        /// The file.
        PathBuf,
    ),
    /// Neither a directory nor a `.tri` file.
    #[error("{}: no .tri segment found", .0.display())]
    NoStore(
        /// The directory or file.
        PathBuf,
    ),
    /// io_uring is not available.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// Records were lost, because the disk made no progress.
    #[error("store {}: {} lost ({cause})", path.display(), counted(*records, "record"))]
    Lost {
        /// The directory or file.
        path: PathBuf,
        /// Records lost.
        records: u64,
        /// Why.
        cause: String,
    },
    /// An export file does not have the exported records.
    #[error("{}: {} read back, {written} written", path.display(), counted(*found, "record"))]
    Export {
        /// The file.
        path: PathBuf,
        /// Records written.
        written: u64,
        /// Records found.
        found: u64,
    },
    /// No stream matches, or more than one does.
    #[error("{}", stream_text(wanted, candidates))]
    Stream {
        /// The text that the user gave.
        wanted: String,
        /// The streams that match; all streams if none matches.
        candidates: Vec<String>,
    },
    /// Records that a format cannot store.
    #[error("{0}")]
    Unsupported(
        /// The reason and the next step.
        String,
    ),
}

/// Most streams that a message names.
pub(crate) const STREAMS_SHOWN: usize = 10;

fn stream_text(wanted: &str, candidates: &[String]) -> String {
    match (wanted, candidates.len()) {
        (_, 0) => format!("stream {wanted:?}: the store has no streams"),
        ("", streams) => format!("the store has {streams} streams: give one of: {}", some_keys(candidates)),
        _ => format!("stream {wanted:?}: give one of: {}", some_keys(candidates)),
    }
}

/// The first keys, and the number of the others.
pub fn some_keys(keys: &[String]) -> String {
    let (shown, others) = keys.split_at(keys.len().min(STREAMS_SHOWN));
    match others.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

impl StoreError {
    /// A failed file operation.
    pub fn io(what: &'static str, path: &Path, source: io::Error) -> StoreError {
        StoreError::Io { what, path: path.into(), source }
    }

    /// Whether the host lacks descriptors or memory. That says nothing about the file.
    #[doc(hidden)]
    pub fn is_shortage(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if file::is_shortage(source))
    }

    /// Whether the file or directory does not exist.
    #[doc(hidden)]
    pub fn is_not_found(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Bytes with a wrong format.
    pub fn format(path: &Path, offset: u64, source: BlockError) -> StoreError {
        StoreError::Format { path: path.into(), offset, source }
    }
}
