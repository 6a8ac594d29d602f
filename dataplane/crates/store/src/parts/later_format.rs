//! Keeps writers out of a store that has a segment of a later release.
//!
//! This release cannot see the runs of such a segment. So it would use their numbers again, and record their messages as lost.

use std::fs::File;
use std::io;
use std::path::Path;

use sluice_base::sys::file::read_at;
use sluice_base::wire::tri::{Format, SECTOR_BYTES};

use crate::segments::file_list::segment_paths;
use crate::{StoreError, parts};

/// Reads the header of each segment in all parts of a store. Call it before the first change.
pub fn refuse_later_format(store: &Path) -> Result<(), StoreError> {
    for part in parts::list(store)?.0 {
        // The caller reports a directory that it cannot read.
        segment_paths(&part).unwrap_or_default().iter().try_for_each(|segment| refuse_segment(segment))?;
    }
    Ok(())
}

/// The same for a capture, which loses packets while it starts. It skips the segments in the index, except the newest of each part.
pub(crate) fn refuse_later_format_at_start(store: &Path) -> Result<(), StoreError> {
    for part in parts::list(store)?.0 {
        let index = crate::segments::index_file::IndexedSegments::read(&part);
        let mut segments = segment_paths(&part).unwrap_or_default();
        let newest = segments.pop();
        segments.retain(|segment| !index.has(segment));
        segments.iter().chain(&newest).try_for_each(|segment| refuse_segment(segment))?;
    }
    Ok(())
}

/// A file that cannot be read passes. It is damaged, and others deal with that.
pub(crate) fn refuse_segment(segment: &Path) -> Result<(), StoreError> {
    let mut sector = [0; SECTOR_BYTES];
    let have = File::open(segment).and_then(|file| read_at(&file, &mut sector, 0)).unwrap_or(0);
    let Some(version) = Format::unknown_version(&sector[..have]) else { return Ok(()) };

    let why = format!(
        "its format is {version}, which this version of sluice cannot read. Nothing was changed: \
         use the version that wrote it, or another directory"
    );
    Err(StoreError::io("change the store of", segment, io::Error::new(io::ErrorKind::Unsupported, why)))
}
