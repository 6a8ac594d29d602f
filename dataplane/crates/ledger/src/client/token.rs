//! A client's token: read from a file and sent as `Authorization: Bearer …`.

use std::io::Read;
use std::path::{Path, PathBuf};

use sluice_base::text_file;

/// Longest token file. A token is one line, and a signed one has a few KiB.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Why a token file is refused.
#[derive(Debug, thiserror::Error)]
pub enum BearerError {
    /// The file cannot be read.
    #[error("token file {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error.
        source: std::io::Error,
    },
    /// The file has no token.
    #[error("token file {}: {what}: the token must be its first line that is neither empty nor a # comment", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The reason.
        what: &'static str,
    },
}

/// Reads the token in a file. Returns the value of the `Authorization` field.
///
/// # Errors
/// See [`BearerError`]. No message contains a part of the token.
pub fn read(path: &Path) -> Result<String, BearerError> {
    let failed = |source| BearerError::Read { path: path.into(), source };
    let wrong = |what| BearerError::Content { path: path.into(), what };
    let mut bytes = Vec::new();
    let mut file = std::fs::File::open(path).map_err(failed)?.take(FILE_BYTES_MAX + 1);
    file.read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(wrong("it is longer than 64 KiB"));
    }

    // A comment can have any bytes. A token with an invalid one is not ASCII.
    let text = text_file::decode(&bytes).lossy();
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let token = lines.next().ok_or_else(|| wrong("it is empty"))?;
    match token.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(format!("Bearer {token}")),
        false => Err(wrong("its token has a space, a control character or a non-ASCII character")),
    }
}

/// As [`read`], for a new connection. `None`: the old token stays, because the file is being replaced or is a pipe.
pub(crate) fn read_again(path: &Path) -> Option<String> {
    path.is_file().then(|| read(path).ok())?
}

/// Whether a text can be the value of a header field.
pub fn is_field_value(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ' || byte == b'\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_with_text_is_the_token() {
        let folder = tempfile::tempdir().expect("room");
        let path = folder.path().join("token");
        for (text, expected) in [
            ("secret", Some("Bearer secret")),
            ("\u{feff}secret\r\n", Some("Bearer secret")),
            ("# ours\n\n  a.b-c~1+/=  \nother\n", Some("Bearer a.b-c~1+/=")),
            ("", None),
            ("# only\n", None),
            ("two words", None),
            ("t\u{e9}", None),
            ("a\u{1}b", None),
        ] {
            std::fs::write(&path, text).expect("written");
            assert_eq!(read(&path).ok().as_deref(), expected, "{text:?}");
        }
        std::fs::write(&path, vec![b'x'; 65 << 10]).expect("written");
        let error = read(&path).expect_err("too long").to_string();
        assert!(error.contains("longer than 64 KiB") && !error.contains("xx"), "{error}");
        assert!(read(&folder.path().join("none")).is_err());
        assert!(is_field_value("Bearer x") && !is_field_value("Bearer x\r\nHost: y"));
    }
}
