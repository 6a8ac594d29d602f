//! How busy this host is, how much CPU time the hypervisor took from it, and how much our own child processes took.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// The load average of the last minute; infinite if it cannot be read.
pub fn load() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(f64::INFINITY)
}

/// Stolen and total CPU time since the boot, in ticks of 10 ms. Fields of /proc/stat: user, nice, system, idle, iowait, irq,
/// softirq, steal. User time contains the fields after them.
pub fn cpu_times() -> (u64, u64) {
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = text.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = line.split_whitespace().skip(1).filter_map(|tick| tick.parse().ok()).collect();
    (ticks.get(7).copied().unwrap_or(0), ticks.iter().take(8).sum())
}

/// The CPU time of the child processes that this thread has waited for, with their own children.
///
/// The kernel has only a sum for the whole process, which grows when a wait returns: `cutime` and `cstime` in proc_pid_stat(5).
/// So each call gives the growth since the last call to its own thread, and a thread calls this right after each wait.
pub fn children_cpu_seconds() -> f64 {
    static ASSIGNED_TICKS: AtomicU64 = AtomicU64::new(0);
    thread_local!(static OWN_TICKS: Cell<u64> = const { Cell::new(0) });
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Field 2 is the program's name, which can contain spaces. These are fields 16 and 17.
    let fields = text.rsplit(") ").next().unwrap_or_default().split(' ').skip(13).take(2);
    let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    let growth = ticks.saturating_sub(ASSIGNED_TICKS.fetch_max(ticks, Ordering::Relaxed));
    OWN_TICKS.set(OWN_TICKS.get() + growth);
    OWN_TICKS.get() as f64 / 100.0
}

/// Stolen CPU time between two readings, in percent.
pub fn steal_between(before: (u64, u64), after: (u64, u64)) -> f64 {
    let all = after.1.saturating_sub(before.1).max(1);
    after.0.saturating_sub(before.0) as f64 * 100.0 / all as f64
}
