//! The words that the XDP program shares with sluice.
//!
//! The program reads the monotonic clock, and adds its distance to UTC, which a thread keeps current.
//! Before 5.19, `kernel.unprivileged_bpf_disabled` refuses each bpf(2) of a process that has dropped its capabilities
//! (`SYSCALL_DEFINE3(bpf, …)` in kernel/bpf/syscall.c). So the words are mapped, and on old kernels also hold the counters and the end.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use aya::maps::Map;
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use sluice_bpf_common::{
    NO_DISTANCE, REASON_SLOTS, SHARED_COUNTERS, SHARED_NIC_DISTANCE, SHARED_RELEASED, SHARED_TAI_SCALES,
    SHARED_UTC_AHEAD,
};

use crate::sys::net::nic_time::{ClockDistance, tai_scales_ns};
use crate::sys::process::background;
use crate::sys::{clock, wait};
use crate::units::NANOS_PER_SECOND;

/// A step of the clock wakes the thread at once, and slewing moves both clocks alike (clock_gettime(2)). This is for other changes.
const UPDATE_EVERY: Duration = Duration::from_millis(100);

/// The size of the map for this many receive queues.
pub(super) fn word_count(queues: u32) -> u32 {
    SHARED_COUNTERS + queues * REASON_SLOTS
}

pub(super) struct SharedWords {
    mapped: Arc<Mapped>,
    stop: Arc<EventFd>,
    /// `None` once it has ended.
    thread: Option<JoinHandle<()>>,
}

// The thread's handle is used only in `drop`, so a panic leaves nothing half changed.
impl std::panic::UnwindSafe for SharedWords {}
impl std::panic::RefUnwindSafe for SharedWords {}

impl SharedWords {
    pub(super) fn new(map: &Map, queues: u32) -> io::Result<SharedWords> {
        let mapped = Arc::new(Mapped::new(map, word_count(queues) as usize)?);
        let namespace_ns = namespace_ahead_ns().unwrap_or(0);
        let words = mapped.clone();
        let update = move || {
            words.set(SHARED_UTC_AHEAD, clock::utc_minus_monotonic_ns() + namespace_ns);
            for (index, scale_ns) in (SHARED_TAI_SCALES..).zip(tai_scales_ns(clock::tai_offset_seconds())) {
                words.set(index, scale_ns);
            }
        };
        let steps = timer_for_steps()?;
        update();
        mapped.set(SHARED_NIC_DISTANCE, NO_DISTANCE);

        let stop = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let stopped = stop.clone();
        let thread = background::spawn("sluice-clock", move || {
            let events = [steps.as_fd().as_raw_fd(), stopped.as_raw_fd()];
            while stopped.read().is_err() {
                if wait::readable(&events, UPDATE_EVERY).is_err() {
                    clock::sleep(UPDATE_EVERY);
                }
                // The read comes first, so that a step during the update wakes the thread again.
                let _ = nix::unistd::read(&steps, &mut [0; size_of::<u64>()]);
                update();
            }
        })?;
        Ok(SharedWords { mapped, stop, thread: Some(thread) })
    }

    /// The counter with this `counter_index`, if the interface can have its queue.
    pub(super) fn counter(&self, index: u32) -> Option<u64> {
        Some(self.mapped.all()[SHARED_COUNTERS as usize..].get(index as usize)?.load(Ordering::Relaxed))
    }

    pub(super) fn take_nic_distance(&self) -> Option<ClockDistance> {
        let ns = self.mapped.all()[SHARED_NIC_DISTANCE as usize].swap(NO_DISTANCE as u64, Ordering::Relaxed) as i64;
        (ns != NO_DISTANCE).then_some(ClockDistance { ns })
    }

    /// Sets whether the program passes each frame to the kernel, as if it had no sockets.
    pub(super) fn set_released(&self, is_released: bool) {
        self.mapped.all()[SHARED_RELEASED as usize].store(is_released.into(), Ordering::SeqCst);
    }
}

impl Drop for SharedWords {
    /// Waits for the thread. That of a trial can have capabilities, and a later start checks that none has.
    fn drop(&mut self) {
        let _ = self.stop.write(1);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// A timer that never expires. It is readable after each step of the clock, and after a leap second (Linux, `timerfd_clock_was_set`).
fn timer_for_steps() -> io::Result<TimerFd> {
    let timer = TimerFd::new(ClockId::CLOCK_REALTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
    let never = Expiration::OneShot(TimeSpec::new(i64::MAX / NANOS_PER_SECOND, 0));
    match timer.set(never, TimerSetTimeFlags::TFD_TIMER_ABSTIME | TimerSetTimeFlags::TFD_TIMER_CANCEL_ON_SET) {
        // After a step between both calls, the timer is set all the same (timerfd_create(2)).
        Ok(()) | Err(nix::Error::ECANCELED) => Ok(timer),
        Err(error) => Err(error.into()),
    }
}

/// How far this process's monotonic clock is ahead of the kernel's, which the program reads (time_namespaces(7)).
fn namespace_ahead_ns() -> Option<i64> {
    let text = std::fs::read_to_string("/proc/self/timens_offsets").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("monotonic"))?;
    let mut numbers = line.split_whitespace().flat_map(str::parse::<i64>);
    Some(numbers.next()? * NANOS_PER_SECOND + numbers.next()?)
}

struct Mapped {
    address: usize,
    words: usize,
}

impl Mapped {
    fn new(map: &Map, words: usize) -> io::Result<Mapped> {
        let Map::Array(data) = map else { return Err(io::ErrorKind::InvalidData.into()) };
        let fd = data.fd().as_fd().as_raw_fd();
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: a new mapping. The kernel refuses one that is larger than the map.
        let base =
            unsafe { libc::mmap(std::ptr::null_mut(), words * size_of::<u64>(), access, libc::MAP_SHARED, fd, 0) };
        if base == libc::MAP_FAILED {
            Err(io::Error::last_os_error())
        } else {
            Ok(Mapped { address: base as usize, words })
        }
    }

    fn set(&self, index: u32, value: i64) {
        self.all()[index as usize].store(value as u64, Ordering::Relaxed);
    }

    fn all(&self) -> &[AtomicU64] {
        // SAFETY: the mapping has these aligned words until `drop`. The program changes them only atomically.
        unsafe { std::slice::from_raw_parts(self.address as *const AtomicU64, self.words) }
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        // SAFETY: `new` made the mapping with these bounds, and no reference to it is left.
        unsafe { libc::munmap(self.address as *mut libc::c_void, self.words * size_of::<u64>()) };
    }
}
