//! Starts every child of sluice. A child gets only the descriptors that it is given, and not sluice's protection from the OOM killer.
//!
//! The child itself does both, before its `exec`. The parent would be too early for a socket that another thread opens meanwhile
//! (libxdp sets no `SOCK_CLOEXEC`), and too late for the child's own children.

use std::cell::Cell;
use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sched::{CloneFlags, clone};
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::signal::{SigSet, SigmaskHow};
use nix::sys::stat::Mode;
use nix::sys::uio::pread;
use nix::sys::wait::waitpid;
use nix::unistd::{Pid, setpgid, write};

/// The first descriptor after the standard streams.
const FIRST_PRIVATE_FD: libc::c_int = 3;
/// The default of `fs.nr_open`. A container's limit can be a thousand times higher, which would take minutes to walk through.
const DESCRIPTORS_MAX: libc::rlim_t = 1 << 20;
/// The child's stack until its `exec`. `execvp` builds one path and one list of arguments there.
const STACK_BYTES: usize = 256 << 10;

/// When the kernel kills a child if memory runs out.
#[derive(Clone, Copy)]
pub(super) enum OomRank {
    /// By its size, like any other program.
    Ordinary,
    /// Before sluice, however small the child is. For work that sluice repeats after a failure.
    First,
}

/// Use this in place of `Command::new`. Its start forks, so a running capture must use [`in_own_group`].
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // SAFETY: `separate` makes system calls only: it allocates nothing and takes no lock.
    unsafe { command.pre_exec(|| Ok(separate(OomRank::Ordinary)?)) };
    command
}

/// Starts a program in a new process group, with these standard streams and with no blocked signal. The caller must reap it.
///
/// The child shares our memory until its `exec`, because a `fork` would copy the pinned frames of a capture. `posix_spawn` does the
/// same, but cannot run [`separate`].
pub(super) fn in_own_group(
    program: &OsStr,
    arguments: &[&OsStr],
    streams: [BorrowedFd<'_>; 3],
    rank: OomRank,
) -> io::Result<Pid> {
    let words = std::iter::once(&program).chain(arguments).map(|word| CString::new(word.as_bytes()));
    let words = words.collect::<Result<Vec<_>, _>>()?;
    let pointers: Vec<_> = words.iter().map(|word| word.as_ptr()).chain([std::ptr::null()]).collect();

    let failure = Cell::new(None);
    let run = Box::new(|| {
        let prepared = prepare(streams, rank);
        if prepared.is_ok() {
            // SAFETY: the list ends with null, and `words` outlives the call. It allocates nothing since glibc 2.24.
            unsafe { libc::execvp(pointers[0], pointers.as_ptr()) };
        }
        failure.set(Some(prepared.err().unwrap_or_else(Errno::last)));
        1
    });

    let mut stack = vec![0; STACK_BYTES];
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    // SAFETY: CLONE_VFORK suspends this thread until the child's `exec` or end, so only the child uses the stack, `failure` and this
    // thread's errno. It makes system calls only, and no handler of ours runs in it: signals are blocked until it has reset them.
    let child = unsafe { clone(run, &mut stack, CloneFlags::CLONE_VM | CloneFlags::CLONE_VFORK, Some(libc::SIGCHLD)) };
    mask.thread_set_mask()?;
    let child = child?;

    if let Some(error) = failure.get() {
        let _ = waitpid(child, None);
        return Err(error.into());
    }
    Ok(child)
}

/// Runs in the child of [`in_own_group`].
fn prepare(streams: [BorrowedFd<'_>; 3], rank: OomRank) -> nix::Result<()> {
    setpgid(Pid::from_raw(0), Pid::from_raw(0))?;
    for (number, stream) in (0..).zip(streams) {
        // SAFETY: it takes no pointer, and the child has its own table of descriptors.
        Errno::result(unsafe { libc::dup2(stream.as_raw_fd(), number) })?;
    }
    separate(rank)?;

    // Ignored signals stay ignored, as `nohup` expects. Only SIGPIPE does not, because every Rust program ignores it.
    for signal in 1..=libc::SIGRTMAX() {
        // SAFETY: an all-zero action is valid, and the child has its own table of handlers.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal, std::ptr::null(), &mut action);
            if action.sa_sigaction != libc::SIG_IGN || signal == libc::SIGPIPE {
                libc::signal(signal, libc::SIG_DFL);
            }
        }
    }
    SigSet::empty().thread_set_mask()
}

/// Runs in each child before its `exec`.
fn separate(rank: OomRank) -> nix::Result<()> {
    // The kernel refuses this for a program with file capabilities. Its child keeps the inherited score, and must still start.
    let _ = raise_oom_score(rank);
    close_private_descriptors_at_exec()
}

/// A higher score needs no privilege. A child of `vfork` changes only its own (`__set_oom_adj` in the kernel's fs/proc/base.c).
fn raise_oom_score(rank: OomRank) -> nix::Result<()> {
    let file = open(c"/proc/self/oom_score_adj", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?;
    let mut sign = [0];
    pread(&file, &mut sign, 0)?;

    match rank {
        OomRank::First => write(&file, b"1000").map(drop),
        OomRank::Ordinary if sign == *b"-" => write(&file, b"0").map(drop),
        OomRank::Ordinary => Ok(()),
    }
}

/// They stay open until then, because std reports a failed `exec` through one of them.
fn close_private_descriptors_at_exec() -> nix::Result<()> {
    // SAFETY: it takes no pointer, and only sets flags.
    let result =
        unsafe { libc::syscall(libc::SYS_close_range, FIRST_PRIVATE_FD, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    if result == 0 {
        return Ok(());
    }

    // Linux 5.10 lacks that flag.
    let (limit, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    for fd in FIRST_PRIVATE_FD..limit.min(DESCRIPTORS_MAX) as libc::c_int {
        // SAFETY: as above. For an unused number it fails.
        unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;

    use super::*;

    /// The output of a script that [`in_own_group`] starts.
    fn output_of(script: &str, rank: OomRank) -> String {
        let (nothing, (reader, writer)) = (File::open("/dev/null").expect("opens"), io::pipe().expect("a pipe"));
        let streams = [nothing.as_fd(), writer.as_fd(), writer.as_fd()];
        let child = in_own_group("sh".as_ref(), &["-c".as_ref(), script.as_ref()], streams, rank).expect("starts");
        drop(writer);

        let output = io::read_to_string(reader).expect("reads");
        waitpid(child, None).expect("ends");
        output
    }

    #[test]
    fn a_child_has_only_its_standard_streams() {
        // A copy lacks FD_CLOEXEC, as a socket of libxdp does.
        let _open = nix::unistd::dup(io::stderr()).expect("copies");
        let script = "ls /proc/$$/fd; true";

        assert_eq!(output_of(script, OomRank::First), "0\n1\n2\n");
        assert_eq!(command("sh").args(["-c", script]).output().expect("starts").stdout, b"0\n1\n2\n");
    }

    #[test]
    fn only_the_child_gets_the_higher_oom_score() {
        let own = || std::fs::read_to_string("/proc/self/oom_score_adj").expect("reads");
        let (before, script) = (own(), "cat /proc/self/oom_score_adj");
        let ordinary = before.trim().parse::<i32>().expect("a number").max(0);

        assert_eq!(output_of(script, OomRank::First), "1000\n");
        assert_eq!(output_of(script, OomRank::Ordinary), format!("{ordinary}\n"));
        assert_eq!(own(), before);
    }

    #[test]
    fn a_missing_program_is_an_error_of_the_start() {
        let errors = io::stderr();
        let started = in_own_group("/no/such/program".as_ref(), &[], [errors.as_fd(); 3], OomRank::First);

        assert_eq!(started.expect_err("missing").kind(), io::ErrorKind::NotFound);
        assert_eq!(command("/no/such/program").spawn().expect_err("missing").kind(), io::ErrorKind::NotFound);
    }
}
