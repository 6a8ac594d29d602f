//! Runs the examples of the README, the start page and the page on repairs word for word, and compares their output.
//!
//! An example is a `console` block. A line with `$ ` is a command. Each line below it must be in its output, in this order.
//! There, `…` stands for any text.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::appliance::workspace;
use crate::support::{data, netns};

/// Longest time for all commands of a page, in seconds.
const PATIENCE: &str = "120";

struct Example<'a> {
    command: &'a str,
    shown: Vec<&'a str>,
}

fn examples(page: &str) -> Vec<Example<'_>> {
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split("```").next().expect("a block"));
    let mut examples: Vec<Example<'_>> = Vec::new();
    for line in blocks.flat_map(str::lines).filter(|line| !line.trim().is_empty()) {
        match line.strip_prefix("$ ") {
            Some(command) => examples.push(Example { command, shown: Vec::new() }),
            None => examples.last_mut().expect("a block begins with a command").shown.push(line),
        }
    }
    examples
}

/// Whether a printed line is the shown one. The number of spaces does not count.
fn fits(shown: &str, printed: &str) -> bool {
    let plain = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let (shown, printed) = (plain(shown), plain(printed));
    let mut parts = shown.split('…');
    let rest = printed.strip_prefix(parts.next().expect("at least one part"));
    let Some(last) = parts.next_back() else { return rest == Some("") };
    let rest = parts.fold(rest, |rest, part| Some(rest?.split_once(part)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}

/// Runs all commands in one shell, which stops at the first failure. Its processes end with it.
fn run(page: &str, folder: &Path) {
    let examples = examples(page);
    assert!(!examples.is_empty(), "the page has no example");
    // The default store is below /var/lib. Only this shell sees the mount.
    let mut script = String::from("mount -t tmpfs none /var/lib\n");
    for (at, example) in examples.iter().enumerate() {
        // The test is root already.
        writeln!(script, "{{ {}\n}} >output.{at} 2>&1", example.command.replace("sudo ", "")).expect("a string");
    }
    let programs = Path::new(env!("CARGO_BIN_EXE_sluice")).parent().expect("a directory");
    let status = Command::new("timeout")
        .args(["--signal=KILL", PATIENCE, "unshare", "--pid", "--kill-child", "--mount-proc", "bash", "-euc", &script])
        .current_dir(folder)
        .env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").expect("set")))
        .stdin(Stdio::null())
        .status()
        .expect("coreutils");
    let output = |at: usize| fs::read_to_string(folder.join(format!("output.{at}"))).unwrap_or_default();
    let all: String = examples.iter().enumerate().map(|(at, it)| format!("$ {}\n{}", it.command, output(at))).collect();
    assert!(status.success(), "{status}:\n{all}");
    for (at, Example { command, shown }) in examples.iter().enumerate() {
        let output = output(at);
        let mut printed = output.lines();
        for line in shown.iter().filter(|line| line.trim() != "…") {
            assert!(printed.any(|printed| fits(line, printed)), "\"{command}\" does not print \"{line}\":\n{all}");
        }
    }
}

#[test]
fn a_changed_figure_does_not_fit() {
    assert!(fits("lost  27 messages", " lost 27  messages") && fits("a … c…", "a b c d") && fits("…, 5", "4, 5"));
    assert!(!fits("lost 27", "lost 270") && !fits("a … c", "a b c d") && !fits("b …", "a b c"));
}

#[test]
fn the_examples_of_the_readme_print_what_it_shows() {
    let Some(data) = data().map(|data| data.canonicalize().expect("it exists")) else { return };
    netns::run(move || {
        let folder = workspace();
        let day = data.join("iex/20180127_IEXTP1_TOPS1.6.pcap.gz");
        std::os::unix::fs::symlink(day, folder.path().join("day.pcap.gz")).expect("a link");
        netns::ip("link add eth1 up type veth");
        run(include_str!("../../../../README.md"), folder.path());
    });
}

#[test]
fn the_examples_of_the_start_page_print_what_it_shows() {
    netns::run(|| run(include_str!("../../../../docs/start.md"), workspace().path()));
}

#[test]
fn one_command_of_the_manual_makes_an_incomplete_store_complete() {
    let page = include_str!("../../../../docs/repair.md");
    assert_eq!(examples(page).len(), 2);
    let (start, _) = include_str!("../../../../docs/start.md").split_once("## Get trades").expect("a section");
    netns::run(move || run(&[start, page].concat(), workspace().path()));
}
