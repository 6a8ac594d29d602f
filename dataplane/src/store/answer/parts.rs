//! The parts of a store. Each is an ordinary store with its own writer: the directory itself, and `part-0`, `part-1`, … in it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::store::StoreError;
use crate::store::segments::holes::whole_file;
use crate::store::segments::scan::Damage;
use crate::store::segments::segment::patiently;

const PREFIX: &str = "part-";
/// One for each core of a large host.
const PARTS_MAX: usize = 256;

/// The numbers of the directories with parts, in order.
fn numbers(store: &Path) -> Result<Vec<usize>, StoreError> {
    if !store.is_dir() {
        return Ok(Vec::new());
    }
    let io = |source| StoreError::io("list", store, source);
    let mut numbers = Vec::new();
    for entry in patiently(|| fs::read_dir(store).map_err(io))? {
        let name = entry.map_err(io)?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        let number =
            digits.and_then(|digits| digits.parse().ok().filter(|number: &usize| number.to_string() == digits));
        numbers.extend(number.filter(|_| store.join(&name).is_dir()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Whether a directory has directories with parts.
#[cfg(feature = "ring")]
pub(crate) fn has_parts(store: &Path) -> bool {
    numbers(store).is_ok_and(|numbers| !numbers.is_empty())
}

/// The paths that can be parts, and the damage of the parts that are missing before the last one.
pub(crate) fn list(store: &Path) -> Result<(Vec<PathBuf>, Vec<Damage>), StoreError> {
    let (numbers, path) = (numbers(store)?, |number: usize| store.join(format!("{PREFIX}{number}")));
    let end = numbers.last().copied().unwrap_or(0);
    if end >= PARTS_MAX {
        return Err(StoreError::Unsupported(format!("{}: a store has at most {PARTS_MAX} parts", path(end).display())));
    }
    let absent = (0..end).filter(|number| !numbers.contains(number));
    let missing =
        absent.map(|number| whole_file(&path(number), 0, "this part of the store is missing".into())).collect();
    Ok((std::iter::once(store.into()).chain(numbers.into_iter().map(path)).collect(), missing))
}
