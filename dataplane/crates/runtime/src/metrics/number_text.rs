//! Numbers, sizes and durations as texts show them.

use sluice_base::measure::histogram::{LONGEST_NS, three_digits};

/// 1234567 as `1,234,567`.
pub fn grouped(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number in at most three digits and a unit of its size.
pub fn scaled(value: f64, step: f64, units: [&str; 5]) -> String {
    let (mut value, mut at) = (value, 0);
    while value >= step && at < units.len() - 1 {
        value /= step;
        at += 1;
    }
    let digits = usize::from(value < 10.0 && at > 0);
    format!("{value:.digits$} {}", units[at]).trim_end().to_string()
}

/// A duration in seconds, minutes, hours or days.
pub fn lasting(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// A percentile or an edge of a histogram. The last bucket has no upper edge.
pub fn bucketed(ns: i64) -> String {
    match ns {
        LONGEST_NS.. => format!("> {}", nanos(LONGEST_NS)),
        ..0 if ns <= -LONGEST_NS => format!("< {}", nanos(-LONGEST_NS)),
        _ => rounded(ns),
    }
}

/// A time with three digits, such as `1.72 ms`.
fn rounded(ns: i64) -> String {
    let ns = three_digits(ns);
    let digits = ns.unsigned_abs().max(1).ilog10() as usize;
    let (unit, name) = [(1.0, "ns"), (1e3, "µs"), (1e6, "ms"), (1e9, "s")][(digits / 3).min(3)];
    let decimals = if (3..12).contains(&digits) { 2 - digits % 3 } else { 0 };
    format!("{:.decimals$} {name}", ns as f64 / unit)
}

/// Nanoseconds in the unit that reads best.
pub fn nanos(ns: i64) -> String {
    // A value that would be rounded to 1000.0 takes the next unit.
    let (unit_ns, unit) = match ns.unsigned_abs() {
        0..1_000 => return format!("{ns} ns"),
        1_000..999_950 => (1e3, "µs"),
        999_950..999_950_000 => (1e6, "ms"),
        999_950_000..120_000_000_000 => (1e9, "s"),
        120_000_000_000..7_200_000_000_000 => (60e9, "min"),
        7_200_000_000_000..172_800_000_000_000 => (3_600e9, "h"),
        172_800_000_000_000..63_115_200_000_000_000 => (86_400e9, "days"),
        _ => (365.25 * 86_400e9, "years"),
    };
    format!("{:.1} {unit}", ns as f64 / unit_ns)
}

/// The distance of one clock from another, which the caller names: `400.0 ms behind`.
pub fn ahead_or_behind(ns: i64) -> String {
    format!("{} {}", nanos(ns.saturating_abs()), if ns < 0 { "behind" } else { "ahead of" })
}

/// The rate of so many bytes within a time, such as `1.25 Gbit/s`.
pub fn bit_rate(bytes: u64, within_ns: i64) -> String {
    match 8.0 * bytes as f64 / within_ns as f64 {
        gigabits @ 1.0.. => format!("{gigabits:.2} Gbit/s"),
        gigabits => format!("{:.1} Mbit/s", 1e3 * gigabits),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nanoseconds_read_well() {
        for (ns, text) in [
            (-50, "-50 ns"),
            (25_000, "25.0 µs"),
            (20_000_000, "20.0 ms"),
            (-3_600_000_000_000, "-60.0 min"),
            (5_128_900, "5.1 ms"),
            (999_950, "1.0 ms"),
            (259_200_000_000_000, "3.0 days"),
            (1_798_731_360_000_000_000, "57.0 years"),
            (i64::MIN, "-292.3 years"),
        ] {
            assert_eq!(nanos(ns), text);
        }
        assert_eq!(
            [999, 1_528, -17_981, 999_600, 1_713_647].map(bucketed),
            ["999 ns", "1.53 µs", "-18.0 µs", "1.00 ms", "1.71 ms"]
        );
        // The last bucket has no upper edge.
        for (ns, text) in [(LONGEST_NS / 2, "2200 s"), (LONGEST_NS, "> 73.3 min"), (-86_400 << 40, "< -73.3 min")] {
            assert_eq!(bucketed(ns), text);
        }
    }
}
