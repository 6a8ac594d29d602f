//! The command line: one file for each command.
//!
//! Never does: work that a user of the library would need (it only parses, calls and prints).

use std::io::Write;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use sluice_base::sys::process::signal::Signals;
use sluice_base::wire::url_secrets::without_secrets;

pub use crate::appliance::exit::{Exit, Failure, Outcome};

pub mod arguments;
pub mod check;
mod completions;
pub mod doctor;
pub mod feed;
mod file;
mod group_lines;
mod help;
mod init;
mod input_flags;
mod insecure_flag;
pub mod ledger;
mod next_step;
mod question;
pub mod reference;
pub mod report;
pub mod ring;
pub mod run;
mod start_flag;
pub mod stat;
mod status_text;
pub mod steer;
pub mod store;
pub mod top;

/// Check, capture and store market data feeds. Share messages in shared-memory rings, also between hosts. Stream Stellar ledgers.
#[derive(Parser, Debug)]
#[command(name = "sluice", version)]
struct Program {
    /// The command.
    #[command(subcommand)]
    command: Noun,
}

/// The commands.
#[derive(Subcommand, Debug)]
enum Noun {
    /// Capture feeds, serve rings and serve ledgers, as a configuration file describes.
    Run(run::Args),
    /// Write a configuration that captures the feed of a capture file on this host. Needs no root.
    Init(init::Args),
    /// Check a configuration file for errors. Needs no root.
    Check(check::Args),
    /// Check whether this host, or a saved copy of its settings, is ready for a configuration. Changes nothing.
    Doctor(doctor::Args),
    /// Print the ethtool commands that send each group to a receive queue on the core of its arbiter. Changes nothing.
    Steer(steer::Args),
    /// Show whether a running process is healthy, and what it has received and lost.
    Stat(stat::Args),
    /// Print the data-quality report of a day, for each feed.
    Report(report::Args),
    /// Watch a running process in this terminal: rates, counters, sides, stores, rings, ledgers, health.
    Top(top::Args),
    /// Merge, generate and play captures of data feeds.
    #[command(subcommand)]
    Feed(feed::Command),
    /// Query and export a store or a capture. Verify, repair and prune a store.
    #[command(subcommand)]
    Store(store::Command),
    /// Serve, mirror, show and record shared-memory rings.
    #[command(subcommand)]
    Ring(ring::Command),
    /// Serve, follow, export and import ledgers.
    #[command(subcommand)]
    Ledger(ledger::Command),
    /// Print the script that completes commands and flags in a shell.
    Completions(completions::Args),
    /// Print the version.
    Version,
    /// Print a generated reference page.
    #[command(name = "__reference", hide = true)]
    Reference(reference::Args),
}

/// Reads the arguments, runs the command, and prints its failure. `--version` prints `version`.
pub fn main(version: &'static str) -> ExitCode {
    sluice_base::sys::process::signal::end_as_first_process();
    sluice_base::sys::process::core_dump::obey_limit();
    let Program { command } = arguments::parse(version);
    crate::appliance::panic::install();
    crate::appliance::log::start_with(match &command {
        Noun::Ledger(ledger::Command::Serve(args)) => args.log_filter(),
        _ => None,
    });
    let outcome = run_command(command, version);
    crate::appliance::log::flush();
    match outcome {
        Ok(exit) => ExitCode::from(exit as u8),
        Err(failure) => {
            // Without a reader, the exit code still shows the result.
            let _ = writeln!(std::io::stderr(), "sluice: {}", without_secrets(&failure.message));
            ExitCode::from(failure.exit as u8)
        }
    }
}

fn run_command(command: Noun, version: &str) -> Outcome {
    match command {
        Noun::Run(args) => run::run(args),
        Noun::Init(args) => init::run(args),
        Noun::Check(args) => check::run(args),
        Noun::Doctor(args) => doctor::run(args),
        Noun::Steer(args) => steer::run(args),
        Noun::Stat(args) => stat::run(args),
        Noun::Report(args) => report::run(args),
        Noun::Top(args) => top::run(args),
        Noun::Feed(command) => feed::run(command),
        Noun::Ring(command) => ring::run(command),
        Noun::Store(command) => store::run(command),
        Noun::Ledger(command) => ledger::run(command),
        Noun::Completions(args) => completions::run(&args),
        Noun::Version => crate::appliance::output::print(&format!("sluice {version}\n")).map(|()| Exit::Done),
        Noun::Reference(args) => reference::run(args),
    }
}

/// From now on the command handles signals itself.
fn take_signals() -> Result<Signals, Failure> {
    Signals::take().map_err(|error| Failure::host(format!("signalfd: {error}")))
}
