//! Runs `sluice ledger` like a user, with real ledgers of a test network.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use sluice::ledger::archive::Reader;

use crate::support;
use crate::support::command::{SLUICE, text};

pub const PASSPHRASE: &str = "Test SDF Network ; September 2015";

/// The folder with the real ledgers 100 to 104.
pub fn real_ledgers() -> Option<PathBuf> {
    Some(support::data()?.join("reported/ledger"))
}

pub fn path_text(path: &Path) -> &str {
    path.to_str().expect("text")
}

pub fn command(args: &[&str]) -> Command {
    let mut command = Command::new(SLUICE);
    command.arg("ledger").args(args);
    command
}

/// Runs `sluice ledger follow` to its end.
pub fn run_follow(args: &[&str]) -> Output {
    command(&["follow"]).args(args).output().expect("sluice starts")
}

/// The standard output, then the standard error of a command that must end with `code`.
#[track_caller]
pub fn printed(code: i32, output: &Output) -> String {
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{printed}");
    printed
}

/// Runs a command that must end with `code`.
#[track_caller]
pub fn run(code: i32, args: &[&str]) -> String {
    printed(code, &command(args).output().expect("sluice starts"))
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
