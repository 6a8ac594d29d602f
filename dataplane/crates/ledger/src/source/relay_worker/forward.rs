//! Gives messages and other items to the fan-out.

use sluice_base::wire::ledger::{CHUNK_BYTES_MAX, ChunkHeader, Codec, Message};

use super::connection::Phase;
use super::upstream::client;
use super::{RelayParts, RelayWorker};
use crate::counters::RelayCounter;
use crate::encode::item::SourceEvent;
use crate::encode::message::{Encoded, HEADROOM};
use crate::meta_stream::vote;
use crate::pool::{Buffer, Pool};

impl RelayParts {
    /// Forwards a message unchanged. END goes to `withheld` instead, and with `all` each message. The caller checks that the link has
    /// room.
    pub(super) fn forward(&mut self, message: &Message<'_>, withheld: &mut Vec<SourceEvent>, all: bool) {
        let item = match message {
            Message::Begin(begin) => SourceEvent::Begin(*begin),
            Message::Chunk(header, payload) => SourceEvent::Message(shared(&self.pool, *header, payload)),
            Message::End(end) => SourceEvent::End(*end),
        };
        match message {
            Message::Begin(_) => withheld.clear(),
            Message::Chunk(..) => {}
            Message::End(_) => return withheld.push(item),
        }
        if all {
            return withheld.push(item);
        }
        assert!(self.order.push(item).is_ok(), "a message is taken only when the link has room");
        // The fan-out sends it while it is verified here.
        self.order.flush();
    }
}

/// The only copy of a chunk: from the received bytes to a buffer that all subscribers share.
fn shared(pool: &Pool, header: ChunkHeader, payload: &[u8]) -> Encoded {
    let bytes = HEADROOM + payload.len();
    // An upstream may send larger chunks than the pool's buffers.
    let mut buffer = if bytes <= pool.buffer_bytes() { pool.take() } else { Buffer::from(vec![0; bytes]) };
    buffer[HEADROOM..bytes].copy_from_slice(payload);
    let stated = match header.codec {
        Codec::Raw => None,
        Codec::Zstd => zstd::zstd_safe::get_frame_content_size(payload).ok().flatten(),
    };
    // The header's number is not verified yet, and is only counted.
    let stated = stated.and_then(|stated| usize::try_from(stated).ok()).map(|stated| stated.min(CHUNK_BYTES_MAX));
    let raw_bytes = stated.unwrap_or(payload.len());
    Encoded::in_place(buffer, header, payload.len(), raw_bytes)
}

impl RelayWorker {
    /// The current run is the right one. The fan-out may be waiting to hear that.
    pub(super) fn confirm(&mut self) {
        if !self.joined && self.to_replace.is_none() {
            self.push(SourceEvent::Run(self.parts.run.clone()));
        }
    }

    /// Forwards the withheld messages.
    pub(super) fn release(&mut self) {
        self.withholds = false;
        self.pending.extend(self.withheld.drain(..));
        self.send_pending();
        self.parts.order.flush();
    }

    pub(super) fn verified(&mut self) {
        self.joined = true;
        let Some(ledger) = self.client.ledger() else { return };
        vote::warn_if_newer(ledger.sequence, ledger.bytes);
        let counters = &mut self.parts.counters;
        counters.add(RelayCounter::Ledgers, 1);
        counters.add(RelayCounter::Bytes, ledger.packed_bytes);
        counters.add(RelayCounter::Restarts, u64::from(ledger.discarded_partials));
        counters.set(RelayCounter::Latest, u64::from(ledger.sequence));
    }

    /// The next ledgers are of another run, or do not continue the ones before. The caller checks that the link has
    /// room.
    pub(super) fn announce(&mut self, run: String) {
        self.parts.run.clone_from(&run);
        if self.to_replace.is_none() {
            self.push(SourceEvent::Run(run));
        }
    }

    pub(super) fn push(&mut self, item: SourceEvent) {
        self.pending.push_back(item);
        self.send_pending();
    }

    /// Sends the waiting items.
    pub(super) fn send_pending(&mut self) {
        while let Some(item) = self.pending.pop_front() {
            if let Err(item) = self.parts.order.push(item) {
                return self.pending.push_front(item);
            }
        }
    }

    /// Whether the next ledger waits for the disk.
    pub(super) fn awaits_disk(&self) -> bool {
        let is_held = self.history.as_ref().is_some_and(|history| history.backlog().holds_source());
        is_held && self.greeted && self.client.open().is_none()
    }

    pub(super) fn has_room(&self) -> bool {
        self.pending.is_empty() && self.parts.order.free() > 0
    }

    /// All connections are closed.
    pub(super) fn closed(&mut self, now: i64) {
        self.connections.clear();
        if self.stopping.is_some() {
            self.phase = Phase::Ended;
            return;
        }
        // A connection to the tip ended before its first ledger was complete: the next one continues with that ledger.
        let coming = Some(self.client.wanted()).filter(|&next| next > 0 && self.choice.current() != self.in_use);
        if self.client.range().is_tip()
            && self.client.last().is_none()
            && let Some(begun) = self.begun.or(coming)
            && let Ok(client) = client(&self.parts, begun)
        {
            self.replace_client(client);
        }
        self.phase = Phase::Waiting(now + std::mem::take(&mut self.wait_ns));
    }
}
