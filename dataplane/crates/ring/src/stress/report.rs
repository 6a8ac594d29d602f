//! The results of a stress test.

use serde_json::{Value, json};
use sluice_base::measure::clock_offset::Compared;
pub use sluice_base::measure::delivery::{Counts, Delivery};
pub use sluice_base::measure::percentiles::Percentiles;

use super::Load;
use super::pace::Published;

/// The result of a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StressResult {
    /// Every record came, in order.
    Whole,
    /// Records are missing, and the ring reported all of them. Or a mirror on another host is late.
    Gaps,
    /// Records are missing and nothing reported them, or records came out of order or damaged.
    Broken,
}

impl StressResult {
    fn of(counts: &Counts, delivery: &Delivery) -> StressResult {
        if delivery.lost > 0 || counts.reordered > 0 || counts.wrong > 0 {
            StressResult::Broken
        } else if delivery.missing() > 0 {
            StressResult::Gaps
        } else {
            StressResult::Whole
        }
    }

    /// Between hosts, the records after a reader's last one are not lost: its mirror has not got them yet.
    fn between_hosts(counts: &Counts, delivery: &Delivery) -> StressResult {
        let lost = delivery.lost.saturating_sub(late_records(counts, delivery));
        StressResult::of(counts, &Delivery { lost, ..*delivery })
    }

    /// The name in JSON.
    pub fn label(self) -> &'static str {
        match self {
            StressResult::Whole => "whole",
            StressResult::Gaps => "gaps",
            StressResult::Broken => "broken",
        }
    }
}

/// The records at the end of a run between hosts that the mirror did not deliver in time.
pub fn late_records(counts: &Counts, delivery: &Delivery) -> u64 {
    delivery.last.saturating_sub(counts.last).min(delivery.lost)
}

/// The producer's result.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Produced {
    /// The requested load.
    pub load: Load,
    /// Records published.
    pub pushed: u64,
    /// Records a second that the producer reached.
    pub rate: f64,
    /// How long after its scheduled time the producer began each burst.
    pub lateness: Percentiles,
}

impl Produced {
    pub(super) fn of(load: &Load, pushed: &Published) -> Produced {
        // Counted with the interval after the last burst: a run without delay reaches the requested rate.
        let elapsed_ns = pushed.count as f64 * 1e9 / load.rate as f64 + pushed.last_late_ns as f64;
        let rate = pushed.count as f64 * 1e9 / elapsed_ns;
        Produced { load: *load, pushed: pushed.count, rate, lateness: (&pushed.lateness).into() }
    }

    pub fn json(&self) -> Value {
        json!({
            "rate": self.load.rate, "seconds": self.load.seconds, "size": self.load.size, "even": self.load.even,
            "burst": self.load.burst(), "pushed": self.pushed, "achieved_rate": self.rate,
            "lateness_ns": self.lateness.json(),
        })
    }
}

/// Counters of the server and the mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopyCounters {
    /// First sequence of the mirror's ring.
    pub first: u64,
    /// Later records that the mirror neither wrote nor declared as a gap.
    pub undeclared: u64,
    /// Repair requests.
    pub naks: u64,
    /// Records written from repair.
    pub repaired: u64,
    /// Gaps that the mirror declared in its ring.
    pub gaps: u64,
    /// Records in these gaps.
    pub gap_records: u64,
    /// Records that the mirror got more than once.
    pub duplicates: u64,
    /// Datagrams that the mirror kept because an earlier one was missing.
    pub early: u64,
    /// Datagrams sent, copies included.
    pub datagrams: u64,
    /// Connections made.
    pub connections: u64,
}

/// A run on one host.
#[derive(Clone, PartialEq, Debug)]
pub struct LocalReport {
    /// tcp, udp or multicast; `None`: the ring alone.
    pub mirror: Option<&'static str>,
    pub produced: Produced,
    /// The reader's counters.
    pub counts: Counts,
    /// The delivered records.
    pub delivery: Delivery,
    /// The mirror.
    pub copied: Option<CopyCounters>,
    /// From publication to read.
    pub latency: Percentiles,
    /// From the scheduled time to the read: includes the producer's delay.
    pub latency_from_schedule: Percentiles,
}

impl LocalReport {
    pub fn verdict(&self) -> StressResult {
        StressResult::of(&self.counts, &self.delivery)
    }

    pub fn json(&self) -> Value {
        json!({
            "mirror": self.mirror, "producer": self.produced.json(),
            "delivery": delivery_json(&self.counts, &self.delivery),
            "transport": self.copied.map(|copied| json!({
                "first": copied.first, "naks": copied.naks, "repaired_records": copied.repaired, "gaps": copied.gaps,
                "gap_records": copied.gap_records, "duplicate_records": copied.duplicates,
                "early_datagrams": copied.early, "datagrams": copied.datagrams, "connections": copied.connections,
            })),
            "latency_ns": self.latency.json(), "latency_from_schedule_ns": self.latency_from_schedule.json(),
            "verdict": self.verdict().label(),
        })
    }
}

fn delivery_json(counts: &Counts, delivery: &Delivery) -> Value {
    json!({
        "first": delivery.first, "last": delivery.last, "expected": delivery.expected,
        "received": delivery.received, "ratio": delivery.ratio(), "lost": delivery.lost,
        "holes": counts.holes, "lapped": counts.lapped, "skipped": counts.skipped, "reordered": counts.reordered, "wrong": counts.wrong,
        "foreign": counts.foreign,
    })
}

/// The result of a reader on another host.
#[derive(Clone, PartialEq, Debug)]
pub struct RemoteReport {
    /// The reader's address.
    pub peer: String,
    /// The reader's counters.
    pub counts: Counts,
    /// The delivered records.
    pub delivery: Delivery,
    /// The reader's clock compared with the source's.
    pub clock: Compared,
    /// One record in this many was timed.
    pub stride: u64,
    /// From publication to read, by the source's clock. Negative if the error of the clock comparison is larger.
    pub one_way: Percentiles,
}

impl RemoteReport {
    pub fn verdict(&self) -> StressResult {
        StressResult::between_hosts(&self.counts, &self.delivery)
    }

    /// Whether the error of the clock comparison may be larger than the median.
    pub fn is_blurred(&self) -> bool {
        self.clock.bound_ns() > self.one_way.p50
    }

    pub fn json(&self) -> Value {
        json!({
            "peer": self.peer, "delivery": delivery_json(&self.counts, &self.delivery), "clock": self.clock.json(),
            "timed_every": self.stride, "one_way_ns": self.one_way.json(), "error_bound_ns": self.clock.bound_ns(),
            "bound_exceeds_p50": self.is_blurred(), "verdict": self.verdict().label(),
            "late_records": late_records(&self.counts, &self.delivery),
        })
    }
}

/// The source's report of a run between hosts.
#[derive(Clone, PartialEq, Debug)]
pub struct SourceReport {
    pub produced: Produced,
    /// Each reader's result, or its error.
    pub readers: Vec<Result<RemoteReport, String>>,
}

impl SourceReport {
    /// The worst result of all readers that sent one.
    pub fn verdict(&self) -> StressResult {
        self.readers.iter().flatten().map(RemoteReport::verdict).max().unwrap_or(StressResult::Whole)
    }

    pub fn json(&self) -> Value {
        let reader = |reader: &Result<RemoteReport, String>| match reader {
            Ok(report) => report.json(),
            Err(what) => json!({"error": what}),
        };
        json!({
            "producer": self.produced.json(), "readers": self.readers.iter().map(reader).collect::<Vec<_>>(),
            "verdict": self.verdict().label(),
        })
    }
}

/// One reader's report of a run between hosts.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ReaderReport {
    /// The reader's counters.
    pub counts: Counts,
    /// The delivered records.
    pub delivery: Delivery,
}

impl ReaderReport {
    pub fn verdict(&self) -> StressResult {
        StressResult::between_hosts(&self.counts, &self.delivery)
    }

    pub fn json(&self) -> Value {
        json!({
            "delivery": delivery_json(&self.counts, &self.delivery), "verdict": self.verdict().label(),
            "late_records": late_records(&self.counts, &self.delivery),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unreported_losses_disorder_and_damage_break_a_run() {
        let counts = Counts { first: 1, last: 10, received: 10, ..Counts::default() };
        let result = |counts: Counts| StressResult::of(&counts, &counts.delivery(Some((1, 0)), 10));
        assert_eq!(result(counts), StressResult::Whole);
        let gap = Counts { received: 8, holes: 2, lapped: 2, ..counts };
        assert_eq!(result(gap), StressResult::Gaps);
        assert_eq!(result(Counts { lapped: 1, ..gap }), StressResult::Broken);
        assert_eq!(result(Counts { reordered: 1, ..counts }), StressResult::Broken);
        assert_eq!(result(Counts { wrong: 1, ..counts }), StressResult::Broken);
    }

    #[test]
    fn a_late_mirror_does_not_break_a_run_between_hosts() {
        let report = |counts: Counts| ReaderReport { counts, delivery: counts.delivery(None, 10) }.json();
        let late = Counts { first: 1, last: 6, received: 6, ..Counts::default() };
        assert_eq!((&report(late)["verdict"], &report(late)["late_records"]), (&json!("gaps"), &json!(4)));
        assert_eq!(report(Counts { received: 5, holes: 1, ..late })["verdict"], "broken");
    }
}
