//! Writes the columns of one row, as CSV or as JSON.

use std::mem;

use super::text::{is_plain, push_csv, push_json, push_printable, push_unsigned, push_value};
use super::{COLUMNS, RowFormat};
use crate::messages::Value;

/// Writes a row's columns one after the other.
pub(super) struct Columns<'a> {
    pub format: RowFormat,
    pub out: &'a mut Vec<u8>,
    pub next: usize,
    pub escaped: &'a mut Vec<u8>,
}

impl Columns<'_> {
    #[inline(always)]
    fn begin(&mut self) {
        self.out.push(b',');
        if self.format == RowFormat::Jsonl {
            self.out.push(b'"');
            self.out.extend_from_slice(COLUMNS[self.next].as_bytes());
            self.out.extend_from_slice(b"\":");
        }
        self.next += 1;
    }

    #[inline(always)]
    pub fn number(&mut self, number: u64) {
        self.begin();
        push_unsigned(self.out, number);
    }

    pub fn optional_number(&mut self, number: Option<u64>) {
        match number {
            Some(number) => self.number(number),
            None => self.optional(None),
        }
    }

    #[inline(always)]
    pub fn optional(&mut self, value: Option<Value<'_>>) {
        self.begin();
        match value {
            Some(value) => push_value(self.out, value),
            None if self.format == RowFormat::Jsonl => self.out.extend_from_slice(b"null"),
            None => {}
        }
    }

    #[inline(always)]
    pub fn text(&mut self, text: Option<&[u8]>) {
        match text {
            Some(text) if text.len() <= 8 && text.iter().all(u8::is_ascii_alphanumeric) => {
                self.plain(|out| out.extend(text.iter().copied()));
            }
            Some(text) if !text.iter().all(|byte| is_plain(*byte)) => {
                let mut printable = mem::take(self.escaped);
                printable.clear();
                push_printable(&mut printable, text);
                self.printable(Some(&printable));
                *self.escaped = printable;
            }
            plain => self.printable(plain),
        }
    }

    /// Text that needs neither quotes nor escapes in any format, as `write` appends it.
    #[inline(always)]
    pub fn plain(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.begin();
        let quote: &[u8] = if self.format == RowFormat::Jsonl { b"\"" } else { b"" };
        self.out.extend_from_slice(quote);
        write(self.out);
        self.out.extend_from_slice(quote);
    }

    /// Text that holds printable ASCII only.
    #[inline(always)]
    pub fn printable(&mut self, text: Option<&[u8]>) {
        self.begin();
        match (self.format, text) {
            (RowFormat::Csv, Some(text)) => push_csv(self.out, text),
            (RowFormat::Csv, None) => {}
            (RowFormat::Jsonl, Some(text)) => push_json(self.out, text),
            (RowFormat::Jsonl, None) => self.out.extend_from_slice(b"null"),
        }
    }

    #[inline(always)]
    pub fn end(self) {
        if self.format == RowFormat::Jsonl {
            self.out.push(b'}');
        }
        self.out.push(b'\n');
    }
}
