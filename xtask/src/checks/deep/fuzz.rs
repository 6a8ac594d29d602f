//! Runs each fuzz target with cargo-fuzz: with assertions, overflow checks and AddressSanitizer.

use std::process::Command;

use super::{Args, all};
use crate::shell;

pub fn run(args: &Args) -> Result<String, String> {
    if !shell::succeeds(&mut shell::cargo(&["fuzz", "--version"])) {
        return Err("cargo-fuzz is not installed: run \"cargo install --locked cargo-fuzz\"".into());
    }
    shell::run(&mut cargo_fuzz("build"))?;
    let targets = shell::output(&mut shell::cargo(&["fuzz", "list", "--fuzz-dir=dataplane/fuzz"]))?;
    let results = targets.lines().map(|target| (target, fuzz(target, args.minutes)));
    Ok(format!("inputs in {} min each: {}", args.minutes, all(results)?))
}

fn cargo_fuzz(command: &str) -> Command {
    let mut cargo = shell::cargo(&["fuzz", command, "--fuzz-dir=dataplane/fuzz", "--target-dir"]);
    // Stable Rust has the sanitizer too, but accepts its flag only with this variable.
    cargo.arg(shell::target_folder().join("fuzz")).env("RUSTC_BOOTSTRAP", "1");
    // With the sanitizer, full optimisation takes longer than a short run.
    cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1").env("CARGO_PROFILE_RELEASE_LTO", "false");
    cargo
}

/// Returns the number of inputs that have passed.
fn fuzz(target: &str, minutes: u64) -> Result<String, String> {
    let mut cargo = cargo_fuzz("run");
    // An input that takes 30 s counts as a hang.
    cargo.args([target, "--", "-timeout=30", &format!("-max_total_time={}", minutes * 60)]);
    println!("$ {}", shell::shown(&cargo));
    let output = cargo.output().map_err(|error| format!("cannot start cargo: {error}"))?;
    let log = String::from_utf8_lossy(&output.stderr);
    // libFuzzer ends with "Done 123 runs in 61 second(s)".
    let inputs = log.lines().find_map(|line| line.strip_prefix("Done ")?.split(' ').next());
    match inputs {
        Some(inputs) if output.status.success() => Ok(inputs.into()),
        _ => {
            log.lines().filter(|line| !line.starts_with('#')).for_each(|line| println!("{line}"));
            Err(format!("see dataplane/fuzz/artifacts/{target}"))
        }
    }
}
