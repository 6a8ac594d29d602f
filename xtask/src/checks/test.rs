//! `cargo xtask test`: runs all tests that need no root and no packages besides those for the build.

use std::path::{Path, PathBuf};

use crate::checks::steps::{self, Steps, Tally, cargo_test};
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

pub fn run(args: Args) -> Result<(), String> {
    let mut steps = Steps::begin();
    if let Some(list) = &args.only {
        steps.step("listed tests", |tally| only(tally, list));
    } else if steps.step("setup", |_| setup::ensure(&[Group::Build])) {
        // Without a build, each test would report the same error.
        if steps.step("build", |_| build()) {
            tests(&mut steps);
        }
    }
    if let Some(list) = &args.list_without_data {
        steps.step("without data", |tally| {
            let names = tally.take_without_data();
            println!("{} tests lack the real data: their names are in {}", names.len(), list.display());
            shell::write(list, &names.iter().map(|name| format!("{name}\n")).collect::<String>())
        });
    }
    steps.end(&args.steps)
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
fn build() -> Result<(), String> {
    let tests = ["--lib", "--bins", "--test", "it", "--test", "sim"];
    shell::run(shell::cargo(&["test", "--workspace", NO_TESTS, "--all-features", "--no-run"]).args(tests))
}

fn tests(steps: &mut Steps) {
    steps.step("unit", |tally| cargo_test(tally, &["--workspace", NO_TESTS, "--lib", "--bins"], &[]));
    // Many integration tests wait for other processes. The other tests use the CPUs meanwhile.
    steps.both(
        |steps| _ = steps.step("it", |tally| cargo_test(tally, &INTEGRATION, &[&threads(), "--skip", OUTSIDE])),
        |steps| {
            steps.step("sim", |tally| cargo_test(tally, &["-p", "sluice", "--test", "sim"], &[]));
            steps.step("surface", |tally| crate::surface::check(&crate::docs::binary()?).map(|()| tally.passed += 1));
            steps.step("doc", |tally| cargo_test(tally, &["--workspace", NO_TESTS, "--doc"], &[]));
            steps.step("tune", tune);
        },
    );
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
