//! The requests that both backends carry out, and their results.

use std::os::fd::RawFd;

use io_uring::opcode;
use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags};

/// `FUTEX2_SIZE_U32` without `FUTEX2_PRIVATE` (linux/futex.h): a shared 32-bit word.
const FUTEX2_SHARED_U32: u32 = 2;
/// `FUTEX_BITSET_MATCH_ANY`.
const FUTEX_ANY: u64 = 0xFFFF_FFFF;
/// Flags of an accepted socket.
pub(super) const ACCEPT_FLAGS: i32 = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;

/// The ring keeps the memory behind each pointer until the completion, except the word of a futex.
pub(super) enum Request {
    Socket(RawFd, SocketCall),
    Blocking(BlockingCall),
    /// Ends the request with this key.
    Cancel(u64),
}

/// A call that waits until its descriptor is ready.
#[derive(Clone, Copy)]
pub(super) enum SocketCall {
    Poll,
    Accept,
    Connect { address: *const libc::sockaddr, bytes: u32 },
    Receive { to: *mut u8, bytes: u32 },
    Send { from: *const u8, bytes: u32 },
    SendMessage(*const libc::msghdr),
}

/// A call for which epoll cannot wait.
#[derive(Clone, Copy)]
pub(super) enum BlockingCall {
    /// `block` is the index of a registered block.
    Write {
        fd: RawFd,
        from: *const u8,
        bytes: u32,
        offset: u64,
        block: Option<u16>,
    },
    SyncData(RawFd),
    FutexWait {
        word: *const u32,
        expected: u32,
    },
}

// SAFETY: only the kernel uses the pointers, and it only reads.
unsafe impl Send for BlockingCall {}

impl Request {
    #[inline]
    pub(super) fn entry(self) -> Entry {
        match self {
            Request::Socket(fd, call) => call.entry(Fd(fd)),
            Request::Blocking(call) => call.entry(),
            Request::Cancel(key) => opcode::AsyncCancel::new(key).build(),
        }
    }
}

impl SocketCall {
    #[inline]
    fn entry(self, fd: Fd) -> Entry {
        match self {
            SocketCall::Poll => opcode::PollAdd::new(fd, libc::POLLIN as u32).build(),
            SocketCall::Accept => opcode::AcceptMulti::new(fd).flags(ACCEPT_FLAGS).build(),
            SocketCall::Connect { address, bytes } => opcode::Connect::new(fd, address, bytes).build(),
            SocketCall::Receive { to, bytes } => opcode::Recv::new(fd, to, bytes).build(),
            SocketCall::Send { from, bytes } => {
                opcode::Send::new(fd, from, bytes).flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL).build()
            }
            SocketCall::SendMessage(header) => {
                opcode::SendMsg::new(fd, header).flags(libc::MSG_NOSIGNAL as u32).build()
            }
        }
    }
}

impl BlockingCall {
    #[inline]
    fn entry(self) -> Entry {
        match self {
            BlockingCall::Write { fd, from, bytes, offset, block } => {
                let write = match block {
                    Some(block) => opcode::WriteFixed::new(Fd(fd), from, bytes, block).offset(offset).build(),
                    None => opcode::Write::new(Fd(fd), from, bytes).offset(offset).build(),
                };
                // An io worker starts the write, so the core does not run the file system's code.
                write.flags(Flags::ASYNC)
            }
            BlockingCall::SyncData(fd) => opcode::Fsync::new(Fd(fd)).flags(FsyncFlags::DATASYNC).build(),
            BlockingCall::FutexWait { word, expected } => {
                opcode::FutexWait::new(word, u64::from(expected), FUTEX_ANY, FUTEX2_SHARED_U32).build()
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Completion {
    /// The `user_data` of the request.
    pub user_data: u64,
    /// Bytes or 0, or a negated errno.
    pub result: i32,
    /// The kernel's flags.
    pub flags: u32,
}

impl Completion {
    /// The result, or the errno.
    #[cfg(test)]
    pub fn outcome(&self) -> Result<u32, i32> {
        if self.result < 0 { Err(-self.result) } else { Ok(self.result as u32) }
    }
}
