//! Decides about a live message whose number a repair has stored already. Only equal contents prove a copy.
//!
//! After an outage that has joined two days in one run, the number can be that of another message. It is then kept as an unplaced
//! packet, and the verdict calls its time not proved.

use sluice_base::units::StreamId;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::tri::{FLAG_LATE_FILL, NO_TIME, RecordKind, RecordMeta};
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[cfg(feature = "capture")]
use crate::headers::rebuilt::{Message, frame_of, invented_group, payload_of};

/// The stream of such messages, of all feeds and sides.
pub(crate) const CONFLICTS_KEY: &str = "unplaced/@live/A/differs";
/// Fingerprints of the newest repaired messages: 1 MiB. A true copy comes from a slow line, so it is among them.
const PRINTS: usize = 1 << 17;

pub(super) struct Conflicts {
    prints: Box<[u64]>,
    /// The next sequence in [`CONFLICTS_KEY`].
    next: u64,
    payload: Vec<u8>,
    frame: Vec<u8>,
}

/// The slot and the fingerprint of a message. Consecutive numbers of a stream take consecutive slots.
fn print_of(stream: usize, sequence: u64, body: &[u8]) -> (usize, u64) {
    // The golden ratio spreads the streams.
    let name = (stream as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(sequence);
    (name as usize % PRINTS, xxh3_64_with_seed(body, name))
}

impl Conflicts {
    pub(super) fn new(next: u64) -> Conflicts {
        Conflicts { prints: vec![0; PRINTS].into(), next, payload: Vec::new(), frame: Vec::new() }
    }

    pub(super) fn note_repaired(&mut self, stream: usize, sequence: u64, body: &[u8]) {
        let (slot, print) = print_of(stream, sequence, body);
        self.prints[slot] = print;
    }

    pub(super) fn is_copy(&self, stream: usize, sequence: u64, body: &[u8]) -> bool {
        let (slot, print) = print_of(stream, sequence, body);
        self.prints[slot] == print
    }

    /// The record of a message as an unplaced packet. The writer does not have its frame, so the frame is rebuilt.
    pub(super) fn unplaced(
        &mut self,
        stream: StreamId,
        session: Option<SessionKey>,
        meta: &RecordMeta,
        body: &[u8],
    ) -> (RecordMeta, &[u8]) {
        self.frame.clear();
        if !rebuild(&mut self.frame, &mut self.payload, session, meta, body) {
            self.frame.extend_from_slice(body);
        }

        let flags = meta.flags & !FLAG_LATE_FILL;
        let meta = RecordMeta { kind: RecordKind::Raw, stream, sequence: self.next, flags, send_ns: NO_TIME, ..*meta };
        self.next += 1;
        (meta, &self.frame)
    }
}

/// Writes a frame around a message. Returns false if the message is too long for a datagram.
#[cfg(feature = "capture")]
fn rebuild(
    frame: &mut Vec<u8>,
    payload: &mut Vec<u8>,
    session: Option<SessionKey>,
    meta: &RecordMeta,
    body: &[u8],
) -> bool {
    let message = Message { sequence: meta.sequence, send_ns: meta.send_ns, head: &[], body, offset: 0 };
    let fits = payload_of(payload, session, &message);
    if fits {
        frame_of(meta.side, invented_group(meta.side, session)).write_frame(payload, frame);
    }
    fits
}

/// A library without the feature `capture` knows no frames, so its recorder keeps the bare message.
#[cfg(not(feature = "capture"))]
fn rebuild(_: &mut Vec<u8>, _: &mut Vec<u8>, _: Option<SessionKey>, _: &RecordMeta, _: &[u8]) -> bool {
    false
}
