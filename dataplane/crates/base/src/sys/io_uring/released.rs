//! Requests that only programs of earlier releases make. Those on files run on the kernel's worker threads.
//! Without io_uring they fail with EOPNOTSUPP.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, IntoRawFd, OwnedFd};
use std::sync::Arc;

use io_uring::opcode;
use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags};

use super::in_flight::InFlightBuffer;
use super::request::Request;
use super::sockets::with_bytes;
use super::{CoreRing, SharedBytes};

/// `IOV_MAX` (linux/uio.h): most pieces of one write.
const PIECES_MAX: usize = 1024;
/// Most bytes of one request. The kernel's limit is just below 2 GiB.
const REQUEST_BYTES_MAX: usize = 1 << 30;

fn on_a_worker(entry: Entry) -> Request {
    Request::Released(entry.flags(Flags::ASYNC))
}

impl CoreRing {
    /// [`CoreRing::take_descriptor`] returns the open file.
    pub fn open_at(&mut self, directory: BorrowedFd<'_>, name: CString, flags: i32, user_data: u64) -> io::Result<()> {
        let directory = Fd(directory.as_raw_fd());
        self.push_with(InFlightBuffer::Open(name), user_data, |buffer| {
            let InFlightBuffer::Open(name) = buffer else { unreachable!("a name") };
            let open = opcode::OpenAt::new(directory, name.as_ptr()).flags(flags | libc::O_CLOEXEC).mode(0o644);
            on_a_worker(open.build())
        })
        .map_err(|(error, _)| error)
    }

    pub fn create_at(&mut self, directory: BorrowedFd<'_>, name: CString, user_data: u64) -> io::Result<()> {
        self.open_at(directory, name, libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC, user_data)
    }

    pub fn rename_at(
        &mut self,
        directory: BorrowedFd<'_>,
        from: CString,
        to: CString,
        user_data: u64,
    ) -> io::Result<()> {
        let directory = Fd(directory.as_raw_fd());
        self.push_with(InFlightBuffer::Names(from, to), user_data, |buffer| {
            let InFlightBuffer::Names(from, to) = buffer else { unreachable!("names") };
            on_a_worker(opcode::RenameAt::new(directory, from.as_ptr(), directory, to.as_ptr()).build())
        })
        .map_err(|(error, _)| error)
    }

    pub fn unlink_at(&mut self, directory: BorrowedFd<'_>, name: CString, user_data: u64) -> io::Result<()> {
        let directory = Fd(directory.as_raw_fd());
        self.push_with(InFlightBuffer::Name(name), user_data, |buffer| {
            let InFlightBuffer::Name(name) = buffer else { unreachable!("a name") };
            on_a_worker(opcode::UnlinkAt::new(directory, name.as_ptr()).build())
        })
        .map_err(|(error, _)| error)
    }

    /// Writes `pieces` at `offset`, without their first `skip` bytes. It may write less.
    pub fn write_gathered(
        &mut self,
        fd: BorrowedFd<'_>,
        pieces: &[Arc<dyn SharedBytes>],
        mut skip: u64,
        offset: u64,
        user_data: u64,
    ) -> io::Result<()> {
        let (mut vectors, mut held, mut room) = (Vec::new(), Vec::new(), REQUEST_BYTES_MAX);
        for piece in pieces {
            let bytes = piece.bytes();
            if skip >= bytes.len() as u64 {
                skip -= bytes.len() as u64;
                continue;
            }
            let rest = &bytes[skip as usize..];
            let rest = &rest[..rest.len().min(room)];
            if vectors.len() == PIECES_MAX || rest.is_empty() {
                break;
            }
            (skip, room) = (0, room - rest.len());
            vectors.push(libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: rest.len() });
            held.push(piece.clone());
        }
        assert!(!vectors.is_empty(), "a write has bytes");
        let fd = Fd(fd.as_raw_fd());
        self.push_with(InFlightBuffer::Gather { vectors, _pieces: held }, user_data, |buffer| {
            let InFlightBuffer::Gather { vectors, .. } = buffer else { unreachable!("a write") };
            let count = vectors.len() as u32;
            on_a_worker(opcode::Writev::new(fd, vectors.as_ptr(), count).offset(offset).build())
        })
        .map_err(|(error, _)| error)
    }

    /// Appends at most `max` bytes. [`CoreRing::take_bytes`] returns them.
    pub fn read_at(
        &mut self,
        fd: BorrowedFd<'_>,
        bytes: Vec<u8>,
        max: usize,
        offset: u64,
        user_data: u64,
    ) -> Result<(), (io::Error, Vec<u8>)> {
        let max = max.min(bytes.capacity() - bytes.len()).min(REQUEST_BYTES_MAX);
        assert!(max > 0, "a read needs spare capacity");
        let fd = Fd(fd.as_raw_fd());
        self.push_with(InFlightBuffer::Receive(bytes), user_data, |buffer| {
            let InFlightBuffer::Receive(bytes) = buffer else { unreachable!("a read") };
            let room = &mut bytes.spare_capacity_mut()[..max];
            on_a_worker(opcode::Read::new(fd, room.as_mut_ptr().cast(), max as u32).offset(offset).build())
        })
        .map_err(with_bytes)
    }

    pub fn sync(&mut self, fd: BorrowedFd<'_>, data_only: bool, user_data: u64) -> io::Result<()> {
        let flags = if data_only { FsyncFlags::DATASYNC } else { FsyncFlags::empty() };
        self.push(on_a_worker(opcode::Fsync::new(Fd(fd.as_raw_fd())).flags(flags).build()), user_data)
    }

    pub fn knows_truncate(&mut self) -> bool {
        self.supports(opcode::Ftruncate::CODE)
    }

    pub fn truncate(&mut self, fd: BorrowedFd<'_>, bytes: u64, user_data: u64) -> io::Result<()> {
        self.push(on_a_worker(opcode::Ftruncate::new(Fd(fd.as_raw_fd()), bytes).build()), user_data)
    }

    pub fn close(&mut self, descriptor: OwnedFd, user_data: u64) -> io::Result<()> {
        let raw = descriptor.as_raw_fd();
        self.push(on_a_worker(opcode::Close::new(Fd(raw)).build()), user_data)?;
        // The request owns it from here on.
        let _ = descriptor.into_raw_fd();
        Ok(())
    }

    pub fn poll_events(&mut self, fd: BorrowedFd<'_>, events: u32, user_data: u64) -> io::Result<()> {
        self.push(Request::Released(opcode::PollAdd::new(Fd(fd.as_raw_fd()), events).multi(true).build()), user_data)
    }

    pub fn poll_remove(&mut self, poll_user_data: u64, user_data: u64) -> io::Result<()> {
        self.push(Request::Released(opcode::PollRemove::new(poll_user_data).build()), user_data)
    }
}
