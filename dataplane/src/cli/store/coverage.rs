//! `sluice store coverage` shows which messages a store has, and which are missing. `sluice store repair` rebuilds its manifest.

use std::io::Write;
use std::path::PathBuf;

use super::failure;
use crate::appliance::coverage_summary::Summary;
use crate::appliance::output;
use crate::cli::feed::nothing::quoted;
use crate::cli::{Exit, Failure, Outcome};
use crate::store::{StoreError, coverage};
use crate::values::{TimeRange, path_argument, time_range};

/// Arguments of `sluice store coverage`.
///
/// The first line is the verdict. Each cause follows, with its first spans and the next step. The command does not test the
/// messages' checksums: `store verify` does that.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file.
    #[arg(value_parser = path_argument())]
    pub(super) path: PathBuf,
    #[command(flatten)]
    period: Period,
    /// One JSON object with all spans, instead of text.
    #[arg(long)]
    json: bool,
    /// Give the verdict as the exit code: 1 if messages are missing, 3 if the end is not proved. A silent channel is only a warning.
    #[arg(long)]
    check: bool,
}

/// The asked time.
#[derive(clap::Args, Debug)]
pub(super) struct Period {
    /// Capture times, as in `store query`. A date is the complete day in UTC.
    #[arg(long, value_name = "A..B", value_parser = time_range, allow_hyphen_values = true)]
    time: Option<TimeRange>,
}

impl Period {
    pub(super) fn times(&self) -> Option<(i64, i64)> {
        self.time.map(|time| (time.first, time.last))
    }
}

/// Arguments of `sluice store repair`.
///
/// Stop the store's writer first. The command changes no record, and brings back no lost one.
#[derive(clap::Args, Debug)]
pub struct RepairArgs {
    /// A store's directory.
    #[arg(value_parser = path_argument())]
    pub(super) path: PathBuf,
    /// Accept the imports that have not ended as they are. Readers then no longer report them.
    #[arg(long)]
    forget_imports: bool,
}

pub(super) fn run(args: &Args) -> Outcome {
    let report = coverage::read(&args.path, args.period.times()).map_err(|error| {
        let advice = if matches!(error, StoreError::NoStore(_)) { ". To check captures, give their files" } else { "" };
        let failure = failure(error);
        Failure { message: failure.message + advice, ..failure }
    })?;
    let summary = Summary::new(&report, args.period.times());
    let mut lines = if args.json { vec![json(&summary)] } else { summary.lines() };
    // Each cause of a loss has its own next step.
    if report.complete && !args.json && !summary.is_empty() {
        if args.period.time.is_none() {
            lines.push("The verdict covers only this time. For a whole session, give its hours with --time.".into());
        }
        lines.push(format!("next: sluice store info {}  # show the streams", quoted(&args.path.to_string_lossy())));
    }
    print(&lines)?;
    Ok(match () {
        () if summary.is_empty() => Exit::NothingFound,
        () if args.check && !report.complete => Exit::Difference,
        () if args.check && !report.end_proved => Exit::Damage,
        () => Exit::Done,
    })
}

pub(super) fn repair(args: &RepairArgs) -> Outcome {
    print(&coverage::repair(&args.path, args.forget_imports).map_err(failure)?)
}

pub(super) fn json(summary: &Summary<'_>) -> String {
    serde_json::to_string(summary).expect("a report is plain data")
}

fn print(lines: &[String]) -> Outcome {
    output::written(lines.iter().try_for_each(|line| writeln!(std::io::stdout(), "{line}"))).map(|_| Exit::Done)
}
