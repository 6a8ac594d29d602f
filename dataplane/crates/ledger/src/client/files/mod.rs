//! A directory with one uncompressed file for each ledger: `ledger-<sequence>.xdr`. remote-core-poc stores ledgers so too.

pub mod resume;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{AtomicFile, Durability};
use sluice_base::wire::ledger::{LEDGER_BYTES_MAX, SEQUENCE_MAX};

/// Why the ledgers of a directory cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// An error of a file or of the directory.
    #[error("{path}: {source}", path = .path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// The directory has no ledgers.
    #[error("{path}: no file is named ledger-<sequence>.xdr", path = .0.display())]
    Empty(PathBuf),
    /// Ledgers are missing.
    #[error("{path}: non-contiguous: ledger {next} follows {last}", path = .path.display())]
    Gap {
        /// The directory.
        path: PathBuf,
        /// The last ledger before the gap.
        last: u32,
        /// The first one after it.
        next: u32,
    },
    /// A file over the protocol's limit.
    #[error("{path}: {bytes} bytes: a ledger has at most {LEDGER_BYTES_MAX}", path = .path.display())]
    TooLong {
        /// The file.
        path: PathBuf,
        /// Its length.
        bytes: u64,
    },
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> DumpError {
    let path = path.to_path_buf();
    |source| DumpError::Io { path, source }
}

/// The name of a ledger's file.
pub fn file_name(sequence: u32) -> String {
    format!("ledger-{sequence}.xdr")
}

/// The sequence of the ledger in a file with this name. `None` for every name that [`file_name`] would not write, so that no ledger
/// counts twice.
pub fn sequence_of(name: &str) -> Option<u32> {
    let sequence = name.strip_circumfix("ledger-", ".xdr")?.parse().ok()?;
    ((1..=SEQUENCE_MAX).contains(&sequence) && file_name(sequence) == name).then_some(sequence)
}

/// As [`sequence_of`], also for a compressed file: `ledger-7.xdr.gz`.
pub fn sequence_of_packed(name: &str) -> Option<u32> {
    let endings = [".gz", ".gzip", ".zst", ".zstd", ".xz", ".bz2", ".lz4"];
    sequence_of(endings.iter().find_map(|ending| name.strip_suffix(ending)).unwrap_or(name))
}

/// The first and the last ledger of a directory. Files with other names are ignored.
///
/// # Errors
/// The directory cannot be read, has no ledgers, or has a gap.
pub fn bounds(directory: &Path) -> Result<(u32, u32), DumpError> {
    match spans(directory)?[..] {
        [] => Err(DumpError::Empty(directory.into())),
        [span] => Ok(span),
        [(_, last), (next, _), ..] => Err(DumpError::Gap { path: directory.into(), last, next }),
    }
}

/// The ledgers of a directory: the first and the last one of each part without a gap, in order.
///
/// # Errors
/// The directory cannot be read.
pub fn spans(directory: &Path) -> Result<Vec<(u32, u32)>, DumpError> {
    let mut sequences = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let name = entry.map_err(at(directory))?.file_name();
        sequences.extend(name.to_str().and_then(sequence_of));
    }
    sequences.sort_unstable();
    let dense = sequences.chunk_by(|before, after| before + 1 == *after);
    Ok(dense.map(|span| (span[0], span[span.len() - 1])).collect())
}

/// Reads a ledger.
///
/// # Errors
/// An error of the file, or a ledger over the protocol's limit.
pub fn read(directory: &Path, sequence: u32) -> Result<Vec<u8>, DumpError> {
    let mut ledger = Vec::new();
    read_into(directory, sequence, &mut ledger)?;
    Ok(ledger)
}

/// Reads a ledger into `ledger`, and uses its memory again.
///
/// # Errors
/// As [`read`].
pub fn read_into(directory: &Path, sequence: u32, ledger: &mut Vec<u8>) -> Result<(), DumpError> {
    let path = directory.join(file_name(sequence));
    let bytes = length(directory, sequence)?;
    ledger.clear();
    ledger.reserve(bytes as usize);
    // The file may grow meanwhile: never read much more than the limit.
    let mut file = File::open(&path).map_err(at(&path))?.take(LEDGER_BYTES_MAX + 1);
    let bytes = file.read_to_end(ledger).map_err(at(&path))? as u64;
    if bytes > LEDGER_BYTES_MAX { Err(DumpError::TooLong { path, bytes }) } else { Ok(()) }
}

/// The length of a ledger.
///
/// # Errors
/// An error of the file, or a ledger over the protocol's limit.
pub fn length(directory: &Path, sequence: u32) -> Result<u64, DumpError> {
    let path = directory.join(file_name(sequence));
    let bytes = fs::metadata(&path).map_err(at(&path))?.len();
    if bytes > LEDGER_BYTES_MAX { Err(DumpError::TooLong { path, bytes }) } else { Ok(bytes) }
}

/// Writes ledgers into a directory. A file gets its name when it is complete on the disk, so no file is ever cut.
#[derive(Debug)]
pub struct DumpWriter {
    directory: PathBuf,
}

impl DumpWriter {
    /// A writer for `directory`, which is created if it does not exist.
    ///
    /// # Errors
    /// An error of the directory.
    pub fn open(directory: &Path) -> Result<DumpWriter, DumpError> {
        fs::create_dir_all(directory).map_err(at(directory))?;
        Ok(DumpWriter { directory: directory.into() })
    }

    /// Writes a ledger, and replaces an earlier file of it.
    ///
    /// # Errors
    /// An error of the file.
    pub fn put(&self, sequence: u32, ledger: &[u8]) -> Result<(), DumpError> {
        let path = self.directory.join(file_name(sequence));
        let unfinished = path.with_extension("xdr.tmp");
        let mut new = AtomicFile::create(&unfinished).map_err(at(&unfinished))?;
        new.file().write_all(ledger).map_err(at(&unfinished))?;
        new.commit(&path, Durability::Data).map(drop).map_err(at(&path))
    }

    /// Makes the names of the written files durable.
    ///
    /// # Errors
    /// An error of the directory.
    pub fn sync(&self) -> Result<(), DumpError> {
        File::open(&self.directory).and_then(|directory| directory.sync_all()).map_err(at(&self.directory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_exact() {
        assert_eq!(sequence_of("ledger-7.xdr"), Some(7));
        assert_eq!(sequence_of(&file_name(SEQUENCE_MAX)), Some(SEQUENCE_MAX));
        for name in ["ledger-07.xdr", "ledger-0.xdr", "ledger-+7.xdr", "ledger-4294967295.xdr", "ledger-7.xdr.tmp", "x"]
        {
            assert_eq!(sequence_of(name), None, "{name}");
            assert_eq!(sequence_of_packed(name), None, "{name}");
        }
        assert_eq!(["ledger-7.xdr", "ledger-7.xdr.gz", "ledger-7.xdr.zst"].map(sequence_of_packed), [Some(7); 3]);
    }

    #[test]
    fn a_dump_goes_there_and_back() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("dump");
        assert!(matches!(bounds(&path), Err(DumpError::Io { .. })), "missing");
        let writer = DumpWriter::open(&path).expect("made");
        assert!(matches!(bounds(&path), Err(DumpError::Empty(_))));
        for sequence in 9..=11 {
            writer.put(sequence, &sequence.to_be_bytes()).expect("written");
        }
        writer.put(10, b"again").expect("replaced");
        writer.sync().expect("synced");
        for foreign in ["ledger-20.xdr.tmp", "ledger-020.xdr", "README"] {
            fs::write(path.join(foreign), b"x").expect("written");
        }
        assert_eq!(bounds(&path).expect("a dump"), (9, 11));
        assert_eq!(read(&path, 10).expect("read"), b"again");
        assert!(matches!(read(&path, 12), Err(DumpError::Io { .. })));
        writer.put(13, b"").expect("written");
        let gap = bounds(&path).expect_err("gapped").to_string();
        assert!(gap.ends_with("non-contiguous: ledger 13 follows 11"), "{gap}");
    }
}
