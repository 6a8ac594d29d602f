//! Clocks: the kernel's clock source, its synchronisation, and the clocks of the NICs.

use sluice_base::sys::net::nic_time::ClockDistance;
use sluice_runtime::config::Stamp;
use sluice_runtime::metrics::number_text::ahead_or_behind;

use super::{Captured, Report, Rule, advice};

const SOURCE: Rule = Rule {
    id: "clock.source",
    why: "each timestamp and each batch reads the clock. The TSC takes about 20 ns; HPET and ACPI timers need a system call, over 1 µs",
};
const DISCIPLINE: Rule = Rule {
    id: "clock.discipline",
    why: "timestamps are as exact as the wall clock. Without synchronisation it is wrong by seconds a day",
};
const TAI: Rule = Rule {
    id: "clock.tai_offset",
    why: "each stored block notes this offset. Software timestamps do not depend on it",
};
const LEAP: Rule =
    Rule { id: "clock.leap", why: "at a leap second the wall clock jumps, and stored blocks begin a new clock epoch" };
const NIC_TICK: Rule = Rule {
    id: "clock.nic_tick",
    why: "some drivers do not convert the NIC's counter to nanoseconds: with ticks of 12.8 ns, a second looks like 78 ms",
};
const NIC_OFFSET: Rule = Rule {
    id: "clock.nic_offset",
    why: "the clock of a NIC can be seconds or minutes away from the host's, if no program sets it. Check it before you use its timestamps",
};

pub(super) const RULES: &[&Rule] = &[&SOURCE, &DISCIPLINE, &TAI, &LEAP, &NIC_TICK, &NIC_OFFSET];

/// NTP on a good LAN is exact to some tens of µs. Above a millisecond, something is wrong.
const OFFSET_NS_MAX: i64 = 1_000_000;
/// An oscillator is wrong by at most about 100 ppm, and a correction can add the same.
const RATE_PPM_MAX: i64 = 1_000;
/// An hour: a larger difference means another starting point of the clock.
const ELSEWHERE_NS: i64 = 3_600_000_000_000;
const NANOS: i64 = 1_000_000_000;

pub(super) fn judge(report: &mut Report<'_>) {
    source(report);
    discipline(report);
    tai(report);
    for interface in report.interfaces.clone() {
        nic_clock(report, &interface);
    }
}

fn source(report: &mut Report<'_>) {
    let host = report.host;
    let Some(source) = report.known(&SOURCE, "", "the clock source", &host.clock.source) else { return };
    match source.as_str() {
        "tsc" | "arch_sys_counter" => report.ok(&SOURCE, "", source.as_str()),
        // Reading it needs no system call, but uses a page of the hypervisor.
        "kvm-clock" | "hyperv_clocksource_tsc_page" => {
            report.ok(&SOURCE, "", format!("{source}: this is a virtual machine"))
        }
        other => {
            let sources = host.clock.sources.as_deref().unwrap_or("");
            let file = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
            let command = match sources.split_whitespace().any(|source| source == "tsc") {
                true => format!("echo tsc > {file}"),
                false => {
                    "dmesg | grep -i tsc   # shows why the kernel stopped using it; use tsc=reliable only if you know your board"
                        .into()
                }
            };
            report.fail(&SOURCE, "", format!("{other} of {sources}"), command);
        }
    }
}

fn discipline(report: &mut Report<'_>) {
    let host = report.host;
    let Some(wall) = report.known(&DISCIPLINE, "", "adjtimex", &host.clock.wall).copied() else { return };
    // phc2sys comes last: beside an NTP daemon it usually sets a NIC's clock, or only gives that daemon its readings.
    let keeper = ["chronyd", "ntpd", "systemd-timesyncd", "phc2sys"].into_iter().find(|keeper| report.runs(keeper));
    let kept = format!("synchronised by {}", keeper.unwrap_or("an unknown program"));
    let show_state = match keeper {
        Some("chronyd") => "chronyc tracking; chronyc sources",
        Some("ntpd") => "ntpq -p",
        Some("phc2sys") => "journalctl -u phc2sys -u ptp4l -n 20",
        _ => "timedatectl timesync-status",
    };
    if !wall.synchronised && keeper.is_none() {
        let command = report.install("chrony");
        report.warn(&DISCIPLINE, "", "not synchronised", command);
    } else if !wall.synchronised {
        report.warn(&DISCIPLINE, "", format!("not {kept}"), show_state);
    } else if wall.offset_ns.abs() > OFFSET_NS_MAX {
        let seen = format!("{} ns wrong, {kept}", wall.offset_ns);
        report.warn(
            &DISCIPLINE,
            "",
            seen,
            format!("{show_state}   # wait until the offset is small, before the session"),
        );
    } else {
        // The kernel's offset is only what its own loop has yet to correct, so it says nothing about exactness.
        report.ok(&DISCIPLINE, "", format!("{kept}, error bound {} µs", wall.error_us_max));
    }
}

fn tai(report: &mut Report<'_>) {
    let host = report.host;
    let Some(wall) = report.known(&TAI, "", "adjtimex", &host.clock.wall).copied() else {
        report.known(&LEAP, "", "adjtimex", &host.clock.wall);
        return;
    };
    match wall.tai_offset_s {
        0 => report.ok(&TAI, "", "TAI - UTC is not set, and sluice does not need it"),
        offset => report.ok(&TAI, "", format!("TAI - UTC is {offset} s")),
    }
    if wall.leap {
        report.warn(
            &LEAP,
            "",
            "a leap second is announced for the end of the day",
            "chronyc tracking   # \"Leap status\"",
        );
    } else {
        report.ok(&LEAP, "", "no leap second is announced");
    }
}

fn nic_clock(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let Ok(index) = interface.nic.told.clock_index else {
        return report.ok(&NIC_TICK, name, "it has no clock");
    };
    let device = format!("/dev/ptp{index}");
    let absent = format!("{device} does not exist");
    let Some(clock) = report.known_or(&NIC_TICK, name, &device, &interface.nic.told.clock, &absent).copied() else {
        return;
    };
    if clock.rate_ppm.saturating_abs() > RATE_PPM_MAX {
        let seen =
            format!("{device} differs by {} ppm from CLOCK_MONOTONIC: it does not count nanoseconds", clock.rate_ppm);
        let remedy = report.set("set stamp = \"software\", and use the kernel's own driver");
        match (interface.section.stamp, report.config) {
            (Stamp::Hardware, _) => report.fail(&NIC_TICK, name, seen, remedy),
            (_, Some(_)) => report.ok(&NIC_TICK, name, format!("{seen}, but this configuration does not use it")),
            (_, None) => {
                report.warn(&NIC_TICK, name, seen, advice("do not set stamp = \"hardware\" for this interface"))
            }
        }
    } else {
        report.ok(&NIC_TICK, name, format!("{device} differs by {} ppm from CLOCK_MONOTONIC", clock.rate_ppm));
    }
    offset(report, interface, &device, clock.minus_utc_ns);
}

fn offset(report: &mut Report<'_>, interface: &Captured<'_>, device: &str, minus_utc_ns: i64) {
    let name = interface.name();
    let wall = report.host.clock.wall.map_or(0, |wall| wall.tai_offset_s);
    let distance = ClockDistance::of(minus_utc_ns, wall);
    let other_way = match report.runs("ptp4l") {
        true => "only if ptp4l does not run on this NIC; otherwise read its log",
        false => "or ptp4l, if the network has a PTP grandmaster",
    };
    let scale_s = if distance.is_usable() { (minus_utc_ns - distance.ns) / NANOS } else { wall.into() };
    let set = format!("phc2sys -s CLOCK_REALTIME -c {name} -O {scale_s} -m   # {other_way}");
    if distance.is_usable() {
        let scale = if distance.ns == minus_utc_ns { "UTC" } else { "TAI" };
        let seen = format!("{device} runs on {scale}, {} the host's clock", ahead_or_behind(distance.ns));
        match distance.is_healthy() || interface.section.stamp != Stamp::Hardware {
            true => report.ok(&NIC_OFFSET, name, seen),
            false => report.warn(&NIC_OFFSET, name, seen, set),
        }
    } else if minus_utc_ns.saturating_abs() > ELSEWHERE_NS {
        report.warn(
            &NIC_OFFSET,
            name,
            format!("{device} has never been set: it is {} s from UTC", minus_utc_ns / NANOS),
            set,
        );
    } else {
        report.warn(&NIC_OFFSET, name, format!("{device} is {} s from UTC and from TAI", minus_utc_ns / NANOS), set);
    }
}
