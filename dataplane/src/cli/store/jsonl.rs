//! Writes records as lines of JSON, with the keys in alphabetical order.

use std::ops::Range;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::tri::FLAG_NOT_RUNNING;
use sluice_feed::rows::text::{push_eight_digits, push_hex, push_pair, push_signed, push_string, push_unsigned};
use sluice_store::export::send_unix_ns;
use sluice_store::{FoundRecord, NO_TIME, RecordKind, clock_name};

use super::time_text;

/// Format of 64-bit integers.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Numbers {
    /// JSON numbers. JavaScript and jq before 1.7 round numbers above 2^53.
    Plain,
    /// Text. Every program keeps all digits.
    Text,
}

impl Numbers {
    /// Appends `name`, and the number that `push` writes. Returns the place of the value.
    #[inline(always)]
    fn push(self, out: &mut Vec<u8>, name: &[u8], push: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        out.extend_from_slice(name);
        let start = out.len();
        if self == Numbers::Text {
            out.push(b'"');
        }
        push(out);
        if self == Numbers::Text {
            out.push(b'"');
        }
        start..out.len()
    }
}

/// Writes times as [`time_text`] does. It formats date and second only when they change.
#[derive(Default)]
struct Times {
    second: Option<i64>,
    /// `2018-01-27T13:00:15.`
    text: [u8; 20],
}

impl Times {
    /// Appends `name`, and the time as a string.
    #[inline(always)]
    fn push(&mut self, out: &mut Vec<u8>, name: &[u8], ns: i64) {
        out.extend_from_slice(name);
        out.push(b'"');
        if ns < 0 {
            out.extend_from_slice(time_text(ns).as_bytes());
            return out.push(b'"');
        }
        let (second, fraction) = (Some(ns / NANOS_PER_SECOND), (ns % NANOS_PER_SECOND) as u64);
        if self.second != second {
            (self.second, self.text) = (second, *time_text(ns).as_bytes().first_chunk().expect("date and time"));
        }
        out.extend_from_slice(&self.text);
        push_eight_digits(out, fraction / 10);
        out.extend_from_slice(&[b'0' + (fraction % 10) as u8, b'Z', b'"']);
    }
}

/// Writes the lines of one answer.
pub(super) struct Lines {
    numbers: Numbers,
    capture: Times,
    send: Times,
}

impl Lines {
    pub(super) fn new(numbers: Numbers) -> Lines {
        Lines { numbers, capture: Times::default(), send: Times::default() }
    }

    /// Appends a line. `arrival`, `sequence`, `last`, and the times in ns are 64-bit integers. Only a range has `last`: a gap, or
    /// records that the store lost.
    pub(super) fn push(&mut self, out: &mut Vec<u8>, key: &str, found: &FoundRecord<'_>) {
        let (header, numbers) = (&found.header, self.numbers);
        numbers.push(out, b"{\"arrival\":", |out| push_unsigned(out, found.arrival));
        out.extend_from_slice(b",\"body\":\"");
        push_hex(out, found.body);
        push_pair(out, b"\",\"bytes\":", found.body.len() as u64);
        let capture = numbers.push(out, b",\"capture_ns\":", |out| push_signed(out, header.capture_ns));
        self.capture.push(out, b",\"capture_time\":", header.capture_ns);
        out.extend_from_slice(b",\"capture_unix_ns\":");
        out.extend_from_within(capture);
        if header.flags & FLAG_NOT_RUNNING != 0 {
            push_name(out, b",\"cause\":\"", "not_running");
        }
        if let Some(clock) = clock_name(header.flags) {
            push_name(out, b",\"clock\":\"", clock);
        }
        push_pair(out, b",\"flags\":", header.shown_flags().into());
        push_name(out, b",\"kind\":\"", header.kind.name());
        if matches!(header.kind, RecordKind::Gap | RecordKind::Lost) {
            numbers.push(out, b",\"last\":", |out| push_unsigned(out, header.sequence_last(found.body)));
        }
        if header.send_ns == NO_TIME {
            let name = b",\"send_ns\":null,\"send_time\":null,\"send_unix_ns\":";
            numbers.push(out, name, |out| push_signed(out, send_unix_ns(header)));
        } else {
            let send = numbers.push(out, b",\"send_ns\":", |out| push_signed(out, header.send_ns));
            self.send.push(out, b",\"send_time\":", header.send_ns);
            out.extend_from_slice(b",\"send_unix_ns\":");
            out.extend_from_within(send);
        }
        numbers.push(out, b",\"sequence\":", |out| push_unsigned(out, header.sequence));
        out.extend_from_slice(b",\"side\":\"");
        out.push(header.side.letter() as u8);
        out.extend_from_slice(b"\",\"stream\":");
        push_string(out, key);
        out.extend_from_slice(b"}\n");
    }
}

/// Appends `name`, which ends with a quote, and text that needs no escapes.
#[inline(always)]
fn push_name(out: &mut Vec<u8>, name: &[u8], text: &str) {
    out.extend_from_slice(name);
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}
