//! Calls on sockets. Each is tried at once, and after EAGAIN again when epoll reports its descriptor.
//!
//! A descriptor is armed for one event at a time (`EPOLLONESHOT`). The kernel forgets a closed one (epoll(7)), so its number can
//! be used again.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::ptr::null_mut;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use crate::sys::clock;
use crate::sys::io_uring::request::{ACCEPT_FLAGS, Completion, SocketCall};
use crate::sys::process::cpu::Event;

/// Least time between two checks of a core that is awake, while bytes are awaited. Each check is a system call.
const TRANSFER_CHECK_NS: i64 = 2_000;
/// The same while only polls and accepts wait. Most polls only end a sleep.
const POLL_CHECK_NS: i64 = 100_000;
/// Most events of one check. The next check gets the others first (epoll_wait(2)).
const EVENTS_MAX: usize = 64;
/// Most connections that a listener accepts for one event.
const ACCEPTS_MAX: usize = 128;
/// Longest sleep. It fits into a `timespec`.
const SLEEP_MAX: Duration = Duration::from_secs(u32::MAX as u64);
/// `IORING_CQE_F_MORE` (linux/io_uring.h): the request continues.
const MORE: u32 = 2;
/// The data of the eventfd's events. All others have their descriptor.
const EVENTFD: u64 = u64::MAX;

pub(super) struct Waiting {
    epoll: Epoll,
    /// Indexed by descriptor.
    waiters: Vec<Vec<Waiter>>,
    counts: Counts,
    checked_ns: i64,
}

/// The numbers of waiters.
#[derive(Default)]
struct Counts {
    transfers: usize,
    polls: usize,
}

impl Counts {
    fn of(&mut self, waiter: &Waiter) -> &mut usize {
        match waiter.call {
            SocketCall::Poll | SocketCall::Accept => &mut self.polls,
            _ => &mut self.transfers,
        }
    }
}

impl Waiting {
    /// Each signal of `eventfd` ends a sleep. It is never read: each write is an edge (`eventfd_write` in Linux's fs/eventfd.c).
    pub(super) fn new(eventfd: &Event) -> io::Result<Waiting> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(eventfd, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, EVENTFD))?;
        Ok(Waiting { epoll, waiters: Vec::new(), counts: Counts::default(), checked_ns: 0 })
    }

    pub(super) fn start(&mut self, fd: RawFd, call: SocketCall, key: u64, done: &mut VecDeque<Completion>) {
        let mut waiter = Waiter { call, key, sent: 0 };
        if matches!(call, SocketCall::Accept | SocketCall::Connect { .. }) {
            // These two have no flag against blocking.
            // SAFETY: the kernel reads one integer.
            unsafe { libc::ioctl(fd, libc::FIONBIO, &1_i32) };
        }
        if waiter.advance(fd, 0, done) {
            return;
        }
        let mut armed = self.arm(libc::EPOLL_CTL_MOD, fd, self.events_of(fd) | waiter.events());
        if armed == Err(Errno::ENOENT) {
            // Earlier waiters belong to a closed file with the same number.
            self.fail_all(fd, Errno::ECANCELED, done);
            armed = self.arm(libc::EPOLL_CTL_ADD, fd, waiter.events());
        }
        match armed {
            Ok(()) => {
                self.waiters.resize_with(self.waiters.len().max(fd as usize + 1), Vec::new);
                *self.counts.of(&waiter) += 1;
                self.waiters[fd as usize].push(waiter);
            }
            // epoll refuses a regular file, which is always readable (epoll_ctl(2)).
            Err(Errno::EPERM) if matches!(call, SocketCall::Poll) => done.push_back(waiter.end(Ok(libc::EPOLLIN))),
            Err(errno) => done.push_back(waiter.end(Err(errno))),
        }
    }

    fn events_of(&self, fd: RawFd) -> i32 {
        self.waiters.get(fd as usize).into_iter().flatten().fold(0, |events, waiter| events | waiter.events())
    }

    fn arm(&self, operation: i32, fd: RawFd, events: i32) -> nix::Result<()> {
        let mut event = libc::epoll_event { events: (events | libc::EPOLLONESHOT) as u32, u64: fd as u64 };
        // SAFETY: the kernel only reads the event. For a closed descriptor it returns an error.
        Errno::result(unsafe { libc::epoll_ctl(self.epoll.0.as_raw_fd(), operation, fd, &raw mut event) }).map(drop)
    }

    fn fail_all(&mut self, fd: RawFd, errno: Errno, done: &mut VecDeque<Completion>) {
        let Some(waiters) = self.waiters.get_mut(fd as usize) else { return };
        for waiter in waiters.drain(..) {
            *self.counts.of(&waiter) -= 1;
            done.push_back(waiter.end(Err(errno)));
        }
    }

    /// False if no such request waits. Its descriptor stays armed, and the event completes nothing.
    pub(super) fn cancel(&mut self, key: u64, done: &mut VecDeque<Completion>) -> bool {
        for waiters in &mut self.waiters {
            if let Some(index) = waiters.iter().position(|waiter| waiter.key == key) {
                let waiter = waiters.remove(index);
                *self.counts.of(&waiter) -= 1;
                done.push_back(waiter.end(Err(Errno::ECANCELED)));
                return true;
            }
        }
        false
    }

    pub(super) fn check_if_due(&mut self, done: &mut VecDeque<Completion>) -> io::Result<()> {
        let pause_ns = match self.counts {
            Counts { transfers: 0, polls: 0 } => return Ok(()),
            Counts { transfers: 0, .. } => POLL_CHECK_NS,
            _ => TRANSFER_CHECK_NS,
        };
        if clock::monotonic_ns() - self.checked_ns < pause_ns { Ok(()) } else { self.check(done) }
    }

    /// Sleeps until an event, and handles it. False: the time or a signal ended the sleep.
    pub(super) fn sleep(&mut self, timeout: Option<Duration>, done: &mut VecDeque<Completion>) -> io::Result<bool> {
        // Before Linux 5.11, epoll itself takes only whole milliseconds.
        let mut wanted = [PollFd::new(self.epoll.0.as_fd(), PollFlags::POLLIN)];
        match ppoll(&mut wanted, timeout.map(|time| time.min(SLEEP_MAX).into()), None) {
            Ok(0) | Err(Errno::EINTR) => {
                self.checked_ns = clock::monotonic_ns();
                Ok(false)
            }
            Ok(_) => self.check(done).map(|()| true),
            Err(errno) => Err(errno.into()),
        }
    }

    fn check(&mut self, done: &mut VecDeque<Completion>) -> io::Result<()> {
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        let count = match self.epoll.wait(&mut events, EpollTimeout::ZERO) {
            Err(Errno::EINTR) => 0,
            count => count?,
        };
        for event in events[..count].iter().filter(|event| event.data() != EVENTFD) {
            self.ready(event.data() as RawFd, event.events().bits(), done);
        }
        self.checked_ns = clock::monotonic_ns();
        Ok(())
    }

    fn ready(&mut self, fd: RawFd, events: i32, done: &mut VecDeque<Completion>) {
        self.waiters[fd as usize].retain_mut(|waiter| {
            let own = events & (waiter.events() | libc::EPOLLERR | libc::EPOLLHUP);
            let has_ended = own != 0 && waiter.advance(fd, own, done);
            *self.counts.of(waiter) -= usize::from(has_ended);
            !has_ended
        });
        let wanted = self.events_of(fd);
        if wanted != 0
            && let Err(errno) = self.arm(libc::EPOLL_CTL_MOD, fd, wanted)
        {
            self.fail_all(fd, errno, done);
        }
    }
}

struct Waiter {
    call: SocketCall,
    key: u64,
    /// Bytes of a send that the socket has taken.
    sent: u32,
}

impl Waiter {
    fn events(&self) -> i32 {
        match self.call {
            SocketCall::Poll | SocketCall::Accept | SocketCall::Receive { .. } => libc::EPOLLIN,
            SocketCall::Connect { .. } | SocketCall::Send { .. } | SocketCall::SendMessage(_) => libc::EPOLLOUT,
        }
    }

    /// The last completion. A send that fails midway reports its bytes, as with io_uring.
    fn end(&self, result: nix::Result<i32>) -> Completion {
        let result = result.unwrap_or_else(|errno| if self.sent > 0 { self.sent as i32 } else { -(errno as i32) });
        Completion { user_data: self.key, result, flags: 0 }
    }

    /// Tries the call, and returns whether the request has ended. `events` is 0 in the first try.
    fn advance(&mut self, fd: RawFd, events: i32, done: &mut VecDeque<Completion>) -> bool {
        match self.try_call(fd, events, done) {
            Err(Errno::EAGAIN | Errno::EINTR) => false,
            result => {
                done.push_back(self.end(result));
                true
            }
        }
    }

    fn try_call(&mut self, fd: RawFd, events: i32, done: &mut VecDeque<Completion>) -> nix::Result<i32> {
        const SEND_FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        match self.call {
            SocketCall::Poll if events == 0 => Err(Errno::EAGAIN),
            // A repeating poll ends too, as it may with io_uring. The caller then submits it again.
            SocketCall::Poll => Ok(events),
            SocketCall::Accept => {
                for _ in 0..ACCEPTS_MAX {
                    // SAFETY: it is given no memory. The table of requests owns the new descriptor.
                    let result = Errno::result(unsafe { libc::accept4(fd, null_mut(), null_mut(), ACCEPT_FLAGS) })?;
                    done.push_back(Completion { user_data: self.key, result, flags: MORE });
                }
                Err(Errno::EAGAIN)
            }
            SocketCall::Connect { address, bytes } => {
                // First the error: after a shutdown, the next call would begin a new connection.
                take_error(fd)?;
                // SAFETY: the ring keeps the address, which has these bytes.
                match Errno::result(unsafe { libc::connect(fd, address, bytes) }) {
                    Err(Errno::EINPROGRESS | Errno::EALREADY) => Err(Errno::EAGAIN),
                    Err(Errno::EISCONN) if events != 0 => Ok(0),
                    result => result,
                }
            }
            SocketCall::Receive { to, bytes } => {
                // SAFETY: the ring keeps the buffer, which has room for these bytes.
                Errno::result(unsafe { libc::recv(fd, to.cast(), bytes as usize, libc::MSG_DONTWAIT) } as i32)
            }
            SocketCall::Send { from, bytes } => {
                let rest = from.wrapping_add(self.sent as usize);
                // SAFETY: the ring keeps the buffer, and `sent` is less than its bytes.
                let sent = unsafe { libc::send(fd, rest.cast(), (bytes - self.sent) as usize, SEND_FLAGS) };
                self.sent += Errno::result(sent)? as u32;
                if self.sent == bytes { Ok(bytes as i32) } else { Err(Errno::EAGAIN) }
            }
            // SAFETY: the ring keeps the header and its parts.
            SocketCall::SendMessage(header) => Errno::result(unsafe { libc::sendmsg(fd, header, SEND_FLAGS) } as i32),
        }
    }
}

/// The pending error of a socket (`SO_ERROR`).
fn take_error(fd: RawFd) -> nix::Result<()> {
    let mut error = 0_i32;
    let mut bytes = size_of_val(&error) as libc::socklen_t;
    // SAFETY: `error` is writable for `bytes` bytes.
    Errno::result(unsafe {
        libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_ERROR, (&raw mut error).cast(), &raw mut bytes)
    })?;
    if error == 0 { Ok(()) } else { Err(Errno::from_raw(error)) }
}
