//! Values as CSV and as JSON. A decimal has all its digits, and bytes are hexadecimal.

use std::io::Write;

use sluice_feed::rows::text::{
    push_csv, push_eight_digits, push_hex, push_printable, push_signed, push_string, push_unsigned,
};

use crate::tables::columns::Type;
use crate::tables::{Fields, Value};

/// Room for a group with a few entries.
const CELL_BYTES: usize = 1_024;
const POWERS: [u64; 9] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 100_000_000];

/// Appends a cell. A composite or a group is one cell with JSON.
pub(super) fn csv_value(out: &mut Vec<u8>, value: Value<'_>) {
    match value {
        Value::Text(text) => {
            let mut printable = Vec::with_capacity(text.len());
            push_printable(&mut printable, text.as_bytes());
            push_csv(out, &printable);
        }
        Value::Struct(_) | Value::List(_) => {
            let mut cell = Vec::with_capacity(CELL_BYTES);
            json_value(&mut cell, value, false, false);
            push_csv(out, &cell);
        }
        value => bare(out, &value),
    }
}

/// Appends an object. With `as_text`, decimals and 64-bit integers are strings.
pub fn json_object(out: &mut Vec<u8>, fields: Fields<'_>, as_text: bool) {
    out.push(b'{');
    for (place, (column, (name, value))) in fields.columns.iter().zip(fields).enumerate() {
        out.extend_from_slice(if place == 0 { b"\"" } else { b",\"" });
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b"\":");
        json_value(out, value, as_text, column.kind != Type::Int32);
    }
    out.push(b'}');
}

pub(super) fn json_value(out: &mut Vec<u8>, value: Value<'_>, as_text: bool, is_long: bool) {
    match value {
        Value::Null => out.extend_from_slice(b"null"),
        Value::Struct(fields) => json_object(out, fields, as_text),
        Value::List(entries) => {
            out.push(b'[');
            for (place, entry) in entries.enumerate() {
                out.extend_from_slice(if place == 0 { b"" } else { b"," });
                json_object(out, entry, as_text);
            }
            out.push(b']');
        }
        Value::Text(text) => push_string(out, text),
        Value::Integer(_) | Value::Decimal(..) if !(as_text && is_long) => bare(out, &value),
        Value::Float(float) if float.is_finite() => bare(out, &value),
        value => {
            out.push(b'"');
            bare(out, &value);
            out.push(b'"');
        }
    }
}

/// A value that needs no escapes.
fn bare(out: &mut Vec<u8>, value: &Value<'_>) {
    match *value {
        Value::Integer(number) => push_signed(out, number),
        Value::Decimal(digits, scale) => decimal(out, digits, scale.into()),
        Value::Time(micros) => match u64::try_from(micros) {
            Ok(micros) => {
                let time = std::time::UNIX_EPOCH + std::time::Duration::from_micros(micros);
                drop(write!(out, "{}", humantime::format_rfc3339_micros(time)));
            }
            Err(_) => push_signed(out, micros),
        },
        Value::Date(days) => drop(write!(out, "{}", jiff::civil::date(1970, 1, 1) + jiff::Span::new().days(days))),
        Value::Float(float) => drop(write!(out, "{float:?}")),
        Value::Bytes(bytes) => push_hex(out, bytes),
        Value::Null | Value::Text(_) | Value::Struct(_) | Value::List(_) => {}
    }
}

/// Appends the `scale` digits after a point. `scale` is from 1 to 8.
#[inline(always)]
pub(super) fn push_fraction(out: &mut Vec<u8>, fraction: u64, scale: usize) {
    out.push(b'.');
    let end = out.len() + scale;
    push_eight_digits(out, fraction * POWERS[8 - scale]);
    out.truncate(end);
}

#[inline(always)]
pub(super) fn decimal(out: &mut Vec<u8>, digits: i128, scale: usize) {
    if digits < 0 {
        out.push(b'-');
    }

    let begin = out.len();
    match u64::try_from(digits.unsigned_abs()) {
        Ok(short) if (1..POWERS.len()).contains(&scale) => {
            push_unsigned(out, short / POWERS[scale]);
            return push_fraction(out, short % POWERS[scale], scale);
        }
        Ok(short) => push_unsigned(out, short),
        Err(_) => drop(write!(out, "{}", digits.unsigned_abs())),
    }
    if scale > 0 {
        let zeros = (scale + 1).saturating_sub(out.len() - begin);
        out.splice(begin..begin, std::iter::repeat_n(b'0', zeros));
        out.insert(out.len() - scale, b'.');
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_decimal_has_all_its_digits() {
        let cases = [
            (66_400, 4, "6.6400"),
            (-5, 4, "-0.0005"),
            (0, 2, "0.00"),
            (7, 0, "7"),
            (-123_456_789, 8, "-1.23456789"),
            (5, 9, "0.000000005"),
            (1 << 64, 1, "1844674407370955161.6"),
        ];
        for (digits, scale, text) in cases {
            let mut out = b"a,".to_vec();
            super::decimal(&mut out, digits, scale);
            assert_eq!(String::from_utf8_lossy(&out), format!("a,{text}"));
        }
    }
}
