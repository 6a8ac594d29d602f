//! The archive's directory: names of its files, and their contents when it is opened.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::sys::{clock, file};

use super::aside::Marks;
use super::damage;
use super::index::IndexedSegment;
use super::inventory::{self, Damaged, Inventory};
use crate::archive::format::{self, SegmentBytes, SegmentError};
use crate::ranges::Ranges;

const PREFIX: &str = "segment-";
const SUFFIX: &str = ".ledgers";
/// Time between two log lines about the progress, ns.
const PROGRESS_NS: i64 = 2_000_000_000;

/// The name of a segment's file: `segment-<number, ten digits>.ledgers`.
pub fn segment_name(number: u64) -> String {
    format!("{PREFIX}{number:010}{SUFFIX}")
}

/// The segment's number in such a name; `None` for another name.
pub fn number_of(name: &str) -> Option<u64> {
    let number = name.strip_circumfix(PREFIX, SUFFIX)?.parse().ok()?;
    (segment_name(number) == name).then_some(number)
}

/// The archive in a data directory.
pub fn directory_of(data_dir: &Path) -> PathBuf {
    data_dir.join("ledgers")
}

/// Why an archive's directory cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// An error of a file or the directory.
    #[error("{path}: {source}", path = .path.display())]
    Io {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A segment of another version.
    #[error("{path}: {source}; another version of sluice wrote it: use that version, or set another data_dir", path = .path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// The version.
        source: SegmentError,
    },
}

pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_path_buf();
    |source| DirectoryError::Io { path, source }
}

/// A segment in a directory.
struct Scanned {
    path: PathBuf,
    file: File,
    bytes: u64,
    segment: IndexedSegment,
}

/// An incomplete last record of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IncompleteRecord {
    /// The file.
    pub path: PathBuf,
    /// Where it begins.
    pub at: u64,
    /// Its bytes.
    pub bytes: u64,
    /// The damage.
    pub what: &'static str,
}

/// A file with a segment's name that is not served. It cannot be read as a segment, or it contradicts the other ledgers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnreadableFile {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub what: String,
}

/// The contents of a directory.
#[derive(Debug, Default)]
pub struct DirectoryContents {
    /// Incomplete last records.
    pub torn: Vec<IncompleteRecord>,
    /// Files with a segment's name that cannot be read as one.
    pub unreadable: Vec<UnreadableFile>,
    /// Above the number of every file.
    pub next_number: u64,
}

/// An open file with its length.
pub struct FileBytes<'a> {
    /// The file.
    pub file: &'a File,
    /// Its length.
    pub bytes: u64,
}

impl SegmentBytes for FileBytes<'_> {
    fn len(&self) -> u64 {
        self.bytes
    }

    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        match file::read_at(self.file, out, at)? {
            whole if whole == out.len() => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// The access to a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Only read: another process may be writing there.
    Read,
    /// Also cut incomplete last records.
    Write,
}

/// The number of ledgers in a directory's sealed segments. Reads only their last bytes, and skips a file after an error.
pub fn sealed_ledgers(directory: &Path) -> u64 {
    let count = |entry: fs::DirEntry| {
        number_of(entry.file_name().to_str()?)?;
        let file = File::open(entry.path()).ok()?;
        let bytes = file.metadata().ok()?.len();
        Some(format::stated_table(&FileBytes { file: &file, bytes }).ok()??.entries)
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(count).sum()
}

/// Gives `take` one segment after the other, and returns the rest of the contents. Skips other names. Logs the progress if it takes long.
fn scan(directory: &Path, mode: OpenMode, mut take: impl FnMut(Scanned)) -> Result<DirectoryContents, DirectoryError> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let name = entry.map_err(at(directory))?.file_name();
        numbers.extend(name.to_str().and_then(number_of));
    }
    numbers.sort_unstable();
    let next_number = numbers.last().map_or(1, |last| last.saturating_add(1));
    let mut contents = DirectoryContents { next_number, ..DirectoryContents::default() };
    let mut logged_ns = clock::monotonic_ns();
    for (index, &number) in numbers.iter().enumerate() {
        open_segment(directory, number, mode, &mut contents)?.into_iter().for_each(&mut take);
        let now = clock::monotonic_ns();
        if now >= logged_ns + PROGRESS_NS {
            logged_ns = now;
            sluice_base::log::info!("{}: {} of {} segments verified", directory.display(), index + 1, numbers.len());
        }
    }
    Ok(contents)
}

/// A segment's file for reads.
#[derive(Clone)]
pub(super) struct SegmentFile {
    pub path: PathBuf,
    /// `None`: it is opened for each read.
    held: Option<Arc<File>>,
    pub bytes: u64,
}

impl SegmentFile {
    /// A segment that may still grow. Each read opens it.
    pub fn named(directory: &Path, number: u64) -> SegmentFile {
        SegmentFile { path: directory.join(segment_name(number)), held: None, bytes: u64::MAX }
    }

    pub fn file(&self) -> io::Result<Arc<File>> {
        self.held.clone().map_or_else(|| File::open(&self.path).map(Arc::new), Ok)
    }
}

/// A directory's segments and ledgers.
pub(super) struct Survey {
    pub segments: Vec<IndexedSegment>,
    pub files: BTreeMap<u64, SegmentFile>,
    pub inventory: Inventory,
    /// The ledgers in the files of damage and of loss.
    pub suspects: Ranges,
    pub torn: Vec<IncompleteRecord>,
    /// Files that cannot be read, and segments that are set aside.
    pub unserved: Vec<UnreadableFile>,
    pub next_number: u64,
}

impl Survey {
    /// Reads a directory. Only its first `held_max` segments stay open.
    pub fn of(directory: &Path, mode: OpenMode, held_max: usize) -> Result<Survey, DirectoryError> {
        let (mut segments, mut files) = (Vec::new(), BTreeMap::new());
        let contents = scan(directory, mode, |Scanned { path, file, bytes, segment }| {
            let held = (files.len() < held_max).then(|| Arc::new(file));
            files.insert(segment.header.number, SegmentFile { path, held, bytes });
            segments.push(segment);
        })?;
        let DirectoryContents { torn, unreadable: mut unserved, next_number, .. } = contents;
        let (mut suspects, mut opened) = (damage::load(directory), Ok(()));
        let marks = Marks::load(directory).map_err(at(directory))?;
        let was_aside = |segment: &IndexedSegment| marks.has(segment);
        let mut inventory = Inventory::of(&Vec::from_iter(&segments), &suspects, was_aside, |record| {
            let segment = &files[&record.stored.segment];
            let file = segment.file().map_err(|error| {
                // A server may have deleted it meanwhile. Any other error must not make real ledgers look generated.
                if error.kind() != io::ErrorKind::NotFound {
                    opened = Err(at(&segment.path)(error));
                }
                Damaged
            })?;
            let bytes = FileBytes { file: &file, bytes: segment.bytes };
            if suspects.contains(record.stored.sequence) && !inventory::is_intact(&bytes, record) {
                return Err(Damaged);
            }
            inventory::read_link(&bytes, record)
        });
        opened?;
        let aside = segments.iter().filter(|segment| inventory.set_aside.contains_key(&segment.header.number));
        if mode == OpenMode::Write
            && let Err(error) = marks.replace(directory, aside)
        {
            sluice_base::log::warn!(
                "{}: the list of segments that are set aside is not saved: {error}",
                directory.display()
            );
        }
        let lost = Ranges::from_iter(damage::load_lost(directory));
        if !lost.is_empty() && (inventory.latest.is_some() || inventory.records.is_empty()) {
            inventory.damaged.extend(lost.minus(inventory.records.ranges()).iter());
        }
        suspects.extend(lost.iter());
        unserved.extend(segments.iter().filter_map(|IndexedSegment { header, records, .. }| {
            let why = inventory.set_aside.get(&header.number)?;
            let ledgers = records.ranges();
            let what = format!("set aside with ledgers {ledgers}: {why}");
            Some(UnreadableFile { path: files.remove(&header.number)?.path, what })
        }));
        Ok(Survey { segments, files, inventory, suspects, torn, unserved, next_number })
    }
}

fn open_segment(
    directory: &Path,
    number: u64,
    mode: OpenMode,
    contents: &mut DirectoryContents,
) -> Result<Option<Scanned>, DirectoryError> {
    let path = directory.join(segment_name(number));
    let opened = if mode == OpenMode::Write { file::open_existing(&path) } else { File::open(&path) };
    let file = match opened {
        Ok(file) => file,
        // The server that writes here has deleted it meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound && mode == OpenMode::Read => return Ok(None),
        Err(error) => return Err(at(&path)(error)),
    };
    let bytes = file.metadata().map_err(at(&path))?.len();
    let segment = match inventory::index_segment(&FileBytes { file: &file, bytes }) {
        Ok(segment) if segment.header.number == number => segment,
        Ok(segment) => {
            let what = format!("its header has the number of segment {}", segment.header.number);
            contents.unreadable.push(UnreadableFile { path, what });
            return Ok(None);
        }
        Err(source @ SegmentError::Version(_)) => return Err(DirectoryError::Version { path, source }),
        Err(error) => {
            contents.unreadable.push(UnreadableFile { path, what: error.to_string() });
            return Ok(None);
        }
    };
    if let Some(damage) = segment.damage {
        if mode == OpenMode::Write {
            file.set_len(segment.end).and_then(|()| file.sync_all()).map_err(at(&path))?;
        }
        contents.torn.push(IncompleteRecord {
            path: path.clone(),
            at: damage.at,
            bytes: damage.bytes,
            what: damage.what,
        });
    }
    let bytes = if mode == OpenMode::Write && segment.damage.is_some() { segment.end } else { bytes };
    Ok(Some(Scanned { path, file, bytes, segment }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_exact() {
        assert_eq!(segment_name(7), "segment-0000000007.ledgers");
        for number in [0, 1, 9_999_999_999, 10_000_000_000, u64::MAX] {
            assert_eq!(number_of(&segment_name(number)), Some(number));
        }
        for name in ["segment-7.ledgers", "segment-0000000007.ledgers.tmp", "segment-+000000007.ledgers", "x"] {
            assert_eq!(number_of(name), None, "{name}");
        }
    }
}
