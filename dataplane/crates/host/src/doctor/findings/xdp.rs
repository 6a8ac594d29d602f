//! XDP and AF_XDP on the interfaces: the driver's abilities, other programs, known bugs, and the size of frames.

use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::sys::xdp::frame_size::{CHUNK_HEADROOM_BYTES, FrameChoice, FrameRemedy, working_mtu};
use sluice_runtime::config::{AttachMode, Through, ZeroCopy};

use super::{Captured, Level, Report, Rule, advice};
use crate::doctor::drivers::{self, Release};
use crate::doctor::host::{HostState, Nic, ReadError, Trial};
use crate::needs;
use crate::needs::ports::{OnlyGeneric, only_generic};

const NATIVE: Rule = Rule {
    id: "xdp.native",
    why: "if the driver cannot run the program, the kernel's generic path does it: each frame is copied and costs more time",
};
const ZERO_COPY: Rule = Rule {
    id: "xdp.zero_copy",
    why: "without zero-copy the kernel copies each frame, and reports no error. Only a trial bind shows whether zero-copy works, and only the first frame proves it",
};
const FOREIGN: Rule = Rule {
    id: "xdp.foreign_program",
    why: "an interface can have only one program. An old program, or one of another tool, must be removed first. This can reset the link",
};
const KNOWN_BAD: Rule = Rule {
    id: "xdp.known_bad",
    why: "other users report that this kernel and driver stop receiving, crash, or lose traffic",
};
const ORIGIN: Rule = Rule {
    id: "xdp.driver_origin",
    why: "a vendor's driver has other abilities and bugs than the kernel's own. Use the kernel's driver if possible, or a version that you have tested",
};
const GRO_HW: Rule = Rule {
    id: "xdp.gro_hw",
    why: "if the host of a virtual machine merges packets or leaves out checksums, the driver refuses the program. Then only the generic path works",
};
const MTU: Rule = Rule {
    id: "xdp.mtu",
    why: "above the driver's limit for the MTU, it refuses the program, often without a reason. Frames that are too long for a buffer are cut or dropped",
};

pub(super) const RULES: &[&Rule] = &[&NATIVE, &ZERO_COPY, &FOREIGN, &KNOWN_BAD, &ORIGIN, &GRO_HW, &MTU];

/// A driver that rounds down uses this much of the larger chunk. No known driver uses less.
const SURE_BUFFER_BYTES: u32 = 3_072;

/// Each kernel from this one on has sockets for frames of several buffers. A lower number proves nothing.
const MULTI_BUFFER_SURE: Release = (6, 6);
/// The first kernel whose drivers report their XDP functions.
const REPORTS_SINCE: Release = (6, 3);

fn release(host: &HostState) -> Option<Release> {
    drivers::release_of(host.kernel.release.as_ref().ok()?)
}

/// The driver of a captured host. Whether the NIC's timestamps are on is not captured.
pub(super) fn driver_facts(host: &HostState, nic: &Nic) -> DriverFacts {
    DriverFacts {
        name: nic.told.driver.as_ref().map_or("unknown", |driver| &driver.name).to_owned(),
        kernel_has_multi_buffer: host
            .kernel
            .multi_buffer
            .or((release(host) >= Some(MULTI_BUFFER_SURE)).then_some(true)),
        out_of_tree: nic.out_of_tree == Ok(true),
        features: nic.told.xdp.ok(),
        timestamps: false,
        ring_entries: nic.told.rings.as_ref().map_or(0, |rings| rings.rx),
    }
}

pub(super) fn judge(report: &mut Report<'_>) {
    let kernel = release(report.host);
    let captured = report.interfaces.clone();
    for interface in captured.iter().filter(|interface| interface.section.through == Through::AfXdp) {
        native(report, interface);
        zero_copy(report, interface, kernel);
        foreign(report, interface);
        known_bad(report, interface, kernel);
        origin(report, interface);
        gro_hw(report, interface);
        mtu(report, interface);
    }
}

fn native(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, driver) = (interface.name(), interface.driver());
    let ports = interface.nic.link.xdp_ports.as_ref();
    if let Some(OnlyGeneric { is_refused, cause, remedy }) =
        ports.and_then(|ports| only_generic(&interface.section, ports))
    {
        let remedy = report.set(remedy);
        return report.add(&NATIVE, if is_refused { Level::Fail } else { Level::Warn }, name, cause, remedy);
    }
    match (interface.section.mode, &interface.nic.told.xdp) {
        (AttachMode::Generic, _) => report.ok(&NATIVE, name, "mode = \"generic\" in the configuration"),
        (_, Ok(reported)) if reported.native => report.ok(&NATIVE, name, format!("{driver} runs XDP programs")),
        // This driver lacks XDP only in its safe mode.
        (mode, Ok(_)) if driver == "ice" => {
            let level = if mode == AttachMode::Native { Level::Fail } else { Level::Warn };
            let seen = "ice does not run XDP programs, because the NIC's firmware package (DDP) is missing";
            let remedy = advice("install the package that has /lib/firmware/intel/ice/ddp, then reload ice");
            report.add(&NATIVE, level, name, seen, remedy);
        }
        (AttachMode::Native, Ok(_)) => {
            let seen = format!("{driver} does not run XDP programs, but mode = \"native\"");
            let remedy = report.set("set mode = \"auto\", or use an interface with another driver");
            report.fail(&NATIVE, name, seen, remedy);
        }
        (AttachMode::Auto, Ok(_)) => {
            let remedy = advice("use an interface with another driver");
            report.warn(&NATIVE, name, format!("{driver} does not run XDP programs"), remedy);
        }
        // Kernels before 6.3 do not report this. Only attaching the program shows it.
        // vmxnet3 got XDP in a later kernel.
        (_, Err(ReadError::Absent)) if drivers::note_of(driver).is_some() && driver != "vmxnet3" => {
            report.ok(
                &NATIVE,
                name,
                format!("this kernel does not report it (6.3 does), but {driver} usually runs XDP programs"),
            );
        }
        (_, Err(unread)) => report.unknown(&NATIVE, name, "its XDP functions", *unread),
    }
}

fn zero_copy(report: &mut Report<'_>, interface: &Captured<'_>, kernel: Option<Release>) {
    let (name, driver, wanted) = (interface.name(), interface.driver(), interface.section.zero_copy);
    let section = &interface.section.name;
    // "prefer" already allows copy mode. The only solutions are another interface, or "off".
    let mend = match wanted {
        ZeroCopy::Require => report
            .set(format_args!("set zero_copy = \"prefer\" in [[interface]] \"{section}\", or use another interface")),
        _ => report.set(format_args!("set zero_copy = \"off\" in [[interface]] \"{section}\" if copy mode is fine")),
    };
    if wanted == ZeroCopy::Off {
        report.ok(&ZERO_COPY, name, "zero_copy = \"off\" in the configuration");
        return;
    }
    let level = if wanted == ZeroCopy::Require { Level::Fail } else { Level::Warn };
    match &interface.nic.told.trial {
        Some(Trial::ZeroCopy) => return report.ok(&ZERO_COPY, name, format!("{driver}: zero-copy works (trial bind)")),
        Some(Trial::Copy) => return report.add(&ZERO_COPY, level, name, "only copy mode works (trial bind)", mend),
        Some(Trial::Refused(why)) => {
            return report.add(&ZERO_COPY, level, name, format!("the trial bind failed: {why}"), mend);
        }
        Some(Trial::LeftAlone(_)) | None => {}
    }
    let able = can_zero_copy(interface, kernel);
    let reported = match able {
        Some(true) => format!("{driver} reports zero-copy"),
        Some(false) => match drivers::note_of(driver).and_then(|note| note.zero_copy_since) {
            Some(since @ (major, minor)) if kernel.is_some_and(|kernel| kernel < since) => {
                format!("{driver} has no zero-copy on this kernel; it needs {major}.{minor}")
            }
            _ => format!("{driver} has no zero-copy on this kernel"),
        },
        None => format!("it is unknown whether {driver} has zero-copy"),
    };
    match (&interface.nic.told.trial, able) {
        (_, Some(false)) => report.add(&ZERO_COPY, level, name, reported, mend),
        (Some(Trial::LeftAlone(why)), _) => {
            let command = report.doctor_command(" --trial-bind   # while no program uses the interface");
            report.warn(&ZERO_COPY, name, format!("{reported}; not tested: {why}"), command);
        }
        _ => {
            let command = report.doctor_command(" --trial-bind   # not during a session: some drivers reset the queue");
            report.warn(&ZERO_COPY, name, format!("{reported}; not tested"), command);
        }
    }
}

/// From the data of the driver, or else from the list of known drivers. The kernel's number can only prove that it has zero-copy,
/// because distributions put newer drivers into old kernels.
fn can_zero_copy(interface: &Captured<'_>, kernel: Option<Release>) -> Option<bool> {
    if let Ok(reported) = interface.nic.told.xdp {
        return Some(reported.zero_copy);
    }
    let note = drivers::note_of(interface.driver())?;
    match (note.zero_copy_since, interface.nic.out_of_tree) {
        (Some(since), _) if kernel >= Some(since) => Some(true),
        // A vendor's driver can have more functions than the kernel's own.
        (_, Ok(true)) => None,
        (None, _) => Some(false),
        // A kernel without the report lacks the later functions too.
        (Some(since), _) => {
            (since > REPORTS_SINCE && interface.nic.told.xdp == Err(ReadError::Absent)).then_some(false)
        }
    }
}

fn foreign(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let Some((mode, program)) = &interface.nic.link.xdp else {
        report.ok(&FOREIGN, name, "no program is attached");
        return;
    };
    let seen = format!("program {program} is attached ({mode})");
    if interface.nic.link.xdp_is_own {
        return report.ok(&FOREIGN, name, format!("{seen}; it belongs to sluice.service"));
    }
    let look = format!("bpftool prog show id {program}   # shows its owner; then: ip link set dev {name} xdp off");
    if report.runs("sluice") {
        let look = format!("bpftool prog show id {program}   # shows its owner");
        report.warn(&FOREIGN, name, format!("{seen}; sluice is running, so it is probably its own"), look);
    } else if interface.section.replace {
        report.warn(&FOREIGN, name, format!("{seen}; replace = true will replace it"), look);
    } else {
        report.fail(&FOREIGN, name, format!("{seen}, and run does not replace it"), look);
    }
}

fn known_bad(report: &mut Report<'_>, interface: &Captured<'_>, kernel: Option<Release>) {
    let (name, driver) = (interface.name(), interface.driver());
    let Some(kernel) = kernel else {
        return report.unknown(&KNOWN_BAD, name, "the kernel's release", ReadError::Garbled);
    };
    // RHEL keeps one number for ten years, while it renews the drivers. No trial shows these bugs.
    let is_rhel =
        report.host.kernel.release.as_ref().is_ok_and(|text| text.contains(".el") && !text.contains(".elrepo"));
    let mut clean = true;
    for row in drivers::known_bad(driver, kernel, is_out_of_tree(interface)) {
        clean = false;
        let seen = format!("{driver} on {}.{}: {} ({})", kernel.0, kernel.1, row.what, row.told_in);
        let level = if row.fails && !is_rhel { Level::Fail } else { Level::Warn };
        report.add(&KNOWN_BAD, level, name, seen, advice(row.remedy));
    }
    if clean {
        report.ok(&KNOWN_BAD, name, format!("{driver} on {}.{}: no known bugs", kernel.0, kernel.1));
    }
}

fn is_out_of_tree(interface: &Captured<'_>) -> bool {
    interface.nic.out_of_tree == Ok(true)
}

fn origin(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, driver) = (interface.name(), interface.driver());
    let absent = format!("{driver} is built into the kernel");
    let fact = interface.nic.out_of_tree;
    match report.known_or(&ORIGIN, name, "the driver's origin", &fact, &absent) {
        Some(true) => {
            let version = interface.nic.told.driver.as_ref().map_or("?", |reported| reported.version.as_str());
            let seen = format!("{driver} {version} is not the kernel's own driver");
            report.warn(
                &ORIGIN,
                name,
                seen,
                format!("modinfo -F filename {driver}   # then remove the vendor's package"),
            );
        }
        Some(false) => report.ok(&ORIGIN, name, format!("{driver} is the kernel's own driver")),
        None => {}
    }
}

fn gro_hw(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let feature = interface.feature("rx-gro-hw");
    let absent = "the driver does not have it";
    let Some(feature) = report.known_or(&GRO_HW, name, "rx-gro-hw", &feature, absent) else { return };
    match (feature.on, feature.fixed, interface.section.mode) {
        (false, ..) => report.ok(&GRO_HW, name, "off"),
        (true, false, _) => report.warn(&GRO_HW, name, "on", format!("ethtool -K {name} rx-gro-hw off")),
        (true, true, AttachMode::Generic) => {
            report.ok(&GRO_HW, name, "on, and the driver cannot change it; no problem with mode = \"generic\"")
        }
        (true, true, mode) => {
            let level = if mode == AttachMode::Native { Level::Fail } else { Level::Warn };
            let command = "start the virtual machine with guest_tso4=off,guest_tso6=off,guest_ecn=off,guest_ufo=off, or \
                           set mode = \"generic\"";
            let seen = "on, and only the host of this virtual machine can change it: the driver refuses XDP programs";
            report.add(&GRO_HW, level, name, seen, advice(command));
        }
    }
}

fn mtu(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, mtu) = (interface.name(), interface.nic.link.mtu);
    // About ten times the largest possible MTU. A captured host can have any value.
    if mtu > 1 << 20 {
        return report.unknown(&MTU, name, "the MTU", ReadError::Garbled);
    }
    let set = |report: &Report<'_>, change: &str| {
        report.set(format_args!("in [[interface]] \"{}\", {change}", interface.section.name))
    };
    let choice = match needs::frames(&interface.section, &interface.facts, mtu) {
        Ok(choice) => choice,
        Err(refusal) => {
            let remedy = match refusal.remedy {
                FrameRemedy::LowerMtu(mtu) => format!("ip link set dev {name} mtu {mtu}").into(),
                FrameRemedy::Set(change) => set(report, change),
            };
            return report.fail(&MTU, name, refusal.why, remedy);
        }
    };
    if let Some((seen, change)) = needs::frames_risk(&interface.section, &interface.facts) {
        return report.warn(&MTU, name, seen, set(report, change));
    }
    if choice.multi_buffer && interface.facts.kernel_has_multi_buffer.is_none() {
        let seen =
            format!("MTU {mtu} needs several buffers for a frame; only root can test whether this kernel has them");
        let command = report.doctor_command("");
        return report.warn(&MTU, name, seen, command);
    }
    let has_no_xdp = interface.facts.features.is_some_and(|reported| !reported.native);
    let problem = match choice.multi_buffer {
        // The limits of the driver count only if it runs the program.
        _ if interface.section.mode == AttachMode::Generic || has_no_xdp => None,
        true => multi_buffer_problem(interface, choice),
        false => single_buffer_problem(interface, choice),
    };
    if let Some((level, seen)) = problem {
        let lower = format!("ip link set dev {name} mtu {}", working_mtu(interface.driver()));
        return report.add(&MTU, level, name, seen, lower);
    }
    let needs = match buffers(choice) {
        1 => "one buffer".into(),
        count => format!("up to {count} buffers"),
    };
    report.ok(&MTU, name, format!("MTU {mtu}: each frame needs {needs} of {} bytes", choice.frame_bytes));
}

/// The driver's own buffers can be smaller than a chunk. So a frame that fits one chunk can still need two.
fn buffers(choice: FrameChoice) -> u32 {
    let least = if choice.multi_buffer { 2 } else { 1 };
    choice.packet_bytes_max.div_ceil(choice.frame_bytes - CHUNK_HEADROOM_BYTES).max(least)
}

/// The driver refuses the program. `run` then uses the generic path, if the configuration allows it.
fn refused(interface: &Captured<'_>, seen: String) -> (Level, String) {
    match (interface.section.mode, interface.section.zero_copy) {
        (AttachMode::Native, _) | (_, ZeroCopy::Require) => (Level::Fail, seen),
        _ => (Level::Warn, format!("{seen}, so the kernel's generic path copies every frame")),
    }
}

fn single_buffer_problem(interface: &Captured<'_>, choice: FrameChoice) -> Option<(Level, String)> {
    let (driver, mtu) = (interface.driver(), interface.nic.link.mtu);
    if interface.facts.lossy_at(mtu).is_some() {
        let seen = format!("MTU {mtu}: {driver} cuts the longest frames while the NIC's timestamps are on");
        return Some((Level::Warn, seen));
    }
    match drivers::note_of(driver).map(|note| note.single_buffer_mtu_max) {
        Some(limit) if mtu > limit => {
            Some(refused(interface, format!("MTU {mtu}: {driver} runs XDP programs up to MTU {limit}")))
        }
        None if choice.packet_bytes_max > SURE_BUFFER_BYTES => {
            Some((Level::Warn, format!("MTU {mtu}: it is unknown whether {driver} gives such frames in one buffer")))
        }
        _ => None,
    }
}

fn multi_buffer_problem(interface: &Captured<'_>, choice: FrameChoice) -> Option<(Level, String)> {
    let (driver, mtu, facts) = (interface.driver(), interface.nic.link.mtu, &interface.facts);
    let several = format!("MTU {mtu} needs several buffers for a frame");
    let takes = match (facts.features, drivers::note_of(driver)) {
        (Some(reported), _) => reported.multi_buffer,
        // The sockets have several buffers, and each driver of the table got them earlier.
        (None, Some(note)) => note.multi_buffer_since.is_some(),
        (None, None) => return Some((Level::Warn, format!("{several}; it is unknown whether {driver} supports this"))),
    };
    if !takes {
        return Some(refused(interface, format!("{several}, but {driver} does not support this")));
    }
    let buffers = buffers(choice);
    let max = facts
        .features
        .filter(|reported| reported.zero_copy && reported.zero_copy_buffers_max < buffers)?
        .zero_copy_buffers_max;
    let seen = format!("MTU {mtu} needs {buffers} buffers for a frame, but {driver} allows {max} in zero-copy mode");
    match interface.section.zero_copy {
        ZeroCopy::Require => Some((Level::Fail, seen)),
        ZeroCopy::Prefer => Some((Level::Warn, format!("{seen}, so every frame is copied"))),
        ZeroCopy::Off => None,
    }
}
