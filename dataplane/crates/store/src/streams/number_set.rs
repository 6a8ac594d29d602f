//! A set of sequence numbers.

use std::collections::BTreeMap;

/// The first and the last number of each range. The ranges do not touch.
#[derive(Clone, Debug, Default)]
pub struct NumberSet(BTreeMap<u64, u64>);

impl NumberSet {
    pub fn add(&mut self, mut range: (u64, u64)) {
        if let Some(mut highest) = self.0.last_entry().filter(|highest| highest.get().checked_add(1) == Some(range.0)) {
            *highest.get_mut() = range.1.max(*highest.get());
            return;
        }
        while let Some((&first, &last)) = self.0.range(..=range.1.saturating_add(1)).next_back()
            && last.saturating_add(1) >= range.0
        {
            self.0.remove(&first);
            range = (range.0.min(first), range.1.max(last));
        }
        self.0.insert(range.0, range.1);
    }

    pub fn has(&self, number: u64) -> bool {
        self.0.range(..=number).next_back().is_some_and(|(_, &last)| number <= last)
    }

    pub(crate) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(&first, &last)| (first, last))
    }

    pub(crate) fn range_count(&self) -> usize {
        self.0.len()
    }

    /// The parts of a range that the set has, in order.
    pub fn among(&self, (first, last): (u64, u64)) -> Vec<(u64, u64)> {
        let own = self.0.range(..=last).rev().take_while(|(_, high)| **high >= first);
        let mut parts = Vec::from_iter(own.map(|(&low, &high)| (low.max(first), high.min(last))));
        parts.reverse();
        parts
    }

    /// The parts of a range that the set does not have, in order.
    pub fn absent(&self, (first, last): (u64, u64)) -> Vec<(u64, u64)> {
        let (mut absent, mut top) = (Vec::new(), Some(last));
        for (&low, &high) in self.0.range(..=last).rev().take_while(|(_, high)| **high >= first) {
            absent.extend(top.filter(|&top| top > high).map(|top| (high + 1, top)));
            top = low.checked_sub(1);
        }
        absent.extend(top.filter(|&top| top >= first).map(|top| (first, top)));
        absent.reverse();
        absent
    }
}
