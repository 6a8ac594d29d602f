//! `cargo xtask python`: makes the wheel of the Python package, installs it into a new environment and tests it there, with the
//! program of the integration tests.
//!
//! python/requirements.txt lists all packages from the Python package index, except a second version of DuckDB.

mod released;

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use super::earlier;
use crate::checks::steps::Tally;
use crate::shell;

/// Options of each `pip install`. Packages that are not imported need no compiling.
pub const PIP: [&str; 6] = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"];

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

/// Makes the environment in a thread, because this mostly waits for the package index.
pub fn ahead() -> JoinHandle<Result<PathBuf, String>> {
    std::thread::spawn(environment)
}

/// The step of `cargo xtask verify`: builds and tests the package. Without Python or a package index it counts as skipped.
pub fn step(tally: &mut Tally, environment: Result<PathBuf, String>) -> Result<(), String> {
    match environment {
        Ok(programs) => {
            check(&programs)?;
            tally.passed += 1;
            earlier::test(tally, "examples in Python", |release| released::examples(release, &programs))
        }
        Err(reason) if shell::is_ci() => Err(format!("this test must run with CI=true: {reason}")),
        Err(reason) => {
            tally.skip("python", &reason);
            Ok(())
        }
    }
}

pub fn run() -> Result<(), String> {
    let mut tally = Tally::default();
    step(&mut tally, Ok(environment()?))?;
    tally.print("python");
    Ok(())
}

/// A new environment with the packages for the tests. Returns its folder with programs.
pub fn environment() -> Result<PathBuf, String> {
    let folder = shell::target_folder().join("python/environment");
    shell::remove_folder(&folder)?;
    shell::run(shell::command("python3").args(["-m", "venv"]).arg(&folder))
        .map_err(|error| format!("{error}: install python3-venv"))?;
    let programs = folder.join("bin");
    shell::run(shell::command(programs.join("python")).args(PIP).args(["-r", "python/requirements.txt"]))?;
    let (version, own_folder) = DUCKDB_1;
    shell::run(
        shell::command(programs.join("python")).args(PIP).args([version, "--target"]).arg(programs.join(own_folder)),
    )?;
    Ok(programs)
}

/// An environment with a release build of the package, for a benchmark. Returns its interpreter.
pub fn release() -> Result<PathBuf, String> {
    let programs = environment()?;
    install(&programs, "release")?;
    Ok(programs.join("python"))
}

/// Builds the wheel, and installs it without the package index.
fn install(programs: &Path, profile: &str) -> Result<(), String> {
    shell::run(shell::command(programs.join("python")).args(PIP).arg("--no-deps").arg(wheel(programs, profile)?))
}

/// Builds the wheel, and returns its path.
pub fn wheel(programs: &Path, profile: &str) -> Result<PathBuf, String> {
    let wheels = shell::target_folder().join("python/wheels");
    shell::empty_folder(&wheels)?;
    // In the target folder of the program, so that common dependencies are built once. Without --locked, because the lock file
    // follows the library's dependencies.
    let mut maturin = shell::command(programs.join("maturin"));
    maturin.args(["build", "--quiet", "--profile", profile, "--manifest-path", "python/Cargo.toml", "--out"]);
    shell::run(maturin.arg(&wheels).env("CARGO_TARGET_DIR", shell::target_folder()))?;
    Ok(wheels.join(shell::file_names(&wheels)?.pop().ok_or("maturin made no wheel")?))
}

/// Builds the wheel, installs it without the package index, and runs the tests and the checks of types and style.
fn check(programs: &Path) -> Result<(), String> {
    install(programs, "dev")?;
    let python = |program: &str| {
        let mut command = shell::command(programs.join(program));
        command.current_dir(shell::root().join("python"));
        command
    };
    // All Python of the project: the package with the rules in its pyproject.toml, other files with the defaults.
    let mut ruff = shell::command(programs.join("ruff"));
    let unchecked = format!("--extend-exclude=target,{}", UNCHECKED.join(","));
    shell::run(ruff.args(["check", "--quiet", "--no-cache", &unchecked, "."]))?;
    shell::run(python("ruff").args(["format", "--check", "--quiet", "--no-cache", "."]))?;
    let cache = shell::target_folder().join("python/mypy");
    shell::run(python("mypy").arg("--cache-dir").arg(cache).args(["--no-error-summary", "sluice", "tests"]))?;
    // With -P, Python tests the installed package and not the source folder.
    let mut tests = python("python");
    tests.args(["-P", "-m", "unittest", "discover", "--start-directory", "tests"]);
    shell::run(tests.env("SLUICE", crate::docs::binary()?).env("SLUICE_DUCKDB_1", programs.join(DUCKDB_1.1)))
}
