//! Sleeps and wakes across processes: the shared futex, and the barrier that a sleeper issues for the producers.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

/// Sleeps while `word` is `value`, at most `timeout`; also returns when a signal comes. Another process may wake it.
pub fn wait(word: &AtomicU32, value: u32, timeout: Duration) {
    let timeout = libc::timespec {
        tv_sec: timeout.as_secs().min(i32::MAX as u64) as libc::time_t,
        tv_nsec: timeout.subsec_nanos() as libc::c_long,
    };
    // SAFETY: `word` and `timeout` are live for the duration of the call; no other memory is touched. What it returns
    // (woken, changed, timed out, interrupted) makes no difference: the caller looks at the ring again.
    unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAIT, value, &raw const timeout, 0, 0) };
}

/// Most words of [`wait_any`]: `FUTEX_WAITV_MAX` in linux/futex.h.
pub const WORDS_MAX: usize = 128;

/// Sleeps while each word has its value, at most until `until_ns` of the monotonic clock. Also returns when a signal comes.
/// False if the kernel cannot do it: before Linux 5.16, or under a seccomp filter.
///
/// `sys_futex_waitv` in kernel/futex/syscalls.c takes an absolute time, and treats a word without the private flag as shared.
pub fn wait_any<'a>(words: impl Iterator<Item = (&'a AtomicU32, u32)>, until_ns: i64) -> bool {
    /// `struct futex_waitv` of linux/futex.h.
    #[derive(Clone, Copy)]
    #[repr(C)]
    struct Waiter {
        value: u64,
        address: u64,
        flags: u32,
        reserved: u32,
    }
    const FUTEX_32: u32 = 2;
    let (mut waiters, mut count) = ([Waiter { value: 0, address: 0, flags: FUTEX_32, reserved: 0 }; WORDS_MAX], 0_u32);
    for (waiter, (word, value)) in waiters.iter_mut().zip(words) {
        (waiter.value, waiter.address, count) = (value.into(), word.as_ptr() as u64, count + 1);
    }
    let until = libc::timespec { tv_sec: until_ns / 1_000_000_000, tv_nsec: until_ns % 1_000_000_000 };
    // SAFETY: `waiters` has `count` entries. It, `until` and the borrowed words are live during the call, which only reads them.
    let result = unsafe {
        libc::syscall(libc::SYS_futex_waitv, waiters.as_ptr(), count, 0, &raw const until, libc::CLOCK_MONOTONIC)
    };
    result >= 0
        || matches!(std::io::Error::last_os_error().raw_os_error(), Some(libc::EAGAIN | libc::ETIMEDOUT | libc::EINTR))
}

/// Wakes all that sleep on `word`, in any process; how many.
pub fn wake_all(word: &AtomicU32) -> usize {
    // SAFETY: `word` is live for the duration of the call, which touches no other memory.
    let woken = unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAKE, i32::MAX, 0, 0, 0) };
    woken.max(0) as usize
}

/// Registers this process, so that a [`barrier`] of other processes includes it: false where the kernel does not (before 4.16,
/// or forbidden by a seccomp filter), and then its producers fence themselves. A fork's child is not registered.
pub fn register_barrier() -> bool {
    static REGISTERED: OnceLock<(u32, bool)> = OnceLock::new();
    let pid = std::process::id();
    let register = || (pid, membarrier(libc::MEMBARRIER_CMD_REGISTER_GLOBAL_EXPEDITED));
    let (registered, done) = *REGISTERED.get_or_init(register);
    if registered == pid { done } else { register().1 }
}

/// A full memory barrier in every running thread of every registered process; false if the kernel cannot do it.
pub fn barrier() -> bool {
    membarrier(libc::MEMBARRIER_CMD_GLOBAL_EXPEDITED)
}

fn membarrier(command: libc::c_int) -> bool {
    // SAFETY: the call takes numbers only.
    unsafe { libc::syscall(libc::SYS_membarrier, command, 0, 0) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::clock::monotonic_ns;
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    #[test]
    fn a_sleeper_wakes_or_times_out() {
        let word = Arc::new(AtomicU32::new(1));
        let begin = monotonic_ns();
        wait(&word, 0, Duration::from_secs(60));
        wait(&word, 1, Duration::from_millis(5));
        let waited = monotonic_ns() - begin;
        assert!((4_000_000..30_000_000_000).contains(&waited), "{waited} ns");
        let sleeper = std::thread::spawn({
            let word = word.clone();
            move || {
                while word.load(Ordering::Acquire) == 1 {
                    wait(&word, 1, Duration::from_secs(60));
                }
            }
        });
        word.store(2, Ordering::Release);
        while !sleeper.is_finished() {
            wake_all(&word);
            std::thread::yield_now();
        }
        sleeper.join().expect("woken");
    }

    #[test]
    fn the_barrier_is_there_once_registered() {
        assert_eq!(register_barrier(), register_barrier());
        assert!(!register_barrier() || barrier());
    }
}
