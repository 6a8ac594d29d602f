//! Sizes: `10G`, `1.5TB`, `64KiB`, `1_000_000`, `0x40000`. K, M, G are powers of 1,000; Ki, Mi, Gi are powers of 1,024.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::number::{decimal, has_comma, hexadecimal};
use super::shown;

/// A number of bytes, written `"64KiB"`, `"1GiB"`, `"5TB"`, or a bare number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Bytes(pub u64);

/// Units, largest first, so that the shortest exact text wins.
const UNITS: [(&str, u64); 11] = [
    ("PiB", 1 << 50),
    ("PB", 1_000_000_000_000_000),
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    ("B", 1),
];

/// Reads a number of bytes.
pub fn size(text: &str) -> Result<u64, String> {
    let wrong =
        |why: &str| format!("{} is not a size{why}; write for example \"64KiB\", \"1GiB\" or \"5TB\"", shown(text));
    let plain = text.trim();
    if plain.starts_with('-') {
        return Err(wrong(" (it is negative)"));
    }
    if has_comma(plain) {
        return Err(wrong(" (a comma can be a fraction or thousands: write 1.5GB, or 1500 without a comma)"));
    }
    if let Some(bytes) = hexadecimal(plain) {
        return Ok(bytes);
    }
    let (number, unit) = match decimal(plain) {
        Some(found) => found,
        None if plain.starts_with(|c: char| c.is_ascii_digit()) => return Err(wrong(" (it is too large)")),
        None => return Err(wrong("")),
    };
    let unit = unit.trim();
    let factor = match unit {
        "" => 1,
        _ => factor(unit).ok_or_else(|| match unit.to_ascii_lowercase().contains("bit") || unit.ends_with("bps") {
            true => wrong(" (it is in bits)"),
            false => wrong(""),
        })?,
    };
    if factor == 1 && number.point {
        return Err(wrong(" (it is not a whole number of bytes)"));
    }
    u64::try_from(number.times(factor)).map_err(|_| wrong(" (it is too large)"))
}

/// The bytes of a unit, with or without its B, in any case.
fn factor(unit: &str) -> Option<u64> {
    if unit.eq_ignore_ascii_case("byte") || unit.eq_ignore_ascii_case("bytes") {
        return Some(1);
    }
    let short = |name: &str| name.len() > 1 && name.trim_end_matches('B').eq_ignore_ascii_case(unit);
    UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit) || short(name)).map(|(_, factor)| *factor)
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, unit) =
            UNITS.iter().find(|(_, unit)| self.0 >= *unit && self.0.is_multiple_of(*unit)).unwrap_or(&("B", 1));
        write!(f, "{}{name}", self.0 / unit)
    }
}

impl FromStr for Bytes {
    type Err = String;

    fn from_str(text: &str) -> Result<Bytes, String> {
        size(text).map(Bytes)
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "must be a size in quotes, for example \"64KiB\", or a number of bytes")]
        enum Either {
            Number(u64),
            Text(String),
        }
        match Either::deserialize(deserializer)? {
            Either::Number(number) => Ok(Bytes(number)),
            Either::Text(text) => size(&text).map(Bytes).map_err(D::Error::custom),
        }
    }
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn sizes_read_as_people_write_them() {
        for (text, bytes) in [
            ("10G", 10_000_000_000),
            ("1.5TB", 1_500_000_000_000),
            ("64KiB", 65_536),
            ("64 KiB", 65_536),
            ("64ki", 65_536),
            ("64\u{a0}KiB", 65_536),
            ("1_000_000", 1_000_000),
            ("500k", 500_000),
            ("500K", 500_000),
            ("2Ti", 2 << 40),
            ("0.5MiB", 524_288),
            ("3 mb", 3_000_000),
            ("7 bytes", 7),
            ("0B", 0),
            ("0x40000", 262_144),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for (text, part) in [
            ("", "is not a size"),
            ("MiB", "is not a size"),
            ("-1", "it is negative"),
            ("1XB", "is not a size"),
            ("1.5", "not a whole number of bytes"),
            ("1,500", "a comma can be a fraction or thousands"),
            ("10Gbit", "it is in bits"),
            ("99999999999TiB", "too large"),
            ("18446744073709551616", "too large"),
            ("80%", "is not a size"),
            ("0x10KiB", "is not a size"),
        ] {
            let error = size(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_printed_size_reads_as_itself(bytes: u64, shift in 0..64_u32) {
            let bytes = Bytes(bytes >> shift << (shift / 2));
            prop_assert_eq!(bytes.to_string().parse(), Ok(bytes));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9._kKMGTPiB -]{0,40}|\\PC{0,40}") {
            let _ = size(&text);
        }
    }
}
