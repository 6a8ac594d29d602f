//! SIGINT and SIGTERM for commands that read files: the input ends, and the command reports what it has read.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::sys::clock;
use crate::units::NANOS_PER_MILLI;

struct Stop {
    signals: SignalFd,
    asked: AtomicBool,
}

static STOP: OnceLock<Stop> = OnceLock::new();

fn both() -> SigSet {
    let mut set = SigSet::empty();
    set.add(Signal::SIGINT);
    set.add(Signal::SIGTERM);
    set
}

/// Changes the effect of both signals: they set [`asked`] and end each [`Stoppable`]. Call it before other
/// threads start. The second signal ends the process as usual.
///
/// # Errors
/// As `signalfd(2)`.
pub fn listen() -> io::Result<()> {
    if STOP.get().is_some() {
        return Ok(());
    }
    both().thread_block()?;
    let signals = SignalFd::with_flags(&both(), SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let _ = STOP.set(Stop { signals, asked: AtomicBool::new(false) });
    Ok(())
}

/// Whether a signal came. It costs one system call.
pub fn asked() -> bool {
    let Some(stop) = STOP.get() else { return false };
    if !stop.asked.load(Ordering::Relaxed) {
        let Ok(Some(_)) = stop.signals.read_signal() else { return false };
        stop.asked.store(true, Ordering::Relaxed);
        super::signal::note_stop();
    }
    // After a second Ctrl-C the command also skips its report. Each caller does this, because the first one may end its thread.
    let _ = both().thread_unblock();
    true
}

/// After a signal a pipe is read until it ends or nothing has come for so long. The writer got the signal too, and still sends
/// its last bytes.
const QUIET: Duration = Duration::from_millis(200);
/// Longest time that a pipe is read after a signal. With [`QUIET`] the command still ends within a second.
const LAST_NS: i64 = 500 * NANOS_PER_MILLI;

/// Opens a file for reading. After [`listen`] it does not wait for the writer of a named pipe, because no signal would end that
/// wait (fifo(7)). [`Stoppable`] then waits: until the first writer comes, poll(2) reports no end of the pipe.
pub fn open(path: &Path) -> io::Result<File> {
    if STOP.get().is_none() || !std::fs::metadata(path)?.file_type().is_fifo() {
        return File::open(path);
    }
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    nix::fcntl::fcntl(&file, nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::empty()))?;
    Ok(file)
}

/// A pipe, a terminal or standard input whose data ends soon after a signal, also while nothing comes.
pub struct Stoppable {
    file: File,
    /// When reading ends, from the signal on.
    end_ns: Option<i64>,
}

impl Stoppable {
    /// Reads from `file`.
    pub fn new(file: File) -> Stoppable {
        Stoppable { file, end_ns: None }
    }

    /// Reads from standard input.
    ///
    /// # Errors
    /// As `dup(2)`.
    pub fn stdin() -> io::Result<Stoppable> {
        Ok(Stoppable::new(io::stdin().as_fd().try_clone_to_owned()?.into()))
    }

    /// Waits for data; `false` after a signal, when the command must stop reading.
    fn ready(&mut self, stop: &Stop) -> io::Result<bool> {
        while !asked() {
            if wait(&[self.file.as_fd(), stop.signals.as_fd()], PollTimeout::NONE)? {
                return Ok(true);
            }
        }
        let now_ns = clock::monotonic_ns();
        if now_ns >= *self.end_ns.get_or_insert(now_ns + LAST_NS) {
            return Ok(false);
        }
        wait(&[self.file.as_fd()], PollTimeout::try_from(QUIET).unwrap_or(PollTimeout::ZERO))
    }
}

/// Waits until one of the descriptors is ready. Returns whether the first one is.
fn wait(descriptors: &[BorrowedFd<'_>], timeout: PollTimeout) -> io::Result<bool> {
    let mut polled: Vec<PollFd<'_>> = descriptors.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)).collect();
    match poll(&mut polled, timeout) {
        Ok(_) | Err(nix::errno::Errno::EINTR) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(polled[0].revents().is_some_and(|events| !events.is_empty()))
}

impl Read for Stoppable {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(stop) = STOP.get()
            && !self.ready(stop)?
        {
            return Ok(0);
        }
        self.file.read(buffer)
    }
}
