//! The text of a status for `stat` and for the stop of `run`, with the next step.

use std::path::Path;

use serde_json::Value;
use sluice_base::units::quoted;
use sluice_runtime::metrics::fields::items;
use sluice_runtime::metrics::{summary, tables};

use super::next_step::check_store;
use crate::appliance::output;

const DETAILS: &str = "Add --details to print all counters.";

/// The short text for a running process.
pub(super) fn running(status: &Value) -> String {
    format!("{}{DETAILS}\n", joined(&summary::running(status)))
}

/// The answers, then all counters.
pub(super) fn running_details(status: &Value) -> String {
    joined(&summary::answers(status)) + &tables::status(status)
}

/// The short text for a status in a file, which `run --report` or `stat --json` has written.
pub(super) fn saved(status: &Value) -> String {
    match status["health"]["stage"].as_str() {
        Some("starting" | "running") => format!("When this status was saved:\n{}", running(status)),
        _ => stopped(status, None),
    }
}

/// The short text for the last status of a process. `report` is a file that contains this status.
pub(super) fn stopped(status: &Value, report: Option<&Path>) -> String {
    let mut lines = summary::stopped(status);
    lines.push(String::new());
    let stores = items(&status["stores"]).iter().filter_map(|store| store["path"].as_str());
    lines.extend(stores.map(|path| check_store(Path::new(path))));
    lines.push(report.map_or(DETAILS.into(), |file| {
        format!("All counters: sluice stat --from {} --details", quoted(&file.to_string_lossy()))
    }));
    joined(&lines)
}

fn joined(lines: &[String]) -> String {
    lines.iter().map(|line| output::clean(line) + "\n").collect()
}
