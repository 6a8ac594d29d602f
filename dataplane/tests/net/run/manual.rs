//! Runs the examples of the README and the guides word for word, and compares their output.
//!
//! An example is a `console` block. A line with `$ ` is a command, and `> ` continues it.
//! Each line below it must be in its output, in this order. There, `…` stands for any text.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use crate::appliance::workspace;
use crate::support::command::tied_program;
use crate::support::wait::until_ok;
use crate::support::{Process, data, netns};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

struct Example<'a> {
    command: String,
    shown: Vec<&'a str>,
}

fn examples(page: &str) -> Vec<Example<'_>> {
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split("```").next().expect("a block"));
    let mut examples: Vec<Example<'_>> = Vec::new();
    for line in blocks.flat_map(str::lines).filter(|line| !line.trim().is_empty()) {
        if let Some(command) = line.strip_prefix("$ ") {
            examples.push(Example { command: command.into(), shown: Vec::new() });
            continue;
        }
        let example = examples.last_mut().expect("a block begins with a command");
        match line.strip_prefix("> ") {
            Some(rest) => write!(example.command, "\n{rest}").expect("a string"),
            None => example.shown.push(line),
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
    // These folders get the default store, the rings and the names of network namespaces. Only this shell sees the mounts.
    let mut script = String::from("for folder in /var/lib /dev/shm /run; do mount -t tmpfs none $folder; done\n");
    for (at, example) in examples.iter().enumerate() {
        // The test is root already.
        writeln!(script, "{{ {}\n}} >output.{at} 2>&1", example.command.replace("sudo ", "")).expect("a string");
    }
    let programs = Path::new(env!("CARGO_BIN_EXE_sluice")).parent().expect("a directory");
    let args = ["--pid", "--kill-child", "--mount-proc", "bash", "-euc", &script];
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("set"));
    let mut shell = Process::start(tied_program("unshare".as_ref(), folder, &args).env("PATH", path));

    let output = |at: usize| fs::read_to_string(folder.join(format!("output.{at}"))).unwrap_or_default();
    let so_far = || -> String {
        examples.iter().enumerate().map(|(at, it)| format!("$ {}\n{}", it.command, output(at))).collect()
    };
    let status = until_ok("the commands end", || shell.ended().ok_or_else(so_far));
    let all = so_far();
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

fn read(page: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(page)).expect("a page of the manual")
}

fn alone(page: &str) {
    let text = read(page);
    netns::run(move || run(&text, workspace().path()));
}

/// For a page that uses the files from the first section of the start page.
fn after_start(page: &str) {
    let start = read("docs/start.md");
    let (first_section, _) = start.split_once("## Get trades").expect("a section");
    let text = [first_section, &read(page)].concat();
    netns::run(move || run(&text, workspace().path()));
}

/// Makes a test for each page, and the list `PAGES`.
macro_rules! pages {
    ($($test:ident: $run:ident($page:literal),)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(#[test]
        fn $test() {
            $run($page);
        })*
    };
}

pages! {
    readme: alone("README.md"),
    archive: after_start("docs/archive.md"),
    book: alone("docs/book.md"),
    capture: after_start("docs/capture.md"),
    capture_files: after_start("docs/capture-files.md"),
    complete: after_start("docs/complete.md"),
    feeds: alone("docs/feeds.md"),
    ledger: alone("docs/ledger.md"),
    repair: after_start("docs/repair.md"),
    replay: alone("docs/replay.md"),
    rings: alone("docs/rings.md"),
    start: alone("docs/start.md"),
    store: after_start("docs/store.md"),
    two_hosts: alone("docs/two-hosts.md"),
}

#[test]
fn each_guide_with_examples_has_a_test() {
    for entry in fs::read_dir(Path::new(ROOT).join("docs")).expect("the manual") {
        let page = format!("docs/{}", entry.expect("an entry").file_name().display());
        let has_examples = page.ends_with(".md") && !examples(&read(&page)).is_empty();
        assert_eq!(PAGES.contains(&page.as_str()), has_examples, "{page}");
    }
}

/// The guides generate their input, but a user begins with a capture of the exchange.
#[test]
fn the_first_commands_work_on_a_real_capture() {
    const EXAMPLES: &str = "```console
$ sluice day.pcap.gz
Complete: iex-tp, 1 channel, 1 side, 2018-01-27T13:00:15.910..17:38:37.381 UTC.
$ sluice init day.pcap.gz --interface eth1 --out site.toml
  feed   iex-tp: 1 channel, side A on eth1
$ sluice run site.toml --for 2s
…running; stop with SIGINT or SIGTERM…
```";
    let Some(data) = data().map(|data| data.canonicalize().expect("it exists")) else { return };
    netns::run(move || {
        let folder = workspace();
        let day = data.join("iex/20180127_IEXTP1_TOPS1.6.pcap.gz");
        std::os::unix::fs::symlink(day, folder.path().join("day.pcap.gz")).expect("a link");
        netns::ip("link add eth1 up type veth");
        run(EXAMPLES, folder.path());
    });
}
