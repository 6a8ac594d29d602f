//! Chooses the backend of the cores' rings: io_uring, unless the kernel refuses it.

use std::io;
use std::sync::{Once, OnceLock};

use io_uring::{IoUring, Probe, opcode};

/// The kernel's setting that disables io_uring.
const DISABLED_SYSCTL: &str = "/proc/sys/kernel/io_uring_disabled";

/// The operations that workers need.
const NEEDED: [u8; 10] = [
    opcode::Accept::CODE,
    opcode::AsyncCancel::CODE,
    opcode::Connect::CODE,
    opcode::Fsync::CODE,
    opcode::PollAdd::CODE,
    opcode::Recv::CODE,
    opcode::Send::CODE,
    opcode::SendMsg::CODE,
    opcode::Write::CODE,
    opcode::WriteFixed::CODE,
];

/// The first refusal. All later rings of the process use epoll.
static REFUSAL: OnceLock<String> = OnceLock::new();
/// Complete once the kernel has granted a ring.
static GRANTED: Once = Once::new();

/// How the rings of this process reach the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backend {
    refusal: Option<&'static str>,
}

impl Backend {
    /// "io_uring" or "epoll".
    pub fn name(&self) -> &'static str {
        if self.refusal.is_some() { "epoll" } else { "io_uring" }
    }

    /// Why io_uring is not used.
    pub fn refusal(&self) -> Option<&'static str> {
        self.refusal
    }
}

/// The backend of this process. If no ring was made yet, it makes one as a trial.
///
/// A later refusal changes the answer, for example after a change of the user.
pub fn backend() -> Backend {
    if !GRANTED.is_completed() {
        drop(open(1));
    }
    Backend { refusal: REFUSAL.get().map(String::as_str) }
}

/// A disabled io_uring, or `None` if it is refused. A lack of descriptors is an error, because epoll needs them too.
pub(super) fn open(entries: u32) -> io::Result<Option<IoUring>> {
    if REFUSAL.get().is_some() {
        return Ok(None);
    }
    match try_open(entries.max(1)) {
        Ok(ring) => {
            GRANTED.call_once(|| ());
            Ok(Some(ring))
        }
        Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => Err(error),
        Err(error) => {
            REFUSAL.get_or_init(|| reason(&error));
            Ok(None)
        }
    }
}

/// Makes each of the three system calls, because a filter can refuse any of them.
fn try_open(entries: u32) -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder.setup_r_disabled().setup_submit_all().setup_cqsize(entries.next_power_of_two() * 2).setup_clamp();
    // The kernel posts completions when this core calls it. It does not interrupt the core. These flags need Linux 6.1, and
    // so prove the older features that no probe shows: timed waits, multishot accepts and synchronous cancellation.
    builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
    let ring = builder.build(entries)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    if let Some(code) = NEEDED.into_iter().find(|code| !probe.is_supported(*code)) {
        return Err(io::Error::other(format!("the kernel lacks its operation {code}")));
    }
    // SAFETY: there is no argument and no request.
    let entered = unsafe { ring.submitter().enter::<libc::sigset_t>(0, 0, 0, None) };
    match entered {
        // A disabled ring answers EBADFD (io_uring_enter(2)).
        Err(error) if error.raw_os_error() != Some(libc::EBADFD) => Err(error),
        _ => Ok(ring),
    }
}

fn reason(error: &io::Error) -> String {
    let setting = std::fs::read_to_string(DISABLED_SYSCTL).unwrap_or_default();
    match (error.raw_os_error(), setting.trim()) {
        (Some(libc::EPERM), level @ ("1" | "2")) => format!("kernel.io_uring_disabled is {level}"),
        (Some(libc::EPERM | libc::EACCES), _) => "a seccomp filter or a security module forbids it".into(),
        (Some(libc::ENOSYS), _) => "the kernel lacks it, or a seccomp filter hides it".into(),
        (Some(libc::EINVAL), _) => "the kernel lacks its features of Linux 6.1".into(),
        (Some(libc::ENOMEM), _) => "the kernel cannot lock its memory (RLIMIT_MEMLOCK)".into(),
        _ => error.to_string(),
    }
}
