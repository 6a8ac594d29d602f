//! `cargo xtask bench [NAME]`: runs the benchmarks in release mode. The host should be idle.

use std::path::PathBuf;

use crate::shell;
use build::{Bench, Tree};

mod ab;
mod build;
mod criterion;
mod figures;
pub mod host;
mod live;
mod peers;
mod stats;

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    between: Option<Between>,
    /// Run only the benchmarks with this in their name: a file (`packet`, `store`, `ring-idle`), or a part of a criterion file.
    /// "figures" measures all figures with a target, and writes a record to bench/results if the host is idle.
    name: Option<String>,
    /// With "figures", run only these parts, with commas between them: packet, arbiter, pipeline, replay, xdp, disk, query, live,
    /// store, tables, night, ring-idle, ring-readers, ledger-pipe, ledger-targets, ledger-windows, ledger-crowd, ledger-replay, ledger-stretch.
    part: Option<String>,
    /// Run each benchmark once with little data, to test it. This measures nothing.
    #[arg(long)]
    smoke: bool,
}

/// Comparisons and counts.
#[derive(clap::Subcommand)]
enum Between {
    /// Compare two commits: build both, and run their benchmarks in turns.
    Ab(ab::Args),
    /// Compare sluice with programs of Debian and crates of the registry. Needs root.
    Peers(peers::Args),
    /// Count the live core's instructions for a frame. Needs root. SLUICE_PROGRAM names a program that is built already.
    Instructions(live::InstructionsArgs),
}

pub fn run(args: Args) -> Result<(), String> {
    match args.between {
        Some(Between::Ab(args)) => return ab::run(args),
        Some(Between::Peers(args)) => return peers::run(args),
        Some(Between::Instructions(args)) => return live::instructions(args),
        None => {}
    }
    if args.name.as_deref() == Some("figures") {
        return figures::run(args.part.as_deref());
    }
    args.name.as_deref().map_or(Ok(()), refuse_removed)?;
    let tree = Tree::working();
    let (benches, argument) = select(tree.benches()?, args.name.as_deref());
    if args.smoke {
        // In the test profile, because the tests have built it.
        let mut cargo = shell::cargo_test(&["-p", "sluice"]);
        cargo.args(benches.iter().flat_map(|bench| ["--bench", &bench.name]));
        shell::run(cargo.arg("--").args(argument))?;
        return if args.name.is_none() { live::smoke() } else { Ok(()) };
    }
    let program = benches.iter().any(Bench::needs_program).then(|| program(&tree)).transpose()?;
    benches.iter().try_for_each(|bench| {
        let mut cargo = tree.cargo_bench(bench);
        shell::run(cargo.envs(program.iter().map(|path| (build::PROGRAM, path))).arg("--").args(argument))
    })
}

/// The program for a test with a limit on time.
pub fn release_program() -> Result<PathBuf, String> {
    program(&Tree::working())
}

/// The program that the user has named, or else a release build.
fn program(tree: &Tree) -> Result<PathBuf, String> {
    let Some(given) = std::env::var_os(build::PROGRAM) else { return tree.build_program() };
    // A benchmark runs in another folder.
    std::fs::canonicalize(&given).map_err(|error| format!("{}={}: {error}", build::PROGRAM, given.display()))
}

/// The files to run, and their argument. A name that is no file selects measurements in all of criterion's files.
fn select(mut benches: Vec<Bench>, name: Option<&str>) -> (Vec<Bench>, Option<&str>) {
    let Some(name) = name else { return (benches, None) };
    if let Some(index) = benches.iter().position(|bench| bench.name == name) {
        return (vec![benches.swap_remove(index)], None);
    }
    benches.retain(Bench::uses_criterion);
    (benches, Some(name))
}

/// Fails for the name of a removed benchmark, and names its successor.
fn refuse_removed(name: &str) -> Result<(), String> {
    let successor = match name {
        "ring" | "ring-batches" => "\"cargo xtask bench peers --only rings\"",
        "ring-mirror" | "ring-even-rates" | "ring-parked" | "ring-hub" | "ring-ladder" | "ring-tcp"
        | "ring-sleeping" => "\"cargo xtask bench peers --only mirrors\" or \"sluice ring stress --mirror udp\"",
        _ => return Ok(()),
    };
    Err(format!("the benchmark \"{name}\" was removed: use {successor}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_a_file_or_measurements() {
        let selected = |name| {
            let (benches, argument) = select(Tree::working().benches().unwrap(), name);
            (benches.into_iter().map(|bench| bench.name).collect::<Vec<_>>(), argument)
        };
        let names = Tree::working().benches().unwrap().into_iter().map(|bench| bench.name);
        assert_eq!(selected(None), (names.collect(), None));
        assert_eq!(selected(Some("ring-idle")), (vec!["ring-idle".into()], None));
        let (files, argument) = selected(Some("gap/"));
        assert!(files.contains(&"arbiter".into()) && !files.contains(&"disk".into()), "{files:?}");
        assert_eq!(argument, Some("gap/"));
    }
}
