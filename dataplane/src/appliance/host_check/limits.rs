//! Limits of this host and this process: the XDP program, io_uring, memory, locked memory, descriptors.

use super::{Before, HostProblems, Writer};
use crate::appliance::exit::Exit;
use crate::config::{AttachMode, Config, Finding, Stamp, Through, ZeroCopy};
use crate::doctor::host::ProgramTrial;
use crate::doctor::syscalls::load_program;
use crate::needs::{self, Kind, Links, shown, shown_free};
use crate::sys::io_uring::CoreRing;
use crate::sys::net::interface::Interface;
use crate::sys::process::{host, privilege};
use crate::sys::xdp::program::{is_own_program, lacking_capabilities};

/// Entries of the io_uring that is created as a test.
const TRIAL_ENTRIES: u32 = 8;

pub(super) fn look(config: &Config, writer: &Writer, before: Before, problems: &mut HostProblems) {
    let links = Links::here(config);
    program(config, writer, before, problems);
    if let Err(error) = CoreRing::new(TRIAL_ENTRIES) {
        problems.stop("core", format!("cannot create its io_uring: {error}"), Exit::Host);
    }
    memory(config, &links, problems);
    descriptors(config, &links, problems);
}

/// Loads the program without attaching it, like `doctor`. `run` does not call this, because it loads the program anyway.
fn program(config: &Config, writer: &Writer, before: Before, problems: &mut HostProblems) {
    let captured: Vec<&crate::config::Interface> =
        config.interfaces.iter().filter(|interface| interface.through == Through::AfXdp).collect();
    let Some(first) = captured.first() else { return };
    let trial = match (lacking_capabilities(), before) {
        (Some(missing), _) => Ok(ProgramTrial::NotAllowed(missing)),
        (None, Before::Answer) => load_program(),
        (None, Before::Start) => Ok(ProgramTrial::Loads),
    };
    match trial {
        Ok(ProgramTrial::Refused(reason)) => problems.stop(format!("interface \"{}\"", first.name), reason, Exit::Host),
        Ok(ProgramTrial::NotAllowed(missing)) => problems.stop(
            format!("interface \"{}\"", first.name),
            format!(
                "capture needs {missing}, which user {} does not have: start sluice as root (process.user sets its later user), or with sluice.service, or run \"setcap cap_bpf,cap_perfmon,cap_net_admin,cap_net_raw,cap_ipc_lock=ep\" on the program first",
                writer.name()
            ),
            Exit::Host,
        ),
        Ok(ProgramTrial::Loads | ProgramTrial::WithoutTimestamps(_)) | Err(_) => {}
    }
    for settings in captured {
        let Ok(interface) = Interface::find(&settings.name) else { continue };
        let key = |field: &str| format!("interface \"{}\": {field}", settings.name);
        // The next start replaces a program that sluice.service has kept.
        let other = interface.xdp.filter(|(_, program)| !is_own_program(&interface, *program));
        if let (Some((mode, program)), false) = (other, settings.replace) {
            let what = format!(
                "XDP program {program} is already attached ({}), and run does not replace it. If a running sluice uses it, do not remove it. Otherwise: \"bpftool prog show id {program}\" shows its owner, \"sudo ip link set dev {} xdp off\" removes it, replace = true replaces it",
                mode.label(),
                interface.name
            );
            problems.expected(format!("interface \"{}\"", settings.name), what);
        }
        if settings.stamp == Stamp::Hardware
            && let Some(why) = without_nic_time(&interface)
        {
            let driver = interface.driver();
            let what = format!(
                "is \"hardware\", but driver {driver} has no hardware timestamps: {why}: set stamp = \"software\""
            );
            problems.stop(key("stamp"), what, Exit::Host);
        }
        let Ok(Some(able)) = interface.xdp_features() else { continue };
        if settings.mode == AttachMode::Native && !able.native {
            problems.expected(key("mode"), "is \"native\", but its driver does not run XDP programs: set \"auto\"");
        }
        if settings.zero_copy == ZeroCopy::Require && !able.zero_copy {
            problems.expected(key("zero_copy"), "is \"require\", but its driver has no zero-copy: set \"prefer\"");
        }
    }
}

/// Why an interface has no hardware timestamps for XDP programs. Finds only reasons that can be read without changing the interface.
fn without_nic_time(interface: &Interface) -> Option<&'static str> {
    if matches!(interface.rx_timestamps(), Ok(Some(false))) {
        return Some("XDP programs cannot read them (only with ice, mlx5_core and igc)");
    }
    matches!(interface.clock_index(), Ok(None)).then_some("the interface has no clock")
}

fn memory(config: &Config, links: &Links, problems: &mut HostProblems) {
    let rows = needs::memory(config, links);
    let start = needs::total(&rows, Kind::is_at_start);
    if let Some(available) = host::available_memory().filter(|available| start > *available) {
        problems.expected(
            "memory",
            format!(
                "sluice needs {} before the first packet, but this host has only {} free: \"sluice check --explain\" shows the use of the memory",
                shown(start),
                shown_free(available)
            ),
        );
    }
    let limit = privilege::limits();
    let pinned = needs::total(&rows, |kind| kind == Kind::Locked);
    if pinned <= limit.locked_bytes {
        return;
    }
    let what = |result: &str| {
        format!(
            "sockets and stores must lock {} of it, but this process may lock only {}{result}: \"sudo prlimit --pid $$ --memlock=unlimited\" allows it in this shell (LimitMEMLOCK in a unit)",
            shown(pinned),
            shown_free(limit.locked_bytes)
        )
    };
    // The frames of AF_XDP sockets must be locked. The blocks of a store need not.
    if config.interfaces.iter().any(|interface| interface.through == Through::AfXdp) {
        problems.expected("memory", what(""));
    } else {
        problems
            .warnings
            .push(Finding { key: "memory".into(), what: what(", and each write of a store costs more CPU time") });
    }
}

/// The start itself needs few descriptors. At the limit, new connections are refused.
fn descriptors(config: &Config, links: &Links, problems: &mut HostProblems) {
    let needed: u64 = needs::descriptors(config, links).iter().map(|(_, count)| count).sum();
    let limit = privilege::limits();
    if needed > limit.descriptors {
        problems.warnings.push(Finding {
            key: "descriptors".into(),
            what: format!(
                "sluice can need {needed}, but this process may have only {}: at this limit it refuses new connections; \"sudo prlimit --pid $$ --nofile={needed}\" allows them in this shell (LimitNOFILE in a unit)",
                limit.descriptors
            ),
        });
    }
}
