//! The open orders, by their ids.
//!
//! Nearly each message names an order that is not in the CPU's cache. The standard map cannot load an entry early, and this table can.
//! It uses linear probing, and deletes without marks (Knuth, "The Art of Computer Programming" 3, §6.4, algorithms L and R).

use std::hash::BuildHasher;

use foldhash::quality::RandomState;
use sluice_base::sync::prefetch::prefetch_after;
use sluice_store::StoreError;

use super::levels::{LINE_BYTES, Side, check_room};

const SLOTS_MIN: usize = 1 << 10;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Order {
    pub id: u64,
    pub price: i64,
    /// 0 in a free slot.
    pub size: u32,
    /// The generation, and two bits for the side. So an order has 24 bytes.
    bits: u32,
}

impl Order {
    pub const GENERATIONS_MAX: usize = 1 << 30;

    #[inline(always)]
    pub fn new(id: u64, generation: u32, side: Option<Side>, price: i64, size: u32) -> Order {
        Order { id, price, size, bits: generation << 2 | side.map_or(2, |side| side as u32) }
    }

    #[inline(always)]
    pub fn generation(self) -> usize {
        (self.bits >> 2) as usize
    }

    #[inline(always)]
    pub fn side(self) -> Option<Side> {
        (self.bits & 2 == 0).then_some(if self.bits & 1 == 0 { Side::Bid } else { Side::Ask })
    }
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
    /// Whether it must grow before it takes another order.
    #[inline(always)]
    pub fn is_full(&self) -> bool {
        2 * self.count >= self.slots.len()
    }

    /// The slot where the search for an id begins.
    #[inline(always)]
    fn home(&self, id: u64) -> usize {
        self.hasher.hash_one(id) as usize & (self.slots.len() - 1)
    }

    /// The slot of an order, or the free slot that it would get.
    #[inline(always)]
    pub fn find(&self, id: u64) -> usize {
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
    pub fn at(&self, slot: usize) -> Option<Order> {
        Some(self.slots[slot]).filter(|order| order.size > 0)
    }

    #[inline(always)]
    pub fn get(&self, id: u64) -> Option<Order> {
        self.at(self.find(id))
    }

    /// Puts an order with shares into the free slot that [`Orders::find`] has given for it.
    #[inline(always)]
    pub fn put(&mut self, slot: usize, order: Order) {
        self.slots[slot] = order;
        self.count += 1;
    }

    /// Gives the order in a slot another size. It ends at 0.
    #[inline(always)]
    pub fn resize(&mut self, slot: usize, size: u32) {
        if size > 0 {
            self.slots[slot].size = size;
        } else {
            self.remove(slot);
        }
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

    /// Keeps only the orders that are still open, in a table of which they take at most a third.
    #[cold]
    pub fn grow(&mut self, is_open: impl Fn(&Order) -> bool, open_max: usize) -> Result<(), StoreError> {
        let is_kept = |order: &Order| order.size > 0 && is_open(order);
        let kept = self.slots.iter().filter(|order| is_kept(order)).count();
        check_room(kept, open_max, "open orders")?;

        let slots = vec![Order::default(); (3 * kept).next_power_of_two().max(SLOTS_MIN)];
        for order in std::mem::replace(&mut self.slots, slots).into_iter().filter(is_kept) {
            let slot = self.find(order.id);
            assert_eq!(self.slots[slot].size, 0, "an id has one slot");
            self.slots[slot] = order;
        }
        self.count = kept;
        Ok(())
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
                if orders.is_full() {
                    orders.grow(|order| order.id % 7 != 0, usize::MAX).expect("room");
                    model.retain(|id, _| id % 7 != 0);
                }

                let slot = orders.find(id);
                assert_eq!(orders.at(slot), model.get(&id).copied());
                let order = Order::new(id, 1, Some(Side::Ask), 0, random.random_range(0..3));
                match (model.remove(&id), order.size) {
                    (Some(_), size) => orders.resize(slot, size),
                    (None, 1..) => orders.put(slot, order),
                    (None, 0) => {}
                }
                model.extend((order.size > 0).then_some((id, order)));
                assert_eq!(orders.count, model.len());
            }
            assert!((0..ids).all(|id| orders.get(id) == model.get(&id).copied()));
        }
    }
}
