//! `cargo xtask python`: makes the wheel of the Python package, installs it into an environment of its own and tests it there, with the
//! program of the integration tests.
//!
//! python/requirements.txt lists all packages from the Python package index, except a second version of DuckDB.

mod released;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::checks::accounting::SUPPORT;
use crate::checks::tally::{Tally, all};
use crate::shell;
use crate::tools::{self, PIP};

/// DuckDB 1.x cuts times with a zone to microseconds, so the tests also run with it. It has a folder beside the environment's programs.
const DUCKDB_1: (&str, &str) = ("duckdb==1.5.5", "../duckdb-1");

/// Scripts that are older than the check by `ruff`, and do not pass it. The list does not grow.
const UNCHECKED: [&str; 13] = [
    "bench/nic/faults.py",
    "bench/nic/lab/frames.py",
    "bench/nic/lab/generator.py",
    "bench/nic/lab/host.py",
    "bench/nic/lab/trial.py",
    "bench/nic/tests/test_frames.py",
    "bench/nic/tests/test_trex.py",
    "bench/nic/trex/cbr.py",
    "bench/nic/trex/feed.py",
    "bench/nic/trex/imix.py",
    "bench/nic/trex/play.py",
    "bench/nic/trex/streams.py",
    "xtask/src/golden.py",
];

/// Programs beside the package whose format and types are checked too.
const TYPED: [&str; 4] =
    ["dataplane/tests/accounting", "dataplane/tests/node", "dataplane/tests/real_node", "dataplane/tests/promise"];

/// The accounting test's readers of rings. One imports the package, so its types are checked with it.
const RING_CLIENTS: &str = "dataplane/tests/ring_clients";

/// The step of `cargo xtask verify`: builds and tests the package.
pub fn step(tally: &mut Tally) -> Result<(), String> {
    let Some(programs) = environment_or_skip(tally, "python")? else { return Ok(()) };
    with_package()?;
    all([check(&programs).map(|()| tally.passed += 1), released::examples(tally, &programs)])
}

/// The step of `cargo xtask released`: only the examples of the last release.
pub fn released_step(tally: &mut Tally) -> Result<(), String> {
    let Some(programs) = environment_or_skip(tally, "examples in Python")? else { return Ok(()) };
    with_package()?;
    released::examples(tally, &programs)
}

/// The step that checks style, format and types.
pub fn lint(tally: &mut Tally) -> Result<(), String> {
    let Some(programs) = environment_or_skip(tally, "lint-python")? else { return Ok(()) };
    let ruff =
        |args: &[&str]| shell::run(shell::command(programs.join("ruff")).args(args).args(["--quiet", "--no-cache"]));
    let mypy = |cache: &str| {
        let mut mypy = shell::command(programs.join("mypy"));
        mypy.arg("--no-error-summary").arg("--cache-dir").arg(shell::target_folder().join("python/mypy").join(cache));
        mypy
    };
    // All Python of the project: each folder with its own rules, or else with the defaults.
    let style = ruff(&["check", &format!("--extend-exclude=target,{}", UNCHECKED.join(",")), "."]);
    let format = ruff(&[&["format", "--check", "python", SUPPORT, RING_CLIENTS], &TYPED[..]].concat());
    let with_clients = ["sluice", "tests", &format!("../{RING_CLIENTS}")];
    let package = shell::run(mypy("python").current_dir(shell::root().join("python")).args(with_clients));
    // They share a cache, so that the standard library is read once.
    let others = TYPED.map(|folder| shell::run(mypy("strict").env("MYPYPATH", SUPPORT).args(["--strict", folder])));
    all([style, format, package, all(others)])
}

/// Without Python or a package index, a step counts as skipped.
fn environment_or_skip(tally: &mut Tally, step: &str) -> Result<Option<PathBuf>, String> {
    match environment() {
        Ok(programs) => Ok(Some(programs)),
        Err(reason) if shell::is_ci() => Err(format!("this test must run with CI=true: {reason}")),
        Err(reason) => {
            tally.skip(step, &reason);
            Ok(None)
        }
    }
}

pub fn run() -> Result<(), String> {
    let mut tally = Tally::default();
    environment()?;
    all([lint(&mut tally), step(&mut tally)])?;
    tally.print("python");
    Ok(())
}

/// An environment with the packages for the tests. Returns its folder with programs.
pub fn environment() -> Result<PathBuf, String> {
    static MADE: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
        let folder = shell::target_folder().join("python/environment");
        let packages = shell::read(&shell::root().join("python/requirements.txt"))?;
        tools::make_once(&folder, &(tools::python()? + &packages), || make_environment(&folder))?;
        Ok(folder.join("bin"))
    });
    MADE.clone()
}

/// The same with a debug build of the package. The steps `accounting` and `python` share one build.
pub fn with_package() -> Result<PathBuf, String> {
    static INSTALLED: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
        let programs = environment()?;
        install(&programs, "dev").map(|()| programs)
    });
    INSTALLED.clone()
}

fn make_environment(folder: &Path) -> Result<(), String> {
    shell::run(tools::venv(folder)?.args(["-r", "python/requirements.txt"]))?;
    let programs = folder.join("bin");
    let (version, own_folder) = DUCKDB_1;
    shell::run(
        shell::command(programs.join("python")).args(PIP).args([version, "--target"]).arg(programs.join(own_folder)),
    )
}

/// An environment with a release build of the package, for a benchmark. Returns its interpreter.
pub fn release() -> Result<PathBuf, String> {
    let programs = environment()?;
    install(&programs, "release")?;
    Ok(programs.join("python"))
}

/// Writes the script `interpreter`: a Python with a release build of the package of other `sources`. They build in `target`.
pub fn release_of(sources: &Path, target: &Path, interpreter: &Path) -> Result<(), String> {
    let (programs, package) = (environment()?, interpreter.with_added_extension("package"));
    let (python, wheel) = (programs.join("python"), wheel(&programs, "release", sources, target)?);
    shell::remove_folder(&package)?;
    shell::run(shell::command(&python).args(PIP).args(["--no-deps", "--target"]).args([&package, &wheel]))?;

    let quoted = python.to_string_lossy().replace('\'', "'\\''");
    shell::write(interpreter, &format!("#!/bin/sh\nPYTHONPATH=\"$0.package\" exec '{quoted}' -P \"$@\"\n"))?;
    shell::run(shell::command("chmod").arg("+x").arg(interpreter))
}

/// Builds the wheel, and installs it without the package index.
fn install(programs: &Path, profile: &str) -> Result<(), String> {
    let wheel = wheel(programs, profile, &shell::root(), &shell::target_folder())?;
    shell::run(shell::command(programs.join("python")).args(PIP).args(["--no-deps", "--force-reinstall"]).arg(wheel))
}

/// Builds the wheel, and returns its path.
fn wheel(programs: &Path, profile: &str, sources: &Path, target: &Path) -> Result<PathBuf, String> {
    let wheels = target.join("python/wheels");
    shell::empty_folder(&wheels)?;
    // In the target folder of the program, so that common dependencies are built once. Without --locked, because the lock file
    // follows the library's dependencies.
    let mut maturin = shell::command(programs.join("maturin"));
    maturin.args(["build", "--quiet", "--profile", profile, "--manifest-path", "python/Cargo.toml", "--out"]);
    maturin.arg(&wheels).current_dir(sources).env("CARGO_TARGET_DIR", target);
    if profile == "dev" {
        // Clippy compiles the package's own crate. A separate run would check the whole library again, with these features.
        crate::setup::components()?;
        maturin.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver").args(["--", "-D", "warnings"]);
    }
    shell::run(&mut maturin)?;

    Ok(wheels.join(shell::file_names(&wheels)?.pop().ok_or("maturin made no wheel")?))
}

/// Runs the tests of the installed package.
fn check(programs: &Path) -> Result<(), String> {
    // With -P, Python tests the installed package and not the source folder.
    let mut tests = shell::command(programs.join("python"));
    tests.current_dir(shell::root().join("python"));
    tests.args(["-P", "-m", "unittest", "discover", "--start-directory", "tests"]);
    shell::run(tests.env("SLUICE", crate::docs::binary()?).env("SLUICE_DUCKDB_1", programs.join(DUCKDB_1.1)))
}
