//! Percentiles by nearest rank, from every sample or from a histogram.

use hdrhistogram::Histogram;
use serde_json::{Value, json};

/// An empty histogram of times: up to an hour in ns, to three digits. Recording into it never allocates.
pub fn time_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 3_600_000_000_000, 3).expect("the bounds are in order")
}

/// A percentile, in parts per thousand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Percent(u16);

impl Percent {
    pub const P50: Percent = Percent(500);
    pub const P90: Percent = Percent(900);
    pub const P99: Percent = Percent(990);
    pub const P999: Percent = Percent(999);
    pub const MAX: Percent = Percent(1_000);

    /// 1 to 100; `None` for another number.
    pub fn new(percent: u8) -> Option<Percent> {
        (1..=100).contains(&percent).then_some(Percent(10 * u16::from(percent)))
    }

    /// Its place among `count` sorted samples. Panics without samples.
    pub fn index(self, count: usize) -> usize {
        assert!(count > 0, "a percentile of no samples");
        // 128 bits: no count overflows.
        (u128::from(self.0) * count as u128).div_ceil(1_000) as usize - 1
    }
}

impl std::fmt::Display for Percent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            Percent::MAX => f.write_str("max"),
            Percent(part) => write!(f, "p{}", f64::from(part) / 10.0),
        }
    }
}

/// Samples, sorted: each percentile is a value that was measured.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Distribution(Vec<i64>);

impl FromIterator<i64> for Distribution {
    fn from_iter<I: IntoIterator<Item = i64>>(samples: I) -> Distribution {
        let mut sorted: Vec<i64> = samples.into_iter().collect();
        sorted.sort_unstable();
        Distribution(sorted)
    }
}

impl Distribution {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The sample at a percentile; `None` without samples.
    pub fn at(&self, percent: Percent) -> Option<i64> {
        (!self.0.is_empty()).then(|| self.0[percent.index(self.0.len())])
    }

    pub fn least(&self) -> Option<i64> {
        self.0.first().copied()
    }

    /// The same samples, each minus `by`.
    pub fn less(&self, by: i64) -> Distribution {
        Distribution(self.0.iter().map(|sample| sample.saturating_sub(by)).collect())
    }
}

/// The percentiles that a report shows, usually in ns. Without samples all are 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Percentiles {
    pub count: u64,
    pub p50: i64,
    pub p90: i64,
    pub p99: i64,
    pub p999: i64,
    pub max: i64,
}

impl From<&Histogram<u64>> for Percentiles {
    fn from(histogram: &Histogram<u64>) -> Percentiles {
        let at = |quantile| histogram.value_at_quantile(quantile) as i64;
        let (p50, p90, p99, p999) = (at(0.5), at(0.9), at(0.99), at(0.999));
        Percentiles { count: histogram.len(), p50, p90, p99, p999, max: histogram.max() as i64 }
    }
}

impl From<&Distribution> for Percentiles {
    fn from(samples: &Distribution) -> Percentiles {
        let [p50, p90, p99, p999, max] = [Percent::P50, Percent::P90, Percent::P99, Percent::P999, Percent::MAX]
            .map(|percent| samples.at(percent).unwrap_or(0));
        Percentiles { count: samples.count() as u64, p50, p90, p99, p999, max }
    }
}

impl Percentiles {
    pub fn json(&self) -> Value {
        json!({"count": self.count, "p50": self.p50, "p90": self.p90, "p99": self.p99, "p999": self.p999, "max": self.max})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_rank_is_taken() {
        // count, percent, index
        for (count, percent, index) in [
            (1, 1, 0),
            (1, 50, 0),
            (1, 100, 0),
            (2, 50, 0),
            (2, 51, 1),
            (3, 50, 1),
            (4, 50, 1),
            (10, 90, 8),
            (10, 91, 9),
            (10, 99, 9),
            (99, 99, 98),
            (100, 1, 0),
            (100, 50, 49),
            (100, 99, 98),
            (100, 100, 99),
            (101, 99, 99),
            (1_000, 99, 989),
            (1_001, 99, 990),
        ] {
            let rank = Percent::new(percent).expect("a percentage");
            assert_eq!(rank.index(count), index, "p{percent} of {count}");
        }
        assert_eq!(Percent::new(0), None);
        assert_eq!(Percent::new(101), None);
        assert_eq!(Percent::MAX.index(usize::MAX), usize::MAX - 1);
        assert_eq!(format!("{} {} {}", Percent::P99, Percent::P999, Percent::MAX), "p99 p99.9 max");
    }

    #[test]
    fn a_percentile_is_a_sample() {
        let distribution: Distribution = [30, -10, 20].into_iter().collect();
        let at = |percent| distribution.at(percent).expect("samples");
        assert_eq!([Percent::P50, Percent::P90, Percent::P99, Percent::MAX].map(at), [20, 30, 30, 30]);
        assert_eq!(distribution.least(), Some(-10));
        assert_eq!(distribution.less(20).at(Percent::P50), Some(0));
        assert_eq!(Distribution::default().at(Percent::P50), None);
    }

    #[test]
    fn samples_and_histograms_agree() {
        let expected = Percentiles { count: 1_000, p50: 500, p90: 900, p99: 990, p999: 999, max: 1_000 };
        let samples: Distribution = (1..=1_000).rev().collect();
        assert_eq!(Percentiles::from(&samples), expected);
        let mut histogram = time_histogram();
        (1..=1_000).for_each(|ns| histogram.saturating_record(ns));
        assert_eq!(Percentiles::from(&histogram), expected);
        assert_eq!(Percentiles::from(&Distribution::default()), Percentiles::default());
        assert_eq!(Percentiles::from(&time_histogram()), Percentiles::default());
    }
}
