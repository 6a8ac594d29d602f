//! `cargo xtask sim [NAME]`: runs the simulations in release mode. Each seed gives another sequence of random events.

use std::process::Command;

use super::tally::stream;
use super::tiers::Tier;
use crate::shell;

#[derive(clap::Args)]
pub struct Args {
    /// Run only the simulations with this in their name: `full-day`, `store`, `arbiter`, `trading-day`, `ring`, `ring-wan`, `ring-lapped`,
    /// `ledger`, `ledger-slow`, `ledger-restart`, `ledger-chain`, `history`. Dashes count as underscores.
    name: Option<String>,
    /// Number of seeds for each simulation. Each one has its own default.
    #[arg(long)]
    seeds: Option<u64>,
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
}

/// This simulation needs private items, so it is among the unit tests of `sluice-ledger`. It runs only by its complete name.
const CHAIN: &str = "ledger_chain";

/// The command for the simulations in `tests/sim`, or for [`CHAIN`].
pub fn cargo(is_chain: bool) -> Command {
    let target: &[&str] =
        if is_chain { &["-p", "sluice-ledger", "--all-features", "--lib"] } else { &["-p", "sluice", "--test", "sim"] };
    // In release mode, because one day of packets takes minutes otherwise.
    shell::cargo(&[&["test", "--release"], target].concat())
}

pub fn run(args: Args) -> Result<(), String> {
    let is_chain = args.name.as_deref().is_some_and(|name| name.replace('-', "_") == CHAIN);
    let mut cargo = cargo(is_chain);
    cargo.args(["--", "--nocapture"]);
    if let Some(seeds) = args.seeds {
        cargo.env("SLUICE_SEEDS", seeds.to_string());
    }
    if let Some(seed) = args.seed {
        cargo.env("SLUICE_SEED", seed.to_string());
    }
    named(&mut cargo, args.name.as_deref())
}

/// Runs the tests with `name` in their name, also the slow ones. If there is none, runs those that are too long for CI. If there
/// is still none, returns an error, because the name is wrong.
pub fn named(cargo: &mut Command, name: Option<&str>) -> Result<(), String> {
    // Test names have underscores, but users type dashes.
    cargo.args(name.map(|name| name.replace('-', "_")));
    let mut tally = Tier::All.run(cargo, |cargo| stream(cargo, true))?;
    if tally.success && tally.is_empty() && name.is_some() {
        tally = stream(cargo.arg("--ignored"), true)?;
    }
    match (tally.success, tally.is_empty(), name) {
        (false, ..) => Err(format!("\"{}\" failed", shell::shown(cargo))),
        (true, true, Some(name)) => Err(format!("no test has a name that contains \"{name}\"")),
        _ => Ok(()),
    }
}
