//! One ring for each core: it does the core's file writes and socket calls, and lets the core sleep.
//! It is an io_uring. If the kernel refuses that, epoll and threads do the same work.
//!
//! The ring is created disabled, before the process drops its privileges: registering its blocks may need them. The core's thread
//! then enables it, and the kernel accepts requests only from that thread.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{IoUring, Probe, opcode};

use super::file::{AlignedBuffer, Arena};

mod choice;
mod epoll;
mod in_flight;
mod request;
pub mod send_batch;
#[cfg(test)]
mod socket_tests;
mod sockets;
pub mod tcp;

pub use choice::backend;
pub use request::Completion;
pub use send_batch::SharedBytes;

use epoll::EpollRing;
use in_flight::InFlightTable;
use request::{BlockingCall, Request, SocketCall};

/// `IORING_ENTER_GETEVENTS` (linux/io_uring.h): run deferred task work.
const ENTER_GETEVENTS: u32 = 1;

/// Why a ring cannot be made.
#[derive(thiserror::Error, Debug)]
pub enum RingError {
    /// io_uring is disabled on this host.
    #[error("io_uring is disabled (kernel.io_uring_disabled = {0}): run \"sysctl -w kernel.io_uring_disabled=0\"")]
    Disabled(u32),
    /// The kernel is too old.
    #[error("io_uring: the kernel does not know {0}; sluice needs Linux 6.1")]
    Old(&'static str),
    /// The kernel cannot lock memory for the ring or its blocks.
    #[error("io_uring {what}: {source}: raise RLIMIT_MEMLOCK (LimitMEMLOCK=infinity in the unit)")]
    Memory {
        /// The step.
        what: &'static str,
        /// The kernel's answer.
        source: io::Error,
    },
    /// Anything else.
    #[error("io_uring {what}: {source}")]
    Io {
        /// The step.
        what: &'static str,
        /// The kernel's answer.
        source: io::Error,
    },
}

#[allow(clippy::large_enum_variant, reason = "each core has one, and reads the io_uring in each loop iteration")]
enum Kernel {
    Uring(IoUring),
    Epoll(Box<EpollRing>),
}

/// The ring of one core. Its methods queue requests. The kernel gets them with the next [`CoreRing::submit`] or
/// [`CoreRing::submit_and_wait`], or when the queue is full. The caller keeps the descriptor of a request open until it is
/// complete or cancelled.
pub struct CoreRing {
    kernel: Kernel,
    enabled: bool,
    blocks: Vec<(usize, usize)>,
    registered: bool,
    futex_wait: Option<bool>,
    waits: bool,
    in_flight: InFlightTable,
    _arenas: Vec<Arc<Arena>>,
}

// SAFETY: `_arenas` keeps the memory of `blocks`, and `in_flight` owns the memory of requests. The ring itself is Send.
unsafe impl Send for CoreRing {}

impl CoreRing {
    /// Creates a disabled ring for `entries` requests (rounded up to a power of two) and twice as many completions.
    pub fn new(entries: u32) -> Result<CoreRing, RingError> {
        let kernel = choice::open(entries).and_then(|granted| match granted {
            Some(ring) => Ok(Kernel::Uring(ring)),
            None => Ok(Kernel::Epoll(Box::new(EpollRing::new(entries)?))),
        });
        kernel.map(CoreRing::on).map_err(|source| RingError::Io { what: "or epoll", source })
    }

    fn on(kernel: Kernel) -> CoreRing {
        CoreRing {
            kernel,
            enabled: false,
            blocks: Vec::new(),
            registered: false,
            futex_wait: None,
            waits: false,
            in_flight: InFlightTable::default(),
            _arenas: Vec::new(),
        }
    }

    /// Registers the memory of blocks, once for each ring. Their indexes are those of [`CoreRing::write_fixed`]. The ring keeps
    /// the memory mapped. The caller must not change a block while it is being written.
    pub fn register_blocks<'a>(
        &mut self,
        buffers: impl IntoIterator<Item = &'a AlignedBuffer>,
    ) -> Result<(), RingError> {
        assert!(self.blocks.is_empty(), "blocks are registered once");
        let mut arenas = Vec::new();
        let mut vectors = Vec::new();
        for buffer in buffers {
            let (base, bytes, arena) = buffer.raw();
            vectors.push(libc::iovec { iov_base: base.cast(), iov_len: bytes });
            self.blocks.push((base as usize, bytes));
            if !arenas.iter().any(|known| Arc::ptr_eq(known, &arena)) {
                arenas.push(arena);
            }
        }
        self._arenas = arenas;
        let ring = match &mut self.kernel {
            Kernel::Uring(ring) => ring,
            Kernel::Epoll(ring) => return ring.register(vectors.len(), &self._arenas).map_err(no_threads),
        };
        // SAFETY: `_arenas` keeps each range mapped until after the ring is dropped.
        match unsafe { ring.submitter().register_buffers(&vectors) } {
            Ok(()) => self.registered = true,
            // Over RLIMIT_MEMLOCK, which is 8 MiB on most hosts (io_uring_register(2)). Plain writes need no locked memory, but
            // more CPU time.
            Err(source) if source.raw_os_error() == Some(libc::ENOMEM) => self.registered = false,
            Err(source) => return Err(RingError::Io { what: "register blocks", source }),
        }
        Ok(())
    }

    /// Whether the kernel has locked the blocks. If RLIMIT_MEMLOCK is too low, it locks the pages of each write.
    /// Always true with epoll, where that limit changes nothing.
    pub fn has_locked_blocks(&self) -> bool {
        self.registered || matches!(self.kernel, Kernel::Epoll(_))
    }

    /// Enables the ring. From now on only the calling thread may use it. The kernel's io workers run on `io_cpus`, because they
    /// would otherwise use the pinned CPU of this thread. An empty list changes nothing. `workers_max` limits each kind of them.
    pub fn enable(&mut self, io_cpus: &[usize], workers_max: u32) -> Result<(), RingError> {
        let ring = match &mut self.kernel {
            Kernel::Uring(ring) => ring,
            Kernel::Epoll(ring) => {
                self.enabled = true;
                return ring.enable(io_cpus).map_err(no_threads);
            }
        };
        let submitter = ring.submitter();
        submitter.register_enable_rings().map_err(|source| RingError::Io { what: "enable", source })?;
        self.enabled = true;
        if workers_max > 0 {
            let mut most = [workers_max, workers_max];
            let result = submitter.register_iowq_max_workers(&mut most);
            result.map_err(|source| RingError::Io { what: "limit its workers", source })?;
        }
        if !io_cpus.is_empty() {
            make_context(ring).map_err(|source| RingError::Io { what: "make the thread's context", source })?;
            let submitter = ring.submitter();
            let set = cpu_set(io_cpus).map_err(|source| RingError::Io { what: "name its workers' CPUs", source })?;
            let result = submitter.register_iowq_aff(&set);
            result.map_err(|source| RingError::Io { what: "bind its workers", source })?;
        }
        Ok(())
    }

    /// Whether this is an io_uring that has the operation.
    fn supports(&self, code: u8) -> bool {
        let Kernel::Uring(ring) = &self.kernel else { return false };
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe).is_ok() && probe.is_supported(code)
    }

    /// Whether [`CoreRing::enable`] was called.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Writes `bytes` bytes of a registered block, from its byte `from`, at `file_offset`.
    pub fn write_fixed(
        &mut self,
        fd: BorrowedFd<'_>,
        block: usize,
        from: usize,
        bytes: usize,
        file_offset: u64,
        user_data: u64,
    ) -> io::Result<()> {
        let (base, length) = self.blocks[block];
        assert!(from + bytes <= length, "a write beyond its block");
        let write = BlockingCall::Write {
            fd: fd.as_raw_fd(),
            from: (base + from) as *const u8,
            bytes: bytes as u32,
            offset: file_offset,
            block: self.registered.then_some(block as u16),
        };
        self.push(Request::Blocking(write), user_data)
    }

    /// Makes the file's data durable (fdatasync). Does not wait for writes that are in flight.
    pub fn sync_data(&mut self, fd: BorrowedFd<'_>, user_data: u64) -> io::Result<()> {
        self.push(Request::Blocking(BlockingCall::SyncData(fd.as_raw_fd())), user_data)
    }

    /// Completes once, when `fd` is readable. The caller keeps it open while the ring polls it.
    pub fn poll_raw_once(&mut self, fd: RawFd, user_data: u64) -> io::Result<()> {
        self.push(Request::Socket(fd, SocketCall::Poll), user_data)
    }

    fn push(&mut self, request: Request, user_data: u64) -> io::Result<()> {
        // The completion would free the buffer of another request, to which the kernel can still write.
        if in_flight::is_key(user_data) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "user_data must not begin with the bits 0xFFFE"));
        }
        self.push_keyed(request, user_data)
    }

    fn push_keyed(&mut self, request: Request, key: u64) -> io::Result<()> {
        assert!(self.enabled, "the ring is enabled before its first request");
        let ring = match &mut self.kernel {
            Kernel::Uring(ring) => ring,
            Kernel::Epoll(ring) => return ring.push(request, key),
        };
        let entry = request.entry().user_data(key);
        // SAFETY: requests use only the memory of `_arenas` and `in_flight`, which outlives them. The kernel only reads the word
        // of a futex wait, and returns an error if it is not mapped.
        while unsafe { ring.submission().push(&entry) }.is_err() {
            submit(ring)?;
        }
        Ok(())
    }

    /// Gives queued requests to the kernel without waiting, and lets it post completions. Makes no system call if there are
    /// neither. With epoll it checks waiting requests at intervals.
    #[inline]
    pub fn submit(&mut self) -> io::Result<()> {
        match &mut self.kernel {
            Kernel::Uring(ring) => submit(ring),
            Kernel::Epoll(ring) => ring.submit(),
        }
    }

    /// Gives queued requests to the kernel, and sleeps until a completion, a signal or the timeout. `None`: no timeout.
    pub fn submit_and_wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let ring = match &mut self.kernel {
            Kernel::Uring(ring) => ring,
            Kernel::Epoll(ring) => return ring.submit_and_wait(timeout),
        };
        if !ring.completion().is_empty() {
            return submit(ring);
        }
        let Some(timeout) = timeout else {
            return ignore_early_end(ring.submit_and_wait(1).map(drop));
        };
        let time = Timespec::new().sec(timeout.as_secs()).nsec(timeout.subsec_nanos());
        ignore_early_end(ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&time)).map(drop))
    }

    /// The next completion, if one is there.
    pub fn next_completion(&mut self) -> Option<Completion> {
        let done = match &mut self.kernel {
            Kernel::Uring(ring) => {
                let entry = ring.completion().next()?;
                Completion { user_data: entry.user_data(), result: entry.result(), flags: entry.flags() }
            }
            Kernel::Epoll(ring) => ring.next_completion()?,
        };
        Some(Completion { user_data: self.in_flight.complete(done.user_data, done.result, done.flags), ..done })
    }
}

#[inline]
fn submit(ring: &mut IoUring) -> io::Result<()> {
    let mut queue = ring.submission();
    queue.sync();
    let queued = queue.len() as u32;
    // If the completion queue is full, the kernel posts the rest in the next call.
    let deferred = queue.taskrun() || queue.cq_overflow();
    drop(queue);
    if queued == 0 && !deferred {
        return Ok(());
    }
    // SAFETY: there is no argument. `push` explains the memory of the requests.
    ignore_early_end(unsafe { ring.submitter().enter::<libc::sigset_t>(queued, 0, ENTER_GETEVENTS, None) }.map(drop))
}

/// Submits one empty request. The kernel creates the thread's io_uring context with it, and rejects CPUs for the io workers
/// before (EINVAL on Linux 6.18).
fn make_context(ring: &mut IoUring) -> io::Result<()> {
    // SAFETY: the request has no memory.
    unsafe { ring.submission().push(&opcode::Nop::new().build()) }.expect("the queue of a new ring has room");
    ring.submit_and_wait(1)?;
    ring.completion().next();
    Ok(())
}

/// A timeout, a signal or a full completion queue ends a wait early, and is no error.
fn ignore_early_end(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN)) => {
            Ok(())
        }
        other => other,
    }
}

fn no_threads(source: io::Error) -> RingError {
    RingError::Io { what: "is refused, and the threads for writes cannot start", source }
}

fn cpu_set(cpus: &[usize]) -> io::Result<libc::cpu_set_t> {
    // SAFETY: an all-zero cpu_set_t is the empty set.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for &cpu in cpus {
        if cpu >= libc::CPU_SETSIZE as usize {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }
        // SAFETY: the CPU number is below CPU_SETSIZE.
        unsafe { libc::CPU_SET(cpu, &mut set) };
    }
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    /// A disabled ring with this host's backend, and one with epoll.
    pub(super) fn rings() -> [CoreRing; 2] {
        [CoreRing::new(16).unwrap(), CoreRing::on(Kernel::Epoll(Box::new(EpollRing::new(16).unwrap())))]
    }

    #[test]
    fn another_thread_can_enable_the_ring_and_write_blocks() {
        for mut ring in rings() {
            let mut pool = AlignedBuffer::pool(2, 8192).unwrap();
            pool[1].fill(7);
            ring.register_blocks(&pool).unwrap();
            let file = tempfile::tempfile().unwrap();
            let bytes = std::thread::scope(|scope| {
                let worker = scope.spawn(|| {
                    ring.enable(&[0], 1).unwrap();
                    ring.write_fixed(file.as_fd(), 1, 4096, 4096, 4096, 10).unwrap();
                    ring.submit_and_wait(Some(Duration::from_secs(10))).unwrap();
                    let done = ring.next_completion().expect("the write completes");
                    ring.sync_data(file.as_fd(), 11).unwrap();
                    ring.submit_and_wait(Some(Duration::from_secs(10))).unwrap();
                    assert_eq!(ring.next_completion().map(|c| (c.user_data, c.result)), Some((11, 0)));
                    (done.user_data, done.outcome())
                });
                worker.join().unwrap()
            });
            assert_eq!(bytes, (10, Ok(4096)));
            assert_eq!(file.metadata().unwrap().len(), 8192);
        }
    }

    #[test]
    fn a_timeout_and_a_doorbell_end_a_wait() {
        for mut ring in rings() {
            ring.enable(&[], 0).unwrap();
            ring.submit_and_wait(Some(Duration::from_millis(5))).unwrap();
            assert!(ring.next_completion().is_none());
            let bell = nix::sys::eventfd::EventFd::new().unwrap();
            ring.poll_once(bell.as_fd(), 1).unwrap();
            ring.submit().unwrap();
            bell.write(3).unwrap();
            ring.submit_and_wait(Some(Duration::from_secs(10))).unwrap();
            let seen = Vec::from_iter(std::iter::from_fn(|| ring.next_completion()).map(|done| done.user_data));
            assert_eq!(seen, [1]);
        }
    }
}
