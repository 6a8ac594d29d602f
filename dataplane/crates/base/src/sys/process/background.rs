//! Threads of the library that do rare work beside a program's own threads.

use std::io;
use std::mem::MaybeUninit;
use std::sync::{Arc, Barrier};
use std::thread::JoinHandle;

/// Starts a thread that takes no signal, and does not inherit the CPU or the real-time priority of a pinned caller.
/// It runs on the CPUs of the main thread. In a process that gives up its capabilities, it has none when this returns.
///
/// # Errors
/// As `pthread_create(3)`.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    #[cfg(feature = "runtime")]
    let waits = super::privilege::renounces();
    #[cfg(not(feature = "runtime"))]
    let waits = false;
    // No channel: it allocates on one thread and frees on the other, which the ThreadSanitizer of a C program takes for a race.
    let has_started = Arc::new(Barrier::new(1 + usize::from(waits)));
    let started = has_started.clone();
    let thread = without_signals(|| {
        std::thread::Builder::new().name(name.into()).spawn(move || {
            step_aside();
            started.wait();
            work();
        })
    })?;
    has_started.wait();
    Ok(thread)
}

/// Runs `start` with all signals blocked. New threads inherit this.
pub(crate) fn without_signals<R>(start: impl FnOnce() -> R) -> R {
    let (mut all, mut before) = (MaybeUninit::<libc::sigset_t>::zeroed(), MaybeUninit::<libc::sigset_t>::zeroed());
    // SAFETY: both sets are valid, exclusive pointers for the duration of the calls.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, all.as_ptr(), before.as_mut_ptr());
    }
    let result = start();
    // SAFETY: the call above has filled `before`.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut()) };
    result
}

/// If the kernel refuses a step, the thread keeps that setting.
fn step_aside() {
    // SAFETY: all-zero sets and parameters are valid values. The pointers are valid for the duration of each call.
    unsafe {
        let (mut cpus, normal): (libc::cpu_set_t, libc::sched_param) = std::mem::zeroed();
        if libc::sched_getaffinity(libc::getpid(), size_of_val(&cpus), &raw mut cpus) == 0 {
            libc::sched_setaffinity(0, size_of_val(&cpus), &raw const cpus);
        }
        libc::pthread_setschedparam(libc::pthread_self(), libc::SCHED_OTHER, &raw const normal);
    }
    // The process checks at its start that no thread has kept any.
    #[cfg(feature = "runtime")]
    let _ = super::privilege::renounce();
}
