//! Limits of this host and this process: the XDP program, io_uring, memory, locked memory, descriptors.

use std::path::PathBuf;

use sluice_base::sys::clock;
use sluice_base::sys::io_uring::CoreRing;
use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::net::nic_time;
use sluice_base::sys::process::{host, privilege};
use sluice_base::sys::xdp::program::{is_own_program, lacking_capabilities};
use sluice_base::units::size_text;
use sluice_host::doctor::host::ProgramTrial;
use sluice_host::doctor::syscalls::load_program;
use sluice_host::needs::verdict::{self, Descriptors, Locking, Memory};
use sluice_host::needs::{self, Kind, Links, compressor};
use sluice_runtime::config::{AttachMode, Config, Finding, Stamp, Store, Through, ZeroCopy};

use super::start::Start;
use super::{Before, HostProblems, Writer, holder};
use crate::appliance::exit::Exit;

/// Entries of the io_uring that is created as a test.
const TRIAL_ENTRIES: u32 = 8;

pub(super) fn check(config: &Config, start: &Start, writer: &Writer, before: Before, problems: &mut HostProblems) {
    let links = Links::here(config);
    program(config, start, writer, before, problems);
    if let Err(error) = CoreRing::new(TRIAL_ENTRIES) {
        problems.stop("core", format!("cannot create its io_uring: {error}"), Exit::Host);
    }
    room(config, start, &links, before, problems);
    cpu_quota(config, start, problems);
    compressor_cpus(config, start, problems);
    locked_memory(config, start, &links, problems);
    descriptors(config, start, &links, problems);
}

/// Loads the program without attaching it, like `doctor`. `run` does not call this, because it loads the program anyway.
fn program(config: &Config, start: &Start, writer: &Writer, before: Before, problems: &mut HostProblems) {
    let captured: Vec<&sluice_runtime::config::Interface> =
        config.interfaces.iter().filter(|interface| interface.through == Through::AfXdp).collect();
    let Some(first) = captured.first() else { return packet_sockets(config, start, problems) };
    let trial = match (lacking_capabilities(), before) {
        (Some(missing), _) => Ok(ProgramTrial::NotAllowed(missing)),
        (None, Before::Answer) => load_program(),
        (None, Before::Start) => Ok(ProgramTrial::Loads),
    };
    match trial {
        Ok(ProgramTrial::Refused(reason)) => problems.stop(format!("interface \"{}\"", first.name), reason, Exit::Host),
        // The capabilities of the service have their own check.
        Ok(ProgramTrial::NotAllowed(_)) if start.service().is_some() => problems.warnings.push(Finding {
            key: format!("interface \"{}\"", first.name),
            what: "the XDP program was not tested, because this process may not load it: check again with sudo".into(),
        }),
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
        // The next start of sluice.service replaces a program that the service has kept. Inside a unit, systemd sets this variable.
        let is_service = start.service().is_some() || std::env::var_os("RUNTIME_DIRECTORY").is_some();
        let other = interface.xdp.filter(|(_, program)| !(is_service && is_own_program(&interface, *program)));
        if let (Some((mode, program)), false) = (other, settings.replace) {
            let what = format!(
                "XDP program {program} is already attached ({}), and run does not replace it. If a running sluice uses it, do not remove it. Otherwise: \"bpftool prog show id {program}\" shows its owner, \"sudo ip link set dev {} xdp off\" removes it, replace = true replaces it",
                mode.label(),
                interface.name
            );
            problems.taken(format!("interface \"{}\"", settings.name), what, holder::of_program(program));
        }
        if settings.stamp == Stamp::Hardware
            && let Some(why) = without_nic_time(&interface)
        {
            let driver = interface.driver();
            let what = format!(
                "is \"hardware\", but driver {driver} has no hardware timestamps: {why}: set stamp = \"software\""
            );
            problems.stop(key("stamp"), what, Exit::Host);
        } else if let (Stamp::Hardware, Before::Answer, Ok(Some(index))) =
            (settings.stamp, before, interface.clock_index())
            && let Some(why) = unusable_clock(index, start, writer)
        {
            let what = format!(
                "is \"hardware\", which needs the NIC's clock /dev/ptp{index}, but {why}, or set stamp = \"software\""
            );
            problems.expected(key("stamp"), what);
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

/// libpcap opens an AF_PACKET socket, which needs CAP_NET_RAW (`packet_create`).
fn packet_sockets(config: &Config, start: &Start, problems: &mut HostProblems) {
    let (Some(first), Start::Caller) = (config.interfaces.first(), start) else { return };
    if lacking_capabilities().is_some_and(|missing| missing.contains("CAP_NET_RAW")) {
        let user = privilege::user_name(privilege::own().0);
        let what = format!(
            "capture needs CAP_NET_RAW, which user {user} does not have: start sluice as root, or with sluice.service"
        );
        problems.expected(format!("interface \"{}\"", first.name), what);
    }
}

/// Why the start cannot use the clock of a NIC, with the remedy. `run` opens it after it has changed its user.
fn unusable_clock(index: u32, start: &Start, writer: &Writer) -> Option<String> {
    let device = PathBuf::from(format!("/dev/ptp{index}"));
    if !device.exists() {
        return Some("this process sees no such file: give the device to its container".into());
    }
    if let Some(why) = start.service().and_then(|service| service.closes_clock(&device)) {
        return Some(why);
    }
    if let Some(barrier) = writer.rights_at_start().and_then(|rights| rights.may_read(&device).err()) {
        let (user, owner, device) = (writer.name(), privilege::user_name(barrier.owner), device.display());
        let command = match user.as_str() {
            "sluice" => format!("sudo /usr/lib/udev/sluice-clocks {device}"),
            _ => format!("sudo setfacl -m u:{user}:r {device}"),
        };
        let mode = barrier.mode;
        return Some(format!(
            "user {user} may not read it (it belongs to user {owner}, mode {mode:o}): run \"{command}\""
        ));
    }
    let apart_ns = host::minus_utc_ns(&std::fs::File::open(&device).ok()?).ok()?;
    let is_set = nic_time::ClockDistance::of(apart_ns, clock::tai_offset_seconds()).is_usable();
    (!is_set).then(|| format!("it is {:.1} s from UTC: let ptp4l or phc2sys set it", apart_ns as f64 / 1e9))
}

/// Why an interface has no hardware timestamps for XDP programs. Finds only reasons that can be read without changing the interface.
fn without_nic_time(interface: &Interface) -> Option<&'static str> {
    if matches!(interface.rx_timestamps(), Ok(Some(false))) {
        return Some("XDP programs cannot read them (only with ice, mlx5_core and igc)");
    }
    matches!(interface.clock_index(), Ok(None)).then_some("the interface has no clock")
}

/// The sum is an estimate, and the host can have swap. So a start only logs a shortage, before it takes the memory.
pub(super) fn room(config: &Config, start: &Start, links: &Links, before: Before, problems: &mut HostProblems) {
    let needed = needs::total(&needs::memory(config, links), Kind::is_at_start);
    let quotas = start.quotas();
    let of_host = start.available_memory().filter(|free| verdict::memory(needed, *free) == Memory::Short);
    let has = match (of_host, quotas.free_bytes) {
        (Some(free), _) => format!("this host has only {} free", size_text(free)),
        (None, Some(free)) if needed > 0 && quotas.memory(needed) != Memory::Fits => {
            format!("{} has only {} free below its memory limit", start.name(), size_text(free))
        }
        _ => return,
    };
    let what = format!(
        "sluice needs {} before the first packet, and more later, but {has}. The kernel can kill it: give it more memory, or make the buffers smaller (\"sluice check --explain\" lists them)",
        size_text(needed)
    );
    match before == Before::Answer && (of_host.is_some() || quotas.memory(needed) == Memory::Short) {
        true => problems.expected("memory", what),
        false => problems.warnings.push(Finding { key: "memory".into(), what }),
    }
}

pub(super) fn cpu_quota(config: &Config, start: &Start, problems: &mut HostProblems) {
    let quotas = start.quotas();
    let Some(quota) = quotas.cpu_percent else { return };
    let Some(wanted) = quotas.wanted_cpu_percent(config, start.cpuset().len()) else { return };
    let (cause, remedy) = match compressor::runs_beside_capture(config) {
        true => ("the compressor of a store can use a whole CPU", "set zstd = 0"),
        false => ("a core always polls", "let the core sleep"),
    };
    let what = format!(
        "{cause}, but {} may use only {quota} % of a CPU. The kernel then pauses all its threads: raise the quota to {wanted} %, or {remedy}",
        start.name()
    );
    problems.warnings.push(Finding { key: "CPU quota".into(), what });
}

fn compressor_cpus(config: &Config, start: &Start, problems: &mut HostProblems) {
    let lacks_cpu = |store: &&Store| compressor::cpus(config, store, &start.used_cpus(config)).is_empty();
    for Store { name, zstd, .. } in compressor::stores(config).filter(lacks_cpu) {
        let what = format!(
            "is {zstd}, but {} has no free CPU for the compressor, so all blocks stay uncompressed: leave one CPU without a core, also within taskset or CPUAffinity=, or set zstd = 0",
            start.name()
        );
        problems.warnings.push(Finding { key: format!("store \"{name}\": zstd"), what });
    }
}

fn locked_memory(config: &Config, start: &Start, links: &Links, problems: &mut HostProblems) {
    let rows = needs::memory(config, links);
    let (limit, process) = (start.limits().locked_bytes, start.name());
    let pinned = needs::total(&rows, |kind| kind == Kind::Locked);
    let remedy = match start {
        Start::Caller => {
            "\"sudo prlimit --pid $$ --memlock=unlimited\" allows it in this shell (LimitMEMLOCK in a unit)"
        }
        Start::Service(_) => "set LimitMEMLOCK=infinity in the unit; in a container, raise the container's own limit",
    };
    let what = |result: &str| {
        let (pinned, limit) = (size_text(pinned), size_text(limit));
        format!("sockets and stores must lock {pinned} of it, but {process} may lock only {limit}{result}: {remedy}")
    };
    match verdict::locking(config, pinned, needs::locked(config, &rows), limit) {
        Locking::StartFails => problems.expected("memory", what("")),
        Locking::SlowWrites => {
            let what = what(", and each write of a store costs more CPU time");
            problems.warnings.push(Finding { key: "memory".into(), what });
        }
        // `run` logs the second case when it tries.
        Locking::Fits | Locking::RestCanSwap => {}
    }
}

fn descriptors(config: &Config, start: &Start, links: &Links, problems: &mut HostProblems) {
    let needed: u64 = needs::descriptors(config, links).iter().map(|(_, count)| count).sum();
    let (limit, process) = (start.limits().descriptors, start.name());
    let remedy = match start {
        Start::Caller => {
            format!("\"sudo prlimit --pid $$ --nofile={needed}\" allows them in this shell (LimitNOFILE in a unit)")
        }
        Start::Service(_) => format!("set LimitNOFILE={needed} in the unit"),
    };
    let what = format!("sluice can need {needed}, but {process} may have only {limit}");
    match verdict::descriptors(needed, needs::connections(config), limit) {
        Descriptors::Fit => {}
        Descriptors::FewerConnections => {
            let what = format!("{what}: at this limit it refuses new connections; {remedy}");
            problems.warnings.push(Finding { key: "descriptors".into(), what });
        }
        Descriptors::TooFew => {
            problems.expected("descriptors", format!("{what}, too few for its own files and sockets: {remedy}"))
        }
    }
}
