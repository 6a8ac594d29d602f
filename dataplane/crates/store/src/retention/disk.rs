//! The stores and parts of one file system share the deleting for free space.
//!
//! Each deletes only its own segments, and only while its own limit is exceeded.
//! It leaves out as many bytes as the others can free with older segments. So the oldest data on the disk is deleted first.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use sluice_base::sys::file::Space;

use super::free_space::{FreeSpace, lacking};
use super::oldest::{Oldest, try_turn};
use crate::StoreError;

/// The segments that a directory would delete for free space.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidates {
    pub free_bytes_min: u64,
    pub oldest: Oldest,
}

/// The state of one file system.
#[derive(Debug)]
struct SharedState {
    /// `None` until a directory with a limit has been read.
    offers: Vec<Option<Candidates>>,
    /// All stores are open.
    has_all: bool,
    free_space: FreeSpace,
}

/// The file systems of the stores of a process, by device. Deleting for free space begins when this is dropped.
#[derive(Default)]
pub struct Disks(std::collections::HashMap<u64, Arc<Mutex<SharedState>>>);

impl Disks {
    /// Adds a directory, and creates it if necessary.
    pub(crate) fn join(&mut self, directory: &Path, has_limit: bool) -> Result<Member, StoreError> {
        use std::os::unix::fs::MetadataExt;

        sluice_base::sys::modes::create_folder(directory)
            .map_err(|source| StoreError::io("create", directory, source))?;
        let device = std::fs::metadata(directory).map_err(|source| StoreError::io("stat", directory, source))?.dev();
        let new = || {
            Arc::new(Mutex::new(SharedState { offers: Vec::new(), has_all: false, free_space: FreeSpace::default() }))
        };
        let state = self.0.entry(device).or_insert_with(new);
        let offers = &mut state.lock().expect("no thread panics while it holds this lock").offers;
        offers.push((!has_limit).then(Candidates::default));
        Ok(Member { state: Arc::clone(state), index: offers.len() - 1 })
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        self.0.values().flat_map(|state| state.lock()).for_each(|mut state| state.has_all = true);
    }
}

/// One directory of a file system.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    state: Arc<Mutex<SharedState>>,
    /// That of its offer.
    index: usize,
}

impl Member {
    pub(super) fn try_turn(&self) -> Option<Turn<'_>> {
        Some(Turn { state: try_turn(&self.state)?, index: self.index })
    }
}

/// No other directory of the file system deletes for free space during a turn.
pub(super) struct Turn<'a> {
    state: MutexGuard<'a, SharedState>,
    index: usize,
}

impl Turn<'_> {
    pub fn show(&mut self, offer: Candidates) {
        self.state.offers[self.index] = Some(offer);
    }

    /// `None` until all directories have shown their offers. `taken_bytes` is as in [`FreeSpace::measure`].
    pub fn shortage(&mut self, directory: &Path, taken_bytes: u64, now: i64) -> Result<Option<Shortage>, StoreError> {
        let state = &mut *self.state;
        let offers: Option<Vec<Candidates>> = state.offers.iter().cloned().collect();
        let Some(mut others) = offers.filter(|_| state.has_all) else { return Ok(None) };
        let space = state.free_space.measure(directory, taken_bytes, now)?;

        let own = others.swap_remove(self.index);
        others.retain(|other| lacking(&space, other.free_bytes_min) > 0);
        Ok(Some(Shortage { own: own.oldest, others, ..Shortage::alone(&space, own.free_bytes_min) }))
    }

    /// Counts deleted bytes as free. Some file systems show them only later.
    pub fn freed(&mut self, directory: &Path, bytes: u64, now: i64) {
        self.state.free_space.freed(directory, bytes, now);
    }
}

/// The free space that a directory lacks at the beginning of its turn.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    pub bytes: u64,
    /// The free space that it has.
    pub available_bytes: u64,
    own: Oldest,
    /// Those whose limit is exceeded too.
    others: Vec<Candidates>,
}

impl Shortage {
    /// Without other directories.
    pub fn alone(space: &Space, free_bytes_min: u64) -> Shortage {
        Shortage {
            bytes: lacking(space, free_bytes_min),
            available_bytes: space.available_bytes,
            ..Shortage::default()
        }
    }

    /// The most bytes of the others that are older than the directory's oldest segment, after `deleted` deletions in this turn.
    pub fn older(&self, deleted: usize) -> u64 {
        self.others.iter().map(|other| self.own.older_in(&other.oldest, deleted)).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::retention::shared::Share;
    use crate::retention::{Retention, RetentionTask, list};
    use crate::segments::file_list::segment_name;

    /// What the file system shows, also after a deletion.
    const FREE_BYTES: u64 = 1 << 30;

    #[test]
    fn the_oldest_segments_of_the_stores_whose_limit_is_exceeded_go_first() {
        let folders = [(); 4].map(|()| tempfile::tempdir().unwrap());
        // Store 0 is quiet, and store 1 is busy. The other two have the oldest segments.
        for second in 0..50_u64 {
            let store = if second < 10 { 2 + second as usize % 2 } else { usize::from(!second.is_multiple_of(10)) };
            let path = folders[store].path().join(segment_name(second + 1, &[0; 16]));
            fs::write(&path, [1; 4096]).unwrap();
            File::open(&path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        }
        let each = list(folders[0].path()).unwrap()[0].disk_bytes;
        let mut disks = Disks::default();
        let mut tasks = Vec::new();
        let lacks_15 = Some(FREE_BYTES + 15 * each);
        for (folder, free_bytes_min) in folders.iter().zip([lacks_15, lacks_15, Some(each), None]) {
            let disk = Some(disks.join(folder.path(), free_bytes_min.is_some()).unwrap());
            let mut task = RetentionTask::new(Retention { free_bytes_min, ..Retention::default() });
            task.share.insert(Share::of(1, 1).remove(0)).disk = disk;
            tasks.push(task);
        }
        for mut state in disks.0.values().flat_map(|state| state.lock()) {
            state.free_space = FreeSpace::read_by(|_| Ok(Space { available_bytes: FREE_BYTES, total_bytes: u64::MAX }));
        }
        drop(disks);
        for at in (0..4).cycle().take(12) {
            tasks[at].sweep(folders[at].path(), &[], 0, 0).unwrap();
        }
        let files = folders.iter().flat_map(|folder| list(folder.path()).unwrap());
        let mut left: Vec<u64> = files.map(|file| file.number.unwrap() - 1).collect();
        left.sort_unstable();
        assert_eq!(left, Vec::from_iter((0..10).chain(25..50)));
    }
}
