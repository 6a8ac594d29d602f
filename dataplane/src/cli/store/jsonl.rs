//! Writes a record as one line of JSON.

use serde_json::{Value, json};

use super::time_text;
use crate::store::export::{csv, send_unix_ns};
use crate::store::{FoundRecord, NO_TIME, RecordKind, clock_name};

/// Format of 64-bit integers.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Numbers {
    /// JSON numbers. JavaScript and jq before 1.7 round numbers above 2^53.
    Plain,
    /// Text. Every program keeps all digits.
    Text,
}

impl Numbers {
    fn write(self, number: impl Into<Value>) -> Value {
        match (self, number.into()) {
            (Numbers::Text, Value::Number(number)) => Value::String(number.to_string()),
            (_, number) => number,
        }
    }
}

/// Appends the line. `arrival`, `sequence`, `last`, and the times in ns are 64-bit integers. Only a range has `last`: a gap, or
/// records that the store lost.
pub(super) fn line(out: &mut Vec<u8>, key: &str, found: &FoundRecord<'_>, numbers: Numbers) {
    let header = &found.header;
    let mut body = Vec::with_capacity(2 * found.body.len());
    csv::hex(&mut body, found.body);
    let send = (header.send_ns != NO_TIME).then_some(header.send_ns);
    let mut row = json!({
        "arrival": numbers.write(found.arrival), "stream": key, "kind": header.kind.name(),
        "side": header.side.to_string(), "flags": header.flags, "sequence": numbers.write(header.sequence),
        "capture_ns": numbers.write(header.capture_ns), "capture_time": time_text(header.capture_ns),
        "send_ns": numbers.write(send), "send_time": send.map(time_text),
        "capture_unix_ns": numbers.write(header.capture_ns), "send_unix_ns": numbers.write(send_unix_ns(header)),
        "bytes": found.body.len(), "body": String::from_utf8_lossy(&body),
    });
    if matches!(header.kind, RecordKind::Gap | RecordKind::Lost) {
        row["last"] = numbers.write(header.sequence_last(found.body));
    }
    if let Some(clock) = clock_name(header.flags) {
        row["clock"] = clock.into();
    }
    out.extend_from_slice(format!("{row}\n").as_bytes());
}
