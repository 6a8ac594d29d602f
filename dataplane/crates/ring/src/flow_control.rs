//! Flow control of lossless rings: how far a producer may write before its slowest registered reader.
//!
//! The limit is cached, so that a push needs only one comparison. At the limit the producer reads the registry again. This happens at
//! least once per half ring, so that a new reader is noticed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use sluice_base::sync::reader_registry;
use sluice_base::sys::clock::{self, monotonic_ns};
use sluice_base::sys::shared_memory::{RingFile, process_started, ticks_since_boot};

use super::mapping::{Registry, prune};

/// A blocked producer first polls without a pause (about 10 µs), then with yields (about 200 µs), then with sleeps.
const SPINS: u32 = 100;
const YIELDS: u32 = 900;
/// The sleep of a blocked producer.
const PAUSE: Duration = Duration::from_micros(10);
/// After this many sleeps (about 10 ms) the producer looks for process numbers that another process has taken. This reads one file
/// for each reader.
const PAUSES_PER_START_CHECK: u32 = 128;

/// A lossless producer's data about its readers.
#[derive(Debug)]
pub(super) struct FlowControl {
    registry: Registry,
    /// The registries of earlier files of the ring, until their readers have moved to the present one.
    left: Vec<Registry>,
    capacity: u64,
    /// Sequences below it can be written without a check.
    pub limit: u64,
    /// A reader without progress is removed after this time, while the producer waits for it.
    stall_ns_max: Option<i64>,
    /// For each entry: the process that was seen in it first, and when (ticks since boot).
    owners: Vec<(u32, u64)>,
    /// Readers removed because they made no progress.
    pub evicted: u64,
    /// Entries freed because their reader had ended.
    pub pruned: u64,
}

/// The wait of a blocked producer.
#[derive(Debug, Default)]
pub(super) struct Blocked {
    turns: u32,
    slowest: Option<(u64, i64)>,
}

impl FlowControl {
    pub fn new(registry: Registry, capacity: u64, stall_max: Option<Duration>) -> FlowControl {
        let owners = vec![(0, 0); registry.count];
        let stall_ns_max = stall_max.map(|stall| i64::try_from(stall.as_nanos()).unwrap_or(i64::MAX));
        FlowControl { registry, left: Vec::new(), capacity, limit: 0, stall_ns_max, owners, evicted: 0, pruned: 0 }
    }

    /// The position of the slowest reader. Also notes the process of each entry.
    pub fn slowest(&mut self) -> Option<u64> {
        for (entry, seen) in self.registry.entries().zip(&mut self.owners) {
            let owner = entry.owner();
            if owner != seen.0 {
                *seen = (owner, ticks_since_boot());
            }
        }
        self.left.retain(|left| reader_registry::slowest(left.entries()).is_some());
        reader_registry::slowest(self.entries())
    }

    /// The number of readers that the producer waits for.
    pub fn readers(&self) -> usize {
        self.entries().filter_map(|entry| reader_registry::slowest(std::iter::once(entry))).count()
    }

    /// Also waits for the readers of files that the writer has left.
    pub fn also_wait_for(&mut self, left: Vec<Registry>) {
        self.left.extend(left);
    }

    /// The entries of all registries. A reader that moves takes its new entry first, so the old ones are read first.
    fn entries(&self) -> impl Iterator<Item = reader_registry::Entry<'_, AtomicU64, AtomicU32>> {
        self.left.iter().chain([&self.registry]).flat_map(Registry::entries)
    }

    /// Reads the registry. Returns whether `next` can be written.
    pub fn refresh(&mut self, next: u64) -> bool {
        let window = next.saturating_add((self.capacity / 2).max(1));
        let limit = self.slowest().map_or(u64::MAX, |slowest| slowest.saturating_add(self.capacity));
        self.limit = limit.min(window);
        next < self.limit
    }

    /// Frees the entries of readers that have ended, and returns their number. With `by_start` also entries whose process number
    /// another process has now: that one started after the reader was first seen.
    pub fn prune(&mut self, file: Option<&RingFile>, by_start: bool) -> u64 {
        let reused = |index: usize, owner| {
            let seen = self.owners[index];
            let known = owner == seen.0 && !self.registry.entry(index).is_locked_kind();
            // Both times are rounded, so allow one tick of difference.
            known && process_started(owner).is_some_and(|started| started > seen.1 + 1)
        };
        let freed = prune(file, &self.registry, |index, owner| by_start && reused(index, owner));
        self.pruned += freed;
        freed
    }

    /// One pause of a blocked producer.
    pub fn pause(&mut self, blocked: &mut Blocked, file: impl FnOnce() -> Option<Arc<RingFile>>) {
        blocked.turns = blocked.turns.saturating_add(1);
        if blocked.turns < SPINS {
            std::hint::spin_loop();
        } else if blocked.turns < SPINS + YIELDS {
            std::thread::yield_now();
        } else {
            self.prune(file().as_deref(), blocked.turns.is_multiple_of(PAUSES_PER_START_CHECK));
            self.evict(blocked);
            clock::sleep(PAUSE);
            // Continue with sleeps.
            blocked.turns = blocked.turns.min(u32::MAX / 2);
        }
    }

    /// Removes the readers that make the producer wait too long.
    fn evict(&mut self, blocked: &mut Blocked) {
        let Some(stall_ns_max) = self.stall_ns_max else { return };
        let (now_ns, slowest) = (monotonic_ns(), reader_registry::slowest(self.entries()));
        let Some(slowest) = slowest else { return };
        let (at, since_ns) = *blocked.slowest.get_or_insert((slowest, now_ns));
        if at != slowest {
            blocked.slowest = Some((slowest, now_ns));
        } else if now_ns - since_ns >= stall_ns_max {
            let mut evicted = 0;
            for entry in self.entries() {
                let owner = entry.owner();
                if entry.position() != Some(slowest) {
                    continue;
                }
                entry.active.store(0, Ordering::Release);
                let heir = entry.owner();
                if heir != owner {
                    if heir != 0 {
                        // The reader has left, and the entry belongs to another one, which must count. If that one is still registering,
                        // its old position counts for a moment. The producer then waits a little longer.
                        entry.active.store(1, Ordering::Release);
                    }
                    continue;
                }
                evicted += 1;
            }
            self.evicted += evicted;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use sluice_base::sync::reader_registry::lock_mark;

    use super::*;
    use crate::RingSettings;
    use crate::writer::Writer;

    /// The writer of a lossless ring with a file, which is deleted at the end.
    fn ring(name: &str) -> Writer {
        let path = PathBuf::from(format!("/dev/shm/sluice-flow-{name}-{}", std::process::id()));
        let settings = RingSettings { capacity: 8, lossless: true, readers_max: Some(3), ..RingSettings::default() };
        let shape = settings.shape::<u64>(None).expect("sound");
        settings.create(&path, &shape).expect("made").writer
    }

    fn claim(writer: &Writer, index: usize, pid: u32, mark: u64) {
        assert!(writer.registry().expect("lossless").entry(index).claim(0, pid, mark, 1, "reader"));
    }

    #[test]
    fn an_ended_reader_is_removed_although_its_process_number_is_in_use() {
        let writer = ring("dead");
        let file = writer.file();
        let file = file.as_deref();
        let own = std::process::id();
        let mut flow = FlowControl::new(writer.registry().expect("lossless"), 8, None);
        // Marked as locked without a lock: the reader has ended, whatever process has its number now.
        claim(&writer, 0, own, lock_mark(own));
        // A reader of ringfire whose number belongs to a running process (this one).
        claim(&writer, 1, own, 0);
        // No such process: numbers end at 2^22.
        claim(&writer, 2, 1 << 23, 0);
        assert!(flow.refresh(8) && !flow.refresh(9));
        assert_eq!(flow.prune(file, false), 2);
        assert_eq!(flow.prune(file, true), 0, "the process is older than the entry");
        // As if the entry had been seen before this process started: another process has the number now.
        flow.owners[1].1 = 1;
        assert_eq!(flow.prune(file, true), 1);
        assert!(flow.refresh(9));
        assert_eq!((flow.slowest(), flow.pruned), (None, 3));
    }

    #[test]
    fn a_reader_with_a_lock_is_running() {
        let writer = ring("lives");
        let path = writer.file().expect("on a file").path().to_path_buf();
        let reader = RingFile::open(&path, true).expect("there");
        assert!(reader.lock_bytes(crate::mapping::entry_offset(1), 64));
        // No process here has this number: the reader is in another PID namespace.
        claim(&writer, 1, 1 << 23, lock_mark(1 << 23));
        let mut flow = FlowControl::new(writer.registry().expect("lossless"), 8, None);
        assert_eq!(flow.prune(writer.file().as_deref(), true), 0);
        drop(reader);
        assert_eq!(flow.prune(writer.file().as_deref(), true), 1);
    }

    #[test]
    fn the_limit_is_the_slowest_reader_or_half_a_ring() {
        let writer = ring("limit");
        let registry = writer.registry().expect("lossless");
        let mut flow = FlowControl::new(writer.registry().expect("lossless"), 8, None);
        assert!(flow.refresh(1));
        assert_eq!(flow.limit, 5, "a new reader is seen after half a lap");
        assert!(registry.entry(0).claim(0, 1, 0, 3, "") && registry.entry(2).claim(0, 1, 0, 2, ""));
        assert!(flow.refresh(9));
        assert_eq!(flow.limit, 10);
        assert!(!flow.refresh(10));
        registry.entry(2).advance(u64::MAX);
        assert!(flow.refresh(10) && !flow.refresh(11));
    }
}
