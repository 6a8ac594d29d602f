//! Reads the text of a configuration. Finds characters that only look like those of TOML.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use sluice_base::text_file::{self, InvalidText, place};

use crate::config::finding::Finding;

/// Longest configuration in bytes: enough for thousands of feeds.
pub(crate) const TEXT_MAX: u64 = 4 << 20;
/// The most characters that are reported: the others have the same cause.
const FOREIGN_MAX: usize = 16;

/// Why the text cannot be read.
pub enum Unread {
    /// The file.
    Io(io::Error),
    /// Its encoding is wrong, with the position.
    Encoding(Finding),
}

/// Reads a configuration; `-` is standard input. Never waits for the writer of a pipe, and never reads more than the limit.
pub fn read(path: &Path) -> Result<String, Unread> {
    let bytes = match path == Path::new("-") {
        true => limited(io::stdin().lock()),
        false => file(path),
    };
    text(&bytes.map_err(Unread::Io)?)
}

fn file(path: &Path) -> io::Result<Vec<u8>> {
    let kind = fs::metadata(path)?.file_type();
    // A pipe that was opened for this process has a writer. A pipe in a directory may never get one.
    let own = ["/dev/stdin", "/dev/fd/", "/proc/self/fd/"].iter().any(|of| path.to_string_lossy().starts_with(of));
    if kind.is_fifo() && !own {
        return Err(io::Error::other("is a pipe: name a file, or give the text on standard input with \"-\""));
    }
    if kind.is_socket() {
        return Err(io::Error::other("is a socket: name a file"));
    }
    limited(File::open(path)?)
}

fn limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(TEXT_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > TEXT_MAX {
        let most = TEXT_MAX >> 20;
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("is longer than {most} MiB, the limit for a configuration"),
        ));
    }
    Ok(bytes)
}

fn text(bytes: &[u8]) -> Result<String, Unread> {
    text_file::decode(bytes).exact().map(String::from).map_err(|InvalidText { place, what }| {
        let text = text_file::decode(bytes).lossy();
        // pcapng begins with line breaks only.
        if text.starts_with("\n\r\r\n") || text.bytes().any(|byte| byte < b' ' && !b"\t\n\r".contains(&byte)) {
            return Unread::Io(io::Error::new(ErrorKind::InvalidData, "is not a text file"));
        }
        Unread::Encoding(Finding { key: place, what: what.into() })
    })
}

/// Wrong characters outside of quotes and comments, at most one in each line, with their positions.
pub fn foreign(text: &str) -> Vec<(usize, Finding)> {
    if let Some(at) = text.find('\0') {
        let what = "there is a zero byte, as in UTF-16 without a byte order mark: save the file as UTF-8".into();
        return vec![(at, Finding { key: place(text, at), what })];
    }

    let mut found: Vec<(usize, Finding)> = Vec::new();
    let mut reported_line = None;
    let (mut at, mut line) = (0, 0);
    while let Some(character) = text[at..].chars().next() {
        let rest = &text[at..];
        let skipped = match character {
            '#' => comment(rest),
            '"' | '\'' => quoted(rest, character),
            '\r' if !rest.starts_with("\r\n") => {
                let what = "the line ends with a carriage return only: save the file with Unix line ends".into();
                found.push((at, Finding { key: place(text, at), what }));
                return found;
            }
            _ if character.is_ascii() => 1,
            _ => {
                if reported_line.replace(line) != Some(line) {
                    found.push((at, Finding { key: place(text, at), what: named(character) }));
                }
                character.len_utf8()
            }
        };
        if found.len() == FOREIGN_MAX {
            break;
        }
        line += rest[..skipped].matches('\n').count();
        at += skipped;
    }
    found
}

/// The bytes of a comment: to the end of its line, or to a single carriage return.
fn comment(text: &str) -> usize {
    let line = text.find('\n').unwrap_or(text.len());
    text[..line].trim_end_matches('\r').find('\r').unwrap_or(line)
}

/// The bytes of a text with its quotes. Without a closing quote it ends with the line.
fn quoted(text: &str, quote: char) -> usize {
    let three: String = [quote; 3].iter().collect();
    let (opening, end_of_line) = if text.starts_with(&three) { (three.as_str(), false) } else { (&three[..1], true) };
    let mut at = opening.len();
    while let Some(character) = text[at..].chars().next() {
        if text[at..].starts_with(opening) {
            return at + opening.len();
        }
        if character == '\n' && end_of_line {
            return at;
        }
        at += character.len_utf8();
        // A quote after a backslash does not end the text.
        if character == '\\' && quote == '"' {
            at += text[at..].chars().next().filter(|next| *next != '\n').map_or(0, char::len_utf8);
        }
    }
    text.len()
}

/// Names a character, and what to write instead.
fn named(character: char) -> String {
    let code = format!("U+{:04X}", u32::from(character));
    match character {
        '\u{a0}' | '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => {
            format!("there is a no-break space or another special space ({code}): write a plain space")
        }
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2064}' | '\u{feff}' => {
            format!("there is an invisible character ({code}): remove it")
        }
        '\u{2018}'..='\u{201f}'
        | '\u{ab}'
        | '\u{bb}'
        | '\u{2032}'
        | '\u{2033}'
        | '\u{2039}'
        | '\u{203a}'
        | '\u{b4}' => {
            format!("{character} ({code}) is a typographic quote: write \"")
        }
        '\u{2010}'..='\u{2015}' | '\u{2212}' => format!("{character} ({code}) is a typographic dash: write -"),
        '\u{ff01}'..='\u{ff5e}' => {
            let plain = char::from_u32(u32::from(character) - 0xfee0).unwrap_or('?');
            format!("{character} ({code}) is a full-width character: write {plain}")
        }
        _ => format!("{character} ({code}) is outside of quotes: put the name or the value in quotes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str) -> Vec<String> {
        foreign(text).iter().map(|(_, finding)| finding.to_string()).collect()
    }

    #[test]
    fn only_what_stands_outside_of_quotes_and_comments_is_foreign() {
        let text = "# für\nname = \"ü\\\"ü\" # ü\nother = '''ü\nü''' \nthird = 'ü'\n";
        assert_eq!(message(text), Vec::<String>::new());
        assert_eq!(
            message("a = 1\r\nb =\u{a0}2\n\t“c” = „d“\ne = –5\nü = 1\nf ＝ 1\n\u{200b}g = 1\n"),
            [
                "config line 2, column 4: there is a no-break space or another special space (U+00A0): write a plain space",
                "config line 3, column 2: “ (U+201C) is a typographic quote: write \"",
                "config line 4, column 5: – (U+2013) is a typographic dash: write -",
                "config line 5, column 1: ü (U+00FC) is outside of quotes: put the name or the value in quotes",
                "config line 6, column 3: ＝ (U+FF1D) is a full-width character: write =",
                "config line 7, column 1: there is an invisible character (U+200B): remove it",
            ]
        );
        assert!(message("# a\rb = 2\r")[0].contains("line 1, column 4: the line ends with a carriage return only"));
        assert_eq!(message("# a\r\nb = 2 # b\r\n"), Vec::<String>::new());
        assert!(message("a = 1\rb = 2\r")[0].contains("line 1, column 6: the line ends with a carriage return only"));
        assert!(message("#\0\r\0\n\0")[0].contains("line 1, column 2: there is a zero byte"));
        assert_eq!(message("a = \"open\nb = ü\n").len(), 1);
        assert_eq!(message(&"ü\n".repeat(100)).len(), FOREIGN_MAX);
    }

    #[test]
    fn an_encoding_is_named_with_its_place() {
        let refused = |bytes: &[u8]| match text(bytes) {
            Err(Unread::Encoding(finding)) => finding.to_string(),
            Err(Unread::Io(error)) => error.to_string(),
            Ok(text) => text,
        };
        assert_eq!(refused(b"\xef\xbb\xbfa = 1"), "a = 1");
        assert!(refused(b"a = 1\n# f\xfcr").starts_with("config line 2, column 4: the text is not UTF-8"));
        assert!(refused(b"\xd4\xc3\xb2\xa1\x02\0").contains("not a text file"));
    }
}
