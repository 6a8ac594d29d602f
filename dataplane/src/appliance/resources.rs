//! The memory and descriptors that a configuration needs on this host, also as JSON.

use serde_json::{Value, json};
use sluice_host::needs;
pub use sluice_host::needs::*;
use sluice_runtime::config::Config;

/// Memory of each worker, with the number of queues that this host has.
pub fn memory(config: &Config) -> Vec<Memory> {
    needs::memory(config, &Links::here(config))
}

/// Descriptors by purpose, with the number of queues that this host has.
pub fn descriptors(config: &Config) -> Vec<(String, u64)> {
    needs::descriptors(config, &Links::here(config))
}

/// The needs of a configuration, as in `check --json`.
pub fn json(config: &Config) -> Value {
    let memory = memory(config);
    let rows: Vec<Value> = memory
        .iter()
        .map(|row| json!({"worker": row.worker, "what": row.what, "bytes": row.bytes, "kind": row.kind.word()}))
        .collect();
    let descriptors = descriptors(config);
    let of: serde_json::Map<String, Value> =
        descriptors.iter().map(|(what, count)| (what.clone(), json!(count))).collect();
    json!({
        "memory": rows,
        "start_bytes": total(&memory, Kind::is_at_start),
        "locked_bytes": locked(config, &memory),
        "shared_bytes": total(&memory, |kind| matches!(kind, Kind::Shared | Kind::SharedAtMost)),
        "most_bytes": total(&memory, |_| true),
        "descriptors": of,
        "descriptors_max": descriptors.iter().map(|(_, count)| count).sum::<u64>(),
        "threads": threads(config),
    })
}

#[cfg(test)]
mod tests {
    use sluice_base::sys::xdp::drivers::DriverFacts;
    use sluice_runtime::config;

    use super::*;

    #[test]
    fn the_annotated_file_is_summed() {
        let config = config::parse(include_str!("../../../config/default.toml")).expect("parses");
        let memory = needs::memory(&config, &Links::default());
        let bytes = |worker: &str, what: &str| {
            memory
                .iter()
                .find(|row| row.worker == worker && row.what == what)
                .unwrap_or_else(|| panic!("{memory:#?}"))
                .bytes
        };
        assert_eq!(bytes("rx eth1 (each queue)", "UMEM"), 176 << 20);
        // 128 bytes and its entry, for each of twice 65,536 messages.
        assert!((16 << 20..24 << 20).contains(&bytes("arbiter deep", "reorder window")));
        assert_eq!(bytes("arbiter deep", "copy pool"), 33 << 20);
        assert_eq!(bytes("store main", "blocks"), 64 << 20);
        let start = total(&memory, Kind::is_at_start);
        assert_eq!(json(&config)["locked_bytes"].as_u64(), Some(start));
        let mut unlocked = config.clone();
        unlocked.process.lock_memory = false;
        // Memory that the kernel locks in any case: frames and blocks.
        assert_eq!(json(&unlocked)["locked_bytes"].as_u64(), Some(240 << 20));
        assert!(start > 240 << 20);
    }

    #[test]
    fn connections_make_the_sum_of_descriptors() {
        let config = config::parse(include_str!("../../../config/default.toml")).expect("parses");
        let sum =
            |config: &Config| needs::descriptors(config, &Links::default()).iter().map(|(_, count)| count).sum::<u64>();
        let mut more = config.clone();
        more.ring.serves[0].connections_max += 100;
        more.ledger.serve.as_mut().expect("there").subscribers_max += 1_000;
        // A mirror with unicast has two sockets.
        assert_eq!(sum(&more), sum(&config) + 1_200);
    }

    /// The number of queues of this host changes both sums.
    #[test]
    fn queues_and_mtu_are_the_hosts() {
        let config = config::parse(include_str!("../../../config/default.toml")).expect("parses");
        let pinned = |links: &Links| total(&needs::memory(&config, links), |kind| kind == Kind::Locked) >> 20;
        let sum = |links: &Links| needs::descriptors(&config, links).iter().map(|(_, count)| count).sum::<u64>();
        let of = |name: &str, queues, mtu| {
            let driver = DriverFacts { name: name.into(), ..DriverFacts::default() };
            Links::with_drivers([("eth1".to_string(), (Link { queues, mtu }, driver))])
        };
        let links = |queues, mtu| of("ice", queues, mtu);
        assert_eq!(pinned(&Links::default()), 176 + 64);
        assert_eq!(pinned(&of("igb", 1, 1_500)), 176 + 64);
        // 1,024 frames of three buffers.
        assert_eq!(pinned(&links(1, 9_000)), 176 + 12 + 64);
        assert_eq!(pinned(&links(1, SMALL_MTU_MAX)), 88 + 64);
        assert_eq!(pinned(&links(4, 1_500)), 4 * 40 + 64);
        assert_eq!(pinned(&links(1, SMALL_MTU_MAX + 1)), 176 + 64);
        assert_eq!(sum(&links(4, 1_500)), sum(&Links::default()) + 3);
    }
}
