//! `sluice doctor [CONFIG]`: checks whether this host, or a captured one, is ready for the configuration. Changes nothing.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::{Exit, Failure, Outcome};
use crate::appliance::host_check::Before;
use crate::appliance::{output, preflight};
use crate::config::{self, Config};
use crate::doctor::findings::stopped;
use crate::doctor::text::{Summary, text};
use crate::doctor::{Finding, HostRequests, HostSnapshot, HostState, Level, SyscallData, judge_of, read};
use crate::sys::process::privilege;
use crate::values;

/// The name of the configuration in a captured host.
const CAPTURED_CONFIG: &str = "sluice.toml";

/// Arguments of `sluice doctor`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration to check the host for. Without it, the general checks run.
    #[arg(value_parser = values::path_argument())]
    pub config: Option<PathBuf>,
    /// Check a captured host: a folder that --capture wrote. Uses the configuration in the folder, unless CONFIG is given.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["capture", "trial_bind"], value_parser = values::path_argument())]
    pub from: Option<PathBuf>,
    /// Write the collected data into a new folder, for a bug report. Read it before you send it.
    #[arg(long, value_name = "DIR", value_parser = values::path_argument())]
    pub capture: Option<PathBuf>,
    /// Bind an AF_XDP socket in zero-copy mode to queue 0 of each interface, and close it. Some drivers reset the queue for this, so do not
    /// use it during a capture. Skips interfaces with the default route or an XDP program.
    #[arg(long)]
    pub trial_bind: bool,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

pub fn run(args: Args) -> Outcome {
    let path = args.config.clone().map(super::check::from_stdin).or_else(|| captured_config(args.from.as_deref()?));
    let config = path.as_deref().map(load).transpose()?;
    let host = match &args.from {
        Some(from) => captured(from, config.as_ref())?,
        None => live(&args, path.as_deref(), config.as_ref())?,
    };
    // The configuration of a captured host is in the folder.
    let shown = path.as_deref().unwrap_or(Path::new(CAPTURED_CONFIG)).display().to_string();
    let mut findings = judge_of(&host, config.as_ref(), &shown);
    if let (None, Some(config)) = (&args.from, &config) {
        let stops = stops(config);
        findings.extend(stops.iter().map(|what| stopped(what, &shown)));
    }
    if let Some(from) = &args.from {
        eprintln!(
            "these results are for the host that was captured in {}; run the commands on that host",
            from.display()
        );
    }
    output::print(&if args.json { format!("{}\n", as_json(&findings)) } else { text(&findings) })?;
    let fails = findings.iter().any(|finding| finding.level == Level::Fail);
    Ok(if fails { Exit::Difference } else { Exit::Done })
}

fn load(path: &Path) -> Result<Config, Failure> {
    config::load(path).map_err(|error| Failure::usage(error.to_string()))
}

/// Reasons why `run` would stop on this host, without errors in the file. Users other than root have other rights than the service, so
/// missing rights are left out.
fn stops(config: &Config) -> Vec<config::Finding> {
    let (mistakes, checked) = (config::check(config), preflight::look(config, Before::Answer));
    let of_files = checked.wrong().filter(|found| !mistakes.contains(found));
    let of_host = checked.here.iter().filter(|(_, exit)| *exit == Exit::Usage || privilege::is_root());
    of_files.chain(of_host.map(|(found, _)| found)).cloned().collect()
}

fn captured_config(from: &Path) -> Option<PathBuf> {
    let path = from.join(CAPTURED_CONFIG);
    path.is_file().then_some(path)
}

fn captured(from: &Path, config: Option<&Config>) -> Result<HostState, Failure> {
    let calls = SyscallData::load(from).map_err(Failure::usage)?;
    let tree = HostSnapshot::captured(from, calls.denied.iter().cloned());
    Ok(read(&tree, &calls, &HostRequests::of(config)))
}

fn live(args: &Args, path: Option<&Path>, config: Option<&Config>) -> Result<HostState, Failure> {
    let asked = HostRequests::of(config);
    let Some(to) = &args.capture else {
        return Ok(read(&HostSnapshot::live(), &SyscallData::live(&asked, args.trial_bind), &asked));
    };
    let failed = |error: std::io::Error| Failure::host(format!("--capture {}: {error}", to.display()));
    if std::fs::read_dir(to).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::usage(format!("--capture {}: this folder is not empty: give a new folder", to.display())));
    }
    std::fs::create_dir_all(to).map_err(failed)?;
    let mut calls = SyscallData::live(&asked, args.trial_bind);
    let tree = HostSnapshot::capturing(to);
    let host = read(&tree, &calls, &asked);
    calls.denied = tree.finish().map_err(Failure::host)?;
    calls.save(to).map_err(Failure::host)?;
    if let Some(path) = path {
        std::fs::copy(path, to.join(CAPTURED_CONFIG)).map_err(failed)?;
    }
    eprintln!("captured in {}: check it with \"sluice doctor --from {}\"", to.display(), to.display());
    Ok(host)
}

fn as_json(findings: &[Finding]) -> serde_json::Value {
    let Summary { fail, warn, ok, needs_root } = Summary::of(findings);
    let summary = json!({"fail": fail, "warn": warn, "ok": ok, "needs_root": needs_root});
    json!({"summary": summary, "findings": findings})
}
