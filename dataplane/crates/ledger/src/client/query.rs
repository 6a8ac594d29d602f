//! The requested range of ledgers: `start` and `end` of a request. Errors have the texts of remote-core-poc's server.

use std::fmt;

use sluice_base::wire::ledger::SEQUENCE_MAX;
pub use sluice_base::wire::query::{decode, first_value};

/// A range of ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    start: u32,
    end: Option<u32>,
}

impl Range {
    /// From the open ledger, or else the next one, without an end.
    pub const TIP: Range = Range { start: 0, end: None };

    /// From `start` to `end`, both included. A `start` of 0 is the newest ledger; an `end` of `None` is no end.
    ///
    /// # Errors
    /// An end that is 0 or before the start, or the highest u32 for either.
    pub fn new(start: u32, end: Option<u32>) -> Result<Range, QueryError> {
        if let Some(sequence) = [Some(start), end].into_iter().flatten().find(|&sequence| sequence > SEQUENCE_MAX) {
            return Err(QueryError::Ceiling { sequence });
        }
        match end {
            Some(0) => Err(QueryError::EndZero),
            Some(end) if end < start => Err(QueryError::Backwards { start, end }),
            _ => Ok(Range { start, end }),
        }
    }

    /// The first ledger; 0 for the newest one.
    pub fn start(&self) -> u32 {
        self.start
    }

    /// The last ledger; `None` without an end.
    pub fn end(&self) -> Option<u32> {
        self.end
    }

    /// Whether it begins with the newest ledger.
    pub fn is_tip(&self) -> bool {
        self.start == 0
    }
}

/// Why a server refuses the range of a request, with status 400.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    /// Not a number of 32 bits.
    #[error("invalid {parameter} parameter {}", Quoted(value))]
    NotANumber {
        /// `start` or `end`.
        parameter: &'static str,
        /// The value.
        value: String,
    },
    /// An end of 0.
    #[error("invalid end parameter: 0")]
    EndZero,
    /// An end before the start.
    #[error("end {end} is before start {start}")]
    Backwards {
        /// The start.
        start: u32,
        /// The end.
        end: u32,
    },
    /// A sequence that is never streamed.
    #[error("ledger {sequence} is the last representable sequence and is not streamable")]
    Ceiling {
        /// The sequence.
        sequence: u32,
    },
}

/// Reads the range from the query of a request, the part after `?`. Only the first value of a parameter counts. Other parameters are
/// ignored. An empty value counts as missing.
///
/// # Errors
/// See [`QueryError`].
pub fn parse(query: &str) -> Result<Range, QueryError> {
    let start = number(query, "start")?.unwrap_or(0);
    let end = number(query, "end")?;
    Range::new(start, end)
}

fn number(query: &str, parameter: &'static str) -> Result<Option<u32>, QueryError> {
    let Some(value) = first_value(query, parameter) else { return Ok(None) };
    if value.trim().is_empty() {
        return Ok(None);
    }
    let digits = value.bytes().all(|byte| byte.is_ascii_digit());
    match value.parse() {
        Ok(number) if digits => Ok(Some(number)),
        _ => Err(QueryError::NotANumber { parameter, value }),
    }
}

/// A value in quotes, printed as remote-core-poc's server does.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"")?;
        for c in self.0.chars() {
            match c {
                '"' | '\\' => write!(f, "\\{c}")?,
                '\n' => f.write_str("\\n")?,
                '\r' => f.write_str("\\r")?,
                '\t' => f.write_str("\\t")?,
                c if u32::from(c) < 0x80 && c.is_control() => write!(f, "\\x{:02x}", u32::from(c))?,
                c if c.is_control() => write!(f, "\\u{:04x}", u32::from(c))?,
                c => write!(f, "{c}")?,
            }
        }
        f.write_str("\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read() {
        let range = |start, end| Range::new(start, end).expect("a range");
        for (query, expected) in [
            ("", Range::TIP),
            ("start=0", Range::TIP),
            ("start=&end=", Range::TIP),
            ("start=%20&end=+", Range::TIP),
            ("start", Range::TIP),
            ("start=7", range(7, None)),
            ("start=7&end=9", range(7, Some(9))),
            ("end=2", range(0, Some(2))),
            ("start=5&end=5", range(5, Some(5))),
            ("token=x%zz&start=7&start=abc", range(7, None)),
            ("st%61rt=%37", range(7, None)),
            ("start=%zz&start=3", range(3, None)),
            ("start=4294967294&end=4294967294", range(SEQUENCE_MAX, Some(SEQUENCE_MAX))),
        ] {
            assert_eq!(parse(query), Ok(expected), "{query:?}");
        }
    }

    #[test]
    fn refusals_have_the_texts_of_remote_core_poc() {
        for (query, text) in [
            ("start=abc", "invalid start parameter \"abc\""),
            ("start=-1", "invalid start parameter \"-1\""),
            ("start=%2B1", "invalid start parameter \"+1\""),
            ("start=4294967296", "invalid start parameter \"4294967296\""),
            ("start=1.5", "invalid start parameter \"1.5\""),
            ("start=1_0", "invalid start parameter \"1_0\""),
            ("start=%20%22%0a1", "invalid start parameter \" \\\"\\n1\""),
            ("end=x", "invalid end parameter \"x\""),
            ("start=1&end=0", "invalid end parameter: 0"),
            ("end=0", "invalid end parameter: 0"),
            ("start=9&end=4", "end 4 is before start 9"),
            ("start=4294967295", "ledger 4294967295 is the last representable sequence and is not streamable"),
            ("start=1&end=4294967295", "ledger 4294967295 is the last representable sequence and is not streamable"),
        ] {
            assert_eq!(parse(query).map_err(|error| error.to_string()), Err(text.into()), "{query:?}");
        }
    }
}
