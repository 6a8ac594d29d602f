//! Repeats some tests of each job as on a host that refuses io_uring, and as in a plain container.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use super::tally::{self, Tally, all};
use super::{accounting, net};
use crate::shell;

/// Parts of the names of the tests that are repeated.
const INTEGRATION: &[&str] = &[
    "capture::run_files",
    "ledger::server::relay",
    "ledger::server::close",
    "ledger::server::fanout::secure",
    "ledger::source::command",
    "ring::mirror::commands::restarts",
];
const NET: &[&str] = &["a_full_disk_loses_exactly", "a_stalled_disk_is_a_health", "ambient_capabilities"];

/// Builds the integration tests once. So the step does not wait for the lock of another build.
pub fn integration_tests() -> Result<PathBuf, String> {
    static BUILT: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| net::build("it"));
    BUILT.clone()
}

/// A command that runs as in a plain container. Without root, only io_uring is refused.
pub fn in_container(program: impl AsRef<OsStr>) -> Command {
    refusing(if shell::is_root() { &["--container", "EPERM"] } else { &["EPERM"] }, program)
}

fn refusing(how: &[&str], program: impl AsRef<OsStr>) -> Command {
    let mut command = shell::command(shell::root().join(accounting::SUPPORT).join("refuse.py"));
    command.args(how).arg(program);
    command
}

pub fn step(tally: &mut Tally) -> Result<(), String> {
    let mut results = vec![tests(tally, in_container(integration_tests()?), INTEGRATION)];
    if shell::is_root() {
        results.push(tests(tally, refusing(&["ENOSYS"], net::program()?.get_program()), NET));
        let python = crate::release::python::environment()?.join("python");
        for name in ["accounting", "promise"] {
            let flags = ["--seed", "1", "2"].map(String::from);
            results.push(accounting::play(name, refusing(&["EINVAL"], &python), &flags).map(|()| tally.passed += 1));
        }
    } else {
        tally.skip("net, accounting and promise without io_uring", "needs root");
    }
    all(results)
}

fn tests(tally: &mut Tally, mut program: Command, names: &[&str]) -> Result<(), String> {
    tally::program_test(tally, program.current_dir(shell::root().join("dataplane")).arg("--test-threads=3").args(names))
}
