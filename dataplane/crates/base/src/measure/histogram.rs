//! A signed histogram of nanoseconds with logarithmic buckets, cheap enough for every packet.

/// log2 of the buckets per power of two. The middle of a bucket is at most 0.4 % off, and 0.9 % with three digits.
const SUB_BITS: u32 = 7;
/// Buckets per power of two: a *row*.
const SUB: usize = 1 << SUB_BITS;
/// Lists of buckets have only so many bits of a value after its highest one: a bucket there is at most 12.5 % wide.
const LISTED_BITS: u32 = 3;
/// Magnitudes from 2^42 ns (73 minutes) on share the last bucket: no A/B lead or latency of a live feed is longer.
const BITS_MAX: u32 = 42;
/// The beginning of the last bucket: a percentile or an edge with this value only means "longer". Samples count with at most
/// this much in the mean.
pub const LONGEST_NS: i64 = 1 << BITS_MAX;
/// Rows of one sign: the values 0–127 exactly, then one for each power of two from 2^7 to 2^41, then one for the last bucket.
const SIGN_ROWS: usize = (BITS_MAX - SUB_BITS) as usize + 2;
const SIGN_BUCKETS: usize = SIGN_ROWS * SUB;
/// Rows that a new histogram has room for. Six such histograms leave an idle stream below its limit of memory.
const ROWS_IDLE: usize = 6;
/// Samples that are added to the buckets together. With this number a histogram without its buckets has 64 bytes.
const BATCH: usize = 15;

/// Counts of signed nanoseconds. Recording a value needs only a few instructions.
#[derive(Clone, Debug)]
pub struct Histogram {
    rows: Box<Rows>,
    minimum: i64,
    maximum: i64,
    /// Sum of the samples, each cut to ±2^42: two million of the longest fit.
    sum: i64,
    /// Buckets of the newest samples, which `rows` does not have yet. With hundreds of histograms, `rows` is not in the cache.
    batch: [u16; BATCH],
    batched: u16,
}

/// The rows that have a sample. The buckets of negative magnitudes have the lower numbers.
#[derive(Clone, Debug)]
struct Rows {
    /// For each row, its index in `counts` + 1; 0: it has no sample.
    index: [u8; 2 * SIGN_ROWS],
    counts: Vec<[u64; SUB]>,
}

impl Rows {
    #[inline]
    fn count(&mut self, place: usize) {
        let row = place / SUB;
        match self.counts.get_mut(usize::from(self.index[row]).wrapping_sub(1)) {
            Some(counts) => counts[place % SUB] += 1,
            None => self.count_in_new_row(place),
        }
    }

    #[cold]
    fn count_in_new_row(&mut self, place: usize) {
        if self.counts.len() == self.counts.capacity() {
            self.counts.reserve_exact(self.index.len() - self.counts.len());
        }
        self.counts.push(std::array::from_fn(|bucket| u64::from(bucket == place % SUB)));
        self.index[place / SUB] = self.counts.len() as u8;
    }
}

/// The summary of a histogram, for reports. All values are in ns; without samples they are 0.
#[derive(Clone, Copy, PartialEq, Debug, Default, serde::Serialize)]
pub struct Summary {
    pub samples: u64,
    pub negative: u64,
    /// Smallest sample, exact.
    pub min_ns: i64,
    /// Median. Like the other percentiles it is within 1 %, and has three digits unless it is an extreme.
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
    /// The most bytes of its rows.
    #[cfg(feature = "capture")]
    #[doc(hidden)]
    pub const BYTES_MAX: usize = 2 * SIGN_BUCKETS * size_of::<u64>();

    /// An empty histogram. It allocates 6 KiB here, and a second time if its samples spread over more than six powers of two.
    pub fn new() -> Histogram {
        let rows = Box::new(Rows { index: [0; 2 * SIGN_ROWS], counts: Vec::with_capacity(ROWS_IDLE) });
        Histogram { rows, minimum: i64::MAX, maximum: i64::MIN, sum: 0, batch: [0; BATCH], batched: 0 }
    }

    /// Empties it.
    pub fn clear(&mut self) {
        self.rows.index.fill(0);
        self.rows.counts.clear();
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
        self.batch.iter().for_each(|&place| self.rows.count(usize::from(place)));
        self.rows.count(newest);
        self.batched = 0;
    }

    /// The edge nearest zero and the count of each bucket with samples, in ascending order. An edge can come more than once.
    fn filled(&self) -> Vec<(i64, u64)> {
        let rows = self.rows.index.iter().enumerate().filter(|(_, index)| **index > 0);
        let counted = rows.flat_map(|(row, index)| (row * SUB..).zip(&self.rows.counts[usize::from(*index) - 1]));
        let batched = self.batch[..usize::from(self.batched)].iter().map(|&place| (usize::from(place), &1));
        let value = |place| if place < SIGN_BUCKETS { -edge(place) } else { edge(place - SIGN_BUCKETS) };
        let filled = counted.chain(batched).filter(|(_, count)| **count > 0);
        let mut filled: Vec<(i64, u64)> = filled.map(|(place, count)| (value(place), *count)).collect();
        filled.sort_unstable();
        filled
    }

    pub fn samples(&self) -> u64 {
        self.rows.counts.as_flattened().iter().sum::<u64>() + u64::from(self.batched)
    }

    /// The non-empty buckets in ascending order of value: (edge nearest zero in ns, count). Each is at most 12.5 % wide.
    pub fn buckets(&self) -> impl Iterator<Item = (i64, u64)> + '_ {
        let mut listed: Vec<(i64, u64)> = Vec::new();
        for (edge, count) in self.filled() {
            let edge = edge - edge % width(edge, LISTED_BITS);
            match listed.last_mut() {
                Some((last, sum)) if *last == edge => *sum += count,
                _ => listed.push((edge, count)),
            }
        }
        listed.into_iter()
    }

    /// The middle and the count of each bucket with samples, in ascending order.
    #[doc(hidden)]
    pub fn values(&self) -> impl Iterator<Item = (i64, u64)> {
        let middle = |edge: i64| match edge.abs() {
            LONGEST_NS => edge,
            _ => edge + edge.signum() * (width(edge, SUB_BITS) / 2),
        };
        self.filled().into_iter().map(move |(edge, count)| (middle(edge), count))
    }

    /// Percentiles and extremes.
    pub fn summary(&self) -> Summary {
        let values: Vec<(i64, u64)> = self.values().collect();
        let samples: u64 = values.iter().map(|(_, count)| count).sum();
        if samples == 0 {
            return Summary::default();
        }
        let percentile = |permille: u64| {
            let rank = (u128::from(samples) * u128::from(permille)).div_ceil(1000).max(1) as u64;
            let mut seen = 0;
            let found = values.iter().find(|(_, count)| {
                seen += count;
                seen >= rank
            });
            let rounded =
                |&(value, _): &(i64, u64)| if value.abs() == LONGEST_NS { value } else { three_digits(value) };
            found.map_or(self.maximum, rounded).clamp(self.minimum, self.maximum)
        };
        Summary {
            samples,
            negative: values.iter().filter(|(value, _)| *value < 0).map(|(_, count)| count).sum(),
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

/// Rounds a time to the three digits that a bucket knows.
#[doc(hidden)]
pub fn three_digits(value_ns: i64) -> i64 {
    let unit = 10i64.pow(value_ns.unsigned_abs().max(100).ilog10() - 2);
    value_ns.saturating_add(value_ns.signum() * (unit / 2)) / unit * unit
}

/// The width of a value's bucket, if a power of two has `1 << bits` buckets.
fn width(value: i64, bits: u32) -> i64 {
    1 << value.unsigned_abs().max(1).ilog2().saturating_sub(bits)
}

#[inline]
fn bucket(magnitude: u64) -> usize {
    if magnitude < SUB as u64 {
        return magnitude as usize;
    }
    let top = 63 - magnitude.leading_zeros();
    if top >= BITS_MAX {
        return SIGN_BUCKETS - SUB;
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
        for place in 0..=SIGN_BUCKETS - SUB {
            assert_eq!(bucket(edge(place) as u64), place);
            if place > 0 {
                assert_eq!(bucket(edge(place) as u64 - 1), place - 1);
            }
        }
        assert_eq!(bucket(u64::MAX), SIGN_BUCKETS - SUB);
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
    fn a_percentile_of_any_size_is_within_one_percent() {
        let sizes = std::iter::successors(Some(1i64), |size| Some(size + size / 300 + 1));
        for value in sizes.take_while(|size| *size < LONGEST_NS).flat_map(|size| [size, -size]) {
            let mut histogram = Histogram::new();
            [i64::MIN, value, i64::MAX].into_iter().for_each(|value| histogram.record(value));
            let median = histogram.summary().p50_ns;
            assert!(100 * (median - value).abs() <= value.abs(), "{median} for {value}");
        }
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
        assert!((395_010..=402_990).contains(&summary.p90_ns), "{summary:?}");
        histogram.record(i64::MIN);
        histogram.record(i64::MAX);
        assert_eq!((histogram.summary().min_ns, histogram.summary().max_ns), (i64::MIN, i64::MAX));
    }
}
