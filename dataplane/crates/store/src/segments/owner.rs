//! Makes the files of a command usable for the service that writes the store. The manifest shows its user.

use std::fs::{File, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use sluice_base::sys::file;
use sluice_base::sys::process::privilege::{self, FileUser};

use super::file_list::MANIFEST_NAME;

fn manifest_of(part: &Path) -> Option<Metadata> {
    part.join(MANIFEST_NAME).symlink_metadata().ok().filter(Metadata::is_file)
}

/// Lets root use files as the user who writes a part. `None` if this changes nothing, or if that user cannot write there.
pub fn act_as_writer_of(part: &Path) -> Option<FileUser> {
    let manifest = manifest_of(part).filter(|manifest| privilege::is_root() && manifest.uid() != 0)?;
    let directory = part.metadata().ok()?;
    let write_bit = match () {
        () if directory.uid() == manifest.uid() => 0o200,
        () if directory.gid() == manifest.gid() => 0o020,
        () => 0o002,
    };
    let user = FileUser::assume(manifest.uid(), manifest.gid());
    // A copy can keep its owner, and lie in a folder that only root can enter.
    (directory.mode() & write_bit != 0 && file::open_existing(&part.join(MANIFEST_NAME)).is_ok()).then_some(user)
}

/// Lets the writer of a part read and write a new file, as far as this user can arrange it.
pub(crate) fn give_to_writer_of(part: &Path, file: &File) {
    let Some(manifest) = manifest_of(part) else { return };
    let mut mode = manifest.mode() & 0o666 | 0o600;
    // Only root can give a file away. Each user can choose among the own groups (chown(2)).
    if fchown(file, Some(manifest.uid()), Some(manifest.gid())).is_err() {
        if fchown(file, None, Some(manifest.gid())).is_err() {
            return;
        }
        mode |= 0o060;
    }
    let _ = file.set_permissions(Permissions::from_mode(mode));
}
