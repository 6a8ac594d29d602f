//! `sluice ledger bench`: Measure the time from a ledger's last byte at the source to a client that has verified it.
//!
//! Never does: the work of a server or a client. It starts them, counts and prints.

use std::io::Write;
use std::path::{Path, PathBuf};

use settings::{CompressArg, Settings};
use sluice_ledger::bench::csv;
use sluice_ledger::bench::gate::{self, LatencyLimit};
use sluice_ledger::bench::summary::{Measured, Mode, Summary};
use sluice_runtime::config::{Bytes, LedgerSpin, Span};
use sluice_runtime::disk::output::{Output, OutputError, Writer};
use sluice_runtime::values;

use crate::cli::{Exit, Failure, Outcome};

mod clients;
mod clock;
mod link;
mod local;
mod server;
mod settings;

/// Arguments of `sluice ledger bench`.
///
/// Delivery is the time from a ledger's last byte at the source to its verification at the client. Pipeline begins with the first
/// byte. t_emit is the time between the two. Percentiles are nearest rank. The exit code is 1 if a gate is missed or a ledger differs
/// from what was sent.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// loopback: a server and a client in this process; remote: the server at --url; local: a pipe in this process, complete ledgers;
    /// localtap: a pipe in this process, from first to last byte.
    #[arg(long, value_enum, default_value_t = Mode::Loopback)]
    pub mode: Mode,
    /// remote: address of the server.
    #[arg(long, default_value = "ws://127.0.0.1:8462")]
    pub url: String,
    /// remote: first ledger; 0: the open one, or else the next. stellar-core: first ledger to request.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub start: u32,
    /// Last ledger; 0: run until a signal or --limit ends it.
    #[arg(long, value_name = "M", default_value_t = 0)]
    pub end: u32,
    /// Write a row for each ledger to FILE.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub csv: Option<PathBuf>,
    /// Replace FILE also if another program wrote it.
    #[arg(long, requires = "csv")]
    pub force: bool,
    /// loopback: bytes of each ledger.
    #[arg(long, value_name = "BYTES", default_value = "204800")]
    pub synthetic_size: Bytes,
    /// loopback: time from the begin of one ledger to the next.
    #[arg(long, value_name = "TIME", default_value = "10ms")]
    pub synthetic_interval: Span,
    /// loopback: time in which a ledger's bytes come (default 5ms). remote: the server's setting, to show pipeline minus this window.
    #[arg(long, value_name = "TIME")]
    pub emit_window: Option<Span>,
    /// loopback: bytes of each chunk.
    #[arg(long, value_name = "BYTES", default_value = "262144")]
    pub chunk_size: Bytes,
    /// loopback: bytes of each ledger's last chunks.
    #[arg(long, value_name = "BYTES", default_value = "32KiB")]
    pub tail_size: Bytes,
    /// loopback: compress chunks, and generate ledgers that compress. Without a value: always. auto: send raw chunks if the link is
    /// fast enough.
    #[arg(long, value_name = "true|false|auto", num_args = 0..=1, require_equals = true, default_value = "false",
          default_missing_value = "true")]
    pub compress: CompressArg,
    /// loopback: zstd level. Under load a faster one is used.
    #[arg(long, value_name = "LEVEL", default_value_t = 1, allow_negative_numbers = true)]
    pub compress_level: i32,
    /// remote: the server generates ledgers that compress (for --verify).
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_value_t = false,
          default_missing_value = "true", action = clap::ArgAction::Set)]
    pub remote_compressible: bool,
    /// Number of ledgers to measure (default: 100 in loopback, else all).
    #[arg(long = "limit", alias = "count", value_name = "LEDGERS")]
    pub count: Option<u32>,
    /// Compare each ledger with the one that was sent, which is generated or read again.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_value_t = false,
          default_missing_value = "true", action = clap::ArgAction::Set)]
    pub verify: bool,
    /// local, localtap: command that writes its meta stream to descriptor 3.
    #[arg(long, value_name = "COMMAND")]
    pub pipe_cmd: Option<String>,
    /// local, localtap: requested bytes of the pipe.
    #[arg(long, value_name = "BYTES", default_value = "1048576")]
    pub pipe_size: Bytes,
    /// local, localtap: program file of stellar-core (default: the one in PATH).
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub core_binary: Option<PathBuf>,
    /// local, localtap: configuration file of stellar-core. Runs stellar-core instead of --pipe-cmd.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub core_config: Option<PathBuf>,
    /// local, localtap: history archives for stellar-core, separated by commas.
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub history_archive_urls: Vec<String>,
    /// local, localtap: directory of stellar-core's files (default: a temporary one).
    #[arg(long, value_name = "DIR", value_parser = values::path_argument())]
    pub storage_dir: Option<PathBuf>,
    /// local, localtap: passphrase of the network (default: the one in the configuration file).
    #[arg(long, value_name = "TEXT")]
    pub network_passphrase: Option<String>,

    /// Fail if a percentile is above this limit: p99=4ms for delivery, or MEASURE:p50=200us. MEASURE is delivery, emit, pipeline,
    /// over (pipeline minus the window), last (all subscribers) or inter-arrival. Wrong checksums, dropped partial deliveries and
    /// replayed ledgers fail too. Can be given several times.
    #[arg(long, value_name = "GATE", value_delimiter = ',')]
    pub gate: Vec<LatencyLimit>,
    /// loopback: "whole" sends a ledger only after its last byte has come (store and forward), for comparison.
    #[arg(long, value_enum)]
    pub baseline: Option<Baseline>,
    /// loopback: time of END. honest: the source's last byte; peer: when the encoders have finished, as remote-core-poc measures.
    #[arg(long, value_enum, default_value_t = Stamp::Honest)]
    pub stamp: Stamp,
    /// loopback: run the server in its own network namespace, behind a link of this rate, as 5gbit. Needs root.
    #[arg(long, value_name = "RATE", value_parser = link::rate)]
    pub link: Option<String>,
    /// Connections that share each ledger's chunks, for each client, if the server offers it.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub flows: u8,
    /// remote: send the token in the first line of FILE as Authorization: Bearer.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub token_file: Option<PathBuf>,
    /// remote: also trust the certificate authorities in this PEM file, for wss:// and https://.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub ca: Option<PathBuf>,
    /// Number of clients. All of them verify their ledgers; the rows are those of the first.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub subscribers: u32,
    /// Spin instead of sleeping, at both ends: open: while a ledger is open; never.
    #[arg(long, value_name = "open|never", default_value = "open")]
    pub spin: LedgerSpin,
    /// loopback: send the ledgers of this directory (ledger-<sequence>.xdr) instead of generated ones, repeatedly, with new sequence
    /// numbers.
    #[arg(long, value_name = "DIR", value_parser = values::path_argument())]
    pub file_dir: Option<PathBuf>,
    /// loopback: the server stores all ledgers before the client requests the first one: measures a replay.
    #[arg(long)]
    pub replay: bool,
    /// Show the CPU time of both ends for each ledger, including the pauses.
    #[arg(long)]
    pub cpu: bool,
    /// loopback: CPUs of the server, separated by commas (default: the first CPU). The first one runs the fan-out and the source; the
    /// encoders use all of them.
    #[arg(long, value_name = "CPUS", value_delimiter = ',')]
    pub server_cpus: Vec<usize>,
    /// CPU of the clients (default: the last one, if there are several).
    #[arg(long, value_name = "CPU")]
    pub client_cpu: Option<usize>,
    /// Print the summary as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Be the server of a run at this address until standard input ends.
    #[arg(long, hide = true, value_name = "ADDRESS")]
    pub as_server: Option<std::net::SocketAddr>,
}

/// The comparison.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Baseline {
    /// Store and forward.
    Whole,
}

/// The timestamp of END.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stamp {
    /// The source's last byte.
    Honest,
    /// The end of encoding.
    Peer,
}

/// Runs the command.
pub fn run(args: Args) -> Outcome {
    let settings = settings::check(args)?;
    if let Some(address) = settings.args.as_server {
        return server::child(&settings, address);
    }
    // Opened first: without a place for the rows there is no run.
    let rows = settings.args.csv.as_ref().map(|path| rows_to(path, settings.args.force)).transpose()?;
    let (measured, failed) = match settings.mode {
        Mode::Loopback | Mode::Remote => clients::run(&settings)?,
        Mode::Local | Mode::LocalTap => local::run(&settings)?,
    };
    if let Some(rows) = rows {
        write_rows(rows, &measured)?;
    }
    report(&settings, measured, failed)
}

/// Prints the summary and checks the limits. `failed` is the error that ended the run.
fn report(settings: &Settings, measured: Measured, failed: Option<Failure>) -> Outcome {
    let (got, asked) = (measured.samples.len(), settings.count.unwrap_or(0) as usize);
    let warning = measured.clock.as_ref().and_then(|clock| clock.warning());
    let summary = Summary::from(measured);
    let (mut lines, mut passed) = match settings.args.gate.as_slice() {
        [] => (Vec::new(), true),
        gates => gate::judge(gates, &summary),
    };
    // Missing ledgers fail the run: a limit over fewer ledgers shows nothing about them.
    if !settings.args.gate.is_empty() && got < asked {
        lines.push(format!("gate ledgers: {got} of {asked} came: MISSED"));
        passed = false;
    }
    let mut text = match settings.args.json {
        true => {
            let mut json = summary.json();
            json["gates"] = lines.clone().into();
            json["passed"] = passed.into();
            format!("{json}\n")
        }
        false => format!("{summary}{}", lines.iter().map(|line| format!("{line}\n")).collect::<String>()),
    };
    if !settings.args.json && !lines.is_empty() {
        text.push_str(if passed { "passed\n" } else { "FAILED\n" });
    }
    let printed = std::io::stdout().lock().write_all(text.as_bytes());
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    match (failed, printed) {
        (Some(failure), _) => Err(failure),
        // The reader of the output has closed it. The exit code still counts.
        (None, Err(error)) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::host(format!("stdout: {error}")))
        }
        _ => Ok(if passed { Exit::Done } else { Exit::Difference }),
    }
}

/// Opens the CSV file, which gets its name when it is complete. Other programs write the same columns, so only the file's mark shows
/// that this command wrote it.
fn rows_to(path: &Path, force: bool) -> Result<Output, OutputError> {
    Writer::new("ledger bench").force(force).open(path)
}

fn write_rows(mut rows: Output, measured: &Measured) -> Result<(), Failure> {
    let mut text = format!("{}\n", csv::HEADER);
    for sample in &measured.samples {
        text.push_str(&csv::row(sample));
        text.push('\n');
    }
    rows.write_all(text.as_bytes()).map_err(|error| rows.failed(error))?;
    Ok(rows.finish()?)
}
