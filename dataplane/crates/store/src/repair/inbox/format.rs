//! The bytes of an inbox file: a head, the writer's answer, records, and a table. No I/O.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_base::wire::tri::{KEY_BYTES_MAX, RECORD_HEADER_BYTES, RecordHeader};

use crate::coverage::Import;
use crate::{RecordKind, RecordMeta, is_header};

pub(super) const NAME: &str = "segments.inbox";
/// Its name while the command writes it.
pub(in crate::repair) const NEW_NAME: &str = "segments.inbox.new";
/// A writer locks this file while it reads its inbox. Version 0.3.0 does not.
pub(super) const SERVED_NAME: &str = ".sluice.inbox";

const MAGIC: u64 = u64::from_le_bytes(*b"TRIINBOX");
const VERSION: u64 = 1;
pub(super) const HEAD_BYTES: usize = 40;
/// The answer has its place from the start, so that a full disk can take it.
pub(super) const ANSWER_BYTES: usize = 4096 - HEAD_BYTES;
pub(super) const RECORDS_AT: u64 = (HEAD_BYTES + ANSWER_BYTES) as u64;
/// Room for the marks of about 400,000 runs.
pub(super) const TABLE_BYTES_MAX: u64 = 64 << 20;
/// A record names its stream with 16 bits.
pub(super) const STREAMS_MAX: usize = 1 << 16;
/// The header of a record in a segment, and the length of the envelope.
pub(super) const PREFIX_BYTES: usize = RECORD_HEADER_BYTES + 4;
/// An envelope is a part of one datagram.
const ENVELOPE_BYTES_MAX: usize = 1 << 17;

/// The number of appended messages, or why the writer has given up.
pub(super) type Answer = Result<u64, String>;

pub(super) struct Head {
    pub records_bytes: u64,
    pub table_bytes: u64,
    /// XXH3-64 of the records and the table.
    pub checksum: u64,
}

impl Head {
    pub fn encode(&self) -> Vec<u8> {
        [MAGIC, VERSION, self.records_bytes, self.table_bytes, self.checksum].map(u64::to_le_bytes).concat()
    }

    pub fn parse(bytes: &[u8]) -> Option<Head> {
        let words = bytes.as_chunks().0.first_chunk()?;
        let [magic, version, records_bytes, table_bytes, checksum] = words.map(u64::from_le_bytes);
        let is_valid = magic == MAGIC && version == VERSION && table_bytes <= TABLE_BYTES_MAX;
        is_valid.then_some(Head { records_bytes, table_bytes, checksum })
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Table {
    /// The command has seen all records of the segments below this number.
    pub first_segment: u64,
    /// Each key, with the number after its highest message or gap in the file.
    pub streams: Vec<(String, u64)>,
    pub marks: Vec<(String, Points)>,
    /// The heartbeats beside gaps, each with the next number and its time. Version 0.4.0 ignores this key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gap_edges: Vec<(String, Vec<(u64, i64)>)>,
    /// The lags of a slow side, each with its first number, the capture time of that, and its milliseconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lags: Vec<(String, u64, i64, u16)>,
    /// Packets that were kept with a wrong checksum, with the times around them.
    pub damaged: Vec<(u64, (i64, i64))>,
    /// The times within which the file ends the laps of a recorder. Earlier versions ignore this key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repaired_laps: Vec<(i64, i64)>,
    pub ended_imports: Vec<Import>,
}

impl Table {
    pub fn parse(bytes: &[u8]) -> Option<Table> {
        let table: Table = serde_json::from_slice(bytes).ok()?;
        let is_key = |key: &str| (1..=KEY_BYTES_MAX).contains(&key.len()) && !is_header(key);
        let has_keys = table.streams.iter().all(|(key, _)| is_key(key));
        (has_keys && table.streams.len() <= STREAMS_MAX).then_some(table)
    }

    /// Its streams, for the writer.
    pub fn shared_streams(&self) -> Vec<(Arc<str>, u64)> {
        self.streams.iter().map(|(key, below)| (key.as_str().into(), *below)).collect()
    }
}

/// The first heartbeat, the last one, and the end mark. Each has the next number and its time.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Points([Option<(u64, i64)>; 3]);

impl Points {
    pub fn of(marks: &Marks) -> Points {
        let points = [marks.first_heartbeat, marks.last_heartbeat, marks.end];
        Points(points.map(|point| point.map(|point| (point.next, point.at_ns))))
    }

    pub fn marks(self) -> Marks {
        let [first_heartbeat, last_heartbeat, end] =
            self.0.map(|point| point.map(|(next, at_ns)| Point { next, at_ns }));
        Marks { first_heartbeat, last_heartbeat, end, ..Marks::default() }
    }
}

/// Its stream is a place in [`Table::streams`].
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub meta: RecordMeta,
    pub body: &'a [u8],
    /// From [`encode_envelope`], or empty.
    pub envelope: &'a [u8],
}

pub(super) fn encode_envelope(envelope: &Envelope<'_>, out: &mut Vec<u8>) {
    out.extend(envelope.first.to_le_bytes());
    envelope.encode(envelope.first, out);
}

impl<'a> Record<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let RecordMeta { kind, side, flags, stream, sequence, capture_ns, send_ns } = self.meta;
        let local = u16::try_from(stream.0).expect("a file has at most STREAMS_MAX streams");
        let body_bytes = self.body.len() as u32;
        // It counts only for a cut frame, which has its length in place of a send time.
        let wire_bytes = send_ns as u32;
        out.extend(
            RecordHeader { kind, side, flags, local, body_bytes, sequence, capture_ns, send_ns, wire_bytes }.encode(),
        );
        out.extend((self.envelope.len() as u32).to_le_bytes());
        out.extend(self.body);
        out.extend(self.envelope);
    }

    /// The header of the first record, and the bytes of the whole record. It needs only [`PREFIX_BYTES`].
    pub fn parse_prefix(bytes: &[u8]) -> Option<(RecordHeader, usize)> {
        let (header, rest) = bytes.split_first_chunk()?;
        let header = RecordHeader::parse(header)?;
        let envelope_bytes = u32::from_le_bytes(*rest.first_chunk()?) as usize;
        (envelope_bytes <= ENVELOPE_BYTES_MAX)
            .then(|| (header, PREFIX_BYTES + header.body_bytes as usize + envelope_bytes))
    }

    /// The first record, and its bytes.
    pub fn parse(bytes: &'a [u8]) -> Option<(Record<'a>, usize)> {
        let (header, length) = Record::parse_prefix(bytes)?;
        let (body, envelope) = bytes.get(PREFIX_BYTES..length)?.split_at(header.body_bytes as usize);
        let RecordHeader { kind, side, flags, sequence, capture_ns, .. } = header;
        let send_ns = i64::from_le_bytes(*bytes[..RECORD_HEADER_BYTES].last_chunk()?);
        let meta =
            RecordMeta { kind, side, flags, stream: StreamId(header.local.into()), sequence, capture_ns, send_ns };
        let is_valid = match kind {
            RecordKind::Gap => body.len() == size_of::<u64>(),
            RecordKind::Message | RecordKind::Raw => sequence < u64::MAX,
            RecordKind::StreamBegin | RecordKind::StreamEnd => true,
            RecordKind::SideState | RecordKind::Lost => false,
        };
        is_valid.then_some((Record { meta, body, envelope }, length))
    }

    pub fn envelope(&self) -> Option<Envelope<'a>> {
        let (first, encoded) = self.envelope.split_first_chunk()?;
        Some(Envelope::decode(u64::from_le_bytes(*first), encoded)?.0)
    }
}

pub(super) fn encode_answer(mut answer: Answer) -> Vec<u8> {
    if let Err(text) = &mut answer {
        // JSON needs up to six bytes for one.
        text.truncate(text.floor_char_boundary(ANSWER_BYTES / 7));
    }
    let mut bytes = serde_json::to_vec(&answer).expect("a number or a text");
    bytes.resize(ANSWER_BYTES, b' ');
    bytes
}

/// Parses bytes as each part of a file. Returns how many accept them. For the fuzzer.
pub fn parse_any(bytes: &[u8]) -> usize {
    let envelope = Record::parse(bytes).and_then(|(record, _)| record.envelope());
    usize::from(Head::parse(bytes).is_some())
        + usize::from(Table::parse(bytes).is_some())
        + usize::from(envelope.is_some())
}
