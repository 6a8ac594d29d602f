//! Deletes segments on a user's request: first a plan, then the deletion, reported segment by segment.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::sys::{clock, file};
use sluice_base::units::counted;

use crate::coverage::note_pruned;
use crate::retention::delivered::{self, Entry, Label};
use crate::retention::{BOUNDS, Removed, Retention, missing, over_bytes, reachable, remove};
use crate::segments::file_list::{SegmentFile, list, number_in};
use crate::segments::index_file::INDEX_NAME;
use crate::segments::recover::holds_records;
use crate::segments::scan::{read_footer, read_info};
use crate::{StoreError, parts};

/// How often, and at which interval, free space is read after a deletion: some file systems free space late.
const FREED_TRIES: u32 = 20;
const FREED_EVERY: Duration = Duration::from_millis(50);

/// A plan of deletions. The parts of a store have one limit together, and their oldest segments go first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// Segments to delete, oldest first, each with its bound.
    pub going: Vec<Removed>,
    /// Segments that stay, sealed or not.
    pub staying: Vec<SegmentFile>,
    /// Whether a writer holds the directory.
    pub live: bool,
    /// The directories of the parts.
    parts: Vec<PathBuf>,
    keeps_last: bool,
    /// The store's destinations, and whether segments that wait for them stay.
    destinations: Destinations,
    keeps_waiting: bool,
    /// Segments that exceed a limit and stay, oldest first. The first one waits for a destination.
    pub held: Vec<Removed>,
}

/// The destinations of each part of a store, with the segments that they have.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Destinations(Vec<(PathBuf, Entry)>);

impl Destinations {
    /// Without a readable record, every segment waits.
    fn read(parts: &[PathBuf]) -> Destinations {
        let of_part = |part: &PathBuf| {
            let entries = delivered::read(part).unwrap_or_else(|error| {
                let mut label = Label::unnamed();
                label.target = error;
                vec![Entry {
                    label,
                    in_use: true,
                    has_worked: true,
                    highest: None,
                    resent: Vec::new(),
                    done: Default::default(),
                }]
            });
            entries.into_iter().filter(|entry| entry.in_use).map(|entry| (part.clone(), entry)).collect::<Vec<_>>()
        };
        Destinations(parts.iter().flat_map(of_part).collect())
    }

    /// The destinations that lack a segment.
    pub fn lacking<'a>(&'a self, segment: &'a Path) -> impl Iterator<Item = &'a Label> {
        let entries = self.0.iter().filter(move |(part, _)| segment.parent() == Some(part)).map(|(_, entry)| entry);
        entries.filter(move |entry| !entry.done.contains(delivered::name(segment))).map(|entry| &entry.label)
    }
}

impl Plan {
    /// Selects the oldest sealed segments until every limit is kept or none is left. Deletes nothing. `utc_ns` is the current time.
    /// Without `keeps_waiting` it also selects segments that wait for a destination.
    /// Unsealed files count unless a writer holds the directory. A segment that waits for `upload`, `on_seal` or `tables` stays, and so do all newer ones.
    ///
    /// # Errors
    /// A limit is impossible, or the directory or the file system returns an error.
    pub fn new(directory: &Path, retention: &Retention, utc_ns: i64, keeps_waiting: bool) -> Result<Plan, StoreError> {
        crate::segments::lock::refuse_restored(directory)?;
        crate::parts::later_format::refuse_later_format(directory)?;
        reachable(directory, retention)?;
        let (parts, _) = parts::list(directory)?;
        let (live, staying, destinations) =
            (is_live(&parts)?, oldest_first(&parts, utc_ns)?, Destinations::read(&parts));
        let mut plan = Plan {
            going: Vec::new(),
            staying,
            live,
            parts,
            keeps_last: false,
            destinations,
            keeps_waiting,
            held: Vec::new(),
        };
        plan.choose(retention, missing(directory, retention)?, utc_ns);
        Ok(plan)
    }

    /// Moves segments from `staying` to `going` until every limit is kept.
    fn choose(&mut self, retention: &Retention, mut missing: u64, utc_ns: i64) {
        let written = written(&self.staying, utc_ns);
        let counts = |file: &&SegmentFile| file.sealed || !self.live;
        let mut total: u64 = self.staying.iter().filter(counts).map(|file| file.disk_bytes).sum();
        let mut done = false;
        self.held.clear();
        let mut staying = Vec::new();
        for (file, written) in std::mem::take(&mut self.staying).into_iter().zip(written) {
            let old =
                || retention.age_ns_max.is_some_and(|most| written.is_some_and(|at| utc_ns.saturating_sub(at) > most));
            let bound = over_bytes(retention, total)
                .or_else(|| old().then_some(BOUNDS[1]))
                .or_else(|| (missing > 0).then_some(BOUNDS[2]));
            match bound.filter(|_| file.sealed && !done) {
                Some(bound) => {
                    total -= file.disk_bytes;
                    missing = missing.saturating_sub(file.disk_bytes);
                    let removed = Removed { path: file.path.clone(), disk_bytes: file.disk_bytes, bound };
                    let waits = self.keeps_waiting && self.destinations.lacking(&file.path).next().is_some();
                    if waits || !self.held.is_empty() {
                        self.held.push(removed);
                        staying.push(file);
                    } else {
                        self.going.push(removed);
                    }
                }
                None => {
                    // Only the oldest are deleted: never a newer one than one that stays.
                    done |= file.sealed;
                    staying.push(file);
                }
            }
        }
        self.staying = staying;
    }

    pub fn destinations(&self) -> &Destinations {
        &self.destinations
    }

    /// Disk space of the segments to delete, in bytes.
    pub fn bytes(&self) -> u64 {
        self.going.iter().map(|going| going.disk_bytes).sum()
    }

    /// Whether no sealed segment with records would be left. Files without a readable record do not count: a power cut leaves such files.
    pub fn empties(&self) -> bool {
        // Newest first: the first one nearly always has records.
        let has_records = |file: &SegmentFile| file.sealed && holds_records(&file.path).unwrap_or(false);
        !self.going.is_empty() && !self.staying.iter().rev().any(has_records)
    }

    /// Makes [`Plan::delete`] stop before it would delete the last sealed segment with records.
    #[must_use]
    pub fn keep_last(self) -> Plan {
        Plan { keeps_last: true, ..self }
    }

    /// Earliest and latest capture time in the first and the last readable segment to delete.
    pub fn times(&self) -> Option<(i64, i64)> {
        let first = self.going.iter().find_map(|going| times(&going.path))?;
        let last = self.going.iter().rev().find_map(|going| times(&going.path))?;
        Some((first.0.min(last.0), first.1.max(last.1)))
    }

    /// Deletes the selected segments. Calls `go_on` after each one and stops when it returns false. Deletes more for a bound on free
    /// Afterwards the plan has the segments that stay because they wait.
    /// space when the file system freed less than the files' size.
    ///
    /// # Errors
    /// When a file cannot be deleted. `go_on` was called for each file deleted before it.
    pub fn delete(
        &mut self,
        directory: &Path,
        retention: &Retention,
        utc_ns: i64,
        mut go_on: impl FnMut(&Removed) -> bool,
    ) -> Result<Vec<Removed>, StoreError> {
        let mut all = Vec::with_capacity(self.going.len());
        while !self.going.is_empty() {
            let for_space = self.going.last().is_some_and(|last| last.bound == BOUNDS[2]);
            let before = missing(directory, retention)?;
            for going in std::mem::take(&mut self.going) {
                remove(&going.path)?;
                let more = go_on(&going);
                all.push(going);
                if !more {
                    return self.note(&all).map(|()| all);
                }
            }
            self.note(&all)?;
            for part in &self.parts {
                file::sync_directory(part).map_err(|source| StoreError::io("sync", part, source))?;
            }
            if for_space && self.held.is_empty() && self.staying.iter().any(|file| file.sealed) {
                let missing = still_missing(directory, retention)?;
                if missing > 0 && missing >= before {
                    return Err(freed_nothing(directory, all.len()));
                }
                self.choose(retention, missing, utc_ns);
                if self.keeps_last && self.empties() {
                    return Err(only_last_left(directory, all.len()));
                }
            }
        }
        for part in &self.parts {
            let is_in = |file: &Path| file.parent() == Some(part);
            if !self.staying.iter().any(|file| is_in(&file.path)) && all.iter().any(|file| is_in(&file.path)) {
                // There are no more segments for an index.
                let _ = std::fs::remove_file(part.join(INDEX_NAME));
            }
        }
        Ok(all)
    }

    /// Tells the manifests that these segments are no loss.
    fn note(&self, removed: &[Removed]) -> Result<(), StoreError> {
        self.parts.iter().try_for_each(|part| {
            let own = removed.iter().filter(|file| file.path.parent() == Some(part));
            let newest = own.filter_map(|file| number_in(delivered::name(&file.path))).max();
            newest.map_or(Ok(()), |number| note_pruned(part, number))
        })
    }
}

/// Whether a writer holds one of the parts.
fn is_live(parts: &[PathBuf]) -> Result<bool, StoreError> {
    let is_locked = |part: &PathBuf| file::is_locked(part).map_err(|source| StoreError::io("lock", part, source));
    parts.iter().try_fold(false, |is_live, part| Ok(is_live || is_locked(part)?))
}

/// The segments of all parts, by their last write. Those of one part keep their order, whatever their dates are.
fn oldest_first(parts: &[PathBuf], utc_ns: i64) -> Result<Vec<SegmentFile>, StoreError> {
    let mut lists: Vec<VecDeque<(i64, SegmentFile)>> = Vec::new();
    for part in parts {
        let files = list(part)?;
        lists.push(written(&files, utc_ns).into_iter().map(|at| at.unwrap_or(i64::MAX)).zip(files).collect());
    }
    let oldest = || {
        let lists = lists.iter_mut().filter(|files| !files.is_empty());
        lists.min_by_key(|files| files[0].0)?.pop_front().map(|(_, file)| file)
    };
    Ok(std::iter::from_fn(oldest).collect())
}

/// Stops the deletion: a snapshot or a second link still uses the space, so more deletions would lose records for nothing.
fn freed_nothing(directory: &Path, deleted: usize) -> StoreError {
    let why = format!(
        "deleted {}, but the free space did not grow: a snapshot or a second link still uses it, or another program \
         fills the disk; the other segments stay",
        counted(deleted as u64, "segment")
    );
    StoreError::io("free space in", directory, std::io::Error::other(why))
}

/// Stops the deletion: the file system freed less than the files' size, and the bound now needs every segment.
fn only_last_left(directory: &Path, deleted: usize) -> StoreError {
    let why = format!(
        "deleted {}, and the limit would also delete all other segments; they stay, --force deletes them",
        counted(deleted as u64, "segment")
    );
    StoreError::io("free space in", directory, std::io::Error::other(why))
}

/// Bytes that are still missing, read until there are none or the file system had its time.
fn still_missing(directory: &Path, retention: &Retention) -> Result<u64, StoreError> {
    for _ in 0..FREED_TRIES {
        if missing(directory, retention)? == 0 {
            return Ok(0);
        }
        clock::sleep(FREED_EVERY);
    }
    missing(directory, retention)
}

/// Time of the last write to each file. A file dated in the future gets the date of the next file with a possible date; `None` if there
/// is none, because its age is unknown.
fn written(files: &[SegmentFile], utc_ns: i64) -> Vec<Option<i64>> {
    let mut next = None;
    let mut written: Vec<Option<i64>> = files
        .iter()
        .rev()
        .map(|file| {
            if file.modified_ns <= utc_ns {
                next = Some(file.modified_ns);
            }
            next
        })
        .collect();
    written.reverse();
    written
}

fn times(path: &Path) -> Option<(i64, i64)> {
    let file = std::fs::File::open(path).ok()?;
    let index = read_footer(&file, path, &read_info(&file, path).ok()?).ok()??;
    let times = index.blocks.iter().map(|block| (block.time_min, block.time_max));
    times.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

/// The rest of a store, if a limit is not kept although there are no more sealed segments to delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LimitNotReached {
    /// One of [`BOUNDS`].
    pub bound: &'static str,
    /// Segments that are left, none of them sealed.
    pub segments: usize,
    /// Their disk space in bytes.
    pub disk_bytes: u64,
    /// Whether a running process writes to the directory, and has these segments open.
    pub live: bool,
}

/// The limit that [`Plan::delete`] could not keep, if there is one. It deletes only sealed segments.
///
/// # Errors
/// An error of the directory or the file system.
pub fn unmet(directory: &Path, retention: &Retention, utc_ns: i64) -> Result<Option<LimitNotReached>, StoreError> {
    let (parts, _) = parts::list(directory)?;
    let files = oldest_first(&parts, utc_ns)?;
    if files.iter().any(|file| file.sealed) {
        return Ok(None);
    }
    let disk_bytes = files.iter().map(|file| file.disk_bytes).sum();
    let is_old =
        |file: &SegmentFile| retention.age_ns_max.is_some_and(|most| utc_ns.saturating_sub(file.modified_ns) > most);
    let bound = match over_bytes(retention, disk_bytes) {
        None if files.iter().any(is_old) => Some(BOUNDS[1]),
        None => (missing(directory, retention)? > 0).then_some(BOUNDS[2]),
        bound => bound,
    };
    let live = is_live(&parts)?;
    Ok(bound.map(|bound| LimitNotReached { bound, segments: files.len(), disk_bytes, live }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_in_the_future_keeps_neither_itself_nor_what_is_behind_it() {
        const DAY: i64 = 24 * 3600 * 1_000_000_000;
        let now = 100 * DAY;
        let file = |number: u64, modified_ns: i64| SegmentFile {
            path: format!("{number:010}-0.tri").into(),
            number: Some(number),
            sealed: true,
            bytes: 1000,
            disk_bytes: 1000,
            modified_ns,
        };
        let chosen = |retention: &Retention, dates: &[i64]| {
            let staying = (1..).zip(dates).map(|(number, &date)| file(number, date)).collect();
            let mut plan = Plan {
                going: Vec::new(),
                staying,
                live: false,
                parts: Vec::new(),
                keeps_last: false,
                destinations: Destinations::default(),
                keeps_waiting: true,
                held: Vec::new(),
            };
            plan.choose(retention, 0, now);
            plan.going.len()
        };
        let age = Retention { age_ns_max: Some(7 * DAY), ..Retention::default() };
        let size = Retention { bytes_max: Some(2000), ..Retention::default() };
        assert_eq!(chosen(&age, &[now + 900 * DAY, now - 20 * DAY, now - 10 * DAY, now - DAY]), 3);
        assert_eq!(chosen(&age, &[now - 20 * DAY, now + DAY, now + DAY, now - DAY]), 1);
        assert_eq!(chosen(&age, &[now + DAY, now + DAY]), 0, "nothing is known of their age");
        assert_eq!(chosen(&size, &[now + 900 * DAY, now + DAY, now - 10 * DAY, now - DAY]), 2);
    }
}
