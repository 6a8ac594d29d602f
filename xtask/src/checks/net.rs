//! `cargo xtask net [NAME]`: runs the tests that need root. Each one makes network namespaces and removes them.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use super::sim;
use super::tally::{self, Tally};
use crate::shell;

/// These tests open sockets and load programs in the test's own process. A child of another test would inherit them.
const XDP: &str = "xdp::";

#[derive(clap::Args)]
pub struct Args {
    /// Run only the tests with this in their name. Dashes count as underscores.
    name: Option<String>,
}

pub fn run(args: Args) -> Result<(), String> {
    if !shell::is_root() {
        return Err("the net tests make network namespaces and load XDP programs: run this as root".into());
    }
    // One test at a time, so that their lines of output do not mix.
    sim::named(program()?.args(["--nocapture", "--test-threads=1"]), args.name.as_deref())
}

/// Builds the test program once, and returns its command. So the tests do not wait for the lock of another build.
pub fn program() -> Result<Command, String> {
    static BUILT: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| build("net"));
    let mut program = Command::new(BUILT.clone()?);
    program.current_dir(shell::root().join("dataplane"));
    Ok(program)
}

/// Builds a test program with all features, as `cargo xtask test` does.
pub fn build(name: &str) -> Result<PathBuf, String> {
    let mut cargo = shell::cargo_test(&["-p", "sluice", "--test", name, "--no-run"]);
    shell::built_target(&mut cargo, "test", name)
}

pub fn step(tally: &mut Tally) -> Result<(), String> {
    tests(tally, &["--test-threads=3", "--skip", XDP])
}

pub fn xdp_step(tally: &mut Tally) -> Result<(), String> {
    tests(tally, &["--test-threads=1", XDP])
}

/// Without root each test counts as skipped, and in CI this is an error.
fn tests(tally: &mut Tally, harness: &[&str]) -> Result<(), String> {
    if shell::is_root() {
        return tally::program_test(tally, program()?.args(harness));
    }
    if shell::is_ci() {
        return Err("the net tests must run with CI=true: run this as root".into());
    }
    let names = shell::output(program()?.args(harness).args(["--list", "--format=terse"]))?;
    let names = names.lines().filter_map(|line| line.strip_suffix(": test"));
    names.for_each(|name| tally.skip(&format!("net {name}"), "needs root"));
    Ok(())
}
