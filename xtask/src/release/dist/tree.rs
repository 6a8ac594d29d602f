//! The files to pack. Each file has its final place and permissions, whatever the umask is.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::shell;

/// A folder that represents the root of a file system.
pub struct Tree {
    root: PathBuf,
}

fn error_at(path: &Path) -> impl Fn(std::io::Error) -> String + '_ {
    move |error| format!("{}: {error}", path.display())
}

impl Tree {
    pub fn new(root: PathBuf) -> Result<Tree, String> {
        shell::empty_folder(&root)?;
        Ok(Tree { root })
    }

    /// The files of a Debian package.
    pub fn of_package(package: &Path, root: PathBuf) -> Result<Tree, String> {
        let tree = Tree::new(root)?;
        shell::quiet(shell::command("dpkg-deb").arg("--extract").args([package, tree.root()]))?;
        Ok(tree)
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The path of `inside` for this process.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.root.join(inside)
    }

    pub fn put(&self, source: &Path, inside: &str, mode: u32) -> Result<(), String> {
        let bytes = std::fs::read(source).map_err(error_at(source))?;
        self.write_bytes(inside, &bytes, mode)
    }

    pub fn write(&self, inside: &str, text: &str, mode: u32) -> Result<(), String> {
        self.write_bytes(inside, text.as_bytes(), mode)
    }

    fn write_bytes(&self, inside: &str, bytes: &[u8], mode: u32) -> Result<(), String> {
        let path = self.path(inside);
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).map_err(error_at(folder))?;
        }
        std::fs::write(&path, bytes).map_err(error_at(&path))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).map_err(error_at(&path))
    }

    pub fn link(&self, target: &str, inside: &str) -> Result<(), String> {
        let path = self.path(inside);
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).map_err(error_at(folder))?;
        }
        std::os::unix::fs::symlink(target, &path).map_err(error_at(&path))
    }

    /// Compresses a file, without its name and time.
    pub fn compress(&self, inside: &str) -> Result<(), String> {
        let path = self.path(inside);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).map_err(error_at(&path))?;
        shell::output(shell::command("gzip").args(["-9n"]).arg(path)).map(drop)
    }

    /// Compresses all manual pages, as Debian requires.
    pub fn compress_manual(&self) -> Result<(), String> {
        for section in ["man1", "man8"] {
            let folder = format!("usr/share/man/{section}");
            for name in shell::file_names(&self.path(&folder))? {
                self.compress(&format!("{folder}/{name}"))?;
            }
        }
        Ok(())
    }

    /// All files as (path inside, bytes), sorted, without symbolic links. Also sets the permissions of the folders.
    pub fn files(&self) -> Result<Vec<(String, u64)>, String> {
        let mut files = Vec::new();
        let mut folders = vec![self.root.clone()];
        while let Some(folder) = folders.pop() {
            std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o755)).map_err(error_at(&folder))?;
            for entry in std::fs::read_dir(&folder).map_err(error_at(&folder))? {
                let path = entry.map_err(error_at(&folder))?.path();
                let inside = path.trim_prefix(&self.root).to_string_lossy().into_owned();
                if path.is_symlink() {
                    continue;
                }
                match path.is_dir() {
                    true => folders.push(path),
                    false => files.push((inside, path.metadata().map_err(error_at(&path))?.len())),
                }
            }
        }
        files.sort();
        Ok(files)
    }
}
