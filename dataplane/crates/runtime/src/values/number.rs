//! Decimal numbers at the beginning of a text: `250`, `1_000_000`, `1.5`, `.5`. Whole numbers in hexadecimal: `0x40000`.

/// The most digits after the point. A unit is below 10^18, so further digits are less than one.
const FRACTION_MAX: usize = 18;

/// A decimal number, exact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Decimal {
    /// The digits before the point.
    pub whole: u64,
    /// The digits after it, as a number of 10^-`digits`.
    fraction: u64,
    digits: u32,
    pub point: bool,
}

impl Decimal {
    /// The number times `unit`, without a fraction.
    pub fn times(self, unit: u64) -> u128 {
        let rest = u128::from(self.fraction) * u128::from(unit) / 10_u128.pow(self.digits);
        u128::from(self.whole) * u128::from(unit) + rest
    }

    /// Whether the number times `unit` has no fraction.
    pub fn is_whole(self, unit: u64) -> bool {
        (u128::from(self.fraction) * u128::from(unit)).is_multiple_of(10_u128.pow(self.digits))
    }

    /// The value of the last digit, at least 1.
    pub fn step(self, unit: u64) -> u64 {
        (unit / 10_u64.pow(self.digits)).max(1)
    }
}

/// The number at the beginning of `text`, and the text after it. `None` if there is no number, or it has more than 64 bits.
pub(super) fn decimal(text: &str) -> Option<(Decimal, &str)> {
    let (whole, rest) = digits(text);
    let (fraction, rest, point) = match rest.strip_prefix('.') {
        Some(behind) => {
            let (fraction, rest) = digits(behind);
            (fraction, rest, true)
        }
        None => ("", rest, false),
    };
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let plain = |digits: &str| digits.bytes().filter(|byte| *byte != b'_').map(char::from).collect::<String>();
    let mut fraction = plain(fraction);
    fraction.truncate(FRACTION_MAX);
    let number = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse().ok() };
    let (whole, digits) = (number(&plain(whole))?, fraction.len() as u32);
    Some((Decimal { whole, fraction: number(&fraction)?, digits, point }, rest))
}

/// A text that is a whole number in hexadecimal.
pub(super) fn hexadecimal(text: &str) -> Option<u64> {
    let digits = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"))?;
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    u64::from_str_radix(digits, 16).ok().filter(|_| is_plain)
}

/// Digits, and `_` between two of them.
fn digits(text: &str) -> (&str, &str) {
    let bytes = text.as_bytes();
    let digit = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_digit);
    let mut end = 0;
    while digit(end) || (end > 0 && bytes.get(end) == Some(&b'_') && digit(end - 1) && digit(end + 1)) {
        end += 1;
    }
    text.split_at(end)
}

/// Whether a text has a comma between digits. Its meaning is unclear: `1,500` can be 1.5 or 1500.
pub(super) fn has_comma(text: &str) -> bool {
    text.as_bytes().windows(3).any(|three| three[1] == b',' && three[0].is_ascii_digit() && three[2].is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_exact() {
        fn times(text: &str, unit: u64) -> Option<(u128, &str)> {
            decimal(text).map(|(number, rest)| (number.times(unit), rest))
        }
        assert_eq!(times("1_000_000x", 1), Some((1_000_000, "x")));
        assert_eq!(times("1.5TB", 1_000), Some((1_500, "TB")));
        assert_eq!(times(".5", 10), Some((5, "")));
        assert_eq!(times("1.", 10), Some((10, "")));
        assert_eq!(times("0.333333333333333333333h", 3_600_000_000_000), Some((1_199_999_999_999, "h")));
        assert_eq!(times("18446744073709551615", u64::MAX), Some((u128::from(u64::MAX).pow(2), "")));
        assert_eq!(times("1__0", 1), Some((1, "__0")));
        for none in ["", ".", "_1", "x", "-1", "18446744073709551616"] {
            assert_eq!(times(none, 1), None, "{none}");
        }
    }

    #[test]
    fn hexadecimal_numbers_are_whole_texts() {
        assert_eq!([hexadecimal("0x40000"), hexadecimal("0XfF")], [Some(262_144), Some(255)]);
        for none in ["", "10", "0x", "0x+1", "0x1g", "0x1.5", "0x1 KiB", "0x10000000000000000"] {
            assert_eq!(hexadecimal(none), None, "{none}");
        }
    }
}
