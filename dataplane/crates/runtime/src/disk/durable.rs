//! Files that survive a crash: complete under their name, or not there.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::sys::file;

/// Creates `path` with what `write` writes, and makes its name durable. Until then the file is called `PATH.tmp`; it replaces one that
/// an earlier try left, and stays after an error.
///
/// # Errors
/// The system's.
#[doc(hidden)]
pub fn create_durable(path: &Path, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<File> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".tmp");
    let mut file = File::options().read(true).write(true).create(true).truncate(true).open(&unfinished)?;
    write(&mut file)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    file::sync_directory(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_file_has_its_name_when_it_is_complete() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("name");
        let failed = create_durable(&path, |file| file.write_all(b"half").and(Err(io::ErrorKind::StorageFull.into())));
        assert!(failed.is_err() && !path.exists());
        create_durable(&path, |file| file.write_all(b"all")).expect("written");
        assert_eq!(fs::read(&path).expect("there"), b"all");
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1, "only under its name");
    }
}
