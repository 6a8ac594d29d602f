//! A map from a ledger's sequence to a value, for millions of ledgers. It stores no keys, and needs about one byte beside each value.
//!
//! Ledgers in a row form a page. Clones share a page until one of them changes it. No change moves more than one page.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ranges::Ranges;

/// Most values of a page. With 40 bytes each they fill a size class of the allocator (jemalloc(3), "Size classes").
const PAGE_VALUES: u32 = 128;

/// See the module's description.
#[derive(Clone, Debug)]
pub(crate) struct Paged<T> {
    /// By the sequence of their first value. No page is empty.
    pages: BTreeMap<u32, Arc<Vec<T>>>,
    ranges: Ranges,
    len: usize,
}

impl<T> Default for Paged<T> {
    fn default() -> Paged<T> {
        Paged { pages: BTreeMap::new(), ranges: Ranges::default(), len: 0 }
    }
}

impl<T: Clone> Paged<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The ledgers that have a value.
    pub fn ranges(&self) -> &Ranges {
        &self.ranges
    }

    pub fn get(&self, sequence: u32) -> Option<&T> {
        let (first, page) = self.pages.range(..=sequence).next_back()?;
        page.get((sequence - first) as usize)
    }

    /// The values with their sequences, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u32, &T)> {
        self.pages.iter().flat_map(|(&first, page)| numbered(first, page))
    }

    /// Returns the value that it replaces.
    pub fn insert(&mut self, sequence: u32, value: T) -> Option<T> {
        let before = self.pages.range_mut(..=sequence).next_back();
        match before.map(|(first, page)| ((sequence - first) as usize, page)) {
            Some((slot, page)) if slot < page.len() => {
                return Some(std::mem::replace(&mut Arc::make_mut(page)[slot], value));
            }
            Some((slot, page)) if slot == page.len() && slot < PAGE_VALUES as usize => {
                let page = Arc::make_mut(page);
                // A copied page can have any capacity, and twice that can be more than a page.
                page.reserve_exact((slot + 1).next_power_of_two() - slot);
                page.push(value);
            }
            _ => {
                self.pages.insert(sequence, Arc::new(vec![value]));
            }
        }
        self.ranges.insert(sequence, sequence);
        self.len += 1;
        None
    }

    pub fn remove(&mut self, sequence: u32) -> Option<T> {
        self.get(sequence)?;
        let first = *self.pages.range(..=sequence).next_back()?.0;
        let mut page = self.pages.remove(&first)?;
        let values = Arc::make_mut(&mut page);
        if first < sequence {
            self.pages.insert(first, Arc::new(values.drain(..(sequence - first) as usize).collect()));
            values.shrink_to_fit();
        }
        let value = values.remove(0);
        if !values.is_empty() {
            self.pages.insert(sequence + 1, page);
        }
        self.ranges.remove(sequence);
        self.len -= 1;
        Some(value)
    }

    /// Takes the values of `other` from `first` to `last`, and shares its pages where it can. They replace its own values.
    pub fn add_from(&mut self, other: &Paged<T>, first: u32, last: u32) {
        for (&begins, page) in other.pages.range(first.saturating_sub(PAGE_VALUES)..).take_while(|page| *page.0 <= last)
        {
            let ends = begins + (page.len() - 1) as u32;
            let is_free = self.ranges.at_or_after(begins).is_none_or(|(next, _)| ends < next);
            if is_free && first <= begins && ends <= last {
                self.pages.insert(begins, page.clone());
                self.ranges.insert(begins, ends);
                self.len += page.len();
                continue;
            }
            for (sequence, value) in numbered(begins, page).filter(|(sequence, _)| (first..=last).contains(sequence)) {
                self.insert(sequence, value.clone());
            }
        }
    }

    /// Becomes a clone of `original` again. That has inserted or removed only the `changed` ledgers since it was cloned.
    pub fn catch_up(&mut self, original: &Paged<T>, changed: &Ranges) {
        for (first, last) in changed.iter() {
            // A change reaches the page of its ledger, and the page that a removal leaves after it.
            let keys = first.saturating_sub(PAGE_VALUES)..=last.saturating_add(1);
            while let Some((&key, _)) = self.pages.range(keys.clone()).next() {
                self.pages.remove(&key);
            }
            self.pages.extend(original.pages.range(keys).map(|(&key, page)| (key, page.clone())));
        }
        self.ranges.copy_from(&original.ranges);
        self.len = original.len;
    }

    /// Frees the room after the last value.
    pub fn shrink(&mut self) {
        if let Some(page) = self.pages.values_mut().next_back().and_then(Arc::get_mut) {
            page.shrink_to_fit();
        }
    }
}

fn numbered<T>(first: u32, page: &[T]) -> impl DoubleEndedIterator<Item = (u32, &T)> {
    page.iter().enumerate().map(move |(slot, value)| (first + slot as u32, value))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn assert_same(paged: &Paged<u32>, model: &BTreeMap<u32, u32>) {
        assert!(paged.iter().eq(model.iter().map(|(sequence, value)| (*sequence, value))));
        assert!(paged.ranges().sequences().eq(model.keys().copied()));
        assert!(paged.pages.values().all(|page| !page.is_empty() && page.capacity() <= PAGE_VALUES as usize));
        assert_eq!(paged.len(), model.len());
    }

    #[test]
    fn a_map_and_its_clones_agree_with_a_tree() {
        const SPAN: u32 = 700;
        for base in [0, u32::MAX - SPAN] {
            let mut random = rand_pcg::Pcg64::seed_from_u64(base.into());
            let mut paged = Paged::default();
            let mut model = BTreeMap::new();
            let mut clone = Paged::default();
            let mut mixed = Paged::default();
            let mut mixed_model = BTreeMap::new();
            for step in 0..200 {
                let before = model.clone();
                let first = base + random.random_range(0..=SPAN);
                let last = first.saturating_add([0, 1, 40, 300][random.random_range(0..4)]);
                let removes = random.random_range(0..3) == 0;
                for sequence in first..=last {
                    assert_eq!(paged.get(sequence), model.get(&sequence));
                    match removes {
                        true => assert_eq!(paged.remove(sequence), model.remove(&sequence)),
                        false => assert_eq!(paged.insert(sequence, step), model.insert(sequence, step)),
                    }
                }
                assert_same(&clone, &before);
                clone.catch_up(&paged, &Ranges::from_iter([(first, last)]));
                assert_same(&clone, &model);
                assert!(clone.pages.values().zip(paged.pages.values()).all(|(one, other)| Arc::ptr_eq(one, other)));
                if step % 5 == 0 {
                    mixed = Paged::default();
                    mixed_model.clear();
                }
                mixed.add_from(&paged, first, last);
                mixed_model.extend(model.range(first..=last));
                assert_same(&mixed, &mixed_model);
            }
        }
    }
}
