//! `sluice stat`: shows the live counters of a running process, from its control server.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use sluice_runtime::metrics::{client, tables};
use sluice_runtime::{config, values};

use super::{Exit, Failure, Outcome, status_text};
use crate::appliance::output;

/// Parts of a status. Every status has at least one of them.
const PARTS: [&str; 4] = ["appliance", "capture", "ring", "ledger"];

/// Arguments of `sluice stat`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration of the running process, for its `control.listen`.
    #[arg(value_parser = values::path_argument())]
    pub config: Option<PathBuf>,
    /// The address of the control server, instead of the one in the configuration.
    #[arg(long, value_name = "ADDRESS", value_parser = values::socket)]
    pub control: Option<SocketAddr>,
    /// Read a status that `run --report` wrote, instead of asking a running process.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "control"], value_parser = values::path_argument())]
    pub from: Option<PathBuf>,
    /// Print the complete status as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Print only whether the process is healthy, with a line for each reason. The exit code is 1 if it is not healthy. Without this flag,
    /// the health is a part of the output and does not change the exit code.
    #[arg(long, conflicts_with = "json")]
    pub check: bool,
    /// Print only whether the process is ready: it has started, and is not stopping. The exit code is 1 if it is not ready.
    #[arg(long, conflicts_with_all = ["json", "check"])]
    pub ready: bool,
    /// Print all counters: each queue, group and stream, the delays, and the message balance.
    #[arg(long, conflicts_with_all = ["json", "check", "ready"])]
    details: bool,
}

pub fn run(args: Args) -> Outcome {
    if let Some(path) = &args.from {
        let body = sluice_base::text_file::read(path).map_err(|error| {
            Failure::usage(format!(
                "--from {}: {error}; give a status file, as written by run --report",
                path.display()
            ))
        })?;
        return print_status(&body, &path.display().to_string(), &args);
    }
    let address = address(args.control, args.config.as_deref())?;
    let body = client::get(address, "/status").map_err(|error| {
        Failure::host(format!(
            "no answer from {address}: {error}; check that sluice runs and that its control.listen is this address"
        ))
    })?;
    print_status(&body, &address.to_string(), &args)
}

/// The address of the control server: from the flag, or the configuration, or the default.
///
/// # Errors
/// The configuration has errors.
pub fn address(control: Option<SocketAddr>, config: Option<&Path>) -> Result<SocketAddr, Failure> {
    match (control, config) {
        (Some(address), _) => Ok(address),
        (None, Some(path)) => {
            let hint = "to ask a running process without this file, give --control ADDRESS";
            let config = config::load(path).map_err(|error| match error {
                config::ConfigError::Parse { .. } => Failure::usage(format!("{error}; {hint}")),
                config::ConfigError::Read { .. } => Failure::usage(error.to_string()),
            })?;
            Ok(config.control.listen)
        }
        (None, None) => Ok(config::Control::default().listen),
    }
}

/// The text as a status.
///
/// # Errors
/// It is not JSON, or has none of the [`PARTS`].
fn parse(body: &str, from: &str) -> Result<serde_json::Value, Failure> {
    let no_status =
        |why: &str| Failure::usage(format!("{from}: not a status: {why}; run --report and stat --json write one"));
    let status: serde_json::Value = serde_json::from_str(body).map_err(|error| no_status(&error.to_string()))?;
    if PARTS.iter().all(|part| status[part].is_null()) {
        return Err(no_status(&format!("it has none of {}", PARTS.join(", "))));
    }
    Ok(status)
}

/// The texts for a running process need the overview in its status.
pub(super) fn refuse_old_process(status: &serde_json::Value) -> Result<(), &'static str> {
    if status["overview"].is_null() {
        return Err(
            "that sluice is older than 0.7.0: upgrade and restart it, or read its status with \"sluice stat --json\"",
        );
    }
    Ok(())
}

fn print_status(body: &str, from: &str, args: &Args) -> Outcome {
    let status = parse(body, from)?;
    if args.json {
        println!("{}", body.trim_end());
        return Ok(Exit::Done);
    }
    if args.from.is_none() {
        refuse_old_process(&status).map_err(|why| Failure::host(format!("{from}: {why}")))?;
    }
    if !args.check && !args.ready {
        // A saved report of an earlier release can lack the overview, which the tables do not need.
        let text = match (args.from.is_some(), args.details || status["overview"].is_null()) {
            (false, false) => status_text::running(&status),
            (false, true) => status_text::running_details(&status),
            (true, false) => status_text::saved(&status),
            (true, true) => tables::status(&status),
        };
        print!("{text}");
        return Ok(Exit::Done);
    }
    let asked = &status["health"][if args.ready { "ready" } else { "healthy" }];
    let well = asked
        .as_bool()
        .ok_or_else(|| Failure::usage(format!("{from}: this status has no health: it is from an older version")))?;
    output::print(&tables::health(&status))?;
    Ok(if well { Exit::Done } else { Exit::Difference })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_without_an_overview_is_refused_with_the_upgrade() {
        assert!(refuse_old_process(&serde_json::json!({"capture": {}})).is_err_and(|why| why.contains("upgrade")));
        assert_eq!(refuse_old_process(&serde_json::json!({"overview": {"verdict": "Nothing is lost."}})), Ok(()));
    }

    #[test]
    fn json_that_is_no_status_is_refused() {
        for status in [r#"{"capture":{}}"#, r#"{"ring":{"mirror":[]}}"#] {
            assert!(parse(status, "s.json").is_ok(), "{status}");
        }
        for (text, why) in [("{}", "none of appliance, capture"), ("[1]", "none of"), ("capture", "expected value")] {
            let refused = parse(text, "s.json").expect_err(text);
            assert_eq!(refused.exit, Exit::Usage);
            assert!(
                refused.message.starts_with("s.json: not a status: ") && refused.message.contains(why),
                "{refused:?}"
            );
        }
    }
}
