//! Rollbacks with the real programs of the releases: in the accounting test, each continues a store that today's program has begun.

use std::path::PathBuf;

use super::{Args, all};
use crate::checks::accounting;
use crate::release::earlier::{self, FIRST, RELEASES, SECOND};
use crate::release::python;
use crate::{shell, tools};

/// Each seed chooses a protocol, the sides, the cores and an upload.
const SEEDS: u32 = 12;

pub fn run(_: &Args) -> Result<String, String> {
    if !shell::is_root() {
        return Err("needs root".into());
    }
    // The first two releases refuse the test's configuration: they know no feed on several cores, for example.
    let commits = RELEASES.into_iter().rev().filter(|commit| ![FIRST, SECOND].contains(commit));
    all(commits.map(|commit| (commit, roll_back_to(commit))))
}

fn roll_back_to(commit: &str) -> Result<String, String> {
    let mut python = shell::command(python::environment()?.join("python"));
    python.env("SLUICE_RELEASED_PROGRAM", program(commit)?);
    let flags = format!("--seeds {SEEDS} --events loss_on_both_sides:1 rollback:2 kill:3 rollback:4");
    accounting::play("accounting", python, &flags.split(' ').map(String::from).collect::<Vec<_>>())?;
    Ok(format!("{SEEDS} seeds"))
}

/// Builds the program of a release once, and returns its path.
pub(super) fn program(commit: &str) -> Result<PathBuf, String> {
    let programs = shell::target_folder().join("released/programs");
    let folder = programs.join(commit);
    let program = folder.join("sluice");
    tools::make_once(&folder, "", || {
        let sources = folder.join("sources");
        earlier::unpack(commit, &sources)?;
        // The releases share their dependencies. Not with today's build: cargo gives our crates the same file names in both.
        let mut cargo = shell::cargo(&["build", "--locked", "-p", "sluice", "--bin", "sluice"]);
        cargo.current_dir(&sources).env("CARGO_TARGET_DIR", programs.join("build"));
        cargo.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
        std::fs::copy(shell::built(&mut cargo)?, &program)
            .map_err(|error| format!("{}: {error}", program.display()))?;
        shell::remove_folder(&sources)
    })?;
    Ok(program)
}
