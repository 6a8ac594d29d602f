//! Tries a captive node's configuration. This runs a program that the file names, so only `check --here` does it.

use sluice_base::sys::process::privilege;
use sluice_ledger::source::captive::{self, CaptiveSettings};
use sluice_runtime::config::{Config, Finding, LedgerSource};

use super::start::Start;

/// Why the node of this start would give no ledgers.
pub(crate) fn check(config: &Config, start: &Start) -> Vec<Finding> {
    let captive = config.ledger.serve.as_ref().filter(|serve| serve.source == LedgerSource::Captive);
    let Some(serve) = captive else { return Vec::new() };
    let named = config.process.user.as_deref().map(|user| privilege::identity(user, config.process.group.as_deref()));
    // Another check reports an unknown user. The node must not run as root in its place.
    let Ok(named) = named.transpose() else { return Vec::new() };
    let user = named.as_ref().or(start.service().map(|service| &service.user)).filter(|_| privilege::is_root());
    let path = start.service().map(|service| service.path_variable().into()).or_else(|| std::env::var_os("PATH"));
    let settings = CaptiveSettings::of(serve);
    let mut problems = captive::check_host(&settings, &path.unwrap_or_default(), user);

    // The trial runs outside the unit's sandbox, in which /var/log is read-only.
    if let Some(service) = start.service()
        && let Some(file) = captive::log_file(&settings).filter(|file| !file.starts_with("/dev"))
        && let Some(why) = file.parent().and_then(|directory| service.protects(directory))
    {
        problems.push(format!("the node cannot open its LOG_FILE_PATH: {why}"));
    }

    problems.into_iter().map(|what| Finding { key: "ledger.serve: core_config".into(), what }).collect()
}
