//! Whether a host has enough of each resource. Facts go in, and a verdict comes out. `check` and `doctor` both ask here, and each
//! has its own words.

use std::path::Path;

use serde::{Deserialize, Serialize};
use sluice_base::sys::process::privilege::Capability;
use sluice_runtime::config::{self, Config, Idle, Through};

use super::compressor;
use super::memory::PROCESS_BYTES;

/// Memory that the rest of the host needs.
const SPARE_BYTES: u64 = 512 << 20;

/// The disk space that a store or the ledger archive asks for, in bytes, with its keys.
pub struct DiskNeed<'a> {
    /// The section, as in messages.
    pub section: String,
    pub directory: &'a Path,
    pub segment: u64,
    pub segment_key: &'static str,
    /// The limit for all segments; 0: none.
    pub keep: u64,
    pub keep_key: &'static str,
    pub free_min: u64,
    /// The limit for the number of ledgers. `None` for a store.
    pub kept_max: Option<u32>,
    /// The two keys that can limit the size.
    pub limit_keys: [&'static str; 2],
}

/// The stores, then the ledger archive.
pub fn disks(config: &Config) -> Vec<DiskNeed<'_>> {
    let stores = config.stores.iter().map(|store| DiskNeed {
        section: format!("store \"{}\"", store.name),
        directory: &store.path,
        // Each part has its own open segments.
        segment: store.segment.0.saturating_mul(config.writer_cores(store).len() as u64),
        segment_key: if config.writer_cores(store).len() > 1 { "segment × cores" } else { "segment" },
        keep: store.retain.0,
        keep_key: "retain",
        free_min: store.free_min.0,
        kept_max: None,
        limit_keys: ["retain", "free_min"],
    });
    let ledgers = config.ledger.serve.iter().filter(|_| !config.serves_only_stored_ledgers()).map(|serve| DiskNeed {
        section: "ledger.serve".into(),
        directory: &serve.data_dir,
        segment: serve.segment_bytes.0,
        segment_key: "segment_bytes",
        keep: serve.retention_bytes.0,
        keep_key: "retention_bytes",
        free_min: 0,
        kept_max: serve.expected_retention(),
        limit_keys: ["retention", "retention_bytes"],
    });
    stores.chain(ledgers).collect()
}

/// The bytes of a file system.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub free: u64,
    pub total: u64,
    /// The segments that the section already has.
    pub own: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disk {
    Fits,
    /// Two segments and `free_min` need this many more bytes.
    Short {
        missing: u64,
    },
    /// The limit for all segments is above the bytes that segments can have.
    LimitTooHigh {
        room: u64,
    },
}

pub fn disk(need: &DiskNeed<'_>, space: DiskSpace) -> Disk {
    let two = need.segment.saturating_mul(2);
    // A store that has run for long is at one of its limits. Retention then deletes old segments for the new ones.
    let deletable = match (need.free_min, need.keep) {
        (0, 0) => 0,
        (0, keep) => space.own.saturating_add(two).saturating_sub(keep).min(space.own),
        _ => space.own,
    };
    let missing = two.saturating_add(need.free_min).saturating_sub(space.free.saturating_add(deletable));
    // Segments may use everything except the space of two new ones and 5 %.
    let room = space.total.saturating_sub(space.total / 20).saturating_sub(two);
    match missing {
        0 if need.keep > room => Disk::LimitTooHigh { room },
        0 => Disk::Fits,
        _ => Disk::Short { missing },
    }
}

/// The bytes that new rings lack; `None` if they fit. They replace the old ones, which have `own` bytes.
pub fn rings_lack(needed: u64, free: u64, own: u64) -> Option<u64> {
    needed.checked_sub(free.saturating_add(own)).filter(|missing| *missing > 0)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Memory {
    Fits,
    /// It fits, but too little is left for the host, or for the program below a limit.
    Tight,
    Short,
}

/// `needed`: the bytes before the first packet.
pub fn memory(needed: u64, available: u64) -> Memory {
    match available.checked_sub(needed) {
        None => Memory::Short,
        Some(0..SPARE_BYTES) => Memory::Tight,
        Some(_) => Memory::Fits,
    }
}

/// The limits of a container or a unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub struct Quotas {
    /// The memory that is left below its limit.
    pub free_bytes: Option<u64>,
    /// Its CPU time, in percent of one CPU.
    pub cpu_percent: Option<u64>,
}

impl Quotas {
    /// As [`memory`]. Only the program itself needs more room below a limit.
    pub fn memory(self, needed: u64) -> Memory {
        match self.free_bytes.map(|free| free.checked_sub(needed)) {
            Some(None) => Memory::Short,
            Some(Some(0..PROCESS_BYTES)) => Memory::Tight,
            _ => Memory::Fits,
        }
    }

    /// The quota in percent that the configuration needs on so many CPUs, if it has less.
    ///
    /// A core that never sleeps uses a whole CPU, and the other threads get one more. A quota for all CPUs stops nothing.
    /// Each thread of a compressor uses a whole CPU in a burst, when the cores need theirs too. So with one, each core counts.
    pub fn wanted_cpu_percent(self, config: &Config, cpus: usize) -> Option<u64> {
        let compresses = compressor::runs_beside_capture(config);
        let busy = config.cores.iter().filter(|core| compresses || matches!(core.idle, Idle::Spin | Idle::Backoff));
        let busy = busy.filter(|core| config::has_work(config, &core.name)).count();
        let threads: usize = compressor::stores(config).map(|store| compressor::threads_max(config, store)).sum();
        let wanted = 100 * cpus.min(busy + threads.max(1)) as u64;
        (busy > 0 && self.cpu_percent? < wanted).then_some(wanted)
    }
}

/// The bytes that a process can lock. CAP_IPC_LOCK lifts the limit, and with CAP_SYS_RESOURCE `run` removes it.
pub fn lockable(hard_limit: u64, capabilities: u64) -> u64 {
    let lifts = [Capability::IpcLock, Capability::SysResource].iter().any(|one| capabilities >> *one as u32 & 1 == 1);
    if lifts { u64::MAX } else { hard_limit }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Locking {
    Fits,
    /// Only frames and blocks are locked, although `process.lock_memory` asks for more.
    RestCanSwap,
    /// The blocks of a store are not locked, so each write costs more.
    SlowWrites,
    /// The kernel refuses an AF_XDP socket whose frames it cannot lock (`xdp_umem_account_pages`).
    StartFails,
}

/// `pinned`: the bytes of frames and blocks. `wanted`: all bytes that sluice locks.
pub fn locking(config: &Config, pinned: u64, wanted: u64, lockable: u64) -> Locking {
    let has_sockets = config.interfaces.iter().any(|interface| interface.through == Through::AfXdp);
    match (pinned > lockable, has_sockets) {
        (true, true) => Locking::StartFails,
        (true, false) => Locking::SlowWrites,
        (false, _) if wanted > lockable => Locking::RestCanSwap,
        (false, _) => Locking::Fits,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Descriptors {
    Fit,
    /// At the limit, new connections are refused.
    FewerConnections,
    /// The files and sockets of sluice itself can need more.
    TooFew,
}

/// `needed`: the most descriptors, of which `connections` are for clients. `run` raises its soft limit to the hard one.
pub fn descriptors(needed: u64, connections: u64, hard_limit: u64) -> Descriptors {
    match needed.saturating_sub(hard_limit) {
        0 => Descriptors::Fit,
        missing if missing <= connections => Descriptors::FewerConnections,
        _ => Descriptors::TooFew,
    }
}

/// Whether a process with these groups may create an io_uring while `kernel.io_uring_disabled` is 1 (`io_uring_allowed`).
pub(crate) fn is_in_io_uring_group(allowed: i64, groups: &[u32]) -> bool {
    groups.iter().any(|group| i64::from(*group) == allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_needs_two_segments_and_a_store_at_its_limit_makes_its_own_room() {
        for (keep, free_min, free, own, verdict) in [
            (0, 0, 20, 0, Disk::Fits),
            (0, 0, 19, 500, Disk::Short { missing: 1 }),
            (0, 100, 100, 0, Disk::Short { missing: 20 }),
            (0, 100, 100, 500, Disk::Fits),
            (0, 100, 50, 30, Disk::Short { missing: 40 }),
            (500, 0, 5, 500, Disk::Fits),
            (500, 0, 5, 300, Disk::Short { missing: 15 }),
            (930, 0, 1_000, 0, Disk::Fits),
            (931, 0, 1_000, 0, Disk::LimitTooHigh { room: 930 }),
        ] {
            let (section, directory) = (String::new(), Path::new("/"));
            let need = DiskNeed {
                section,
                directory,
                segment: 10,
                segment_key: "",
                keep,
                keep_key: "",
                free_min,
                kept_max: None,
                limit_keys: ["", ""],
            };
            assert_eq!(disk(&need, DiskSpace { free, total: 1_000, own }), verdict, "{keep} {free_min} {free} {own}");
        }
    }

    #[test]
    fn each_limit_has_its_edge() {
        assert_eq!([rings_lack(10, 6, 4), rings_lack(10, 6, 3), rings_lack(1, 6, 0)], [None, Some(1), None]);
        let verdicts = [9, 10, 9 + SPARE_BYTES, 10 + SPARE_BYTES].map(|available| memory(10, available));
        assert_eq!(verdicts, [Memory::Short, Memory::Tight, Memory::Tight, Memory::Fits]);
        assert_eq!([0, 1 << 14, 1 << 24, 1 << 39].map(|bits| lockable(8, bits)), [8, u64::MAX, u64::MAX, 8]);
        let verdicts = [59, 60, 99, 100].map(|limit| descriptors(100, 40, limit));
        let fewer = Descriptors::FewerConnections;
        assert_eq!(verdicts, [Descriptors::TooFew, fewer, fewer, Descriptors::Fit]);
        let mut config = Config::default();
        let verdicts = |config: &Config| [9, 10, 20].map(|limit| locking(config, 10, 20, limit));
        assert_eq!(verdicts(&config), [Locking::SlowWrites, Locking::RestCanSwap, Locking::Fits]);
        config.interfaces.push(sluice_runtime::config::Interface::new("eth1".to_string()));
        assert_eq!(verdicts(&config), [Locking::StartFails, Locking::RestCanSwap, Locking::Fits]);
    }
}
