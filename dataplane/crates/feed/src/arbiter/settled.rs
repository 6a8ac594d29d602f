//! The losses that a late line can no longer take back: messages that are still missing a second after a later one was seen.
//!
//! A timer looks at the lists of gaps, so a packet pays nothing.

use sluice_base::units::{NANOS_PER_SECOND, Side};

use super::Stream;
use crate::intervals::Range;

/// The checks within that second. With five, a loss is known after at most 1.3 s.
const CHECKS: usize = 5;
/// The least time between two checks.
pub const CHECK_EVERY_NS: i64 = NANOS_PER_SECOND / CHECKS as i64;

/// Losses that nobody has been told yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NewLoss {
    pub messages: u64,
    /// It can begin with messages that were told before.
    pub newest: Option<Range>,
}

impl NewLoss {
    pub fn add(&mut self, later: NewLoss) {
        self.messages = self.messages.saturating_add(later.messages);
        self.newest = later.newest.or(self.newest);
    }

    /// The parts of `gaps` that lie within some numbers. The highest gap comes first.
    fn within(gaps: impl Iterator<Item = Range>, numbers: std::ops::Range<u64>) -> NewLoss {
        let mut loss = NewLoss::default();
        let reaching = gaps.take_while(|gap| !numbers.is_empty() && gap.last >= numbers.start);
        for gap in reaching.filter(|gap| gap.first < numbers.end) {
            let last = gap.last.min(numbers.end - 1);
            loss.messages += last - gap.first.max(numbers.start) + 1;
            loss.newest.get_or_insert(Range { last, ..gap });
        }
        loss
    }
}

/// How far a stream had come at the last checks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settling {
    /// The oldest first. The numbers between the first two have just become a second old.
    frontiers: [u64; CHECKS + 2],
    /// The gaps of the merged stream are told up to here. With a long `hold`, they come later.
    merged_next: u64,
    /// The frontier at the end of the stream's first second.
    early_next: u64,
}

impl Stream {
    /// Begins a check, and returns the new loss on every side.
    pub(super) fn settle(&mut self) -> NewLoss {
        let [base, ..] = self.side_span(Side::A);
        let Settling { frontiers, merged_next, early_next } = &mut self.settling;
        frontiers.rotate_left(1);
        frontiers[CHECKS + 1] = self.counts.frontier;
        if frontiers[0] == 0 {
            *early_next = self.counts.frontier;
        }

        let first = std::mem::replace(merged_next, frontiers[1].min(self.next));
        NewLoss::within(self.gaps.newest_first(), first.max(base)..*merged_next)
    }

    /// The new loss of one side in this check, also before its first packet and behind its last one.
    pub(super) fn settled_loss(&self, side: Side) -> NewLoss {
        let [base, begin, end] = self.side_span(side);
        let range = |first: u64, next: u64| (first < next).then(|| Range { first, last: next - 1 });
        let inner = self.sides[side.index()].detector.gaps().newest_first();

        // When a capture begins during a session, its sides begin at different messages: one line lags, or its port opens later.
        let is_of_start = |gap: &Range| base > 1 && gap.first <= base && gap.last < self.settling.early_next;
        let skipped = inner.chain(range(base, begin)).filter(|gap| !is_of_start(gap));

        let [from, until, ..] = self.settling.frontiers;
        let gaps = range(end, self.counts.frontier).into_iter().chain(skipped);
        NewLoss::within(gaps, from.max(base)..until)
    }
}
