//! Waits for SIGTERM, SIGINT and SIGHUP.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{self, SigSet, SigmaskHow};
use nix::sys::signalfd::{SfdFlags, SignalFd};

const TAKEN: [signal::Signal; 3] = [signal::Signal::SIGTERM, signal::Signal::SIGINT, signal::Signal::SIGHUP];

/// SIGTERM, SIGINT and SIGHUP, taken out of normal delivery for every thread started afterwards.
pub struct Signals(SignalFd);

/// Runs `start` while SIGTERM, SIGINT and SIGHUP are blocked in the calling thread. Threads that it starts inherit this, so they
/// never take a signal from the thread that waits for it. The caller's own mask is restored.
pub fn shielded<R>(start: impl FnOnce() -> R) -> R {
    let mut set = SigSet::empty();
    for taken in TAKEN {
        set.add(taken);
    }
    let before = set.thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = start();
    if let Ok(before) = before {
        let _ = before.thread_set_mask();
    }
    result
}

/// Whether a thread has read SIGTERM or SIGINT from its descriptor.
static STOP_WAS_READ: AtomicBool = AtomicBool::new(false);

/// Whether [`Signals::wait`] has read SIGINT.
static INTERRUPT_WAS_READ: AtomicBool = AtomicBool::new(false);

/// Whether the service manager restarts this process. The unit has `RestartKillSignal=SIGINT`: see systemd.kill(5).
pub fn is_restart() -> bool {
    INTERRUPT_WAS_READ.load(Ordering::Relaxed) && std::env::var_os("NOTIFY_SOCKET").is_some()
}

pub(super) fn note_stop() {
    STOP_WAS_READ.store(true, Ordering::Relaxed);
}

/// Whether SIGTERM or SIGINT has come, also if no thread has read it yet. The calling thread must block both.
pub fn stop_has_come() -> bool {
    let mut pending = std::mem::MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: the set is a valid, exclusive pointer for the duration of the calls, and zeros are an empty set.
    let is_pending = unsafe {
        libc::sigpending(pending.as_mut_ptr());
        [libc::SIGTERM, libc::SIGINT].iter().any(|signal| libc::sigismember(pending.as_ptr(), *signal) == 1)
    };
    is_pending || STOP_WAS_READ.load(Ordering::Relaxed)
}

/// Whether a write to `output` would wait for its reader.
pub fn is_blocked(output: impl AsFd) -> bool {
    poll(&mut [PollFd::new(output.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(0)
}

/// Lets SIGTERM, SIGINT and SIGHUP end the first process of a container, as they end any other process.
///
/// The kernel drops a signal for process 1 that has no handler and is not blocked (`sig_task_ignored` in kernel/signal.c).
/// A command that waits for these signals blocks them, so this handler does not run there.
pub fn end_as_first_process() {
    extern "C" fn end(signal: libc::c_int) {
        // A shell reports this code for a process that the signal has ended.
        exit_now(128 + signal)
    }
    if std::process::id() != 1 {
        return;
    }
    for taken in TAKEN {
        // SAFETY: the handler only calls `_exit`, which signal-safety(7) allows.
        unsafe {
            if let Ok(signal::SigHandler::SigIgn) = signal::signal(taken, signal::SigHandler::Handler(end)) {
                let _ = signal::signal(taken, signal::SigHandler::SigIgn);
            }
        }
    }
}

/// Ends the process at once, without destructors. The kernel frees its files, locks and memory.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: it takes no pointer and does not come back.
    unsafe { libc::_exit(code) }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal {
    /// SIGTERM or SIGINT: drain and end.
    Stop,
    /// SIGHUP: read the configuration again, as far as possible.
    Reload,
}

impl Signals {
    /// Blocks the signals in the calling thread (and so in all that it starts) and opens the descriptor.
    ///
    /// # Errors
    /// As `signalfd(2)`.
    pub fn take() -> io::Result<Signals> {
        let mut set = SigSet::empty();
        for taken in TAKEN {
            set.add(taken);
        }
        set.thread_block()?;
        Ok(Signals(SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?))
    }

    /// Waits at most `bound` for a signal.
    ///
    /// # Errors
    /// As `poll(2)`.
    pub fn wait(&self, bound: Duration) -> io::Result<Option<Signal>> {
        let timeout = PollTimeout::try_from(bound).unwrap_or(PollTimeout::MAX);
        let mut fds = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, timeout) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let Some(info) = self.0.read_signal()? else { return Ok(None) };
        if info.ssi_signo == signal::Signal::SIGHUP as u32 {
            return Ok(Some(Signal::Reload));
        }
        INTERRUPT_WAS_READ.fetch_or(info.ssi_signo == signal::Signal::SIGINT as u32, Ordering::Relaxed);
        note_stop();
        Ok(Some(Signal::Stop))
    }
}
