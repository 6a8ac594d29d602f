//! The list of a store's segment files in memory. The writer updates it with each file that it makes, seals or deletes.
//! It is compared with the directory in short turns, because users copy and delete files by hand.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use sluice_base::units::NANOS_PER_SECOND;

use crate::StoreError;
use crate::segments::file_list::{SegmentFile, read_metadata, segment_paths};
use crate::segments::recover::holds_records;

/// How often the retention of a running store checks its limits without another event, and how long it waits
/// between two deletions by age while the clock can be wrong.
pub const SWEEP_EVERY_NS: i64 = 5 * NANOS_PER_SECOND;
/// The next check waits this many times as long as the last one took. So checks use at most 1 % of the thread's time.
const CHECK_SHARE: i64 = 100;

/// Sort key of a file, in the order of [`crate::segments::file_list::list`].
type SortKey = (Option<u64>, i64, PathBuf);

/// A segment file with its age data.
#[derive(Debug)]
struct Known {
    file: SegmentFile,
    /// Monotonic time at which the process first saw the file.
    since_ns: i64,
    /// This process sealed the file, at `since_ns`.
    own: bool,
    /// Number of the last check that found the file.
    check: u64,
    /// Whether the file contains a record; read when it is needed.
    records: OnceCell<bool>,
}

impl Known {
    /// A power cut or a user can leave newer files without a record. They do not count as the newest segment.
    fn has_records(&self) -> bool {
        *self.records.get_or_init(|| self.own || holds_records(&self.file.path).unwrap_or(true))
    }
}

/// A running check: file names whose metadata must still be read.
#[derive(Debug)]
struct Check {
    names: std::vec::IntoIter<PathBuf>,
    worked_ns: i64,
}

/// The segment files of one directory.
#[derive(Debug)]
pub(crate) struct Inventory {
    directory: PathBuf,
    files: BTreeMap<SortKey, Known>,
    sort_keys: HashMap<PathBuf, SortKey>,
    disk_bytes: u64,
    checks: u64,
    check: Option<Check>,
    check_at: i64,
}

impl Inventory {
    /// Starts with the result of [`crate::segments::file_list::list`], read at the monotonic time `now`.
    pub(crate) fn new(directory: &Path, files: Vec<SegmentFile>, now: i64) -> Inventory {
        let mut inventory = Inventory {
            directory: directory.into(),
            files: BTreeMap::new(),
            sort_keys: HashMap::with_capacity(files.len()),
            disk_bytes: 0,
            checks: 0,
            check: None,
            check_at: now + SWEEP_EVERY_NS,
        };
        files.into_iter().for_each(|file| inventory.put(file, now, false));
        inventory
    }

    fn put(&mut self, file: SegmentFile, now: i64, sealed_now: bool) {
        let before = self.forget(&file.path);
        let (since_ns, own, records) = match before {
            Some(before) if !sealed_now => {
                let records = if before.file == file { before.records } else { OnceCell::new() };
                (before.since_ns, before.own, records)
            }
            _ => (now, sealed_now, OnceCell::new()),
        };
        let sort_key = (file.number, file.modified_ns, file.path.clone());
        self.disk_bytes += file.disk_bytes;
        self.sort_keys.insert(file.path.clone(), sort_key.clone());
        self.files.insert(sort_key, Known { file, since_ns, own, check: self.checks, records });
    }

    /// Reads the metadata of one file and updates its entry. `sealed_now`: this process has just sealed it.
    pub(crate) fn update_file(&mut self, path: &Path, now: i64, sealed_now: bool) {
        match read_metadata(path) {
            Some(file) => self.put(file, now, sealed_now),
            None => drop(self.forget(path)),
        }
    }

    /// Removes an entry.
    fn forget(&mut self, path: &Path) -> Option<Known> {
        let known = self.files.remove(&self.sort_keys.remove(path)?)?;
        self.disk_bytes -= known.file.disk_bytes;
        Some(known)
    }

    /// Removes the entry of a deleted file.
    pub(crate) fn deleted(&mut self, path: &Path) {
        self.forget(path);
    }

    /// Number of files.
    pub(crate) fn len(&self) -> usize {
        self.files.len()
    }

    /// Disk space of all files, in bytes.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Disk space of all files except `open`, in bytes.
    pub(crate) fn disk_bytes_without(&self, open: &[&Path]) -> u64 {
        let known = open.iter().filter_map(|path| self.files.get(self.sort_keys.get(*path)?));
        self.disk_bytes - known.map(|known| known.file.disk_bytes).sum::<u64>()
    }

    fn sealed(&self) -> impl DoubleEndedIterator<Item = &Known> {
        self.files.values().filter(|known| known.file.sealed)
    }

    /// The sealed segments, oldest first.
    pub(crate) fn sealed_files(&self) -> impl Iterator<Item = &SegmentFile> {
        self.sealed().map(|known| &known.file)
    }

    /// The sealed segment that retention deletes next: the oldest one. The last one with records stays until the newer files without
    /// records are deleted.
    pub(crate) fn next_to_delete(&self) -> Option<&SegmentFile> {
        let oldest = self.sealed().next()?;
        let newer = self.sealed().nth(1).filter(|_| oldest.has_records() && self.is_last());
        Some(&newer.unwrap_or(oldest).file)
    }

    /// Whether no sealed segment with records is newer than the oldest sealed segment.
    pub(crate) fn is_last(&self) -> bool {
        !self.sealed().skip(1).any(Known::has_records)
    }

    /// How long ago the oldest sealed segment was last written, ns.
    ///
    /// A date in the future is wrong. Such a file is at least as old as the next file with a possible date, and at least as old as the
    /// time since this process first saw it. So a wrong date never stops retention.
    pub(crate) fn oldest_age(&self, utc_ns: i64, now: i64) -> Option<i64> {
        let known_for = now.saturating_sub(self.sealed().next()?.since_ns);
        let next = self.sealed().find_map(|known| age(known, utc_ns, now));
        Some(next.map_or(known_for, |age| age.max(known_for)))
    }

    /// Whether every sealed segment with records was last written longer ago than `most`.
    pub(crate) fn all_older(&self, most: i64, utc_ns: i64, now: i64) -> bool {
        // Newest first: it is rarely old, so the search usually ends there.
        let is_old = |known: &Known| age(known, utc_ns, now).is_none_or(|age| age > most);
        self.sealed().rev().all(|known| is_old(known) || !known.has_records())
    }

    /// Compares the list with the directory for at most `budget_ns`. Returns true when the check is not complete.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub(crate) fn check(
        &mut self,
        now: i64,
        mut clock: impl FnMut() -> i64,
        budget_ns: i64,
    ) -> Result<bool, StoreError> {
        if self.check.is_none() {
            if now < self.check_at {
                return Ok(false);
            }
            self.check_at = now + SWEEP_EVERY_NS;
            self.checks += 1;
            self.check = Some(Check { names: segment_paths(&self.directory)?.into_iter(), worked_ns: 0 });
        }
        let Some(mut check) = self.check.take() else { return Ok(false) };
        let mut time = clock();
        while time - now < budget_ns {
            let Some(path) = check.names.next() else {
                check.worked_ns += time - now;
                self.check_at = time + SWEEP_EVERY_NS.max(check.worked_ns.saturating_mul(CHECK_SHARE));
                self.drop_unseen();
                return Ok(false);
            };
            self.update_file(&path, now, false);
            time = clock();
        }
        check.worked_ns += time - now;
        self.check = Some(check);
        Ok(true)
    }

    /// Removes the files that the check did not find and this process did not touch since the check began.
    fn drop_unseen(&mut self) {
        let unseen = self.files.values().filter(|known| known.check < self.checks);
        let gone: Vec<PathBuf> = unseen.map(|known| known.file.path.clone()).collect();
        gone.iter().for_each(|path| drop(self.forget(path)));
    }
}

/// How long ago a segment was last written; `None` for one that is dated in the future.
fn age(known: &Known, utc_ns: i64, now: i64) -> Option<i64> {
    match utc_ns.saturating_sub(known.file.modified_ns) {
        // No step of the wall clock changes how long ago the process did something.
        _ if known.own => Some(now.saturating_sub(known.since_ns)),
        age => (age >= 0).then_some(age),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600 * 1_000_000_000;

    fn file(number: u64, modified_ns: i64) -> SegmentFile {
        let path = PathBuf::from(format!("{number:010}-00000000.tri"));
        SegmentFile { path, number: Some(number), sealed: true, bytes: 4096, disk_bytes: 4096, modified_ns }
    }

    #[test]
    fn a_date_in_the_future_does_not_hide_the_age_of_what_is_older_than_the_next() {
        let now = 1_000 * HOUR;
        let files = vec![file(1, now + 9_000 * HOUR), file(2, now - 5 * HOUR), file(3, now - HOUR)];
        let inventory = Inventory::new(Path::new("."), files, 0);
        assert_eq!(inventory.oldest_age(now, 0), Some(5 * HOUR));
        assert!(!inventory.all_older(2 * HOUR, now, 0) && inventory.all_older(HOUR / 2, now, 0));
        // The clock went back behind every date: what remains is how long they are known.
        assert_eq!(inventory.oldest_age(0, 3 * HOUR), Some(3 * HOUR));
    }

    #[test]
    fn what_a_user_copies_in_or_deletes_is_found_in_turns_of_any_length() {
        let directory = tempfile::tempdir().unwrap();
        let write = |number: u64| {
            let path = directory.path().join(format!("{number:010}-00000000.tri"));
            std::fs::write(&path, [1; 5000]).unwrap();
            path
        };
        let paths: Vec<PathBuf> = (1..=50).map(write).collect();
        let files = crate::segments::file_list::list(directory.path()).unwrap();
        let mut inventory = Inventory::new(directory.path(), files, 0);
        paths[..20].iter().for_each(|path| std::fs::remove_file(path).unwrap());
        std::fs::remove_file(&paths[30]).unwrap();
        write(60);
        let time = std::cell::Cell::new(0);
        // Not due yet.
        assert!(!inventory.check(1, || 1, 3).unwrap());
        assert_eq!(inventory.len(), 50);
        let (mut turns, mut at) = (1, SWEEP_EVERY_NS);
        let tick = |at: i64| {
            time.set(time.get() + 1);
            at + time.get() % 4
        };
        while inventory.check(at, || tick(at), 3).unwrap() {
            turns += 1;
            at += 10;
            // Sealed in the middle of a check, behind the names that it has read: it stays.
            if turns == 3 {
                inventory.update_file(&write(61), at, true);
            }
        }
        assert!(turns > 5, "{turns}");
        assert_eq!(inventory.len(), 31);
        let there = crate::segments::file_list::list(directory.path()).unwrap();
        assert_eq!(inventory.disk_bytes(), there.iter().map(|file| file.disk_bytes).sum::<u64>());
        assert_eq!(inventory.next_to_delete().unwrap().path, paths[20]);
        assert!(!inventory.check(at + 1, || at + 1, 3).unwrap(), "the next check is 5 s away");
    }
}
