//! The lock of a directory of segments. Only its holder changes the files.

use std::path::Path;
use std::time::Duration;

use sluice_base::sys::{clock, file};
use sluice_base::units::quoted_path;

use crate::StoreError;
use crate::segments::file_list::RESTORED_NAME;

/// How often the start tries to lock the directory: a reader can hold the lock for a moment.
const LOCK_TRIES: u32 = 25;

/// A restored copy has the id and the numbers of its archive. So a new segment there would collide with one of the archive.
pub(crate) fn refuse_restored(directory: &Path) -> Result<(), StoreError> {
    if !directory.join(RESTORED_NAME).exists() {
        return Ok(());
    }
    let path = quoted_path(directory);
    Err(StoreError::Unsupported(format!(
        "{path} is a restored copy, which only `sluice store restore` changes. \
         `sluice feed arbitrate {path} --out NEW` makes an ordinary store of it"
    )))
}

/// Refuses a restored copy.
pub(crate) fn lock_directory(directory: &Path) -> Result<file::Lock, StoreError> {
    refuse_restored(directory)?;
    lock_any_directory(directory)
}

pub(crate) fn lock_any_directory(directory: &Path) -> Result<file::Lock, StoreError> {
    for _ in 0..LOCK_TRIES {
        match file::lock_exclusive(directory) {
            Ok(Some(lock)) => return Ok(lock),
            Ok(None) => clock::sleep(Duration::from_millis(10)),
            Err(source) => return Err(StoreError::io("lock", directory, source)),
        }
    }
    Err(StoreError::Locked(directory.into()))
}
