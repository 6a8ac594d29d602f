//! Limits of descriptors and pipes.

use sluice_base::units::size_text;
use sluice_runtime::config::{Config, LedgerSource};

use super::{Report, Rule};
use crate::needs;
use crate::needs::verdict::{self, Descriptors};

const FILES: Rule = Rule {
    id: "limits.nofile",
    why: "each subscriber and each mirror needs a descriptor. At the limit, new ones are refused and segments cannot be opened",
};
const SYSTEM_FILES: Rule = Rule { id: "limits.file_max", why: "all processes together share this limit" };
const PIPE: Rule = Rule {
    id: "limits.pipe_max_size",
    why: "ledgers from a pipe arrive in pieces of the pipe's size. If it is small, the writer must wait for sluice",
};

pub(super) const RULES: &[&Rule] = &[&FILES, &SYSTEM_FILES, &PIPE];

/// The kernel reserves some for root, and other processes need some too.
const HOST_FILES: u64 = 65_536;

pub(super) fn judge(report: &mut Report<'_>) {
    let Some(config) = report.config else { return };
    files(report, config);
    pipe(report, config);
}

fn files(report: &mut Report<'_>, config: &Config) {
    let host = report.host;
    let needed: u64 = needs::descriptors(config, &report.links()).iter().map(|(_, count)| count).sum();
    if let Some(limit) = report.known(&FILES, "", "the limit of open files", &host.process.files) {
        let place = if report.is_service { "of sluice.service" } else { "here" };
        let seen = format!("sluice needs at most {needed}; the limit {place} is {}", limit.hard);
        let command = format!("systemctl edit sluice.service   # [Service] LimitNOFILE={}", needed.next_power_of_two());
        match verdict::descriptors(needed, needs::connections(config), limit.hard) {
            Descriptors::Fit => report.ok(&FILES, "", seen),
            Descriptors::FewerConnections => report.warn(&FILES, "", seen, command),
            Descriptors::TooFew => report.fail(&FILES, "", seen, command),
        }
    }
    let Some(max) = report.known(&SYSTEM_FILES, "", "fs.file-max", &host.kernel.files_max).copied() else { return };
    if max < needed.saturating_add(HOST_FILES) {
        let wanted = needed + HOST_FILES;
        report.warn(
            &SYSTEM_FILES,
            "",
            format!("{max}"),
            format!("sysctl -w fs.file-max={wanted}   # add this to /etc/sysctl.d too"),
        );
    } else {
        report.ok(&SYSTEM_FILES, "", format!("{max}"));
    }
}

fn pipe(report: &mut Report<'_>, config: &Config) {
    let host = report.host;
    let piped =
        config.ledger.serve.as_ref().filter(|serve| matches!(serve.source, LedgerSource::Pipe | LedgerSource::Captive));
    let Some(serve) = piped else {
        return report.ok(&PIPE, "", "this configuration does not read ledgers from a pipe");
    };
    let Some(max) = report.known(&PIPE, "", "fs.pipe-max-size", &host.kernel.pipe_bytes_max).copied() else { return };
    let seen = format!("the configuration needs {}; the limit is {}", size_text(serve.pipe_size.0), size_text(max));
    if max < serve.pipe_size.0 {
        report.warn(
            &PIPE,
            "",
            seen,
            format!("sysctl -w fs.pipe-max-size={}   # add this to /etc/sysctl.d too", serve.pipe_size.0),
        );
    } else {
        report.ok(&PIPE, "", seen);
    }
}
