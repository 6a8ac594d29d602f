//! Runs a command that writes into a pipe. The command has its own process group, which always ends with this process.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use nix::fcntl::OFlag;
use nix::unistd::pipe2;

use super::guard::Guard;
use super::spawn;

/// The descriptor on which the command finds the pipe's writing end.
pub const PIPE_FD: RawFd = 3;

/// Most bytes of one move: the size of our own pipe.
const MOVE_BYTES_MAX: usize = i32::MAX as usize;

/// How a process ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Code(i32),
    Signal(i32),
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Exit::Code(code) => write!(f, "ended with exit code {code}"),
            Exit::Signal(signal) => write!(f, "was ended by signal {signal}"),
        }
    }
}

/// The command to start.
#[derive(Clone, Debug)]
pub struct PipedCommand {
    /// The program; looked up on the PATH when it has no slash.
    pub program: OsString,
    pub arguments: Vec<OsString>,
    /// Its directory; `None`: that of this process.
    pub directory: Option<PathBuf>,
    /// The CPUs that it may run on (a pinned core that starts it would pass its own on); empty: as the starting thread.
    pub cpus: Vec<usize>,
    /// Wanted size of the pipe in bytes; the kernel may refuse it.
    pub pipe_bytes: usize,
}

/// A started command. Dropping it kills the whole group.
#[derive(Debug)]
pub struct Group {
    leader: Child,
    exit: Option<Exit>,
    /// No process of the group is left; its number may be reused.
    empty: bool,
    watch: Option<OwnedFd>,
    guard: Option<Guard>,
}

/// The reading end of a command's pipe. It never waits.
///
/// The kernel copies into and out of a pipe under one lock, so a reader and a writer wait for each other. So this first moves the
/// command's output into our own pipe without copying, and reads it there.
#[derive(Debug)]
pub struct PipeReader {
    fd: OwnedFd,
    /// Reading and writing end of our own pipe.
    own: (OwnedFd, OwnedFd),
    /// Bytes in it.
    moved: AtomicUsize,
    /// Size of the command's pipe in bytes.
    pub bytes: usize,
    /// Why the pipe is smaller than wanted.
    pub refused: Option<io::Error>,
}

/// Starts a command whose descriptor [`PIPE_FD`] is the writing end of a pipe. Its standard output is ours. It is killed when the
/// starting thread ends, and with it all of its group when this process does.
pub fn start(command: &PipedCommand, errors: Stdio) -> io::Result<(Group, PipeReader)> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
    set_nonblocking(reader.as_fd())?;
    let refused = enlarge(reader.as_fd(), command.pipe_bytes).err();
    let bytes = pipe_bytes(reader.as_fd())?;
    let own = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
    // A smaller one only means more moves.
    let _ = enlarge(own.0.as_fd(), bytes);
    let guard = Guard::start()?;
    let leader = start_leader(command, writer.as_raw_fd(), errors)?;
    drop(writer);
    let id = leader.id();
    let mut group = Group { watch: watch(id).ok(), leader, exit: None, empty: false, guard: None };
    group.guard.insert(guard).watch(id)?;
    Ok((group, PipeReader { fd: reader, own, moved: AtomicUsize::new(0), bytes, refused }))
}

fn start_leader(command: &PipedCommand, writer: RawFd, errors: Stdio) -> io::Result<Child> {
    let mut leader = spawn::command(&command.program);
    leader.args(&command.arguments).stdin(Stdio::null()).stderr(errors).process_group(0);
    if let Some(directory) = &command.directory {
        leader.current_dir(directory);
    }
    let cpus = cpu_set(&command.cpus);
    let parent = std::process::id() as libc::pid_t;
    let prepare = move || prepare(writer, parent, cpus.as_ref());
    // SAFETY: `prepare` makes system calls only: it allocates nothing, takes no lock, and runs no destructor.
    unsafe { leader.pre_exec(prepare) };
    leader.spawn()
}

/// Runs in the child between `fork` and `exec`.
fn prepare(writer: RawFd, parent: libc::pid_t, cpus: Option<&libc::cpu_set_t>) -> io::Result<()> {
    let failed = |result: libc::c_int| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    // SAFETY: plain system calls on our own descriptors; `cpus` and `none` are valid for their calls.
    unsafe {
        failed(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL))?;
        // The parent may have ended before this call.
        if libc::getppid() != parent {
            return Err(io::Error::from_raw_os_error(libc::ESRCH));
        }
        // The signals that our threads leave to one of them are the command's own again.
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut none);
        failed(libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut()))?;
        if let Some(cpus) = cpus {
            // Start the command even if these CPUs are offline now.
            libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), cpus);
        }
        if writer == PIPE_FD {
            // dup2 onto itself would leave the descriptor to be closed by exec.
            failed(libc::fcntl(writer, libc::F_SETFD, 0))
        } else {
            failed(libc::dup2(writer, PIPE_FD))
        }
    }
}

fn cpu_set(cpus: &[usize]) -> Option<libc::cpu_set_t> {
    if cpus.is_empty() {
        return None;
    }
    // SAFETY: an all-zero set is a valid, empty one.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for &cpu in cpus.iter().filter(|cpu| **cpu < libc::CPU_SETSIZE as usize) {
        // SAFETY: the number is below the set's size.
        unsafe { libc::CPU_SET(cpu, &mut set) };
    }
    Some(set)
}

/// A descriptor that is readable once the process has ended.
fn watch(pid: u32) -> io::Result<OwnedFd> {
    // SAFETY: pidfd_open takes no pointer; the process is our child and not reaped, so the number is its own.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid as libc::pid_t, 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just opened and nobody else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

impl Group {
    /// The first process's number, which is the group's.
    pub fn id(&self) -> u32 {
        self.leader.id()
    }

    /// Readable after the first process has ended, if the kernel has such descriptors.
    pub fn watch_fd(&self) -> Option<RawFd> {
        self.watch.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// How the first process ended; `None` while it runs. The first answer reaps it.
    pub fn exit(&mut self) -> Option<Exit> {
        if self.exit.is_none()
            && let Ok(Some(status)) = self.leader.try_wait()
        {
            let exit = status.code().map(Exit::Code).or(status.signal().map(Exit::Signal));
            self.exit = Some(exit.unwrap_or(Exit::Code(-1)));
            // The group's number is not reused while one of its processes runs. So it is checked at once.
            self.is_alive();
        }
        self.exit
    }

    /// Whether a process of the group runs (or waits to be reaped).
    pub fn is_alive(&mut self) -> bool {
        if self.exit.is_some() && !self.empty {
            // Process 1 of a container inherits the orphans of the group (pid_namespaces(7)), and must reap them.
            // SAFETY: the status may be null.
            while unsafe { libc::waitpid(-(self.leader.id() as libc::pid_t), std::ptr::null_mut(), libc::WNOHANG) } > 0
            {
            }
        }
        self.signal(0);
        !self.empty
    }

    /// Asks the group to end (SIGTERM).
    pub fn terminate(&mut self) {
        self.signal(libc::SIGTERM);
    }

    /// Kills the group (SIGKILL).
    pub fn kill(&mut self) {
        self.signal(libc::SIGKILL);
    }

    fn signal(&mut self, signal: libc::c_int) {
        if self.empty {
            return;
        }
        // SAFETY: kill() takes no pointer.
        let result = unsafe { libc::kill(-(self.leader.id() as libc::pid_t), signal) };
        self.empty = result != 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH);
    }

    /// Ends the guard: processes of the group that still run then stay.
    pub fn dismiss_guard(&mut self) {
        self.guard = None;
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
        if self.exit.is_none() {
            // Killed above, so this does not wait for long.
            let _ = self.leader.wait();
        }
        self.dismiss_guard();
    }
}

impl PipeReader {
    /// Reads without waiting; `None`: nothing yet. 0 is the end: the writing end is closed.
    ///
    /// # Errors
    /// As `splice(2)` and `read(2)`.
    pub fn read(&self, room: &mut [u8]) -> io::Result<Option<usize>> {
        // Also while there is something to read: the command can then continue sooner.
        match self.move_over()? {
            Some(0) | None if self.moved.load(Relaxed) > 0 => {}
            Some(0) => return Ok(Some(0)),
            None => return Ok(None),
            Some(bytes) => _ = self.moved.fetch_add(bytes, Relaxed),
        }
        // SAFETY: `room` is writable for its length.
        let read =
            without_waiting(|| unsafe { libc::read(self.own.0.as_raw_fd(), room.as_mut_ptr().cast(), room.len()) })?;
        self.moved.fetch_sub(read.unwrap_or(0), Relaxed);
        Ok(read)
    }

    /// Moves the command's output into our own pipe, as far as it has space. 0 and `None` as [`PipeReader::read`];
    /// `None` also when ours is full (`splice_pipe_to_pipe` in the kernel's `fs/splice.c`).
    fn move_over(&self) -> io::Result<Option<usize>> {
        let (from, to) = (self.fd.as_raw_fd(), self.own.1.as_raw_fd());
        let (none, flags) = (std::ptr::null_mut(), libc::SPLICE_F_NONBLOCK);
        // SAFETY: the offsets are null, as pipes want them.
        without_waiting(|| unsafe { libc::splice(from, none, to, none, MOVE_BYTES_MAX, flags) })
    }

    /// Whether a read would find data or the end. Unlike an empty read, this does not take the kernel's lock that the writer
    /// needs.
    pub fn is_readable(&self) -> bool {
        let mut poll = libc::pollfd { fd: self.fd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one valid pollfd; a timeout of 0 does not wait.
        self.moved.load(Relaxed) > 0 || unsafe { libc::poll(&mut poll, 1, 0) > 0 }
    }
}

impl AsRawFd for PipeReader {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

/// The result of a call that does not wait; `None` if it would have to. Repeats an interrupted call.
fn without_waiting(mut call: impl FnMut() -> libc::ssize_t) -> io::Result<Option<usize>> {
    loop {
        if let Ok(bytes) = usize::try_from(call()) {
            return Ok(Some(bytes));
        }
        let error = io::Error::last_os_error();
        match error.kind() {
            io::ErrorKind::Interrupted => {}
            io::ErrorKind::WouldBlock => return Ok(None),
            _ => return Err(error),
        }
    }
}

fn control(fd: BorrowedFd<'_>, command: libc::c_int, value: libc::c_int) -> io::Result<libc::c_int> {
    // SAFETY: the commands used here take an integer or nothing.
    match unsafe { libc::fcntl(fd.as_raw_fd(), command, value) } {
        -1 => Err(io::Error::last_os_error()),
        result => Ok(result),
    }
}

fn set_nonblocking(fd: BorrowedFd<'_>) -> io::Result<()> {
    let flags = control(fd, libc::F_GETFL, 0)?;
    control(fd, libc::F_SETFL, flags | libc::O_NONBLOCK).map(drop)
}

/// Asks for a pipe of this many bytes.
///
/// # Errors
/// The kernel refuses: more than `fs.pipe-max-size`, or the user's pipes are too large together.
pub fn set_pipe_bytes(fd: BorrowedFd<'_>, bytes: usize) -> io::Result<()> {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
    control(fd, libc::F_SETPIPE_SZ, bytes).map(drop)
}

/// Like [`set_pipe_bytes`]; if the kernel refuses, the pipe gets the size of `fs.pipe-max-size`.
fn enlarge(fd: BorrowedFd<'_>, bytes: usize) -> io::Result<()> {
    let refused = set_pipe_bytes(fd, bytes);
    let allowed = || std::fs::read_to_string("/proc/sys/fs/pipe-max-size").ok()?.trim().parse().ok();
    if refused.is_err()
        && let Some(allowed) = allowed().filter(|allowed| *allowed < bytes)
    {
        // If the kernel refuses this too, the user's pipes are too large together, and the size stays.
        let _ = set_pipe_bytes(fd, allowed);
    }
    refused
}

fn pipe_bytes(fd: BorrowedFd<'_>) -> io::Result<usize> {
    control(fd, libc::F_GETPIPE_SZ, 0).map(|bytes| bytes as usize)
}

/// A shell that runs `command`, as [`PipedCommand::program`] and its arguments.
pub fn shell(command: impl AsRef<OsStr>) -> (OsString, Vec<OsString>) {
    ("/bin/sh".into(), vec!["-c".into(), command.as_ref().to_os_string()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_wait::until;

    fn command(text: &str) -> PipedCommand {
        let (program, arguments) = shell(text);
        PipedCommand { program, arguments, directory: None, cpus: Vec::new(), pipe_bytes: 1 << 20 }
    }

    /// All bytes up to the end.
    fn read_all(pipe: &PipeReader) -> Vec<u8> {
        let mut all = Vec::new();
        let mut room = [0; 4096];
        until("the end", || {
            while let Some(bytes) = pipe.read(&mut room).expect("reads") {
                all.extend_from_slice(&room[..bytes]);
                if bytes == 0 {
                    return Some(());
                }
            }
            None
        });
        all
    }

    fn is_running(pid: u32) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit(')').next().is_some_and(|rest| !rest.trim_start().starts_with(['Z', 'X']) && !rest.is_empty())
    }

    #[test]
    fn a_command_writes_into_the_pipe_and_its_exit_is_known() {
        for (text, bytes, exit) in [
            ("printf abc >&3", &b"abc"[..], Exit::Code(0)),
            ("printf x >&3; exit 7", b"x", Exit::Code(7)),
            ("kill -s TERM $$", b"", Exit::Signal(15)),
        ] {
            let (mut group, pipe) = start(&command(text), Stdio::inherit()).expect("starts");
            assert_eq!(read_all(&pipe), bytes, "{text}");
            assert!(group.watch_fd().is_some());
            assert_eq!(until("its exit", || group.exit()), exit, "{text}");
            assert!(!group.is_alive());
            assert!(pipe.is_readable(), "the end is something to read");
        }
        let error = start(&PipedCommand { program: "/no/such/program".into(), ..command("") }, Stdio::inherit())
            .expect_err("missing");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_pipe_is_as_large_as_asked_for_or_says_why_not() {
        let (_group, pipe) = start(&command("sleep 100"), Stdio::inherit()).expect("starts");
        assert!(pipe.bytes >= 256 << 10 || pipe.refused.is_some(), "{} bytes", pipe.bytes);
        assert!(!pipe.is_readable());
        assert_eq!(pipe.read(&mut [0; 10]).expect("reads"), None);
        let (_group, pipe) =
            start(&PipedCommand { pipe_bytes: 1 << 31, ..command("sleep 100") }, Stdio::inherit()).expect("starts");
        assert!(pipe.refused.is_some(), "a refusal is no failure");
        let allowed = std::fs::read_to_string("/proc/sys/fs/pipe-max-size").expect("reads");
        assert_eq!(pipe.bytes, allowed.trim().parse::<usize>().expect("a number"), "as much as is allowed");
    }

    #[test]
    fn a_command_goes_on_as_soon_as_its_pipe_is_looked_at() {
        // More than the pipe holds: the last write has room only where the others were taken out.
        let text = "head -c 131072 /dev/zero >&3; echo >&3";
        let (mut group, pipe) =
            start(&PipedCommand { pipe_bytes: 128 << 10, ..command(text) }, Stdio::inherit()).expect("starts");
        until("the first byte", || pipe.read(&mut [0; 1]).expect("reads"));
        assert_eq!(until("its exit", || group.exit()), Exit::Code(0), "and nothing more was read");
        assert_eq!(read_all(&pipe).len(), 131_072);
    }

    #[test]
    fn the_whole_group_is_ended_and_reaped() {
        let (mut group, pipe) = start(&command("sleep 100 & echo $! >&3; wait"), Stdio::inherit()).expect("starts");
        let line = until("the number", || {
            let mut room = [0; 64];
            let bytes = pipe.read(&mut room).expect("reads")?;
            Some(String::from_utf8(room[..bytes].to_vec()).expect("text"))
        });
        let inner: u32 = line.trim().parse().expect("a number");
        assert!(is_running(inner) && group.exit().is_none() && group.is_alive());
        group.terminate();
        assert_eq!(until("its exit", || group.exit()), Exit::Signal(15));
        until("the group's end", || (!group.is_alive()).then_some(()));
        assert!(!is_running(inner));

        let (group, pipe) =
            start(&command("trap '' TERM; sleep 100 & echo $! >&3; wait"), Stdio::inherit()).expect("starts");
        let inner: u32 = until("the number", || {
            let mut room = [0; 64];
            let bytes = pipe.read(&mut room).expect("reads")?;
            String::from_utf8_lossy(&room[..bytes]).trim().parse().ok()
        });
        drop(group);
        until("the end of who ignored the signal", || (!is_running(inner)).then_some(()));
    }

    #[test]
    fn the_guard_kills_the_group_when_its_owner_is_gone() {
        let (mut group, _pipe) = start(&command("trap '' TERM; sleep 100 & wait"), Stdio::inherit()).expect("starts");
        group.guard.as_mut().expect("there").close_input();
        assert_eq!(until("its end", || group.exit()), Exit::Signal(9));
        until("the group's end", || (!group.is_alive()).then_some(()));
    }

    #[test]
    fn a_command_has_its_signals_and_its_cpus() {
        let cpus = crate::sys::process::cpu::allowed();
        let text = "grep -E '^(SigBlk|Cpus_allowed_list)' /proc/self/status >&3";
        let started = crate::sys::process::signal::shielded(|| {
            start(&PipedCommand { cpus: vec![cpus[0]], ..command(text) }, Stdio::inherit())
        });
        let (_group, pipe) = started.expect("starts");
        let status = String::from_utf8(read_all(&pipe)).expect("text");
        assert!(status.contains("SigBlk:\t0000000000000000"), "{status}");
        assert!(status.contains(&format!("Cpus_allowed_list:\t{}\n", cpus[0])), "{status}");
    }
}
