//! `cargo xtask released`: checks that a program or a configuration which follows the manual of the last release still works.
//!
//! That release comes from git, so this needs a clone with its history.

mod rust;

use std::collections::BTreeSet;

use crate::checks::steps::{self, Step, Steps};
use crate::checks::tally::Tally;
use crate::release::{last, library, python};
use crate::setup::{self, Group};
use crate::{docs, shell, surface};

/// The lines of the last release's surface.txt that are changed or deleted on purpose, each without its ": " and the values after it.
/// The changelog of the next version must have the last word of each. A release empties this list.
const CHANGED: &[&str] = &[
    "flag sluice ledger serve --retention",
    "key interface[].cores",
    "key ledger.serve.core",
    "key ledger.serve.retention",
    "key ring.mirror[].core",
    "key ring.serve[].core",
    "key store[].block",
    "key store[].upload_manifest",
];

pub const STEPS: [Step; 2] = [("released-names", names), ("released-rust", rust::check)];

/// `cargo xtask verify` runs these examples in its steps `library` and `python`, which build the packages in any case.
const WITH_PACKAGES: [Step; 2] = [("released-c", library::released_step), ("released-python", python::released_step)];

pub fn run(args: steps::Args) -> Result<(), String> {
    let steps = Steps::begin(&args, &steps::names(&[&STEPS, &WITH_PACKAGES]))?;
    setup::ensure(&[Group::Build])?;
    steps.run(&STEPS);
    steps.run(&WITH_PACKAGES);
    steps.end("cargo xtask released")
}

/// Compares the program's commands, flags, keys, defaults, metrics, JSON keys and exit codes with those of the release.
fn names(tally: &mut Tally) -> Result<(), String> {
    let released = last::read(surface::FILE)?.lines().map(String::from).collect();
    let today = surface::collect(&docs::binary()?)?;
    let changelog = shell::read(&shell::root().join("CHANGELOG.md"))?;

    let faults = faults(&released, &today, CHANGED, &changelog);
    if !faults.is_empty() {
        faults.iter().for_each(|fault| println!("{fault}"));
        let rules = "\"What users rely on\" in docs/contributing.md";
        return Err(format!("the program differs from the release {}: see {rules}", last::COMMIT));
    }

    tally.passed += 1;
    Ok(())
}

/// Describes each lost line that `changed` lacks, and each entry of `changed` that is needless or not in the changelog.
fn faults(released: &BTreeSet<String>, today: &BTreeSet<String>, changed: &[&str], changelog: &str) -> Vec<String> {
    let (listed, others): (BTreeSet<String>, BTreeSet<String>) =
        released.difference(today).cloned().partition(|line| changed.contains(&surface::name(line)));
    let mut faults = surface::compare(&others, today).lost;

    // The heading of the release's section has its commit.
    let news = changelog.split(last::COMMIT).next().unwrap_or_default();
    for name in changed {
        let word = name.rsplit([' ', '.']).next().unwrap_or_default().trim_end_matches("[]");
        if !listed.iter().any(|line| surface::name(line) == *name) {
            faults.push(format!("listed as changed, but the release has no such line that differs: {name}"));
        } else if !news.contains(word) {
            faults.push(format!("listed as changed, but the changelog lacks \"{word}\": {name}"));
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_line_needs_its_entry_in_the_list_and_in_the_next_changelog() {
        let set = |lines: &[&str]| lines.iter().map(ToString::to_string).collect();
        let released = set(&["flag a --same", "key store[].zstd: default 0"]);
        let today = set(&["flag a --new", "flag a --same", "key store[].zstd: default 1"]);
        let in_next = format!("## 2\n`zstd` is on.\n## 1, commit {}\n", last::COMMIT);
        let in_released = format!("## 2\n## 1, commit {}\n`zstd` is new.\n", last::COMMIT);
        let faults = |changed: &[&str], changelog: &str| faults(&released, &today, changed, changelog).join("\n");

        assert_eq!(faults(&["key store[].zstd"], &in_next), "");
        assert_eq!(faults(&[], &in_next), "changed: key store[].zstd: default 0  →  key store[].zstd: default 1");
        assert!(faults(&["key store[].zstd"], &in_released).contains("the changelog lacks \"zstd\""));
        assert!(faults(&["key store[].zstd", "flag a --same"], &in_next).ends_with("that differs: flag a --same"));
    }
}
