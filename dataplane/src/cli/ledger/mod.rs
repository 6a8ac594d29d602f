//! `sluice ledger`: serve and follow a stream of ledgers, print its events, measure it, export and import ledgers.
//!
//! May use: every library module. Never does: more than parse, call and print.

use std::path::Path;

use super::{Failure, Outcome};
use crate::disk::output;

pub mod bench;
#[cfg(feature = "appliance")]
mod events;
mod exec;
pub mod export;
pub mod follow;
mod gaps;
pub mod import;
mod old_args;
pub mod serve;
pub(super) mod server;

/// The verbs of `sluice ledger`.
#[derive(clap::Subcommand, Debug)]
// This enum is released, so `gaps` and `events` are no variants of it.
#[command(subcommands = newer_verbs())]
pub enum Command {
    /// Stream ledgers from a source to subscribers while the ledgers are being written, and store them.
    Serve(Box<serve::Args>),
    /// Follow a ledger server: verify each ledger, then print, store or pass it on.
    #[command(arg = follow::more_servers())]
    Follow(follow::Args),
    /// Measure the time from the last byte of a ledger until a client has verified it.
    Bench(Box<bench::Args>),
    /// Write stored ledgers to plain files or into a data lake.
    Export(export::Args),
    /// Read plain files, a data lake or a meta stream into a data directory.
    Import(import::Args),
}

impl Command {
    /// The first filter of the log; without one, `SLUICE_LOG` decides.
    pub fn log_filter(&self) -> Option<&'static str> {
        match self {
            Command::Serve(args) => args.log_filter(),
            _ => None,
        }
    }
}

/// Gives a command all its servers as one list. Its released field has room for one value only.
pub(super) fn join_servers(command: &mut Command, matches: &clap::ArgMatches) -> Option<()> {
    let (_, matches) = matches.subcommand()?.1.subcommand()?;
    let list = |id| Some(matches.get_many::<String>(id)?.map(String::as_str).collect::<Vec<_>>().join(","));
    match command {
        Command::Serve(args) => args.serve.upstream = list("upstream"),
        Command::Follow(args) => args.url = format!("{},{}", args.url, list(follow::MORE)?),
        _ => {}
    }
    Some(())
}

/// The verbs that are no variants of [`Command`].
fn newer_verbs() -> Vec<clap::Command> {
    vec![
        gaps::command(),
        #[cfg(feature = "appliance")]
        events::command(),
    ]
}

/// The verb and its flags, if the program was called with such a verb.
pub(super) fn newer_verb(matches: &clap::ArgMatches) -> Option<(&str, &clap::ArgMatches)> {
    let (_, verbs) = matches.subcommand().filter(|(noun, _)| *noun == "ledger")?;
    verbs.subcommand().filter(|(verb, _)| !<Command as clap::Subcommand>::has_subcommand(verb))
}

pub(super) fn run_newer_verb(matches: &clap::ArgMatches) -> Outcome {
    match newer_verb(matches).expect("each other verb is a variant") {
        #[cfg(feature = "appliance")]
        (events::NAME, flags) => events::run(flags),
        (_, flags) => gaps::run(flags),
    }
}

pub fn run(command: Command) -> Outcome {
    match command {
        Command::Serve(args) => serve::run(&args),
        Command::Follow(args) => follow::run(args),
        Command::Bench(args) => bench::run(*args),
        Command::Export(args) => export::run(args),
        Command::Import(args) => import::run(args),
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
    super::styled_bar(length, text)
}
