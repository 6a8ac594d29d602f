//! The released types of the command line. They stay for programs that name them.
//!
//! The program parses their private copies, [`super::Program`] and [`super::Noun`]. New commands go only there.
#![allow(missing_docs)]

use clap::{Parser, Subcommand};

use super::{check, doctor, feed, ledger, reference, report, ring, run, stat, steer, store, top};

#[derive(Parser, Debug)]
#[command(name = "sluice", version, about, long_about = None)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    Run(run::Args),
    Check(check::Args),
    Doctor(doctor::Args),
    Steer(steer::Args),
    Stat(stat::Args),
    Report(report::Args),
    Top(top::Args),
    #[command(subcommand)]
    Feed(feed::Command),
    #[command(subcommand)]
    Store(store::Command),
    #[command(subcommand)]
    Ring(ring::Command),
    #[command(subcommand)]
    Ledger(ledger::Command),
    #[command(name = "__reference", hide = true)]
    Reference(reference::Args),
}
