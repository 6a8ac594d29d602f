//! `cargo xtask accounting`: runs the accounting test. It is a Python program, so it shares no code with the library.

use std::path::{Path, PathBuf};

use super::steps::Tally;
use crate::shell;

const FOLDER: &str = "xtask/src/checks/accounting";

#[derive(clap::Args)]
pub struct Args {
    /// Flags of the test, such as `--seeds 300`. `-- --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

pub fn run(args: Args) -> Result<(), String> {
    as_root()?;
    play(&crate::release::python::environment()?, &args.flags)
}

/// The step of `cargo xtask verify`. On a host that lacks something it counts as skipped.
pub fn step(tally: &mut Tally, environment: Result<PathBuf, String>) -> Result<(), String> {
    match as_root().and(environment) {
        Ok(programs) => play(&programs, &[]).and_then(|()| lint(&programs)).map(|()| tally.passed += 1),
        Err(reason) if shell::is_ci() => Err(format!("this test must run with CI=true: {reason}")),
        Err(reason) => {
            tally.skip("accounting", &reason);
            Ok(())
        }
    }
}

fn as_root() -> Result<(), String> {
    shell::is_root().then_some(()).ok_or_else(|| "needs root".into())
}

fn play(programs: &Path, flags: &[String]) -> Result<(), String> {
    let mut test = shell::command(programs.join("python"));
    if std::env::var_os("SLUICE_PROGRAM").is_none() {
        test.env("SLUICE_PROGRAM", crate::docs::binary()?);
    }
    shell::run(test.arg("-B").arg(FOLDER).args(flags))
}

/// Checks the format and the types. The step `python` runs `ruff check` on all Python files.
fn lint(programs: &Path) -> Result<(), String> {
    shell::run(shell::command(programs.join("ruff")).args(["format", "--check", "--quiet", "--no-cache", FOLDER]))?;
    let mut mypy = shell::command(programs.join("mypy"));
    mypy.arg("--cache-dir").arg(shell::target_folder().join("python/mypy-accounting"));
    shell::run(mypy.args(["--strict", "--no-error-summary", FOLDER]))
}
