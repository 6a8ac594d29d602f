//! Collects the header record of the open chunk. No I/O, and no allocation for a packet.

use super::RecordMeta;
use super::differences::{Differences, WORD_BYTES_MAX};
use crate::units::Side;
use crate::wire::framing::envelope::{Delimiter, Envelope, FIXED_BYTES, toggle_known};
use crate::wire::framing::iextp;
use crate::wire::tri::{CHUNK_BYTES, RANGE_ENTRY_BYTES, RECORD_HEADER_BYTES, STREAM_ENTRY_BYTES};

/// The key of the header records.
pub const KEY: &str = "header/packets";

/// Whether the usual headers of a stream follow from its key and its records.
#[inline]
pub fn has_derived_headers(key: &str) -> bool {
    key.starts_with("iex-tp/") || key.starts_with("moldudp64/")
}

/// The payload length and the stream offset, if the rest of an envelope follows from its stream's key and records.
#[inline(always)]
pub(super) fn derived(envelope: &Envelope<'_>) -> Option<(u16, u64)> {
    match (envelope.delimiter, envelope.tail, iextp::Header::read(envelope.head)) {
        (Delimiter::IexTp, [], Some(header)) if header.reserved == 0 => Some((header.payload_length, header.offset)),
        (Delimiter::MoldUdp64, [], _) => Some((0, 0)),
        _ => None,
    }
}

/// The kind of an entry is in so many low bits of its first number.
pub const KIND_BITS: u32 = 2;
/// The messages came without an envelope.
pub const UNKNOWN: u64 = 0;
/// A complete packet with a derived header: its stream offset.
pub const OFFSET: u64 = 1;
/// A part of such a packet: index of the first message, count, payload length, stream offset.
pub const PART: u64 = 2;
/// An envelope, as its differences from the one before.
pub const STORED: u64 = 3;

/// A chunk can grow to this size to keep a packet together. A cut packet needs an entry in both chunks.
pub const CHUNK_BYTES_MAX: usize = 2 * CHUNK_BYTES;
/// One bit for each record that can begin in a chunk.
const STARTS_BYTES: usize = CHUNK_BYTES_MAX / RECORD_HEADER_BYTES / 8;
/// The longest entry without an envelope: numbers of 2, 3, 3, 3 and 10 bytes.
pub(super) const ENTRY_BYTES_MAX: usize = 21;
/// The space of a header record with its index entries, and with one entry for messages without an envelope.
const BASE_BYTES: usize =
    RECORD_HEADER_BYTES + 1 + STARTS_BYTES + RANGE_ENTRY_BYTES + STREAM_ENTRY_BYTES + KEY.len() + ENTRY_BYTES_MAX;
/// The most space that a packet with a derived header can add to a block.
pub(super) const DERIVED_ROOM: usize = BASE_BYTES + ENTRY_BYTES_MAX;
const ENVELOPE_BYTES_MAX: usize = FIXED_BYTES + u16::MAX as usize;
/// The next stream offset of a stream without a derived header in the chunk. The arbiter takes no packet with this offset.
pub const NO_OFFSET: u64 = u64::MAX;

/// The most space that an encoded envelope needs in addition to [`DERIVED_ROOM`].
#[inline(always)]
fn differences_bytes(envelope_bytes: usize) -> usize {
    envelope_bytes + envelope_bytes / 8
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Unknown,
    /// The header follows from the key, the records and the stream offset.
    Derived,
    Stored,
}

/// The packet whose messages are being appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Packet {
    kind: Kind,
    count: u16,
    first: u64,
    /// IEX-TP's payload length and stream offset; 0 for others.
    length: u16,
    offset: u64,
}

const NO_PACKET: Packet = Packet { kind: Kind::Unknown, count: 0, first: 0, length: 0, offset: 0 };

/// The newest messages that came in one packet, and follow each other in the chunk.
#[derive(Clone, Copy, Debug)]
struct Group {
    packet: Packet,
    source: (u16, Side, i64),
    /// Its first record in the chunk, and the one after its last.
    records: (u32, u32),
    next_sequence: u64,
    /// The entries before its own: their bytes, and the record of the last one.
    before: (usize, u32),
}

/// The header record of the open chunk.
#[derive(Debug)]
pub struct Headers {
    packet: Packet,
    /// The encoded envelope of a stored packet.
    envelope: Vec<u8>,
    /// The most space that the packet can add to a block.
    room: usize,
    room_max: usize,
    /// The chunk has a message with an envelope.
    is_open: bool,
    starts: [u8; STARTS_BYTES],
    /// The capture time of the last group.
    capture_ns: i64,
    /// The entries fill the first `entries_bytes`.
    entries: Box<[u8]>,
    entries_bytes: usize,
    /// The record of the last entry.
    entry_record: u32,
    group: Option<Group>,
    differences: Differences,
}

impl Headers {
    /// An envelope can use at most a quarter of a block, so that enough space remains for messages.
    pub fn new(block_bytes: usize) -> Headers {
        Headers {
            packet: NO_PACKET,
            envelope: Vec::with_capacity(ENVELOPE_BYTES_MAX),
            room: 0,
            room_max: (block_bytes / 4).min(DERIVED_ROOM + differences_bytes(ENVELOPE_BYTES_MAX)),
            is_open: false,
            starts: [0; STARTS_BYTES],
            entries: vec![0; block_bytes + WORD_BYTES_MAX].into(),
            entries_bytes: 0,
            capture_ns: 0,
            entry_record: 0,
            group: None,
            differences: Differences::new(),
        }
    }

    /// Sets the packet of the next messages.
    #[inline(always)]
    pub fn set(&mut self, envelope: Option<&Envelope<'_>>) {
        let Some(envelope) = envelope else { return self.forget() };
        let Some((length, offset)) = derived(envelope) else { return self.set_stored(*envelope) };
        self.packet = Packet { kind: Kind::Derived, count: envelope.count, first: envelope.first, length, offset };
        self.room = DERIVED_ROOM;
    }

    /// The space that an envelope needs in addition to [`DERIVED_ROOM`]. `None` if it is too long.
    #[inline(always)]
    pub(super) fn room_for(&self, envelope_bytes: usize) -> Option<usize> {
        Some(differences_bytes(envelope_bytes)).filter(|room| DERIVED_ROOM + room <= self.room_max)
    }

    #[inline(never)]
    fn set_stored(&mut self, envelope: Envelope<'_>) {
        self.packet = Packet { kind: Kind::Stored, count: envelope.count, first: envelope.first, ..NO_PACKET };
        self.envelope.clear();
        envelope.encode(envelope.first, &mut self.envelope);
        self.room = DERIVED_ROOM + differences_bytes(self.envelope.len());
        self.limit(self.room_max);
    }

    #[inline]
    fn forget(&mut self) {
        (self.packet, self.room) = (NO_PACKET, 0);
    }

    /// Gives up the packet's envelope if it needs more space. A message is never lost for its header.
    #[inline]
    pub fn limit(&mut self, room_max: usize) {
        if self.room > room_max {
            self.forget();
        }
    }

    /// The space that a block must have besides that for the next record.
    #[inline(always)]
    pub fn room(&self) -> usize {
        self.room
    }

    /// The space that the record will take at most; 0 if the chunk needs none.
    #[inline]
    pub fn reserved(&self) -> usize {
        if self.is_open { BASE_BYTES + self.entries_bytes } else { 0 }
    }

    /// Whether more messages of a packet are expected at this record.
    pub fn is_in_packet(&self, record: u32) -> bool {
        self.group.is_some_and(|Group { packet, records, next_sequence, .. }| {
            records.1 == record && next_sequence.wrapping_sub(packet.first) < packet.count.into()
        })
    }

    /// The short path of [`Headers::note`]: a complete packet with a derived header.
    #[inline(always)]
    pub(super) fn note_usual(
        &mut self,
        record: u32,
        meta: &RecordMeta,
        count: u32,
        (next_offset, index_bytes): (&mut u64, &mut usize),
    ) -> bool {
        let Packet { kind, count: all, first, length, offset } = self.packet;
        if !(kind == Kind::Derived && count == u32::from(all) && meta.sequence == first) {
            return false;
        }
        self.note_derived(record, meta.capture_ns, (offset, length), next_offset, index_bytes);
        true
    }

    /// Notes a complete packet with a derived header. `index_bytes` grows by the space that this reserves.
    #[inline(always)]
    pub(super) fn note_derived(
        &mut self,
        record: u32,
        capture_ns: i64,
        (offset, length): (u64, u16),
        next_offset: &mut u64,
        index_bytes: &mut usize,
    ) {
        let expected = std::mem::replace(next_offset, offset.wrapping_add(length.into()));
        if offset != expected {
            *index_bytes += self.note_other_offset(record, capture_ns, offset, expected);
        }
        self.start(record, capture_ns);
    }

    /// As [`Headers::set`] and [`Headers::note`], for a [plain](Envelope::is_plain) envelope whose protocol has no derived headers.
    /// `index_bytes` grows by the space that this reserves.
    #[inline(always)]
    pub(super) fn note_plain(
        &mut self,
        record: u32,
        meta: &RecordMeta,
        envelope: &Envelope<'_>,
        index_bytes: &mut usize,
    ) {
        if !self.is_open {
            std::hint::cold_path();
            self.is_open = true;
            self.capture_ns = meta.capture_ns;
            *index_bytes += self.reserved();
        }
        self.start(record, meta.capture_ns);

        envelope.write_toggled(meta.sequence, meta.send_ns, &mut self.differences.new);
        if !self.differences.is_repeated(envelope.encoded_bytes()) {
            *index_bytes += self.stored_entry(record, envelope.encoded_bytes());
        }
    }

    /// The first packet of a stream in the chunk, or one after a gap. Returns the space that it reserves.
    #[inline(never)]
    fn note_other_offset(&mut self, record: u32, capture_ns: i64, offset: u64, expected: u64) -> usize {
        let before = self.reserved();
        if !std::mem::replace(&mut self.is_open, true) {
            self.capture_ns = capture_ns;
        }
        if offset != 0 || expected != NO_OFFSET {
            self.entry(record, OFFSET, &[offset]);
        }
        self.reserved() - before
    }

    /// Notes `count` messages of one stream, the first of which is the chunk's `record`.
    #[inline]
    pub fn note(&mut self, record: u32, meta: &RecordMeta, count: u32, stream: (u16, &str, &mut u64)) {
        let ((local, key, next_offset), index) = (stream, meta.sequence.wrapping_sub(self.packet.first));
        let is_inside = index.saturating_add(count.into()) <= self.packet.count.into();
        let (packet, source) = match is_inside {
            true => (self.packet, (local, meta.side, meta.capture_ns)),
            false if self.is_open => (NO_PACKET, (0, Side::A, meta.capture_ns)),
            false => return,
        };
        let continued = self.group.filter(|group| {
            (group.records.1, group.packet, group.source) == (record, packet, source)
                && (group.next_sequence == meta.sequence || !is_inside)
        });
        let (start, before) =
            continued.map_or((record, (self.entries_bytes, self.entry_record)), |it| (it.records.0, it.before));
        let next_sequence = meta.sequence.wrapping_add(count.into());
        self.group = Some(Group { packet, source, records: (start, record + count), next_sequence, before });
        if !std::mem::replace(&mut self.is_open, true) {
            self.capture_ns = meta.capture_ns;
        }
        if continued.is_none() {
            self.start(start, meta.capture_ns);
        }
        match packet.kind {
            Kind::Derived if record + count - start == u32::from(packet.count) => {
                // The packet is complete now, so it needs no entry for a part.
                self.entries_bytes = before.0;
                self.entry_record = before.1;
                let expected = std::mem::replace(next_offset, packet.offset.wrapping_add(packet.length.into()));
                if packet.offset != if expected == NO_OFFSET { 0 } else { expected } {
                    self.entry(start, OFFSET, &[packet.offset]);
                }
            }
            _ if continued.is_some() => {}
            Kind::Derived => {
                self.entry(start, PART, &[index, packet.count.into(), packet.length.into(), packet.offset])
            }
            Kind::Unknown => self.entry(start, UNKNOWN, &[]),
            Kind::Stored => {
                self.envelope[..2].copy_from_slice(&(index as u16).to_le_bytes());
                toggle_known(&mut self.envelope, meta.sequence, meta.send_ns);
                self.differences.set_new(&self.envelope);
                if !self.differences.is_repeated(self.envelope.len()) || has_derived_headers(key) {
                    self.stored_entry(start, self.envelope.len());
                }
                toggle_known(&mut self.envelope, meta.sequence, meta.send_ns);
            }
        }
    }

    /// Begins a group. Another capture time shows that without a bit, except for the first group.
    #[inline(always)]
    pub(super) fn start(&mut self, record: u32, capture_ns: i64) {
        if std::mem::replace(&mut self.capture_ns, capture_ns) == capture_ns {
            self.starts[record as usize / 8] |= 1 << (record % 8);
        }
    }

    #[inline(always)]
    fn entry(&mut self, record: u32, kind: u64, numbers: &[u64]) {
        let distance = record - std::mem::replace(&mut self.entry_record, record);
        self.push_number(u64::from(distance) << KIND_BITS | kind);
        numbers.iter().for_each(|number| self.push_number(*number));
    }

    #[inline(always)]
    fn push_number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    #[inline(always)]
    fn push(&mut self, byte: u8) {
        self.entries[self.entries_bytes] = byte;
        self.entries_bytes += 1;
    }

    /// Adds the entry of the new envelope, which has so many bytes. Returns the bytes of the entry.
    #[inline(never)]
    fn stored_entry(&mut self, record: u32, envelope_bytes: usize) -> usize {
        let before = self.entries_bytes;
        self.entry(record, STORED, &[envelope_bytes as u64]);
        self.entries_bytes += self.differences.write(envelope_bytes, &mut self.entries[self.entries_bytes..]);
        self.entries_bytes - before
    }

    /// Writes the body, and returns its length. The next chunk begins.
    pub fn finish(&mut self, out: &mut [u8]) -> usize {
        let starts = &self.starts[..self.starts.iter().rposition(|bits| *bits != 0).map_or(0, |last| last + 1)];
        let mut at = 0;
        for part in [&[starts.len() as u8], starts, &self.entries[..self.entries_bytes]] {
            out[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
        (self.is_open, self.starts, self.entry_record, self.group) = (false, [0; STARTS_BYTES], 0, None);
        self.entries_bytes = 0;
        self.differences.truncate_last(0);
        at
    }
}
