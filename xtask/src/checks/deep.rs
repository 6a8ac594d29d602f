//! `cargo xtask deep [PART]`: tests that take long or need nightly Rust. The last run of each part has a row in bench/results/deep-runs.md.
//!
//! | part | runs |
//! | --- | --- |
//! | `loom` | models of the lock-free code |
//! | `miri` | code that needs no kernel, to find undefined behaviour |
//! | `seeds` | the simulations with many seeds |
//! | `fuzz` | each fuzz target |
//! | `delivery` | deliveries over a slow link, through an outage, and to a command that hangs |
//! | `pairs` | the nightly job of two live hosts: each incident for each kind of numbering, and some beside the last release |
//! | `repairs` | each reader of a repaired store: each loss and each kind of store, for each kind of numbering, and 400 seeds with several faults |
//! | `twins` | each built-in description under another name, without any flag |
//! | `mirrors` | readers of rings and their copies in each language: 200 seeds with several faults |
//! | `outages` | 8 and 16 multicast mirrors behind one link: each kind of outage, with a release build and a limit on the time to catch up |
//! | `features` | a check of the library with the feature `runtime` alone. `cargo xtask released` checks the features of the manual |
//! | `dist` | the release package on a minimal Debian, and in a guest with a real driver |
//! | `scripts` | all scripts of bench/nic in their short form |
//! | `soak` | many rounds of load and faults, to find leaks of memory and file descriptors |

mod fuzz;
mod record;
mod seeds;

use std::process::Command;
use std::time::Instant;

use crate::checks::tally::Tally;
use crate::checks::tiers::Tier;
use crate::release::last;
use crate::shell;

#[derive(clap::Args)]
pub struct Args {
    /// Run only this part.
    part: Option<String>,
    /// Minutes for each fuzz target. A slow simulation runs only the seeds that fit into about this time.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: u64,
    /// Seeds for each simulation.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Run the simulations in the build of the tests. It is slower, but also checks the invariants of the code.
    #[arg(long)]
    debug: bool,
}

type Part = (&'static str, fn(&Args) -> Result<String, String>);

const PARTS: [Part; 14] = [
    ("loom", |_| tests(&mut loom())),
    ("miri", miri),
    ("seeds", seeds::run),
    ("fuzz", fuzz::run),
    ("delivery", delivery),
    ("pairs", pairs),
    ("repairs", repairs),
    ("twins", twins),
    ("mirrors", mirrors),
    ("outages", outages),
    ("features", features),
    ("dist", dist),
    ("scripts", scripts),
    ("soak", soak),
];

/// Runs all selected parts, also after a failed one.
pub fn run(args: Args) -> Result<(), String> {
    let wanted: Vec<&Part> =
        PARTS.iter().filter(|(name, _)| args.part.as_deref().is_none_or(|part| *name == part)).collect();
    if wanted.is_empty() {
        return Err(format!("deep: the parts are {}", PARTS.map(|(name, _)| name).join(", ")));
    }
    crate::setup::ensure(crate::setup::VERIFY)?;
    let mut failed = Vec::new();
    for (name, part) in wanted {
        println!("── deep {name}");
        let started = Instant::now();
        let result = part(&args);
        let minutes = started.elapsed().as_secs_f64() / 60.0;
        let line = match &result {
            Ok(what) => format!("ok: {what}"),
            Err(why) => format!("FAILED: {why}"),
        };
        println!("deep {name}: {line}, {minutes:.1} min");
        record::save(&PARTS.map(|(name, _)| name), name, &line, minutes)?;
        if result.is_err() {
            failed.push(*name);
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("deep: {} failed", failed.join(", "))) }
}

/// The models are quick enough for CI too.
pub fn loom_step(tally: &mut Tally) -> Result<(), String> {
    crate::checks::tally::count(tally, Tier::All, &mut loom())
}

fn loom() -> Command {
    let mut cargo = shell::cargo(&["test", "--quiet", "-p", "sluice-base", "--features=ring,runtime", "--lib"]);
    cargo.args(["--config=profile.dev.package.sluice-base.opt-level=0", "--", "::model::"]);
    // A separate folder, because this flag builds every crate again.
    cargo.env("RUSTFLAGS", "--cfg loom").env("CARGO_TARGET_DIR", shell::target_folder().join("loom"));
    cargo.env("LOOM_MAX_PREEMPTIONS", "3");
    cargo
}

fn miri(_: &Args) -> Result<String, String> {
    if !shell::succeeds(shell::command("cargo").env_remove("RUSTUP_TOOLCHAIN").args(["+nightly", "miri", "--version"]))
    {
        let install = "rustup toolchain install nightly --component miri --component rust-src";
        return Err(format!("miri is not installed: \"{install}\""));
    }
    // Miri runs no C code, so only the parts without system calls. There, the ring's memory is on the heap.
    let shared_memory = "sys::shared_memory::tests::";
    let base = format!(
        "units:: sync:: wire:: {shared_memory}rows_are_found_with_a_mask {shared_memory}nothing_outside_is_given_out"
    );

    all([("sluice-base", base.as_str()), ("sluice-feed", ""), ("sluice-ring", "raw::")].map(|(package, names)| {
        let mut cargo = shell::command("cargo");
        cargo.args(["+nightly", "miri", "test", "--all-features", "-p", package, "--lib", "--", "--include-ignored"]);
        cargo.args(names.split_whitespace());
        cargo.env_remove("RUSTUP_TOOLCHAIN").env("CARGO_TARGET_DIR", shell::target_folder().join("miri"));
        cargo.env("MIRIFLAGS", "-Zmiri-disable-isolation").env("PROPTEST_CASES", "8");
        (package, tests(&mut cargo))
    }))
}

fn features(_: &Args) -> Result<String, String> {
    let args = ["check", "--quiet", "-p", "sluice", "--no-default-features", "--features=runtime"];
    shell::run(&mut shell::cargo(&args)).map(|()| "runtime compiles".into())
}

fn delivery(_: &Args) -> Result<String, String> {
    let mut cargo = shell::cargo_test(&["--no-fail-fast", "-p", "sluice", "--test=it", "--test=net"]);
    tests(cargo.args(["--", "--ignored", "--show-output", "--skip=ring::", "delivery::", "a_command_that_hangs"]))
}

fn pairs(_: &Args) -> Result<String, String> {
    if !shell::is_root() {
        return Err("needs root".into());
    }

    let mut python = shell::command(crate::release::python::environment()?.join("python"));
    python.env("SLUICE_RELEASED_PROGRAM", last::program()?);
    crate::checks::accounting::play("accounting", python, &["--two-hosts".into(), "*".into()])?;
    Ok(format!("all incidents, and some beside {}", last::COMMIT))
}

fn repairs(_: &Args) -> Result<String, String> {
    accounting(&["--backtests".into(), "*:*".into()]).map(|()| "all stories and seeds".into())
}

fn twins(_: &Args) -> Result<String, String> {
    accounting(&["--twins".into()]).map(|()| "each protocol with a description".into())
}

fn mirrors(_: &Args) -> Result<String, String> {
    accounting(&["--mirrors".into(), "seed-*".into()]).map(|()| "all seeds".into())
}

/// The limits on time are for a release build: all mirrors share the CPUs of this host.
fn outages(_: &Args) -> Result<String, String> {
    let mut net = crate::checks::net::program()?;
    net.env("SLUICE_PROGRAM", crate::bench::release_program()?);
    tests(net.args(["--ignored", "--nocapture", "ring::group::"]))
}

fn accounting(flags: &[String]) -> Result<(), String> {
    if !shell::is_root() {
        return Err("needs root".into());
    }

    let python = crate::checks::accounting::interpreter("accounting")?;
    crate::checks::accounting::play("accounting", python, flags).map(drop)
}

fn dist(_: &Args) -> Result<String, String> {
    let xtask = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    shell::run(shell::command(&xtask).arg("dist"))?;
    all([
        ("install", tests(shell::command(&xtask).args(["install", "--release"]))),
        ("vm", tests(shell::command(&xtask).arg("vm"))),
    ])
}

fn scripts(_: &Args) -> Result<String, String> {
    let mut cargo = shell::cargo_test(&["-p", "sluice", "--test", "net", "--", "bench_nic"]);
    tests(cargo.args(["--include-ignored", "--test-threads=1"]))
}

fn soak(_: &Args) -> Result<String, String> {
    let mut cargo = shell::cargo_test(&["-p", "sluice", "--test", "net", "--", "soak"]);
    tests(cargo.args(["--include-ignored", "--test-threads=1", "--nocapture"]))
}

/// Joins the results of named runs. If some have failed, the error names only those.
fn all<'a>(results: impl IntoIterator<Item = (&'a str, Result<String, String>)>) -> Result<String, String> {
    let mut passed = Vec::new();
    let mut failed = Vec::new();
    for (name, result) in results {
        match result {
            Ok(what) => passed.push(format!("{name} {what}")),
            Err(why) => failed.push(format!("{name} ({why})")),
        }
    }
    if failed.is_empty() { Ok(passed.join(", ")) } else { Err(failed.join(", ")) }
}

/// A skipped test proves nothing, so it fails the part.
fn tests(cargo: &mut Command) -> Result<String, String> {
    let tally = crate::checks::tally::stream(cargo, true)?;
    if let Some(skipped) = tally.skipped.first() {
        return Err(format!("skipped {skipped}"));
    }
    let message = format!("{} passed, {} failed", tally.passed, tally.failed);
    match tally.success && tally.passed > 0 {
        true => Ok(message),
        false => Err(message),
    }
}
