//! Runs each fuzz target with cargo-fuzz: with assertions, overflow checks and AddressSanitizer.
//!
//! `dataplane/fuzz/seeds/TARGET` has first inputs that random bytes rarely form. Those of `tri` are datagram records from the
//! stores of generated feeds.

use std::process::Command;

use super::{Args, all};
use crate::shell;

/// What a target's inputs must reach, or its run proves too little. The target prints each text after "reached: ".
const GOALS: [(&str, &str); 3] = [
    ("tri", "a datagram record"),
    ("tri", "a datagram record through compressed columns"),
    ("tri", "a datagram record from forged columns"),
];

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
    cargo.arg(target);

    // libFuzzer reads each folder, and adds its new inputs only to the first one.
    let [corpus, seeds] = ["corpus", "seeds"].map(|name| shell::root().join("dataplane/fuzz").join(name).join(target));
    std::fs::create_dir_all(&corpus).map_err(|error| format!("{}: {error}", corpus.display()))?;
    cargo.arg(corpus).args(seeds.is_dir().then_some(seeds));

    // An input that takes 30 s counts as a hang.
    cargo.args(["--", "-timeout=30", &format!("-max_total_time={}", minutes * 60)]);
    println!("$ {}", shell::shown(&cargo));
    let output = cargo.output().map_err(|error| format!("cannot start cargo: {error}"))?;
    let log = String::from_utf8_lossy(&output.stderr);
    // libFuzzer ends with "Done 123 runs in 61 second(s)".
    let inputs = log.lines().find_map(|line| line.strip_prefix("Done ")?.split(' ').next());
    match inputs {
        Some(inputs) if output.status.success() => require_goals(target, &log).map(|()| inputs.into()),
        _ => {
            log.lines().filter(|line| !line.starts_with('#')).for_each(|line| println!("{line}"));
            Err(format!("see dataplane/fuzz/artifacts/{target}"))
        }
    }
}

fn require_goals(target: &str, log: &str) -> Result<(), String> {
    let is_reached = |goal| log.lines().any(|line| line.strip_prefix("reached: ") == Some(goal));
    match GOALS.iter().find(|(name, goal)| *name == target && !is_reached(*goal)) {
        Some((_, goal)) => Err(format!("no input has reached {goal}")),
        None => Ok(()),
    }
}
