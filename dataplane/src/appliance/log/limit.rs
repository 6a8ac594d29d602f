//! Limits the log lines of each place in the code. Usually there is one line for each change of a state. But a state can change all the
//! time, or a client can open a thousand bad connections. Nothing here waits, because pinned cores also log.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};

/// Most lines of one place in one time window. At the start, each side of a feed has a line, and 64 feeds have 128 to 256 of them.
pub const LINES_MAX: u32 = 256;
pub const WINDOW_MS: i64 = 10_000;
/// Most places in the list. The project has about a hundred, and its libraries a few. More places have no limit.
const PLACES_MAX: usize = 512;

/// A place in the code that logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogCallSite {
    /// Identifies the place: the address of its metadata.
    pub key: usize,
    pub file: &'static str,
    pub line: u32,
}

#[derive(Default)]
struct Slot {
    place: OnceLock<LogCallSite>,
    begun_ms: AtomicI64,
    count: AtomicU32,
    left_out: AtomicU64,
}

/// The places that have logged, and how often.
pub struct Limiter {
    slots: Vec<Slot>,
}

impl Default for Limiter {
    fn default() -> Self {
        Limiter { slots: (0..PLACES_MAX).map(|_| Slot::default()).collect() }
    }
}

impl Limiter {
    /// Whether the place may log a line now.
    pub fn admits(&self, place: LogCallSite, now_ms: i64) -> bool {
        let Some(slot) = self.slot(place) else { return true };
        let begun = slot.begun_ms.load(Ordering::Relaxed);
        let over = now_ms - begun >= WINDOW_MS || slot.count.load(Ordering::Relaxed) == 0;
        // Two threads can find the window over at the same time. Then one of them begins the next; one line more or less does not matter.
        if over && slot.begun_ms.compare_exchange(begun, now_ms, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            slot.count.store(0, Ordering::Relaxed);
        }
        let admitted = slot.count.fetch_add(1, Ordering::Relaxed) < LINES_MAX;
        slot.left_out.fetch_add(u64::from(!admitted), Ordering::Relaxed);
        admitted
    }

    /// The lines that were left out in past windows (`all`: also in the current one), by place. Each is returned once.
    pub fn left_out(&self, now_ms: i64, all: bool) -> Vec<(LogCallSite, u64)> {
        let over = |slot: &&Slot| all || now_ms - slot.begun_ms.load(Ordering::Relaxed) >= WINDOW_MS;
        let summary = |slot: &Slot| {
            let lines = slot.left_out.swap(0, Ordering::Relaxed);
            (lines > 0).then(|| slot.place.get().map(|place| (*place, lines))).flatten()
        };
        self.slots.iter().filter(over).filter_map(summary).collect()
    }

    fn slot(&self, place: LogCallSite) -> Option<&Slot> {
        // Static data is aligned, so the low bits are always the same.
        let first = (place.key >> 4) % PLACES_MAX;
        let order = (first..PLACES_MAX).chain(0..first);
        order.map(|at| &self.slots[at]).find(|slot| slot.place.get_or_init(|| place).key == place.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(key: usize) -> LogCallSite {
        LogCallSite { key, file: "a.rs", line: key as u32 }
    }

    #[test]
    fn lines_above_the_limit_are_left_out_and_counted() {
        let limiter = Limiter::default();
        let admitted = |now: i64| (0..1_000).filter(|_| limiter.admits(place(16), now)).count();
        assert_eq!(admitted(5), LINES_MAX as usize);
        assert_eq!(limiter.left_out(6, false), [], "its window is not over");
        assert!(limiter.admits(place(32), 6), "another place has its own limit");
        assert_eq!(limiter.left_out(5 + WINDOW_MS, false), [(place(16), 1_000 - u64::from(LINES_MAX))]);
        assert_eq!(limiter.left_out(5 + WINDOW_MS, false), [], "returned once");
        assert_eq!(admitted(5 + WINDOW_MS), LINES_MAX as usize, "a new window");
        assert_eq!(limiter.left_out(6 + WINDOW_MS, true).len(), 1, "at the end all lines are returned");
    }

    #[test]
    fn places_share_no_slot_and_too_many_are_not_limited() {
        let limiter = Limiter::default();
        for key in 0..PLACES_MAX {
            assert!(limiter.admits(place(key * 16), 1));
        }
        let unknown = (0..1_000).filter(|_| limiter.admits(place(1 << 40), 1)).count();
        assert_eq!(unknown, 1_000);
        let known = (0..1_000).filter(|_| limiter.admits(place(16), 1)).count();
        assert_eq!(known, LINES_MAX as usize - 1);
    }
}
