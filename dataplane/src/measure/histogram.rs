//! A signed histogram of nanoseconds with logarithmic buckets, cheap enough for every packet.

use std::borrow::Borrow;

/// log2 of the buckets per power of two: 8, so a bucket is at most 12.5 % wide.
const SUB_BITS: u32 = 3;
/// Buckets per power of two.
const SUB: usize = 1 << SUB_BITS;
/// Magnitudes from 2^42 ns (73 minutes) on share the last bucket: no A/B lead or latency of a live feed is longer.
const BITS_MAX: u32 = 42;
/// The beginning of the last bucket: a percentile or an edge with this value only means "longer". Samples count with at most
/// this much in the mean.
pub const LONGEST_NS: i64 = 1 << BITS_MAX;
/// Buckets of one sign: the values 0–7 exactly, then 8 for each power of two from 2^3 to 2^41, then the last.
const SIGN_BUCKETS: usize = SUB + (BITS_MAX - SUB_BITS) as usize * SUB + 1;
/// Samples that are added to the buckets together. With this number a histogram without its buckets has 64 bytes.
const BATCH: usize = 15;

/// Counts of signed nanoseconds. It has a fixed size, and recording a value needs only a few instructions.
#[derive(Clone, Debug)]
pub struct Histogram {
    /// Negative magnitudes first (index 0 is −1 ns's bucket family), then the others.
    counts: Box<[u64; 2 * SIGN_BUCKETS]>,
    minimum: i64,
    maximum: i64,
    /// Sum of the samples, each cut to ±2^42: two million of the longest fit.
    sum: i64,
    /// Buckets of the newest samples, which `counts` does not have yet. With hundreds of histograms, `counts` is not in the cache.
    batch: [u16; BATCH],
    batched: u16,
}

/// The summary of a histogram, for reports. All values are in ns; without samples they are 0.
#[derive(Clone, Copy, PartialEq, Debug, Default, serde::Serialize)]
pub struct Summary {
    pub samples: u64,
    pub negative: u64,
    /// Smallest sample, exact.
    pub min_ns: i64,
    /// Median, exact to 12.5 % (the lower edge of its bucket), like the other percentiles.
    pub p50_ns: i64,
    /// 90th percentile.
    pub p90_ns: i64,
    /// 99th percentile.
    pub p99_ns: i64,
    /// 99.9th percentile.
    pub p999_ns: i64,
    /// Largest sample, exact.
    pub max_ns: i64,
    /// Mean, of samples cut to ±73 minutes.
    pub mean_ns: i64,
}

impl Default for Histogram {
    fn default() -> Self {
        Histogram::new()
    }
}

impl Histogram {
    /// An empty histogram; allocates its 5 KiB here and never again.
    pub fn new() -> Histogram {
        let counts = Box::new([0; 2 * SIGN_BUCKETS]);
        Histogram { counts, minimum: i64::MAX, maximum: i64::MIN, sum: 0, batch: [0; BATCH], batched: 0 }
    }

    /// Empties it.
    pub fn clear(&mut self) {
        self.counts.fill(0);
        (self.minimum, self.maximum, self.sum, self.batched) = (i64::MAX, i64::MIN, 0, 0);
    }

    /// Counts one sample.
    #[inline(always)]
    pub fn record(&mut self, value_ns: i64) {
        let place = bucket(value_ns.unsigned_abs()) + if value_ns < 0 { 0 } else { SIGN_BUCKETS };
        match self.batch.get_mut(usize::from(self.batched)) {
            Some(free) => (*free, self.batched) = (place as u16, self.batched + 1),
            None => self.add_batch(place),
        }
        // Branches are faster than `min` and `max` here: new extremes are rare, so two writes are usually skipped.
        if value_ns < self.minimum {
            self.minimum = value_ns;
        }
        if value_ns > self.maximum {
            self.maximum = value_ns;
        }
        self.sum = self.sum.wrapping_add(value_ns.clamp(-LONGEST_NS, LONGEST_NS));
    }

    #[inline(never)]
    fn add_batch(&mut self, newest: usize) {
        self.batch.iter().for_each(|&place| self.counts[usize::from(place)] += 1);
        self.counts[newest] += 1;
        self.batched = 0;
    }

    fn all_counts(&self) -> [u64; 2 * SIGN_BUCKETS] {
        let mut counts = *self.counts;
        self.batch[..usize::from(self.batched)].iter().for_each(|&place| counts[usize::from(place)] += 1);
        counts
    }

    pub fn samples(&self) -> u64 {
        self.counts.iter().sum::<u64>() + u64::from(self.batched)
    }

    /// The non-empty buckets in ascending order of value: (edge nearest zero in ns, count).
    pub fn buckets(&self) -> impl Iterator<Item = (i64, u64)> + '_ {
        filled(self.all_counts())
    }

    /// Percentiles and extremes.
    pub fn summary(&self) -> Summary {
        let samples = self.samples();
        if samples == 0 {
            return Summary::default();
        }
        let counts = self.all_counts();
        let percentile = |permille: u64| {
            let rank = (u128::from(samples) * u128::from(permille)).div_ceil(1000).max(1) as u64;
            let mut seen = 0;
            filled(&counts)
                .find_map(|(value, count)| {
                    seen += count;
                    (seen >= rank).then_some(value.clamp(self.minimum, self.maximum))
                })
                .unwrap_or(self.maximum)
        };
        Summary {
            samples,
            negative: counts[..SIGN_BUCKETS].iter().sum(),
            min_ns: self.minimum,
            p50_ns: percentile(500),
            p90_ns: percentile(900),
            p99_ns: percentile(990),
            p999_ns: percentile(999),
            max_ns: self.maximum,
            mean_ns: self.sum / samples as i64,
        }
    }
}

fn filled(counts: impl Borrow<[u64; 2 * SIGN_BUCKETS]>) -> impl Iterator<Item = (i64, u64)> {
    let value = |place| if place < SIGN_BUCKETS { -edge(place) } else { edge(place - SIGN_BUCKETS) };
    (0..SIGN_BUCKETS).rev().chain(SIGN_BUCKETS..2 * SIGN_BUCKETS).filter_map(move |place| {
        let count = counts.borrow()[place];
        (count > 0).then(|| (value(place), count))
    })
}

#[inline]
fn bucket(magnitude: u64) -> usize {
    if magnitude < SUB as u64 {
        return magnitude as usize;
    }
    let top = 63 - magnitude.leading_zeros();
    if top >= BITS_MAX {
        return SIGN_BUCKETS - 1;
    }
    let fraction = (magnitude >> (top - SUB_BITS)) as usize & (SUB - 1);
    SUB + (top - SUB_BITS) as usize * SUB + fraction
}

/// The smallest magnitude of a bucket.
fn edge(place: usize) -> i64 {
    if place < SUB {
        return place as i64;
    }
    let (octave, fraction) = ((place - SUB) / SUB, (place - SUB) % SUB);
    ((SUB + fraction) as i64) << octave
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_edge_lies_in_its_own_bucket_and_buckets_ascend() {
        for place in 0..SIGN_BUCKETS {
            assert_eq!(bucket(edge(place) as u64), place);
            if place > 0 {
                assert_eq!(bucket(edge(place) as u64 - 1), place - 1);
            }
        }
        assert_eq!(bucket(u64::MAX), SIGN_BUCKETS - 1);
    }

    #[test]
    fn each_sample_is_visible_at_once() {
        let mut histogram = Histogram::new();
        for count in 1..=3 * BATCH as u64 {
            [-3, 5, 5].into_iter().for_each(|value| histogram.record(value));
            assert_eq!(histogram.buckets().collect::<Vec<_>>(), [(-3, count), (5, 2 * count)]);
            assert_eq!((histogram.samples(), histogram.summary().negative), (3 * count, count));
        }
        histogram.clear();
        assert_eq!((histogram.samples(), histogram.buckets().count()), (0, 0));
    }

    #[test]
    fn percentiles_are_signed_and_close() {
        let mut histogram = Histogram::new();
        for value in -500..500i64 {
            histogram.record(value * 1000);
        }
        let summary = histogram.summary();
        assert_eq!((summary.samples, summary.negative), (1000, 500));
        assert_eq!((summary.min_ns, summary.max_ns), (-500_000, 499_000));
        assert!((340_000..=400_000).contains(&summary.p90_ns), "{summary:?}");
        histogram.record(i64::MIN);
        histogram.record(i64::MAX);
        assert_eq!((histogram.summary().min_ns, histogram.summary().max_ns), (i64::MIN, i64::MAX));
    }
}
