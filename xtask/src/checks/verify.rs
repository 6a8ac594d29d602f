//! `cargo xtask verify`: runs the tests that need more than the build: root for virtual networks and an installation on a minimal
//! Debian, an emulated host for a real NIC driver, a browser for the status page, a second compiler for the XDP program, packages
//! for Python, SQL engines, and other programs.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::checks::accounting;
use crate::checks::steps::{self, Steps, Tally, cargo_test, stream};
use crate::checks::test::{INTEGRATION, OUTSIDE};
use crate::{bench, setup, shell};

/// Time for cargo to start the tests on virtual networks. A build that started before them would hold its lock.
const HEAD_START: Duration = Duration::from_secs(5);

type Step = fn(&mut Tally) -> Result<(), String>;

/// Steps that can run beside any other step, also beside each other.
const IN_EITHER: [(&str, Step); 2] =
    [("engines", crate::checks::engines::step), ("stellar", crate::checks::stellar::step)];

#[derive(clap::Args)]
pub struct Args {
    /// Also compare with the releases, as `cargo xtask released FOLDER` does.
    #[arg(long, value_name = "FOLDER")]
    released: Option<PathBuf>,
    #[command(flatten)]
    steps: steps::Args,
}

pub fn run(args: Args) -> Result<(), String> {
    let mut steps = Steps::begin();
    if steps.step("setup", |_| setup::components().and_then(|()| setup::ensure(setup::VERIFY))) {
        let (root, python) = (crate::release::install::ahead(), crate::release::python::ahead());
        let built = steps.step("build", |_| build());
        // Wait for both threads, because they would take CPU time from the tests that count packets.
        let panicked = |_| "the thread panicked".to_string();
        steps.step("bare root", |_| root.join().map_err(panicked));
        let python = python.join().map_err(panicked).flatten();
        if built {
            tests(&mut steps, python, args.released.as_deref());
        }
    }
    steps.end(&args.steps)
}

/// Builds test programs and benchmarks at once, so that two compilers can run at the same time.
fn build() -> Result<(), String> {
    let tests = ["--test", "it", "--test", "page", "--test", "net", "--benches"];
    shell::run(shell::cargo(&["test", "-p", "sluice", "--all-features", "--no-run"]).args(tests))
}

fn tests(steps: &mut Steps, python: Result<PathBuf, String>, released: Option<&Path>) {
    // The browser leaves one CPU free.
    steps.both(
        |steps| {
            steps.step("page", |tally| cargo_test(tally, &["-p", "sluice", "--test", "page"], &["--test-threads=1"]));
            steps.step("foreign", |tally| cargo_test(tally, &INTEGRATION, &["foreign_reader"]));
        },
        |steps| {
            if let Some(folder) = released {
                steps.step("names", |tally| crate::checks::released::names(tally, folder));
            }
            steps.step("bpf --check", bpf_check);
            steps.step("deny", crate::checks::deny::step);
        },
    );
    // Asked now, because the builds in idle time hold cargo's lock.
    let sluice = accounting::sluice();
    steps.both(
        |steps| {
            steps.step("net", net);
            steps.step("accounting", |tally| accounting::step(tally, python.clone(), &sluice.clone()?));
        },
        |steps| in_idle_time(steps, python.as_deref().ok(), released),
    );
    // Each of these steps uses about one CPU. The list that ends first continues with the steps that can run in either.
    let taken = AtomicUsize::new(0);
    let in_either = |steps: &mut Steps| {
        while let Some((name, step)) = IN_EITHER.get(taken.fetch_add(1, Ordering::Relaxed)) {
            steps.step(name, step);
        }
    };
    steps.both(
        |steps| {
            steps.step("install", crate::release::install::step);
            steps.step("vm", crate::vm::step);
            in_either(steps);
        },
        |steps| {
            steps.step("demo", |tally| demo(tally, &sluice.clone()?));
            steps.step("library", crate::release::library::step);
            steps.step("python", |tally| crate::release::python::step(tally, python));
            in_either(steps);
        },
    );
    steps.step("bench smoke", |_| match bench::targets()?.is_empty() {
        true => Ok(()),
        false => shell::run(&mut shell::cargo(&["test", "--quiet", "-p", "sluice", "--all-features", "--benches"])),
    });
}

/// Steps that only compute, beside the tests on virtual networks and the accounting test. Those tests mostly wait, but
/// must get a CPU at once.
fn in_idle_time(steps: &mut Steps, python: Option<&Path>, released: Option<&Path>) {
    if !steps.step("idle priority", |_| take_only_idle_time()) {
        return;
    }
    std::thread::sleep(HEAD_START);
    steps.both(
        |steps| released.into_iter().for_each(|folder| crate::checks::released::library(steps, folder)),
        |steps| {
            steps.step("features", |_| features());
            steps.step("outside", |tally| cargo_test(tally, &INTEGRATION, &[OUTSIDE]));
            if let Some(programs) = python {
                steps.step("wheel", |_| crate::release::python::wheel(programs, "dev").map(drop));
            }
        },
    );
}

/// Gives this thread the policy SCHED_IDLE. Its new threads and processes inherit it (sched(7)).
fn take_only_idle_time() -> Result<(), String> {
    let thread = std::fs::read_link("/proc/thread-self").map_err(|error| format!("/proc/thread-self: {error}"))?;
    shell::run(shell::command("chrt").args(["--idle", "--pid", "0"]).arg(thread.file_name().unwrap_or_default()))
}

/// Each set contains other features, and is built alone. The tests of outside programs build `ring` and `ledger-client`.
const FEATURES: [&str; 4] = ["capture", "mirror", "ledger", "cli"];

/// Checks the library with the features for one job. A build with all features at once does not show a missing one.
fn features() -> Result<(), String> {
    FEATURES.iter().try_for_each(|feature| {
        let args = ["clippy", "--quiet", "-p", "sluice", "--lib", "--no-default-features", "--features", feature];
        shell::run(shell::cargo(&args).args(["--", "-D", "warnings"]))
    })
}

/// The tests that need root. For other users each one counts as skipped, and in CI this is an error.
fn net(tally: &mut Tally) -> Result<(), String> {
    if shell::is_root() {
        return cargo_test(tally, &["-p", "sluice", "--test", "net"], &["--test-threads=1"]);
    }
    if shell::is_ci() {
        return Err("the net tests must run with CI=true: run this as root".into());
    }
    let mut list = shell::cargo(&["test", "--quiet", "-p", "sluice", "--all-features", "--test", "net", "--"]);
    let names = shell::output(list.args(["--list", "--format=terse"]))?;
    let names = names.lines().filter_map(|line| line.strip_suffix(": test"));
    names.for_each(|name| tally.skip(&format!("net {name}"), "needs root"));
    Ok(())
}

/// Runs the demo as a user without root. It must print the line that the README shows.
fn demo(tally: &mut Tally, sluice: &Path) -> Result<(), String> {
    let xtask = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let printed = shell::output(shell::command(xtask).args(["demo", "--files", "--binary"]).arg(sluice))?;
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
    success.then_some(()).ok_or_else(|| "the committed XDP program does not match the sources".into())
}
