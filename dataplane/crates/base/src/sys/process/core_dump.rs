//! Keeps a crash of the service from its host's dump handler, which would copy keys and the environment.

use nix::sys::prctl::set_dumpable;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::signal::Signal::{
    self, SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGQUIT, SIGSEGV, SIGSYS, SIGTRAP, SIGXCPU, SIGXFSZ,
};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, sigaction};

/// The signals that dump a core, by signal(7).
const DUMPING: [Signal; 10] = [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGQUIT, SIGSEGV, SIGSYS, SIGTRAP, SIGXCPU, SIGXFSZ];

/// Makes the units' `LimitCORE=1` hold for a `kernel.core_pattern` that names a socket, to which the kernel applies no limit.
///
/// The kernel tells no handler of a process that is not dumpable (fs/coredump.c). But that also gives its files in /proc to root,
/// and its children need them. So the process stays dumpable until its last moment.
pub fn obey_limit() {
    extern "C" fn end_without_dump(signal: libc::c_int) {
        let _ = set_dumpable(false);
        // SAFETY: it takes no pointer. The signal has its default action again, and ends the process when this handler returns.
        unsafe { libc::raise(signal) };
    }

    if !getrlimit(Resource::RLIMIT_CORE).is_ok_and(|(soft, _)| soft == 1) {
        return;
    }

    let flags = SaFlags::SA_RESETHAND | SaFlags::SA_ONSTACK;
    let action = SigAction::new(SigHandler::Handler(end_without_dump), flags, SigSet::empty());
    for signal in DUMPING {
        // SAFETY: the handler makes two system calls, and takes no lock. An ignored signal gets its own action back.
        unsafe {
            if let Ok(before) = sigaction(signal, &action)
                && matches!(before.handler(), SigHandler::SigIgn)
            {
                let _ = sigaction(signal, &before);
            }
        }
    }
}
