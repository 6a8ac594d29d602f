//! The rates of the last ten minutes, for `/history`. So the charts of the status page are full when it opens.
//!
//! Never does: ask a worker for anything. The control thread only reads counters.

use std::collections::VecDeque;

use serde_json::{Value, json};
use sluice_base::units::NANOS_PER_SECOND;

/// The time between two samples.
pub(super) const STEP_NS: i64 = NANOS_PER_SECOND;
/// Ten minutes: time enough to get from an alert to the page. Each line of a chart takes 4.7 KiB.
const SAMPLES_MAX: usize = 601;

/// The count behind one line of a chart. It starts at 0 with the process.
pub struct Count {
    /// `messages`, `lost`, `mirrored` or `ledger_bytes`.
    pub chart: &'static str,
    /// The feed, the mirror or the direction.
    pub name: String,
    pub total: u64,
}

#[derive(Default)]
pub(super) struct RateHistory {
    /// The chart and the name of each line. Only the start of the process changes them.
    lines: Vec<(&'static str, String)>,
    /// A monotonic time and the total of each line, the oldest first.
    samples: VecDeque<(i64, Vec<u64>)>,
}

impl RateHistory {
    pub fn push(&mut self, now_ns: i64, counts: Vec<Count>) {
        let (lines, mut totals): (Vec<_>, Vec<_>) =
            counts.into_iter().map(|count| ((count.chart, count.name), count.total)).unzip();
        if lines != self.lines {
            let start_ns = self.samples.back().map_or(now_ns - STEP_NS, |(at_ns, _)| *at_ns);
            (self.samples, self.lines) = ([(start_ns, vec![0; lines.len()])].into(), lines);
        }
        // A sum of several counters can fall for a moment. Its return is no new traffic.
        if let Some((_, before)) = self.samples.back() {
            totals.iter_mut().zip(before).for_each(|(total, before)| *total = (*total).max(*before));
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((now_ns, totals));
    }

    /// The rate of each line in each interval, the oldest first. `age_seconds` has the ends of the intervals.
    pub fn json(&self) -> Value {
        let intervals = || self.samples.iter().zip(self.samples.iter().skip(1));
        let seconds = |ns: i64| ns as f64 / 1e9;
        let rounded = |value: f64| (value * 100.0).round() / 100.0;
        let newest_ns = self.samples.back().map_or(0, |(at_ns, _)| *at_ns);
        let ages: Value = intervals().map(|(_, (to_ns, _))| rounded(seconds(newest_ns - to_ns))).collect();
        let line = |(at, (chart, name)): (usize, &(&str, String))| {
            let rates = intervals().map(|((from_ns, before), (to_ns, after))| {
                rounded((after[at] - before[at]) as f64 / seconds((to_ns - from_ns).max(1)))
            });
            json!({"chart": chart, "name": name, "per_second": rates.collect::<Value>()})
        };
        json!({"age_seconds": ages, "lines": self.lines.iter().enumerate().map(line).collect::<Value>()})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(total: u64) -> Vec<Count> {
        vec![Count { chart: "lost", name: "deep".into(), total }]
    }

    #[test]
    fn a_rate_counts_from_the_start_and_over_the_real_interval() {
        let mut history = RateHistory::default();
        history.push(0, Vec::new());
        for (second, total) in [(1, 10), (5, 30), (6, 25), (7, 31)] {
            history.push(second * STEP_NS, lost(total));
        }
        let line = json!({"chart": "lost", "name": "deep", "per_second": [10.0, 5.0, 0.0, 1.0]});
        assert_eq!(history.json(), json!({"age_seconds": [6.0, 2.0, 1.0, 0.0], "lines": [line]}));
    }

    #[test]
    fn only_the_last_ten_minutes_stay() {
        let mut history = RateHistory::default();
        (0..2_000).for_each(|second| history.push(second * STEP_NS, lost(second as u64)));
        assert_eq!((history.samples.len(), &history.json()["age_seconds"][0]), (SAMPLES_MAX, &json!(599.0)));
    }
}
