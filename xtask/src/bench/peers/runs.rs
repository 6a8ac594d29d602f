//! The comparison with DPDK runs twice, because DPDK's time can differ much between runs. A record gets the run that is worse for sluice.

use serde_json::{Value, json};

use super::cells;
use super::feeds::{FEEDS, TABLE};

/// The lines of one run of the part `sustained`.
#[derive(Default)]
pub struct Run {
    pub trials: Vec<Value>,
    pub about: Vec<Value>,
}

impl Run {
    /// The geometric mean of a figure of sluice over the five feeds.
    fn mean(&self, figure: &str) -> Option<f64> {
        let cells = cells::cells(&self.trials);
        let median = |tool: String| Some(cells.iter().find(|cell| cell.tool == tool)?.figures.get(figure)?[0]);
        let medians = Vec::from_iter(FEEDS.iter().filter_map(|feed| median(feed.tool("sluice"))));

        (!medians.is_empty()).then(|| medians.iter().product::<f64>().powf(1.0 / medians.len() as f64))
    }
}

/// The run with the lower DPDK ÷ sluice, and with a note of both ratios. Without DPDK, it is the run in which sluice took longer.
pub fn worse(first: Run, second: Run) -> Run {
    let ratios = first.mean("dpdk_ratio").zip(second.mean("dpdk_ratio"));
    let Some((first_ratio, second_ratio)) = ratios else {
        return if first.mean("process_ns") >= second.mean("process_ns") { first } else { second };
    };

    let mut worse = if first_ratio <= second_ratio { first } else { second };
    let ratios = [first_ratio.min(second_ratio), first_ratio.max(second_ratio)];
    worse.about.push(json!({"table": TABLE, "mean_ratios": ratios}));
    worse
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(figure: &str, values: [f64; 2]) -> Run {
        let trial = |(tool, value)| json!({"table": TABLE, "tool": tool, "valid": true, figure: value});
        let trials = ["sluice", "sluice, miax"].into_iter().zip(values).map(trial).collect();
        Run { trials, about: Vec::new() }
    }

    #[test]
    fn the_worse_run_is_kept_whole_in_either_order() {
        for [first, second] in [[[4.0, 1.0], [3.0, 3.0]], [[3.0, 3.0], [4.0, 1.0]]] {
            let kept = worse(run("dpdk_ratio", first), run("dpdk_ratio", second));
            assert_eq!(kept.trials, run("dpdk_ratio", [4.0, 1.0]).trials);
            assert_eq!(kept.about[0]["mean_ratios"], json!([2.0, 3.0]));

            let without_dpdk = worse(run("process_ns", first), run("process_ns", second));
            assert_eq!(without_dpdk.trials, run("process_ns", [3.0, 3.0]).trials);
        }
    }
}
