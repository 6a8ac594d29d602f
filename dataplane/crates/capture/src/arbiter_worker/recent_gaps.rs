//! The last gaps of a feed with their times, and the sum of all gaps. Adding one allocates nothing.

use sluice_base::wire::framing::segment::SessionKey;

/// More than the status page shows, because a late packet can fill a gap.
const GAPS_MAX: usize = 16;

/// Messages that every side has lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TimedGap {
    pub session: SessionKey,
    pub run: u32,
    pub first: u64,
    pub last: u64,
    /// When the arbiter stopped waiting, UTC ns. The gap's record in the store has the same time.
    pub time_ns: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct RecentGaps {
    slots: [Option<TimedGap>; GAPS_MAX],
    /// The slot of the oldest gap.
    next: usize,
    /// The time of the first gap since the start.
    pub first_ns: Option<i64>,
    /// The messages of all gaps since the start, and those of them that came later. Neither number falls.
    pub lost: u64,
    pub filled: u64,
}

impl RecentGaps {
    pub fn push(&mut self, gap: TimedGap) {
        self.slots[self.next] = Some(gap);
        self.next = (self.next + 1) % GAPS_MAX;
        self.lost = self.lost.saturating_add(gap.last - gap.first + 1);
        self.first_ns.get_or_insert(gap.time_ns);
    }

    /// The oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = TimedGap> {
        let (newer, older) = self.slots.split_at(self.next);
        older.iter().chain(newer).flatten().copied()
    }

    /// Adds the gaps of another part of the feed.
    pub fn add(&mut self, other: &RecentGaps) {
        let mut all: Vec<TimedGap> = self.iter().chain(other.iter()).collect();
        all.sort_by_key(|gap| gap.time_ns);
        let first_ns = self.first_ns.into_iter().chain(other.first_ns).min();
        let sums = (self.lost.saturating_add(other.lost), self.filled + other.filled);
        *self = RecentGaps { first_ns, ..RecentGaps::default() };
        all.into_iter().for_each(|gap| self.push(gap));
        (self.lost, self.filled) = sums;
    }
}
