//! `cargo xtask COMMAND`: the tools for developers of this project. Each command has a file of its own.
// A tool may read the wall clock. The product reads it only in `sys::clock`.
#![allow(clippy::disallowed_methods)]

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use checks::{deep, deny, net, sim, test, verify};
use release::{dist, install, library, python};

mod advice;
mod bench;
mod bpf;
mod checks;
mod demo;
mod docs;
mod fetch;
mod golden;
mod machine;
mod release;
mod setup;
mod shell;
#[path = "../../dataplane/tests/support/skipped.rs"]
mod skipped;
mod surface;
mod tidy;
mod tools;
mod vm;

/// Tools for developers of this project.
#[derive(Parser)]
#[command(name = "cargo xtask", about, long_about = None)]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Install the packages that the other commands need. Each command also installs its own.
    Setup(setup::Args),
    /// Build the XDP program. With --check, compare the committed program with the sources.
    Bpf {
        /// Change nothing, and fail if the committed program does not match the sources.
        #[arg(long)]
        check: bool,
    },
    /// Show sluice at work on this host: it merges two copies of a data feed, both with losses, to one complete stream.
    Demo(demo::Args),
    /// Run the tests that need no root and no packages besides those for the build. The slow ones run only with --all.
    Test(test::Args),
    /// Check the format, the lints, and the rules of tidy.
    Lint(checks::steps::Args),
    /// Check that the flags, keys, metrics and examples of the last release still work. Needs the history in git.
    Released(checks::steps::Args),
    /// Run the other tests: virtual networks, installation on Debian, a real NIC driver, status page in a browser,
    /// dependencies, benchmarks. Needs root.
    Verify(checks::steps::Args),
    /// The beginning and the end of .ci/run.
    #[command(subcommand, hide = true)]
    Ci(checks::ci::Task),
    /// Check the rules that the compiler does not check: pure files, kernel calls, circles, sizes, links, generated pages.
    Tidy(tidy::Args),
    /// Run the simulations in release mode: all, or those with NAME in their name.
    Sim(sim::Args),
    /// Run the tests that need root: all, or those with NAME in their name.
    Net(net::Args),
    /// Send a feed to the program while seeded events happen, and hold each reader against what was sent. Needs root.
    Accounting(checks::accounting::Args),
    /// Give the ledger server ledgers while seeded events happen, and read each one back. Needs root.
    Promise(checks::accounting::Args),
    /// Run the benchmarks: all, or those with NAME in their name.
    Bench(bench::Args),
    /// Write the generated pages in docs/reference: all, or those with NAME in their name.
    Docs(docs::Args),
    /// Write the list of all commands, flags, keys, metrics and report fields. With --check, fail if a line is missing or
    /// changed.
    Surface(surface::Args),
    /// Download one day of IEX HIST to data/.
    Fetch(fetch::Args),
    /// Make test data from a capture, and the expected values with another decoder.
    Golden(golden::Args),
    /// Build a release: tarball, Debian package, RPM, OCI image and wheel. Then try each.
    Dist(dist::Args),
    /// Install the package on a minimal Debian with the commands of docs/install.md, and run the service there.
    Install(install::Args),
    /// Run the package on real NIC drivers, in an emulated host. Needs root.
    Vm(vm::Args),
    /// Make the package for C programs, install it into an empty root, and run the examples with it.
    Library,
    /// Make the wheel of the Python package, and test it in an environment of its own.
    Python,
    /// Query the tables of two boxes on S3 with DuckDB and ClickHouse. Needs root and micromamba.
    Engines(checks::engines::Args),
    /// Let Stellar's SDKs for Python and JavaScript read a ledger server, and check the events of real ledgers. With STELLAR_CORE, also run that node.
    Stellar,
    /// Check the dependencies: licences, sources, duplicates, known vulnerabilities.
    Deny(deny::Args),
    /// Run the tests that take long or need nightly Rust: loom, Miri, 100,000 seeds, fuzzing, slow deliveries, pairs of hosts.
    /// Record each run in bench/results/deep-runs.md.
    Deep(deep::Args),
}

fn main() -> ExitCode {
    let result = match Cli::parse().task {
        Task::Setup(args) => setup::run(args),
        Task::Bpf { check } => bpf::run(check),
        Task::Demo(args) => demo::run(args),
        Task::Test(args) => test::run(args),
        Task::Lint(args) => checks::lint::run(args),
        Task::Released(args) => checks::released::run(args),
        Task::Verify(args) => verify::run(args),
        Task::Ci(task) => checks::ci::run(task),
        Task::Tidy(args) => tidy::run(args),
        Task::Engines(args) => checks::engines::run(args),
        Task::Stellar => checks::stellar::run(),
        Task::Sim(args) => sim::run(args),
        Task::Net(args) => net::run(args),
        Task::Accounting(args) => checks::accounting::run("accounting", args),
        Task::Promise(args) => checks::accounting::run("promise", args),
        Task::Bench(args) => bench::run(args),
        Task::Docs(args) => docs::run(args),
        Task::Surface(args) => surface::run(args),
        Task::Fetch(args) => fetch::run(args),
        Task::Golden(args) => golden::run(args),
        Task::Dist(args) => dist::run(args),
        Task::Install(args) => install::run(args),
        Task::Vm(args) => vm::run(args),
        Task::Library => library::run(),
        Task::Python => python::run(),
        Task::Deny(args) => deny::run(args),
        Task::Deep(args) => deep::run(args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("xtask: {message}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// Each COMMAND in a text with `cargo xtask COMMAND`.
    fn named(text: &str) -> impl Iterator<Item = &str> {
        let letter = |letter: char| letter.is_ascii_lowercase() || letter == '-';
        text.split("cargo xtask ").skip(1).map(move |rest| rest.split(|end: char| !letter(end)).next().unwrap_or(""))
    }

    #[test]
    fn the_documents_name_commands_that_exist() {
        let cli = Cli::command();
        for page in ["README.md", "docs/contributing.md", "docs/benchmarks.md", "docs/install.md", ".ci/run"] {
            let text = std::fs::read_to_string(shell::root().join(page)).unwrap();
            for word in named(&text).filter(|word| !word.is_empty()) {
                assert!(cli.find_subcommand(word).is_some(), "{page}: cargo xtask {word}");
            }
        }
        let page = std::fs::read_to_string(shell::root().join("docs/contributing.md")).unwrap();
        let known: Vec<&str> = named(&page).collect();
        for command in cli.get_subcommands().filter(|command| !command.is_hide_set()).map(|command| command.get_name())
        {
            // `verify` runs the test of the installation.
            assert!(known.contains(&command) || command == "install", "docs/contributing.md lacks {command}");
        }
    }
}
