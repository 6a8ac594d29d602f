//! Runs a short command in a process group of its own, which ends with this process.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::child::Exit;
use super::guard::Guard;
use super::spawn::{self, OomRank};

/// A started command. Dropping it kills the whole group, unless the command has succeeded.
#[derive(Debug)]
pub struct CommandGroup {
    leader: Pid,
    exit: Option<Exit>,
    /// Ends the group if this process is killed. An image without a shell has none: there the end of the container does it.
    guard: Option<Guard>,
}

impl CommandGroup {
    /// Starts a program without input. Both its outputs are our standard error. If memory runs out, the kernel kills it first.
    pub fn start(program: &OsStr, arguments: &[&OsStr]) -> io::Result<CommandGroup> {
        let guard = match Guard::start() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            started => Some(started?),
        };

        let (nothing, errors) = (File::open("/dev/null")?, io::stderr());
        let streams = [nothing.as_fd(), errors.as_fd(), errors.as_fd()];
        let leader = spawn::in_own_group(program, arguments, streams, OomRank::First)?;

        let mut group = CommandGroup { leader, exit: None, guard };
        if let Some(guard) = &mut group.guard {
            guard.watch(leader.as_raw() as u32)?;
        }
        Ok(group)
    }

    /// How the first process ended; `None` while it runs.
    pub fn exit(&mut self) -> Option<Exit> {
        self.exit = self.exit.or_else(|| match waitpid(self.leader, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(_, code)) => Some(Exit::Code(code)),
            Ok(WaitStatus::Signaled(_, signal, _)) => Some(Exit::Signal(signal as i32)),
            Ok(_) | Err(Errno::EINTR) => None,
            Err(_) => Some(Exit::Code(-1)),
        });
        self.exit
    }
}

impl Drop for CommandGroup {
    fn drop(&mut self) {
        if self.exit != Some(Exit::Code(0)) {
            let _ = killpg(self.leader, Signal::SIGKILL);
        }
        if self.exit.is_none() {
            let _ = waitpid(self.leader, None);
        }
        // Process 1 of a container inherits the orphans of the killed group, and must reap them.
        if self.exit != Some(Exit::Code(0)) {
            while waitpid(Pid::from_raw(-self.leader.as_raw()), None).is_ok() {}
        }
    }
}
