//! The memory of requests in flight. The ring owns it until the kernel has completed the request.
//!
//! The kernel gets the request's index in this table as `user_data`. The completion gets the caller's `user_data` back, and the
//! caller can take the memory.

use std::os::fd::{FromRawFd, OwnedFd};

use io_uring::cqueue;

use super::send_batch::Batch;

/// The upper 16 bits of `user_data` that mark an index of this table. Other requests have the worker's number there, or 65,535 for
/// the runtime. No core has 65,534 workers.
const MARK: u64 = 0xFFFE << 48;

/// Whether a completion with this `user_data` belongs to the table.
pub(super) fn is_key(user_data: u64) -> bool {
    user_data >> 48 == MARK >> 48
}

/// The memory of one request.
pub(super) enum InFlightBuffer {
    /// None: an accept returns descriptors.
    Accept,
    Address(Box<libc::sockaddr_storage>),
    /// The kernel appends received bytes.
    Receive(Vec<u8>),
    Send(Vec<u8>),
    Batch(Box<Batch>),
}

struct Request {
    user_data: u64,
    buffer: InFlightBuffer,
}

/// The requests in flight, and the result of the last completion.
#[derive(Default)]
pub(super) struct InFlightTable {
    requests: Vec<Option<Request>>,
    free: Vec<u32>,
    in_flight: usize,
    bytes: Option<Vec<u8>>,
    batch: Option<Box<Batch>>,
    descriptor: Option<OwnedFd>,
    more: bool,
}

impl InFlightTable {
    /// Owns `buffer` until the request's completion. Returns the `user_data` for the kernel.
    pub(super) fn insert(&mut self, user_data: u64, buffer: InFlightBuffer) -> u64 {
        let request = Some(Request { user_data, buffer });
        self.in_flight += 1;
        match self.free.pop() {
            Some(at) => {
                self.requests[at as usize] = request;
                MARK | u64::from(at)
            }
            None => {
                self.requests.push(request);
                MARK | (self.requests.len() - 1) as u64
            }
        }
    }

    pub(super) fn buffer(&mut self, key: u64) -> &mut InFlightBuffer {
        let request = self.requests[(key & !MARK) as usize].as_mut();
        &mut request.expect("the request is in flight").buffer
    }

    /// Returns the memory of a request that the kernel never got.
    pub(super) fn take_back(&mut self, key: u64) -> Option<InFlightBuffer> {
        self.remove((key & !MARK) as usize).map(|request| request.buffer)
    }

    /// The kernel's key of the first request in flight with the caller's `user_data`.
    pub(super) fn key_of(&self, user_data: u64) -> Option<u64> {
        let at = self.requests.iter().position(|r| r.as_ref().is_some_and(|r| r.user_data == user_data))?;
        Some(MARK | at as u64)
    }

    /// Handles a completion, and returns the caller's `user_data`. Its bytes, batch or descriptor can be taken until the next
    /// completion.
    pub(super) fn complete(&mut self, key: u64, result: i32, flags: u32) -> u64 {
        self.bytes = None;
        self.batch = None;
        self.descriptor = None;
        self.more = cqueue::more(flags);
        if !is_key(key) {
            return key;
        }
        let at = (key & !MARK) as usize;
        let Some(Some(request)) = self.requests.get(at) else { return key };
        let user_data = request.user_data;
        if matches!(request.buffer, InFlightBuffer::Accept) && result >= 0 {
            // SAFETY: the kernel made this descriptor for this request, and nothing else uses it.
            self.descriptor = Some(unsafe { OwnedFd::from_raw_fd(result) });
        }
        if self.more {
            return user_data;
        }
        self.bytes = match self.remove(at).map(|request| request.buffer) {
            Some(InFlightBuffer::Receive(mut bytes)) => {
                let filled = bytes.len() + result.max(0) as usize;
                assert!(filled <= bytes.capacity(), "the kernel writes only to the spare capacity");
                // SAFETY: the kernel has written `result` bytes to the spare capacity.
                unsafe { bytes.set_len(filled) };
                Some(bytes)
            }
            Some(InFlightBuffer::Send(bytes)) => Some(bytes),
            Some(InFlightBuffer::Batch(batch)) => {
                self.batch = Some(batch);
                None
            }
            _ => None,
        };
        user_data
    }

    fn remove(&mut self, at: usize) -> Option<Request> {
        let request = self.requests.get_mut(at)?.take()?;
        self.free.push(at as u32);
        self.in_flight -= 1;
        Some(request)
    }

    pub(super) fn take_bytes(&mut self) -> Option<Vec<u8>> {
        self.bytes.take()
    }

    pub(super) fn take_batch(&mut self) -> Option<Box<Batch>> {
        self.batch.take()
    }

    pub(super) fn take_descriptor(&mut self) -> Option<OwnedFd> {
        self.descriptor.take()
    }

    pub(super) fn more(&self) -> bool {
        self.more
    }

    pub(super) fn len(&self) -> usize {
        self.in_flight
    }

    /// Never frees the memory of requests that are still in flight: the kernel may write to it.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.requests));
    }
}
