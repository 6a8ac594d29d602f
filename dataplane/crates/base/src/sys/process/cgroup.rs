//! The limits of this process's control groups, in both versions.
//!
//! The kernel's Documentation describes the files: admin-guide/cgroup-v2.rst, admin-guide/cgroup-v1/memory.rst and
//! scheduler/sched-bwc.rst.

use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";

/// Bytes that are left below the tightest memory limit; `None` without a limit.
pub fn free_bytes() -> Option<u64> {
    groups("memory").iter().filter_map(|group| left_in(group)).min()
}

/// The tightest CPU quota, in percent of one CPU; `None` without a quota.
pub fn cpu_percent() -> Option<u64> {
    groups("cpu").iter().filter_map(|group| quota_of(group)).min()
}

/// The process's group of a controller, and those above it. A container can see its own group as the top one.
fn groups(controller: &str) -> Vec<PathBuf> {
    let list = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mut groups = Vec::new();
    for (controllers, own) in list.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/")) {
        let top = match controllers {
            "" => PathBuf::from(ROOT),
            _ if controllers.split(',').any(|name| name == controller) => Path::new(ROOT).join(controller),
            _ => continue,
        };
        groups.extend(Path::new(own).ancestors().map(|group| top.join(group)));
    }
    groups
}

/// One word of a file as a number. "max" and -1, which mean no limit, give `None`.
fn number(group: &Path, name: &str, word: usize) -> Option<u64> {
    fs::read_to_string(group.join(name)).ok()?.split_whitespace().nth(word)?.parse().ok()
}

/// Cached files count as free, because the kernel drops them before it kills a process.
fn left_in(group: &Path) -> Option<u64> {
    /// Version 1 shows no limit as a number just below 2^63.
    const NO_LIMIT: u64 = 1 << 62;
    let left = |limit: &str, used: &str, caches: &[&str]| {
        let limit = number(group, limit, 0).filter(|limit| *limit < NO_LIMIT)?;
        let stat = fs::read_to_string(group.join("memory.stat")).ok()?;
        let rows = stat.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| caches.contains(name));
        let used = rows.filter_map(|(_, bytes)| bytes.parse().ok()).fold(number(group, used, 0)?, u64::saturating_sub);
        Some(limit.saturating_sub(used))
    };
    left("memory.max", "memory.current", &["active_file", "inactive_file", "slab_reclaimable"]).or_else(|| {
        left("memory.limit_in_bytes", "memory.usage_in_bytes", &["total_active_file", "total_inactive_file"])
    })
}

fn quota_of(group: &Path) -> Option<u64> {
    let quota = number(group, "cpu.max", 0).or_else(|| number(group, "cpu.cfs_quota_us", 0))?;
    let period = number(group, "cpu.max", 1).or_else(|| number(group, "cpu.cfs_period_us", 0))?;
    quota.saturating_mul(100).checked_div(period)
}
