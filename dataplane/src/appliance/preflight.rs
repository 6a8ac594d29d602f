//! Finds the reasons why `run` would refuse a configuration. `check` and `run` use the same list.

use std::path::Path;

use sluice_base::sys::process::privilege;
use sluice_runtime::config::{self, Config, Finding};

use super::host_check;
use super::host_check::Before;
use super::host_check::service::{Service, UNIT};
use super::host_check::start::Start;
use super::{delivery, directories};
use crate::appliance::exit::{Exit, Failure};

/// Problems of a configuration, and of the files that it names.
#[derive(Default)]
pub struct Checked {
    /// Errors in the file. `run` refuses them.
    pub findings: Vec<Finding>,
    /// Missing rights of the user that the file names. `run` refuses them.
    pub denied: Vec<Finding>,
    /// Reasons why `run` would stop on this host, with its exit code. The file may be for another host.
    pub here: Vec<(Finding, Exit)>,
    /// Reasons why `run` would stop on this host now. It finds them itself when it tries.
    pub expected: Vec<Finding>,
    /// Problems with which it can run.
    pub warnings: Vec<Finding>,
}

impl Checked {
    /// The problems that the file has on every host.
    pub fn wrong(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().chain(&self.denied)
    }

    /// The reasons why `run` would stop on this host.
    pub fn of_host(&self) -> impl Iterator<Item = &Finding> {
        self.here.iter().map(|(finding, _)| finding).chain(&self.expected)
    }

    /// The reason why `run` refuses to start, before it changes anything.
    pub fn refusal(&self) -> Option<Failure> {
        let usage = self.findings.iter().map(|finding| (finding, Exit::Usage));
        let denied = self.denied.iter().map(|finding| (finding, Exit::Host));
        refused(usage.chain(denied).chain(self.here.iter().map(|(finding, exit)| (finding, *exit))).collect())
    }

    /// The problems that the file has on every host, as a failure.
    pub fn wrong_file(&self) -> Option<Failure> {
        refused(self.wrong().map(|finding| (finding, Exit::Usage)).collect())
    }
}

/// All problems, one in each line. Errors in the file come before missing rights.
fn refused(all: Vec<(&Finding, Exit)>) -> Option<Failure> {
    let exit = all.iter().map(|(_, exit)| *exit).min_by_key(|exit| *exit as u8)?;
    let lines: Vec<String> = all.iter().map(|(finding, _)| finding.to_string()).collect();
    Some(Failure { message: lines.join("\nsluice: "), exit })
}

/// Checks everything that needs no privileges. Changes nothing.
pub fn look(config: &Config, before: Before) -> Checked {
    check_for(config, &Start::Caller, before).checked
}

/// The problems of one start, with the parts that `check` and the doctor show in another way.
pub(crate) struct Judged {
    pub checked: Checked,
    /// Those of `checked.expected` that a running `sluice run` causes.
    pub of_sluice: Vec<Finding>,
    /// Those of `checked.warnings` that are about the rights of the start.
    pub doubts: Vec<Finding>,
    /// Those of `checked.expected` that name an interface without which `run` starts.
    pub missing: Vec<Finding>,
}

/// The answer of `check` and `doctor` for a start with the file `path`.
pub(crate) fn judge(path: &Path, config: &Config, start: &Start) -> Judged {
    let mut judged = check_for(config, start, Before::Answer);
    if let Some(what) = start.service().and_then(|service| service.refuses_config(path)) {
        judged.checked.here.insert(0, (Finding { key: format!("{UNIT}: its configuration"), what }, Exit::Usage));
    }
    judged
}

fn check_for(config: &Config, start: &Start, before: Before) -> Judged {
    let mut checked = check_file_for(config, start);
    let seen = host_check::check_for(config, start, &start.cpuset(), before);
    // The check of the host repeats some rules of the file. Each problem is listed once.
    checked.here.extend(seen.stops.into_iter().filter(|(finding, _)| !checked.findings.contains(finding)));
    checked.expected.extend(seen.expected.into_iter().filter(|finding| !checked.findings.contains(finding)));
    checked.warnings.extend(seen.warnings);
    Judged { checked, of_sluice: seen.of_sluice, doubts: seen.doubts, missing: seen.missing }
}

/// Checks the file and the files that it names, but not this host.
pub(crate) fn look_at_file(config: &Config) -> Checked {
    check_file_for(config, &Start::Caller)
}

fn check_file_for(config: &Config, start: &Start) -> Checked {
    let (service, cpus) = (start.service(), &start.used_cpus(config));
    let mut checked = Checked { findings: config::check(config), ..Checked::default() };
    checked.findings.extend(sluice_capture::plan::check_files(config));
    checked.findings.extend(sluice_ring::replication::plan::check_files(config));
    checked.findings.extend(sluice_ledger::preflight::check_files(config));
    checked.findings.extend(config.stores.iter().flat_map(delivery::refused));
    check_places(config, service, &mut checked);
    checked.warnings.extend(config::warn(config, cpus.len()));
    checked.warnings.extend(config::warn_whole(config, cpus));
    checked.warnings.extend(sluice_ring::replication::plan::warn_files(config));
    checked.warnings.extend(sluice_ledger::preflight::warn_files(config));
    checked
}

fn check_places(config: &Config, service: Option<&Service>, checked: &mut Checked) {
    let process = &config.process;
    // A missing file is reported for this host.
    let user = process.user.as_deref().and_then(|user| privilege::identity(user, process.group.as_deref()).ok());
    let directories::Refused { impossible, denied, too_small } = directories::look(config, user.as_ref());
    checked.here.extend(too_small.into_iter().map(|finding| (finding, Exit::Usage)));
    // A ring can be in a directory that systemd creates before the start.
    let mut made = directories::written(config);
    made.retain(|place| !place.directory.exists() && service.is_some_and(|service| service.makes(&place.directory)));
    for finding in impossible {
        if made.iter().all(|place| place.key != finding.key)
            && checked.findings.iter().all(|earlier| earlier.key != finding.key)
        {
            checked.findings.push(finding);
        }
    }
    match (user, &process.user) {
        // The check of the host knows the rights of the service.
        _ if service.is_some() => {}
        (Some(_), _) => checked.denied.extend(denied),
        // Without a user in the file, its user is unknown. For a user that does not exist, nothing is known either.
        (None, None) => checked.here.extend(denied.into_iter().map(|finding| (finding, Exit::Host))),
        (None, Some(_)) => {}
    }
    checked.findings.extend(sluice_ledger::preflight::check_kept(config));
}
