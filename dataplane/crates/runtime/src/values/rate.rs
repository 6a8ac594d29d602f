//! Rates per second: `250`, `100k`, `1.5m`, `20k/s`.

use super::number::has_comma;
use super::shown;

/// Text that can follow a rate without changing it.
const PER_SECOND: [&str; 4] = ["per second", "/sec", "/s", "pps"];
/// k, M and G, also as small or capital letters: a thousandth of a message makes no sense.
const FACTORS: [(char, f64); 3] = [('k', 1e3), ('m', 1e6), ('g', 1e9)];

/// Reads a rate per second: `250`, `100k`, `1.5m`, `20k/s`.
pub fn rate(text: &str) -> Result<f64, String> {
    let wrong = |why: &str| {
        format!("{} is not a rate{why}; write for example \"250\", \"100k\" or \"1.5m\" (per second)", shown(text))
    };
    let lower = text.trim().to_ascii_lowercase();
    let number = PER_SECOND.iter().find_map(|suffix| lower.strip_suffix(suffix)).unwrap_or(&lower).trim_end();
    if number.contains('/') {
        return Err(wrong(" (it is not per second)"));
    }
    if has_comma(number) {
        return Err(wrong(" (a comma can be a fraction or thousands)"));
    }
    let factor = FACTORS.iter().find_map(|(name, factor)| Some((number.strip_suffix(*name)?, *factor)));
    let (number, factor) = factor.unwrap_or((number, 1.0));
    let number = number.trim_end();
    // As in Rust and TOML: only between digits.
    let grouped = number.split('_').all(|part| part.starts_with(|c: char| c.is_ascii_digit()) || part == number);
    let rate: f64 = number.replace('_', "").parse().map_err(|_| wrong(""))?;
    let rate = rate * factor;
    if grouped && rate.is_finite() && rate > 0.0 { Ok(rate) } else { Err(wrong("")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rates_take_k_and_m() {
        for (text, rate_of) in [
            ("100k", 100_000.0),
            ("1.5M", 1_500_000.0),
            ("1.5 m", 1_500_000.0),
            ("20k/s", 20_000.0),
            ("20 kpps", 20_000.0),
            ("10_000", 10_000.0),
            ("1e3", 1_000.0),
            ("2 per second", 2.0),
        ] {
            assert_eq!(rate(text), Ok(rate_of), "{text}");
        }
        for bad in ["", "0", "-5", "x", "inf", "nan", "1,000", "5/min", "_5", "5__0", "1e400", "5x"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_number_is_its_own_rate(number in 1..u32::MAX) {
            prop_assert_eq!(rate(&number.to_string()), Ok(f64::from(number)));
            prop_assert_eq!(rate(&format!("{number}k")), Ok(f64::from(number) * 1e3));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9._kmgps/e -]{0,40}|\\PC{0,40}") {
            prop_assert!(rate(&text).is_ok_and(|rate| rate > 0.0) || rate(&text).is_err());
        }
    }
}
