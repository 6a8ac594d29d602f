//! The page with the times of a run of `.ci/run`: each step, and the slowest tests.

use super::steps::Log;
use crate::bench::host;

const SLOWEST_TESTS: usize = 30;

pub fn page(log: &Log) -> String {
    let facts = host::facts();
    let fact = |name: &str| facts[name].as_str().unwrap_or_default();
    let mut page = format!(
        "# Times of CI\n\n\
         One run of `.ci/run` at commit {:.8}, on {:.10}: {}, {} CPUs, Linux {}.\n\
         Several steps and tests run at once, so an elapsed time includes the waits for a CPU and for cargo's lock.\n\
         The CPU time is that of the programs which a step starts, without the work of `xtask` itself.\n\
         [Contributing](../../docs/contributing.md#steps-of-ci) says how to measure again.\n\n\
         | step | elapsed, s | CPU, s |\n| --- | ---: | ---: |\n",
        fact("commit"),
        fact("when"),
        fact("cpu"),
        facts["cpus"],
        fact("kernel"),
    );
    for step in &log.ended {
        page += &format!("| `{}` | {:.0} | {:.0} |\n", step.name, step.seconds, step.cpu_seconds);
    }
    let cpu_seconds: f64 = log.ended.iter().map(|step| step.cpu_seconds).sum();
    page += &format!("| all | {:.0} | {cpu_seconds:.0} |\n", log.seconds());
    page += "\n| slowest tests | elapsed, s |\n| --- | ---: |\n";
    let mut tests: Vec<(&String, &f64)> = log.tally.seconds.iter().collect();
    tests.sort_by(|a, b| b.1.total_cmp(a.1));
    for (name, seconds) in tests.into_iter().take(SLOWEST_TESTS) {
        page += &format!("| `{name}` | {seconds:.0} |\n");
    }
    page
}
