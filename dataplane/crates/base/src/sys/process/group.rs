//! Runs a short command in a process group of its own, which ends with this process.
//!
//! It uses `posix_spawn`, because a `fork` would copy the pinned frames of a capture. std can do this too, but then the command
//! inherits the blocked signals of this process, and `kill` and `timeout` have no effect on it.

use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::process::Child;

use nix::errno::Errno;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::child::{Exit, end, start_guard};

/// A started command. Dropping it kills the whole group, unless the command has succeeded.
#[derive(Debug)]
pub struct CommandGroup {
    leader: Pid,
    exit: Option<Exit>,
    /// Ends the group if this process is killed. An image without a shell has none: there the end of the container does it.
    guard: Option<Child>,
}

impl CommandGroup {
    /// Starts a program without input. Both its outputs are our standard error.
    pub fn start(program: &OsStr, arguments: &[&OsStr]) -> io::Result<CommandGroup> {
        let mut guard = match start_guard() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            started => Some(started?),
        };
        let leader = spawn(program, arguments).inspect_err(|_| guard.iter_mut().for_each(end))?;
        let mut group = CommandGroup { leader, exit: None, guard };
        if let Some(guard) = &mut group.guard {
            let input = guard.stdin.as_mut().expect("started with its input as a pipe");
            input.write_all(format!("{leader}\n").as_bytes())?;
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
        self.guard.iter_mut().for_each(end);
    }
}

fn spawn(program: &OsStr, arguments: &[&OsStr]) -> io::Result<Pid> {
    let words = std::iter::once(&program).chain(arguments).map(|word| CString::new(word.as_bytes()));
    let words = words.collect::<Result<Vec<_>, _>>()?;
    let variables =
        std::env::vars_os().map(|(name, value)| CString::new([name.as_bytes(), value.as_bytes()].join(&b'=')));
    let variables = variables.collect::<Result<Vec<_>, _>>()?;
    let (nothing, mut actions) = (File::open("/dev/null")?, PosixSpawnFileActions::init()?);
    actions.add_dup2(nothing.as_raw_fd(), libc::STDIN_FILENO)?;
    actions.add_dup2(libc::STDERR_FILENO, libc::STDOUT_FILENO)?;
    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_pgroup(Pid::from_raw(0))?;
    attributes.set_sigmask(&SigSet::empty())?;
    // Rust programs ignore SIGPIPE.
    attributes.set_sigdefault(&Signal::SIGPIPE.into())?;
    attributes.set_flags(
        PosixSpawnFlags::POSIX_SPAWN_SETPGROUP
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK
            | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
    )?;
    Ok(posix_spawnp(&words[0], &actions, &attributes, &words, &variables)?)
}
