//! The summary of a run: percentiles, and counters that must be 0.

use std::fmt;

use serde_json::{Value, json};
use sluice_base::measure::percentiles::{Distribution, Percent};
use sluice_base::units::size_text;

use super::sample::Sample;
use super::text::{duration, milliseconds, rate};

/// A larger difference between the clocks of two hosts makes a delivery time useless. It is a fifth of a delivery of a few
/// milliseconds. With chrony two hosts of one network are much closer.
pub const CLOCK_OFFSET_NS_MAX: i64 = 500_000;

const SHOWN: [Percent; 4] = [Percent::P50, Percent::P90, Percent::P99, Percent::MAX];

/// The source of the ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum), value(rename_all = "lower"))]
pub enum Mode {
    /// A server in this process.
    Loopback,
    /// A server on another host.
    Remote,
    /// A pipe in this process, with complete ledgers.
    Local,
    /// A pipe in this process, from the first to the last byte of each ledger.
    LocalTap,
}

impl Mode {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Loopback => "loopback",
            Mode::Remote => "remote",
            Mode::Local => "local",
            Mode::LocalTap => "localtap",
        }
    }
}

/// CPU time from the first ledger to the last one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cpu {
    /// Intervals between ledgers: one less than ledgers.
    pub ledgers: u64,
    /// CPU time of the server, ns; `None` if it is on another host.
    pub server_ns: Option<i64>,
    /// CPU time of the clients, ns.
    pub client_ns: i64,
    /// CPU time of this host that was not idle, ns.
    pub machine_ns: Option<i64>,
}

/// The clock of the server compared with ours.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Clock {
    /// The server is on this host.
    Same,
    Measured {
        /// How far the server's clock is ahead, ns.
        offset_ns: i64,
        /// The largest error of the offset, ns.
        bound_ns: i64,
        /// The method.
        by: String,
    },
    /// Not measured, with the reason.
    Unknown(String),
}

impl Clock {
    /// A warning if the clocks may differ by more than [`CLOCK_OFFSET_NS_MAX`].
    pub fn warning(&self) -> Option<String> {
        match self {
            Clock::Same => None,
            Clock::Unknown(why) => Some(format!("the clock offset to the server's host is unknown ({why})")),
            Clock::Measured { offset_ns, bound_ns, .. } => {
                let worst = offset_ns.saturating_abs().saturating_add(*bound_ns);
                (worst > CLOCK_OFFSET_NS_MAX).then(|| {
                    format!(
                        "the server's clock may be {} from ours (the limit is {}): delivery and pipeline are that far wrong; \
                         let chrony synchronise both hosts",
                        duration(worst),
                        duration(CLOCK_OFFSET_NS_MAX)
                    )
                })
            }
        }
    }
}

impl fmt::Display for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Clock::Same => f.write_str("none: one host, one clock"),
            Clock::Measured { offset_ns, bound_ns, by } => {
                write!(f, "{} at most {} off ({by})", duration(*offset_ns), duration(*bound_ns))
            }
            Clock::Unknown(why) => write!(f, "unknown: {why}"),
        }
    }
}

/// The measurements of a run.
#[derive(Clone, PartialEq, Debug)]
pub struct Measured {
    /// The source of the ledgers.
    pub mode: Mode,
    /// The ledgers of the first subscriber, in order.
    pub samples: Vec<Sample>,
    /// The ledgers of the other subscribers.
    pub others: Vec<Vec<Sample>>,
    /// The configured emit window of the source, ns, if known.
    pub window_ns: Option<i64>,
    /// Ledgers with a wrong checksum.
    pub checksum_failures: u64,
    /// Ledgers that were compared with those that were sent; `None` without `--verify`.
    pub verified: Option<u64>,
    /// Chunks that the server sent raw because the encoders were behind; `None` if the server does not report them.
    pub raw_fallbacks: Option<u64>,
    pub cpu: Option<Cpu>,
    pub clock: Option<Clock>,
    /// Why the run ended early.
    pub ended_by: Option<String>,
}

/// The summary of a run, as text for a user and as [`Summary::json`] for a script.
#[derive(Clone, PartialEq, Debug)]
pub struct Summary {
    measured: Measured,
    /// From the first to the last byte at the source.
    pub emit: Distribution,
    /// From the last byte at the source to the verified ledger.
    pub delivery: Distribution,
    /// From the first byte at the source to the verified ledger.
    pub pipeline: Distribution,
    /// [`Summary::pipeline`] minus the emit window, if that is known.
    pub over: Option<Distribution>,
    /// Between two ledgers.
    pub inter_arrival: Distribution,
    /// From the last byte at the source until all subscribers have verified the ledger; empty for a single subscriber.
    pub last: Distribution,
    /// Ledgers from the ledger archive.
    pub replays: usize,
    /// Incomplete deliveries that were dropped.
    pub fallbacks: u64,
    bytes: u64,
    packed_bytes: u64,
}

impl From<Measured> for Summary {
    fn from(measured: Measured) -> Summary {
        let samples = &measured.samples;
        let everyone = || std::iter::once(samples).chain(&measured.others).flatten();
        let pipeline: Distribution = samples.iter().filter_map(|sample| sample.pipeline_ns).collect();
        Summary {
            emit: samples.iter().filter_map(|sample| sample.emit_ns).collect(),
            delivery: samples.iter().filter_map(|sample| sample.delivery_ns).collect(),
            over: measured.window_ns.map(|window| pipeline.less(window)),
            pipeline,
            inter_arrival: samples.iter().skip(1).map(|sample| sample.inter_arrival_ns).collect(),
            last: last(samples, &measured.others),
            replays: everyone().filter(|sample| sample.replayed).count(),
            fallbacks: everyone().map(|sample| u64::from(sample.discarded_partials)).sum(),
            bytes: samples.iter().map(|sample| sample.bytes).sum(),
            packed_bytes: samples.iter().map(|sample| sample.packed_bytes).sum(),
            measured,
        }
    }
}

/// For each ledger that all subscribers got live: the time from its last byte until all of them had verified it. Empty for a single
/// subscriber.
fn last(samples: &[Sample], others: &[Vec<Sample>]) -> Distribution {
    if others.is_empty() {
        return Distribution::default();
    }
    let of = |samples: &[Sample], sequence| {
        let at = samples.binary_search_by_key(&sequence, |sample| sample.sequence).ok()?;
        samples[at].delivery_ns
    };
    let latest = |sample: &Sample| {
        others.iter().try_fold(sample.delivery_ns?, |latest, other| Some(latest.max(of(other, sample.sequence)?)))
    };
    samples.iter().filter_map(latest).collect()
}

impl Summary {
    pub fn count(&self) -> usize {
        self.measured.samples.len()
    }

    /// Ledgers with a wrong checksum.
    pub fn checksum_failures(&self) -> u64 {
        self.measured.checksum_failures
    }

    /// The summary for a script. Times are in ns.
    pub fn json(&self) -> Value {
        let measured = &self.measured;
        let percentiles = |distribution: &Distribution| {
            let each = SHOWN.map(|percent| (percent.to_string(), distribution.at(percent)));
            let mut object: serde_json::Map<String, Value> =
                each.into_iter().map(|(name, value)| (name, json!(value))).collect();
            object.insert("samples".into(), json!(distribution.count()));
            object.insert("min".into(), json!(distribution.least()));
            Value::Object(object)
        };
        let cpu = measured.cpu.map(|cpu| {
            let each = |ns: Option<i64>| ns.map(|ns| per_ledger(ns, cpu.ledgers));
            json!({
                "ledgers": cpu.ledgers, "server_ns": each(cpu.server_ns), "client_ns": each(Some(cpu.client_ns)),
                "machine_ns": each(cpu.machine_ns),
            })
        });
        json!({
            "mode": measured.mode.name(), "count": self.count(), "bytes": self.bytes, "packed_bytes": self.packed_bytes,
            "elapsed_ns": self.elapsed_ns(), "subscribers": 1 + measured.others.len(),
            "checksum_failures": measured.checksum_failures, "verified": measured.verified,
            "fallbacks": self.fallbacks, "raw_fallbacks": measured.raw_fallbacks, "replays": self.replays,
            "delivery": percentiles(&self.delivery), "t_emit": percentiles(&self.emit),
            "pipeline": percentiles(&self.pipeline), "over": self.over.as_ref().map(percentiles),
            "inter_arrival": percentiles(&self.inter_arrival), "last": percentiles(&self.last),
            "cpu_per_ledger": cpu, "ended_by": measured.ended_by,
        })
    }

    fn elapsed_ns(&self) -> i64 {
        self.measured.samples.last().map_or(0, |sample| sample.since_start_ns)
    }

    fn counts(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let measured = &self.measured;
        let mut line = |name: &str, value: String| writeln!(f, "{name:<18} {value}");
        line("mode", measured.mode.name().into())?;
        line(
            "ledgers",
            match (measured.samples.first(), measured.samples.last()) {
                (Some(first), Some(last)) => format!("{} ({} to {})", self.count(), first.sequence, last.sequence),
                _ => "0".into(),
            },
        )?;
        line("bytes", format!("{} ({})", self.bytes, size_text(self.bytes)))?;
        let elapsed_ns = self.elapsed_ns();
        line("throughput", format!("{} over {}", rate(self.bytes, elapsed_ns), duration(elapsed_ns)))?;
        if matches!(measured.mode, Mode::Loopback | Mode::Remote) {
            line("compression", self.compression())?;
            line("checksum failures", measured.checksum_failures.to_string())?;
        }
        if let Some(verified) = measured.verified {
            line("verified", format!("{verified} ledgers are equal to the sent ones"))?;
        }
        line("fallbacks", self.fallback_text())?;
        let excluded = if self.replays == 0 {
            ""
        } else {
            "; they have no timestamps, so delivery, t_emit and pipeline exclude them"
        };
        line("replays", format!("{} ledgers came from the ledger store{excluded}", self.replays))?;
        if !measured.others.is_empty() {
            line("subscribers", self.crowd_text())?;
        }
        if let Some(cpu) = &measured.cpu {
            line("cpu per ledger", cpu_text(cpu))?;
        }
        if let Some(clock) = &measured.clock {
            line("clock offset", clock.to_string())?;
        }
        measured.ended_by.as_ref().map_or(Ok(()), |why| line("ended early", why.clone()))
    }

    fn compression(&self) -> String {
        match self.packed_bytes {
            0 => "-".into(),
            packed => format!("{:.2}x ({packed} bytes in chunks)", self.bytes as f64 / packed as f64),
        }
    }

    fn fallback_text(&self) -> String {
        let raw = match (self.measured.mode, self.measured.raw_fallbacks) {
            (Mode::Local | Mode::LocalTap, _) => String::new(),
            (_, Some(chunks)) => format!("; {chunks} chunks sent raw because encoding was behind"),
            (_, None) => "; chunks sent raw because encoding was behind: the server does not report it".into(),
        };
        format!("{} partial deliveries dropped{raw}", self.fallbacks)
    }

    fn crowd_text(&self) -> String {
        let count = 1 + self.measured.others.len();
        let missing = self.count() - self.last.count();
        match missing {
            0 => format!("{count}; each received every ledger live"),
            missing => format!("{count}; {missing} ledgers did not reach all of them live"),
        }
    }

    /// Why there are no timestamps.
    fn missing(&self) -> &'static str {
        match self.measured.mode {
            _ if self.measured.samples.is_empty() => "no ledger came",
            Mode::Local => "a pipe in this process has no timestamps: this mode shows cadence and throughput only",
            Mode::LocalTap => "nothing is delivered: this mode shows only the source's own window",
            Mode::Loopback | Mode::Remote => "every ledger came from the ledger store, which has no timestamps",
        }
    }
}

fn per_ledger(ns: i64, ledgers: u64) -> i64 {
    ns / i64::try_from(ledgers.max(1)).unwrap_or(i64::MAX)
}

fn cpu_text(cpu: &Cpu) -> String {
    let each = |ns: i64| milliseconds(per_ledger(ns, cpu.ledgers));
    let ends = match cpu.server_ns {
        Some(server_ns) => format!(
            "both ends {} (server {}, client {})",
            each(server_ns.saturating_add(cpu.client_ns)),
            each(server_ns),
            each(cpu.client_ns)
        ),
        None => format!("client {}; the server's is on its own host", each(cpu.client_ns)),
    };
    let machine = cpu.machine_ns.map_or(String::new(), |ns| format!("; all of this host {}", each(ns)));
    format!("{ends}{machine}, over {} cadences", cpu.ledgers)
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.counts(f)?;
        writeln!(f)?;
        writeln!(f, "{:<18} {:>13} {:>13} {:>13} {:>13}", "", "p50", "p90", "p99", "max")?;
        let mut row = |name: &str, distribution: &Distribution, missing: &str| match distribution.count() {
            0 => writeln!(f, "{name:<18} not measured: {missing}"),
            _ => {
                let at = |percent| distribution.at(percent).map_or_else(String::new, milliseconds);
                let [p50, p90, p99, max] = SHOWN.map(at);
                writeln!(f, "{name:<18} {p50:>13} {p90:>13} {p99:>13} {max:>13}")
            }
        };
        row("delivery", &self.delivery, self.missing())?;
        row("t_emit", &self.emit, self.missing())?;
        row("pipeline", &self.pipeline, self.missing())?;
        if let Some(over) = &self.over {
            row("pipeline - window", over, self.missing())?;
        }
        if !self.measured.others.is_empty() {
            row("last subscriber", &self.last, "no ledger reached all subscribers live")?;
        }
        row("inter-arrival", &self.inter_arrival, "two ledgers are needed")?;
        match self.delivery.least() {
            Some(least) if least < 0 => writeln!(
                f,
                "\nA delivery of {} ends before the source's last byte: the two clocks differ by at least that.",
                duration(least)
            ),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(sequence: u32, delivery_us: i64) -> Sample {
        Sample {
            sequence,
            bytes: 15_196_160,
            chunks: 58,
            packed_bytes: 2_000_000,
            since_start_ns: i64::from(sequence) * 600_000_000,
            inter_arrival_ns: if sequence == 1 { 0 } else { 600_000_000 },
            emit_ns: Some(7_500_000),
            delivery_ns: Some(delivery_us * 1_000),
            pipeline_ns: Some(7_500_000 + delivery_us * 1_000),
            discarded_partials: 0,
            replayed: false,
        }
    }

    fn replay(sequence: u32) -> Sample {
        let none = None;
        Sample { emit_ns: none, delivery_ns: none, pipeline_ns: none, replayed: true, ..sample(sequence, 0) }
    }

    fn measured(mode: Mode, samples: Vec<Sample>) -> Measured {
        Measured {
            mode,
            samples,
            others: Vec::new(),
            window_ns: None,
            checksum_failures: 0,
            verified: None,
            raw_fallbacks: None,
            cpu: None,
            clock: None,
            ended_by: None,
        }
    }

    #[test]
    fn the_text_of_a_loopback_run() {
        let cpu = Cpu { ledgers: 3, server_ns: Some(21_300_000), client_ns: 9_600_000, machine_ns: Some(36_000_000) };
        let run = Measured {
            window_ns: Some(7_500_000),
            verified: Some(4),
            raw_fallbacks: Some(0),
            cpu: Some(cpu),
            clock: Some(Clock::Same),
            ..measured(Mode::Loopback, (1..=4).map(|sequence| sample(sequence, 100 + i64::from(sequence))).collect())
        };
        let expected = "\
mode               loopback
ledgers            4 (1 to 4)
bytes              60784640 (58 MiB)
throughput         25.3 MB/s over 2.400 s
compression        7.60x (8000000 bytes in chunks)
checksum failures  0
verified           4 ledgers are equal to the sent ones
fallbacks          0 partial deliveries dropped; 0 chunks sent raw because encoding was behind
replays            0 ledgers came from the ledger store
cpu per ledger     both ends 10.300 ms (server 7.100 ms, client 3.200 ms); all of this host 12.000 ms, over 3 cadences
clock offset       none: one host, one clock

                             p50           p90           p99           max
delivery                0.102 ms      0.104 ms      0.104 ms      0.104 ms
t_emit                  7.500 ms      7.500 ms      7.500 ms      7.500 ms
pipeline                7.602 ms      7.604 ms      7.604 ms      7.604 ms
pipeline - window       0.102 ms      0.104 ms      0.104 ms      0.104 ms
inter-arrival         600.000 ms    600.000 ms    600.000 ms    600.000 ms
";
        assert_eq!(Summary::from(run).to_string(), expected);
    }

    #[test]
    fn the_text_of_a_remote_run_with_replays_and_skewed_clocks() {
        let redelivered = Sample { discarded_partials: 2, ..replay(2) };
        let clock = Clock::Measured { offset_ns: -400_000, bound_ns: 150_000, by: "16 health round trips".into() };
        assert!(clock.warning().expect("0.55 ms").contains("may be 550.0 µs from ours (the limit is 500.0 µs)"));
        let run = Measured {
            clock: Some(clock),
            checksum_failures: 1,
            ended_by: Some("ledger 4: its checksum is wrong".into()),
            ..measured(Mode::Remote, vec![sample(1, -30), redelivered, replay(3)])
        };
        let expected = "\
mode               remote
ledgers            3 (1 to 3)
bytes              45588480 (43.5 MiB)
throughput         25.3 MB/s over 1.800 s
compression        7.60x (6000000 bytes in chunks)
checksum failures  1
fallbacks          2 partial deliveries dropped; chunks sent raw because encoding was behind: the server does not report it
replays            2 ledgers came from the ledger store; they have no timestamps, so delivery, t_emit and pipeline exclude them
clock offset       -400.0 µs at most 150.0 µs off (16 health round trips)
ended early        ledger 4: its checksum is wrong

                             p50           p90           p99           max
delivery               -0.030 ms     -0.030 ms     -0.030 ms     -0.030 ms
t_emit                  7.500 ms      7.500 ms      7.500 ms      7.500 ms
pipeline                7.470 ms      7.470 ms      7.470 ms      7.470 ms
inter-arrival         600.000 ms    600.000 ms    600.000 ms    600.000 ms

A delivery of -30.0 µs ends before the source's last byte: the two clocks differ by at least that.
";
        assert_eq!(Summary::from(run).to_string(), expected);
    }

    #[test]
    fn missing_measurements_are_explained() {
        let rows = |mode, samples| Summary::from(measured(mode, samples)).to_string();
        let all_replayed = rows(Mode::Remote, vec![replay(1), replay(2)]);
        for row in ["delivery", "t_emit", "pipeline"] {
            let line =
                format!("{row:<18} not measured: every ledger came from the ledger store, which has no timestamps\n");
            assert!(all_replayed.contains(&line), "{all_replayed}");
        }
        let local = Sample { delivery_ns: None, pipeline_ns: None, emit_ns: None, ..sample(1, 0) };
        let text = rows(Mode::Local, vec![local]);
        assert!(text.contains("delivery           not measured: a pipe in this process has no timestamps"), "{text}");
        assert!(text.contains("inter-arrival      not measured: two ledgers are needed\n"), "{text}");
        assert!(text.contains("fallbacks          0 partial deliveries dropped\n"), "always printed: {text}");
        assert!(!text.contains("compression") && !text.contains("checksum"), "nothing is sent: {text}");
        let text = rows(Mode::LocalTap, vec![Sample { emit_ns: Some(1), ..local }]);
        assert!(text.contains("delivery           not measured: nothing is delivered"), "{text}");
        assert!(text.contains("t_emit                  0.000 ms"), "{text}");
        let text = rows(Mode::Loopback, Vec::new());
        assert!(text.contains("ledgers            0\n") && text.contains("not measured: no ledger came"), "{text}");
        assert!(text.contains("throughput         - over 0 ns"), "{text}");
    }

    #[test]
    fn the_last_subscriber_counts_if_all_received_the_ledger_live() {
        let mine = vec![sample(1, 10), sample(2, 10), sample(3, 10)];
        let others = vec![vec![sample(1, 30), sample(2, 5), sample(3, 5)], vec![sample(1, 20), replay(2)]];
        let summary = Summary::from(Measured { others, ..measured(Mode::Loopback, mine) });
        assert_eq!((summary.last.count(), summary.last.at(Percent::MAX)), (1, Some(30_000)));
        assert_eq!(summary.replays, 1, "the replay of any subscriber");
        let text = summary.to_string();
        assert!(text.contains("subscribers        3; 2 ledgers did not reach all of them live\n"), "{text}");
        assert!(text.contains("last subscriber         0.030 ms"), "{text}");
    }

    #[test]
    fn clocks_warn_above_half_a_millisecond() {
        let clock = |offset_ns, bound_ns| Clock::Measured { offset_ns, bound_ns, by: "x".into() };
        assert_eq!(clock(300_000, 200_000).warning(), None);
        assert!(clock(-300_000, 200_001).warning().is_some());
        assert!(Clock::Unknown("no word".into()).warning().expect("unknown").contains("no word"));
        assert_eq!(Clock::Same.warning(), None);
        assert!(clock(i64::MIN, i64::MAX).warning().is_some());
    }

    #[test]
    fn the_json_has_the_same_numbers() {
        let run = Measured { window_ns: Some(7_500_000), ..measured(Mode::Loopback, vec![sample(1, 50), replay(2)]) };
        let json = Summary::from(run).json();
        assert_eq!(json["delivery"]["p99"], 50_000);
        assert_eq!((&json["over"]["p50"], &json["count"], &json["replays"]), (&json!(50_000), &json!(2), &json!(1)));
        assert_eq!((&json["last"]["p50"], &json["cpu_per_ledger"]), (&Value::Null, &Value::Null));
    }
}
