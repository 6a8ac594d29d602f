//! `cargo xtask accounting` and `cargo xtask promise`: the seeded tests of the store and of the ledger server.
//!
//! Each is a Python program in a folder of its name, so it shares no code with the library.

use std::path::PathBuf;
use std::process::Command;

use super::tally::Tally;
use crate::release::python;
use crate::shell;

const FOLDER: &str = "dataplane/tests";
/// The folder with the modules that both tests import.
pub const SUPPORT: &str = "dataplane/tests/support";

#[derive(clap::Args)]
pub struct Args {
    /// Flags of the test, such as `--seeds 300`. `-- --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

pub fn run(name: &str, args: Args) -> Result<(), String> {
    as_root()?;
    play(name, interpreter(name)?, &args.flags)
}

/// The interpreter for the test `name`. The accounting test also reads rings with the Python package.
pub fn interpreter(name: &str) -> Result<Command, String> {
    let programs = if name == "accounting" { python::with_package()? } else { python::environment()? };
    Ok(shell::command(programs.join("python")))
}

/// The program under test: the one that the user has named, or else that of the integration tests.
pub fn sluice() -> Result<PathBuf, String> {
    std::env::var_os("SLUICE_PROGRAM").map_or_else(crate::docs::binary, |path| Ok(path.into()))
}

/// The step of `cargo xtask verify`. On a host that lacks something it counts as skipped.
pub fn step(tally: &mut Tally, name: &str) -> Result<(), String> {
    match as_root().and_then(|()| python::environment()) {
        Ok(_) => play(name, interpreter(name)?, &[]).map(|()| tally.passed += 1),
        Err(reason) if shell::is_ci() => Err(format!("this test must run with CI=true: {reason}")),
        Err(reason) => {
            tally.skip(name, &reason);
            Ok(())
        }
    }
}

fn as_root() -> Result<(), String> {
    shell::is_root().ok_or_else(|| "needs root".into())
}

/// Runs the test `name`. `python` is the command that starts the interpreter.
pub fn play(name: &str, mut python: Command, flags: &[String]) -> Result<(), String> {
    python.env("PYTHONPATH", shell::root().join(SUPPORT));
    shell::run(python.env("SLUICE_PROGRAM", sluice()?).arg("-B").arg(format!("{FOLDER}/{name}")).args(flags))
}
