//! `sluice ledger`: serve and follow a stream of ledgers, print its events, measure it, export and import ledgers.
//!
//! Never does: more than parse, call and print.

use std::path::Path;

use sluice_runtime::disk::output;

use super::{Failure, Outcome};

pub mod bench;
#[cfg(feature = "appliance")]
mod events;
mod exec;
pub mod export;
pub mod follow;
mod gaps;
pub mod import;
mod reset;
pub mod serve;
pub(super) mod server;
mod take_back;

/// The verbs of `sluice ledger`.
#[derive(clap::Subcommand, Debug)]
pub(super) enum Command {
    /// Stream ledgers from a source to subscribers while the ledgers are being written, and store them.
    Serve(Box<serve::Args>),
    /// Follow a ledger server: verify each ledger, then print, store or pass it on.
    Follow(follow::Args),
    /// Measure the time from the last byte of a ledger until a client has verified it.
    Bench(Box<bench::Args>),
    /// Write stored ledgers to plain files or into a data lake.
    Export(export::Args),
    /// Read plain files, a data lake or a meta stream into a data directory.
    Import(import::Args),
    /// List the ledgers that are missing in a data lake or a data directory, and the files that do not belong there. Changes nothing.
    Gaps(gaps::Args),
    /// Delete all ledgers of a stopped server, for example after a reset of its test network. The next start rebuilds a captive node.
    Reset(reset::Args),
    /// Remove a wrong last ledger from the ledger store of a stopped server, and save it in a file. The next start rebuilds a captive
    /// node.
    TakeBack(take_back::Args),
    /// Print the contract events of a server's stream or of stored ledgers as JSON lines, in the form of getEvents.
    #[cfg(feature = "appliance")]
    Events(events::Args),
}

pub(super) fn run(command: Command) -> Outcome {
    match command {
        Command::Serve(args) => serve::run(&args),
        Command::Follow(args) => follow::run(args),
        Command::Bench(args) => bench::run(*args),
        Command::Export(args) => export::run(args),
        Command::Import(args) => import::run(args),
        Command::Gaps(args) => gaps::run(args),
        Command::Reset(args) => reset::run(&args),
        Command::TakeBack(args) => take_back::run(&args),
        #[cfg(feature = "appliance")]
        Command::Events(args) => events::run(args),
    }
}

/// Suffixes of archives. A directory with such a name could be taken for a file.
const ARCHIVES: [&str; 5] = ["tar", "tgz", "txz", "tbz2", "tzst"];

/// Refuses a new directory with the name of a file. A `/` at its end shows that a directory is meant.
fn check_directory_name(text: &str, path: &Path) -> Result<(), Failure> {
    if path.exists() || text.ends_with('/') {
        return Ok(());
    }
    let refused = |what: &str| Err(Failure::usage(format!("{text}: {what}")));
    let packing = output::packing(path);
    let kind = output::kind(path);
    match packing {
        _ if ARCHIVES.contains(&kind.as_str()) => {
            refused("tar archives are not written: write to a directory, and pack it afterwards with tar")
        }
        Err(what) => refused(&what),
        Ok(_) if kind == "xdr" => refused("is the name of a file, but a directory is needed: name a directory"),
        Ok(output::Packing::None) => Ok(()),
        Ok(_) => refused("is the name of a compressed file: a file of ledgers ends in .xdr, .xdr.gz or .xdr.zst"),
    }
}

/// A progress bar for ledgers, only on a terminal.
fn progress_bar(length: u64) -> indicatif::ProgressBar {
    let text = if length == 0 { "{spinner} {pos} ledgers, {msg}" } else { "{wide_bar} {pos}/{len} ledgers {eta}" };
    crate::offline::styled_bar(length, text)
}
