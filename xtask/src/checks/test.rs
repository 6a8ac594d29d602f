//! `cargo xtask test`: runs all tests that need no root and no packages besides those for the build.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::checks::steps::{self, Step, Steps};
use crate::checks::tally::{Tally, cargo_test};
use crate::setup::{self, Group};
use crate::shell;

/// The arguments of `cargo test` for the integration tests.
pub const INTEGRATION: [&str; 4] = ["-p", "sluice", "--test", "it"];
/// The same for all tests of this command that can read the real data.
const WITH_DATA: [&str; 6] = ["-p", "sluice", "--test", "it", "--test", "sim"];
/// In the names of the tests that build the library again, with single features. `cargo xtask verify` runs them.
pub const OUTSIDE: &str = "cargo_builds";
/// C programs test this package, in `cargo xtask verify`.
const NO_TESTS: &str = "--exclude=sluice-capi";
/// Tests that run beside one for each CPU.
const WAITING_TESTS: usize = 3;

/// The step with the tests of a list.
pub const DATA: &str = "data";

const BUILD: [Step; 1] = [("build", |_| shell::run(build_command().arg("--no-run")))];
/// Many integration tests wait for other processes. The other tests use the CPUs meanwhile.
const WAITING: [Step; 1] = [("it", |tally| cargo_test(tally, &INTEGRATION, &[&threads(), "--skip", OUTSIDE]))];
const UNIT: [Step; 1] = [("unit", |tally| cargo_test(tally, &["--workspace", NO_TESTS, "--lib", "--bins"], &[]))];
const COMPUTING: [Step; 4] = [
    ("sim", |tally| cargo_test(tally, &["-p", "sluice", "--test", "sim"], &[])),
    ("surface", |tally| crate::surface::check(&crate::docs::binary()?).map(|()| tally.passed += 1)),
    ("doc", |tally| cargo_test(tally, &["--workspace", NO_TESTS, "--doc"], &[])),
    ("tune", tune),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    steps: steps::Args,
    /// Write the names of the tests that lack the real data to FILE, and do not count these tests.
    #[arg(long, value_name = "FILE")]
    list_without_data: Option<PathBuf>,
    /// Run only the integration tests in FILE, which has one name on each line.
    #[arg(long, value_name = "FILE", conflicts_with = "list_without_data")]
    only: Option<PathBuf>,
}

pub fn names() -> Vec<&'static str> {
    steps::names(&[&BUILD, &UNIT, &WAITING, &COMPUTING])
}

pub fn run(args: Args) -> Result<(), String> {
    if let Some(list) = &args.only {
        let steps = Steps::begin(&args.steps, &[DATA])?;
        steps.step(DATA, |tally| only(tally, list));
        return steps.end(&args.steps, &format!("cargo xtask test --only {}", list.display()));
    }
    let steps = Steps::begin(&args.steps, &names())?;
    if !steps.is_done() {
        setup::ensure(&[Group::Build])?;
    }
    steps.run(&BUILD);
    steps.run(&UNIT);
    steps::both(|| steps.run(&WAITING), || steps.run(&COMPUTING));
    if let Some(list) = &args.list_without_data {
        let names = steps.log().tally.take_without_data();
        shell::write(list, &names.iter().map(|name| format!("{name}\n")).collect::<String>())?;
    }
    steps.end(&args.steps, "cargo xtask test")
}

/// Runs the integration tests of a list. Each name must be a test, so that none is left out unnoticed.
fn only(tally: &mut Tally, list: &Path) -> Result<(), String> {
    let text = shell::read(list)?;
    let names: Vec<&str> = text.lines().collect();
    if names.is_empty() {
        return Err(format!("{} names no test", list.display()));
    }
    cargo_test(tally, &WITH_DATA, &[&[&threads(), "--exact"], &names[..]].concat())?;
    match tally.passed as usize + tally.skipped.len() {
        found if found < names.len() => Err(format!("{} names {} tests, but {found} ran", list.display(), names.len())),
        _ => Ok(()),
    }
}

/// Builds all test programs at once, so that two compilers can run at the same time.
pub fn build_command() -> Command {
    shell::cargo(&["test", "--workspace", NO_TESTS, "--all-features", "--lib", "--bins", "--test=it", "--test=sim"])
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
