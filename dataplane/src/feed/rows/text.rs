//! Writes numbers, text and bytes into rows.

use crate::feed::messages::Value;

const HEX: &[u8; 16] = b"0123456789abcdef";

/// `name=number`; `name` ends with the sign.
pub fn push_pair(out: &mut Vec<u8>, name: &[u8], number: u64) {
    out.extend_from_slice(name);
    push_unsigned(out, number);
}

/// `body=` and the bytes as hexadecimal.
pub fn push_body(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(b"body=");
    let start = out.len();
    out.resize(start + 2 * body.len(), 0);
    for (digits, byte) in out[start..].chunks_exact_mut(2).zip(body) {
        digits.copy_from_slice(&[HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
    }
}

pub fn push_value(out: &mut Vec<u8>, value: Value<'_>) {
    match value {
        Value::Unsigned(number) => push_unsigned(out, u64::from(number)),
        Value::Signed(number) => {
            if number < 0 {
                out.push(b'-');
            }
            push_unsigned(out, number.unsigned_abs());
        }
        Value::Text(text) => push_printable(out, text.trim_ascii()),
    }
}

/// The two digits of each number below 100.
const PAIRS: [[u8; 2]; 100] = {
    let mut pairs = [[0; 2]; 100];
    let mut number = 0;
    while number < 100 {
        pairs[number] = [b'0' + (number / 10) as u8, b'0' + (number % 10) as u8];
        number += 1;
    }
    pairs
};

/// Decimal digits, two at a time and without the formatting machinery: a row holds up to fifteen numbers.
pub fn push_unsigned(out: &mut Vec<u8>, mut number: u64) {
    // 2⁶⁴ has 20 digits.
    let mut digits = [0; 20];
    let mut at = digits.len();
    while number >= 10 {
        at -= 2;
        digits[at..at + 2].copy_from_slice(&PAIRS[(number % 100) as usize]);
        number /= 100;
    }
    // One digit can be left. A zero is written only if it is the whole number.
    if number > 0 || at == digits.len() {
        at -= 1;
        digits[at] = b'0' + number as u8;
    }
    out.extend_from_slice(&digits[at..]);
}

/// Printable ASCII, and not what escapes begin with.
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
    let is_quoted = holds_any(text, [b',', b'"']);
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
    for byte in text {
        if *byte == b'"' {
            out.push(b'"');
        }
        out.push(*byte);
    }
    out.push(b'"');
}

/// A JSON string of printable ASCII.
pub fn push_json(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    if holds_any(text, [b'"', b'\\']) {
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
    fn numbers_have_their_digits() {
        let mut number = 1u64;
        let mut cases = vec![0, u64::MAX, u64::from(u32::MAX)];
        while let Some(next) = number.checked_mul(10) {
            cases.extend([number - 1, number, number + 1, number * 3, next - 1]);
            number = next;
        }
        for case in cases {
            let mut out = Vec::new();
            push_unsigned(&mut out, case);
            assert_eq!(String::from_utf8(out), Ok(case.to_string()));
        }
    }
}
