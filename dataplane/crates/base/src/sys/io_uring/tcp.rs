//! TCP connections on the core's ring, for every worker that has some.
//!
//! `base` is the `user_data` of the worker's tag 0.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::CoreRing;
use crate::sys::net::tcp;

/// Kinds of requests. The lower bits of a tag are the connection's index. A worker's own kinds begin at `8 << 40`.
pub const KIND: u64 = 0xFF << 40;
pub const ACCEPT: u64 = 1 << 40;
pub const CONNECT: u64 = 2 << 40;
pub const RECEIVE: u64 = 3 << 40;
pub const SEND: u64 = 4 << 40;
pub const CANCEL: u64 = 5 << 40;

#[derive(Default)]
pub struct Listener {
    pub socket: Option<OwnedFd>,
    pub accepting: bool,
}

impl Listener {
    /// Starts to accept, also after a failure.
    pub fn accept(&mut self, ring: &mut CoreRing, base: u64) {
        if let Some(socket) = self.socket.as_ref().filter(|_| !self.accepting) {
            self.accepting = ring.accept(socket.as_fd(), base | ACCEPT).is_ok();
        }
    }

    pub fn accepted(&mut self, ring: &mut CoreRing) -> Option<(Stream, SocketAddr)> {
        self.accepting = ring.more();
        let socket = ring.take_descriptor().filter(|_| self.socket.is_some())?;
        // A connection that is closed already has no address.
        let peer = tcp::peer_address(socket.as_fd()).ok()?;
        Some((Stream::new(socket), peer))
    }

    pub fn close(&mut self, ring: &mut CoreRing, base: u64) {
        // The request holds the listener open.
        let _ = ring.cancel(base | ACCEPT, base | CANCEL);
        self.socket = None;
    }
}

/// Puts `connection` at a free index, and returns the index.
pub fn insert<T>(all: &mut Vec<Option<T>>, free: &mut Vec<u32>, connection: T) -> usize {
    let at = free.pop().map_or(all.len(), |at| at as usize);
    all.resize_with(all.len().max(at + 1), || None);
    all[at] = Some(connection);
    at
}

/// A socket and its requests in flight. `tag` is `base` with the connection's index.
pub struct Stream {
    socket: OwnedFd,
    pub connecting: bool,
    pub receiving: bool,
    pub sending: bool,
}

impl Stream {
    fn new(socket: OwnedFd) -> Stream {
        Stream { socket, connecting: false, receiving: false, sending: false }
    }

    pub fn connect(ring: &mut CoreRing, address: SocketAddr, tag: u64) -> Result<Stream, String> {
        let socket = tcp::stream(&address).map_err(|error| format!("socket: {error}"))?;
        ring.connect(socket.as_fd(), &address, tag | CONNECT).map_err(|error| format!("{address}: {error}"))?;
        Ok(Stream { connecting: true, ..Stream::new(socket) })
    }

    pub fn receive(&mut self, ring: &mut CoreRing, bytes: Vec<u8>, max: usize, tag: u64) -> Queued {
        ring.receive(self.socket.as_fd(), bytes, max, tag | RECEIVE).map(|()| self.receiving = true)
    }

    pub fn send(&mut self, ring: &mut CoreRing, bytes: Vec<u8>, part: Range<usize>, tag: u64) -> Queued {
        ring.send(self.socket.as_fd(), bytes, part, tag | SEND).map(|()| self.sending = true)
    }

    pub fn received(&mut self, ring: &mut CoreRing) -> Option<Vec<u8>> {
        self.receiving = false;
        ring.take_bytes()
    }

    pub fn sent(&mut self, ring: &mut CoreRing) -> Option<Vec<u8>> {
        self.sending = false;
        ring.take_bytes()
    }

    /// Closes it. Its requests then complete.
    pub fn cut(&self) {
        tcp::shutdown(self.socket.as_fd(), Shutdown::Both);
    }

    pub fn is_idle(&self) -> bool {
        !self.connecting && !self.receiving && !self.sending
    }
}

type Queued = Result<(), (io::Error, Vec<u8>)>;

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Why a receive with this result ends the connection to `peer`.
pub fn end_reason(result: i32, peer: &str) -> String {
    match result {
        0 => format!("the {peer} closed the connection"),
        error => io::Error::from_raw_os_error(-error).to_string(),
    }
}
