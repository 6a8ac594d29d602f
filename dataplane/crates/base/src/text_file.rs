//! Turns a file that a user has saved into text. It is UTF-8, unless it begins with the byte order mark of UTF-16.
//!
//! Never does: guess an encoding.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

use encoding_rs::{Encoding, UTF_8};

/// The text of a file, without its byte order mark. The caller decides whether invalid bytes matter.
pub struct Decoded<'a> {
    text: Cow<'a, str>,
    encoding: &'static Encoding,
    has_invalid_bytes: bool,
}

/// The first bytes of a file that are not valid in its encoding. Never quotes the file, which can have a secret.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {what}")]
pub struct InvalidText {
    /// As [`place`] writes it.
    pub place: String,
    /// The cause and the remedy.
    pub what: &'static str,
}

/// Decodes the bytes of a text file.
pub fn decode(bytes: &[u8]) -> Decoded<'_> {
    let (text, encoding, has_invalid_bytes) = UTF_8.decode(bytes);
    Decoded { text, encoding, has_invalid_bytes }
}

impl<'a> Decoded<'a> {
    /// The text, if all bytes are valid.
    pub fn exact(self) -> Result<Cow<'a, str>, InvalidText> {
        if !self.has_invalid_bytes {
            return Ok(self.text);
        }

        let at = self.text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default();
        let what = if self.encoding == UTF_8 {
            "the text is not UTF-8, but perhaps Latin-1 or Windows-1252: save the file as UTF-8, or convert it \
             (iconv -f WINDOWS-1252 -t UTF-8)"
        } else {
            "the file begins as UTF-16, but is damaged or continues in another encoding: save it again as UTF-8"
        };
        Err(InvalidText { place: place(&self.text, at), what })
    }

    /// The text, with U+FFFD in place of invalid bytes. It is for files whose comments can have any encoding.
    pub fn lossy(self) -> Cow<'a, str> {
        self.text
    }

    /// The text for a parser of PEM, which would skip a section that begins with a byte order mark. Files that were joined
    /// can have several marks.
    pub fn pem(self) -> String {
        self.text.replace('\u{feff}', "")
    }
}

/// Reads a complete file, in which all bytes must be valid.
///
/// # Errors
/// It cannot be read, or `InvalidData` with an [`InvalidText`].
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    decode(&bytes).exact().map(Cow::into_owned).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// `line 4, column 7` for the byte `at` of a text. Both count from 1, and the column counts characters.
pub fn place(text: &str, at: usize) -> String {
    let before = &text[..at];
    let begin = before.rfind('\n').map_or(0, |newline| newline + 1);
    format!("line {}, column {}", before.matches('\n').count() + 1, before[begin..].chars().count() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bytes_are_named_with_their_place() {
        for (bytes, begin) in [
            (&b"a = 1\n# f\xfcr"[..], "line 2, column 4: the text is not UTF-8"),
            (b"\xef\xbb\xbf\xc3\xbc\xfc", "line 1, column 2: the text is not UTF-8"),
            (b"\xff\xfea\0\n\0b", "line 2, column 1: the file begins as UTF-16"),
        ] {
            let error = decode(bytes).exact().expect_err("it is invalid").to_string();
            assert!(error.starts_with(begin), "{error}");
        }
        assert_eq!(decode(b"f\xfcr").lossy(), "f\u{fffd}r");
    }
}
