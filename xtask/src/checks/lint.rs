//! `cargo xtask lint`: checks the format, the lints, and the rules of `tidy`.

use crate::checks::steps::{self, Steps};
use crate::setup::{self, Group};
use crate::{shell, tidy};

/// The arguments of cargo for the lints.
pub const CLIPPY: [&str; 8] =
    ["clippy", "--quiet", "--workspace", "--all-targets", "--all-features", "--", "-D", "warnings"];

pub fn run(args: steps::Args) -> Result<(), String> {
    let mut steps = Steps::begin();
    if steps.step("setup", |_| setup::components().and_then(|()| setup::ensure(&[Group::Build]))) {
        steps.step("format", |_| shell::run(&mut shell::cargo(&["fmt", "--all", "--check"])));
        steps.step("clippy", |_| shell::run(&mut shell::cargo(&CLIPPY)));
        steps.step("tidy", |_| tidy::run(tidy::Args::default()));
    }
    steps.end(&args)
}
