//! A set of ledgers, as unbroken ranges of sequences.

use std::collections::VecDeque;
use std::fmt;

/// Most ranges that a text names.
const SHOWN_MAX: usize = 8;

/// Unbroken ranges, each with its first and last ledger. They are ascending, with a gap between each two.
///
/// Both ends are cheap to change: a server adds the newest ledger, and a data lake lists the newest first.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Ranges(VecDeque<(u32, u32)>);

impl Ranges {
    /// The ranges, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u32, u32)> + ExactSizeIterator + '_ {
        self.0.iter().copied()
    }

    /// The ledgers, in ascending order.
    pub fn sequences(&self) -> impl DoubleEndedIterator<Item = u32> + '_ {
        self.iter().flat_map(|(first, last)| first..=last)
    }

    /// Whether it has no ledger.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of ledgers.
    pub fn count(&self) -> u64 {
        self.iter().map(|(first, last)| u64::from(last - first) + 1).sum()
    }

    /// The lowest and the highest ledger.
    pub fn bounds(&self) -> Option<(u32, u32)> {
        Some((self.iter().next()?.0, self.iter().next_back()?.1))
    }

    /// The nearest ledger below `sequence`.
    pub fn below(&self, sequence: u32) -> Option<u32> {
        let index = self.0.partition_point(|range| range.0 < sequence).checked_sub(1)?;
        Some(self.0[index].1.min(sequence - 1))
    }

    /// The nearest ledger above `sequence`.
    pub fn above(&self, sequence: u32) -> Option<u32> {
        let next = sequence.checked_add(1)?;
        self.at_or_after(next).map(|(first, _)| first.max(next))
    }

    /// The ledgers from `first` to `last` that this set has.
    pub fn within(&self, first: u32, last: u32) -> Ranges {
        self.iter().map(|(from, to)| (from.max(first), to.min(last))).collect()
    }

    /// The ledgers from `first` to `last` that this set lacks.
    pub fn missing(&self, first: u32, last: u32) -> Ranges {
        let (mut missing, mut next) = (Ranges::default(), Some(first));
        for (from, to) in self.within(first, last).iter() {
            if let (Some(next), Some(before)) = (next, from.checked_sub(1)) {
                missing.insert(next, before);
            }
            next = to.checked_add(1);
        }
        if let Some(next) = next {
            missing.insert(next, last);
        }
        missing
    }

    /// Its ledgers that `other` lacks.
    pub fn minus(&self, other: &Ranges) -> Ranges {
        self.iter().flat_map(|(first, last)| other.missing(first, last).0).collect()
    }

    /// The range of the latest ledger; 0 and 0 without any.
    pub fn newest(&self) -> (u32, u32) {
        self.0.back().copied().unwrap_or_default()
    }

    /// The missing ledgers between the ranges: the first and the last of each gap.
    pub fn gaps(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        self.iter().zip(self.iter().skip(1)).map(|(before, after)| (before.1 + 1, after.0 - 1))
    }

    /// The gaps, and the `damaged` ledgers that it lacks. Those may be before its first ledger, or after its last one.
    pub(crate) fn gaps_with(&self, damaged: &Ranges) -> Ranges {
        let all: Ranges = self.bounds().into_iter().chain(damaged.bounds()).collect();
        all.bounds().map(|(first, last)| self.missing(first, last)).unwrap_or_default()
    }

    /// The gaps that are not inside a gap of `before`.
    pub fn gaps_since<'a>(&'a self, before: &'a Ranges) -> impl Iterator<Item = (u32, u32)> + 'a {
        let (oldest, latest) = before.bounds().unwrap_or_default();
        // Ledgers before the oldest were missing, too.
        let was_missing = move |(first, last): (u32, u32)| {
            last < oldest || first < latest && before.at_or_after(first).is_some_and(|next| last < next.0)
        };
        self.gaps().filter(move |&gap| !was_missing(gap))
    }

    /// The range with this ledger, or else the next one.
    pub fn at_or_after(&self, sequence: u32) -> Option<(u32, u32)> {
        self.0.get(self.index(sequence)).copied()
    }

    /// Whether it has this ledger.
    pub fn contains(&self, sequence: u32) -> bool {
        self.at_or_after(sequence).is_some_and(|(first, _)| first <= sequence)
    }

    /// The sequences from this one down to the oldest.
    pub fn down_from(&self, sequence: u32) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().rev().flat_map(move |&(first, last)| (first..=last.min(sequence)).rev())
    }

    /// The sequences from this one up to the latest.
    pub fn up_from(&self, sequence: u32) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().flat_map(move |&(first, last)| first.max(sequence)..=last)
    }

    /// Adds a range; nothing if `last` is before `first`.
    pub fn insert(&mut self, first: u32, last: u32) {
        if first > last {
            return;
        }
        // These ranges overlap or touch the new one.
        let from = self.index(first.saturating_sub(1));
        let end = self.0.partition_point(|range| range.0 <= last.saturating_add(1));
        if from == end {
            return self.0.insert(from, (first, last));
        }
        self.0[from] = (first.min(self.0[from].0), last.max(self.0[end - 1].1));
        self.0.drain(from + 1..end);
    }

    /// Removes one ledger.
    pub fn remove(&mut self, sequence: u32) {
        if !self.contains(sequence) {
            return;
        }
        let at = self.index(sequence);
        let (first, last) = self.0[at];
        match (first == sequence, last == sequence) {
            (true, true) => _ = self.0.remove(at),
            (true, false) => self.0[at].0 += 1,
            (false, true) => self.0[at].1 -= 1,
            (false, false) => {
                self.0[at].1 = sequence - 1;
                self.0.insert(at + 1, (sequence + 1, last));
            }
        }
    }

    /// Becomes a copy of `other`, in its own memory.
    pub fn copy_from(&mut self, other: &Ranges) {
        self.0.clone_from(&other.0);
    }

    /// "ledger 21 is missing", or "ledgers 2 to 20, 23 are missing".
    pub fn as_missing(&self) -> String {
        self.in_state("missing")
    }

    /// "ledger 21 is stored", or "ledgers 2 to 20, 23 are stored".
    pub fn in_state(&self, state: &str) -> String {
        match self.count() {
            1 => format!("ledger {self} is {state}"),
            _ => format!("ledgers {self} are {state}"),
        }
    }

    fn index(&self, sequence: u32) -> usize {
        self.0.partition_point(|range| range.1 < sequence)
    }
}

impl Extend<(u32, u32)> for Ranges {
    fn extend<I: IntoIterator<Item = (u32, u32)>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|(first, last)| self.insert(first, last));
    }
}

impl FromIterator<(u32, u32)> for Ranges {
    fn from_iter<I: IntoIterator<Item = (u32, u32)>>(ranges: I) -> Ranges {
        // A directory lists its files in any order, and an insertion in the middle moves other ranges.
        let (mut sorted, mut all) = (Vec::from_iter(ranges), Ranges::default());
        sorted.sort_unstable();
        all.extend(sorted);
        all
    }
}

impl FromIterator<u32> for Ranges {
    fn from_iter<I: IntoIterator<Item = u32>>(sequences: I) -> Ranges {
        sequences.into_iter().map(|sequence| (sequence, sequence)).collect()
    }
}

/// Names the ranges for a user: "2 to 20, 23".
impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (first, last)) in self.0.iter().take(SHOWN_MAX).enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            if first == last { write!(f, "{comma}{first}")? } else { write!(f, "{comma}{first} to {last}")? }
        }
        match self.0.len().saturating_sub(SHOWN_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more ranges"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ranges_join_and_split() {
        let mut ranges: Ranges = [5, 9, 3, 4, 8, 12].into_iter().collect();
        assert_eq!(ranges.to_string(), "3 to 5, 8 to 9, 12");
        assert_eq!(ranges.gaps().collect::<Vec<_>>(), [(6, 7), (10, 11)]);
        assert_eq!(ranges.down_from(8).collect::<Vec<_>>(), [8, 5, 4, 3]);
        assert_eq!(ranges.up_from(6).collect::<Vec<_>>(), [8, 9, 12]);
        [4, 12, 8, 7].into_iter().for_each(|sequence| ranges.remove(sequence));
        assert_eq!(Vec::from_iter(ranges.iter()), [(3, 3), (5, 5), (9, 9)]);
        assert_eq!(
            (ranges.bounds(), ranges.at_or_after(6), ranges.at_or_after(10)),
            (Some((3, 9)), Some((9, 9)), None)
        );
    }

    #[test]
    fn the_lowest_and_the_highest_sequence_do_not_overflow() {
        let mut ranges = Ranges::from_iter([u32::MAX, 0]);
        assert_eq!((ranges.below(0), ranges.above(u32::MAX)), (None, None));
        ranges.extend(ranges.missing(0, u32::MAX).iter());
        assert_eq!((ranges.newest(), ranges.count()), ((0, u32::MAX), 1 << 32));
    }

    fn set(ranges: impl Iterator<Item = (u32, u32)>) -> BTreeSet<u32> {
        ranges.flat_map(|(first, last)| first..=last).collect()
    }

    proptest! {
        #[test]
        fn ranges_behave_as_a_set_of_numbers(
            one in prop::collection::vec((0..30_u32, 0..30_u32), 0..5),
            other in prop::collection::vec((0..30_u32, 0..30_u32), 0..5),
            at in 0..30_u32,
        ) {
            let (numbers, others) = (set(one.iter().copied()), set(other.iter().copied()));
            let (one, other): (Ranges, Ranges) = (one.into_iter().collect(), other.into_iter().collect());
            prop_assert_eq!(one.count(), numbers.len() as u64);
            prop_assert_eq!(set(one.minus(&other).iter()), &numbers - &others);
            prop_assert_eq!(one.below(at), numbers.range(..at).next_back().copied());
            prop_assert_eq!(one.above(at), numbers.range(at + 1..).next().copied());
            prop_assert_eq!(one.gaps().count(), one.iter().len().saturating_sub(1));
            prop_assert_eq!(one.contains(at), numbers.contains(&at));
            let mut both = one;
            both.extend(other.iter().rev());
            both.remove(at);
            prop_assert_eq!(set(both.iter()), &(&numbers | &others) - &BTreeSet::from([at]));
            prop_assert!(both.gaps().all(|(first, last)| first <= last));
        }
    }
}
