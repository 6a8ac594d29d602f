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
    let list = short.split_once("Commands:\n").map_or("", |(_, list)| list).lines().take_while(|line| !line.is_empty());
    let verbs = list.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next());
    1 + verbs.filter(|verb| *verb != "help").map(|verb| check(&[words, &[verb]].concat())).sum::<usize>()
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
