//! `cargo xtask test`: runs the tests that need no root and no packages besides those for the build. `tiers.rs` says which are slow.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::checks::steps::{self, Step, Steps};
use crate::checks::tally::{Tally, cargo_test};
use crate::checks::tiers::Tier;
use crate::setup::{self, Group};
use crate::shell;

/// The arguments of `cargo test` for the integration tests.
pub const INTEGRATION: [&str; 4] = ["-p", "sluice", "--test", "it"];
/// The same for all tests of this command that can read the real data.
const WITH_DATA: [&str; 6] = ["-p", "sluice", "--test", "it", "--test", "sim"];
/// The packages with tests. C programs test the C library, in `cargo xtask verify`, and `deep` runs the fuzz targets.
const TESTED: [&str; 3] = ["--workspace", "--exclude=sluice-capi", "--exclude=sluice-fuzz"];
/// Tests that run beside one for each CPU.
const WAITING_TESTS: usize = 3;

/// The step with the tests of a list.
pub const DATA: &str = "data";

/// The steps without tiers.
const OTHERS: [Step; 3] = [
    ("surface", |tally| crate::surface::check(&crate::docs::binary()?).map(|()| tally.passed += 1)),
    ("doc", |tally| cargo_test(tally, Tier::All, &[&TESTED[..], &["--doc"]].concat(), &[])),
    ("tune", tune),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    steps: steps::Args,
    /// Also run the slow tests, and all seeds of the simulations. This is the default with CI=true.
    #[arg(long)]
    all: bool,
    /// Write the names of the tests that lack the real data to FILE, and do not count these tests.
    #[arg(long, value_name = "FILE")]
    list_without_data: Option<PathBuf>,
    /// Run only the integration tests in FILE, which has one name on each line.
    #[arg(long, value_name = "FILE", conflicts_with = "list_without_data")]
    only: Option<PathBuf>,
}

pub fn names() -> Vec<&'static str> {
    [&["build", "unit", "it", "sim"][..], &steps::names(&[&OTHERS])].concat()
}

pub fn run(args: Args) -> Result<(), String> {
    if let Some(list) = &args.only {
        let steps = Steps::begin(&args.steps, &[DATA])?;
        steps.step(DATA, |tally| only(tally, list));
        return steps.end(&format!("cargo xtask test --only {}", list.display()));
    }
    let steps = Steps::begin(&args.steps, &names())?;
    if !steps.is_done() {
        setup::ensure(&[Group::Build])?;
    }
    let tier = if args.all || shell::is_ci() { Tier::All } else { Tier::Quick };
    let tests =
        |name, what: &[&str], harness: &[&str]| steps.step(name, |tally| cargo_test(tally, tier, what, harness));
    steps.step("build", |_| shell::run(build_command().arg("--no-run")));
    tests("unit", &[&TESTED[..], &["--lib", "--bins"]].concat(), &[]);
    // Many integration tests wait for other processes. The other tests use the CPUs meanwhile.
    steps::both(
        || tests("it", &INTEGRATION, &[&threads()]),
        || {
            tests("sim", &["-p", "sluice", "--test", "sim"], &[]);
            steps.run(&OTHERS);
        },
    );
    if let Some(list) = &args.list_without_data {
        let names = steps.log().tally.take_without_data();
        shell::write(list, &names.iter().map(|name| format!("{name}\n")).collect::<String>())?;
    }
    steps.end(if args.all { "cargo xtask test --all" } else { "cargo xtask test" })
}

/// Runs the integration tests of a list. Each name must be a test, so that none is left out unnoticed.
fn only(tally: &mut Tally, list: &Path) -> Result<(), String> {
    let text = shell::read(list)?;
    let names: Vec<&str> = text.lines().collect();
    if names.is_empty() {
        return Err(format!("{} names no test", list.display()));
    }
    cargo_test(tally, Tier::All, &WITH_DATA, &[&[&threads(), "--include-ignored", "--exact"], &names[..]].concat())?;
    match tally.passed as usize + tally.skipped.len() {
        found if found < names.len() => Err(format!("{} names {} tests, but {found} ran", list.display(), names.len())),
        _ => Ok(()),
    }
}

/// Builds all test programs at once, so that two compilers can run at the same time.
pub fn build_command() -> Command {
    shell::cargo_test(&[&TESTED[..], &["--lib", "--bins", "--test=it", "--test=sim"]].concat())
}

/// The flag for the number of integration tests that run at once. There are more than CPUs, so that their waits overlap.
fn threads() -> String {
    format!("--test-threads={}", std::thread::available_parallelism().map_or(1, usize::from) + WAITING_TESTS)
}

/// Runs the test of the tuning script.
fn tune(tally: &mut Tally) -> Result<(), String> {
    shell::run(shell::command("sh").arg("deploy/tune/test.sh"))?;
    tally.passed += 1;
    Ok(())
}
