//! Trials become cells: one for each tool and condition. A record keeps only the cells.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::bench::stats::{self, Verdict};

/// The figures of a trial that a record keeps.
const FIGURES: [&str; 33] = [
    "frames_per_second",
    "messages_per_second",
    "frame_bytes",
    "message_bytes",
    "kernel_ns",
    "process_ns",
    "all_ns",
    "core_ns",
    "dpdk_ratio",
    "receive_ns",
    "rate_ratio",
    "cost_ratio",
    "p50_us",
    "p90_us",
    "p99_us",
    "p999_us",
    "calls_per_1000_frames",
    "delay_p50_ms",
    "delay_p99_ms",
    "last_byte_p50_ms",
    LAST_BYTE_P99,
    "first_delay_ms",
    "first_of_later",
    "cpu_ms_per_ledger",
    "wire_percent",
    "lost_ppm",
    "p50_ns",
    "p90_ns",
    "p99_ns",
    "p999_ns",
    "longest_ns",
    "records_per_second",
    "tcp_percent",
];
/// A trial has too few ledgers for a p99. So this figure is not the median of the trials, but the p99 of all their ledgers.
const LAST_BYTE_P99: &str = "last_byte_p99_ms";
/// One program, measured as two tools. A difference between them is an error of the method.
const CONTROL: [&str; 2] = ["sluice", "sluice again"];

/// All trials of one tool under one condition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    pub table: String,
    pub case: String,
    /// Frames/s; none for rings, and at the highest rate.
    pub rate: Option<u64>,
    pub tool: String,
    pub command: String,
    pub trials: usize,
    /// Trials without much stolen CPU time or load from other programs. Only these count.
    pub valid: usize,
    /// Median, lowest and highest value.
    pub figures: BTreeMap<String, [f64; 3]>,
}

/// The comparison of the two tools that are one program.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Control {
    pub table: String,
    pub case: String,
    pub rate: Option<u64>,
    pub figure: String,
    pub verdict: String,
    /// Median difference in percent, and the interval in which it lies.
    pub percent: [f64; 3],
    pub pairs: usize,
}

fn text(trial: &Value, name: &str) -> String {
    trial[name].as_str().unwrap_or_default().to_string()
}

fn samples(trials: &[&Value], figure: &str) -> Vec<f64> {
    trials.iter().filter(|trial| trial["valid"] == true).filter_map(|trial| trial[figure].as_f64()).collect()
}

fn last_byte_p99(trials: &[&Value]) -> f64 {
    let lists =
        trials.iter().filter(|trial| trial["valid"] == true).filter_map(|trial| trial["last_bytes_ms"].as_array());
    stats::quantile(&lists.flatten().filter_map(Value::as_f64).collect::<Vec<_>>(), 0.99)
}

/// The cells of these trials, sorted by table, case, rate and tool.
pub fn cells(trials: &[Value]) -> Vec<Cell> {
    let mut groups = BTreeMap::<_, Vec<&Value>>::new();
    for trial in trials {
        let key = (text(trial, "table"), text(trial, "case"), trial["rate"].as_u64(), text(trial, "tool"));
        groups.entry(key).or_default().push(trial);
    }
    let cell = |((table, case, rate, tool), trials): (_, Vec<&Value>)| {
        let figure = |name: &&str| {
            let samples = samples(&trials, name);
            let [lowest, highest] = [0.0, 1.0].map(|part| stats::quantile(&samples, part));
            let middle = if *name == LAST_BYTE_P99 { last_byte_p99(&trials) } else { stats::median(&samples) };
            (!samples.is_empty()).then(|| (name.to_string(), [middle, lowest, highest]))
        };
        let valid = trials.iter().filter(|trial| trial["valid"] == true).count();
        let figures = FIGURES.iter().filter_map(figure).collect();
        Cell { table, case, rate, tool, command: text(trials[0], "command"), trials: trials.len(), valid, figures }
    };
    groups.into_iter().map(cell).collect()
}

/// The controls of the tables of captures and of rings.
pub fn controls(trials: &[Value]) -> Vec<Control> {
    let of = |table: &str| -> Vec<&Value> { trials.iter().filter(|trial| trial["table"] == table).collect() };
    let (live, ring) = (of("live"), of("ring"));
    let cases: BTreeSet<&str> = ring.iter().filter_map(|trial| trial["case"].as_str()).collect();
    let mut controls = Vec::new();
    for figure in ["frames_per_second", "receive_ns"] {
        controls.extend(control(&live, figure, stats::ERROR_MAX / 2.0));
    }
    controls.extend(control(&of("sustained"), "frames_per_second", stats::ERROR_MAX));
    for figure in ["p50_ns", "records_per_second"] {
        for case in &cases {
            let trials: Vec<&Value> = ring.iter().filter(|trial| trial["case"] == *case).copied().collect();
            controls.extend(control(&trials, figure, stats::ERROR_MAX / 4.0));
        }
    }
    controls
}

/// Compares the two tools round by round. `error` is the accepted chance to see a difference where there is none.
fn control(trials: &[&Value], figure: &str, error: f64) -> Option<Control> {
    let rounds: BTreeSet<u64> = trials.iter().filter_map(|trial| trial["round"].as_u64()).collect();
    let ratio = |round: &u64| {
        let [first, second] = CONTROL.map(|tool| {
            let own = trials.iter().filter(|trial| trial["round"] == *round && trial["tool"] == tool);
            stats::median(&samples(&own.copied().collect::<Vec<_>>(), figure))
        });
        Some(second / first).filter(|ratio| ratio.is_finite() && *ratio > 0.0)
    };
    let ratios: Vec<f64> = rounds.iter().filter_map(ratio).collect();
    let (first, found) = (trials.first().filter(|_| !ratios.is_empty())?, stats::compare(&ratios, error));
    let verdict = match found.verdict {
        Verdict::NoneShown => "equal",
        Verdict::TooFew(_) => "too few rounds",
        Verdict::Faster | Verdict::Slower => "**not equal**",
    };
    Some(Control {
        table: text(first, "table"),
        case: text(first, "case"),
        rate: first["rate"].as_u64(),
        figure: figure.into(),
        verdict: verdict.into(),
        percent: [found.speed, found.low, found.high].map(|ratio| (ratio - 1.0) * 100.0),
        pairs: ratios.len(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn trials(again: f64) -> Vec<Value> {
        let trial = |tool: &str, round: usize, cpu: f64, valid: bool| {
            json!({"table": "live", "case": "tops", "tool": tool, "rate": 100_000, "round": round, "receive_ns": cpu,
                   "lost_ppm": 7, "valid": valid, "command": "x -w out.pcap"})
        };
        let round = |round: usize| {
            let drift = 1.0 + round as f64 * 0.01;
            let noise = 0.99 + 0.02 * (round % 2) as f64;
            [
                trial("sluice", round, drift, true),
                trial("sluice again", round, drift * again * noise, true),
                trial("tcpdump", round, round as f64, round > 0),
            ]
        };
        (0..10).flat_map(round).collect()
    }

    #[test]
    fn only_valid_trials_count() {
        let cells = cells(&trials(1.0));
        let cell = cells.iter().find(|cell| cell.tool == "tcpdump").expect("a cell of tcpdump");
        assert_eq!((cells.len(), cell.trials, cell.valid, cell.rate), (3, 10, 9, Some(100_000)));
        assert_eq!(cell.figures["receive_ns"], [5.0, 1.0, 9.0]);
        assert!(!cell.figures.contains_key("p50_ns"));
    }

    #[test]
    fn the_p99_from_the_last_byte_is_that_of_all_valid_ledgers() {
        let trial = |slowest: f64, valid: bool| {
            let all = [vec![1.0; 49], vec![slowest]].concat();
            json!({"table": "ledger", "valid": valid, "last_byte_p99_ms": slowest, "last_bytes_ms": all})
        };
        let trials = [trial(2.0, true), trial(3.0, true), trial(4.0, true), trial(5.0, true), trial(9.0, false)];
        assert_eq!(cells(&trials)[0].figures[LAST_BYTE_P99], [3.0, 2.0, 5.0]);
    }

    #[test]
    fn a_control_shows_an_error_of_the_method() {
        let verdict =
            |again: f64| controls(&trials(again)).into_iter().map(|control| control.verdict).collect::<Vec<_>>();
        assert_eq!(verdict(1.0), ["equal"]);
        assert_eq!(verdict(1.3), ["**not equal**"]);
        assert_eq!(controls(&trials(1.0)[..6])[0].verdict, "too few rounds");
        assert!(controls(&[]).is_empty());
    }
}
