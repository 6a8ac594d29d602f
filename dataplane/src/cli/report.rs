//! `sluice report`: prints the data-quality report of today from a running process, or of an earlier day from its file.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use sluice_capture::quality::{Day, DayReport};
use sluice_runtime::metrics::server::NO_REPORT;
use sluice_runtime::{config, values};

use super::{Exit, Failure, Outcome};
use crate::appliance::daily_report;
use crate::appliance::report_verdicts::LiveStores;

/// Arguments of `sluice report`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration of the process, for `control.listen` and `report.dir`.
    #[arg(value_parser = values::path_argument())]
    pub config: Option<PathBuf>,
    /// The address of the control server, instead of the one in the configuration.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "day", value_parser = values::socket)]
    pub control: Option<SocketAddr>,
    /// An earlier day, from its file in `report.dir` (as 2026-11-30), with the stores' present verdicts of that trading day.
    /// Without it: today.
    #[arg(long, value_name = "DAY", value_parser = day)]
    pub day: Option<Day>,
    /// The directory of the reports, instead of the one in the configuration.
    #[arg(long, value_name = "DIR", requires = "day", value_parser = values::path_argument())]
    pub dir: Option<PathBuf>,
    /// Print the complete report as one JSON object, with its parts for each process.
    #[arg(long)]
    pub json: bool,
}

fn day(text: &str) -> Result<Day, String> {
    values::date(text).map(Day)
}

pub fn run(args: Args) -> Outcome {
    let config = args.config.as_deref().map(config::load).transpose();
    let config = config.map_err(|error| Failure::usage(error.to_string()))?;
    let (text, from) = match args.day {
        Some(day) => of_file(day, directory(&args, config.as_ref())?)?,
        None => {
            let listen = config.as_ref().map_or(config::Control::default().listen, |config| config.control.listen);
            of_appliance(args.control.unwrap_or(listen))?
        }
    };
    let mut report: DayReport =
        serde_json::from_str(&text).map_err(|error| Failure::usage(format!("{from}: not a report: {error}")))?;

    match (args.day, &config) {
        (Some(day), Some(config)) => _ = LiveStores::of(config).revise(day, &mut report.coverage),
        (Some(_), None) if !report.coverage.is_empty() => {
            eprintln!("sluice: the verdicts are those that were saved: give the configuration to ask the stores now");
        }
        _ => {}
    }
    print!("{}", if args.json { report.json() } else { report.text() });
    Ok(Exit::Done)
}

fn directory<'a>(args: &'a Args, config: Option<&'a config::Config>) -> Result<&'a Path, Failure> {
    let configured = config.and_then(|config| config.report.dir.as_deref());
    args.dir.as_deref().or(configured).ok_or_else(|| {
        Failure::usage(match config {
            Some(_) => "config report: dir is not set, so no report was written: set it, or give --dir",
            None => "--day needs the directory of the reports: give the configuration, or --dir",
        })
    })
}

fn of_file(day: Day, directory: &Path) -> Result<(String, String), Failure> {
    let path = daily_report::file_of(directory, day, "json");
    let text = std::fs::read_to_string(&path).map_err(|error| {
        let days = daily_report::days(directory).unwrap_or_default();
        let known = match (days.first(), days.last()) {
            (Some(first), Some(last)) if first == last => format!("there is 1 day: {first}"),
            (Some(first), Some(last)) => format!("there are {} days from {first} to {last}", days.len()),
            _ => "there are no reports".to_string(),
        };
        Failure::usage(format!("{}: {error}; {known}", path.display()))
    })?;
    Ok((text, path.display().to_string()))
}

fn of_appliance(address: SocketAddr) -> Result<(String, String), Failure> {
    let text = sluice_runtime::metrics::client::get(address, "/report").map_err(|error| match error.kind() {
        ErrorKind::NotFound if error.to_string() == NO_REPORT => {
            Failure::usage(format!("the sluice process at {address} has no feed: reports need a [[feed]] in its configuration"))
        }
        _ => Failure::host(format!(
            "no answer from {address}: {error}; check that sluice runs and that its control.listen is this address. For an earlier day use --day"
        )),
    })?;
    Ok((text, address.to_string()))
}
