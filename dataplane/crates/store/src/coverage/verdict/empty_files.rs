//! Deletes the `.tri.empty` files whose loss a repair has ended.
//!
//! The name of such a file can be the only sign of a loss. So it goes only if the facts show that its messages are stored again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::missing::{MissingRecords, RecordRange};
use crate::cause::Cause;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::part::{Part, Source};
use crate::segments::file_list::{EMPTY_SUFFIX, SegmentFile};
use crate::segments::recover::holds_nothing;
use crate::{StoreError, parts};

/// Returns the files that it has deleted, of all parts.
pub fn remove_refilled(store: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut removed = Vec::new();
    for part in parts::list(store)?.0 {
        for path in refilled_in(&Part::open(&part)?)? {
            if File::open(&path).is_ok_and(|file| holds_nothing(&file, &path).unwrap_or(false)) {
                fs::remove_file(&path).map_err(|source| StoreError::io("delete", &path, source))?;
                removed.push(path);
            }
        }
    }
    Ok(removed)
}

fn refilled_in(part: &Part) -> Result<Vec<PathBuf>, StoreError> {
    // The names before the oldest segment stay. Without them, their time would count as deleted by retention.
    let is_empty = |(_, file): &(_, &SegmentFile)| file.path.to_string_lossy().ends_with(EMPTY_SUFFIX);
    let empty = Vec::from_iter(part.files.iter().skip_while(is_empty).filter(is_empty));
    if empty.is_empty() {
        return Ok(Vec::new());
    }

    let (mut present, mut filling) = (Vec::new(), BTreeSet::new());
    let take = |source, facts: &[Fact<'_>]| {
        let Source::Segment { number, is_sealed } = source else { return };
        let range =
            |fact: &Fact<'_>| RecordRange { at: (number, 0), arrivals: fact.numbers, times: fact.times, is_sealed };
        present.extend(facts.iter().filter(|fact| fact.kind == Kind::Records).map(range));
        filling.extend(facts.iter().any(|fact| fact.kind == Kind::Filled).then_some(number));
    };
    part.each(|_| true, take)?;
    let all_missing = part.missing_records(present.clone(), &filling)?;

    // The records of the file are the jump of the arrival index before the next readable one.
    let is_refilled = |number: u64| {
        let Some(after) = present.iter().find(|range| range.at.0 > number) else { return false };
        let is_own = |missing: &&MissingRecords| missing.arrivals.1.checked_add(1) == Some(after.arrivals.0);
        let own = Vec::from_iter(all_missing.iter().filter(is_own));
        own.iter().any(|missing| missing.is_of_files()) && own.iter().all(|missing| missing.cause == Cause::Complete)
    };
    Ok(empty.into_iter().filter(|((number, _), _)| is_refilled(*number)).map(|(_, file)| file.path.clone()).collect())
}
