//! `cargo xtask bench [NAME]`: runs the benchmarks in release mode. The host should be idle.

use std::path::Path;

use crate::shell;

mod ab;
mod criterion;
mod figures;
mod host;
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
    /// ring, ring-batches, ring-idle, ring-readers, ring-mirror, ring-tcp, ring-sleeping, ledger-pipe, ledger-targets,
    /// ledger-windows, ledger-crowd, ledger-replay, ledger-stretch.
    part: Option<String>,
    /// Run each benchmark once with little data, to test it. This measures nothing.
    #[arg(long)]
    smoke: bool,
}

/// Comparisons.
#[derive(clap::Subcommand)]
enum Between {
    /// Compare two commits: build both, and run their benchmarks in turns.
    Ab(ab::Args),
    /// Compare sluice with programs of Debian and crates of the registry. Needs root.
    Peers(peers::Args),
}

/// The name of a benchmark file runs this file. Any other name selects benchmarks in all files.
pub fn run(args: Args) -> Result<(), String> {
    match args.between {
        Some(Between::Ab(args)) => return ab::run(args),
        Some(Between::Peers(args)) => return peers::run(args),
        None => {}
    }
    if args.name.as_deref() == Some("figures") {
        return figures::run(args.part.as_deref());
    }
    let targets = targets()?;
    let mut cargo = match args.smoke {
        // In the test profile, because the tests have built it.
        true => shell::cargo(&["test", "-p", "sluice", "--all-features"]),
        false => shell::cargo(&["bench", "-p", "sluice"]),
    };
    let name = args.name.as_deref();
    if let Some(part) = name.and_then(part_of_ring_mirror) {
        return shell::run(cargo.args(["--bench", RING_MIRROR, "--", part]));
    }
    match name {
        Some(name) if targets.iter().any(|target| target == name) => cargo.args(["--bench", name]),
        _ => cargo.arg("--benches"),
    };
    if let Some(name) = name.filter(|name| !targets.iter().any(|target| target == name)) {
        cargo.arg("--").arg(name);
    }
    shell::run(&mut cargo)
}

/// The benchmark file for mirrors. Some of its parts have names of their own.
const RING_MIRROR: &str = "ring-mirror";
const RING_PARTS: [&str; 6] = ["even-rates", "parked", "hub", "ladder", "tcp", "sleeping"];

/// The name `ring-ladder` means the part `ladder`.
fn part_of_ring_mirror(name: &str) -> Option<&str> {
    name.strip_prefix("ring-").filter(|part| RING_PARTS.contains(part))
}

/// The names of the benchmark files.
pub fn targets() -> Result<Vec<String>, String> {
    let benches = benches(&shell::root())?;
    Ok(benches.iter().filter_map(|bench| Some(bench.get("name")?.as_str()?.to_string())).collect())
}

/// The benchmarks in the Cargo.toml of a source tree.
fn benches(tree: &Path) -> Result<Vec<toml::Value>, String> {
    let path = tree.join("dataplane/Cargo.toml");
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let manifest: toml::Table = text.parse().map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(manifest.get("bench").and_then(toml::Value::as_array).cloned().unwrap_or_default())
}

struct Bench {
    features: Vec<String>,
    /// Whether criterion measures. Otherwise the benchmark prints its figures itself.
    criterion: bool,
}

fn bench_of(tree: &Path, name: &str) -> Result<Bench, String> {
    let benches = benches(tree)?;
    let found = benches.iter().find(|bench| bench.get("name").and_then(toml::Value::as_str) == Some(name));
    let Some(found) = found else {
        let names: Vec<&str> = benches.iter().filter_map(|bench| bench.get("name")?.as_str()).collect();
        return Err(format!("no benchmark is named \"{name}\": {}", names.join(", ")));
    };
    let features = found.get("required-features").and_then(toml::Value::as_array).into_iter().flatten();
    let features = features.filter_map(|feature| Some(feature.as_str()?.to_string())).collect();
    Ok(Bench { features, criterion: found.get("path").is_none() })
}
