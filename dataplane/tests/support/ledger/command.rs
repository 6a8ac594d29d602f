//! Runs `sluice ledger` like a user, with real ledgers of a test network.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use nix::sys::signal::Signal;
use sluice::internal::ledger::archive::Reader;

use crate::support::command::{command_in, text};
use crate::support::{self, Process};

pub const PASSPHRASE: &str = "Test SDF Network ; September 2015";

/// For a server that a test stops. By default it gives up its last ledgers after 15 s, and a busy disk can take longer.
pub const LONG_DRAIN: &str = "--drain=1h";

/// The folder with the real ledgers 100 to 104.
pub fn real_ledgers() -> Option<PathBuf> {
    Some(support::data()?.join("reported/ledger"))
}

pub fn path_text(path: &Path) -> &str {
    path.to_str().expect("text")
}

pub fn command(args: &[&str]) -> Command {
    command_in(Path::new("."), &[&["ledger"], args].concat())
}

/// Runs `sluice ledger follow` to its end.
pub fn run_follow(args: &[&str]) -> Output {
    Process::run(command(&["follow"]).args(args))
}

/// The standard output, then the standard error of a command that must end with `code`.
#[track_caller]
pub fn printed(code: i32, output: &Output) -> String {
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{printed}");
    printed
}

/// Stops a process that must end with `code`. Returns the same text as [`printed`].
#[track_caller]
pub fn stop(code: i32, process: Process) -> String {
    printed(code, &process.stop(Signal::SIGTERM))
}

/// Runs a command that must end with `code`.
#[track_caller]
pub fn run_command(code: i32, command: &mut Command) -> String {
    printed(code, &Process::run(command))
}

/// The same for `sluice ledger` with these words.
#[track_caller]
pub fn run(code: i32, args: &[&str]) -> String {
    run_command(code, &mut command(args))
}

#[track_caller]
pub fn import(code: i32, source: &Path, data_dir: &Path, more: &[&str]) -> String {
    import_of(PASSPHRASE, code, source, data_dir, more)
}

/// As [`import`], for another network.
#[track_caller]
pub fn import_of(passphrase: &str, code: i32, source: &Path, data_dir: &Path, more: &[&str]) -> String {
    let fixed = ["import", path_text(source), "--data-dir", path_text(data_dir), "--network-passphrase", passphrase];
    run(code, &[&fixed[..], more].concat())
}

/// The first and last stored ledger; (0, 0) without one.
pub fn stored(data_dir: &Path) -> (u32, u32) {
    Reader::open(&data_dir.join("ledgers")).expect("a directory").bounds()
}
