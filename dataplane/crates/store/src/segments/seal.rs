//! Seals a segment: writes its footer, makes it durable, and gives it its final name.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;

use crate::StoreError;
use crate::segments::file_list::{PARTIAL_SUFFIX, SEALED_SUFFIX};

/// The step of a seal that can fail for lack of space.
pub(crate) const WRITE_FOOTER: &str = "write the footer of";

/// The name of a segment while it is being written.
pub fn partial_path(sealed: &Path) -> PathBuf {
    let mut name = sealed.as_os_str().to_os_string();
    name.push(&PARTIAL_SUFFIX[SEALED_SUFFIX.len()..]);
    name.into()
}

/// Writes `footer` at `end`, cuts the file after it, and renames `path` to `sealed`.
pub(crate) fn seal(file: &File, path: &Path, sealed: &Path, footer: &[u8], end: u64) -> Result<(), StoreError> {
    let io = |what| move |source| StoreError::io(what, path, source);
    let written = write_aligned(file, footer, end);
    // Readers use the footer from here on. They need not read all blocks during the sync, which can take long.
    let cut = written.as_ref().map_or(Ok(()), |()| file.set_len(end + footer.len() as u64));
    // The blocks become durable even if the footer finds no space.
    file.sync_all().inspect_err(|_| forget_unwritten(file)).map_err(io("sync"))?;
    written.map_err(io(WRITE_FOOTER))?;
    cut.map_err(io("cut"))?;
    if sealed.exists() {
        return Err(StoreError::Exists(sealed.into()));
    }
    fs::rename(path, sealed).map_err(io("rename"))?;
    sync_parent(sealed)
}

/// Lets readers see what the disk has after a failed sync. The kernel keeps the pages that it could not write, and takes them for clean.
pub(crate) fn forget_unwritten(file: &File) {
    // Only clean pages can be dropped. The caller has an error to report already.
    _ = file.sync_all();
    _ = file::drop_cache(file);
}

pub(crate) fn sync_parent(path: &Path) -> Result<(), StoreError> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    file::sync_directory(parent).map_err(|source| StoreError::io("sync", parent, source))
}

pub(crate) fn write_aligned(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut aligned = file::AlignedBuffer::new(bytes.len())?;
    aligned[..bytes.len()].copy_from_slice(bytes);
    file::write_all_at(file, &aligned, offset)
}
