//! Reads the envelopes of a chunk's plain messages from its header record.

use std::collections::HashMap;

use sluice_base::wire::framing::envelope::{Envelope, toggle_known};
use sluice_base::wire::framing::segment::{Framing, Protocol, SessionKey};
use sluice_base::wire::framing::{iextp, moldudp64};
use sluice_base::wire::tri::headers::{KEY, KIND_BITS, OFFSET, PART, STORED, UNKNOWN, has_derived_headers};
use sluice_base::wire::tri::{RECORD_HEADER_BYTES, RecordHeader, RecordKind, record_bytes};

use crate::parse_key;

/// The envelopes of one chunk. It reads only forwards, and holds one envelope at a time.
#[derive(Default)]
pub(super) struct HeaderRecord {
    /// The records that it counts, which are all but the datagram records, and the first byte of each.
    records: Vec<RecordHeader>,
    offsets: Vec<usize>,
    /// For each record: a group begins with it.
    starts: Vec<bool>,
    /// The entries that are not read yet, with their bytes in reverse order.
    entries: Vec<u8>,
    /// The record and the kind of the next entry.
    entry: Option<(usize, u64)>,
    /// The first record of the current group, and the one after its last.
    group: (usize, usize),
    /// The encoded envelope of the group; empty if it has none.
    envelope: Vec<u8>,
    /// The envelope of the last entry that has one.
    last: Vec<u8>,
    /// For each stream with derived headers: its session, and its next stream offset.
    streams: HashMap<u16, (Option<SessionKey>, u64)>,
}

impl HeaderRecord {
    /// `keys` is the stream table of the chunk's block.
    pub(super) fn new(chunk: &[u8], keys: &[(u32, String)]) -> HeaderRecord {
        let mut body = &chunk[..0];
        let mut records = Vec::new();
        let mut offsets = Vec::new();
        let mut at = 0;
        while let Some(bytes) = record_bytes(&chunk[at..]) {
            if let Some(header) = chunk[at..].first_chunk().and_then(RecordHeader::parse) {
                records.push(header);
                offsets.push(at);
                body = &chunk[at + RECORD_HEADER_BYTES..at + bytes];
            }
            at += bytes;
        }

        let key = records.pop().and_then(|last| keys.get(usize::from(last.local)));
        let parts = body.split_first().and_then(|(bytes, rest)| rest.split_at_checked(usize::from(*bytes)));
        let Some((starts, entries)) = parts.filter(|_| key.is_some_and(|(_, key)| key == KEY)) else {
            return HeaderRecord::default();
        };
        let mut group_ns = None;
        let is_start = |(at, record): (usize, &RecordHeader)| {
            let has_bit = starts.get(at / 8).is_some_and(|bits| bits >> (at % 8) & 1 == 1);
            let is_start =
                record.kind == RecordKind::Message && (has_bit || group_ns.is_some_and(|ns| ns != record.capture_ns));
            group_ns = if is_start { Some(record.capture_ns) } else { group_ns };
            is_start
        };
        let starts = records.iter().enumerate().map(is_start).collect();
        let entries = entries.iter().rev().copied().collect();
        let mut chunk = HeaderRecord { records, offsets, starts, entries, ..HeaderRecord::default() };
        chunk.next_entry(0);
        chunk
    }

    /// Moves forward to the record at a byte of the chunk. The records after an invalid entry have no envelope.
    pub(super) fn seek(&mut self, record_at: usize, keys: &[(u32, String)]) {
        while self.offsets.get(self.group.1).is_some_and(|next_group_at| *next_group_at <= record_at) {
            self.envelope.clear();
            if self.next_group(keys).is_none() {
                self.group.1 = usize::MAX;
            }
        }
    }

    /// The envelope of that record.
    pub(super) fn envelope(&self) -> Option<Envelope<'_>> {
        Some(Envelope::decode(self.records.get(self.group.0)?.sequence, &self.envelope)?.0)
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.entries.pop()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn next_entry(&mut self, after: usize) {
        self.entry = self.number().map(|number| (after + (number >> KIND_BITS) as usize, number % (1 << KIND_BITS)));
    }

    fn next_group(&mut self, keys: &[(u32, String)]) -> Option<()> {
        let start = self.group.1;
        let first = *self.records.get(start)?;
        let ends = |at: &usize| self.starts[*at] || self.records[*at].kind != RecordKind::Message;
        self.group = (start, (start + 1..self.records.len()).find(ends).unwrap_or(self.records.len()));
        if !self.starts[start] {
            return Some(());
        }
        let key = &keys.get(usize::from(first.local))?.1;
        let kind = self.entry.filter(|(record, _)| *record == start).map(|(_, kind)| kind);
        match kind {
            Some(UNKNOWN) => {}
            Some(STORED) => self.read_differences().map(|()| self.restore(&first))?,
            None if !has_derived_headers(key) => self.restore(&first),
            _ => self.derive(kind, key)?,
        }
        if kind.is_some() {
            self.next_entry(start);
        }
        Some(())
    }

    fn read_differences(&mut self) -> Option<()> {
        let bytes = self.number().filter(|bytes| bytes / 8 <= self.entries.len() as u64)?;
        self.last.resize(bytes as usize, 0);
        for eight in self.last.chunks_mut(8) {
            let mask = self.entries.pop()?;
            for (_, byte) in eight.iter_mut().enumerate().filter(|(at, _)| mask >> at & 1 == 1) {
                *byte = self.entries.pop()?;
            }
        }
        Some(())
    }

    fn restore(&mut self, first: &RecordHeader) {
        self.envelope.extend_from_slice(&self.last);
        toggle_known(&mut self.envelope, first.sequence, first.send_ns);
    }

    /// Makes the header of IEX-TP or MoldUDP64.
    fn derive(&mut self, kind: Option<u64>, key: &str) -> Option<()> {
        let part = if kind == Some(PART) { Some([self.number()?, self.number()?, self.number()?]) } else { None };
        let offset = if matches!(kind, Some(PART | OFFSET)) { Some(self.number()?) } else { None };
        let records = &self.records[self.group.0..self.group.1];
        let RecordHeader { local, sequence, send_ns, .. } = records[0];
        let bytes = records.iter().map(|record| 2 + u64::from(record.body_bytes)).sum();
        let [index, count, length] = part.unwrap_or([0, records.len() as u64, bytes]);
        let (session, next_offset) = self.streams.entry(local).or_insert_with(|| (parse_key(key).map(|it| it.0), 0));
        let (key, offset) = ((*session)?, offset.unwrap_or(*next_offset));
        if part.is_none() {
            *next_offset = offset.wrapping_add(length);
        }
        let (first, count) = (sequence.wrapping_sub(index), count as u16);
        let mut encode = |framing, head: &[u8]| {
            Envelope::plain(key.protocol, framing, first, count, head).encode(sequence, &mut self.envelope);
        };
        if key.protocol == Protocol::IexTp {
            let header = iextp::Header { payload_length: length as u16, count, offset, ..iextp::Header::of(&key) };
            encode(Framing::U16Le, &iextp::Header { first, send_ns, ..header }.encode());
        } else {
            encode(Framing::U16Be, &moldudp64::Header { session: key.session.0, sequence: first, count }.encode());
        }
        Some(())
    }
}
