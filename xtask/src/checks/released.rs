//! `cargo xtask released FOLDER`: checks that this commit offers all that the releases offered, and counts its public items.
//!
//! The two programs that compare are not in the repository, so `cargo xtask test` does not run this.

mod joined;
mod public;
mod rustdoc;

use std::path::{Path, PathBuf};

use crate::checks::steps::{self, Steps, Tally};
use crate::release::earlier::{FIRST, SECOND, THIRD};
use crate::shell;

/// A break of the second release that the list lacks. The type of a field changed, but the old and the new type have one name.
const UNLISTED: &str = "hidden\tcli::feed::decode::Args\tother type\tfield protocol";

/// Runs a Python script without the garbage collector, which takes most of the time while large JSON files load.
const WITHOUT_COLLECTOR: &str =
    "import gc, runpy, sys; gc.disable(); del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')";

#[derive(clap::Args)]
pub struct Args {
    /// The folder with tools/api-diff, tools/check-released and data/released.
    folder: PathBuf,
    #[command(flatten)]
    steps: steps::Args,
}

pub fn run(args: Args) -> Result<(), String> {
    let mut steps = Steps::begin();
    library(&mut steps, &args.folder);
    steps.step("names", |tally| names(tally, &args.folder));
    steps.end(&args.steps)
}

/// The steps that compare the Rust items.
pub fn library(steps: &mut Steps, folder: &Path) {
    let folder = std::path::absolute(folder).unwrap_or(folder.into());
    let mut described = None;
    steps.step("rustdoc", |_| rustdoc::describe().map(|files| described = Some(files)));
    if let Some([first, second, third, now]) = described {
        // Each of these steps uses one CPU.
        steps.both(
            |steps| {
                let mut report = String::new();
                steps.step(THIRD, |tally| compare(tally, &folder, [&third, &now], &["--documented"], &mut report));
                steps.step("public items", |tally| public::check(&report, &third, &now).map(|()| tally.passed += 1));
            },
            |steps| {
                steps.step(FIRST, |tally| {
                    let known = known_breaks(&folder, &now.with_file_name("known.tsv"))?;
                    compare(tally, &folder, [&first, &now], &["--known", &known], &mut String::new())
                });
                steps.step(SECOND, |tally| {
                    compare(tally, &folder, [&second, &now], &["--documented"], &mut String::new())
                });
            },
        );
    }
}

/// Checks that the program has the flags, keys and metrics of the releases.
pub fn names(tally: &mut Tally, folder: &Path) -> Result<(), String> {
    let folder = std::path::absolute(folder).unwrap_or(folder.into());
    let mut tool = shell::command("python3");
    tool.arg(folder.join("tools/check-released")).arg(crate::docs::binary()?).arg(shell::root());
    shell::run(&mut tool).map(|()| tally.passed += 1)
}

/// Compares the library of a release with today's, and prints each break. `report` gets the complete output.
fn compare(
    tally: &mut Tally,
    folder: &Path,
    files: [&Path; 2],
    options: &[&str],
    report: &mut String,
) -> Result<(), String> {
    let mut tool = shell::command("python3");
    tool.args(["-c", WITHOUT_COLLECTOR]).arg(folder.join("tools/api-diff")).args(files).arg("--list").args(options);
    let output = tool.output().map_err(|error| format!("cannot start python3: {error}"))?;
    *report = String::from_utf8_lossy(&output.stdout).into_owned();
    // A parameter that became generic is no break.
    let is_shown = |line: &&str| !["old: ", "new: ", "\tmore general\t"].iter().any(|words| line.contains(words));
    report.lines().filter(is_shown).for_each(|line| println!("{line}"));
    if !output.stderr.is_empty() {
        return Err(format!("\"{}\": {}", shell::shown(&tool), String::from_utf8_lossy(&output.stderr)));
    }
    if !output.status.success() {
        return Err("programs of this release would not compile: see \"Released names\" in docs/contributing.md".into());
    }
    tally.passed += 1;
    Ok(())
}

/// Writes the list of breaks that cannot be fixed to `file`, and returns its path.
fn known_breaks(folder: &Path, file: &Path) -> Result<String, String> {
    let all = shell::read(&folder.join("data/released").join(FIRST).join("api-breaks.tsv"))?;
    let rows = all.lines().filter(|row| !is_fixed(row)).chain([UNLISTED]);
    shell::write(file, &rows.map(|row| format!("{row}\n")).collect::<String>())?;
    Ok(file.display().to_string())
}

/// Type aliases and removed types are fixed, so they must not break again.
fn is_fixed(row: &str) -> bool {
    matches!(row.split('\t').collect::<Vec<_>>()[..], [_, _, "type alias", _] | [_, _, "removed", "path"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_aliases_and_removed_types_leave_the_known_breaks() {
        assert!(is_fixed("hidden\ta::B\ttype alias\tits variants cannot be imported"));
        assert!(is_fixed("hidden\ta::B\tremoved\tpath"));
        assert!(!is_fixed("hidden\ta::B\tremoved\tfield path"));
        assert!(!is_fixed("hidden\ta::B\tnew variant\tC"));
    }
}
