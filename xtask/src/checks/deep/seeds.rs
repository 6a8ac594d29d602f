//! Runs each seeded simulation for many seeds, within a time limit.

use std::path::Path;
use std::time::{Duration, Instant};

use super::{Args, all, tests};
use crate::checks::{sim, test};
use crate::shell;

/// The seeded tests of `tests/sim`: a name for the record, and the beginning of the test's name.
const SIMULATIONS: [(&str, &str); 12] = [
    ("arbiter", "arbiter::the_arbiter_keeps"),
    ("arbiter-runs", "arbiter_runs::"),
    ("history", "history::each_sequence"),
    ("lanes", "lanes::lanes_store"),
    ("lanes-late-line", "lanes::late_line::"),
    ("lanes-protocols", "lanes::every_protocol::"),
    ("ledger", "ledger::every_subscriber"),
    ("ledger-restart", "ledger_restart::ledgers_of_two_runs"),
    ("ledger-slow", "ledger_slow::nothing_slow"),
    ("ring", "ring::ring_mirrors_end"),
    ("store", "store::durable_records"),
    ("trading-day", "trading_day::each_payload"),
];

/// A first run with so many seeds measures the time for a seed.
const PROBE_SEEDS: u64 = 20;

pub fn run(args: &Args) -> Result<String, String> {
    let build = |is_chain| if args.debug { test::build_command() } else { sim::cargo(is_chain) };
    let simulations = shell::built_target(build(false).arg("--no-run"), "test", "sim")?;
    let ledger = shell::built_target(build(true).arg("--no-run"), "lib", "sluice_ledger")?;
    let integration = shell::built_target(test::build_command().arg("--no-run"), "test", "it")?;
    let mut results = Vec::from(SIMULATIONS.map(|(name, filter)| (name, simulate(args, &simulations, filter))));
    results.push(("ledger-chain", simulate(args, &ledger, "ledger_chain::only_retention")));
    results.push(("pipes", simulate(args, &integration, "a_pipe_that_dribbles")));
    Ok(format!("seeds in a {} build: {}", if args.debug { "debug" } else { "release" }, all(results)?))
}

/// Returns the number of seeds that have passed.
fn simulate(args: &Args, program: &Path, filter: &str) -> Result<String, String> {
    let play = |seeds: u64| {
        let mut test = shell::command(program);
        test.current_dir(shell::root().join("dataplane")).args(["--include-ignored", filter]);
        tests(test.env_remove("SLUICE_SEED").env("SLUICE_SEEDS", seeds.to_string()))
    };
    let started = Instant::now();
    play(PROBE_SEEDS)?;
    let probes = Duration::from_mins(args.minutes).div_duration_f64(started.elapsed());
    let seeds = args.seeds.min((probes * PROBE_SEEDS as f64) as u64);
    play(seeds)?;
    Ok(seeds.to_string())
}
