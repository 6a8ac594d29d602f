//! Puts the stored messages of a datagram together again.

use std::ops::Range;

use sluice_base::wire::framing::envelope::{Delimiter, Envelope, EnvelopeOf};
use sluice_base::wire::tri::RecordHeader;

use crate::FoundRecord;

/// A message of the datagram.
pub(super) struct Message {
    pub stream: usize,
    pub header: RecordHeader,
    body: Range<usize>,
    /// Its packet's place in the datagram's list.
    packet: usize,
}

/// Messages that came in one datagram, and follow each other there.
#[derive(Default)]
pub(super) struct Datagram {
    /// The UDP payload, as far as it is known.
    pub payload: Vec<u8>,
    pub messages: Vec<Message>,
    /// The envelopes of its packets, and their bytes.
    packets: Vec<EnvelopeOf<Range<usize>>>,
    bytes: Vec<u8>,
    /// The payload begins where the datagram began.
    has_start: bool,
    /// It ends where a packet ended.
    has_packet_end: bool,
}

impl Datagram {
    pub fn clear(&mut self) {
        self.payload.clear();
        self.messages.clear();
        self.packets.clear();
        self.bytes.clear();
    }

    /// The body and the envelope of one of its messages.
    pub fn parts(&self, message: &Message) -> (&[u8], Envelope<'_>) {
        (&self.payload[message.body.clone()], self.packets[message.packet].clone().map(|part| &self.bytes[part]))
    }

    /// Whether a message is the next one of this datagram.
    pub fn continues_with(&self, found: &FoundRecord<'_>, envelope: &Envelope<'_>) -> bool {
        let Some(last) = self.messages.last().filter(|_| self.payload.len() <= u16::MAX.into()) else { return false };
        let (own, header) = (self.parts(last).1, &found.header);
        let follows = if self.has_packet_end {
            let has_head = !envelope.shares_head || envelope.head == own.head;
            self.has_start && has_head && usize::from(envelope.before) == self.payload.len() && begins(found, envelope)
        } else {
            (found.stream, header.sequence, *envelope) == (last.stream, last.header.sequence.wrapping_add(1), own)
        };
        follows && (header.side, header.capture_ns) == (last.header.side, last.header.capture_ns)
    }

    /// Adds the first message, or one that the datagram continues with. Returns whether the datagram ends with it.
    pub fn add(&mut self, found: &FoundRecord<'_>, envelope: &Envelope<'_>) -> bool {
        if self.messages.is_empty() {
            (self.has_start, self.has_packet_end) = (envelope.before == 0 && begins(found, envelope), true);
        }
        if self.has_packet_end {
            self.payload.extend_from_slice(envelope.lead);
            self.payload.extend_from_slice(if envelope.shares_head { &[] } else { envelope.head });
            self.packets.push(envelope.map(|part| {
                self.bytes.extend_from_slice(part);
                self.bytes.len() - part.len()..self.bytes.len()
            }));
        }
        envelope.delimiter.write(found.body, &mut self.payload);
        let end = self.payload.len() - usize::from(envelope.delimiter == Delimiter::Marked);
        let (body, packet) = (end - found.body.len()..end, self.packets.len() - 1);
        self.messages.push(Message { stream: found.stream, header: found.header, body, packet });
        self.has_packet_end = envelope.delimiter == Delimiter::Whole
            || envelope.index(found.header.sequence).wrapping_add(1) == envelope.count;
        if self.has_packet_end {
            self.payload.extend_from_slice(envelope.tail);
        }
        self.has_packet_end && envelope.after == 0
    }

    /// Whether the payload is the one that was sent. The length of a later packet must be what the one before has left for it.
    pub fn is_complete(&self) -> bool {
        let fits =
            |pair: &[EnvelopeOf<_>]| usize::from(pair[1].before) + usize::from(pair[0].after) == self.payload.len();
        let has_end = self.has_packet_end && self.packets.last().is_some_and(|last| last.after == 0);
        self.has_start && has_end && self.packets.windows(2).all(fits)
    }
}

/// Whether a record has the first bytes of its packet's messages.
pub(super) fn begins(found: &FoundRecord<'_>, envelope: &Envelope<'_>) -> bool {
    found.header.sequence == envelope.first || (envelope.delimiter == Delimiter::Whole && !found.body.is_empty())
}
