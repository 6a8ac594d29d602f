//! `cargo xtask accounting` and `cargo xtask promise`: the seeded tests of the store and of the ledger server.
//!
//! Each is a Python program in a folder of its name, so it shares no code with the library.

use std::path::{Path, PathBuf};

use super::steps::Tally;
use crate::shell;

const FOLDER: &str = "xtask/src/checks";

#[derive(clap::Args)]
pub struct Args {
    /// Flags of the test, such as `--seeds 300`. `-- --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

pub fn run(name: &str, args: Args) -> Result<(), String> {
    as_root()?;
    play(name, &crate::release::python::environment()?, &sluice()?, &args.flags)
}

/// The program under test: the one that the user has named, or else that of the integration tests.
pub fn sluice() -> Result<PathBuf, String> {
    std::env::var_os("SLUICE_PROGRAM").map_or_else(crate::docs::binary, |path| Ok(path.into()))
}

/// The step of `cargo xtask verify`, with both tests. On a host that lacks something it counts as skipped.
pub fn step(tally: &mut Tally, environment: Result<PathBuf, String>, sluice: &Path) -> Result<(), String> {
    match as_root().and(environment) {
        Ok(programs) => ["accounting", "promise"].into_iter().try_for_each(|name| {
            play(name, &programs, sluice, &[]).and_then(|()| lint(name, &programs)).map(|()| tally.passed += 1)
        }),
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

fn play(name: &str, programs: &Path, sluice: &Path, flags: &[String]) -> Result<(), String> {
    let mut test = shell::command(programs.join("python"));
    shell::run(test.env("SLUICE_PROGRAM", sluice).arg("-B").arg(format!("{FOLDER}/{name}")).args(flags))
}

/// Checks the format and the types. The step `python` runs `ruff check` on all Python files.
fn lint(name: &str, programs: &Path) -> Result<(), String> {
    let folder = format!("{FOLDER}/{name}");
    shell::run(shell::command(programs.join("ruff")).args(["format", "--check", "--quiet", "--no-cache", &folder]))?;
    let mut mypy = shell::command(programs.join("mypy"));
    mypy.arg("--cache-dir").arg(shell::target_folder().join(format!("python/mypy-{name}")));
    shell::run(mypy.args(["--strict", "--no-error-summary", &folder]))
}
