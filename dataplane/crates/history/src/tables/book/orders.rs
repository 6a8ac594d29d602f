//! The open orders of ITCH, by their ids.
//!
//! Nearly each message names an order that is not in the CPU's cache. The standard map cannot load an entry early, and this table can.
//! It uses linear probing, and deletes without marks (Knuth, "The Art of Computer Programming" 3, §6.4, algorithms L and R).

use std::hash::BuildHasher;

use foldhash::quality::RandomState;

use super::levels::LINE_BYTES;
use crate::sync::prefetch::prefetch_after;

const SLOTS_MIN: usize = 1 << 10;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Order {
    pub id: u64,
    pub price: u32,
    /// 0 in a free slot.
    pub size: u32,
    pub locate: u16,
    pub is_buy: bool,
}

pub(super) struct Orders {
    /// Their number is a power of two. At least half of them are free, so each search is short.
    slots: Vec<Order>,
    count: usize,
    /// It has a random seed, so no file can choose ids that collide.
    hasher: RandomState,
}

impl Default for Orders {
    fn default() -> Orders {
        Orders { slots: vec![Order::default(); SLOTS_MIN], count: 0, hasher: RandomState::default() }
    }
}

impl Orders {
    pub fn len(&self) -> usize {
        self.count
    }

    /// The slot where the search for an id begins.
    #[inline(always)]
    fn home(&self, id: u64) -> usize {
        self.hasher.hash_one(id) as usize & (self.slots.len() - 1)
    }

    /// The slot of an order, or the free slot that it would get.
    #[inline(always)]
    fn find(&self, id: u64) -> usize {
        let mut slot = self.home(id);
        while self.slots[slot].size > 0 && self.slots[slot].id != id {
            slot = (slot + 1) & (self.slots.len() - 1);
        }
        slot
    }

    /// Loads the first two or three slots of a search.
    #[inline(always)]
    pub fn prefetch(&self, id: u64) {
        let home = &self.slots[self.home(id)];
        prefetch_after(home, 0);
        prefetch_after(home, LINE_BYTES);
    }

    #[inline(always)]
    pub fn get(&self, id: u64) -> Option<Order> {
        Some(self.slots[self.find(id)]).filter(|order| order.size > 0)
    }

    /// False if its id is open already. An order without shares is never open.
    #[inline(always)]
    pub fn insert(&mut self, order: Order) -> bool {
        let slot = self.find(order.id);
        if self.slots[slot].size > 0 {
            return false;
        }
        self.slots[slot] = order;
        self.count += usize::from(order.size > 0);
        if 2 * self.count > self.slots.len() {
            self.grow();
        }
        true
    }

    /// Takes up to `shares` of a stock's order, which ends at zero. Returns the order as it was.
    #[inline(always)]
    pub fn subtract(&mut self, id: u64, locate: u16, shares: u32) -> Option<Order> {
        let slot = self.find(id);
        let order = Some(self.slots[slot]).filter(|order| order.size > 0 && order.locate == locate)?;
        if shares < order.size {
            self.slots[slot].size -= shares;
        } else {
            self.remove(slot);
        }
        Some(order)
    }

    /// Moves later orders back if the free slot would end their search.
    #[inline(always)]
    fn remove(&mut self, mut free: usize) {
        let mask = self.slots.len() - 1;
        let mut later = (free + 1) & mask;
        while self.slots[later].size > 0 {
            let from_home = later.wrapping_sub(self.home(self.slots[later].id)) & mask;
            if from_home >= later.wrapping_sub(free) & mask {
                self.slots[free] = self.slots[later];
                free = later;
            }
            later = (later + 1) & mask;
        }
        self.slots[free].size = 0;
        self.count -= 1;
    }

    #[cold]
    fn grow(&mut self) {
        let larger = vec![Order::default(); 2 * self.slots.len()];
        for order in std::mem::replace(&mut self.slots, larger).into_iter().filter(|order| order.size > 0) {
            let slot = self.find(order.id);
            assert_eq!(self.slots[slot].size, 0, "an id has one slot");
            self.slots[slot] = order;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_table_agrees_with_the_standard_map() {
        // The first table stays small and nearly half full, so its searches pass its end. The second one grows.
        for ids in [750, 10_000] {
            let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(ids);
            let mut orders = Orders::default();
            let mut model = HashMap::new();
            for _ in 0..50_000 {
                let id = random.random_range(0..ids);
                let size = random.random_range(0..6);
                let known: Option<Order> = model.get(&id).copied();
                if random.random_bool(0.5) {
                    let order = Order { id, size, locate: 1, ..Order::default() };
                    assert_eq!(orders.insert(order), known.is_none());
                    model.entry(id).or_insert(order);
                } else {
                    assert_eq!(orders.subtract(id, 2, size), None);
                    assert_eq!(orders.subtract(id, 1, size), known);
                    model.entry(id).or_default().size = known.map_or(0, |order| order.size.saturating_sub(size));
                }
                if model[&id].size == 0 {
                    model.remove(&id);
                }
                assert_eq!(orders.len(), model.len());
            }
            assert!((0..ids).all(|id| orders.get(id) == model.get(&id).copied()));
        }
    }
}
