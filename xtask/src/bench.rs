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
    /// Run only the benchmarks with this in their name: a file (`packet`, `store`, `ring`, `ring-mirror`), a part of ring-mirror
    /// (`ring-even-rates`, `ring-parked`, `ring-hub`, `ring-ladder`, `ring-tcp`, `ring-sleeping`), or a part of a criterion file. "figures" measures all
    /// figures with a target, and writes a record to bench/results if the host is idle.
    name: Option<String>,
    /// With "figures", run only these parts, with commas between them: packet, arbiter, pipeline, replay, xdp, disk, query, live,
    /// tables, night, ring, ring-batches, ring-idle, ring-readers, ring-mirror, ring-tcp, ring-sleeping, ledger-pipe, ledger-targets,
    /// ledger-windows, ledger-crowd, ledger-replay, ledger-stretch.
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

/// The files to run, and their argument. A name that is no file and no part selects measurements in all of criterion's files.
fn select(mut benches: Vec<Bench>, name: Option<&str>) -> (Vec<Bench>, Option<&str>) {
    let Some(name) = name else { return (benches, None) };
    let part = part_of_ring_mirror(name);
    let file = if part.is_some() { RING_MIRROR } else { name };
    if let Some(index) = benches.iter().position(|bench| bench.name == file) {
        return (vec![benches.swap_remove(index)], part);
    }
    benches.retain(Bench::uses_criterion);
    (benches, Some(name))
}

/// The benchmark file for mirrors. Some of its parts have names of their own.
const RING_MIRROR: &str = "ring-mirror";
const RING_PARTS: [&str; 6] = ["even-rates", "parked", "hub", "ladder", "tcp", "sleeping"];

/// The name `ring-ladder` means the part `ladder`.
fn part_of_ring_mirror(name: &str) -> Option<&str> {
    name.strip_prefix("ring-").filter(|part| RING_PARTS.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_a_file_a_part_or_measurements() {
        let selected = |name| {
            let (benches, argument) = select(Tree::working().benches().unwrap(), name);
            (benches.into_iter().map(|bench| bench.name).collect::<Vec<_>>(), argument)
        };
        let names = Tree::working().benches().unwrap().into_iter().map(|bench| bench.name);
        assert_eq!(selected(None), (names.collect(), None));
        assert_eq!(selected(Some("ring")), (vec!["ring".into()], None));
        assert_eq!(selected(Some("ring-hub")), (vec!["ring-mirror".into()], Some("hub")));
        let (files, argument) = selected(Some("gap/"));
        assert!(files.contains(&"arbiter".into()) && !files.contains(&"disk".into()), "{files:?}");
        assert_eq!(argument, Some("gap/"));
    }
}
