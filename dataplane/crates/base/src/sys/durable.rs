//! Writes a file under a temporary name, and then renames it. Readers see the old file or the complete new one.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The state of a committed file after a power failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// The file can be incomplete. This needs no sync.
    None,
    /// The file is complete, but it can be an earlier one, or missing. This needs one sync.
    Data,
    /// The new file is there. This needs a second sync, of the directory.
    DataAndName,
}

/// A file that does not have its name yet. It is deleted if it is dropped without a commit.
pub struct AtomicFile {
    // Dropped first, so a lock on the file lasts until the name is removed.
    temporary: TemporaryName,
    file: File,
}

struct TemporaryName {
    path: PathBuf,
    remove_on_drop: bool,
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        if self.remove_on_drop {
            // This frees its space on a full disk.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl AtomicFile {
    /// Creates the temporary file. It must be in the directory of the final one, whose mode it follows.
    pub fn create(temporary: &Path) -> io::Result<AtomicFile> {
        AtomicFile::create_with_mode(temporary, super::modes::of_file(temporary))
    }

    /// As [`AtomicFile::create`], with these permissions minus the umask.
    pub fn create_with_mode(temporary: &Path, mode: u32) -> io::Result<AtomicFile> {
        let create = || File::options().read(true).write(true).create_new(true).mode(mode).open(temporary);
        let file = create().or_else(|error| match error.kind() {
            // An old file of a killed process can have another owner or mode.
            ErrorKind::AlreadyExists => fs::remove_file(temporary).and_then(|()| create()),
            _ => Err(error),
        })?;
        Ok(AtomicFile::adopt(file, temporary))
    }

    /// Takes a temporary file that the caller has opened, for example with a lock.
    pub fn adopt(file: File, temporary: &Path) -> AtomicFile {
        AtomicFile { temporary: TemporaryName { path: temporary.into(), remove_on_drop: true }, file }
    }

    /// From now on, the temporary file stays after an error.
    pub fn keep_on_error(&mut self) {
        self.temporary.remove_on_drop = false;
    }

    /// The open file, for reading and writing.
    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Gives the file its name, and replaces an earlier one. Returns the file, which is still open.
    pub fn commit(mut self, path: &Path, durability: Durability) -> io::Result<File> {
        match durability {
            Durability::None => {}
            Durability::Data => self.file.sync_data()?,
            Durability::DataAndName => self.file.sync_all()?,
        }
        fs::rename(&self.temporary.path, path)?;
        self.temporary.remove_on_drop = false;
        if durability == Durability::DataAndName {
            sync_name(path)?;
        }
        Ok(self.file)
    }
}

/// Makes the name of a file durable: syncs its directory.
pub fn sync_name(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory).and_then(|directory| directory.sync_all()).or_else(|error| match error.kind() {
        // Some file systems cannot sync a directory, and some directories can only be written.
        ErrorKind::InvalidInput | ErrorKind::PermissionDenied | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

/// The usual temporary name: `path`, and then a suffix such as `.tmp`.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Creates or replaces `path` with `bytes`. The temporary name is `path` with `suffix`.
pub fn write(path: &Path, suffix: &str, bytes: &[u8], durability: Durability) -> io::Result<()> {
    let mut new = AtomicFile::create(&with_suffix(path, suffix))?;
    new.file().write_all(bytes)?;
    new.commit(path, durability).map(drop)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn a_file_has_its_name_when_it_is_complete() {
        for durability in [Durability::None, Durability::Data, Durability::DataAndName] {
            let directory = tempfile::tempdir().expect("a directory");
            let (path, temporary) = (directory.path().join("name"), directory.path().join("name.tmp"));
            AtomicFile::create(&temporary).expect("created").file().write_all(b"half").expect("written");
            assert!(!path.exists() && !temporary.exists());
            write(&path, ".tmp", b"all", durability).expect("written");
            assert_eq!(fs::read(&path).expect("there"), b"all");
            assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1, "only under its name");
        }
    }

    #[test]
    fn an_old_temporary_file_is_removed_and_not_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let [path, temporary, other] = ["name", "name.tmp", "other"].map(|name| directory.path().join(name));
        fs::write(&other, "other").expect("written");
        symlink(&other, &temporary).expect("linked");
        let new = AtomicFile::create_with_mode(&temporary, 0o600).expect("created");
        new.commit(&path, Durability::None).expect("renamed");
        assert_eq!(fs::metadata(&path).expect("there").mode() & 0o777, 0o600);
        assert_eq!(fs::read(&other).expect("there"), b"other");
    }

    #[test]
    fn a_failed_commit_leaves_the_temporary_file_only_on_request() {
        let directory = tempfile::tempdir().expect("a directory");
        let [path, temporary] = ["name", "name.tmp"].map(|name| directory.path().join(name));
        fs::create_dir(&path).expect("made");
        assert!(write(&path, ".tmp", b"all", Durability::None).is_err() && !temporary.exists());
        let mut new = AtomicFile::create(&temporary).expect("created");
        new.keep_on_error();
        assert!(new.commit(&path, Durability::None).is_err() && temporary.exists());
    }
}
