//! `--gate p99=4ms`: a limit that a run must meet.

use std::fmt;
use std::str::FromStr;

use sluice_base::measure::percentiles::{Distribution, Percent};
use sluice_runtime::config::Span;

use super::summary::Summary;
use super::text::{duration, milliseconds};

/// The measured time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Measure {
    /// From the last byte at the source to the verified ledger.
    Delivery,
    /// From the first to the last byte at the source.
    Emit,
    /// From the first byte at the source to the verified ledger.
    Pipeline,
    /// Pipeline minus the emit window.
    Over,
    /// From the last byte at the source until all subscribers have verified the ledger.
    Last,
    /// Between two ledgers.
    InterArrival,
}

/// The names on the command line.
const MEASURES: [(&str, Measure); 6] = [
    ("delivery", Measure::Delivery),
    ("emit", Measure::Emit),
    ("pipeline", Measure::Pipeline),
    ("over", Measure::Over),
    ("last", Measure::Last),
    ("inter-arrival", Measure::InterArrival),
];

/// The largest allowed value of a percentile: `p99=4ms`, or `over:p50=200us`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LatencyLimit {
    measure: Measure,
    percent: Percent,
    most_ns: i64,
}

impl FromStr for LatencyLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<LatencyLimit, String> {
        let wrong = |why: &str| {
            format!(
                "\"{text}\" is not a gate ({why}); write for example \"p99=4ms\", \"max=10ms\" or \"over:p50=200us\""
            )
        };
        let (left, limit) = text.split_once('=').ok_or_else(|| wrong("\"=\" is missing"))?;
        let (measure, percent) = left.split_once(':').unwrap_or(("delivery", left));
        let measure = MEASURES.iter().find(|(name, _)| *name == measure.trim()).map(|(_, measure)| *measure);
        let measure = measure
            .ok_or_else(|| wrong("the measure must be delivery, emit, pipeline, over, last or inter-arrival"))?;
        let percent = match percent.trim() {
            "max" => Some(Percent::MAX),
            other => other.strip_prefix('p').and_then(|number| number.parse().ok()).and_then(Percent::new),
        };
        let percent = percent.ok_or_else(|| wrong("the percentile must be p1 to p100, or max"))?;
        let most_ns = limit.trim().parse::<Span>().map_err(|_| wrong("the limit must be a duration"))?.nanos();
        Ok(LatencyLimit { measure, percent, most_ns })
    }
}

impl fmt::Display for LatencyLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = MEASURES.iter().find(|(_, measure)| *measure == self.measure).map_or("", |(name, _)| name);
        write!(f, "{name} {} at most {}", self.percent, duration(self.most_ns))
    }
}

impl LatencyLimit {
    /// The line of the report, and whether the limit is met. Without samples no limit is met.
    pub fn judge(&self, summary: &Summary) -> (String, bool) {
        let none = Distribution::default();
        let distribution = match self.measure {
            Measure::Delivery => &summary.delivery,
            Measure::Emit => &summary.emit,
            Measure::Pipeline => &summary.pipeline,
            Measure::Over => summary.over.as_ref().unwrap_or(&none),
            Measure::Last => &summary.last,
            Measure::InterArrival => &summary.inter_arrival,
        };
        match distribution.at(self.percent) {
            Some(found) if found <= self.most_ns => (format!("gate {self}: {}, met", milliseconds(found)), true),
            Some(found) => (format!("gate {self}: {}, MISSED", milliseconds(found)), false),
            None => (format!("gate {self}: no samples, MISSED"), false),
        }
    }
}

/// The lines of all limits, and whether the run passes. Wrong checksums, dropped partial deliveries and replayed ledgers fail too.
pub fn judge(gates: &[LatencyLimit], summary: &Summary) -> (Vec<String>, bool) {
    let (mut lines, mut passed) = (Vec::new(), true);
    for gate in gates {
        let (line, met) = gate.judge(summary);
        passed &= met;
        lines.push(line);
    }
    let clean = [
        ("checksum failures", summary.checksum_failures()),
        ("fallbacks", summary.fallbacks),
        ("replays in the window", summary.replays as u64),
    ];
    for (what, count) in clean {
        if count > 0 {
            passed = false;
            lines.push(format!("gate no {what}: {count}, MISSED"));
        }
    }
    (lines, passed)
}

#[cfg(test)]
mod tests {
    use super::super::sample::Sample;
    use super::super::summary::{Measured, Mode};
    use super::*;

    fn summary(deliveries_us: &[i64], change: impl FnOnce(&mut Measured)) -> Summary {
        let sample = |(sequence, delivery): (u32, &i64)| Sample {
            sequence,
            delivery_ns: Some(delivery * 1_000),
            pipeline_ns: Some(delivery * 1_000 + 5_000_000),
            emit_ns: Some(5_000_000),
            ..Sample::default()
        };
        let mut measured = Measured {
            mode: Mode::Loopback,
            samples: (1..).zip(deliveries_us).map(sample).collect(),
            others: Vec::new(),
            window_ns: Some(5_000_000),
            checksum_failures: 0,
            verified: None,
            raw_fallbacks: None,
            cpu: None,
            clock: None,
            ended_by: None,
        };
        change(&mut measured);
        Summary::from(measured)
    }

    #[test]
    fn gates_read_and_print() {
        for (text, shown) in [
            ("p99=4ms", "delivery p99 at most 4.000 ms"),
            ("max=1s", "delivery max at most 1.000 s"),
            ("p50 = 200us", "delivery p50 at most 200.0 µs"),
            ("over:p90=1ms", "over p90 at most 1.000 ms"),
            ("inter-arrival:p100=1ms", "inter-arrival max at most 1.000 ms"),
        ] {
            assert_eq!(text.parse::<LatencyLimit>().expect(text).to_string(), shown);
        }
        for bad in ["", "p99", "p0=1ms", "p101=1ms", "99=1ms", "p99=4", "p99=-4ms", "wire:p99=1ms", "p99="] {
            let error = bad.parse::<LatencyLimit>().expect_err(bad);
            assert!(error.contains("write for example \"p99=4ms\""), "{error}");
        }
    }

    #[test]
    fn a_gate_is_met_or_missed() {
        let run = summary(&[100, 200, 4_000], |_| ());
        let gates =
            |texts: &[&str]| texts.iter().map(|text| text.parse().expect("a gate")).collect::<Vec<LatencyLimit>>();
        let (lines, passed) = judge(&gates(&["p99=4ms", "p50=200us", "over:max=4ms", "emit:p90=5ms"]), &run);
        assert!(passed, "{lines:?}");
        assert_eq!(lines[0], "gate delivery p99 at most 4.000 ms: 4.000 ms, met");
        let (lines, passed) = judge(&gates(&["p99=3999us", "p50=200us"]), &run);
        assert!(!passed);
        assert_eq!(lines[0], "gate delivery p99 at most 3.999 ms: 4.000 ms, MISSED");
        let (lines, passed) = judge(&gates(&["last:p50=1s"]), &run);
        assert!(!passed && lines[0].ends_with("no samples, MISSED"), "{lines:?}");
        assert!(!judge(&gates(&["p99=4ms"]), &summary(&[], |_| ())).1, "an empty run passes nothing");
    }

    #[test]
    fn a_run_that_is_not_clean_misses() {
        let gates = ["p99=1s".parse().expect("a gate")];
        for (what, change) in [
            ("checksum failures", (|run| run.checksum_failures = 1) as fn(&mut Measured)),
            ("fallbacks", |run| run.samples[0].discarded_partials = 1),
            ("replays in the window", |run| run.others = vec![vec![Sample { replayed: true, ..Sample::default() }]]),
        ] {
            let (lines, passed) = judge(&gates, &summary(&[1, 2], change));
            assert!(!passed);
            assert_eq!(lines[1], format!("gate no {what}: 1, MISSED"));
        }
    }
}
