//! `sluice doctor [CONFIG]`: checks whether this host, or a captured one, is ready for the configuration. Changes nothing.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde_json::json;
use sluice_base::units::{quoted, quoted_path};
use sluice_base::wire::url_secrets::without_secrets;
use sluice_host::doctor::findings::{judge, with_start};
use sluice_host::doctor::text::{Summary, text};
use sluice_host::doctor::{Finding, HostRequests, HostSnapshot, HostState, Level, SyscallData, read};
use sluice_runtime::config::{self, Config};
use sluice_runtime::values;

use super::start_flag::{self, As};
use super::{Exit, Failure, Outcome};
use crate::appliance::host_check::service::{self, Service};
use crate::appliance::host_check::start::Start;
use crate::appliance::{output, preflight};

/// The name of the configuration in a captured host.
const CAPTURED_CONFIG: &str = "sluice.toml";

/// Arguments of `sluice doctor`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration to check the host for. Without it, the general checks run.
    #[arg(value_parser = values::path_argument())]
    pub config: Option<PathBuf>,
    /// Check another host, from the folder that --capture wrote there. Uses the configuration in the folder, unless CONFIG is given.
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
    #[arg(long = "as", value_name = "START", requires = "config", conflicts_with = "from", help = start_flag::HELP)]
    start: Option<As>,
}

pub fn run(args: Args) -> Outcome {
    let path = args.config.clone().map(start_flag::from_stdin);
    let (findings, judged) = match &args.from {
        Some(from) => captured(from, path.or_else(|| captured_config(from)).as_deref())?,
        None => of_this_host(&args, path.as_deref())?,
    };
    let (word, line) = judged.unzip();
    let report = match args.json {
        true => format!("{}\n", as_json(&findings, word)),
        false => line.unwrap_or_default() + &text(&findings),
    };
    output::print(&report)?;
    let fails = findings.iter().any(|finding| finding.level == Level::Fail);
    Ok(if fails { Exit::Difference } else { Exit::Done })
}

/// The findings, and the start that they are for: its word in JSON, and its line.
type Report = (Vec<Finding>, Option<(&'static str, String)>);

fn of_this_host(args: &Args, path: Option<&Path>) -> Result<Report, Failure> {
    let Some(path) = path else {
        return Ok((judge(&live(args, None, None, &Start::Caller)?, None, CAPTURED_CONFIG, false), None));
    };
    let start = start_flag::start(args.start, path)?;
    let config = start.load(path).map_err(|error| Failure::usage(error.to_string()))?;
    let host = live(args, Some(path), Some(&config), &start)?;
    let shown = args.start.map_or(quoted_path(path), |_| format!("{} --as {}", quoted_path(path), start.word()));
    let mut findings = judge(&host, Some(&config), &path.display().to_string(), start.service().is_some());
    let preflight::Judged { checked, mut of_sluice, mut doubts, missing } = preflight::judge(path, &config, &start);
    // The doctor may run beside a capture. But the service does not start beside a sluice that was started by hand.
    of_sluice.retain(|_| start.service().is_none());
    // The doctor's own rule has reported the errors in the file.
    let mistakes = config::check(&config);
    let is_new = |found: &&config::Finding| !mistakes.contains(found) && !of_sluice.contains(found);
    let stops: Vec<&config::Finding> = checked.wrong().chain(checked.of_host()).filter(is_new).collect();
    doubts.extend(of_sluice.iter().cloned());
    with_start(&mut findings, &stops, &missing, &doubts, &shown);
    Ok((findings, Some((start.word(), start.line()))))
}

/// The doctor's failures, as warnings of `check --here`. So `check` is never silent about a failure of the doctor.
pub(super) fn failures(path: &Path, config: &Config, start: &Start) -> Vec<config::Finding> {
    /// `check` has its own warning for this rule, from the same verdict.
    const SHARED: &str = "disk.space";
    let asked = HostRequests::of(Some(config));
    let host = read(&HostSnapshot::live(), &calls(&asked, false, start), &asked);
    let path = path.display().to_string();
    let findings = judge(&host, Some(config), &path, start.service().is_some());
    let failed = findings.into_iter().filter(|finding| finding.level == Level::Fail && finding.id != SHARED);
    let warning = |finding: Finding| config::Finding {
        key: format!("{} {}", finding.id, finding.subject).trim_end().into(),
        what: format!("{}: \"sluice doctor {}\" fails for this, and has the remedy", finding.seen, quoted(&path)),
    };
    failed.map(warning).collect()
}

fn calls(asked: &HostRequests, trial_bind: bool, start: &Start) -> SyscallData {
    let mut calls = SyscallData::live(asked, trial_bind);
    calls.service = start.service().map(Service::state);
    calls.quotas = start.quotas();
    calls
}

fn captured_config(from: &Path) -> Option<PathBuf> {
    let path = from.join(CAPTURED_CONFIG);
    path.is_file().then_some(path)
}

fn captured(from: &Path, path: Option<&Path>) -> Result<Report, Failure> {
    let mut config = path.map(config::load).transpose().map_err(|error| Failure::usage(error.to_string()))?;
    let calls = SyscallData::load(from).map_err(Failure::usage)?;
    if let (Some(config), Some(service)) = (&mut config, &calls.service) {
        service::anchor(config, &service.directory);
    }
    let tree = HostSnapshot::captured(from, calls.denied.iter().cloned());
    let host = read(&tree, &calls, &HostRequests::of(config.as_ref()));
    let shown = path.unwrap_or(Path::new(CAPTURED_CONFIG)).display().to_string();
    eprintln!("these results are for the host that was captured in {}; run the commands on that host", from.display());
    let judged = calls.service.as_ref().map(|_| ("service", format!("judged: the start by {}\n", service::UNIT)));
    Ok((judge(&host, config.as_ref(), &shown, judged.is_some()), judged))
}

fn live(args: &Args, path: Option<&Path>, config: Option<&Config>, start: &Start) -> Result<HostState, Failure> {
    let asked = HostRequests::of(config);
    let Some(to) = &args.capture else {
        return Ok(read(&HostSnapshot::live(), &calls(&asked, args.trial_bind, start), &asked));
    };
    let failed = |error: std::io::Error| Failure::host(format!("--capture {}: {error}", to.display()));
    if std::fs::read_dir(to).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::usage(format!("--capture {}: this folder is not empty: give a new folder", to.display())));
    }
    std::fs::create_dir_all(to).map_err(failed)?;
    let mut calls = calls(&asked, args.trial_bind, start);
    let tree = HostSnapshot::capturing(to);
    let host = read(&tree, &calls, &asked);
    calls.denied = tree.finish().map_err(Failure::host)?;
    calls.save(to).map_err(Failure::host)?;
    if let Some(path) = path {
        copy_config(path, &to.join(CAPTURED_CONFIG)).map_err(failed)?;
    }
    eprintln!("captured in {}: check it with \"sluice doctor --from {}\"", to.display(), quoted_path(to));
    Ok(host)
}

/// Copies a configuration without the secrets of its URLs. The copy gains no right, because a command in it can have others.
fn copy_config(from: &Path, to: &Path) -> std::io::Result<()> {
    let metadata = from.metadata()?;
    if !metadata.is_file() {
        return Err(std::io::Error::other(format!("{} cannot be read twice: name a regular file", from.display())));
    }
    let text = without_secrets(&sluice_base::text_file::read(from)?);
    File::options().write(true).create_new(true).mode(metadata.mode() & 0o666).open(to)?.write_all(text.as_bytes())
}

fn as_json(findings: &[Finding], judged: Option<&str>) -> serde_json::Value {
    let Summary { fail, warn, ok, needs_root } = Summary::of(findings);
    let summary = json!({"fail": fail, "warn": warn, "ok": ok, "needs_root": needs_root});
    let mut value = json!({"summary": summary, "findings": findings});
    if let Some(judged) = judged {
        value["judged"] = judged.into();
    }
    value
}
