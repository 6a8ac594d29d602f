//! Files of `/sys` and `/proc`, of this host or of one that was captured.
//!
//! A captured host is a directory with these files under the same names. The files are copied while they are read, so the copy always has
//! everything that the doctor needs.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use super::host::{ReadError, Reading};

/// The longest file: /proc/interrupts of 512 CPUs and 2,000 interrupts has about 12 MB.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The files below one root.
pub struct HostSnapshot {
    root: PathBuf,
    /// Files that could not be read on the captured host.
    denied: BTreeSet<String>,
    copy: Option<Recording>,
}

/// The directory for copies of the files.
struct Recording {
    to: PathBuf,
    denied: RefCell<BTreeSet<String>>,
    failed: RefCell<Option<String>>,
}

impl HostSnapshot {
    /// The files of this host.
    pub fn live() -> HostSnapshot {
        HostSnapshot { root: PathBuf::from("/"), denied: BTreeSet::new(), copy: None }
    }

    /// The files of a captured host. `denied`: files that could not be read there.
    pub fn captured(root: &Path, denied: impl IntoIterator<Item = String>) -> HostSnapshot {
        HostSnapshot { root: root.to_path_buf(), denied: denied.into_iter().collect(), copy: None }
    }

    /// The files of this host. Each file that is read is also copied to `to`.
    pub fn capturing(to: &Path) -> HostSnapshot {
        let copy = Recording { to: to.to_path_buf(), denied: RefCell::default(), failed: RefCell::default() };
        HostSnapshot { copy: Some(copy), ..HostSnapshot::live() }
    }

    /// The files that could not be read during a capture.
    pub fn finish(self) -> Result<Vec<String>, String> {
        let Some(copy) = self.copy else { return Ok(Vec::new()) };
        match copy.failed.into_inner() {
            Some(failed) => Err(failed),
            None => Ok(copy.denied.into_inner().into_iter().collect()),
        }
    }

    /// A file's text without the white space around it.
    pub fn text(&self, name: &str) -> Reading<String> {
        let text = self.read(name)?;
        self.copied(name, |to| std::fs::write(to, &text));
        Ok(text.trim().to_owned())
    }

    /// A file with one number.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Reading<T> {
        self.text(name)?.parse().map_err(|_| ReadError::Garbled)
    }

    /// A file with a list of CPUs.
    pub fn cpus(&self, name: &str) -> Reading<Vec<usize>> {
        crate::doctor::cpu_list::parse(&self.text(name)?).ok_or(ReadError::Garbled)
    }

    /// Names in a folder, sorted.
    pub fn list(&self, name: &str) -> Reading<Vec<String>> {
        let entries = std::fs::read_dir(self.path(name)?).map_err(|error| self.refused(name, &error))?;
        let mut names: Vec<String> =
            entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort_unstable();
        for entry in &names {
            // An empty file represents the entry, until the entry itself is read.
            self.copied(&format!("{name}/{entry}"), |to| match to.exists() {
                true => Ok(()),
                false => std::fs::write(to, ""),
            });
        }
        Ok(names)
    }

    fn read(&self, name: &str) -> Reading<String> {
        let path = self.path(name)?;
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| self.refused(name, &error))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn path(&self, name: &str) -> Reading<PathBuf> {
        // A path contains names of interfaces and buses. On a captured host these can have any content.
        let plain = name.split('/').all(|part| !part.is_empty() && part != "." && part != "..");
        if !plain {
            return Err(ReadError::Garbled);
        }
        if self.denied.contains(name) {
            return Err(ReadError::Denied);
        }
        Ok(self.root.join(name))
    }

    fn refused(&self, name: &str, error: &std::io::Error) -> ReadError {
        if error.kind() != std::io::ErrorKind::PermissionDenied {
            return ReadError::Absent;
        }
        if let Some(copy) = &self.copy {
            copy.denied.borrow_mut().insert(name.to_owned());
        }
        ReadError::Denied
    }

    fn copied(&self, name: &str, write: impl FnOnce(&Path) -> std::io::Result<()>) {
        let Some(copy) = &self.copy else { return };
        let to = copy.to.join(name);
        // The entry was copied as an empty file, but is a directory.
        for folder in to.ancestors().skip(1).take_while(|folder| folder.starts_with(&copy.to)) {
            if folder.is_file() {
                let _ = std::fs::remove_file(folder);
            }
        }
        let done = to.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| write(&to));
        if let Err(error) = done {
            copy.failed.borrow_mut().get_or_insert(format!("{}: {error}", to.display()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capture_reads_as_what_was_captured() {
        let (host, to) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
        let write = |name: &str, text: &str| {
            let path = host.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            std::fs::write(path, text).expect("written");
        };
        write("sys/a/state0/latency", "10\n");
        write("sys/a/state1/latency", "x");
        let mut tree = HostSnapshot::capturing(to.path());
        tree.root = host.path().to_path_buf();
        let look = |tree: &HostSnapshot| {
            let states = tree.list("sys/a");
            let first = tree.number::<u32>("sys/a/state0/latency");
            let second = tree.number::<u32>("sys/a/state1/latency");
            (states, first, second, tree.text("sys/b"), tree.text("sys/../a"))
        };
        let seen = look(&tree);
        let states = vec!["state0".to_owned(), "state1".to_owned()];
        assert_eq!(
            seen,
            (Ok(states), Ok(10), Err(ReadError::Garbled), Err(ReadError::Absent), Err(ReadError::Garbled))
        );
        assert_eq!(tree.finish(), Ok(vec![]));
        assert_eq!(look(&HostSnapshot::captured(to.path(), [])), seen);
        let denied = HostSnapshot::captured(to.path(), ["sys/a/state0/latency".to_owned()]);
        assert_eq!(denied.number::<u32>("sys/a/state0/latency"), Err(ReadError::Denied));
    }
}
