//! The segment files of a directory: their names, and their metadata.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::StoreError;

/// Suffix of a sealed segment.
pub const SEALED_SUFFIX: &str = ".tri";
/// Suffix of a segment that is being written, or that a crash left.
pub const PARTIAL_SUFFIX: &str = ".tri.partial";
/// The file beside the segments that says what they should have.
pub(crate) const MANIFEST_NAME: &str = "segments.manifest";
/// The manifest of an archive, beside its days.
pub(crate) const MANIFEST_KEY: &str = "days/manifest";
/// The store that creates this object in an archive gets an empty folder.
pub(crate) const CLAIM_NAME: &str = "store.owner";
/// The file that says which time of an archive a restored copy has.
pub const RESTORED_NAME: &str = "segments.restored";
/// Suffix that a writer adds to a sealed file without records.
pub(crate) const EMPTY_SUFFIX: &str = ".empty";

/// Whether a directory is the destination of a store's `upload`.
pub fn is_upload(directory: &Path) -> bool {
    [CLAIM_NAME, MANIFEST_KEY].iter().any(|name| directory.join(name).is_file())
}

/// A segment file as the directory shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentFile {
    /// Its path.
    pub path: PathBuf,
    /// The number in its name; `None` for a name that no writer gives.
    pub number: Option<u64>,
    /// Whether it has its final name.
    pub sealed: bool,
    /// Its length in bytes.
    pub bytes: u64,
    /// Bytes that it takes on the disk.
    pub disk_bytes: u64,
    /// When it was last written, UTC ns.
    pub modified_ns: i64,
}

/// The file name of a segment: number and the first bytes of its UUID, so that it is unique without a clock.
pub fn segment_name(number: u64, uuid: &[u8; 16]) -> String {
    format!("{number:010}-{:02x}{:02x}{:02x}{:02x}{SEALED_SUFFIX}", uuid[0], uuid[1], uuid[2], uuid[3])
}

/// Whether a file has a name as [`segment_name`] gives it, sealed or not.
pub(crate) fn has_writer_name(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let stem = name.strip_suffix(PARTIAL_SUFFIX).or_else(|| name.strip_suffix(SEALED_SUFFIX));
    stem.and_then(|stem| stem.split_once('-')).is_some_and(|(number, uuid)| {
        let is_number = number.len() >= 10 && number.bytes().all(|byte| byte.is_ascii_digit());
        is_number && uuid.len() == 8 && uuid.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Most readings of a directory that changes each time. Then the last one counts.
const LIST_TRIES: u32 = 32;

/// The segment files of a directory, oldest first: files without a number by time, then the others by number.
///
/// A single reading can miss a segment that gets its final name at that moment. So the directory is read until two readings agree.
/// The metadata of each file is read once.
pub fn list(directory: &Path) -> Result<Vec<SegmentFile>, StoreError> {
    list_again(directory, HashMap::new())
}

/// As [`list`], but takes the metadata of `files` as it is.
pub(crate) fn list_again(
    directory: &Path,
    mut files: HashMap<PathBuf, SegmentFile>,
) -> Result<Vec<SegmentFile>, StoreError> {
    let mut paths = segment_paths(directory)?;
    for _ in 0..LIST_TRIES {
        for path in &paths {
            if !files.contains_key(path) {
                files.extend(read_metadata(path).map(|file| (path.clone(), file)));
            }
        }
        let before = std::mem::replace(&mut paths, segment_paths(directory)?);
        if before == paths {
            break;
        }
    }
    let mut files: Vec<SegmentFile> = paths.iter().filter_map(|path| files.remove(path)).collect();
    files.sort_by(|a, b| (a.number, a.modified_ns, &a.path).cmp(&(b.number, b.modified_ns, &b.path)));
    Ok(files)
}

/// The paths that are segments by name, in order.
pub(crate) fn segment_paths(directory: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let io = |source| StoreError::io("list", directory, source);
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(io)? {
        let path = entry.map_err(io)?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        if name.is_some_and(|name| name.ends_with(SEALED_SUFFIX) || name.ends_with(PARTIAL_SUFFIX)) {
            paths.push(path);
        }
    }
    paths.sort_unstable();
    Ok(paths)
}

/// The names that remain of sealed segments, with their numbers, in order: files that a writer has found empty, and names that lead
/// to no file, such as a link to a disk that is not mounted. `oldest` is the number of the oldest segment.
pub(crate) fn remains(directory: &Path, oldest: u64) -> Result<Vec<(u64, PathBuf)>, StoreError> {
    let io = |source| StoreError::io("list", directory, source);
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).map_err(io)? {
        let entry = entry.map_err(io)?;
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        let is_no_file = || entry.file_type().is_ok_and(|kind| !kind.is_file()) && !entry.path().is_file();
        let segment = name.strip_suffix(EMPTY_SUFFIX).or_else(|| is_no_file().then_some(name));
        let segment = segment.filter(|name| name.ends_with(SEALED_SUFFIX) && has_writer_name(Path::new(name)));
        found.extend(segment.and_then(number_in).map(|number| (number, entry.path())));
    }
    found.sort_unstable();

    // An empty file no longer counts once retention has deleted a newer segment.
    let mut first = oldest;
    for (number, _) in found.iter().rev() {
        if number.saturating_add(1) == first {
            first = *number;
        }
    }
    found.retain(|(number, path)| *number >= first || !path.is_file());
    Ok(found)
}

pub(crate) fn number_in(name: &str) -> Option<u64> {
    name.split_once('-')?.0.parse().ok()
}

/// Reads the metadata of one file. `None` if it is gone, was renamed or is no file.
pub(crate) fn read_metadata(path: &Path) -> Option<SegmentFile> {
    let name = path.file_name()?.to_str()?;
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    Some(SegmentFile {
        number: number_in(name),
        sealed: name.ends_with(SEALED_SUFFIX),
        bytes: metadata.len(),
        disk_bytes: metadata.blocks() * 512,
        modified_ns: metadata.mtime() * 1_000_000_000 + metadata.mtime_nsec(),
        path: path.into(),
    })
}
