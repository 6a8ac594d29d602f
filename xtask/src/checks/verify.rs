//! `cargo xtask verify`: runs the tests that need more than the build: root for virtual networks and an installation on a minimal
//! Debian, an emulated host for a real NIC driver, a browser for the status page, a second compiler for the XDP program, packages
//! for Python, SQL engines, and other programs.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::checks::steps::{self, Step, Steps};
use crate::checks::tally::{Tally, cargo_test, stream};
use crate::checks::test::INTEGRATION;
use crate::checks::tiers::Tier;
use crate::checks::{accounting, deep, deny, engines, lint, net, refused, released, stellar};
use crate::release::{install, library, python};
use crate::{docs, setup, shell, vm};

/// These steps start cargo, so they run before other builds hold its lock.
const FIRST: [Step; 2] =
    [("build-more", |_| build()), ("foreign", |tally| cargo_test(tally, Tier::All, &INTEGRATION, &["foreign_reader"]))];

/// These tests mostly wait, but must get a CPU at once.
const PUNCTUAL: [Step; 5] = [
    ("net", net::step),
    ("xdp", net::xdp_step),
    ("accounting", |tally| accounting::step(tally, "accounting")),
    ("promise", |tally| accounting::step(tally, "promise")),
    ("no-io-uring", refused::step),
];

/// These steps only compute, so they take the CPU time that the tests leave.
const IN_IDLE_TIME: [&[Step]; 3] = [&lint::COMPILING, &released::STEPS, &[("features", |_| features())]];
/// The same, without the lock of the target folder.
const ALSO_IN_IDLE_TIME: [Step; 4] =
    [("lint-python", python::lint), ("loom", deep::loom_step), ("bpf", bpf_check), ("deny", deny::step)];

/// Each of these steps uses about one CPU, and two run at once. Those that wait for cargo's lock come last.
const IN_PAIRS: [Step; 9] = [
    ("vm", vm::step),
    ("install", install::step),
    ("engines", engines::step),
    ("stellar", stellar::step),
    ("python", python::step),
    ("library", library::step),
    ("page", |tally| cargo_test(tally, Tier::All, &["-p", "sluice", "--test", "page"], &["--test-threads=1"])),
    ("benches", |_| benches()),
    ("demo", demo),
];

pub fn names() -> Vec<&'static str> {
    steps::names(&[&FIRST, &PUNCTUAL, &IN_IDLE_TIME.concat(), &ALSO_IN_IDLE_TIME, &IN_PAIRS])
}

pub fn run(args: steps::Args) -> Result<(), String> {
    let steps = Steps::begin(&args, &names())?;
    if !steps.is_done() {
        setup::components()?;
        setup::ensure(setup::VERIFY)?;
        steps::both(|| steps.run(&FIRST), || prepare(&steps));
        tests(&steps);
    }
    steps.end("cargo xtask verify")
}

/// Builds test programs and benchmarks at once, so that two compilers can run at the same time.
fn build() -> Result<(), String> {
    let tests = ["--test", "it", "--test", "page", "--test", "net", "--benches"];
    shell::run(shell::cargo_test(&["-p", "sluice", "--no-run"]).args(tests))
}

/// Gets what the tests would have to wait for later, behind a step in idle time. The tests report the errors.
fn prepare(steps: &Steps) {
    if ["accounting", "promise", "no-io-uring", "python"].iter().any(|name| steps.waits_for(name)) {
        _ = python::environment();
    }
    if steps.waits_for("accounting") {
        _ = python::with_package();
    }
    if steps.waits_for("no-io-uring") {
        _ = refused::integration_tests();
    }
    if ["net", "xdp", "no-io-uring"].iter().any(|name| steps.waits_for(name)) {
        _ = net::program();
    }
    if PUNCTUAL.iter().chain(&IN_PAIRS).any(|(name, _)| steps.waits_for(name)) {
        _ = docs::binary();
    }
}

fn tests(steps: &Steps) {
    let taken = AtomicUsize::new(0);
    let take_next_steps = || {
        while let Some((name, body)) = IN_PAIRS.get(taken.fetch_add(1, Ordering::Relaxed)) {
            steps.step(name, body);
        }
    };
    std::thread::scope(|scope| {
        let builds = scope.spawn(|| in_idle_time(steps, &IN_IDLE_TIME.concat()));
        scope.spawn(|| in_idle_time(steps, &ALSO_IN_IDLE_TIME));
        steps.run(&PUNCTUAL);
        scope.spawn(take_next_steps);
        // Beside two other steps, the builds would get no CPU time. After a panic their steps count as not run.
        _ = builds.join();
        take_next_steps();
    });
}

fn in_idle_time(steps: &Steps, list: &[Step]) {
    if let Err(reason) = take_only_idle_time() {
        println!("continuing with the usual priority: {reason}");
    }
    steps.run(list);
}

/// Gives this thread the policy SCHED_IDLE. Its new threads and processes inherit it (sched(7)).
fn take_only_idle_time() -> Result<(), String> {
    let thread = std::fs::read_link("/proc/thread-self").map_err(|error| format!("/proc/thread-self: {error}"))?;
    shell::quiet(shell::command("chrt").args(["--idle", "--pid", "0"]).arg(thread.file_name().unwrap_or_default()))
}

/// Checks the program with the demo's features, and the fuzz targets with theirs. The step `released-rust` checks each feature of the library.
fn features() -> Result<(), String> {
    let args = ["clippy", "--quiet", "-p", "sluice", "--no-default-features", "--features=cli"];
    let demo = shell::run(shell::cargo(&args).args(["--", "-D", "warnings"]));

    let mut fuzz = shell::cargo(&["check", "--quiet", "-p", "sluice-fuzz"]);
    fuzz.env(lint::BUILT_LIBFUZZER.0, lint::BUILT_LIBFUZZER.1);
    super::tally::all([demo, shell::run(&mut fuzz)])
}

/// Runs each benchmark with small numbers.
fn benches() -> Result<(), String> {
    shell::run(&mut shell::cargo_test(&["--quiet", "--no-fail-fast", "-p", "sluice", "--benches"]))
}

/// Runs the demo as in a plain container. It must print the line that the README shows.
fn demo(tally: &mut Tally) -> Result<(), String> {
    let xtask = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let printed = shell::output(refused::in_container(xtask).args(["demo", "--binary"]).arg(accounting::sluice()?))?;
    let result = printed.lines().find(|line| line.starts_with("Stored: ")).ok_or("the demo has no result")?;
    let result = result.split_inclusive('.').next().unwrap_or(result);
    if !shell::read(&shell::root().join("README.md"))?.contains(result) {
        return Err(format!("README.md must show the result of the demo: {result}"));
    }
    tally.passed += 1;
    Ok(())
}

/// Runs xtask itself, so that a skipped part is counted like a skipped test.
fn bpf_check(tally: &mut Tally) -> Result<(), String> {
    let xtask = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let one = stream(shell::command(xtask).args(["bpf", "--check"]), true)?;
    let success = one.success;
    tally.add(one);
    success.ok_or_else(|| "the committed XDP program does not match the sources".into())
}
