//! Bytes of a session id as text in a stream's key, so that no two ids share a text.

/// Writes `/`, `\` and each invisible character as a code such as `\x20`.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        match byte {
            b'/' | b'\\' => text.push_str(&format!("\\x{byte:02x}")),
            byte if byte.is_ascii_graphic() => text.push(byte.into()),
            byte => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text
}

/// Leaves the spaces at the end out. The width is fixed, so two ids never become the same text.
pub fn without_padding(id: &[u8]) -> &[u8] {
    &id[..id.iter().rposition(|&byte| byte != b' ').map_or(0, |last| last + 1)]
}

/// The bytes of an escaped id, padded with spaces; `None` if [`escaped`] cannot have written the text.
pub fn unescape(text: &str, id: &mut [u8]) -> Option<()> {
    id.fill(b' ');
    let mut places = id.iter_mut();
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let place = places.next()?;
        (*place, rest) = match first {
            b'\\' => {
                let (digits, after) = after.strip_prefix(b"x")?.split_at_checked(2)?;
                (u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?, after)
            }
            byte if byte.is_ascii_graphic() => (byte, after),
            _ => return None,
        };
    }
    Some(())
}
