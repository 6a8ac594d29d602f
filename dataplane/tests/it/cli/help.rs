//! The help of each command, as a terminal of 80 columns shows it.

use std::path::Path;

use crate::support::Process;
use crate::support::command::{command_in, sluice, text};

fn help(words: &[&str], flag: &str) -> String {
    let mut command = command_in(Path::new("."), &[words, &[flag]].concat());
    let output = Process::run(command.env("COLUMNS", "80"));
    assert!(output.status.success(), "{words:?}: {output:?}");
    text(&output.stdout)
}

const BENCHMARKS: &str = "Benchmarks and stress tests:\n";

/// The first word of each entry under a heading.
fn listed<'a>(page: &'a str, heading: &str) -> impl Iterator<Item = &'a str> {
    let list = page.split_once(heading).map_or("", |(_, list)| list).lines().take_while(|line| !line.is_empty());
    list.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next())
}

/// Checks the help of a command, and of all commands that it lists. Returns their number.
fn check(words: &[&str]) -> usize {
    let short = help(words, "-h");
    for page in [&short, &help(words, "--help")] {
        assert_eq!(page.lines().find(|line| line.chars().count() > 80), None, "{words:?}");
        assert!(!page.starts_with("Usage") && !page.starts_with("Arguments"), "{page}");
        let examples = page.split_once("\nExample").unwrap_or_else(|| panic!("no example: {page}")).1;
        // A wrapped example could not be pasted into a shell.
        let joined = examples.replace("\\\n", "");
        let mut lines = joined.lines().skip(1).map(str::trim).filter(|line| !line.is_empty());
        assert!(lines.all(|line| line.starts_with("sluice ") || line.starts_with('#')), "{examples}");
        for old in ["--bind", "--iface", "--count", "--seconds", "--out-dir", "--cpu <"] {
            assert!(!page.contains(old), "{words:?} shows {old}");
        }
    }
    let mut verbs = Vec::from_iter(listed(&short, "Commands:\n"));
    // The first help has the benchmarks of all nouns.
    verbs.extend(listed(&short, BENCHMARKS).filter(|_| !words.is_empty()));
    verbs.retain(|verb| *verb != "help");
    1 + verbs.into_iter().map(|verb| check(&[words, &[verb]].concat())).sum::<usize>()
}

#[test]
#[ignore = "slow"]
fn every_help_fits_80_columns_and_has_an_example() {
    assert!(check(&[]) > 40);
}

#[test]
fn the_first_help_shows_three_commands_and_rare_flags_come_last() {
    let first = help(&[], "--help");
    for part in ["market data feeds", "  sluice day.pcap.gz\n", "  sluice init day.pcap.gz ", "  sluice run site.toml"]
    {
        assert!(first.contains(part), "{part}: {first}");
    }
    let page = help(&["ring", "serve"], "-h");
    let (usual, rare) = page.split_once("Rare options:").expect("the heading");
    assert!(
        usual.contains("--multicast <") && rare.contains("--linger-us") && !usual.contains("--linger-us"),
        "{page}"
    );
}

#[test]
fn benchmarks_have_their_own_heading_and_keep_their_completions() {
    let first = help(&[], "--help");
    assert_eq!(Vec::from_iter(listed(&first, BENCHMARKS)), ["feed", "ring", "ledger"], "{first}");

    let completions = text(&sluice(&["completions", "fish"]).stdout);
    for (noun, verb) in [("feed", "bench"), ("ring", "stress"), ("ledger", "bench")] {
        let page = help(&[noun], "--help");
        assert_eq!(Vec::from_iter(listed(&page, BENCHMARKS)), [verb], "{page}");
        assert!(listed(&page, "Commands:\n").all(|usual| usual != verb), "{page}");
        assert!(completions.contains(&format!("{noun}; and __fish_seen_subcommand_from {verb}")), "{noun} {verb}");
    }
}

#[test]
fn version_and_completions_are_commands() {
    assert_eq!(text(&sluice(&["version"]).stdout), text(&sluice(&["--version"]).stdout));
    for shell in ["bash", "zsh", "fish"] {
        let script = text(&sluice(&["completions", shell]).stdout);
        assert!(script.contains("arbitrate") && !script.contains("__reference"), "{shell}");
    }
    let script = "eval \"$(\"$0\" completions bash)\"; COMP_WORDS=(sluice ring serve --li); COMP_CWORD=3
                  _sluice sluice --li serve; echo \"${COMPREPLY[@]}\"";
    let bash = std::process::Command::new("bash").args(["-c", script, crate::support::command::SLUICE]).output();
    assert_eq!(text(&bash.expect("bash starts").stdout), "--listen --linger-us\n");
}
