//! Work on the manifest and the spans outside a writer: repair and pruning.

use std::path::Path;

use sluice_base::sys::file;

use super::file::ManifestState;
use super::manifest_writer::ManifestWriter;
use crate::StoreError;
use crate::parts;
use crate::parts::later_format::refuse_later_format;
use crate::segments::file_list::list;
use crate::segments::lock::lock_directory;

/// Makes the manifests and spans of a store whole again. It changes no segment, and forgets no loss that it can still read.
/// Returns lines for the user.
pub fn repair(path: &Path, forget_imports: bool) -> Result<Vec<String>, StoreError> {
    refuse_later_format(path)?;

    let mut lines = Vec::new();
    for part in parts::list(path)?.0 {
        let _lock = lock_directory(&part)?;
        let (files, name) = (list(&part)?, part.display());
        let is_absent = matches!(ManifestState::read(&part)?, ManifestState::Nothing);
        if files.is_empty() && is_absent && part == path {
            continue;
        }
        let mut first = ManifestWriter::open(&part, &files)?;
        first.must_rewrite = true;
        first.rewrite_if_due()?;
        first.save(forget_imports)?;
        // The damaged entries are gone now, so their segments are read again.
        let mut manifest_writer = ManifestWriter::open(&part, &files)?;
        while manifest_writer.read_one()? {}
        manifest_writer.state.is_open |= files.iter().any(|file| !file.sealed);
        manifest_writer.save(false)?;
        lines.push(match &first.was_broken {
            Some(why) => format!("{name}: the manifest {why}: made it again; repeat each import that did not end"),
            None if is_absent => format!("{name}: made a manifest from the segments"),
            None => format!("{name}: the manifest is intact; rebuilt its list of ranges"),
        });
        let forgotten = first.state.imports.iter().filter(|_| forget_imports);
        lines.extend(forgotten.map(|import| format!("{name}: forgot the import of {}", import.name)));
    }
    if lines.is_empty() { Err(StoreError::NoStore(path.into())) } else { Ok(lines) }
}

/// Adds the description of a user's own protocol to each part without a writer. Returns whether a part has lacked it.
pub fn describe(store: &Path, protocol: sluice_base::wire::framing::segment::Protocol) -> Result<bool, StoreError> {
    let mut is_new = false;
    for part in parts::list(store)?.0 {
        if ManifestState::read(&part)?.whole().is_none() || file::is_locked(&part).unwrap_or(false) {
            continue;
        }

        let _owner = crate::segments::owner::act_as_writer_of(&part);
        let _lock = lock_directory(&part)?;
        let mut manifest_writer = ManifestWriter::open(&part, &list(&part)?)?;
        if manifest_writer.was_broken.is_none() && manifest_writer.describe(protocol) {
            manifest_writer.save(false)?;
            is_new = true;
        }
    }
    Ok(is_new)
}

/// Notes that the segments up to this number were pruned. A running writer sees that by itself.
pub(crate) fn note_pruned(part: &Path, number: u64) -> Result<(), StoreError> {
    if ManifestState::read(part)?.whole().is_none() || file::is_locked(part).unwrap_or(false) {
        return Ok(());
    }
    let _lock = lock_directory(part)?;
    let mut manifest_writer = ManifestWriter::open(part, &list(part)?)?;
    manifest_writer.forget_below(number.saturating_add(1));
    if manifest_writer.was_broken.is_some() { Ok(()) } else { manifest_writer.save(false) }
}
