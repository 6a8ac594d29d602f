//! SIGHUP: reads the configuration file again. Applies the changes that a running process can make, and warns of the others.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sluice_base::wire::url_secrets::without_secrets;
use sluice_ledger::reload::Reload;
use sluice_runtime::config::{self, Change, Config};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_store::plan::StoreView;

use super::time_limit::TimeLimit;
use super::{directories, host_check, log, preflight};

/// Time for the check of the file and its directories: half of the unit's `WatchdogSec`.
const READ_LIMIT: Duration = Duration::from_secs(15);
/// The most settings that the warning names. The log has all.
const NAMED_MAX: usize = 3;
/// Enough for the section, the key, the line and the kind of an error.
const ERROR_CHARS_MAX: usize = 100;

/// The current configuration, and its file.
pub struct Reloader {
    path: PathBuf,
    running: Config,
    reading: TimeLimit,
    /// Why the file of the last reload is not in use, or only in part.
    warning: Option<Sign>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Needs {
    /// Applied: the retention limits of a store.
    StoreRetention,
    /// Applied: the limits of stored ledgers.
    LedgerRetention,
    /// Applied: the log level and format.
    Log,
    Restart,
}

fn needs(change: &Change) -> Needs {
    match (change.section.as_str(), change.key.as_str()) {
        (section, "retain" | "retain_age" | "free_min") if section.starts_with("store ") => Needs::StoreRetention,
        ("ledger.serve", "retention" | "retention_bytes" | "retention_age") => Needs::LedgerRetention,
        ("control", "log" | "log_format") => Needs::Log,
        _ => Needs::Restart,
    }
}

/// The sign of a file that is not in use. With its rule, the reason ends as soon as a reload succeeds.
fn sign(reason: HealthReason, what: &str) -> Sign {
    Sign::new(reason, SignRule::NotBegun, "configuration", without_secrets(what))
}

/// The summary is one line, so it has only the beginning of the first error. The log has all.
fn refused(path: &Path, refusals: &[String]) -> Sign {
    let first = refusals.first().map_or("", String::as_str);
    let first = first.strip_prefix(&format!("{}: ", path.display())).unwrap_or(first);
    // A URL that is cut may no longer show which part is its secret.
    let mut first = without_secrets(first);
    if let Some((end, _)) = first.char_indices().nth(ERROR_CHARS_MAX) {
        first.truncate(first[..end].rfind(' ').unwrap_or(end));
        first += " …";
    }
    let more = match refusals.len() {
        0 | 1 => String::new(),
        count => format!(" (and {} more)", count - 1),
    };

    let what = format!("the last reload was refused, so the old configuration stays in use: {first}{more}");
    sign(HealthReason::ReloadRefused, &what)
}

/// `None` without changes. It names no values: a command can contain a secret, and more users can read the status than the log.
fn incomplete(waiting: &[Change]) -> Option<Sign> {
    let name = |Change { section, key, .. }: &Change| match key.is_empty() {
        true => section.clone(),
        false => format!("{section}: {key}"),
    };
    let named = waiting.iter().take(NAMED_MAX).map(name).reduce(|all, next| format!("{all}, {next}"))?;
    let more = match waiting.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };

    let what = format!("the last reload found changes that need a restart: {named}{more}");
    Some(sign(HealthReason::ReloadIncomplete, &what))
}

impl Reloader {
    /// For the configuration that came from `path`.
    pub fn new(path: &Path, running: Config) -> Reloader {
        Reloader { path: path.to_path_buf(), running, reading: TimeLimit::default(), warning: None }
    }

    /// Reads the file, applies the possible changes, and logs each change with its result. A file with errors changes nothing. Certificates
    /// and tokens are read again in any case.
    pub fn reload(&mut self, stores: &[Arc<StoreView>], ledger: Option<&Reload>) {
        match self.read_in_time() {
            Ok(mut config) => {
                self.keep_fitted_capacities(&mut config);
                self.take(&config, stores, ledger);
                self.warning = incomplete(&config::changes(&self.running, &config));
            }
            Err(refusals) => {
                self.warning = Some(refused(&self.path, &refusals));
                let exception = if ledger.is_some() { ", but tokens and certificates are read again" } else { "" };
                for refusal in refusals {
                    tracing::error!("SIGHUP: {refusal}; the old configuration stays in use{exception}");
                }
            }
        }
        if let Some(ledger) = ledger {
            ledger.reload();
        }
    }

    /// The sign for the health, until a reload finds the file equal to the running settings.
    pub(crate) fn warning(&self) -> Option<Sign> {
        self.warning.clone()
    }

    pub(crate) fn running(&self) -> &Config {
        &self.running
    }

    /// The first reason why a start would refuse the file or its interfaces, as they are now.
    pub(crate) fn refusal_of_next_start(&mut self) -> Option<String> {
        match self.read_in_time() {
            Ok(config) => host_check::refused_interfaces(&config).next().map(|finding| finding.to_string()),
            Err(refusals) => Some(refusals.into_iter().next().unwrap_or_default()),
        }
    }

    /// The default sizes of rings and write buffers depend on the free memory of the moment. Another result is no change of the file.
    fn keep_fitted_capacities(&self, config: &mut Config) {
        for running in self.running.feeds.iter().filter(|feed| feed.is_capacity_fitted) {
            if let Some(feed) =
                config.feeds.iter_mut().find(|feed| feed.name == running.name && feed.is_capacity_fitted)
            {
                feed.publish_capacity = running.publish_capacity;
            }
        }

        for running in self.running.stores.iter().filter(|store| store.has_default_blocks) {
            if let Some(store) =
                config.stores.iter_mut().find(|store| store.name == running.name && store.has_default_blocks)
            {
                store.blocks_in_flight = running.blocks_in_flight;
            }
        }
    }

    fn read_in_time(&mut self) -> Result<Config, Vec<String>> {
        let path = self.path.clone();
        let stalled = || Err(vec!["the disk of the file, or of a directory in it, does not answer".into()]);
        self.reading.run(READ_LIMIT, move || Reloader::read(&path)).unwrap_or_else(stalled)
    }

    fn read(path: &Path) -> Result<Config, Vec<String>> {
        let lines = |error: config::ConfigError| error.to_string().lines().map(String::from).collect::<Vec<_>>();
        let config = config::load_here(path).map_err(lines)?;
        let mut wrong: Vec<String> = preflight::look_at_file(&config).wrong().map(ToString::to_string).collect();
        // The file is for this host. An impossible limit must not replace one that works.
        wrong.extend(directories::look(&config, None).too_small.iter().map(ToString::to_string));
        // With these the next start ends with exit code 2, after which systemd gives up.
        wrong.extend(host_check::missing_hardware(&config).map(|finding| finding.to_string()));
        if wrong.is_empty() { Ok(config) } else { Err(wrong) }
    }

    fn take(&mut self, config: &Config, stores: &[Arc<StoreView>], ledger: Option<&Reload>) {
        let changes = config::changes(&self.running, config);
        if changes.is_empty() {
            tracing::info!(config = %self.path.display(), "SIGHUP: the configuration has not changed");
        }
        for change in &changes {
            match needs(change) {
                Needs::Log if change.key == "log" && log::is_overruled() => {
                    tracing::warn!("SIGHUP: {change}: no effect, because SLUICE_LOG is set");
                }
                Needs::Restart => {
                    tracing::warn!("SIGHUP: this change needs a restart, so the old value stays in use: {change}")
                }
                Needs::StoreRetention | Needs::LedgerRetention | Needs::Log => {
                    tracing::info!("SIGHUP: {change}: now in use")
                }
            }
        }
        if changes.iter().any(|change| needs(change) == Needs::StoreRetention) {
            self.take_stores(config, stores);
        }
        if changes.iter().any(|change| needs(change) == Needs::LedgerRetention) {
            self.take_ledger(config, ledger);
        }
        if changes.iter().any(|change| needs(change) == Needs::Log) {
            self.take_log(config);
        }
    }

    fn take_log(&mut self, config: &Config) {
        match log::configure(&config.control) {
            Ok(()) => {
                self.running.control.log.clone_from(&config.control.log);
                self.running.control.log_format = config.control.log_format;
            }
            Err(error) => tracing::error!("SIGHUP: {error}; the log has not changed"),
        }
    }

    fn take_stores(&mut self, config: &Config, stores: &[Arc<StoreView>]) {
        for running in &mut self.running.stores {
            let Some(now) = config.stores.iter().find(|store| store.name == running.name) else { continue };
            (running.retain, running.retain_age, running.free_min) = (now.retain, now.retain_age, now.free_min);
            for view in stores.iter().filter(|view| view.name() == running.name) {
                view.set_retention(sluice_store::plan::retention(running));
            }
        }
    }

    fn take_ledger(&mut self, config: &Config, ledger: Option<&Reload>) {
        let (Some(running), Some(now)) = (&mut self.running.ledger.serve, &config.ledger.serve) else { return };
        running.retention = now.retention;
        running.retention_bytes = now.retention_bytes;
        running.retention_age = now.retention_age;
        if let Some(ledger) = ledger {
            ledger.set_bounds(sluice_ledger::plan::bounds(running));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_has_a_place_to_change_is_taken_without_a_restart() {
        let change = |section: &str, key: &str| {
            needs(&Change { section: section.into(), key: key.into(), from: "1".into(), to: "2".into() })
        };
        assert_eq!(change("store \"main\"", "retain"), Needs::StoreRetention);
        assert_eq!(change("store \"main\"", "path"), Needs::Restart);
        assert_eq!(change("store \"main\"", ""), Needs::Restart);
        assert_eq!(change("ledger.serve", "retention_age"), Needs::LedgerRetention);
        assert_eq!(change("feed \"deep\"", "retain"), Needs::Restart);
        assert_eq!(change("control", "log"), Needs::Log);
        assert_eq!(change("control", "stall"), Needs::Restart);
        assert_eq!(change("core", "order"), Needs::Restart);
    }
}
