//! The kernel: its version, and the functions that sluice needs.

use sluice_runtime::config::Through;

use super::{Report, Rule, advice};
use crate::doctor::drivers;
use crate::doctor::host::{BackendTrial, ProgramTrial};
use crate::needs::verdict;

const VERSION: Rule = Rule { id: "kernel.version", why: "sluice was not tested on kernels before 5.10" };
const AF_XDP: Rule = Rule { id: "kernel.af_xdp", why: "sluice captures with AF_XDP sockets" };
const XDP_PROGRAM: Rule = Rule {
    id: "kernel.xdp_program",
    why: "sluice captures with this program. Without its timestamps, each frame gets the time at which it is read",
};
const IO_URING: Rule = Rule {
    id: "kernel.io_uring",
    why: "without io_uring the cores use epoll, and threads write to the disk. This needs more system calls",
};
const BPF: Rule = Rule {
    id: "kernel.unprivileged_bpf",
    why: "sluice loads its program with CAP_BPF. If every user may load programs, this is only a security risk",
};
const CAPABILITIES: Rule =
    Rule { id: "kernel.capabilities", why: "run needs these rights for its start, and then gives them up" };

pub(super) const RULES: &[&Rule] = &[&VERSION, &AF_XDP, &XDP_PROGRAM, &IO_URING, &BPF, &CAPABILITIES];

/// The capabilities that a capture needs, by number (linux/capability.h).
const NEEDED: [(u32, &str); 4] = [(12, "NET_ADMIN"), (13, "NET_RAW"), (38, "PERFMON"), (39, "BPF")];

pub(super) fn judge(report: &mut Report<'_>) {
    version(report);
    af_xdp(report);
    xdp_program(report);
    io_uring(report);
    unprivileged_bpf(report);
    capabilities(report);
}

fn version(report: &mut Report<'_>) {
    let host = report.host;
    let Some(text) = report.known(&VERSION, "", "the kernel's release", &host.kernel.release) else { return };
    match drivers::release_of(text) {
        None => report.unknown(&VERSION, "", "the kernel's release", crate::doctor::host::ReadError::Garbled),
        Some(release) if release < (5, 10) => {
            let remedy = advice(
                "see the trials kernel.io_uring and kernel.xdp_program: distributions add functions to old kernels",
            );
            report.warn(&VERSION, "", text.as_str(), remedy);
        }
        Some(_) if host.kernel.multi_buffer == Some(false) => {
            report.ok(&VERSION, "", format!("{text}; without support for frames in several buffers (needs 6.6)"));
        }
        Some(_) => report.ok(&VERSION, "", text.as_str()),
    }
}

fn af_xdp(report: &mut Report<'_>) {
    let host = report.host;
    let captures = report.config.is_none_or(|config| !config.interfaces.is_empty());
    match report.known(&AF_XDP, "", "/proc/net/protocols", &host.kernel.af_xdp) {
        Some(true) => report.ok(&AF_XDP, "", "the kernel has AF_XDP sockets"),
        Some(false) if captures => {
            let remedy = advice("install a kernel with CONFIG_XDP_SOCKETS=y, such as your distribution's own");
            report.fail(&AF_XDP, "", "the kernel has no AF_XDP sockets", remedy);
        }
        Some(false) => {
            report.ok(&AF_XDP, "", "the kernel has no AF_XDP sockets, but this configuration does not need them")
        }
        None => {}
    }
}

fn xdp_program(report: &mut Report<'_>) {
    if report.config.is_some_and(|config| config.interfaces.iter().all(|i| i.through != Through::AfXdp)) {
        return report.ok(&XDP_PROGRAM, "", "this configuration does not capture with AF_XDP, so it needs no program");
    }
    let trial = &report.host.kernel.xdp_program;
    let absent = "not tested: an older version of sluice captured this host";
    let Some(trial) = report.known_or(&XDP_PROGRAM, "", "whether the kernel accepts the XDP program", trial, absent)
    else {
        return;
    };
    let advice = advice("use your distribution's newest kernel");
    match trial {
        ProgramTrial::Loads => report.ok(&XDP_PROGRAM, "", "the kernel accepts the program"),
        ProgramTrial::WithoutTimestamps(reason) => {
            let seen = format!("the kernel accepts the program only without timestamps: {reason}");
            report.warn(&XDP_PROGRAM, "", seen, advice);
        }
        ProgramTrial::Refused(reason) => report.fail(&XDP_PROGRAM, "", reason.as_str(), advice),
        ProgramTrial::NotAllowed(missing) => {
            let is_root = report.host.process.user == Ok(0) && !report.is_service;
            let remedy = match is_root {
                true => {
                    super::advice("start it with these capabilities: a container or a systemd unit has removed them")
                }
                false => report.doctor_command("").into(),
            };
            report.warn(&XDP_PROGRAM, "", format!("not tested: this process does not have {missing}"), remedy);
            report.findings.last_mut().expect("just added").needs_root = !is_root;
        }
    }
}

/// The trial decides. The settings choose the remedy, and stand in for a trial as the user of the service.
fn io_uring(report: &mut Report<'_>) {
    /// CAP_SYS_ADMIN needs no group (`io_uring_allowed`).
    const SYS_ADMIN: u64 = 1 << 21;
    let kernel = &report.host.kernel;
    let process = &report.host.process;
    let group = kernel.io_uring_group.unwrap_or(-1);
    let is_member = verdict::is_in_io_uring_group(group, process.groups.as_deref().unwrap_or_default())
        || process.capabilities.is_ok_and(|bits| bits & SYS_ADMIN != 0);
    let sysctl = |setting: &str| format!("sysctl -w kernel.{setting}   # add this to /etc/sysctl.d too");
    let epoll = |why: &str| format!("the backend is epoll: {why}");
    match (&kernel.backend, kernel.io_uring_disabled) {
        (Some(BackendTrial::IoUring), disabled) if !report.is_service || is_member || disabled != Ok(1) => {
            report.ok(&IO_URING, "", "the backend is io_uring");
        }
        (_, Ok(2)) => report.warn(&IO_URING, "", epoll("io_uring is disabled"), sysctl("io_uring_disabled=0")),
        (_, Ok(1)) if !is_member => {
            let seen = epoll(&format!("io_uring is allowed only for group {group}"));
            report.warn(&IO_URING, "", seen, sysctl("io_uring_group=$(id -g sluice)"));
        }
        (Some(BackendTrial::Epoll(why)), _) => {
            let remedy = advice(
                "sluice works without it. For io_uring, use Linux 6.1 or later, and a seccomp profile that allows it",
            );
            report.warn(&IO_URING, "", epoll(why), remedy);
        }
        _ => report.ok(&IO_URING, "", "not disabled, but not tested: an older version of sluice captured this host"),
    }
}

fn unprivileged_bpf(report: &mut Report<'_>) {
    let host = report.host;
    let fact = &host.kernel.unprivileged_bpf_disabled;
    let absent = "this kernel does not have this setting";
    match report.known_or(&BPF, "", "kernel.unprivileged_bpf_disabled", fact, absent) {
        Some(0) => {
            report.warn(
                &BPF,
                "",
                "every user may load programs",
                "sysctl -w kernel.unprivileged_bpf_disabled=2   # add this to /etc/sysctl.d too",
            );
        }
        Some(value) => report.ok(&BPF, "", format!("only with CAP_BPF ({value})")),
        None => {}
    }
}

fn capabilities(report: &mut Report<'_>) {
    let host = report.host;
    let captures = report.config.is_some_and(|config| !config.interfaces.is_empty());
    if !captures {
        return report.ok(&CAPABILITIES, "", "this configuration captures nothing, so it needs none");
    }
    let Some(bits) = report.known(&CAPABILITIES, "", "its capabilities", &host.process.capabilities).copied() else {
        return;
    };
    let missing: Vec<&str> = NEEDED.iter().filter(|(bit, _)| bits >> bit & 1 == 0).map(|(_, name)| *name).collect();
    if missing.is_empty() {
        report.ok(&CAPABILITIES, "", format!("{} has all that run needs", report.process()));
    } else if report.is_service {
        let command = "systemctl cat sluice.service   # shows the drop-in that takes them away";
        let has_sockets =
            report.config.iter().flat_map(|config| &config.interfaces).any(|i| i.through == Through::AfXdp);
        match has_sockets || missing.contains(&"NET_RAW") {
            true => {
                report.fail(&CAPABILITIES, "", format!("sluice.service does not have {}", missing.join(", ")), command)
            }
            false => report.ok(&CAPABILITIES, "", "sluice.service has NET_RAW, which libpcap needs"),
        }
    } else {
        let seen = format!(
            "this process does not have {}. run needs them; the doctor needs them only to test the XDP program",
            missing.join(", ")
        );
        report.ok(&CAPABILITIES, "", seen);
    }
}
