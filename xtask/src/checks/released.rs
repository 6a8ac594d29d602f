//! `cargo xtask released`: checks that this commit offers all that the releases offered, and counts its public items.
//!
//! The releases come from git, so this needs a clone with its history.

mod joined;
mod public;
mod rustdoc;

use std::path::PathBuf;

use crate::checks::steps::{self, Step, Steps};
use crate::checks::tally::{Tally, all};
use crate::release::earlier::{self, FIRST, RELEASES};
use crate::setup::{self, Group};
use crate::shell;

/// The folder with the two programs that compare.
pub const TOOLS: &str = "xtask/src/checks/released";

pub const STEPS: [Step; 2] = [("released-names", names), ("released-items", items)];

#[derive(clap::Args)]
pub struct Args {
    /// Has no effect: the clone has all that the check needs.
    folder: Option<PathBuf>,
    /// Add a line with the numbers of passed, failed and skipped tests to FILE.
    #[arg(long, value_name = "FILE")]
    counts: Option<PathBuf>,
}

pub fn run(args: Args) -> Result<(), String> {
    let args = steps::Args::all(args.counts);
    let steps = Steps::begin(&args, &steps::names(&[&STEPS]))?;
    setup::components()?;
    setup::ensure(&[Group::Build])?;
    steps.run(&STEPS);
    steps.end(&args, "cargo xtask verify")
}

/// Checks that the program has the flags, keys and metrics of the releases.
fn names(tally: &mut Tally) -> Result<(), String> {
    RELEASES.into_iter().try_for_each(earlier::require)?;
    let mut tool = shell::command("python3");
    tool.arg(format!("{TOOLS}/check_released.py")).arg(crate::docs::binary()?).args(RELEASES);
    shell::run(&mut tool).map(|()| tally.passed += 1)
}

/// Compares the Rust items.
fn items(tally: &mut Tally) -> Result<(), String> {
    RELEASES.into_iter().try_for_each(earlier::require)?;
    rustdoc::describe()?;
    let mut report = String::new();
    let mut results = RELEASES.map(|commit| compare(commit, &mut report)).to_vec();
    let [.., newest] = RELEASES;
    results.push(public::check(&report, &rustdoc::file(newest), &rustdoc::file(rustdoc::TODAY)));
    tally.passed += results.iter().flatten().count() as u64;
    all(results)
}

/// Compares the library of a release with today's, and prints each break. `report` gets the complete output.
fn compare(commit: &str, report: &mut String) -> Result<(), String> {
    let mut tool = shell::command("python3");
    tool.arg(format!("{TOOLS}/api_diff.py")).args([commit, rustdoc::TODAY].map(rustdoc::file)).arg("--list");
    match commit {
        // It also offered the hidden items. To undo its known breaks would break the later releases. That list never grows.
        FIRST => tool.arg("--known").arg(format!("{TOOLS}/api-breaks.tsv")),
        _ => tool.arg("--documented"),
    };
    let output = shell::counted(tool.output()).map_err(|error| format!("cannot start python3: {error}"))?;
    *report = String::from_utf8_lossy(&output.stdout).into_owned();
    // A parameter that became generic is no break.
    let is_shown =
        |line: &&str| !(line.starts_with("old: ") || line.starts_with("new: ") || line.contains("\tmore general\t"));
    report.lines().filter(is_shown).for_each(|line| println!("{commit}: {line}"));
    if !output.stderr.is_empty() {
        return Err(format!("\"{}\": {}", shell::shown(&tool), String::from_utf8_lossy(&output.stderr)));
    }
    if !output.status.success() {
        return Err(format!("programs of {commit} would not compile: see \"Released names\" in docs/contributing.md"));
    }
    Ok(())
}
