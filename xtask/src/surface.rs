//! `cargo xtask surface [--check]`: writes all names and numbers that users rely on to docs/reference/surface.txt.
//!
//! Each line has one name and no texts. So a new help text changes nothing, but a missing flag does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::{docs, shell};

mod json;
mod pages;
mod reports;
mod running;

pub const FILE: &str = "docs/reference/surface.txt";

#[derive(clap::Args)]
pub struct Args {
    /// Change nothing, and fail if a line is missing or changed.
    #[arg(long)]
    check: bool,
    /// Read the names from this program, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub fn run(args: Args) -> Result<(), String> {
    let binary = args.binary.map_or_else(docs::binary, |file| {
        std::path::absolute(&file).map_err(|error| format!("{}: {error}", file.display()))
    })?;
    if args.check {
        return check(&binary);
    }
    let lines = collect(&binary)?;
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    shell::write(&shell::root().join(FILE), &text)?;
    println!("surface: {FILE}, {} lines", lines.len());
    Ok(())
}

/// Returns an error if a line of the file is missing or has other values now. Prints new lines.
pub fn check(binary: &Path) -> Result<(), String> {
    let path = shell::root().join(FILE);
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{FILE}: {error}"))?;
    let difference = compare(&text.lines().map(String::from).collect(), &collect(binary)?);
    for line in &difference.new {
        println!("new: {line}");
    }
    for line in &difference.lost {
        println!("{line}");
    }
    match difference.lost.len() {
        0 => Ok(()),
        count => Err(format!(
            "{count} lines of {FILE} are missing or changed; if this is right, run \"cargo xtask surface\""
        )),
    }
}

/// All lines of the program.
pub fn collect(binary: &Path) -> Result<BTreeSet<String>, String> {
    let page = |name: &str| shell::output(shell::command(binary).args(["__reference", name]));
    let schema = page("sluice.schema.json")?;
    let schema = serde_json::from_str(&schema).map_err(|error| format!("the schema of the configuration: {error}"))?;
    let groups = [
        ("command", pages::command_line(&page("cli")?)),
        ("key", pages::keys(&schema)),
        ("metric", pages::metrics(&page("metrics")?)),
        ("json", reports::names(binary)?),
    ];
    // If a page has a new layout, the parser finds no names.
    if let Some((kind, _)) = groups.iter().find(|(kind, lines)| !lines.iter().any(|line| line.starts_with(kind))) {
        return Err(format!("found no line of the kind \"{kind}\": the layout of the page has changed"));
    }
    Ok(groups.into_iter().flat_map(|(_, lines)| lines).collect())
}

#[derive(Default, PartialEq, Debug)]
pub struct Difference {
    pub lost: Vec<String>,
    new: Vec<String>,
}

/// The text of a line before its values.
pub fn name(line: &str) -> &str {
    line.split(": ").next().unwrap_or_default()
}

pub fn compare(old: &BTreeSet<String>, now: &BTreeSet<String>) -> Difference {
    let mut added: BTreeMap<&str, &String> = now.difference(old).map(|line| (name(line), line)).collect();
    let mut difference = Difference::default();
    for line in old.difference(now) {
        difference.lost.push(match added.remove(name(line)) {
            Some(other) => format!("changed: {line}  →  {other}"),
            None => format!("gone: {line}"),
        });
    }
    difference.new = added.into_values().cloned().collect();
    difference
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_changed_lines_are_told_from_new_ones() {
        let set = |lines: &[&str]| lines.iter().map(ToString::to_string).collect();
        let old = set(&["flag a --x: default 1", "flag a --y", "flag a --z"]);
        let now = set(&["flag a --new", "flag a --x: default 2", "flag a --z"]);
        let difference = compare(&old, &now);
        assert_eq!(difference.lost, ["changed: flag a --x: default 1  →  flag a --x: default 2", "gone: flag a --y"]);
        assert_eq!(difference.new, ["flag a --new"]);
        assert_eq!(compare(&old, &old), Difference::default());
    }
}
