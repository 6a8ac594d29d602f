//! Gets the bytes of the TCP stream. If they bring the records, a core that is awake reads the socket itself, as with datagrams.
//! Otherwise the io_uring receives them.

use std::io::ErrorKind;
use std::os::fd::AsFd;

use sluice_base::sys::io_uring::tcp::end_reason;
use sluice_base::sys::net::tcp;
use sluice_runtime::runtime::worker::Turn;

use super::{ConnectionState, MirrorWorker, RECEIVE_BYTES};

/// With more waiting bytes than this, the worker receives only the missing bytes of a frame. A frame has 1 MiB, and other bytes may come
/// with it.
const STREAM_BYTES_MAX: usize = 2 << 20;

impl MirrorWorker {
    /// Copies the socket's bytes, if the next frame needs them. They stay in the socket until their records are published.
    pub(super) fn peek(&mut self, now: i64) {
        if self.stream.len() - self.handled >= self.need || !self.may_receive() {
            return;
        }
        let Some(socket) = &self.socket else { return };
        self.stream.drain(..std::mem::take(&mut self.handled));
        self.stream.reserve(RECEIVE_BYTES);
        match tcp::peek(socket.as_fd(), &mut self.stream, RECEIVE_BYTES) {
            Ok(0) => self.stream_end = Some(end_reason(0, "source")),
            Ok(bytes) => {
                self.peeked = bytes;
                self.receiver.heard(now);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => self.stream_end = Some(error.to_string()),
        }
    }

    /// Removes the copied bytes from the socket. If that fails, the connection ends: they must not come twice.
    pub(super) fn discard_peeked(&mut self) {
        let bytes = std::mem::take(&mut self.peeked);
        if let Some(socket) = self.socket.as_ref().filter(|_| bytes > 0)
            && tcp::discard(socket.as_fd(), bytes).ok() != Some(bytes)
        {
            self.stream_end.get_or_insert_with(|| "the connection broke".to_string());
        }
    }

    /// Prepares the socket for the next read. False: the stream has ended, or the io_uring receives already.
    fn may_receive(&mut self) -> bool {
        self.discard_peeked();
        let is_free = self.socket.as_ref().is_some_and(|socket| !socket.receiving);
        is_free && self.link == ConnectionState::Up && self.stream_end.is_none()
    }

    /// Lets the io_uring receive more of the stream, unless too many bytes wait.
    pub(super) fn receive(&mut self, turn: &mut Turn<'_>) {
        let full = self.stream.len() - self.handled >= STREAM_BYTES_MAX.max(self.need);
        if full || !self.may_receive() {
            return;
        }
        let Some(socket) = &mut self.socket else { return };
        let mut bytes = std::mem::take(&mut self.receive_spare);
        bytes.clear();
        bytes.reserve(RECEIVE_BYTES);
        if let Err((error, bytes)) = socket.receive(turn.ring, bytes, RECEIVE_BYTES, turn.user_data(0)) {
            self.receive_spare = bytes;
            turn.fail(format!("io_uring receive: {error}"));
        }
    }

    pub(super) fn received(&mut self, turn: &mut Turn<'_>, result: i32) {
        let Some(bytes) = self.socket.as_mut().and_then(|socket| socket.received(turn.ring)) else { return };
        if self.link != ConnectionState::Up || result <= 0 {
            self.receive_spare = bytes;
            self.stream_end.get_or_insert_with(|| end_reason(result, "source"));
            return;
        }
        self.receiver.heard(turn.now);
        if self.handled == self.stream.len() {
            self.receive_spare = std::mem::replace(&mut self.stream, bytes);
        } else {
            self.stream.drain(..self.handled);
            self.stream.extend_from_slice(&bytes);
            self.receive_spare = bytes;
        }
        self.handled = 0;
    }
}
