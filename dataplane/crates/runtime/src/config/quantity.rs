//! The parsers of durations, sizes and rates, with the names of earlier releases.

pub use crate::values::{Bytes, Span};

/// Reads a duration, as [`crate::values::duration`].
pub fn parse_duration(text: &str) -> Result<Span, String> {
    crate::values::duration(text)
}

/// Reads a number of bytes, as [`crate::values::size`].
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    crate::values::size(text)
}

/// Reads a rate per second, as [`crate::values::rate`].
pub fn parse_rate(text: &str) -> Result<f64, String> {
    crate::values::rate(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn sizes_read_and_print() {
        for (text, bytes) in
            [("64KiB", 65_536), ("1GiB", 1 << 30), ("5TB", 5_000_000_000_000), ("7", 7), ("3 mb", 3_000_000)]
        {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        assert_eq!(Bytes(1 << 20).to_string(), "1MiB");
        assert_eq!(Bytes(1_500).to_string(), "1500B");
        for bad in ["", "MiB", "-1", "1XB", "99999999999TiB"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations_of_a_command_line_are_gos_and_ours() {
        for (text, nanos) in [
            ("7500us", 7_500_000_u64),
            ("15ms", 15_000_000),
            ("600ms", 600_000_000),
            ("1s", 1_000_000_000),
            ("1.5s", 1_500_000_000),
            (".5ms", 500_000),
            ("1.ms", 1_000_000),
            ("1h2m0.5s", 3_720_500_000_000),
            ("3\u{b5}s", 3_000),
            ("3\u{3bc}s", 3_000),
            ("1.9ns", 1),
            ("0.333333333333333333333h", 1_199_999_999_999),
            ("0", 0),
            ("0s", 0),
            ("+5ms", 5_000_000),
            ("1day", 86_400_000_000_000),
            ("2 min", 120_000_000_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Span(Duration::from_nanos(nanos))), "{text}");
        }
        for (text, part) in [
            ("-5ms", "is negative: write 0s or more"),
            ("-0.5s", "is negative"),
            ("", "is not a duration"),
            ("-", "is not a duration"),
            ("5", "is not a duration"),
            ("ms", "is not a duration"),
            (".s", "is not a duration"),
            ("1.2.3s", "is not a duration"),
            ("5 parsecs", "is not a duration"),
            ("99999999999999999999h", "is not a duration"),
        ] {
            let error = parse_duration(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn rates_take_k_and_m() {
        assert_eq!(parse_rate("100k"), Ok(100_000.0));
        assert_eq!(parse_rate("1.5M"), Ok(1_500_000.0));
        for bad in ["", "0", "-5", "x", "inf"] {
            assert!(parse_rate(bad).is_err(), "{bad}");
        }
    }
}
