//! The released verbs of `sluice ledger`, and the groups of flags of the first `ledger serve`. They stay for programs that name them.
//!
//! The program parses [`super::Verb`]. The flags of `serve` are the keys of [`LedgerServe`], which also describes each field.
#![allow(missing_docs)]

use std::ffi::OsString;

use clap::{Arg, ArgAction};

use super::{bench, export, follow, import, serve};
use crate::cli::Outcome;
use crate::config::{Bytes, Compress, LedgerServe, LedgerSync, Span};
use crate::values;

#[derive(clap::Subcommand, Debug)]
pub enum Command {
    Serve(Box<serve::Args>),
    Follow(follow::Args),
    Bench(Box<bench::Args>),
    Export(export::Args),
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

pub fn run(command: Command) -> Outcome {
    match command {
        Command::Serve(args) => serve::run(&args),
        Command::Follow(args) => follow::run(args),
        Command::Bench(args) => bench::run(*args),
        Command::Export(args) => export::run(args),
        Command::Import(args) => import::run(args),
    }
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Retention", allow_negative_numbers = true, mut_arg("reset", switch))]
pub struct KeepArgs {
    #[arg(long, default_value_t = LedgerServe::default().retention)]
    pub retention: u32,
    #[arg(long, default_value_t = LedgerServe::default().retention_bytes)]
    pub retention_bytes: Bytes,
    #[arg(long, default_value_t = LedgerServe::default().retention_age)]
    pub retention_age: Span,
    #[arg(long, default_value_t = LedgerServe::default().segment_bytes)]
    pub segment_bytes: Bytes,
    #[arg(long, default_value_t = LedgerServe::default().sync)]
    pub sync: LedgerSync,
    #[arg(long, default_value_t = LedgerServe::default().backlog_bytes)]
    pub backlog_bytes: Bytes,
    #[arg(long, default_value = "sluice-data")]
    pub data_dir: OsString,
    #[arg(long, default_value_t = false)]
    pub reset: bool,
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Source", allow_negative_numbers = true, mut_arg("synthetic_compressible", switch))]
pub struct SourceArgs {
    #[arg(long, default_value_t = 0)]
    pub start_ledger: u32,
    #[arg(long, default_value_t = LedgerServe::default().emit_window)]
    pub emit_window: Span,
    #[arg(long, default_value_t = LedgerServe::default().cadence)]
    pub cadence: Span,
    #[arg(long)]
    pub network_passphrase: Option<String>,
    #[arg(long)]
    pub core_binary: Option<OsString>,
    #[arg(long)]
    pub core_config: Option<OsString>,
    #[arg(long, value_delimiter = ',')]
    pub history_archive_urls: Vec<String>,
    #[arg(long)]
    pub storage_dir: Option<OsString>,
    #[arg(long)]
    pub pipe_cmd: Option<String>,
    #[arg(long, default_value_t = LedgerServe::default().pipe_size)]
    pub pipe_size: Bytes,
    #[arg(long)]
    pub file_dir: Option<OsString>,
    #[arg(long, default_value_t = 0)]
    pub file_count: u32,
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = values::truth)]
    pub renumber: Option<bool>,
    #[arg(long, default_value_t = LedgerServe::default().synthetic_size)]
    pub synthetic_size: Bytes,
    #[arg(long, default_value_t = false)]
    pub synthetic_compressible: bool,
    #[arg(long, default_value_t = LedgerServe::default().synthetic_interval)]
    pub synthetic_interval: Span,
    #[arg(long, default_value_t = 0)]
    pub synthetic_count: u32,
    #[arg(long)]
    pub upstream: Option<String>,
    #[arg(long)]
    pub upstream_token_file: Option<OsString>,
    #[arg(long)]
    pub upstream_ca: Option<OsString>,
    #[arg(long, default_value_t = 1)]
    pub upstream_flows: u32,
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Chunks", allow_negative_numbers = true)]
pub struct ChunkArgs {
    #[arg(long, default_value_t = LedgerServe::default().chunk_size)]
    pub chunk_size: Bytes,
    #[arg(long, default_value_t = LedgerServe::default().tail_size)]
    pub tail_size: Bytes,
    #[arg(long, num_args = 0..=1, default_missing_value = "always", default_value_t = LedgerServe::default().compress)]
    pub compress: Compress,
    #[arg(long, default_value_t = LedgerServe::default().compress_level)]
    pub compress_level: i32,
    #[arg(long, default_value_t = 0)]
    pub compress_workers: u32,
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Subscribers", allow_negative_numbers = true, mut_arg("insecure", switch))]
pub struct AccessArgs {
    #[arg(long)]
    pub cert: Option<OsString>,
    #[arg(long)]
    pub key: Option<OsString>,
    #[arg(long)]
    pub tokens: Option<OsString>,
    #[arg(long, default_value_t = false)]
    pub insecure: bool,
    #[arg(long, default_value_t = LedgerServe::default().subscribers_max)]
    pub subscribers_max: u32,
    #[arg(long, default_value_t = LedgerServe::default().subscribers_per_address_max)]
    pub subscribers_per_address_max: u32,
    #[arg(long, default_value_t = LedgerServe::default().flows_max)]
    pub flows_max: u32,
    #[arg(long, default_value_t = LedgerServe::default().dead_after)]
    pub dead_after: Span,
    #[arg(long, default_value_t = LedgerServe::default().drain)]
    pub drain: Span,
}

/// Accepts `--flag`, `--flag=true` and `--flag=false`.
fn switch(flag: Arg) -> Arg {
    let flag = flag.action(ArgAction::Set).value_parser(values::truth);
    flag.num_args(0..=1).require_equals(true).default_missing_value("true")
}
