//! Reads past the sectors that a disk cannot read, so that each one costs only its own block.

use std::fs::File;
use std::io;

use sluice_base::sys::file::{drop_cache, read_at, set_read_ahead};
use sluice_base::wire::tri::{BlockError, SECTOR_BYTES};

/// Stands for unreadable bytes. Zeros would look like space that was never written.
const FILLER: u8 = 0xa5;
/// A drive can need seconds to give up a sector. After so many in a row, the rest of a request is not tried.
const FAILURES_MAX: u32 = 8;

/// A buffered read gives EIO (`filemap_read_folio` in mm/filemap.c). ext4 and XFS have two more codes for damaged metadata.
pub(crate) fn is_bad_sector(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN))
}

impl crate::StoreError {
    pub(crate) fn is_bad_sector(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_bad_sector(source))
    }
}

/// The result of [`read_around`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Read {
    pub bytes: usize,
    pub has_bad_sector: bool,
}

impl Read {
    /// The true cause of an error in these bytes.
    pub fn cause_of(self, error: BlockError) -> BlockError {
        if self.has_bad_sector { BlockError::Unreadable } else { error }
    }
}

/// As [`read_at`], but overwrites the bytes of a bad sector. So the caller must test their checksums.
pub(crate) fn read_around(file: &File, out: &mut [u8], offset: u64) -> io::Result<Read> {
    match read_at(file, out, offset) {
        Err(error) if is_bad_sector(&error) => {}
        read => return read.map(|bytes| Read { bytes, has_bad_sector: false }),
    }

    // Read-ahead puts many sectors into one folio, which fails as a whole (`page_cache_ra_order` in mm/readahead.c).
    _ = set_read_ahead(file, false).and_then(|()| drop_cache(file));
    let read = read_each_sector(file, out, offset);
    _ = set_read_ahead(file, true);
    read
}

fn read_each_sector(file: &File, out: &mut [u8], offset: u64) -> io::Result<Read> {
    let length = file.metadata()?.len().saturating_sub(offset).min(out.len() as u64) as usize;
    let mut read = Read::default();
    let mut failures = 0;
    while read.bytes < length {
        let at = offset + read.bytes as u64;
        let end = length.min(read.bytes + SECTOR_BYTES - at as usize % SECTOR_BYTES);
        let sector = &mut out[read.bytes..end];
        match (failures < FAILURES_MAX).then(|| read_at(file, sector, at)) {
            Some(Ok(_)) => failures = 0,
            Some(Err(error)) if !is_bad_sector(&error) => return Err(error),
            _ => {
                sector.fill(FILLER);
                read.has_bad_sector = true;
                failures += 1;
            }
        }
        read.bytes = end;
    }
    Ok(read)
}
