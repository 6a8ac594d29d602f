//! CSV: one row for each record, with the body in hexadecimal.

use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};

use super::{Rows, send_unix_ns};
use crate::store::StoreError;
use crate::store::query::FoundRecord;
use crate::wire::tri::NO_TIME;

/// The columns of [`line`]. `flags` is decimal. `send_ns` is empty if the protocol has no send time.
pub const COLUMNS: [&str; 10] =
    ["arrival", "stream", "kind", "side", "flags", "sequence", "capture_ns", "send_ns", "bytes", "body"];

/// The first line of a table, with the columns of [`row`].
pub(crate) fn head() -> String {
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

/// One record as a CSV line with its newline.
pub fn line(out: &mut Vec<u8>, key: &str, found: &FoundRecord<'_>) {
    let header = &found.header;
    // Keys have no control characters, but a session id can have a comma or a quote.
    let quoted;
    let key = if key.contains([',', '"', '\n', '\r']) {
        quoted = format!("\"{}\"", key.replace('"', "\"\""));
        &quoted
    } else {
        key
    };
    let _ = write!(
        out,
        "{},{key},{},{},{},{},{},",
        found.arrival,
        header.kind.name(),
        header.side,
        header.flags,
        header.sequence,
        header.capture_ns
    );
    if header.send_ns != NO_TIME {
        let _ = write!(out, "{}", header.send_ns);
    }
    let _ = write!(out, ",{},", found.body.len());
    hex(out, found.body);
    out.push(b'\n');
}

/// A row of a table: the [`line`] of a record, and the columns that have a number in every row.
pub(crate) fn row(out: &mut Vec<u8>, key: &str, found: &FoundRecord<'_>) {
    let header = &found.header;
    line(out, key, found);
    out.pop();
    let _ = writeln!(out, ",{},{},{}", header.sequence_last(found.body), header.capture_ns, send_unix_ns(header));
}

/// Appends bytes in lower-case hexadecimal.
pub fn hex(out: &mut Vec<u8>, bytes: &[u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for byte in bytes {
        out.push(DIGITS[usize::from(byte >> 4)]);
        out.push(DIGITS[usize::from(byte & 15)]);
    }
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
