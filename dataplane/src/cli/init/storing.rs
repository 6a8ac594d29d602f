//! Chooses `zstd` and `blocks_in_flight`, from the capture's peak and from what the host has left.

use sluice_host::needs::{self, Kind, Links, MemoryRoom, compressor};
use sluice_runtime::config::{Config, Store};
use sluice_store::plan::WAITING_ONE_IN;

use super::host::Host;
use super::notes::Notes;
use super::plan::Plan;

/// Most blocks of a store, as in a configuration.
const BLOCKS_MAX: u64 = 4_096;
/// Indexes and packet headers add at most one byte to so many bytes of records: 11 % were measured with OPRA.
const RECORD_BYTES_PER_ADDED_BYTE: u64 = 8;

/// The keys of a store, each with its comment.
pub struct Storing {
    pub zstd: i32,
    pub why_zstd: String,
    /// `None` if the default is enough, or the host has no room for more.
    pub blocks: Option<u32>,
    pub why_blocks: String,
}

/// `config` is the plan with the defaults of both keys. `peak_bytes`: those of records in a second,
/// if the copies of all sides were stored.
pub fn choose(mut config: Config, plan: &Plan, host: &Host, peak_bytes: u64, notes: &mut Notes) -> Storing {
    let links = Links::here(&config);
    let room = room(&config, host, &links);
    config.stores.iter_mut().for_each(|store| store.zstd = 1);
    let refusal = why_no_zstd(&config, host);
    let zstd = i32::from(refusal.is_none());
    let why_zstd = refusal.unwrap_or("a thread on a free CPU compresses; while it is behind, blocks stay plain".into());
    config.stores.iter_mut().for_each(|store| store.zstd = zstd);

    let record_bytes = (peak_bytes as f64 * plan.busiest_share()) as u64;
    let rate = record_bytes + record_bytes / RECORD_BYTES_PER_ADDED_BYTE;
    let wanted = blocks_for_a_second(&config.stores[0], rate);
    let default = config.stores[0].blocks_in_flight;
    config.stores[0].blocks_in_flight = default.max(wanted.min(BLOCKS_MAX) as u32);
    room.fit_write_buffers(&mut config, &links);
    let blocks = config.stores[0].blocks_in_flight;

    let peak = format!("the capture's peak of {} MB/s for a core", rate.div_ceil(1_000_000).max(1));
    let mut why_blocks = format!("the disk can stall for a second at {peak}");
    if u64::from(blocks) < wanted {
        let limit = if u64::from(blocks) == BLOCKS_MAX {
            "raise block"
        } else {
            "add memory, or raise the limit of locked memory"
        };
        why_blocks = format!("a disk that stalls for a second at {peak} needs {wanted} blocks: {limit}");
        notes.warn(&why_blocks);
    }
    Storing { zstd, why_zstd, blocks: (blocks > default).then_some(blocks), why_blocks }
}

fn why_no_zstd(config: &Config, host: &Host) -> Option<String> {
    if config.stores.iter().any(|store| compressor::cpus(config, store, &host.cpus.not_isolated()).is_empty()) {
        return Some("no compression, because this host has no free CPU for it".into());
    }
    let wanted = host.quotas.wanted_cpu_percent(config, host.cpus.count())?;
    Some(format!("no compression, because a CPU quota below {wanted} % would then pause the capture"))
}

/// `rate`: bytes a second. When the stall begins, one block is open, and others can wait for the compressor.
fn blocks_for_a_second(store: &Store, rate: u64) -> u64 {
    let blocks = rate.div_ceil(store.block.0) + 1;
    blocks + if store.zstd > 0 { blocks.div_ceil(WAITING_ONE_IN as u64 - 1) } else { 0 }
}

/// The memory that `run` will have.
fn room(config: &Config, host: &Host, links: &Links) -> MemoryRoom {
    let pinned = needs::total(&needs::memory(config, links), |kind| kind == Kind::Locked);
    // A user who cannot even lock the defaults starts sluice with sudo or as a service. Both remove the limit.
    let needs_sudo = !host.is_root && pinned > host.lockable_bytes;
    let lockable_bytes = if needs_sudo { u64::MAX } else { host.lockable_bytes };
    MemoryRoom { lockable_bytes, quotas: host.quotas, free_bytes: host.free_bytes }
}
