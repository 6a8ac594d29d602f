//! Runs test programs, and counts their passed, failed and skipped tests.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::tiers::Tier;
use crate::{shell, skipped};

/// Results of tests.
#[derive(Default, Serialize, Deserialize)]
pub struct Tally {
    pub passed: u64,
    pub failed: u64,
    /// Name and reason of each skipped test.
    pub skipped: Vec<String>,
    /// Whether the command ended with exit code 0.
    pub success: bool,
    /// The elapsed time of each test. Only CI measures it.
    pub seconds: BTreeMap<String, f64>,
    /// The tests with `#[ignore]` that the harness has named, and the number that it has counted.
    #[serde(skip)]
    pub ignored: Vec<Ignored>,
    #[serde(skip)]
    pub ignored_count: u64,
}

/// A test that did not run because of its `#[ignore]`.
pub struct Ignored {
    pub name: String,
    pub reason: String,
}

/// The harness prints the time of each test only with these flags. Stable Rust accepts them with this variable.
const TIME_FLAGS: [&str; 2] = ["-Zunstable-options", "--report-time"];
const UNSTABLE: &str = "RUSTC_BOOTSTRAP";

/// Number of last output lines to show after a test program has crashed. This is enough for a panic with its backtrace.
const TAIL_LINES: usize = 200;

/// Most skipped tests with the same reason that are listed by name. More are one line with their number.
const NAMES_MAX: usize = 3;

/// Joins the errors of several checks, so that the first one does not hide the others.
pub fn all(results: impl IntoIterator<Item = Result<(), String>>) -> Result<(), String> {
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
}

/// Runs one `cargo test` with all features. Shows its output only after a failure.
pub fn cargo_test(tally: &mut Tally, tier: Tier, what: &[&str], harness: &[&str]) -> Result<(), String> {
    let mut cargo = shell::cargo_test(&["--no-fail-fast"]);
    cargo.args(what);
    // rustdoc runs the examples itself, without the runner.
    if shell::is_ci() && !what.contains(&"--doc") {
        // Only the tests get the variable. If cargo had it, build scripts would run again.
        cargo.arg(format!("--config=target.'cfg(all())'.runner='env {UNSTABLE}=1'")).arg("--").args(TIME_FLAGS);
    } else {
        cargo.arg("--");
    }
    count(tally, tier, cargo.args(harness))
}

/// The same for all tiers of a built test program.
pub fn program_test(tally: &mut Tally, program: &mut Command) -> Result<(), String> {
    if shell::is_ci() {
        program.env(UNSTABLE, "1").args(TIME_FLAGS);
    }
    count(tally, Tier::All, program)
}

/// The same for any command that ends with flags for the test harness.
pub fn count(tally: &mut Tally, tier: Tier, tests: &mut Command) -> Result<(), String> {
    // Without --show-output, the test harness hides the output of passed tests, and with it the lines of skipped ones.
    let one = tier.run(tests.arg("--show-output"), |tests| stream(tests, false))?;
    if one.success && one.is_empty() {
        return Err(format!("\"{}\" ran no test", shell::shown(tests)));
    }
    let success = one.success;
    tally.add(one);
    success.ok_or_else(|| format!("\"{}\" failed", shell::shown(tests)))
}

/// Runs a command and reads the results of its tests. With `verbose`, shows all output. Otherwise shows only the results of the
/// test programs, the whole output of each failed test, and the last lines after a crash.
pub fn stream(cargo: &mut Command, verbose: bool) -> Result<Tally, String> {
    let line = shell::shown(cargo);
    eprintln!("$ {line}");
    let mut child = cargo
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        // The build prints to the terminal.
        .stderr(Stdio::inherit())
        .spawn()
        .map_err(|error| format!("cannot start \"{line}\": {error}"))?;
    let mut tally = Tally::default();
    let mut tail = std::collections::VecDeque::new();
    let mut is_in_failures = false;
    for line in BufReader::new(child.stdout.take().expect("stdout is piped")).split(b'\n') {
        let line = line.map_err(|error| format!("reading a test's output: {error}"))?;
        let line = String::from_utf8_lossy(&line).into_owned();
        let result = tally.read(&line);
        // The test harness prints the output of the failed tests between this line and the result.
        is_in_failures = !result && (is_in_failures || line == "failures:");
        if result {
            tail.clear();
        }
        match verbose || result || is_in_failures {
            true => println!("{line}"),
            false => {
                tail.push_back(line);
                if tail.len() > TAIL_LINES {
                    tail.pop_front();
                }
            }
        }
    }
    tally.success = shell::counted(child.wait()).map_err(|error| format!("\"{line}\": {error}"))?.success();
    if !tally.success {
        tail.iter().for_each(|line| println!("{line}"));
    }
    Ok(tally)
}

impl Tally {
    /// Whether no test has passed or was skipped.
    pub fn is_empty(&self) -> bool {
        self.passed == 0 && self.skipped.is_empty()
    }

    /// Corrects the number of passed tests. The test harness counts a test that has called `skip` as passed.
    pub fn subtract_skipped(&mut self) {
        let names: BTreeSet<&str> = self.skipped.iter().map(|skipped| name_and_reason(skipped).0).collect();
        self.passed = self.passed.saturating_sub(names.len() as u64);
    }

    pub fn skip(&mut self, what: &str, reason: &str) {
        let skipped = format!("{what}: {}", reason.split_whitespace().collect::<Vec<_>>().join(" "));
        if !self.skipped.contains(&skipped) {
            self.skipped.push(skipped);
        }
    }

    pub fn add(&mut self, one: Tally) {
        self.passed += one.passed;
        self.failed += one.failed;
        self.skipped.extend(one.skipped);
        for (name, seconds) in one.seconds {
            *self.seconds.entry(name).or_default() += seconds;
        }
    }

    /// Removes and returns the ignored tests. If other output has damaged the line of one, it would never run, so that is an error.
    pub fn take_ignored(&mut self) -> Result<Vec<Ignored>, String> {
        let count = std::mem::take(&mut self.ignored_count);
        let named = std::mem::take(&mut self.ignored);
        match named.len() as u64 >= count {
            true => Ok(named),
            false => Err(format!("the test harness ignored {count} tests, but named only {}", named.len())),
        }
    }

    /// Removes the tests that were skipped for lack of the real data, and returns their names.
    pub fn take_without_data(&mut self) -> Vec<String> {
        let lacks_data = |skipped: &mut String| name_and_reason(skipped).1.starts_with(skipped::NO_DATA);
        self.skipped.extract_if(.., lacks_data).map(|skipped| name_and_reason(&skipped).0.to_string()).collect()
    }

    /// Prints the result of a step that ran alone and did not fail.
    pub fn print(&self, step: &str) {
        self.skipped_lines().iter().for_each(|line| println!("{line}"));
        println!("{step}: {} passed, {} skipped", self.passed, self.skipped.len());
    }

    /// The skipped tests for the output: one line for each reason.
    pub fn skipped_lines(&self) -> Vec<String> {
        let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
        for (name, reason) in self.skipped.iter().map(|skipped| name_and_reason(skipped)) {
            by_reason.entry(reason).or_default().push(name);
        }
        let line = |(reason, names): (&str, Vec<&str>)| match names.len() {
            ..=NAMES_MAX => skipped::line(&names.join(", "), reason),
            count => skipped::line(&format!("{count} tests"), reason),
        };
        by_reason.into_iter().map(line).collect()
    }

    /// Reads one line of output, and returns whether it is the result of a test program.
    pub fn read(&mut self, line: &str) -> bool {
        if let Some(skipped) = skipped::read(line).map(str::to_string)
            && !self.skipped.contains(&skipped)
        {
            self.skipped.push(skipped);
        }
        if let Some((name, outcome)) = line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... ")) {
            self.read_outcome(name.trim_end_matches(" - should panic"), outcome);
        }
        let Some(result) = line.strip_prefix("test result: ") else { return false };
        let count = |word: &str| {
            result
                .split(['.', ';'])
                .find_map(|part| part.trim().strip_suffix(word)?.trim().parse::<u64>().ok())
                .unwrap_or(0)
        };
        self.passed += count("passed");
        self.failed += count("failed");
        self.ignored_count += count("ignored");
        true
    }

    /// Reads the end of a test's line: `ok <1.250s>`, or `ignored, REASON`.
    fn read_outcome(&mut self, name: &str, outcome: &str) {
        if let Some(reason) = outcome.strip_prefix("ignored") {
            self.ignored.push(Ignored { name: name.into(), reason: reason.trim_start_matches(", ").into() });
        } else if let Some(seconds) =
            outcome.strip_prefix("ok <").and_then(|rest| rest.strip_suffix("s>")?.parse().ok())
        {
            self.seconds.insert(name.into(), seconds);
        }
    }
}

fn name_and_reason(skipped: &str) -> (&str, &str) {
    skipped.split_once(": ").unwrap_or((skipped, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_and_skips_are_read() {
        let mut tally = Tally::default();
        assert!(!tally.read("running 3 tests"));
        assert!(!tally.read("test it::a ... ok"));
        assert!(
            tally.read("test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0s")
        );
        assert!(tally.read("test result: FAILED. 1 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out"));
        assert_eq!((tally.passed, tally.failed), (4, 2));
        assert!(tally.take_ignored().is_err(), "no line has named the ignored test");
        assert!(!tally.read("test it::b ... ok <1.250s>"));
        assert_eq!(tally.seconds, [("it::b".to_string(), 1.25)].into());
    }

    /// With --nocapture, the line of a skipped test is behind the words of the test harness.
    #[test]
    fn a_line_that_a_test_writes_is_counted_once() {
        let mut tally = Tally::default();
        let line = skipped::line("golden::all", "no data at x");
        assert!(!tally.read(&line));
        assert!(!tally.read(&format!("test golden::all ... {line}")));
        assert_eq!(tally.skipped, ["golden::all: no data at x"]);
        assert_eq!(tally.skipped_lines(), [line]);
    }

    #[test]
    fn tests_without_data_are_one_line() {
        let (mut tally, reason) = (Tally::default(), format!("{} at x", skipped::NO_DATA));
        tally.skip("export::pcap", "tshark: not installed");
        let names = ["a::one", "a::two", "b::one", "b::two"];
        names.iter().for_each(|name| tally.skip(name, &reason));
        let other = skipped::line("export::pcap", "tshark: not installed");
        assert_eq!(tally.skipped_lines(), [skipped::line("4 tests", &reason), other.clone()]);
        assert_eq!(tally.take_without_data(), names);
        assert_eq!(tally.skipped_lines(), [other]);
    }
}
