//! `sluice run CONFIG`: starts the process, runs until a signal, writes all data, and prints the result.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use serde_json::Value;
use sluice_runtime::config::{Config, Span};
use sluice_runtime::disk::output::Writer;
use sluice_runtime::metrics::tables;
use sluice_runtime::values;

use super::ledger::server::StoredRange;
use super::{Exit, Failure, Outcome, status_text, take_signals};
use crate::appliance::host_check::Before;
use crate::appliance::host_check::start::Start;
use crate::appliance::lifecycle::stop::Stopped;
use crate::appliance::reload::Reloader;
use crate::appliance::run_end;
use crate::appliance::run_end::FileFeed;
use crate::appliance::{Appliance, Ending};
use crate::appliance::{explain, log, output, preflight};

/// Arguments of `sluice run`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration file.
    #[arg(value_parser = values::path_argument())]
    pub config: PathBuf,
    /// Print cores with their workers, links, memory, threads, descriptors and ports. Start nothing.
    #[arg(long)]
    pub explain: bool,
    /// End after this time, such as 10s.
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub r#for: Option<Span>,
    /// At the end, write the last status as JSON to this file.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub report: Option<PathBuf>,
    /// Replace the file of --report in any case. Without this, only an earlier status is replaced.
    #[arg(long, requires = "report")]
    pub force: bool,
    /// At the end, print the last status as JSON instead of text.
    #[arg(long)]
    pub json: bool,
    /// At the end, print all counters instead of the summary.
    #[arg(long, conflicts_with_all = ["json", "explain"])]
    pub(crate) details: bool,
}

pub fn run(args: Args) -> Outcome {
    let config = Start::Caller.load(&args.config).map_err(|error| Failure::usage(error.to_string()))?;
    let mut checked = preflight::look(&config, Before::Start);
    super::group_lines::add(&args.config, &mut checked.findings);
    if args.explain {
        // Also printed for a configuration with errors, because they can be errors of this host only.
        print!("{}", explain::explain(&config));
        return checked.wrong_file().map_or(Ok(Exit::Done), Err);
    }
    if let Some(refusal) = checked.refusal() {
        return Err(refusal);
    }
    log::configure(&config.control).map_err(Failure::usage)?;
    for warning in &checked.warnings {
        tracing::warn!("{warning}");
    }
    // Without enough memory, the kernel kills the start before the log's thread has written this.
    if checked.warnings.iter().any(|warning| warning.key == "memory") {
        log::flush();
    }
    // Before any other thread starts, so that only this thread gets the signals.
    let signals = take_signals()?;
    let mut report = args.report.as_deref().map(|path| Report::open(path, args.force, &config)).transpose()?;
    let appliance = Appliance::start(&config)?;
    tracing::info!(control = %appliance.control_address(), "running; stop with SIGINT or SIGTERM");
    let files = FileFeed::all(&config);
    let ledgers = config.ledger.serve.as_ref().map(|serve| serve.segments_dir());
    let mut reloader = Reloader::new(&args.config, config);
    let ending = appliance.run(&signals, &mut reloader, args.r#for.map(|span| span.0));
    tracing::info!(%ending, "draining");
    let Stopped { status, losses, drained } = appliance.stop_after(&ending, Some(&signals));
    let loss = match ledgers {
        Some(directory) => StoredRange::of_status(&directory, &status["ledger"])?.loss(&directory, &status["ledger"]),
        None => None,
    };
    // A full disk must not prevent the tables.
    let reported = report.as_mut().map_or(Ok(()), |report| report.write(&status));
    let text = if args.json {
        format!("{status}\n")
    } else if args.details {
        tables::status(&status)
    } else {
        let has_failed = matches!(ending, Ending::Fault(_)) || drained.is_err() || loss.is_some();
        let failure = if has_failed { "The process has failed: its last message gives the reason.\n" } else { "" };
        let saved = args.report.as_deref().filter(|_| reported.is_ok());
        format!("{failure}{}", status_text::stopped(&status, saved))
    };
    let printed = output::print(&text);
    // Other failures are more important than a report that was not written.
    let ended = run_end::outcome(&status, &losses, &ending, drained.err().unwrap_or_default(), &files);
    let ended = match (ended, loss) {
        (ended, None) => ended?,
        (Ok(_), Some(loss)) => return Err(Failure::host(loss)),
        (Err(failure), Some(loss)) => {
            return Err(Failure { message: format!("{}; {loss}", failure.message), ..failure });
        }
    };
    reported.and(printed).map(|()| ended)
}

/// The file of `--report`. It is opened with the first rights, and written at the end. If the process is killed, the old content stays.
struct Report {
    file: File,
    path: PathBuf,
}

impl Report {
    fn open(path: &Path, force: bool, config: &Config) -> Result<Report, Failure> {
        let mut writer = Writer::new("run").force(force).earlier(&is_status);
        for file in config.feeds.iter().flat_map(|feed| &feed.sides).filter_map(|side| side.file.as_deref()) {
            writer = writer.input(file);
        }
        writer.check(path).map_err(|error| Failure::usage(format!("--report {error}")))?;
        let file = sluice_base::sys::modes::file_options(path).open(path);
        let file = file.map_err(|error| failed(path, &error))?;
        Ok(Report { file, path: path.to_path_buf() })
    }

    fn write(&mut self, status: &Value) -> Result<(), Failure> {
        let written = self.file.set_len(0).and_then(|()| writeln!(self.file, "{status}"));
        written.map_err(|error| failed(&self.path, &error))
    }
}

/// Whether a file is a status of an earlier run, also if it is incomplete.
fn is_status(path: &Path) -> bool {
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(STATUS_START.len() as u64).read_to_end(&mut start));
    read.is_ok() && STATUS_START.starts_with(&start)
}

/// The beginning of a status: its keys are in alphabetical order.
const STATUS_START: &[u8] = b"{\"appliance\":";

fn failed(path: &Path, error: &std::io::Error) -> Failure {
    Failure::host(format!("--report {}: {error}", path.display()))
}
