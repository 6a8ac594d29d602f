//! One temporary file for all Parquet files of a segment. It has no name, so a crash leaves nothing.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sluice_base::sys::durable::Durability;
use sluice_base::sys::{file, modes};
use sluice_runtime::disk::location::{Location, locked};
use sluice_store::StoreError;

use super::LakeError;

pub(super) struct Spool {
    file: File,
    end: AtomicU64,
    /// For messages.
    pub directory: PathBuf,
}

impl Spool {
    /// In the destination's directory. In that of `TMPDIR` for a bucket, or if the file system has no files without a name.
    /// In the directory of the `input` if `TMPDIR` fails too: a container often has no other place to write.
    pub fn new(place: &Location, input: &Path) -> Result<Arc<Spool>, StoreError> {
        let create = |directory: PathBuf| match file::create_nameless(&directory) {
            Ok(file) => Ok(Arc::new(Spool { file, end: AtomicU64::new(0), directory })),
            Err(source) => Err(StoreError::io("create a temporary file in", &directory, source)),
        };
        let own = place.directory().and_then(|directory| create(directory.into()).ok());
        let folder = Path::new(".").join(input.parent().filter(|_| !input.is_dir()).unwrap_or(input));
        own.map_or_else(|| create(std::env::temp_dir()).or_else(|error| create(folder).map_err(|_| error)), Ok)
    }

    pub fn failed(&self, source: io::Error) -> StoreError {
        StoreError::io("write a temporary file in", &self.directory, source)
    }
}

/// One file in the spool.
pub(super) struct Spooled {
    spool: Arc<Spool>,
    extents: Vec<Range<u64>>,
}

impl Spooled {
    pub fn new(spool: &Arc<Spool>) -> Spooled {
        Spooled { spool: Arc::clone(spool), extents: Vec::new() }
    }

    pub fn bytes(&self) -> u64 {
        self.extents.iter().map(|extent| extent.end - extent.start).sum()
    }

    fn copy_to(&self, to: &mut File) -> io::Result<()> {
        let mut from = &self.spool.file;
        for extent in &self.extents {
            from.seek(SeekFrom::Start(extent.start))?;
            io::copy(&mut from.take(extent.end - extent.start), to)?;
        }
        Ok(())
    }

    /// Writes or replaces the object with this key. It is complete and durable before it has its name.
    pub fn publish(&self, place: &Location, key: &str, is_over: &dyn Fn() -> bool) -> Result<(), LakeError> {
        let Some(top) = place.directory() else {
            let mut whole = file::create_nameless(&self.spool.directory).map_err(|error| self.spool.failed(error))?;
            self.copy_to(&mut whole).and_then(|()| whole.rewind()).map_err(|error| self.spool.failed(error))?;
            return Ok(place.send_opened(key, whole, is_over, &|| ())?);
        };
        let path = top.join(key);
        Ok(self.replace(&path).map_err(|source| StoreError::io("write", &path, source))?)
    }

    fn replace(&self, path: &Path) -> io::Result<()> {
        let (Some(folder), Some(name)) = (path.parent(), path.file_stem()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        modes::create_folder(folder)?;
        // Spark and Trino read each file whose name does not begin with a dot.
        let unfinished = folder.join(format!(".{}.partial", name.display()));
        let mut new = locked(&unfinished)?;
        self.copy_to(new.file())?;
        new.commit(path, Durability::Data).map(drop)
    }
}

impl Write for Spooled {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let start = self.spool.end.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        file::write_all_at(&self.spool.file, bytes, start)?;
        match self.extents.last_mut().filter(|last| last.end == start) {
            Some(last) => last.end += bytes.len() as u64,
            None => self.extents.push(start..start + bytes.len() as u64),
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
