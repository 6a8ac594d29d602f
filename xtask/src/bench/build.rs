//! Builds benchmarks, and the program that some of them start.
//!
//! A benchmark gets only its `required-features`. With the default features, cargo would also build the program. It would then
//! compile each library twice, because a benchmark unwinds after a panic and the program aborts.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::shell;

/// The variable that gives a benchmark the path of `sluice`.
pub const PROGRAM: &str = "SLUICE_PROGRAM";

/// A `[[bench]]` of dataplane/Cargo.toml.
#[derive(Deserialize)]
pub struct Bench {
    pub name: String,
    path: Option<PathBuf>,
    #[serde(default, rename = "required-features")]
    features: Vec<String>,
}

impl Bench {
    /// Whether criterion measures. Otherwise the benchmark prints its figures itself.
    pub fn uses_criterion(&self) -> bool {
        self.path.is_none()
    }

    /// Whether all figures are those of the program. The library then only makes the input.
    pub fn measures_only_program(&self) -> bool {
        self.name == "ring-idle"
    }

    pub fn needs_program(&self) -> bool {
        self.measures_only_program() || self.name == "ledger"
    }
}

/// A source tree.
pub struct Tree {
    pub root: PathBuf,
    /// Further variables for cargo.
    pub environment: Vec<(&'static str, std::ffi::OsString)>,
}

impl Tree {
    pub fn working() -> Tree {
        Tree { root: shell::root(), environment: Vec::new() }
    }

    pub fn benches(&self) -> Result<Vec<Bench>, String> {
        #[derive(Deserialize)]
        struct Manifest {
            #[serde(default)]
            bench: Vec<Bench>,
        }
        let path = self.root.join("dataplane/Cargo.toml");
        let manifest = toml::from_str::<Manifest>(&shell::read(&path)?);
        Ok(manifest.map_err(|error| format!("{}: {error}", path.display()))?.bench)
    }

    pub fn bench(&self, name: &str) -> Result<Bench, String> {
        let benches = self.benches()?;
        let names = benches.iter().map(|bench| &*bench.name).collect::<Vec<_>>().join(", ");
        let found = benches.into_iter().find(|bench| bench.name == name);
        found.ok_or_else(|| format!("no benchmark is named \"{name}\": {names}"))
    }

    /// The command that builds and runs one benchmark.
    pub fn cargo_bench(&self, bench: &Bench) -> Command {
        let features = bench.features.join(",");
        self.cargo(&["bench", "-p", "sluice", "--no-default-features", "--features", &features, "--bench", &bench.name])
    }

    pub fn build_bench(&self, bench: &Bench) -> Result<PathBuf, String> {
        shell::built_target(self.cargo_bench(bench).arg("--no-run"), "bench", &bench.name)
    }

    pub fn build_program(&self) -> Result<PathBuf, String> {
        shell::built(&mut self.cargo(&["build", "--release", "-p", "sluice", "--bin", "sluice"]))
    }

    fn cargo(&self, args: &[&str]) -> Command {
        let mut cargo = shell::cargo(args);
        cargo.current_dir(&self.root).envs(self.environment.iter().cloned());
        cargo
    }
}

/// Copies the optimised libraries of the working tree into another target folder, so that cargo reuses the dependencies.
///
/// Another commit must not build in the working tree's own folder. Cargo gives the crates of both the same file names.
pub fn copy_dependencies(target: &Path) -> Result<(), String> {
    let (from, to) = (shell::target_folder().join("release/build"), target.join("release"));
    if to.exists() || !from.is_dir() {
        return Ok(());
    }
    shell::empty_folder(&to)?;
    shell::quiet(shell::command("cp").args(["--archive", "--reflink=auto"]).arg(from).arg(to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_benchmark_gets_only_its_own_features() {
        let tree = Tree::working();
        let line = shell::shown(&tree.cargo_bench(&tree.bench("ring-readers").unwrap()));
        assert!(line.ends_with("--no-default-features --features capture,mirror --bench ring-readers"), "{line}");
        for Bench { name, features, .. } in tree.benches().unwrap() {
            assert!(features.iter().all(|feature| feature != "cli" && feature != "appliance"), "{name}");
        }
    }

    #[test]
    fn each_benchmark_that_starts_the_program_gets_it() {
        for bench in Tree::working().benches().unwrap() {
            let Some(path) = &bench.path else { continue };
            let path = shell::root().join("dataplane").join(path);
            let main = shell::read(&path).unwrap();
            let modules = main.lines().filter_map(|line| line.strip_circumfix("mod ", ';'));
            let modules = modules.filter_map(|name| shell::read(&path.with_file_name(format!("{name}.rs"))).ok());
            let starts = modules.chain([main.clone()]).any(|text| text.contains("common::program()"));
            assert_eq!(bench.needs_program(), starts, "{}", bench.name);
        }
    }
}
