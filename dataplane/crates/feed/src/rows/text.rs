//! Writes numbers, text and bytes into rows.

use crate::messages::Value;

const HEX: &[u8; 16] = b"0123456789abcdef";

/// `name=number`; `name` ends with the sign.
#[inline]
pub fn push_pair(out: &mut Vec<u8>, name: &[u8], number: u64) {
    out.extend_from_slice(name);
    push_unsigned(out, number);
}

/// `body=` and the bytes as hexadecimal.
pub fn push_body(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(b"body=");
    push_hex(out, body);
}

/// A byte in each of eight places.
const fn each(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; 8])
}

/// Lower-case hexadecimal, eight digits at a time.
#[inline]
pub fn push_hex(out: &mut Vec<u8>, bytes: &[u8]) {
    let digits = |four: &[u8; 4]| {
        let bytes = u64::from(u32::from_le_bytes(*four));
        let pairs = (bytes | bytes << 16) & 0x0000_ffff_0000_ffff;
        let singles = (pairs | pairs << 8) & 0x00ff_00ff_00ff_00ff;
        let values = (singles >> 4 | singles << 8) & each(15);
        let letters = (values + each(6)) >> 4 & each(1);
        (values + each(b'0') + letters * u64::from(b'a' - b'0' - 10)).to_le_bytes()
    };
    let Some(last) = bytes.last_chunk() else {
        return out.extend(bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(|value| HEX[usize::from(value)]));
    };
    let end = out.len() + 2 * bytes.len();
    out.extend(bytes.as_chunks().0.iter().flat_map(digits));
    // The last four bytes overlap those before them.
    out.truncate(end - 8);
    out.extend_from_slice(&digits(last));
}

#[inline(always)]
pub fn push_value(out: &mut Vec<u8>, value: Value<'_>) {
    match value {
        Value::Unsigned(number) => push_unsigned(out, u64::from(number)),
        Value::Signed(number) => push_signed(out, number),
        Value::Text(text) => push_printable(out, text.trim_ascii()),
    }
}

/// The first number with nine digits.
const NINE_DIGITS: u64 = 100_000_000;

/// The eight digits of a number below 10⁸, as values from 0 to 9. The first digit is the lowest byte. Each step divides all parts at once,
/// by a multiplication and a shift.
#[inline(always)]
fn eight_digits(number: u64) -> u64 {
    let fours = (number / 10_000) | ((number % 10_000) << 32);
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007f_0000_007f;
    let twos = hundreds | ((fours - hundreds * 100) << 16);
    let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | ((twos - tens * 10) << 8)
}

/// A number below 10⁸, with zeros before it.
#[inline(always)]
pub fn push_eight_digits(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&(eight_digits(number) | each(b'0')).to_le_bytes());
}

/// A number below 10⁸.
#[inline(always)]
fn push_short(out: &mut Vec<u8>, number: u64) {
    let digits = eight_digits(number);
    let zeros = (digits | 1 << 56).trailing_zeros() as usize / 8;
    let end = out.len() + 8 - zeros;
    out.extend_from_slice(&((digits | each(b'0')) >> (8 * zeros)).to_le_bytes());
    out.truncate(end);
}

/// Decimal digits, eight at a time: a row has up to fifteen numbers. Every copy has a fixed length, so none calls `memcpy`.
#[inline(always)]
pub fn push_unsigned(out: &mut Vec<u8>, number: u64) {
    match number {
        ..10 => out.push(b'0' + number as u8),
        10..NINE_DIGITS => push_short(out, number),
        _ => push_long(out, number),
    }
}

#[inline(never)]
fn push_long(out: &mut Vec<u8>, number: u64) {
    let high = number / NINE_DIGITS;
    if high < NINE_DIGITS {
        push_short(out, high);
    } else {
        push_short(out, high / NINE_DIGITS);
        push_eight_digits(out, high % NINE_DIGITS);
    }
    push_eight_digits(out, number % NINE_DIGITS);
}

#[inline(always)]
pub fn push_signed(out: &mut Vec<u8>, number: i64) {
    if number < 0 {
        out.push(b'-');
    }
    push_unsigned(out, number.unsigned_abs());
}

/// Whether text is the same in CSV and in a JSON string: printable ASCII without comma, quote and backslash. It always checks all bytes:
/// without an early end the loop takes many at once.
#[inline(always)]
pub fn is_bare(text: &[u8]) -> bool {
    text.iter().fold(true, |is_bare, &byte| is_bare & is_plain(byte) & (byte != b',') & (byte != b'"'))
}

/// Printable ASCII, and not what escapes begin with.
#[inline(always)]
pub fn is_plain(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') && byte != b'\\'
}

/// Text with what is not printable ASCII (and the escape itself) as `\xNN`.
pub fn push_printable(out: &mut Vec<u8>, text: &[u8]) {
    for &byte in text {
        if is_plain(byte) {
            out.push(byte);
        } else {
            push_escaped(out, byte);
        }
    }
}

fn push_escaped(out: &mut Vec<u8>, byte: u8) {
    out.extend_from_slice(&[b'\\', b'x', HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
}

/// Whether `text` holds one of two bytes. It always checks all bytes: without an early end the loop takes many at once.
fn holds_any(text: &[u8], [first, second]: [u8; 2]) -> bool {
    text.iter().fold(0, |found, byte| found | u8::from(*byte == first) | u8::from(*byte == second)) != 0
}

/// Whether a spreadsheet would take the cell for a formula (OWASP, "CSV Injection"). A sign alone, or before a number, is none.
fn is_formula(text: &[u8]) -> bool {
    match text.trim_ascii_start() {
        [b'=' | b'@', _, ..] | [b'='] => true,
        [b'+' | b'-', rest @ ..] => !rest.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.'),
        _ => false,
    }
}

/// A CSV field (RFC 4180): quoted where it holds a comma or a quote. The first byte of a formula becomes `\xNN`.
pub fn push_csv(out: &mut Vec<u8>, mut text: &[u8]) {
    let is_quoted = holds_any(text, *b",\"");
    if is_quoted {
        out.push(b'"');
    }
    if is_formula(text) {
        push_escaped(out, text[0]);
        text = &text[1..];
    }
    if !is_quoted {
        out.extend_from_slice(text);
        return;
    }

    // The room is filled with quotes, so a quote is doubled by a longer step. A cell of JSON has too many for a branch.
    let mut at = out.len();
    out.resize(at + 2 * text.len() + 1, b'"');
    for &byte in text {
        out[at] = byte;
        at += 1 + usize::from(byte == b'"');
    }
    out.truncate(at + 1);
}

/// A JSON string of printable ASCII.
pub fn push_json(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    if holds_any(text, *b"\"\\") {
        for byte in text {
            if matches!(byte, b'"' | b'\\') {
                out.push(b'\\');
            }
            out.push(*byte);
        }
    } else {
        out.extend_from_slice(text);
    }
    out.push(b'"');
}

/// A JSON string of any text.
#[inline]
pub fn push_string(out: &mut Vec<u8>, text: &str) {
    if !is_bare(text.as_bytes()) {
        return serde_json::to_writer(out, text).expect("a list of bytes takes any text");
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_a_formula() {
        for (text, cell) in [
            ("=1+2", r"\x3d1+2"),
            ("@SUM(A1)", r"\x40SUM(A1)"),
            ("-2+3", r"\x2d2+3"),
            (" =1", r"\x20=1"),
            ("+A,\"B", r#""\x2bA,""B""#),
            ("-", "-"),
            ("-1.5", "-1.5"),
            ("AAPL+", "AAPL+"),
        ] {
            let mut out = Vec::new();
            push_csv(&mut out, text.as_bytes());
            assert_eq!(String::from_utf8_lossy(&out), cell);
        }
    }

    #[test]
    fn bytes_of_each_length_and_value_are_hexadecimal() {
        let all: Vec<u8> = (0..=255).collect();
        for bytes in (1..=9).flat_map(|length| all.windows(length)).chain([&all[..0], &all[..]]) {
            let mut out = b"x".to_vec();
            push_hex(&mut out, bytes);
            let wanted = bytes.iter().fold("x".to_string(), |text, byte| format!("{text}{byte:02x}"));
            assert_eq!(String::from_utf8(out), Ok(wanted));
        }
    }

    #[test]
    fn numbers_have_their_digits() {
        let mut number = 1u64;
        let mut cases = vec![0, u64::MAX, u64::from(u32::MAX)];
        while let Some(next) = number.checked_mul(10) {
            cases.extend([number - 1, number, number + 1, number * 3, next - 1]);
            number = next;
        }
        // Each value of both halves of eight digits.
        for case in cases.into_iter().chain((0..10_000).map(|half| half * 10_001)) {
            let mut out = Vec::new();
            push_unsigned(&mut out, case);
            assert_eq!(String::from_utf8(out), Ok(case.to_string()));
        }
    }
}
