//! Keeps a core on its CPU. The kernel moves a thread off a CPU that goes offline, and never moves it back.

use std::sync::atomic::Ordering;

use sluice_base::log;
use sluice_base::sys::process::cpu::Thread;

use crate::metrics::loop_counter::LoopCounter;

/// A core that has a CPU.
pub(super) struct Pinned {
    pub thread: Thread,
    pub cpu: usize,
    pub core: LoopCounter,
}

impl Pinned {
    /// Pins the thread again if it has lost its CPU, and logs each change. The thread must still run.
    pub fn keep(&self) {
        let (core, cpu) = (self.core.name.as_str(), self.cpu);
        let has_moved = !self.thread.is_pinned_to(cpu);
        let is_unpinned = has_moved && !self.thread.pin(cpu);
        let was_unpinned = self.core.is_unpinned.swap(is_unpinned, Ordering::Relaxed);
        if is_unpinned && !was_unpinned {
            log::warn!(core, cpu, "the CPU is offline, or has left the cpuset: the core continues on other CPUs");
        } else if !is_unpinned && (has_moved || was_unpinned) {
            log::info!(core, cpu, "the core is pinned to its CPU again");
        }
    }
}
