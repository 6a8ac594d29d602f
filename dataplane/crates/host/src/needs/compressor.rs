//! The CPUs and the memory of a store's compressor. `run`, `check`, `doctor` and `init` all ask here.

use sluice_runtime::config::{self, Config, Core, Idle, Store};

/// The zstd context at levels 1 and 2, whose tables do not grow with the block.
const FAST_CONTEXT_BYTES: u64 = 1 << 20;
/// The tables of a higher level take at most so many bytes for each byte of a block, and so many in all.
const TABLE_BYTES_PER_BYTE: u64 = 24;
const TABLE_BYTES_MAX: u64 = 96 << 20;

/// The stores with `zstd`.
pub fn stores(config: &Config) -> impl Iterator<Item = &Store> {
    config.stores.iter().filter(|store| store.zstd > 0)
}

/// Whether a compressor shares the process, and so its CPU quota, with packets that cannot wait.
pub fn runs_beside_capture(config: &Config) -> bool {
    stores(config).next().is_some() && config.cores.iter().any(|core| captures(config, core))
}

/// Whether the core reads a queue, or merges a live feed.
fn captures(config: &Config, core: &Core) -> bool {
    config.interfaces.iter().any(|interface| interface.cores.contains(&core.name))
        || config.feeds.iter().any(|feed| !feed.is_files() && feed.arbiter_cores().contains(&core.name))
}

/// Whether the store's core only submits writes, and sleeps between them. A busy thread on its CPU then delays no packet.
fn only_writes(config: &Config, store: &Store, core: &Core) -> bool {
    let without_stores = Config { stores: Vec::new(), ..config.clone() };
    config.filling_core(store).is_some()
        && !matches!(core.idle, Idle::Spin | Idle::Backoff)
        && !config::has_work(&without_stores, &core.name)
}

/// The CPUs of the store's compressor, if the process inherits these. Empty if it could only delay a capture.
pub fn cpus(config: &Config, store: &Store, inherited: &[usize]) -> Vec<usize> {
    let mut free = inherited.to_vec();
    free.retain(|cpu| config.cores.iter().all(|core| core.cpu != *cpu));
    // A core without `cpu` runs on one of these too.
    if free.len() <= config.cores.iter().filter(|core| core.pinned_cpu().is_none() && captures(config, core)).count() {
        free.clear();
    }
    let own = config.cores.iter().find(|core| core.name == store.core && !captures(config, core));
    let own = own.filter(|core| free.is_empty() || only_writes(config, store, core));
    own.and_then(Core::pinned_cpu).map_or(free, |cpu| vec![cpu])
}

/// The most threads of the store's compressor. It has fewer on a host with fewer free CPUs.
pub fn threads_max(config: &Config, store: &Store) -> usize {
    config.writer_cores(store).len().max(1)
}

/// Each part has a block for the compressor, and one to read a compressed block whose write has failed. The first thread has one more.
pub(super) fn copies_bytes(config: &Config, store: &Store) -> u64 {
    store.block.0.saturating_mul(2 * config.writer_cores(store).len() as u64 + 1)
}

/// Most bytes of the zstd context.
pub(super) fn context_bytes(level: i32, block_bytes: u64) -> u64 {
    let tables = TABLE_BYTES_PER_BYTE * block_bytes.min(TABLE_BYTES_MAX).next_power_of_two();
    FAST_CONTEXT_BYTES + if level > 2 { tables.min(TABLE_BYTES_MAX) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_compressor_keeps_off_the_cpus_that_capture() {
        const LIVE: &str = r#"interface = "a", groups = ["239.0.0.1:1"]"#;
        const IPV6: &str = r#"interface = "a", groups = ["[ff05::1]:1"]"#;
        const FILE: &str = r#"source = "file", file = "a.pcap""#;
        // Core x has the arbiter. Keys of both cores, the queue's core, the side, the store's core, and the host's CPUs.
        for case @ (x, y, queue, side, store, count, expected) in [
            (", cpu = 0", "", "'x'", LIVE, "x", 4, &[2, 3][..]),
            (", cpu = 0", "", "'x'", LIVE, "x", 2, &[]),
            (", cpu = 0", "", "'x'", LIVE, "y", 4, &[1]),
            (", cpu = 0", ", idle = 'spin'", "'x'", LIVE, "y", 3, &[2]),
            (", cpu = 0", "", "'x'", IPV6, "y", 3, &[2]),
            (", cpu = 0", "", "'x'", IPV6, "y", 2, &[1]),
            (", cpu = 0", "", "'y'", LIVE, "y", 2, &[]),
            (", cpu = 0", "", "", FILE, "x", 2, &[0]),
            ("", "", "'x'", LIVE, "x", 2, &[]),
            ("", "", "'x'", LIVE, "x", 3, &[0, 2]),
        ] {
            let text = format!(
                r#"core = [{{ name = "x"{x} }}, {{ name = "y", cpu = 1{y} }}]
                interface = [{{ name = "a", cores = [{queue}] }}]
                feed = [{{ name = "f", protocol = "opra", core = "x", store = "s", side = [{{ name = "A", {side} }}] }}]
                store = [{{ name = "s", path = "/s", core = "{store}", zstd = 1 }}]"#
            );
            let config = config::parse(&text).expect("parses");
            assert_eq!(cpus(&config, &config.stores[0], &Vec::from_iter(0..count)), expected, "{case:?}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn no_level_of_zstd_takes_more_memory_than_is_counted() {
        for block_bytes in [128 << 10, 132 << 10, 256 << 10, 1 << 20, 4 << 20, 16 << 20] {
            for level in 1..=19 {
                let mut context = zstd::bulk::Compressor::new(level).expect("a context");
                // The tables are made before zstd finds that the output has no room.
                assert!(context.compress_to_buffer(&vec![0; block_bytes], &mut [0; 1][..]).is_err());
                let taken = context.context_mut().sizeof() as u64;
                let expected = 100_000..=context_bytes(level, block_bytes as u64);
                assert!(expected.contains(&taken), "level {level}, {block_bytes} bytes: {taken}");
            }
        }
    }
}
