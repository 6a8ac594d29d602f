//! A hash table from the values of a Parquet column to their places in its dictionary.
//!
//! The prices of a day do not fit the CPU's cache. Unlike the library's table, this one can load a slot some values early.

use std::hash::BuildHasher;

use sluice_base::sync::prefetch::prefetch_after;

const SLOTS_MIN: usize = 64;
/// A table with fewer slots stays in the first cache.
const COLD_SLOTS: usize = 2 << 10;

#[derive(Clone, Copy, Default)]
struct Slot {
    key: u64,
    /// Plus 1. A free slot has 0.
    place: u32,
}

pub(super) struct Places {
    /// At most half of them are used. A key is in the first free one from its own on.
    slots: Vec<Slot>,
    keys: usize,
    /// It is random, because the values come from the network.
    factor: u64,
}

impl Default for Places {
    fn default() -> Places {
        let factor = foldhash::fast::RandomState::default().hash_one(SLOTS_MIN) | 1;
        Places { slots: vec![Slot::default(); SLOTS_MIN], keys: 0, factor }
    }
}

impl Places {
    #[inline(always)]
    fn own_slot(&self, key: u64) -> usize {
        let product = u128::from(key ^ self.factor.rotate_left(32)) * u128::from(self.factor);
        let mixed = ((product >> 64) as u64 ^ product as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed >> (u64::BITS - self.slots.len().trailing_zeros())) as usize
    }

    pub fn len(&self) -> usize {
        self.keys
    }

    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().filter(|slot| slot.place > 0).map(|slot| slot.key)
    }

    /// These keys come next.
    #[inline(always)]
    pub fn prefetch(&self, keys: &[i64]) {
        if self.slots.len() >= COLD_SLOTS {
            keys.iter().for_each(|key| prefetch_after(&self.slots[..], self.own_slot(*key as u64) * size_of::<Slot>()));
        }
    }

    /// The slot that has a key, or the free one for it.
    #[inline(always)]
    fn find(&self, key: u64) -> usize {
        let mut at = self.own_slot(key);
        while self.slots[at].key != key && self.slots[at].place > 0 {
            at = (at + 1) & (self.slots.len() - 1);
        }
        at
    }

    #[inline(always)]
    pub fn get(&self, key: u64) -> Option<u32> {
        self.slots[self.find(key)].place.checked_sub(1)
    }

    pub fn insert(&mut self, key: u64, place: u32) {
        self.keys += 1;
        // A small table is emptier, so that its first slot nearly always decides.
        if self.keys * if self.slots.len() < COLD_SLOTS { 8 } else { 2 } > self.slots.len() {
            let larger = vec![Slot::default(); 4 * self.slots.len()];
            for slot in std::mem::replace(&mut self.slots, larger).into_iter().filter(|slot| slot.place > 0) {
                let at = self.find(slot.key);
                self.slots[at] = slot;
            }
        }
        let at = self.find(key);
        self.slots[at] = Slot { key, place: place + 1 };
    }
}
