//! The sequences of stored ledgers, as unbroken ranges.

use std::fmt;

/// Most ranges that a text names.
const SHOWN_MAX: usize = 8;

/// Unbroken ranges, each with its first and last ledger. They are ascending, with a gap between each two.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Ranges(Vec<(u32, u32)>);

impl Ranges {
    pub fn all(&self) -> &[(u32, u32)] {
        &self.0
    }

    /// The oldest and the latest ledger; 0 and 0 without any.
    pub fn bounds(&self) -> (u32, u32) {
        (self.0.first().map_or(0, |range| range.0), self.newest().1)
    }

    /// The range of the latest ledger; 0 and 0 without any.
    pub fn newest(&self) -> (u32, u32) {
        self.0.last().copied().unwrap_or_default()
    }

    /// The missing ledgers between the ranges: the first and the last of each gap.
    pub fn gaps(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        self.0.windows(2).map(|pair| (pair[0].1 + 1, pair[1].0 - 1))
    }

    /// The gaps that are not inside a gap of `before`.
    pub fn gaps_since<'a>(&'a self, before: &'a Ranges) -> impl Iterator<Item = (u32, u32)> + 'a {
        let (oldest, latest) = before.bounds();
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

    pub fn insert(&mut self, sequence: u32) {
        if self.contains(sequence) {
            return;
        }
        let at = self.index(sequence);
        let follows = at > 0 && self.0[at - 1].1 + 1 == sequence;
        let precedes = self.0.get(at).is_some_and(|next| next.0 - 1 == sequence);
        match (follows, precedes) {
            (true, true) => self.0[at - 1].1 = self.0.remove(at).1,
            (true, false) => self.0[at - 1].1 = sequence,
            (false, true) => self.0[at].0 = sequence,
            (false, false) => self.0.insert(at, (sequence, sequence)),
        }
    }

    pub fn remove(&mut self, sequence: u32) {
        if !self.contains(sequence) {
            return;
        }
        let at = self.index(sequence);
        let (first, last) = self.0[at];
        match (first == sequence, last == sequence) {
            (true, true) => drop(self.0.remove(at)),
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

    fn index(&self, sequence: u32) -> usize {
        self.0.partition_point(|range| range.1 < sequence)
    }
}

impl FromIterator<u32> for Ranges {
    fn from_iter<I: IntoIterator<Item = u32>>(sequences: I) -> Ranges {
        let mut ranges = Ranges::default();
        sequences.into_iter().for_each(|sequence| ranges.insert(sequence));
        ranges
    }
}

/// Names ranges for a user: "2 to 20, 23".
pub(crate) struct RangesText<'a>(pub &'a [(u32, u32)]);

impl RangesText<'_> {
    /// "ledger 21 is missing", or "ledgers 2 to 20, 23 are missing".
    pub(crate) fn as_missing(&self) -> String {
        match self.0 {
            [(first, last)] if first == last => format!("ledger {first} is missing"),
            _ => format!("ledgers {self} are missing"),
        }
    }
}

impl fmt::Display for RangesText<'_> {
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
    use super::*;

    #[test]
    fn ranges_join_and_split() {
        let mut ranges: Ranges = [5, 9, 3, 4, 8, 12].into_iter().collect();
        assert_eq!(RangesText(ranges.all()).to_string(), "3 to 5, 8 to 9, 12");
        assert_eq!(ranges.gaps().collect::<Vec<_>>(), [(6, 7), (10, 11)]);
        assert_eq!(ranges.down_from(8).collect::<Vec<_>>(), [8, 5, 4, 3]);
        assert_eq!(ranges.up_from(6).collect::<Vec<_>>(), [8, 9, 12]);
        [4, 12, 8, 7].into_iter().for_each(|sequence| ranges.remove(sequence));
        assert_eq!(ranges.all(), [(3, 3), (5, 5), (9, 9)]);
        assert_eq!((ranges.bounds(), ranges.at_or_after(6), ranges.at_or_after(10)), ((3, 9), Some((9, 9)), None));
    }
}
