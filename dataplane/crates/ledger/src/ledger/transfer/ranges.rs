//! Sets of ledgers as ranges of sequences, with the operations that compare a source with a destination.

use std::collections::BTreeMap;
use std::fmt;

use crate::ledger::archive::Reader;
use crate::ledger::ranges::RangesText;

/// Ranges that neither overlap nor touch. Both ends are inclusive.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct Ranges(BTreeMap<u32, u32>);

impl Ranges {
    /// All ledgers of a data directory.
    #[doc(hidden)]
    pub fn stored(reader: &Reader) -> Ranges {
        reader.ranges().all().iter().copied().collect()
    }

    /// Adds a range; nothing if `last` is before `first`.
    #[doc(hidden)]
    pub fn insert(&mut self, mut first: u32, mut last: u32) {
        if first > last {
            return;
        }
        while let Some((&from, &to)) = self.0.range(..=last.saturating_add(1)).next_back()
            && to.saturating_add(1) >= first
        {
            self.0.remove(&from);
            (first, last) = (first.min(from), last.max(to));
        }
        self.0.insert(first, last);
    }

    #[doc(hidden)]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u32, u32)> + '_ {
        self.0.iter().map(|(first, last)| (*first, *last))
    }

    #[doc(hidden)]
    pub fn sequences(&self) -> impl DoubleEndedIterator<Item = u32> + '_ {
        self.iter().flat_map(|(first, last)| first..=last)
    }

    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of ledgers.
    #[doc(hidden)]
    pub fn count(&self) -> u64 {
        self.iter().map(|(first, last)| u64::from(last - first) + 1).sum()
    }

    /// The lowest and the highest ledger.
    #[doc(hidden)]
    pub fn bounds(&self) -> Option<(u32, u32)> {
        Some((self.iter().next()?.0, self.iter().next_back()?.1))
    }

    /// The nearest ledger below `sequence`.
    pub(crate) fn below(&self, sequence: u32) -> Option<u32> {
        self.0.range(..sequence).next_back().map(|(_, last)| (*last).min(sequence - 1))
    }

    /// The nearest ledger above `sequence`.
    pub(crate) fn above(&self, sequence: u32) -> Option<u32> {
        self.iter().find(|(_, last)| *last > sequence).map(|(first, _)| first.max(sequence + 1))
    }

    /// The ledgers from `first` to `last` that this set has.
    #[doc(hidden)]
    pub fn within(&self, first: u32, last: u32) -> Ranges {
        self.iter().map(|(from, to)| (from.max(first), to.min(last))).collect()
    }

    /// The ledgers from `first` to `last` that this set lacks.
    #[doc(hidden)]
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

    /// The ledgers between its ranges.
    #[doc(hidden)]
    pub fn gaps(&self) -> Ranges {
        self.bounds().map_or_else(Ranges::default, |(first, last)| self.missing(first, last))
    }

    /// Its ledgers that `other` lacks.
    #[doc(hidden)]
    pub fn minus(&self, other: &Ranges) -> Ranges {
        self.iter().flat_map(|(first, last)| other.missing(first, last).0).collect()
    }

    /// See [`RangesText::as_missing`].
    #[doc(hidden)]
    pub fn as_missing(&self) -> String {
        RangesText(&self.iter().collect::<Vec<_>>()).as_missing()
    }
}

impl Extend<(u32, u32)> for Ranges {
    fn extend<T: IntoIterator<Item = (u32, u32)>>(&mut self, ranges: T) {
        ranges.into_iter().for_each(|(first, last)| self.insert(first, last));
    }
}

impl FromIterator<(u32, u32)> for Ranges {
    fn from_iter<T: IntoIterator<Item = (u32, u32)>>(ranges: T) -> Ranges {
        let mut all = Ranges::default();
        all.extend(ranges);
        all
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        RangesText(&self.iter().collect::<Vec<_>>()).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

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
            prop_assert_eq!(one.gaps().iter().count(), one.iter().count().saturating_sub(1));
        }
    }
}
