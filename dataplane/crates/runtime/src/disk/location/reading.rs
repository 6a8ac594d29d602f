//! Reads a piece of a large folder, or of a large object. Several threads can do so at once.

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{Location, LocationError, entries, too_large};

impl Location {
    /// The entries of a folder whose names lie strictly between two texts, unordered. An object has its size, and a folder `None`.
    pub fn list_between(
        &self,
        folder: &str,
        after: &str,
        before: &str,
    ) -> Result<Vec<(String, Option<u64>)>, LocationError> {
        let is_between = |name: &String| after < name.as_str() && name.as_str() < before;
        match self {
            Location::Directory(top) => {
                let path = top.join(folder);
                let (files, folders) =
                    entries(&path).map_err(|source| LocationError::Io { path: path.clone(), source })?;
                let sized = |name: String| fs::metadata(path.join(&name)).ok().map(|file| (name, Some(file.len())));
                let folders = folders.into_iter().filter(is_between).map(|name| (name, None));
                Ok(files.into_iter().filter(is_between).filter_map(sized).chain(folders).collect())
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => {
                Ok(bucket.list_pages(folder, after, before)?.into_iter().filter(|entry| is_between(&entry.0)).collect())
            }
        }
    }

    /// As [`Location::get`], but refuses a larger object before it takes the memory for it.
    pub fn get_within(&self, key: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, LocationError> {
        match self {
            Location::Directory(top) => {
                let path = top.join(key);
                match read_within(&path, bytes_max) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                    read => read.map(Some).map_err(|source| LocationError::Io { path, source }),
                }
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.get_within(key, bytes_max),
        }
    }

    /// Exactly these bytes of an object.
    pub fn get_range(&self, key: &str, range: Range<u64>) -> Result<Vec<u8>, LocationError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        match self {
            Location::Directory(top) => {
                let path = top.join(key);
                let mut bytes = vec![0; (range.end - range.start) as usize];
                let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, range.start));
                read.map(|()| bytes).map_err(|source| LocationError::Io { path, source })
            }
            #[cfg(feature = "object-store")]
            Location::Bucket(bucket) => bucket.get_range(key, range),
        }
    }
}

fn read_within(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    if size > bytes_max {
        return Err(too_large(bytes_max));
    }
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(size as usize)?;
    file.take(size).read_to_end(&mut bytes)?;
    Ok(bytes)
}
