//! CSV: one row for each record, with the body in hexadecimal.

use std::borrow::Cow;
use std::io::{BufRead, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use sluice_base::wire::tri::NO_TIME;
use sluice_feed::rows::text::{is_bare, push_hex, push_pair, push_signed, push_unsigned};

use super::{Rows, send_unix_ns};
use crate::StoreError;
use crate::read::query::FoundRecord;

/// The columns of [`line`]. `flags` is decimal. `send_ns` is empty if the protocol has no send time.
pub const COLUMNS: [&str; 10] =
    ["arrival", "stream", "kind", "side", "flags", "sequence", "capture_ns", "send_ns", "bytes", "body"];

/// The first line of a table, with the columns of [`row`].
pub fn head() -> String {
    format!("{},last,capture_unix_ns,send_unix_ns\n", COLUMNS.join(","))
}

pub(super) struct CsvRows<W: Write> {
    writer: W,
    path: PathBuf,
    line: Vec<u8>,
}

impl<W: Write> CsvRows<W> {
    pub(super) fn new(mut writer: W, path: &Path) -> Result<CsvRows<W>, StoreError> {
        writer.write_all(head().as_bytes()).map_err(|source| StoreError::io("write", path, source))?;
        Ok(CsvRows { writer, path: path.into(), line: Vec::new() })
    }
}

/// The cell of a stream. Keys have no control characters, but a session id can have a comma or a quote.
#[inline(always)]
fn cell_of(key: &str) -> Cow<'_, str> {
    if is_bare(key.as_bytes()) || !key.contains([',', '"', '\n', '\r']) {
        return key.into();
    }
    format!("\"{}\"", key.replace('"', "\"\"")).into()
}

/// The columns of [`line`]. Returns the places of the sequence and of both times in `out`, each with the comma before it.
#[inline(always)]
fn push_line(out: &mut Vec<u8>, stream_cell: &str, found: &FoundRecord<'_>) -> (Range<usize>, Range<usize>) {
    let header = &found.header;
    push_unsigned(out, found.arrival);
    out.push(b',');
    out.extend_from_slice(stream_cell.as_bytes());
    out.push(b',');
    out.extend_from_slice(header.kind.name().as_bytes());
    out.extend_from_slice(&[b',', header.side.letter() as u8, b',']);
    push_unsigned(out, header.shown_flags().into());
    let sequence_at = out.len();
    push_pair(out, b",", header.sequence);
    let times_at = out.len();
    out.push(b',');
    push_signed(out, header.capture_ns);
    out.push(b',');
    if header.send_ns != NO_TIME {
        push_signed(out, header.send_ns);
    }
    let times = times_at..out.len();
    push_pair(out, b",", found.body.len() as u64);
    out.push(b',');
    hex(out, found.body);
    (sequence_at..times_at, times)
}

/// A row of a table: the [`line`] of a record, and the columns that have a number in every row. Their digits are mostly in the line.
pub fn row(out: &mut Vec<u8>, key: &str, found: &FoundRecord<'_>) {
    push_row(out, &cell_of(key), found);
}

#[inline(always)]
fn push_row(out: &mut Vec<u8>, stream_cell: &str, found: &FoundRecord<'_>) {
    let (header, (sequence, times)) = (&found.header, push_line(out, stream_cell, found));
    match header.sequence_last(found.body) {
        last if last == header.sequence => out.extend_from_within(sequence.start..times.end),
        last => {
            push_pair(out, b",", last);
            out.extend_from_within(times);
        }
    }
    if header.send_ns == NO_TIME {
        push_signed(out, send_unix_ns(header));
    }
    out.push(b'\n');
}

/// Appends the [`row`] of each record. `keys` are those of the answer's streams.
pub fn rows(out: &mut Vec<u8>, keys: &[String], batch: &crate::Batch<'_>) {
    for of_stream in batch.records.chunk_by(|a, b| a.stream == b.stream) {
        let cell = cell_of(&keys[of_stream[0].stream as usize]);
        for record in of_stream {
            push_row(out, &cell, &batch.found(record));
        }
    }
}

/// Appends bytes in lower-case hexadecimal.
#[inline]
pub fn hex(out: &mut Vec<u8>, bytes: &[u8]) {
    push_hex(out, bytes);
}

impl<W: Write> Rows for CsvRows<W> {
    fn put(&mut self, key: &str, found: &FoundRecord<'_>) -> Result<bool, StoreError> {
        self.line.clear();
        row(&mut self.line, key, found);
        self.writer.write_all(&self.line).map_err(|source| StoreError::io("write", &self.path, source))?;
        Ok(true)
    }

    fn finish(mut self: Box<Self>) -> Result<(), StoreError> {
        self.writer.flush().map_err(|source| StoreError::io("write", &self.path, source))
    }
}

/// Reads a CSV export back. Every row must have all columns and a body of the given length.
pub(super) fn count(content: impl BufRead, path: &Path) -> Result<u64, StoreError> {
    let io = |source| StoreError::io("read back", path, source);
    let mut rows = 0;
    for line in content.lines().skip(1) {
        let line = line.map_err(io)?;
        let mut from_end = line.rsplitn(6, ',').skip(3);
        let (body, bytes) = (from_end.next(), from_end.next());
        let whole = match (body, bytes.and_then(|bytes| bytes.parse::<usize>().ok())) {
            (Some(body), Some(bytes)) => body.len() == 2 * bytes,
            _ => false,
        };
        rows += u64::from(whole);
    }
    Ok(rows)
}
