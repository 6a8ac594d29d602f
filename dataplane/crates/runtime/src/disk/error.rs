//! Why an output is not written.

use std::io;
use std::path::PathBuf;

/// Why an output is not written.
#[derive(thiserror::Error, Debug)]
pub enum OutputError {
    /// The path cannot be an output, or has a file that must stay.
    #[error("{path}: {what}")]
    Refused {
        path: PathBuf,
        /// The cause, and what to do.
        what: String,
    },
    /// An error of the system.
    #[error("{path}: {error}{}", hint(error))]
    Io { path: PathBuf, error: io::Error },
}

/// The next step after a system error.
fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ": the incomplete file was removed; free some space, or write to another disk"
        }
        io::ErrorKind::NotFound => ": create its directory first",
        io::ErrorKind::PermissionDenied => ": this user may not write to its directory",
        _ => "",
    }
}

/// Device and inode of a file: the same through every path.
pub(super) type Identity = (u64, u64);
