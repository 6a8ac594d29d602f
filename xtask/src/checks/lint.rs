//! `cargo xtask lint`: checks the format, the lints, and the rules of `tidy`. `cargo xtask python` lints the Python package's crate.

use std::process::Command;

use crate::checks::steps::{self, Step, Steps};
use crate::checks::tally;
use crate::setup::{self, Group};
use crate::{docs, shell, tidy};

/// Steps that take seconds, because they do not compile the product.
pub const QUICK: [Step; 2] =
    [("format", |_| shell::run(&mut shell::cargo(&["fmt", "--all", "--check"]))), ("tidy", |_| tidy::sources())];

pub const COMPILING: [Step; 3] = [
    ("reference", |_| docs::check()),
    ("clippy", |_| clippy()),
    ("clippy-bpf", |_| setup::ensure(&[Group::Xdp]).and_then(|()| crate::bpf::clippy())),
];

pub fn run(args: steps::Args) -> Result<(), String> {
    let steps = Steps::begin(&args, &steps::names(&[&QUICK, &COMPILING]))?;
    setup::components()?;
    steps.run(&QUICK);
    if !steps.has_failed() && !steps.is_done() {
        setup::ensure(&[Group::Build])?;
        steps.run(&COMPILING);
    }
    steps.end("cargo xtask lint")
}

/// Runs clippy twice. `--all-targets` does not check the test programs with `test = false` (`it`, `net` and `page`), so the second
/// run selects them with `--test`. One command cannot do both, because cargo ignores `--test` if it also gets `--all-targets`.
fn clippy() -> Result<(), String> {
    tally::all(["--all-targets", "--test=*"].map(|targets| shell::run(&mut clippy_command(&[targets]))))
}

/// This variable names a built libFuzzer, so libfuzzer-sys does not compile its own. A check links nothing.
pub(super) const BUILT_LIBFUZZER: (&str, &str) = ("CUSTOM_LIBFUZZER_PATH", "/dev/null");

/// Clippy for the whole workspace, with these further arguments of cargo.
pub fn clippy_command(args: &[&str]) -> Command {
    let mut clippy = shell::cargo(&["clippy", "--quiet", "--keep-going", "--workspace", "--all-features"]);
    clippy.env(BUILT_LIBFUZZER.0, BUILT_LIBFUZZER.1);
    clippy.args(args).args(["--", "-D", "warnings"]);
    clippy
}
