//! The parts of a store. Each is an ordinary store with its own writer: the directory itself, and `part-0`, `part-1`, … in it.

pub(crate) mod later_format;

use std::fs;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::units::quoted;
use sluice_base::wire::parts::store_name;

use crate::StoreError;
use crate::segments::file_list::{self, MANIFEST_KEY, MANIFEST_NAME};
use crate::segments::scan::{Damage, ScanMode, read_footer, read_info, scan, whole_file};
use crate::segments::segment::retry_on_shortage;

const PREFIX: &str = "part-";
/// The file with the most parts that the store ever had.
pub(crate) const COUNT_NAME: &str = "parts";
/// One for each core of a large host.
pub const PARTS_MAX: usize = 256;

/// The number in the name of a part's directory.
pub fn number_of(part: &Path) -> Option<usize> {
    let digits = part.file_name()?.to_str()?.strip_prefix(PREFIX)?;
    digits.parse().ok().filter(|number: &usize| number.to_string() == digits)
}

/// The directory of a part.
pub fn path(store: &Path, number: usize) -> PathBuf {
    store.join(store_name(number))
}

/// The folder of a further store at the destination of an upload. The numbers begin with 2.
pub(crate) fn other_store_name(number: u32) -> String {
    format!("store-{number}")
}

/// The number in the name of such a folder.
pub(crate) fn other_store(name: &str) -> Option<u32> {
    name.rsplit_once('-')?.1.parse().ok().filter(|&number| number > 1 && other_store_name(number) == name)
}

/// The warning about such a folder.
pub(crate) fn other_store_text(folder: impl std::fmt::Display) -> String {
    format!("this result leaves out another store that has uploaded here: see `sluice {}`", quoted(&folder.to_string()))
}

/// The warnings about the further stores in a directory.
pub(crate) fn other_stores(store: &Path) -> Vec<String> {
    let entries = fs::read_dir(store).into_iter().flatten().flatten();
    let mut numbers = Vec::from_iter(entries.filter_map(|entry| other_store(entry.file_name().to_str()?)));
    numbers.sort_unstable();
    numbers.into_iter().map(|number| other_store_text(store.join(other_store_name(number)).display())).collect()
}

/// The damage of a part whose directory does not exist.
pub fn missing_damage(part: &Path) -> Damage {
    whole_file(part, 0, "this part of the store is missing".into())
}

/// The numbers of the directories with parts, in order.
fn numbers(store: &Path) -> Result<Vec<usize>, StoreError> {
    if !store.is_dir() {
        return Ok(Vec::new());
    }
    let io = |source| StoreError::io("list", store, source);
    let mut numbers = Vec::new();
    for entry in retry_on_shortage(|| fs::read_dir(store).map_err(io))? {
        let path = entry.map_err(io)?.path();
        numbers.extend(number_of(&path).filter(|_| path.is_dir()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// The number in the store's file; 0 without the file. `None` if the file is damaged.
pub(crate) fn noted_count(store: &Path) -> Option<usize> {
    let path = store.join(COUNT_NAME);
    if !path.is_file() {
        return Some(0);
    }
    let bytes = file::read_small(&path, 32).ok()?;
    str::from_utf8(&bytes).ok()?.trim().parse().ok().filter(|count| *count <= PARTS_MAX)
}

/// Whether a directory has parts, or should have them.
pub fn has_parts(store: &Path) -> bool {
    store.join(COUNT_NAME).is_file() || numbers(store).is_ok_and(|numbers| !numbers.is_empty())
}

/// The paths that can be parts, and the damage of the parts that are missing.
pub fn list(store: &Path) -> Result<(Vec<PathBuf>, Vec<Damage>), StoreError> {
    // The number comes first: a writer makes the directories before it raises the number.
    let noted = noted_count(store);
    let (numbers, path) = (numbers(store)?, |number| path(store, number));
    let end = numbers.last().copied().unwrap_or(0);
    if end >= PARTS_MAX {
        return Err(StoreError::Unsupported(format!("{}: a store has at most {PARTS_MAX} parts", path(end).display())));
    }
    // A disk that is not mounted looks so. A writer makes a part's manifest before it raises the number.
    let is_emptied = |number: usize| {
        let has_manifests = || numbers.iter().any(|&other| has_manifest(&path(other)));
        Some(number) < noted && is_empty(&path(number)) && has_manifests()
    };
    let absent = (0..end.max(noted.unwrap_or(0))).filter(|&number| !numbers.contains(&number) || is_emptied(number));
    let mut missing: Vec<Damage> = absent.map(|number| missing_damage(&path(number))).collect();
    if noted.is_none() {
        let what = "the number of parts cannot be read, so the last parts can be missing: write it into this file";
        missing.push(whole_file(&store.join(COUNT_NAME), 0, what.into()));
    }
    Ok((std::iter::once(store.into()).chain(numbers.into_iter().map(path)).collect(), missing))
}

/// An archive has its manifest beside its days.
fn has_manifest(part: &Path) -> bool {
    [MANIFEST_NAME, MANIFEST_KEY].iter().any(|name| part.join(name).exists())
}

fn is_empty(directory: &Path) -> bool {
    let names = || fs::read_dir(directory).map(|entries| entries.flatten().map(|entry| entry.file_name()));
    !directory.join(MANIFEST_NAME).exists()
        && names()
            .is_ok_and(|mut names| names.all(|name| name == "lost+found" || name == sluice_base::sys::file::LOCK_NAME))
}

/// The error for a store in which no part has a segment.
pub(crate) fn nothing_in(store: &Path, missing: &[Damage]) -> StoreError {
    match missing.first() {
        Some(damage) => StoreError::Unsupported(format!("{}; {damage}", StoreError::NoStore(store.into()))),
        None => StoreError::NoStore(store.into()),
    }
}

/// Whether the newest segment of any part has compressed blocks. A stopped store is then repaired with zstd too.
pub fn is_compressed(store: &Path) -> bool {
    let of_segment = |path: &PathBuf| {
        let file = fs::File::open(path).ok()?;
        let footer = read_footer(&file, path, &read_info(&file, path).ok()?).ok()?;
        let blocks = footer.or_else(|| Some(scan(&file, path, ScanMode::Index, true).ok()?.index))?.blocks;
        (!blocks.is_empty()).then(|| blocks.iter().any(|block| block.records_bytes < block.records_raw_bytes))
    };

    let (parts, _) = list(store).unwrap_or_default();
    let of_part = |part: &PathBuf| file_list::segment_paths(part).ok()?.iter().rev().find_map(of_segment);
    parts.iter().any(|part| of_part(part) == Some(true))
}
