//! Collects the messages of one table, and then fills its columns one at a time.

use std::sync::Arc;

use sluice_base::wire::tri::{FLAG_REPAIRED, RecordHeader};

use super::cells::{Cells, Rows};
use super::columns::{OWN, Table};
use super::fields::{self, Extent};
use super::schema::Template;
use super::stream::{Part, Stream, hash_of, send_time};

/// Most messages that wait, and about their most bytes. They stay in the CPU's first cache while each column reads them.
const WAITING_MAX: usize = 256;
const WAITING_BYTES: usize = 16 << 10;

pub(super) struct Collector {
    /// They lack the messages that wait.
    rows: Rows,
    filled: usize,
    waiting: Vec<Waiting>,
    bytes: Vec<u8>,
    /// Each stream, with the number of waiting messages before its first one.
    streams: Vec<(Arc<Stream>, usize)>,
    /// The blocks of the last waiting messages, which all have this template. The fields of the others are filled.
    extents: Vec<Extent>,
    template: Option<Arc<Template>>,
    /// The column with the hash of each message.
    content: Option<usize>,
}

struct Waiting {
    sequence: i64,
    capture_ns: i64,
    /// 0 without one.
    send_ns: i64,
    /// Its bytes.
    at: u32,
    end: u32,
    place: u32,
    /// The letter of its side; 0 for a repaired message.
    side: u8,
    has_hash: bool,
}

impl Collector {
    pub fn new(table: &Table) -> Collector {
        Collector {
            rows: Rows::new(table),
            filled: 0,
            waiting: Vec::new(),
            bytes: Vec::new(),
            streams: Vec::new(),
            extents: Vec::new(),
            template: None,
            content: table.columns.iter().position(|column| column.name == super::columns::CONTENT),
        }
    }

    #[inline(always)]
    pub fn len(&self) -> usize {
        self.filled + self.waiting.len()
    }

    /// About the memory of the rows that are filled.
    pub fn bytes(&self) -> usize {
        self.rows.bytes()
    }

    /// Adds the row of a part. `head` is the header of its packet, or empty.
    #[inline(always)]
    pub fn push(&mut self, stream: &Arc<Stream>, header: &RecordHeader, head: &[u8], part: &Part<'_>) {
        let template = part.message.as_ref().ok().map(|message| message.template);
        if self.waiting.len() >= WAITING_MAX || self.bytes.len() >= WAITING_BYTES {
            self.fill();
        }
        // Two types can share a table, as ITCH's two kinds of new orders do.
        if template.map(Arc::as_ptr) != self.template.as_ref().map(Arc::as_ptr) {
            self.fill_fields();
            self.template = template.cloned();
        }
        if !self.streams.last().is_some_and(|(last, _)| Arc::ptr_eq(last, stream)) {
            self.streams.push((stream.clone(), self.waiting.len()));
        }

        let at = self.bytes.len() as u32;
        self.bytes.extend_from_slice(part.bytes);
        let send_ns = send_time(header).unwrap_or(0);
        self.waiting.push(Waiting {
            sequence: header.sequence.wrapping_add(part.later) as i64,
            capture_ns: header.capture_ns,
            send_ns,
            at,
            end: self.bytes.len() as u32,
            place: part.place,
            side: if header.flags & FLAG_REPAIRED == 0 { header.side.letter() as u8 } else { 0 },
            // The views need it for a date that has files of release 0.2.0.
            has_hash: send_ns == 0 && !stream.has_session,
        });

        match &part.message {
            Ok(message) => {
                let header_bytes = message.bytes.as_ptr().addr() - part.bytes.as_ptr().addr();
                let length = message.block_length as u32;
                self.extents.push(Extent { at: at + header_bytes as u32, length, version: message.version });
            }
            Err(unread) => stream.append_unread(*unread, part.bytes, header.wire_bytes, &mut self.rows),
        }
        for (field, cells) in stream.header_fields.iter().rev().zip(self.rows.cells.iter_mut().rev()) {
            cells.push_option(field.and_then(|field| field.find(head)).map(|value| value as i64));
        }
    }

    /// Exchanges all its rows for `empty` ones.
    pub fn swap(&mut self, empty: &mut Rows) {
        self.fill();
        self.filled = 0;
        std::mem::swap(&mut self.rows, empty);
    }

    #[inline(never)]
    fn fill(&mut self) {
        let [name, run, sequence, place, side, capture, send, time, hash]: &mut [Cells; OWN] =
            self.rows.cells.first_chunk_mut().expect("the own columns");
        let (waiting, bytes) = (&self.waiting[..], &self.bytes[..]);
        let hash_of = |row: &Waiting| i64::from(hash_of(&bytes[row.at as usize..row.end as usize]));

        let ends = self.streams.iter().skip(1).map(|(_, begin)| *begin).chain([waiting.len()]);
        for ((stream, begin), end) in self.streams.iter().zip(ends) {
            name.push_label(stream.name.as_bytes(), end - begin);
            run.push_label(&stream.run.to_le_bytes(), end - begin);
        }
        for alike in waiting.chunk_by(|a, b| a.place == b.place) {
            place.push_label(&alike[0].place.to_le_bytes(), alike.len());
        }
        for alike in waiting.chunk_by(|a, b| a.side == b.side) {
            match alike[0].side {
                0 => side.push_nulls(alike.len()),
                letter => side.push_label(&[letter], alike.len()),
            }
        }
        sequence.extend(waiting.iter().map(|row| row.sequence));
        capture.extend(waiting.iter().map(|row| row.capture_ns));
        send.extend_where(waiting.iter().map(|row| (row.send_ns, row.send_ns > 0)));
        time.extend(waiting.iter().map(|row| row.capture_ns.div_euclid(1_000)));
        hash.extend_where(waiting.iter().map(|row| (if row.has_hash { hash_of(row) } else { 0 }, row.has_hash)));
        if let Some(content) = self.content {
            self.rows.cells[content].extend(waiting.iter().map(hash_of));
        }
        self.fill_fields();

        self.filled += self.waiting.len();
        self.waiting.clear();
        self.bytes.clear();
        self.streams.clear();
    }

    #[inline(never)]
    fn fill_fields(&mut self) {
        if let Some(template) = &self.template {
            fields::append(&template.block, &self.bytes, &mut self.extents, &mut self.rows.cells);
        }
        self.extents.clear();
    }
}
