//! Fits the default write buffers of stores into the memory of a host. It never changes a count that the file sets.

use sluice_runtime::config::Config;

use super::Links;
use super::memory::{locked, memory, total};
use super::verdict::{self, Memory, Quotas};

/// The memory that a start has.
pub struct MemoryRoom {
    pub lockable_bytes: u64,
    pub quotas: Quotas,
    /// The free memory of the host, if it is known.
    pub free_bytes: Option<u64>,
}

impl MemoryRoom {
    /// Lowers the blocks until the configuration fits, at most to [`Store::default_blocks_min`](sluice_runtime::config::Store::default_blocks_min).
    pub fn fit_write_buffers(&self, config: &mut Config, links: &Links) {
        let wanted = config.stores.iter().filter(|store| store.has_default_blocks).map(|store| store.blocks_in_flight);
        let counts = Vec::from_iter(1..=wanted.max().unwrap_or(0));
        if counts.is_empty() || self.holds(config, links) {
            return;
        }

        let blocks_max = counts.partition_point(|blocks| self.holds(&limited(config, *blocks), links));
        *config = limited(config, blocks_max as u32);
    }

    fn holds(&self, config: &Config, links: &Links) -> bool {
        let rows = memory(config, links);
        // Locked blocks must leave room for all that is allocated later.
        let most = total(&rows, |_| true);
        locked(config, &rows) <= self.lockable_bytes
            && self.quotas.memory(most) == Memory::Fits
            && self.free_bytes.is_none_or(|free| verdict::memory(most, free) == Memory::Fits)
    }
}

fn limited(config: &Config, blocks_max: u32) -> Config {
    let mut config = config.clone();
    for store in config.stores.iter_mut().filter(|store| store.has_default_blocks) {
        store.blocks_in_flight = store.blocks_in_flight.min(blocks_max.max(store.default_blocks_min()));
    }
    config
}
