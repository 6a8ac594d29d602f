//! Durations and rates as text.

/// A duration with a unit of its size: `870 ns`, `12.3 µs`, `1.234 ms`, `2.500 s`.
pub fn duration(ns: i64) -> String {
    let value = ns as f64;
    match ns.unsigned_abs() {
        0..1_000 => format!("{ns} ns"),
        // From 999.95 µs on the text would be 1000.0 µs.
        1_000..999_950 => format!("{:.1} µs", value / 1e3),
        999_950..999_999_500 => format!("{:.3} ms", value / 1e6),
        _ => format!("{:.3} s", value / 1e9),
    }
}

/// Milliseconds with three decimals, for the columns of a table: `7.612 ms`, `-0.004 ms`.
pub fn milliseconds(ns: i64) -> String {
    format!("{:.3} ms", ns as f64 / 1e6)
}

/// Megabytes a second: `25.3 MB/s`; `-` if no time has passed.
pub fn rate(bytes: u64, ns: i64) -> String {
    match ns > 0 {
        true => format!("{:.1} MB/s", bytes as f64 * 1e3 / ns as f64),
        false => "-".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_well() {
        for (ns, text) in [
            (0, "0 ns"),
            (999, "999 ns"),
            (1_000, "1.0 µs"),
            (66_049, "66.0 µs"),
            (999_949, "999.9 µs"),
            (999_950, "1.000 ms"),
            (1_234_567, "1.235 ms"),
            (-7_500_000, "-7.500 ms"),
            (999_999_499, "999.999 ms"),
            (999_999_500, "1.000 s"),
            (61_250_000_000, "61.250 s"),
            (i64::MIN, "-9223372036.855 s"),
        ] {
            assert_eq!(duration(ns), text);
        }
        assert_eq!(milliseconds(-4_000), "-0.004 ms");
    }

    #[test]
    fn rates_read_well() {
        assert_eq!(rate(15_196_160, 600_000_000), "25.3 MB/s");
        assert_eq!(rate(15_196_160, 0), "-");
    }
}
