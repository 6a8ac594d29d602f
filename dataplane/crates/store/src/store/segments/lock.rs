//! The lock of a directory of segments. Only its holder changes the files.

use std::path::Path;
use std::time::Duration;

use crate::store::StoreError;
use crate::sys::{clock, file};

/// How often the start tries to lock the directory: a reader can hold the lock for a moment.
const LOCK_TRIES: u32 = 25;

pub(crate) fn lock_directory(directory: &Path) -> Result<file::Lock, StoreError> {
    for _ in 0..LOCK_TRIES {
        match file::lock_exclusive(directory) {
            Ok(Some(lock)) => return Ok(lock),
            Ok(None) => clock::sleep(Duration::from_millis(10)),
            Err(source) => return Err(StoreError::io("lock", directory, source)),
        }
    }
    Err(StoreError::Locked(directory.into()))
}
