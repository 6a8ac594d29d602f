//! The delay and the bursts of each side in the report of a day.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;

use serde::{Deserialize, Serialize};
use sluice_base::measure::histogram::bucket_middle;
use sluice_base::units::{SIDES_MAX, Side};
use sluice_feed::arbiter::{SideBursts, StreamReport};
use sluice_runtime::metrics::number_text::{bit_rate, bucketed};

use super::bursts::BurstBound;

/// Packets by the edge of their bucket, ns.
type Buckets = BTreeMap<i64, u64>;

/// One side of one feed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LineDay {
    feed: String,
    side: char,
    /// Capture time minus send time.
    latency: Delay,
    /// Its capture time minus that of the other side, for the first two sides.
    lag: Delay,
    bursts: [BurstBound; 2],
    cores: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Delay {
    p50_ns: Option<i64>,
    p99_ns: Option<i64>,
    /// The next process of the day adds its own to them.
    buckets: Vec<(i64, u64)>,
}

impl Delay {
    fn new(counted: impl Iterator<Item = (i64, u64)>) -> Delay {
        let mut buckets = Buckets::new();
        counted.for_each(|(edge_ns, packets)| *buckets.entry(edge_ns).or_default() += packets);

        let [p50_ns, p99_ns] = [50, 99].map(|percent| {
            let mut left = buckets.values().sum::<u64>().saturating_mul(percent).div_ceil(100);
            let (&edge_ns, _) = buckets.iter().find(|&(_, &packets)| {
                left = left.saturating_sub(packets);
                left == 0
            })?;
            Some(bucket_middle(edge_ns))
        });
        Delay { p50_ns, p99_ns, buckets: buckets.into_iter().collect() }
    }

    fn add(&mut self, other: &Delay) {
        *self = Delay::new(self.buckets.iter().chain(&other.buckets).copied());
    }
}

/// The lead of side A over side B, and then the latency of each side.
type Histograms = [Buckets; 1 + SIDES_MAX];

/// Adds up what the histograms of one feed's streams have gained on a day. A stream can be older, and can vanish from the reports.
#[derive(Default)]
pub(crate) struct DelayRecorder {
    by_stream: HashMap<String, Histograms>,
    of_day: Histograms,
}

impl DelayRecorder {
    pub fn note(&mut self, streams: &[StreamReport]) {
        let mut before = std::mem::take(&mut self.by_stream);
        for stream in streams {
            let mut seen = before.remove(&stream.stream).unwrap_or_default();
            let latencies = stream.sides.iter().map(|side| &side.capture_minus_send_buckets);
            for ((now, seen), of_day) in
                [&stream.lead_buckets].into_iter().chain(latencies).zip(&mut seen).zip(&mut self.of_day)
            {
                for &(edge_ns, packets) in now {
                    if let gained @ 1.. = packets.saturating_sub(seen.insert(edge_ns, packets).unwrap_or(0)) {
                        *of_day.entry(edge_ns).or_default() += gained;
                    }
                }
            }
            self.by_stream.insert(stream.stream.clone(), seen);
        }
    }

    pub fn begin_day(&mut self) {
        self.of_day = Histograms::default();
    }

    /// `bursts` has those of each core.
    pub fn line(&self, feed: &str, side: Side, bursts: &[Vec<SideBursts>]) -> LineDay {
        let [lead, latencies @ ..] = &self.of_day;
        let sign = [-1, 1].get(side.index());
        LineDay {
            feed: feed.into(),
            side: side.letter(),
            latency: Delay::new(latencies[side.index()].clone().into_iter()),
            lag: Delay::new(lead.iter().filter_map(|(edge_ns, &packets)| Some((sign? * edge_ns, packets)))),
            bursts: BurstBound::of(bursts, side),
            cores: bursts.len(),
        }
    }
}

/// Adds the lines of the day's earlier processes.
pub(super) fn of_day(mut lines: Vec<LineDay>, earlier: &[LineDay]) -> Vec<LineDay> {
    for old in earlier {
        let Some(own) = lines.iter_mut().find(|own| (&own.feed, own.side) == (&old.feed, old.side)) else {
            lines.push(old.clone());
            continue;
        };

        own.latency.add(&old.latency);
        own.lag.add(&old.lag);
        own.cores = own.cores.max(old.cores);
        for (burst, old) in own.bursts.iter_mut().zip(old.bursts) {
            burst.packets = burst.packets.max(old.packets);
            burst.bytes = burst.bytes.max(old.bytes);
        }
    }
    lines
}

/// Writes the sides of one feed that have had a packet.
pub(super) fn render(feed: &str, lines: &[LineDay], text: &mut String) {
    let own = Vec::from_iter(lines.iter().filter(|line| line.feed == feed && line.bursts[0].packets > 0));
    if !own.is_empty() {
        let _ = writeln!(text, "\ndelays and bursts of feed {feed}");
    }

    for LineDay { side, latency, lag, bursts, cores, .. } in own {
        let lag_name = if *side == 'A' { "capture time minus side B's" } else { "capture time minus side A's" };
        for (name, delay) in [("latency from the send time", latency), (lag_name, lag)] {
            if let (Some(p50_ns), Some(p99_ns)) = (delay.p50_ns, delay.p99_ns) {
                let _ = writeln!(text, "  side {side}  {name}: p50 {}, p99 {}", bucketed(p50_ns), bucketed(p99_ns));
            }
        }

        let bound = if *cores > 1 { "at most " } else { "" };
        let [short, long] = bursts.map(|BurstBound { window_ns, packets, bytes }| {
            format!("{bound}{}, {}", sluice_base::units::counted(packets, "packet"), bit_rate(bytes, window_ns))
        });
        let _ = writeln!(text, "  side {side}  busiest 100 µs: {short}; busiest 1 ms: {long}");
    }
}
