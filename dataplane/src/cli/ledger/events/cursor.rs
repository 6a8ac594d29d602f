//! The file of `--cursor`: one JSON object that is replaced as a whole. docs/formats/ledger.md has its form.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file::read_small;
use sluice_base::text_file;

use super::output::FileOffset;
use crate::cli::Failure;

const VERSION: u32 = 1;
/// Far more than a cursor has.
const BYTES_MAX: u64 = 64 << 10;

/// A host's clock is at most this far behind the network's.
const CLOCK_ERROR_SECONDS: u64 = 3_600;
/// No cursor was written before 2026.
const CURSORS_SINCE_SECONDS: u64 = 1_767_225_600;

#[derive(Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The version of this form. The name tells it from other files.
    events_cursor: u32,
    /// The first ledger whose events may be missing in the output.
    pub(super) next: u32,
    /// The hash of the ledger before it.
    pub(super) previous: Option<String>,
    /// That ledger closed at this time or before it, in seconds since the Unix epoch.
    pub(super) closed: Option<u64>,
    /// Where the events of `next` begin, if the output is a file.
    pub(super) output: Option<FileOffset>,
}

impl Cursor {
    pub(super) fn new(next: u32, previous: Option<String>, closed: Option<u64>, output: Option<FileOffset>) -> Cursor {
        Cursor { events_cursor: VERSION, next, previous, closed, output }
    }
}

pub(super) struct CursorFile {
    path: PathBuf,
    /// `FILE.lock`. The cursor itself cannot have the lock, because it is replaced.
    _lock: File,
}

impl CursorFile {
    /// Locks and reads the file. It has no cursor if it is missing or empty.
    pub(super) fn open(path: &Path) -> Result<(CursorFile, Option<Cursor>), Failure> {
        // A new file would replace a link.
        let path = &path.canonicalize().unwrap_or_else(|_| path.into());
        // Refuse a file that is not a cursor first, so that a wrong path leaves no lock file.
        read(path)?;
        let mut name = path.as_os_str().to_owned();
        name.push(".lock");
        let lock = File::options().append(true).create(true).open(name).map_err(|error| failed(path, &error))?;
        // Any other error means that the file system has no locks.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(failed(path, &"another command uses it: stop that command, or name another file"));
        }
        Ok((CursorFile { path: path.into(), _lock: lock }, read(path)?))
    }

    pub(super) fn write(&self, cursor: &Cursor) -> Result<(), Failure> {
        let line = serde_json::to_string(cursor).map_err(io::Error::from).map(|json| json + "\n");
        let written =
            line.and_then(|line| durable::write(&self.path, ".tmp", line.as_bytes(), Durability::DataAndName));
        written.map(drop).map_err(|error| failed(&self.path, &error))
    }
}

/// An older cursor has no close time. But its ledger closed before the file was written.
fn written_by(path: &Path) -> Option<u64> {
    let written = path.metadata().ok()?.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    // Some archives and images give all files a time near 0.
    Some(written.as_secs())
        .filter(|&seconds| seconds > CURSORS_SINCE_SECONDS)
        .map(|seconds| seconds + CLOCK_ERROR_SECONDS)
}

fn failed(path: &Path, what: &dyn std::fmt::Display) -> Failure {
    Failure::host(format!("--cursor {}: {what}", path.display()))
}

fn read(path: &Path) -> Result<Option<Cursor>, Failure> {
    if path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return Ok(None);
    }
    let refused = |what: &dyn std::fmt::Display| Failure::usage(failed(path, what).message);
    let bytes = read_small(path, BYTES_MAX).map_err(|error| refused(&error))?;
    let text = text_file::decode(&bytes).exact();
    let text =
        text.map_err(|error| refused(&format!("it is no cursor of this command: invalid text at {}", error.place)))?;
    match serde_json::from_str::<Cursor>(&text) {
        _ if bytes.is_empty() => Ok(None),
        Ok(cursor) if cursor.events_cursor == VERSION && cursor.next > 0 => {
            Ok(Some(Cursor { closed: cursor.closed.or_else(|| written_by(path)), ..cursor }))
        }
        Ok(_) => Err(refused(&"its next ledger is 0, or a newer sluice wrote it")),
        Err(error) => Err(refused(&format!("it is no cursor of this command: {error}"))),
    }
}
