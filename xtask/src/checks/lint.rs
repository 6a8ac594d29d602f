//! `cargo xtask lint`: checks the format, the lints, and the rules of `tidy`.

use std::process::Command;

use crate::checks::steps::{self, Step, Steps};
use crate::checks::tally;
use crate::setup::{self, Group};
use crate::{docs, shell, tidy};

/// The arguments of cargo for the lints.
pub const CLIPPY: [&str; 9] =
    ["clippy", "--quiet", "--keep-going", "--workspace", "--all-targets", "--all-features", "--", "-D", "warnings"];

/// Steps that take seconds, because they do not compile the product.
pub const QUICK: [Step; 2] =
    [("format", |_| shell::run(&mut shell::cargo(&["fmt", "--all", "--check"]))), ("tidy", |_| tidy::sources())];

pub const COMPILING: [Step; 5] = [
    ("reference", |_| docs::check()),
    ("clippy", |_| clippy()),
    // The variable names a built libFuzzer, so libfuzzer-sys does not compile its own. A check links nothing.
    ("clippy-fuzz", |_| shell::run(clippy_in("dataplane/fuzz").env("CUSTOM_LIBFUZZER_PATH", "/dev/null"))),
    ("clippy-python", |_| shell::run(&mut clippy_in("python"))),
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
    steps.end(&args, "cargo xtask lint")
}

/// Runs clippy twice. `--all-targets` does not check the test programs with `test = false` (`it`, `net` and `page`), so the second
/// run selects them with `--test`. One command cannot do both, because cargo ignores `--test` if it also gets `--all-targets`.
fn clippy() -> Result<(), String> {
    let of_tests = CLIPPY.map(|word| if word == "--all-targets" { "--test=*" } else { word });
    tally::all([CLIPPY, of_tests].map(|args| shell::run(&mut shell::cargo(&args))))
}

/// Checks a workspace beside the main one. It shares the target folder, so that common dependencies are checked once.
fn clippy_in(folder: &str) -> Command {
    let mut clippy = shell::cargo(&["clippy", "--quiet", "--keep-going"]);
    clippy.arg(format!("--manifest-path={folder}/Cargo.toml")).args(["--", "-D", "warnings"]);
    clippy.env("CARGO_TARGET_DIR", shell::target_folder());
    clippy
}
