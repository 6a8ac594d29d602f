//! Counts: `250`, `1_000`, `10k`, `1.5M`, `1e6`, `0x10`.

use super::number::{decimal, has_comma, hexadecimal};
use super::shown;

/// k, M and G in either case: powers of 1,000.
const FACTORS: [(&str, u64); 3] = [("k", 1_000), ("m", 1_000_000), ("g", 1_000_000_000)];
/// Largest exponent of `1e6`: 10^19 is the last power of ten in 64 bits.
const EXPONENT_MAX: u32 = 19;

/// Reads a whole number of things.
pub fn count(text: &str) -> Result<u64, String> {
    let wrong = |why: &str| format!("{} is not a whole number{why}; write for example 1000 or 10k", shown(text));
    let plain = text.trim();
    if plain.starts_with('-') {
        return Err(wrong(" (it is negative)"));
    }
    if has_comma(plain) {
        return Err(wrong(" (a comma can be a fraction or thousands)"));
    }
    if let Some(number) = hexadecimal(plain) {
        return Ok(number);
    }
    let (number, unit) = match decimal(plain) {
        Some(found) => found,
        None if plain.starts_with(|c: char| c.is_ascii_digit()) => return Err(wrong(" (it is too large)")),
        None => return Err(wrong("")),
    };
    let factor = factor(unit.trim()).ok_or_else(|| wrong(""))?;
    if !number.is_whole(factor) {
        return Err(wrong(" (it has a fraction)"));
    }
    u64::try_from(number.times(factor)).map_err(|_| wrong(" (it is too large)"))
}

fn factor(unit: &str) -> Option<u64> {
    if unit.is_empty() {
        return Some(1);
    }
    if let Some(exponent) = unit.strip_prefix(['e', 'E']) {
        let exponent = exponent.parse().ok().filter(|exponent| *exponent <= EXPONENT_MAX)?;
        return Some(10_u64.pow(exponent));
    }
    FACTORS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).map(|(_, factor)| *factor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn counts_read_as_people_write_them() {
        for (text, number) in [
            ("250", 250),
            ("1_000", 1_000),
            ("1k", 1_000),
            ("10K", 10_000),
            ("1.5M", 1_500_000),
            ("2 g", 2_000_000_000),
            ("1e6", 1_000_000),
            ("2.5e3", 2_500),
            ("1.0", 1),
            ("0", 0),
            ("0x10", 16),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(count(text), Ok(number), "{text}");
        }
        for (text, part) in [
            ("", "write for example 1000 or 10k"),
            ("many", "write for example 1000 or 10k"),
            ("5x", "write for example 1000 or 10k"),
            ("1e99", "write for example 1000 or 10k"),
            ("-5", "it is negative"),
            ("1,000", "a comma can be a fraction or thousands"),
            ("1.5", "it has a fraction"),
            ("1.0005k", "it has a fraction"),
            ("99999999999G", "it is too large"),
            ("99999999999999999999", "it is too large"),
        ] {
            let error = count(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_number_reads_as_itself(number: u64, thousands: u32) {
            prop_assert_eq!(count(&number.to_string()), Ok(number));
            prop_assert_eq!(count(&format!("{thousands}k")), Ok(u64::from(thousands) * 1_000));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9._,kKmMgGeE -]{0,40}|\\PC{0,40}") {
            let _ = count(&text);
        }
    }
}
