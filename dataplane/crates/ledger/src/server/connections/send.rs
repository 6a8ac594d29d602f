//! The sending side of the connections.

use std::os::fd::AsFd;
use std::sync::Arc;

use sluice_base::sys::io_uring::send_batch::{Batch, PARTS_MAX};

use super::peer::{ArchiveRead, Stage};
use super::times::ack_check_ns;
use super::{Connections, Context, SEND};
use crate::server::subscriber::Step;

/// Most bytes of one send: four chunks of the default size. More would only make the turn longer: a socket's buffer
/// takes at most 4 MiB by default.
const SEND_BYTES_MAX: usize = 1 << 20;
/// Smallest limit for one send, for any number of connections. A message may be longer.
const SEND_BYTES_MIN: usize = 64 << 10;
/// Bytes that all connections may be sending before each one gets less. This limits the memory that slow ones hold.
const SENDING_BYTES_MAX: usize = 256 << 20;
/// Most bytes that are encrypted for one connection at a time: as much as its buffer takes. This needs about 30 µs.
const SECURE_BYTES_MAX: usize = 256 << 10;
/// Most spare buffers for encrypted bytes, each about [`SECURE_BYTES_MAX`] long.
const SPARE_CIPHERS_MAX: usize = 64;
/// Longest spare buffer: a chunk of the largest size is rare.
const SPARE_CIPHER_BYTES_MAX: usize = 2 * SECURE_BYTES_MAX;
const SPARE_BATCHES_MAX: usize = 1_024;

impl Connections {
    /// Sends the next bytes of a connection in one send. Returns their number.
    pub(super) fn fill(&mut self, cx: &mut Context<'_>, at: usize) -> usize {
        let Some(peer) = self.peers[at].as_mut() else { return 0 };
        if peer.socket.sending || peer.stage != Stage::Open {
            return 0;
        }
        let mut share = (SENDING_BYTES_MAX / (self.sending + 1)).clamp(SEND_BYTES_MIN, SEND_BYTES_MAX);
        if peer.tls.is_some() {
            if let Some(rest) = peer.rest.take() {
                // Encrypted already.
                return self.send(cx, at, rest);
            }
            share = share.min(SECURE_BYTES_MAX);
        }
        let mut batch = peer.rest.take().or_else(|| self.spare.pop()).unwrap_or_default();
        peer.stash.drain(..).for_each(|part| batch.push(part));
        self.waiting.set(at, None);
        while batch.bytes() < share && batch.parts() < PARTS_MAX && !peer.ended && peer.reading == ArchiveRead::No {
            match peer.machine.poll(cx.ledgers, cx.now) {
                Step::Bytes(bytes) => batch.push(Arc::new(bytes)),
                Step::Message(message) => batch.push(message),
                Step::Stored(stored, frame) => {
                    peer.reading = ArchiveRead::Wanted(stored, frame);
                    peer.stored_frames = stored.frames;
                    self.wanted.push_back(at as u32);
                }
                Step::Wait => {
                    self.waiting.set(at, peer.machine.waits_for());
                    break;
                }
                Step::End => peer.ended = true,
            }
        }
        if peer.ended && peer.machine.is_cut_off() {
            self.keep(batch);
            self.cut(at);
            return 0;
        }
        if peer.tls.is_some() && !self.encrypt(at, &mut batch) {
            self.keep(batch);
            self.cut(at);
            return 0;
        }
        if batch.is_empty() {
            self.keep(batch);
            self.end_if_drained(cx, at);
            return 0;
        }
        if let Some(peer) = self.peers[at].as_mut() {
            // The state machine does not know of TLS's own records.
            peer.machine.sending(cx.now);
        }
        self.send(cx, at, batch)
    }

    /// Replaces the content of a batch by one encrypted part, with TLS's own records. Returns false if the session has ended.
    fn encrypt(&mut self, at: usize, batch: &mut Batch) -> bool {
        let Some(peer) = self.peers[at].as_mut() else { return false };
        let Some(session) = &mut peer.tls else { return false };
        let mut buffer = self.ciphers.pop().unwrap_or_default();
        let out = Arc::get_mut(&mut buffer).expect("a spare buffer has one owner");
        out.clear();
        session.take_cipher(out);
        let encrypted = batch.iter().all(|part| session.encrypt(part, out).is_ok());
        if peer.ended {
            session.close();
        }
        session.take_cipher(out);
        batch.clear();
        if out.is_empty() {
            self.ciphers.push(buffer);
        } else {
            batch.push(buffer.clone());
            peer.cipher = Some(buffer);
        }
        encrypted
    }

    fn send(&mut self, cx: &mut Context<'_>, at: usize, batch: Box<Batch>) -> usize {
        let Some(peer) = self.peers[at].as_mut() else { return 0 };
        let bytes = batch.bytes();
        peer.ack_check_ns = cx.now + ack_check_ns(self.settings.time);
        match cx.ring.send_batch(peer.socket.as_fd(), batch, SEND_BYTES_MAX, cx.base | SEND | at as u64) {
            Ok(()) => {
                peer.socket.sending = true;
                peer.sending_live = peer.machine.is_live(cx.ledgers);
                self.sending += 1;
                self.sending_live += usize::from(peer.sending_live);
                self.sending_bytes += bytes;
                bytes.min(SEND_BYTES_MAX)
            }
            Err((_, batch)) => {
                self.keep(batch);
                self.cut(at);
                0
            }
        }
    }

    pub(super) fn sent(&mut self, cx: &mut Context<'_>, at: usize, result: i32) {
        let batch = cx.ring.take_batch();
        let Some(peer) = self.peers.get_mut(at).and_then(Option::as_mut) else { return };
        peer.socket.sending = false;
        self.sending -= 1;
        self.sending_live -= usize::from(peer.sending_live);
        let Some(mut batch) = batch else { return self.cut(at) };
        self.sending_bytes -= batch.bytes();
        if result <= 0 || peer.stage != Stage::Open {
            self.keep(batch);
            return self.cut(at);
        }
        batch.advance(result as usize);
        (peer.acked, peer.ack_check_ns) = (None, i64::MAX);
        self.counters.sends += 1;
        self.counters.sent_bytes += result as u64;
        if batch.is_empty() {
            if let Some(cipher) = peer.cipher.take().filter(|cipher| cipher.capacity() <= SPARE_CIPHER_BYTES_MAX)
                && self.ciphers.len() < SPARE_CIPHERS_MAX
            {
                self.ciphers.push(cipher);
            }
            peer.machine.progress(peer.stash.is_empty(), cx.now);
            self.keep(batch);
        } else {
            self.counters.partial_sends += 1;
            peer.machine.progress(false, cx.now);
            peer.rest = Some(batch);
        }
        self.make_ready(at);
    }

    pub(super) fn keep(&mut self, mut batch: Box<Batch>) {
        batch.clear();
        if self.spare.len() < SPARE_BATCHES_MAX {
            self.spare.push(batch);
        }
    }
}
