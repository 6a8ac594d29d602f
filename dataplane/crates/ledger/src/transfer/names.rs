//! Recognises ledgers by the names of their files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sluice_runtime::disk::location::Location;

use super::galexie::{self, Batch, MANIFEST};
use crate::archive;
use crate::client::files;

/// Endings of XDR files, uncompressed and compressed.
const XDR_ENDINGS: [&str; 8] =
    [".xdr", ".xdr.gz", ".xdr.gzip", ".xdr.zst", ".xdr.zstd", ".xdr.xz", ".xdr.bz2", ".xdr.lz4"];

/// The keys of a location, by kind.
#[derive(Default, Debug)]
pub struct Names {
    /// `ledger-<sequence>.xdr`, also compressed.
    pub plain: BTreeMap<u32, String>,
    /// Objects of a data lake.
    pub batches: BTreeMap<Batch, String>,
    /// There is a segment of stored ledgers.
    pub has_segments: bool,
    /// Other XDR files, in the order of their names.
    pub others: Vec<String>,
}

impl Names {
    /// Sorts the keys of a location.
    pub fn of(keys: Vec<String>) -> Names {
        let mut names = Names::default();
        for key in keys {
            if let Some(batch) = galexie::parse_key(&key) {
                names.batches.insert(batch, key);
            } else if let Some(sequence) = files::sequence_of_packed(&key) {
                // Of two files for one ledger, the uncompressed one is read.
                let plain = names.plain.entry(sequence).or_default();
                if plain.is_empty() || files::sequence_of(&key).is_some() {
                    *plain = key;
                }
            } else if archive::number_of(&key).is_some() {
                names.has_segments = true;
            } else if !key.contains('/') && is_xdr(&key) {
                names.others.push(key);
            }
        }
        names.others.sort_unstable();
        names
    }

    /// Whether there are no ledgers.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.batches.is_empty() && !self.has_segments && self.others.is_empty()
    }
}

/// The directory with the ledgers: `ledgers` in a data directory, else the directory itself.
pub fn directory_of_ledgers(path: &Path) -> PathBuf {
    let inner = archive::directory_of(path);
    // A data lake may have millions of objects: it is not listed for this.
    if !inner.is_dir() || path.join(MANIFEST).exists() {
        return path.into();
    }
    let names = Location::Directory(path.into()).list().map(Names::of);
    if names.is_ok_and(|names| names.is_empty()) { inner } else { path.into() }
}

/// Whether a directory has stored ledgers, and no others.
pub fn has_only_segments(directory: &Path) -> bool {
    let names = Location::Directory(directory.into()).list().map(Names::of);
    names.is_ok_and(|names| names.has_segments && names.plain.is_empty() && names.batches.is_empty())
}

/// Whether this is the name of one XDR file, compressed or not.
pub fn is_xdr(name: &str) -> bool {
    XDR_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_by_kind() {
        let keys = [
            "ledger-7.xdr.gz",
            "ledger-7.xdr",
            "ledger-8.xdr.zst",
            "ledger-08.xdr",
            "FFFFFFFF--0-63999/FFFFFC18--999.xdr.zstd",
            "segment-0000000001.ledgers",
            "meta-debug-0000007f.xdr.gz",
            "meta-debug-0000003f.xdr.gz",
            "deep/other.xdr",
            "README",
        ];
        let names = Names::of(keys.map(String::from).to_vec());
        assert_eq!(names.plain.into_iter().collect::<Vec<_>>(), [(7, keys[1].into()), (8, keys[2].into())]);
        assert_eq!(names.batches.into_values().collect::<Vec<_>>(), [keys[4]]);
        assert!(names.has_segments);
        assert_eq!(names.others, ["ledger-08.xdr", keys[7], keys[6]]);
        assert!(Names::of(vec!["README".into()]).is_empty());
    }
}
