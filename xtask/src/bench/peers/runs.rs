//! The comparison with DPDK runs twice, because DPDK's time can differ much between runs. A record gets the run that is worse for sluice.

use serde_json::{Value, json};

use super::cells;
use super::feeds::{ALL, FEEDS, TABLE};

/// The lines of one run of the part `sustained`.
#[derive(Default)]
pub struct Run {
    pub trials: Vec<Value>,
    pub about: Vec<Value>,
}

impl Run {
    /// The geometric means of a program's median and least time, over the five feeds on a disk.
    fn mean_ns(&self, program: &str) -> Option<[f64; 2]> {
        let cells = cells::cells(&self.trials);
        let times = |tool: String| cells.iter().find(|cell| cell.tool == tool)?.figures.get(ALL).copied();
        let all = Vec::from_iter(FEEDS.iter().filter_map(|feed| times(feed.disk_tool(program))));

        let mean = |at: usize| all.iter().map(|times| times[at]).product::<f64>().powf(1.0 / all.len() as f64);
        (!all.is_empty()).then(|| [mean(0), mean(1)])
    }

    /// DPDK's least time ÷ the median time of sluice.
    fn mean_ratio(&self) -> Option<f64> {
        let ([_, least_ns], [median_ns, _]) = self.mean_ns("DPDK").zip(self.mean_ns("sluice"))?;
        Some(least_ns / median_ns)
    }
}

/// The run with the lower DPDK ÷ sluice, and with a note of both ratios. Without DPDK, it is the run in which sluice took longer.
pub fn worse(first: Run, second: Run) -> Run {
    let ratios = first.mean_ratio().zip(second.mean_ratio());
    let Some((first_ratio, second_ratio)) = ratios else {
        return if first.mean_ns("sluice") >= second.mean_ns("sluice") { first } else { second };
    };

    let mut worse = if first_ratio <= second_ratio { first } else { second };
    let ratios = [first_ratio.min(second_ratio), first_ratio.max(second_ratio)];
    worse.about.push(json!({"table": TABLE, "mean_ratios": ratios}));
    worse
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of TOPS and MIAX. DPDK also has a trial that takes three times as long.
    fn run(sluice_ns: [f64; 2], dpdk_ns: Option<f64>) -> Run {
        let trial = |tool: String, ns: f64| json!({"table": TABLE, "tool": tool, "valid": true, ALL: ns});
        let mut trials = Vec::new();
        for (case, ns) in ["tops_disk", "miax_disk"].into_iter().zip(sluice_ns) {
            trials.push(trial(format!("sluice, {case}"), ns));
            trials.extend(dpdk_ns.iter().flat_map(|ns| [*ns, 3.0 * ns]).map(|ns| trial(format!("DPDK, {case}"), ns)));
        }
        Run { trials, about: Vec::new() }
    }

    #[test]
    fn the_worse_run_is_kept_whole_in_either_order() {
        for [first, second] in [[[4.0, 1.0], [3.0, 3.0]], [[3.0, 3.0], [4.0, 1.0]]] {
            let kept = worse(run(first, Some(6.0)), run(second, Some(6.0)));
            assert_eq!(kept.trials, run([3.0, 3.0], Some(6.0)).trials);
            assert_eq!(kept.about[0]["mean_ratios"], json!([2.0, 3.0]));

            assert_eq!(worse(run(first, None), run(second, None)).trials, run([3.0, 3.0], None).trials);
        }
    }
}
