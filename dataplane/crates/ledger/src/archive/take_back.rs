//! Takes back the last stored ledger, which a damaged node may have written. Blocks.
//!
//! Each step is durable before the next, and the ledger leaves its segment last. So after a crash the same call completes the work.

use std::io;
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file;

use super::directory::{DirectoryError, OpenMode, Survey, at};
use super::reader::{ReadError, Reader};
use crate::meta_stream::chain::Hex;
use crate::node::marks;

/// Why a ledger is not taken back.
#[derive(Debug, thiserror::Error)]
pub enum TakeBackError {
    #[error("{} is in use by another sluice process: stop it first", .0.display())]
    Locked(PathBuf),
    #[error("no real ledger is stored; nothing is changed")]
    NoLedger,
    #[error("the last stored ledger is {latest}, not {asked}; nothing is changed")]
    NotLast { asked: u32, latest: u32 },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// Moves the last ledger into a file of its own, and marks the node for a rebuild. Returns that file.
///
/// # Errors
/// See [`TakeBackError`].
pub fn take_back(directory: &Path, sequence: u32) -> Result<PathBuf, TakeBackError> {
    let lock = file::lock_exclusive(directory).map_err(at(directory))?;
    let _lock = lock.ok_or_else(|| TakeBackError::Locked(directory.into()))?;
    let mut reader = Reader::on_demand(directory)?;
    let hash = reader.latest().ok_or(TakeBackError::NoLedger)?.hash;
    let (_, latest) = reader.bounds();
    if latest != sequence {
        return Err(TakeBackError::NotLast { asked: sequence, latest });
    }
    let saved = directory.join(format!("taken-back-{sequence}-{}", Hex(&hash)));
    durable::write(&saved, ".tmp", reader.read(sequence)?.bytes, Durability::DataAndName).map_err(at(&saved))?;
    marks::request_rebuild(directory).map_err(at(directory))?;
    let Survey { segments, files, .. } = Survey::of(directory, OpenMode::Read, 0)?;
    // Several segments can have a copy. Those that are set aside are not in `files`.
    for copy in segments.iter().filter_map(|segment| segment.records.get(sequence)) {
        if let Some(segment) = files.get(&copy.stored.segment) {
            cut(&segment.path, copy.stored.offset).map_err(at(&segment.path))?;
        }
    }
    Ok(saved)
}

/// The segment also loses its table. It is then as after a killed server, and the next writer seals it.
fn cut(segment: &Path, end: u64) -> io::Result<()> {
    let file = file::open_existing(segment)?;
    file.set_len(end)?;
    file.sync_all()
}
