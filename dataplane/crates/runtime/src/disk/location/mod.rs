//! The location of an export or import: a directory, or a bucket of an object store.

#[cfg(feature = "object-store")]
mod busy;
#[cfg(feature = "object-store")]
mod failure;
#[cfg(feature = "object-store")]
mod large_request;
#[cfg(feature = "object-store")]
mod object_store;
#[cfg(feature = "object-store")]
mod parts;
#[cfg(feature = "object-store")]
mod provider;
mod reading;
#[cfg(feature = "object-store")]
mod silence;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{self, AtomicFile, Durability};
use sluice_base::sys::modes;
use sluice_base::wire::url_secrets::without_secrets;

/// Depth of the search for objects in a directory: partitions, and their objects.
const DEPTH: usize = 2;
/// Files are copied in parts of this size. S3 takes 10,000 of at least 5 MiB.
const PART_BYTES: usize = 16 << 20;
/// Why a copy was stopped.
const GIVEN_UP: &str = "stopped, because the appliance stops";
/// URLs of object stores.
const SCHEMES: [&str; 3] = ["s3://", "gs://", "az://"];

/// Why a location cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LocationError {
    /// This build has no object stores.
    #[error("{0}: this build has no object stores: build it with --features object-store")]
    NoBuckets(String),
    /// Another kind of URL.
    #[error("{0}: name a directory, or a URL with file://, s3://, gs:// or az://")]
    Url(String),
    /// An error of a file or directory.
    #[error("{path}: {source}", path = .path.display())]
    Io {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// An error of an object store.
    #[error("{key}: {message}")]
    Store {
        /// The object.
        key: String,
        /// The answer.
        message: String,
        /// Set if the server has answered with an error.
        refusal: Option<Refusal>,
    },
}

/// An object store's answer to a request that has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The HTTP status.
    pub status: u16,
    /// The provider's code, such as `AccessDenied`. Empty if the answer has none.
    pub code: String,
}

impl LocationError {
    /// The user or the credentials lack the right. Google also answers so for an object under a retention policy.
    pub fn is_denied(&self) -> bool {
        let is_of_file = matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied);
        is_of_file || self.refusal().is_some_and(|refusal| refusal.status == 403)
    }

    /// The state of the object forbids the request, as under an immutability policy of Azure.
    pub fn is_conflict(&self) -> bool {
        self.refusal().is_some_and(|refusal| refusal.status == 409)
    }

    /// The object is in cold storage of S3 or Azure. Google reads each class at once.
    pub fn is_cold(&self) -> bool {
        let codes = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
        self.refusal().is_some_and(|refusal| codes.contains(&refusal.code.as_str()))
    }

    fn refusal(&self) -> Option<&Refusal> {
        let Self::Store { refusal, .. } = self else { return None };
        refusal.as_ref()
    }
}

/// See the module's documentation.
pub enum Location {
    /// A directory, or a single file.
    Directory(PathBuf),
    /// A bucket and a prefix in it.
    #[cfg(feature = "object-store")]
    Bucket(object_store::Bucket),
}

impl Location {
    /// The location of a path or URL. Opens no connection.
    ///
    /// # Errors
    /// See [`LocationError`].
    pub fn parse(text: &str) -> Result<Location, LocationError> {
        Location::open(text, false)
    }

    /// As [`Location::parse`], for a caller that tries [`Location::send_opened`] again itself. An outage is reported within seconds.
    pub fn for_files(text: &str) -> Result<Location, LocationError> {
        Location::open(text, true)
    }

    fn open(text: &str, fails_early: bool) -> Result<Location, LocationError> {
        if let Some(path) = text.strip_prefix("file://") {
            return match path.starts_with('/') {
                true => Ok(Location::Directory(path.into())),
                false => Err(LocationError::Url(without_secrets(text))),
            };
        }
        if SCHEMES.iter().any(|scheme| text.starts_with(scheme)) {
            return Location::bucket(text, fails_early);
        }
        match text.split_once("://") {
            Some(_) => Err(LocationError::Url(without_secrets(text))),
            None => Ok(Location::Directory(text.into())),
        }
    }

    #[cfg(feature = "object-store")]
    fn bucket(url: &str, fails_early: bool) -> Result<Location, LocationError> {
        Ok(Location::Bucket(object_store::Bucket::open(url, fails_early)?))
    }

    #[cfg(not(feature = "object-store"))]
    fn bucket(url: &str, _fails_early: bool) -> Result<Location, LocationError> {
        Err(LocationError::NoBuckets(without_secrets(url)))
    }

    /// Its absolute path or its URL, and the server that the environment names. It does not read a file system.
    pub fn identity(&self) -> (String, String) {
        match self {
            Location::Directory(path) => {
                let whole = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                (whole.components().collect::<PathBuf>().display().to_string(), String::new())
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.identity(),
        }
    }

    /// Why the server of a bucket will refuse every upload. An outage is no refusal.
    pub fn refusal(&self) -> Option<&'static str> {
        match self {
            Location::Directory(_) => None,
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.refusal(),
        }
    }

    /// The directory; `None` for a bucket.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Location::Directory(path) => Some(path),
            #[cfg(feature = "object-store")]
            Location::Bucket(_) => None,
        }
    }

    /// The keys of all objects, unordered.
    ///
    /// # Errors
    /// The directory's or the store's.
    pub fn list(&self) -> Result<Vec<String>, LocationError> {
        match self {
            Location::Directory(path) => {
                let mut keys = Vec::new();
                walk(path, "", DEPTH, &mut keys)?;
                Ok(keys)
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.list(),
        }
    }

    /// The names of the objects and of the folders in one folder, unordered. The top is `""`. A missing folder is empty.
    pub fn list_folder(&self, folder: &str) -> Result<(Vec<String>, Vec<String>), LocationError> {
        match self {
            Location::Directory(path) => {
                let path = path.join(folder);
                entries(&path).map_err(|source| LocationError::Io { path, source })
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.list_folder(folder),
        }
    }

    /// An object's bytes; `None` without an object of this key.
    ///
    /// # Errors
    /// The file's or the store's.
    pub fn get(&self, key: &str) -> Result<Option<Vec<u8>>, LocationError> {
        match self {
            Location::Directory(path) => {
                let path = path.join(key);
                match fs::read(&path) {
                    Ok(bytes) => Ok(Some(bytes)),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                    Err(source) => Err(LocationError::Io { path, source }),
                }
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.get(key),
        }
    }

    /// The next objects to read, in order: a store fetches some of them ahead.
    pub fn fetch_ahead(&self, _keys: &[String]) {
        #[cfg(feature = "object-store")]
        if let Location::Bucket(bucket) = self {
            bucket.fetch_ahead(_keys);
        }
    }

    /// Writes or replaces an object. It is complete and durable before it has its name.
    ///
    /// # Errors
    /// The file's or the store's.
    pub fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), LocationError> {
        self.put_beside(key, bytes, true)
    }

    /// Copies a file of any size, which is open at its start. The object has its name only when it is complete.
    /// Stops when `is_over` returns true, and calls `on_part` after each part.
    pub fn send_opened(
        &self,
        key: &str,
        opened: File,
        is_over: &dyn Fn() -> bool,
        _on_part: &dyn Fn(),
    ) -> Result<(), LocationError> {
        match self {
            Location::Directory(path) => {
                let path = path.join(key);
                copy(opened, &path, is_over).map_err(|source| LocationError::Io { path, source })
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.put_file(key, opened, is_over, _on_part),
        }
    }

    /// As [`Location::put`], but safe for the files of other programs. It replaces an existing `KEY.tmp` only with `force`, or if it is from a
    /// killed export.
    ///
    /// # Errors
    /// As [`Location::put`]; [`io::ErrorKind::AlreadyExists`] for a file of another program.
    pub fn put_beside(&self, key: &str, bytes: Vec<u8>, force: bool) -> Result<(), LocationError> {
        match self {
            Location::Directory(path) => {
                let path = path.join(key);
                put(&path, &bytes, force, true).map(drop).map_err(|source| LocationError::Io { path, source })
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.put(key, bytes),
        }
    }

    /// Writes an object, in a bucket with its metadata. False: it exists, and stays because `replace` is not set.
    pub fn create(
        &self,
        key: &str,
        bytes: Vec<u8>,
        _metadata: &[(&'static str, String)],
        replace: bool,
    ) -> Result<bool, LocationError> {
        match self {
            Location::Directory(path) => {
                let path = path.join(key);
                // Only an export gives an unfinished file the name of such an object.
                put(&path, &bytes, true, replace).map_err(|source| LocationError::Io { path, source })
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.create(key, bytes, _metadata, replace),
        }
    }

    /// Deletes an object, if it exists. And the two folders above it, if they are empty then.
    pub fn remove(&self, key: &str) -> Result<(), LocationError> {
        match self {
            Location::Directory(top) => {
                let path = top.join(key);
                match fs::remove_file(&path) {
                    Err(source) if source.kind() != io::ErrorKind::NotFound => Err(LocationError::Io { path, source }),
                    _ => {
                        let _ = path.ancestors().skip(1).take(2).try_for_each(fs::remove_dir);
                        Ok(())
                    }
                }
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.remove(key),
        }
    }

    /// Makes the names of some objects durable.
    pub fn sync_folders_of(&self, keys: impl Iterator<Item = String>) -> Result<(), LocationError> {
        let Some(top) = self.directory() else { return Ok(()) };
        let folders = keys.filter_map(|key| Some(top.join(key.rsplit_once('/')?.0)));
        for path in folders.chain([top.to_path_buf()]).collect::<BTreeSet<PathBuf>>() {
            File::open(&path)
                .and_then(|folder| folder.sync_all())
                .map_err(|source| LocationError::Io { path, source })?;
        }
        Ok(())
    }

    /// Makes the names of all written objects durable.
    ///
    /// # Errors
    /// The directory's.
    pub fn sync(&self) -> Result<(), LocationError> {
        let Some(path) = self.directory() else { return Ok(()) };
        let failed = |source| LocationError::Io { path: path.into(), source };
        for entry in fs::read_dir(path).map_err(failed)? {
            let inside = entry.map_err(failed)?.path();
            if inside.is_dir() {
                File::open(&inside).and_then(|directory| directory.sync_all()).map_err(failed)?;
            }
        }
        File::open(path).and_then(|directory| directory.sync_all()).map_err(failed)
    }

    /// Its name, for messages.
    pub fn name(&self, key: &str) -> String {
        match self {
            Location::Directory(path) => path.join(key).display().to_string(),
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.name(key),
        }
    }
}

/// The error for an object above its size limit.
fn too_large(bytes_max: u64) -> io::Error {
    let what = format!(
        "the object is larger than its limit of {bytes_max} bytes: restore an earlier version of it, or move it away"
    );
    io::Error::new(io::ErrorKind::FileTooLarge, what)
}

fn walk(directory: &Path, prefix: &str, depth: usize, keys: &mut Vec<String>) -> Result<(), LocationError> {
    let failed = |source| LocationError::Io { path: directory.into(), source };
    for entry in fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        let key = format!("{prefix}{name}");
        if !entry.path().is_dir() {
            keys.push(key);
        } else if depth > 1 {
            walk(&entry.path(), &format!("{key}/"), depth - 1, keys)?;
        }
    }
    Ok(())
}

/// The names of the files and of the directories in a directory.
fn entries(directory: &Path) -> io::Result<(Vec<String>, Vec<String>)> {
    let (mut files, mut folders) = (Vec::new(), Vec::new());
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((files, folders)),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let kind = entry.file_type()?;
        let is_folder = kind.is_dir() || kind.is_symlink() && entry.path().is_dir();
        if is_folder { &mut folders } else { &mut files }.extend(entry.file_name().into_string());
    }
    Ok((files, folders))
}

/// Writes a file through `PATH.tmp`. `force` allows any content there. False: the file exists, and `replace` is not set.
fn put(path: &Path, bytes: &[u8], force: bool, replace: bool) -> io::Result<bool> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    modes::create_folder(directory)?;
    let unfinished = durable::with_suffix(path, ".tmp");
    if !force && !is_begun(&unfinished, bytes)? {
        let what =
            format!("{} belongs to another program: remove it, or replace it with --force", unfinished.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, what));
    }
    let mut new = locked(&unfinished)?;
    if !replace && path.try_exists()? {
        return Ok(false);
    }
    new.file().write_all(bytes)?;
    new.commit(path, Durability::Data).map(|_| true)
}

/// Opens or creates an unfinished file, waits until no other export writes it, and empties it.
pub fn locked(path: &Path) -> io::Result<AtomicFile> {
    let file = loop {
        let file = modes::file_options(path).open(path)?;
        // Some file systems have no locks. One export at a time is safe there too.
        if file.lock().is_err() {
            break file;
        }
        // The other export has renamed or deleted the file that it had locked.
        match fs::metadata(path) {
            Ok(named) if named.ino() == file.metadata()?.ino() => break file,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    };
    let mut new = AtomicFile::adopt(file, path);
    new.file().set_len(0)?;
    Ok(new)
}

/// Copies a file in parts. Between them `is_over` can stop it.
fn copy(mut from: File, to: &Path, is_over: &dyn Fn() -> bool) -> io::Result<()> {
    let directory = to.parent().ok_or(io::ErrorKind::InvalidInput)?;
    modes::create_folder(directory)?;
    let mut new = AtomicFile::create(&durable::with_suffix(to, ".tmp"))?;
    while io::copy(&mut (&mut from).take(PART_BYTES as u64), new.file())? > 0 {
        if is_over() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, GIVEN_UP));
        }
    }
    // The caller may delete its file now, so the name must be durable.
    new.commit(to, Durability::DataAndName).map(drop)
}

/// Whether two paths name the same file or directory.
pub fn is_same(one: &Path, other: &Path) -> bool {
    let absolute = |path: &Path| std::path::absolute(path).map(|path| path.components().collect::<PathBuf>());
    if let (Ok(one), Ok(other)) = (absolute(one), absolute(other))
        && one == other
    {
        return true;
    }
    match (std::fs::metadata(one), std::fs::metadata(other)) {
        (Ok(one), Ok(other)) => (one.dev(), one.ino()) == (other.dev(), other.ino()),
        _ => false,
    }
}

/// Whether a killed export may have left this file: it does not exist, or has the first of these bytes.
fn is_begun(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Ok(there) if !there.is_file() || there.len() > bytes.len() as u64 => Ok(false),
        _ => Ok(bytes.starts_with(&fs::read(path)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stores_objects_with_their_keys() {
        let path = tempfile::tempdir().expect("a directory");
        let url = format!("file://{}", path.path().display());
        let place = Location::parse(&url).expect("a place");
        place.put("a/b.xdr.zst", b"one".to_vec()).expect("written");
        place.put("a/b.xdr.zst", b"two".to_vec()).expect("replaced");
        place.put("c", b"three".to_vec()).expect("written");
        let mut keys = place.list().expect("listed");
        keys.sort();
        assert_eq!(keys, ["a/b.xdr.zst", "c"]);
        assert_eq!(place.get("a/b.xdr.zst").expect("read").as_deref(), Some(&b"two"[..]));
        assert_eq!(place.get("x").expect("read"), None);
    }

    #[test]
    fn wrong_locations_are_refused() {
        for text in ["http://x", "file://relative", "ftp://x/y"] {
            assert!(matches!(Location::parse(text), Err(LocationError::Url(_))), "{text}");
        }
        #[cfg(not(feature = "object-store"))]
        for text in ["s3://bucket/prefix", "gs://bucket", "az://container"] {
            let error = Location::parse(text).err().expect("refused").to_string();
            assert!(error.contains("--features object-store"), "{error}");
        }
    }
}
