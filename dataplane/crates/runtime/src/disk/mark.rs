//! The mark of an output: an extended attribute with the command, and the file's length and time of change. If a file was changed
//! or copied, the command does not replace it.

use std::ffi::CStr;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sluice_base::sys::marks;

const NAME: &CStr = c"user.sluice.output";
/// The mark of a file that is being written.
const PARTIAL: &str = "partial";

fn text(command: &str, of: &Metadata) -> String {
    format!("{command} {} {}.{:09}", of.len(), of.mtime(), of.mtime_nsec())
}

/// Marks a complete output. A file system may have no marks: then the file's content decides, or `--force`.
pub(crate) fn set(file: &File, command: &str) {
    if let Ok(metadata) = file.metadata() {
        let _ = marks::set_mark(file, NAME, &text(command, &metadata));
    }
}

/// Marks a file that is being written.
pub(crate) fn set_partial(file: &File) {
    let _ = marks::set_mark(file, NAME, PARTIAL);
}

/// Whether a file is an unchanged output of this command.
pub(crate) fn is_of(path: &Path, command: &str) -> bool {
    let metadata = path.metadata();
    metadata.is_ok_and(|metadata| marks::mark(path, NAME) == Some(text(command, &metadata)))
}

/// Whether a killed command left this file.
pub(crate) fn is_partial(path: &Path) -> bool {
    marks::mark(path, NAME).as_deref() == Some(PARTIAL)
}
