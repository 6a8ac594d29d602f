//! Retention: deletes the oldest sealed segments until every limit is kept. It works from the list of files in the directory, so it also
//! counts and deletes files that no index has.
//!
//! Begin with [`RetentionTask`]. Its files add the limit on age, the segments that wait for a destination, and the limits that several
//! parts or stores share.

mod age_limit;
pub(crate) mod delivered;
pub(crate) mod disk;
mod free_space;
mod oldest;
pub(crate) mod shared;
pub(crate) mod waiting;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use sluice_base::sys::{clock, file};
use sluice_base::units::NANOS_PER_SECOND;

use self::age_limit::AgeLimit;
use self::disk::{Candidates, Shortage};
use self::free_space::{FreeSpace, lacking};
use self::oldest::Oldest;
use self::shared::{Others, Share};
use self::waiting::{Guard, Urgency};
use crate::StoreError;
pub use crate::segments::file_list::{PARTIAL_SUFFIX, SEALED_SUFFIX, list};
use crate::segments::inventory::Inventory;
pub use crate::segments::inventory::SWEEP_EVERY_NS;
use crate::segments::originals::remove_beside;

/// A store is too short if the limit on free space deletes a segment that is younger than this. It counts as short for as long again.
const SHORT_NS: i64 = 60 * NANOS_PER_SECOND;

/// The names of the limits in labels.
pub const BOUNDS: [&str; 3] = ["bytes", "age", "free"];

/// The retention limits of a store; each is optional.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    /// Most disk space of sealed and incomplete segments, in bytes. The two open segments of a running writer do not count: both are
    /// preallocated, so a limit of two segments would leave no sealed one.
    pub bytes_max: Option<u64>,
    /// Longest time since the last write to a segment, ns.
    pub age_ns_max: Option<i64>,
    /// Least free space of the file system, in bytes.
    pub free_bytes_min: Option<u64>,
}

impl Retention {
    /// Whether there is a limit.
    pub fn is_bounded(&self) -> bool {
        *self != Retention::default()
    }
}

/// A segment that retention deleted, with the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Removed {
    /// The file.
    pub path: PathBuf,
    /// Its disk space, in bytes.
    pub disk_bytes: u64,
    /// The limit that it exceeded: one of [`BOUNDS`].
    pub bound: &'static str,
}

/// The result of one run of retention.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RetentionRun {
    /// The deleted segments.
    pub removed: Vec<Removed>,
    /// A warning about the clock, once for each time that the clock seems to be wrong.
    pub doubt: Option<String>,
}

/// The retention of a running store. The age limit compares file times with the wall clock, so a clock that is set forward would delete
/// everything. Two signs show such a clock: it gained time on the monotonic clock, or even the newest sealed segment is too old. Then the
/// newest segment stays, and the others are deleted one at a time, every [`SWEEP_EVERY_NS`].
#[derive(Debug)]
pub struct RetentionTask {
    retention: Retention,
    age_limit: AgeLimit,
    /// Of a file system that it does not share.
    free_space: FreeSpace,
    /// The disk space of the segments after the last turn.
    kept_bytes: Option<u64>,
    /// Protects segments that wait for a destination.
    pub(super) guard: Option<Guard>,
    /// The limit on free space was exceeded when the free space was last read.
    lacks_free: bool,
    /// When the last deleted segment was sealed, monotonic ns.
    begins_ns: Option<i64>,
    /// Until this time the store counts as too short.
    short_until: i64,
    /// The process has more directories. The limits are for all parts of a store together.
    pub(super) share: Option<Share>,
    others: Others,
    /// Set during a turn.
    shortage: Shortage,
}

impl RetentionTask {
    /// A task with these limits.
    pub fn new(retention: Retention) -> RetentionTask {
        RetentionTask {
            retention,
            age_limit: AgeLimit::default(),
            free_space: FreeSpace::default(),
            kept_bytes: None,
            guard: None,
            lacks_free: false,
            begins_ns: None,
            short_until: i64::MIN,
            share: None,
            others: Others::default(),
            shortage: Shortage::default(),
        }
    }

    /// Sets the limits for the next run.
    pub fn set(&mut self, retention: Retention) {
        self.retention = retention;
    }

    /// Deletes until every limit holds. The files in `open` belong to the running writer and do not count. A task of
    /// [`RetentionTask::new`] does not know which segments wait for a destination; `store prune` does.
    pub fn sweep(
        &mut self,
        directory: &Path,
        open: &[&Path],
        utc_ns: i64,
        monotonic_ns: i64,
    ) -> Result<RetentionRun, StoreError> {
        let mut sweep = RetentionRun::default();
        if self.retention.is_bounded() {
            let mut inventory = Inventory::new(directory, list(directory)?, monotonic_ns);
            let now = (utc_ns, monotonic_ns);
            while self.turn(&mut inventory, directory, open, now, &mut sweep, || false)? {}
            file::sync_directory(directory).map_err(|source| StoreError::io("sync", directory, source))?;
        }
        Ok(sweep)
    }

    /// Deletes segments until every limit holds or `over` returns true. Returns true when more segments must be deleted. Takes the wall
    /// clock and the monotonic clock.
    ///
    /// Does not sync the directory: if a power cut restores a file, the next start deletes it again.
    pub(super) fn turn(
        &mut self,
        inventory: &mut Inventory,
        directory: &Path,
        open: &[&Path],
        clocks: (i64, i64),
        sweep: &mut RetentionRun,
        over: impl FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        let Some(share) = self.share.clone() else {
            return self.own_turn(inventory, directory, open, clocks, sweep, over);
        };
        let Some(mut state) = share.try_turn() else { return Ok(false) };
        let age_ns_max = self.retention.age_ns_max;
        let has_young =
            |inventory: &Inventory| age_ns_max.is_some_and(|most| !inventory.all_older(most, clocks.0, clocks.1));
        share.show(&mut state, inventory, open, has_young(inventory));
        let Some(others) = share.others(&state) else { return Ok(false) };
        self.others = others;
        let more = self.disk_turn(inventory, directory, open, clocks, sweep, over);
        share.show(&mut state, inventory, open, has_young(inventory));
        more
    }

    fn disk_turn(
        &mut self,
        inventory: &mut Inventory,
        directory: &Path,
        open: &[&Path],
        clocks: (i64, i64),
        sweep: &mut RetentionRun,
        over: impl FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        let member = self.share.as_ref().and_then(|share| share.disk.clone());
        let (Some(member), Some(free_bytes_min)) = (&member, self.retention.free_bytes_min) else {
            // A reload can have removed the limit.
            member.iter().filter_map(|member| member.try_turn()).for_each(|mut disk| disk.show(Candidates::default()));
            return self.own_turn(inventory, directory, open, clocks, sweep, over);
        };
        let Some(mut disk) = member.try_turn() else { return Ok(false) };
        let offer = |inventory: &Inventory| Candidates { free_bytes_min, oldest: Oldest::of(inventory, open) };
        disk.show(offer(inventory));
        let shortage = disk.shortage(directory, self.taken_bytes(inventory), clocks.1);
        let Some(shortage) = shortage.inspect_err(|_| disk.show(Candidates::default()))? else { return Ok(false) };
        self.shortage = shortage;

        let before = sweep.removed.len();
        let more = self.guarded_turn(inventory, open, clocks, sweep, over);
        disk.freed(directory, disk_bytes(&sweep.removed[before..]), clocks.1);

        // The others must not wait for segments that cannot be deleted.
        let is_blocked = self.guard.as_ref().and_then(|guard| guard.blocked).is_some_and(|need| need != Urgency::Limit);
        disk.show(if is_blocked || more.is_err() { Candidates::default() } else { offer(inventory) });
        more
    }

    /// A turn that shares the free space with no other directory.
    fn own_turn(
        &mut self,
        inventory: &mut Inventory,
        directory: &Path,
        open: &[&Path],
        clocks: (i64, i64),
        sweep: &mut RetentionRun,
        over: impl FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        self.shortage = Shortage::default();
        if self.retention.is_bounded() {
            let space = self.free_space.measure(directory, self.taken_bytes(inventory), clocks.1)?;
            self.shortage = Shortage::alone(&space, self.retention.free_bytes_min.unwrap_or(0));
        }

        let before = sweep.removed.len();
        let more = self.guarded_turn(inventory, open, clocks, sweep, over);
        self.free_space.freed(directory, disk_bytes(&sweep.removed[before..]), clocks.1);
        more
    }

    /// The growth of the segments since the last turn.
    fn taken_bytes(&self, inventory: &Inventory) -> u64 {
        self.kept_bytes.map_or(0, |kept_bytes| inventory.disk_bytes().saturating_sub(kept_bytes))
    }

    fn guarded_turn(
        &mut self,
        inventory: &mut Inventory,
        open: &[&Path],
        clocks: (i64, i64),
        sweep: &mut RetentionRun,
        over: impl FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        if let Some(guard) = &mut self.guard {
            guard.blocked = None;
        }
        let more = self.delete(inventory, open, clocks, sweep, over);
        self.kept_bytes = Some(inventory.disk_bytes());
        if let Some(guard) = &self.guard {
            guard.deliveries.blocks(guard.blocked);
        }
        more
    }

    fn delete(
        &mut self,
        inventory: &mut Inventory,
        open: &[&Path],
        (utc_ns, monotonic_ns): (i64, i64),
        sweep: &mut RetentionRun,
        mut over: impl FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        let mut missing = self.shortage.bytes;
        let mut available_bytes = self.shortage.available_bytes;
        self.lacks_free = missing > 0;
        if !self.retention.is_bounded() {
            return Ok(false);
        }
        let files = inventory.len();
        loop {
            let Some(oldest) = inventory.next_to_delete() else { return Ok(false) };
            let deleted = files - inventory.len();
            let older = self.others.older(deleted);
            let older_on_disk = self.shortage.older(deleted);
            let total = inventory.disk_bytes_without(open) + self.others.bytes().saturating_sub(older);
            let bound = over_bytes(&self.retention, total)
                .or_else(|| {
                    let (most, has_young) = (self.retention.age_ns_max?, self.others.has_young());
                    let clocks = (utc_ns, monotonic_ns);
                    self.age_limit.deletes(most, inventory, has_young, clocks, &mut sweep.doubt).then_some(BOUNDS[1])
                })
                .or_else(|| (missing > older_on_disk).then_some(BOUNDS[2]));
            let Some(bound) = bound else { return Ok(false) };
            if let Some(guard) = &mut self.guard
                && !guard.allows(&oldest.path, missing > 0, available_bytes, monotonic_ns)
            {
                return Ok(false);
            }
            let age_ns = inventory.oldest_age(utc_ns, monotonic_ns).unwrap_or(0);
            let was_there = remove(&oldest.path)?;
            let removed = Removed { path: oldest.path.clone(), disk_bytes: oldest.disk_bytes, bound };
            inventory.deleted(&removed.path);
            self.guard.iter().for_each(|guard| guard.deliveries.deleted(&removed.path));
            if !was_there {
                continue;
            }
            self.begins_ns = Some(monotonic_ns.saturating_sub(age_ns));
            if removed.bound == BOUNDS[2] && age_ns < SHORT_NS {
                self.short_until = monotonic_ns + SHORT_NS;
            }
            missing = missing.saturating_sub(removed.disk_bytes);
            available_bytes = available_bytes.saturating_add(removed.disk_bytes);
            sweep.removed.push(removed);
            if over() {
                return Ok(true);
            }
        }
    }

    /// Publishes the time that the store covers.
    pub(super) fn show(&self, inventory: &Inventory, coverage: &RetainedTime) {
        let now = clock::monotonic_ns();
        let oldest = inventory.oldest_age(clock::utc_ns(), now);
        let covered_ns = oldest.or(self.begins_ns.map(|begins| now.saturating_sub(begins))).unwrap_or(0);
        let is_emptied = oldest.is_none() && self.begins_ns.is_some() && self.lacks_free;
        coverage.covered_ns.store(covered_ns.max(0) as u64, Ordering::Relaxed);
        coverage.is_short.store(is_emptied || now < self.short_until, Ordering::Relaxed);
    }
}

fn disk_bytes(removed: &[Removed]) -> u64 {
    removed.iter().map(|removed| removed.disk_bytes).sum()
}

/// Deletes a segment and its damaged originals. Returns false if another process has deleted it before.
pub(super) fn remove(path: &Path) -> Result<bool, StoreError> {
    remove_beside(path);
    let is_removed = remove_file(path)?;

    // A salvage that began meanwhile can have put its copy in place.
    if remove_beside(path) {
        remove_file(path)?;
    }
    Ok(is_removed)
}

fn remove_file(path: &Path) -> Result<bool, StoreError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() == std::io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true).map_err(|source| StoreError::io("delete", path, source)),
    }
}

pub(super) fn over_bytes(retention: &Retention, total: u64) -> Option<&'static str> {
    retention.bytes_max.is_some_and(|most| total > most).then_some(BOUNDS[0])
}

/// Bytes that must become free.
pub(super) fn missing(directory: &Path, retention: &Retention) -> Result<u64, StoreError> {
    let Some(least) = retention.free_bytes_min else { return Ok(0) };
    let space = file::space(directory).map_err(|source| StoreError::io("stat", directory, source))?;
    Ok(lacking(&space, least))
}

/// Refuses a limit on free space above the size of the file system.
///
/// # Errors
/// [`StoreError::Unreachable`], and errors of the file system.
pub fn reachable(directory: &Path, retention: &Retention) -> Result<(), StoreError> {
    let Some(least) = retention.free_bytes_min else { return Ok(()) };
    let space = file::space(directory).map_err(|source| StoreError::io("stat", directory, source))?;
    match least <= space.total_bytes {
        true => Ok(()),
        false => Err(StoreError::Unreachable { path: directory.into(), least, total: space.total_bytes }),
    }
}

/// How far back a store reaches. Only the thread for files writes it.
#[derive(Debug, Default)]
pub(crate) struct RetainedTime {
    /// Time since the oldest segment was sealed, ns. The store has all records since then.
    pub(crate) covered_ns: AtomicU64,
    /// The limit on free space deletes segments soon after their seal, or has deleted all.
    pub(crate) is_short: AtomicBool,
    /// Another program has deleted an open segment. Its number is below this one.
    pub(crate) deleted_below: AtomicU64,
    /// Such segments that had records.
    pub(crate) deleted_open: AtomicU64,
    /// The thread for files reads a segment that a crash left, and answers no request meanwhile.
    pub(crate) is_recovering: AtomicBool,
    /// When a repair last added messages, UTC ns; 0: never.
    pub(crate) repaired_ns: AtomicU64,
}

/// Disk space of a store, and what retention has deleted so far. Only the thread for files writes it.
#[derive(Debug, Default)]
pub struct Room {
    /// Disk space of the store's segments in bytes, including the open ones.
    pub kept_bytes: AtomicU64,
    /// Number of these segments.
    pub kept_segments: AtomicU64,
    /// Free space of the file system for unprivileged users, in bytes.
    pub free_bytes: AtomicU64,
    /// Size of the file system, in bytes.
    pub total_bytes: AtomicU64,
    /// Segments that retention deleted, by limit ([`BOUNDS`]).
    pub deleted_segments: [AtomicU64; BOUNDS.len()],
    /// Their disk space, in bytes.
    pub deleted_bytes: AtomicU64,
}

impl Room {
    pub(crate) fn count(&self, removed: &[Removed]) {
        for removed in removed {
            if let Some(bound) = BOUNDS.iter().position(|bound| *bound == removed.bound) {
                self.deleted_segments[bound].fetch_add(1, Ordering::Relaxed);
            }
            self.deleted_bytes.fetch_add(removed.disk_bytes, Ordering::Relaxed);
        }
    }

    /// After an error the values stay the same. Retention reports the error.
    pub(crate) fn measure(&self, directory: &Path, inventory: &Inventory) {
        self.kept_bytes.store(inventory.disk_bytes(), Ordering::Relaxed);
        self.kept_segments.store(inventory.len() as u64, Ordering::Relaxed);
        if let Ok(space) = file::space(directory) {
            self.free_bytes.store(space.available_bytes, Ordering::Relaxed);
            self.total_bytes.store(space.total_bytes, Ordering::Relaxed);
        }
    }
}
