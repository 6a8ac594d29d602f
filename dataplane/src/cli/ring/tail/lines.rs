//! Writes a feed's records as lines of text or JSON.

use std::io::Write;

use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};
use sluice_feed::messages::{Message, Symbol, Value};
use sluice_feed::rows::text::{is_bare, push_hex, push_pair, push_signed, push_string, push_unsigned};
use sluice_ring::feed::follow::Followed;

/// More than the fields of any IEX message.
const FIELDS_MAX: usize = 16;

/// The key of the last record's stream, and its text in a line. The messages of a packet share them.
#[derive(Default)]
pub(super) struct StreamName {
    key: String,
    text: Vec<u8>,
}

impl StreamName {
    #[inline(always)]
    fn push(&mut self, line: &mut Vec<u8>, key: &str, push_text: impl FnOnce(&mut Vec<u8>, &str)) {
        if self.key != key || self.text.is_empty() {
            key.clone_into(&mut self.key);
            self.text.clear();
            push_text(&mut self.text, key);
        }
        line.extend_from_slice(&self.text);
    }
}

/// Appends an object, with its keys in alphabetical order.
pub(super) fn push_json(line: &mut Vec<u8>, record: &Followed<'_>, name: &mut StreamName) {
    let meta = &record.meta;
    let message = decoded(record);

    line.extend_from_slice(b"{\"body\":\"");
    push_hex(line, record.body);
    line.extend_from_slice(b"\",\"capture_ns\":");
    push_signed(line, meta.capture_ns);
    push_pair(line, b",\"clock_epoch\":", meta.clock_epoch.into());

    line.extend_from_slice(b",\"fields\":{");
    if let Some(message) = &message {
        each_field(message, |name, value| {
            line.push(b'"');
            line.extend_from_slice(name.as_bytes());
            line.extend_from_slice(b"\":");
            push_value(line, value, push_string);
            line.push(b',');
        });
        line.pop();
    }

    push_pair(line, b"},\"flags\":", meta.flags.into());
    line.extend_from_slice(b",\"kind\":\"");
    line.extend_from_slice(kind_of(record).as_bytes());
    push_optional(line, b"\",\"last\":", record.gap_last, push_unsigned);
    push_optional(line, b",\"message\":", message.as_ref().map(Message::kind), push_letter);
    push_optional(line, b",\"ring_sequence\":", ring_sequence(record), push_unsigned);
    push_optional(line, b",\"send_ns\":", send_ns(meta), push_signed);
    push_pair(line, b",\"sequence\":", meta.sequence);
    line.extend_from_slice(b",\"side\":");
    push_letter(line, side_of(meta));
    push_pair(line, b",\"stamp_source\":", meta.stamp_source.into());

    line.extend_from_slice(b",\"stream\":");
    match record.stream {
        Some(key) => name.push(line, key, push_string),
        None => push_string(line, &format!("#{}", meta.stream_index)),
    }
    line.extend_from_slice(b"}\n");
}

/// Appends a line for people. `has_store`: the command reads a store too.
pub(super) fn push_text(line: &mut Vec<u8>, record: &Followed<'_>, has_store: bool, name: &mut StreamName) {
    let meta = &record.meta;
    match ring_sequence(record) {
        Some(number) => push_unsigned(line, number),
        None => line.push(b'-'),
    }

    line.push(b' ');
    match record.stream {
        Some(key) => name.push(line, key, push_shown),
        None => push_pair(line, b"#", meta.stream_index.into()),
    }
    line.push(b' ');
    line.extend_from_slice(kind_of(record).as_bytes());
    line.push(b' ');
    push_place(line, record, has_store);

    line.extend_from_slice(b" captured ");
    push_signed(line, meta.capture_ns);
    if let Some(send_ns) = send_ns(meta) {
        line.extend_from_slice(b" sent ");
        push_signed(line, send_ns);
    }

    if let Some(message) = decoded(record) {
        line.push(b' ');
        push_shown(line, char::from(message.kind()).encode_utf8(&mut [0; 4]));
        each_field(&message, |name, value| {
            line.push(b' ');
            line.extend_from_slice(name.as_bytes());
            line.push(b'=');
            push_value(line, value, push_shown);
        });
    } else if !record.body.is_empty() {
        line.push(b' ');
        push_hex(line, record.body);
    }
    line.push(b'\n');
}

/// The numbers and the side of a record, as far as its kind has them.
fn push_place(line: &mut Vec<u8>, record: &Followed<'_>, has_store: bool) {
    let meta = &record.meta;
    let push_side = |line: &mut Vec<u8>| match side_of(meta) {
        letter @ ..0x80 => line.push(letter),
        other => line.extend(char::from(other).encode_utf8(&mut [0; 4]).as_bytes()),
    };
    if record.record == Some(FeedRecord::SideState) {
        push_side(line);
        return line.extend_from_slice(if meta.flags & FeedMeta::FLAG_LIVE != 0 { b" live" } else { b" silent" });
    }

    push_unsigned(line, meta.sequence);
    match (record.record, record.gap_last) {
        (Some(FeedRecord::Gap), Some(last)) => {
            push_pair(line, b" .. ", last);
            if meta.flags & FeedMeta::FLAG_NOT_HELD != 0 {
                let place = if has_store { " (neither in the ring nor in the store)" } else { " (not in this ring)" };
                line.extend_from_slice(place.as_bytes());
            }
        }
        (Some(FeedRecord::StreamBegin), _) if meta.flags & FeedMeta::FLAG_END_MARK != 0 => {
            line.extend_from_slice(b" (the feed's end mark)");
        }
        _ => {
            line.push(b' ');
            push_side(line);
        }
    }
}

fn kind_of(record: &Followed<'_>) -> &'static str {
    record.record.map_or("unknown", FeedRecord::label)
}

/// A record of the store has no number in the ring.
fn ring_sequence(record: &Followed<'_>) -> Option<u64> {
    (record.ring_sequence > 0).then_some(record.ring_sequence)
}

fn send_ns(meta: &FeedMeta) -> Option<i64> {
    (meta.send_ns != FeedMeta::NO_SEND_TIME).then_some(meta.send_ns)
}

fn side_of(meta: &FeedMeta) -> u8 {
    b'A'.wrapping_add(meta.side)
}

/// Only IEX messages are decoded.
fn decoded<'a>(record: &Followed<'a>) -> Option<Message<'a>> {
    let is_iex = record.stream.is_some_and(|stream| stream.starts_with("iex-tp/"));
    if is_iex && record.record == Some(FeedRecord::Message) { Message::decode(record.body).ok() } else { None }
}

/// Calls `each` with the fields of a message, in alphabetical order.
fn each_field(message: &Message<'_>, mut each: impl FnMut(&str, Value<'_>)) {
    let symbol = message.symbol();
    let mut fields = Vec::with_capacity(FIELDS_MAX);
    fields.extend(symbol.as_ref().map(|symbol| ("symbol", Value::Text(Symbol::as_bytes(symbol)))));
    fields.push(("timestamp_ns", Value::Signed(message.timestamp_ns())));
    message.fields(|name, value| fields.push((name, value)));

    fields.sort_unstable_by_key(|(name, _)| *name);
    fields.into_iter().for_each(|(name, value)| each(name, value));
}

fn push_value(line: &mut Vec<u8>, value: Value<'_>, push_text: impl FnOnce(&mut Vec<u8>, &str)) {
    match value {
        Value::Unsigned(number) => push_unsigned(line, number.into()),
        Value::Signed(number) => push_signed(line, number),
        Value::Text(text) => push_text(line, String::from_utf8_lossy(text).trim_end()),
    }
}

#[inline(always)]
fn push_optional<T>(line: &mut Vec<u8>, name: &[u8], value: Option<T>, push: impl FnOnce(&mut Vec<u8>, T)) {
    line.extend_from_slice(name);
    match value {
        Some(value) => push(line, value),
        None => line.extend_from_slice(b"null"),
    }
}

fn push_letter(line: &mut Vec<u8>, letter: u8) {
    push_string(line, char::from(letter).encode_utf8(&mut [0; 4]));
}

/// Another process gave the text, so control characters are escaped for the terminal.
#[inline]
fn push_shown(line: &mut Vec<u8>, text: &str) {
    if is_bare(text.as_bytes()) && !text.contains('\'') {
        return line.extend_from_slice(text.as_bytes());
    }
    write!(line, "{}", text.escape_debug()).expect("a list of bytes takes any text");
}
