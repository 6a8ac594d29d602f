//! Whether `run` starts with the configuration.

use sluice_base::units::quoted;
use sluice_runtime::config;

use super::{Finding, Level, Report, Rule};

const START: Rule = Rule { id: "run.start", why: "with this problem, run stops before it captures anything" };

pub(super) const RULES: &[&Rule] = &[&START];

pub(super) fn judge(report: &mut Report<'_>) {
    let Some(config) = report.config else { return };
    let mistakes = config::check(config);
    if mistakes.is_empty() {
        return report.ok(&START, "", "the configuration has no errors");
    }
    for mistake in mistakes {
        let command = format!("sluice check {}", quoted(report.path));
        report.fail(&START, "", mistake.to_string(), command);
    }
}

/// Adds what `check --here ARGUMENTS` finds: problems that stop `run`, and problems after which it starts but cannot do its work.
/// Those of `stops` that are in `missing` stop only a side.
pub fn with_start(
    findings: &mut Vec<Finding>,
    stops: &[&config::Finding],
    missing: &[config::Finding],
    doubts: &[config::Finding],
    arguments: &str,
) {
    if !stops.is_empty() {
        findings.retain(|finding| finding.id != START.id || finding.level != Level::Ok);
    }
    let why = |what| if missing.contains(what) { "run starts without the sides of this interface" } else { START.why };
    findings.extend(stops.iter().map(|what| Finding { why: why(*what), ..stopped(what, arguments) }));
    let why = "run can start with this problem, but a part of its work can fail later";
    findings.extend(doubts.iter().map(|what| Finding { level: Level::Warn, why, ..stopped(what, arguments) }));
}

/// The finding for a problem of this host that stops `run` with the configuration `path`, as in `check`.
pub fn stopped(what: &config::Finding, path: &str) -> Finding {
    Finding {
        id: START.id,
        level: Level::Fail,
        subject: String::new(),
        seen: what.to_string(),
        why: START.why,
        command: format!("sluice check --here {path}"),
        advice: String::new(),
        docs: START.docs(),
        needs_root: false,
    }
}
