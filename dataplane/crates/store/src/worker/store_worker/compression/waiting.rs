//! Decides which blocks of a live store stop waiting for the compressor. A state machine: it reads no clock and has no block.
//!
//! Blocks are written in their order, so one that waits holds back all later ones.

use std::collections::VecDeque;

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

/// One in so many blocks of the pool may wait for the compressor. The others cover a stall of the disk.
pub const WAITING_ONE_IN: usize = 4;
/// The longest wait of a block, as long as the default `flush`. A quiet feed reaches the limit of blocks only after hours,
/// and a crash loses all that waits.
const WAIT_NS_MAX: i64 = NANOS_PER_SECOND;
/// The longest delay of a stop, during which nothing is captured. Level 1 compresses about 10 MB in this time.
const STOP_NS_MAX: i64 = 50 * NANOS_PER_MILLI;

/// The blocks that wait for the compressor, with the one that it has.
pub(super) struct Waiting {
    /// When each began to wait, oldest first.
    since: VecDeque<i64>,
    blocks_max: usize,
    /// The disk has enough work. Plain blocks would only make its queue longer.
    is_disk_behind: bool,
    stop_at: Option<i64>,
}

impl Waiting {
    pub fn new(pool_blocks: usize) -> Waiting {
        let blocks_max = (pool_blocks / WAITING_ONE_IN).max(1);
        Waiting { since: VecDeque::with_capacity(pool_blocks), blocks_max, is_disk_behind: false, stop_at: None }
    }

    /// Takes the numbers of blocks that now wait for the compressor, and for the disk.
    pub fn update(&mut self, for_compressor: usize, for_disk: usize, now: i64) {
        assert!(for_compressor >= self.since.len(), "a block has left without a report");
        self.since.resize(for_compressor, now);
        self.is_disk_behind = for_disk >= self.blocks_max;
    }

    /// The compressor has finished the oldest block.
    pub fn on_result(&mut self) {
        self.since.pop_front().expect("a block has waited");
    }

    pub fn on_stop(&mut self, now: i64) {
        self.stop_at = Some(now + STOP_NS_MAX);
    }

    /// Removes the oldest blocks that must stay uncompressed, and returns their number.
    ///
    /// From half of a limit on, a free compressor skips to the newest block. An older one would reach the limit before its result.
    pub fn give_up(&mut self, is_compressor_free: bool, now: i64) -> usize {
        let Some(oldest) = self.since.front() else { return 0 };
        let blocks = self.since.len();
        let exceeds = |blocks_max, ns_max| !self.is_disk_behind && (blocks > blocks_max || now - oldest >= ns_max);
        let count = match is_compressor_free {
            _ if self.stop_at.is_some_and(|at| now >= at) => blocks,
            true if exceeds(self.blocks_max / 2, WAIT_NS_MAX / 2) => blocks - 1,
            false if exceeds(self.blocks_max, WAIT_NS_MAX) => blocks,
            _ => 0,
        };
        self.since.drain(..count);
        count
    }

    /// The latest time for the next [`Waiting::give_up`].
    pub fn deadline(&self) -> Option<i64> {
        let by_age = self.since.front()? + WAIT_NS_MAX;
        (!self.is_disk_behind).then_some(by_age).into_iter().chain(self.stop_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_has_its_edge() {
        for case @ (for_compressor, for_disk, is_free, now, given_up) in [
            (16, 0, false, WAIT_NS_MAX - 1, 0),
            (17, 15, false, 0, 17),
            (1, 0, false, WAIT_NS_MAX, 1),
            (8, 0, true, WAIT_NS_MAX / 2 - 1, 0),
            (9, 0, true, 0, 8),
            (3, 0, true, WAIT_NS_MAX / 2, 2),
            (40, 16, false, WAIT_NS_MAX, 0),
            (40, 16, true, WAIT_NS_MAX, 0),
        ] {
            let mut waiting = Waiting::new(64);
            waiting.update(for_compressor, for_disk, 0);
            assert_eq!(waiting.give_up(is_free, now), given_up, "{case:?}");
            assert!(waiting.deadline().is_none_or(|at| at > now), "{case:?}: the core could not sleep");
        }
    }

    #[test]
    fn a_stop_ends_the_wait_also_behind_a_slow_disk() {
        let mut waiting = Waiting::new(64);
        waiting.update(3, 16, 0);
        waiting.on_stop(0);
        assert_eq!(waiting.deadline(), Some(STOP_NS_MAX));
        assert_eq!([STOP_NS_MAX - 1, STOP_NS_MAX].map(|now| waiting.give_up(true, now)), [0, 3]);
        assert_eq!(waiting.deadline(), None);
    }

    #[test]
    fn a_slow_compressor_wastes_no_result() {
        // One block arrives in each ns, and the compressor needs `cost` for one.
        for cost in 1..=16 {
            let mut waiting = Waiting::new(64);
            for now in 0..1_000 {
                let is_free = now % cost == 0;
                if is_free && now > 0 {
                    waiting.on_result();
                }
                waiting.update(waiting.since.len() + 1, 0, now);
                assert!(waiting.give_up(is_free, now) == 0 || is_free, "cost {cost}, block {now}");
            }
        }
    }
}
