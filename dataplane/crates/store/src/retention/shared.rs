//! One limit of size and age for all parts of a store. Each part has its own thread for files, which deletes only its own segments.
//!
//! The threads take turns. Each shows its size and its oldest segments. A part deletes a segment only if the limit would still be
//! exceeded without all older segments of the other parts. So the oldest segments of the store go first, and no part waits for another.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use super::disk::Member;
use super::oldest::{Oldest, try_turn};
use crate::segments::inventory::Inventory;

/// What a part shows to the others.
#[derive(Clone, Debug, Default)]
struct PartUsage {
    oldest: Oldest,
    /// It has a sealed segment with records that is within the age limit.
    has_young: bool,
}

/// The state of the whole store.
#[derive(Debug)]
pub(super) struct SharedState {
    /// `None` until the part has read its directory.
    parts: Vec<Option<PartUsage>>,
}

/// A part's place in the shared state.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    state: Arc<Mutex<SharedState>>,
    place: usize,
    /// The parts that get new segments.
    pub writers: u64,
    /// Its place among the directories of its file system.
    pub disk: Option<Member>,
}

impl Share {
    /// A place for each of so many parts.
    pub(crate) fn of(parts: usize, writers: u64) -> Vec<Share> {
        let state = Arc::new(Mutex::new(SharedState { parts: vec![None; parts] }));
        (0..parts).map(|place| Share { state: state.clone(), place, writers, disk: None }).collect()
    }

    pub(super) fn try_turn(&self) -> Option<MutexGuard<'_, SharedState>> {
        try_turn(&self.state)
    }

    /// Shows the part as it is now.
    pub(super) fn show(&self, state: &mut SharedState, inventory: &Inventory, open: &[&Path], has_young: bool) {
        state.parts[self.place] = Some(PartUsage { oldest: Oldest::of(inventory, open), has_young });
    }

    /// The other parts, if all of them have shown themselves.
    pub(super) fn others(&self, state: &SharedState) -> Option<Others> {
        let mut others = Others { own: state.parts[self.place].clone()?, parts: Vec::new() };
        for (_, shown) in state.parts.iter().enumerate().filter(|(place, _)| *place != self.place) {
            others.parts.push(shown.clone()?);
        }
        Some(others)
    }
}

/// The rest of the store during one turn. A store without parts has the default.
#[derive(Debug, Default)]
pub(super) struct Others {
    own: PartUsage,
    parts: Vec<PartUsage>,
}

impl Others {
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.oldest.bytes).sum()
    }

    /// Whether another part shows that the clock is right.
    pub fn has_young(&self) -> bool {
        self.parts.iter().any(|part| part.has_young)
    }

    /// The most bytes of the other parts that are older than this part's oldest segment, after `deleted` deletions in this turn.
    pub fn older(&self, deleted: usize) -> u64 {
        self.parts.iter().map(|part| self.own.oldest.older_in(&part.oldest, deleted)).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use sluice_base::units::NANOS_PER_SECOND;

    use super::*;
    use crate::retention::{Retention, RetentionTask, list};
    use crate::segments::file_list::segment_name;

    #[test]
    fn the_oldest_segments_of_all_parts_go_first() {
        let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
        // Part 0 is busy, part 1 is quiet, and part 2 has only old segments.
        let part_of = |second: u64| if second < 100 { 2 } else { usize::from(second.is_multiple_of(10)) };
        for second in 0..300 {
            let path = folders[part_of(second)].path().join(segment_name(second + 1, &[0; 16]));
            fs::write(&path, [1; 4096]).unwrap();
            File::open(&path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        }
        let each = list(folders[0].path()).unwrap()[0].disk_bytes;
        let limit = Retention { bytes_max: Some(55 * each), ..Retention::default() };
        let task = |share| RetentionTask { share: Some(share), ..RetentionTask::new(limit) };
        let mut tasks: Vec<RetentionTask> = Share::of(3, 2).into_iter().map(task).collect();
        for _ in 0..5 {
            for (task, folder) in tasks.iter_mut().zip(&folders) {
                task.sweep(folder.path(), &[], 400 * NANOS_PER_SECOND, 0).unwrap();
            }
        }
        let files = folders.iter().flat_map(|folder| list(folder.path()).unwrap());
        let mut left: Vec<i64> = files.map(|file| file.modified_ns / NANOS_PER_SECOND).collect();
        left.sort_unstable();
        assert_eq!(left, Vec::from_iter(245..300));
    }
}
