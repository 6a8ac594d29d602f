//! CPUs: which exist, pinning, and the eventfd that wakes a sleeping core.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::unistd::{Pid, gettid};

/// The CPUs that this process may run on, ascending.
pub fn allowed() -> Vec<usize> {
    let mut cpus: Vec<usize> = core_affinity::get_core_ids().unwrap_or_default().iter().map(|core| core.id).collect();
    cpus.sort_unstable();
    cpus
}

/// The online CPUs of this process's cpuset, ascending. A thread can pin itself to each, also outside of [`allowed`].
///
/// `isolcpus`, `taskset` and `CPUAffinity=` only narrow the inherited mask. The kernel cuts a new mask to the cpuset
/// (sched_setaffinity(2)), so a thread asks for all CPUs and reads the result.
pub fn cpuset() -> Vec<usize> {
    let widest = || allow(&Vec::from_iter(0..CpuSet::count())).ok().map(|()| allowed());
    let thread = super::signal::shielded(|| std::thread::Builder::new().spawn(widest));
    thread.ok().and_then(|thread| thread.join().ok()?).unwrap_or_else(allowed)
}

/// A thread of this process.
#[derive(Clone, Copy, Debug)]
pub struct Thread(Pid);

impl Thread {
    pub fn current() -> Thread {
        Thread(gettid())
    }

    /// Whether it can run on `cpu` only. The kernel reports no CPU that is offline.
    pub fn is_pinned_to(self, cpu: usize) -> bool {
        set_of(&[cpu]).is_ok_and(|set| sched_getaffinity(self.0) == Ok(set))
    }

    /// As [`pin`], from another thread.
    pub fn pin(self, cpu: usize) -> bool {
        set_of(&[cpu]).and_then(|set| sched_setaffinity(self.0, &set)).is_ok()
    }
}

fn set_of(cpus: &[usize]) -> nix::Result<CpuSet> {
    let mut set = CpuSet::new();
    cpus.iter().try_for_each(|&cpu| set.set(cpu)).map(|()| set)
}

/// Pins the calling thread to `cpu`; false when the kernel refuses (no such CPU, or not allowed by the cpuset).
pub fn pin(cpu: usize) -> bool {
    // The kernel's mask has an end, and the crate below writes beyond it without asking.
    cpu < CpuSet::count() && core_affinity::set_for_current(core_affinity::CoreId { id: cpu })
}

/// Gives the calling thread and its future children the lowest priority for CPU and disks. If the kernel refuses, the
/// priority stays as it is.
pub fn lower_priority() {
    const IOPRIO_WHO_PROCESS: libc::c_int = 1;
    const IOPRIO_CLASS_IDLE: libc::c_int = 3 << 13;
    // SAFETY: both calls take numbers only; 0 is the calling thread.
    unsafe {
        libc::setpriority(libc::PRIO_PROCESS, 0, 19);
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IOPRIO_CLASS_IDLE);
    }
}

/// Lets the calling thread run on any of `cpus` (control threads keep off the pinned cores).
///
/// # Errors
/// As `sched_setaffinity(2)`.
pub fn allow(cpus: &[usize]) -> io::Result<()> {
    Ok(sched_setaffinity(Pid::from_raw(0), &set_of(cpus)?)?)
}

/// An eventfd, non-blocking.
#[derive(Debug)]
pub struct Event(EventFd);

impl Event {
    /// A new one.
    pub fn new() -> io::Result<Event> {
        Ok(Event(EventFd::from_value_and_flags(0, EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?))
    }

    /// Makes it readable. With a full counter (2^64 − 2 signals without a read) it is readable already.
    pub fn signal(&self) {
        let _ = self.0.write(1);
    }

    /// Reads it back to 0.
    pub fn clear(&self) {
        let _ = self.0.read();
    }

    /// Sleeps until it is readable, for at most `time`. Then it is 0 again.
    pub fn wait(&self, time: std::time::Duration) {
        let mut wanted = [nix::poll::PollFd::new(self.as_fd(), nix::poll::PollFlags::POLLIN)];
        if nix::poll::ppoll(&mut wanted, Some(time.into()), None) == Ok(1) {
            self.clear();
        }
    }
}

impl AsRawFd for Event {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl AsFd for Event {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Busy time of all CPUs together since the boot, ns, in steps of a clock tick (10 ms), without time that a hypervisor took.
/// `None` if it cannot be read.
pub fn busy_ns() -> Option<i64> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let ticks: Vec<i64> =
        stat.lines().next()?.split_whitespace().skip(1).filter_map(|tick| tick.parse().ok()).collect();
    // user, nice, system, idle, iowait, irq, softirq; USER_HZ is 100 on every architecture of Linux that we build for.
    let busy = ticks.get(0..3)?.iter().chain(ticks.get(5..7)?).sum::<i64>();
    Some(busy.saturating_mul(10_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cpu_that_cannot_be_is_refused() {
        for cpu in [1_023, 1_024, 100_000, usize::MAX] {
            assert!(!pin(cpu), "{cpu}");
        }
    }
}
