//! Changes by the NIC and the driver before sluice gets a frame: VLAN tags, merged frames, rings, interrupt moderation.

use sluice_base::units::counted;

use super::{Captured, Level, Report, Rule, advice};

const VLAN_STRIP: Rule = Rule {
    id: "frame.vlan_strip",
    why: "the NIC removes the VLAN tag, and an XDP program cannot read it: the same group on two VLANs becomes one",
};
const VLAN_FILTER: Rule =
    Rule { id: "frame.vlan_filter", why: "the NIC drops frames of VLANs that are not configured on it" };
const LRO: Rule = Rule {
    id: "frame.lro",
    why: "the NIC merges frames: they can be too long, and are not the original ones. Most drivers refuse XDP with it",
};
const GRO: Rule = Rule {
    id: "frame.gro",
    why: "in the generic path the kernel merges frames before the XDP program runs. With a program in the driver it has no effect",
};
const RING: Rule = Rule {
    id: "frame.nic_ring",
    why: "the ring stores frames until the driver reads them: 512 descriptors are enough for 34 µs of the smallest frames at 10 Gbit/s. A larger ring helps with bursts, not with a slow core. A change resets the queue, and has crashed one driver, so sluice never does it for you",
};
const COALESCING: Rule = Rule {
    id: "frame.coalescing",
    why: "adaptive moderation delays the first frames after a pause. A long delay fills the ring, and adds to every latency",
};

pub(super) const RULES: &[&Rule] = &[&VLAN_STRIP, &VLAN_FILTER, &LRO, &GRO, &RING, &COALESCING];

/// Enough receive descriptors: 4,096 store 6.8 ms at 600,000 packets/s.
const RING_WANTED: u32 = 4_096;
/// After 100 µs of the smallest frames at 10 Gbit/s, a third of a ring of 4,096 is full.
const DELAY_US_MAX: u32 = 100;

pub(super) fn judge(report: &mut Report<'_>) {
    for interface in report.interfaces.clone() {
        let generic = interface.section.mode == sluice_runtime::config::AttachMode::Generic;
        let needed = report.config.is_some_and(|config| config.needs_tags(&interface.section.name));
        let level = if needed { Level::Fail } else { Level::Warn };
        switch(report, &interface, &VLAN_STRIP, ["rx-vlan-hw-parse", "rxvlan"], level);
        match interface.feature("rx-vlan-filter") {
            Ok(filter) if filter.on && interface.section.promiscuous == sluice_runtime::config::Promiscuous::On => {
                report.ok(&VLAN_FILTER, interface.name(), "on, but promiscuous mode lets every VLAN through");
            }
            _ => switch(report, &interface, &VLAN_FILTER, ["rx-vlan-filter", "rx-vlan-filter"], Level::Warn),
        }
        switch(report, &interface, &LRO, ["rx-lro", "lro"], Level::Fail);
        match interface.feature("rx-gro") {
            Ok(gro) if gro.on && !generic => {
                report.ok(&GRO, interface.name(), "on, but it has no effect: it works after the XDP program");
            }
            _ => switch(report, &interface, &GRO, ["rx-gro", "gro"], Level::Warn),
        }
        ring(report, &interface);
        coalescing(report, &interface);
    }
}

/// A feature that should be off, with the kernel's name and the name for `ethtool -K`.
fn switch(report: &mut Report<'_>, interface: &Captured<'_>, rule: &'static Rule, names: [&str; 2], level: Level) {
    let name = interface.name();
    let [kernel_name, command_name] = names;
    let feature = interface.feature(kernel_name);
    let Some(feature) = report.known_or(rule, name, kernel_name, &feature, "the driver does not have it") else {
        return;
    };
    match (feature.on, feature.fixed) {
        (false, _) => report.ok(rule, name, "off"),
        (true, false) => report.add(rule, level, name, "on", format!("ethtool -K {name} {command_name} off")),
        (true, true) => {
            let command = match command_name {
                "rx-vlan-filter" => report.set(format_args!(
                    "set promiscuous = \"on\"; or for each VLAN: ip link add link {name} name {name}.ID type vlan id ID"
                )),
                _ => advice("the driver cannot change it: if this is a problem, use an interface with another driver"),
            };
            report.add(rule, level, name, "on, and the driver cannot change it", command);
        }
    }
}

fn ring(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let rings = &interface.nic.told.rings;
    let absent = "the driver has no ring size";
    let Some(rings) = report.known_or(&RING, name, "its rings", rings, absent) else { return };
    let wanted = rings.rx_max.min(RING_WANTED);
    if rings.rx < wanted {
        let seen = format!("{} receive descriptors; {} are possible", rings.rx, rings.rx_max);
        report.warn(
            &RING,
            name,
            seen,
            format!("ethtool -G {name} rx {wanted}   # not during a session: this resets the queues"),
        );
    } else {
        report.ok(&RING, name, format!("{} receive descriptors", rings.rx));
    }
}

fn coalescing(report: &mut Report<'_>, interface: &Captured<'_>) {
    let name = interface.name();
    let moderation = &interface.nic.told.coalescing;
    let absent = "the driver has no interrupt moderation";
    let Some(moderation) = report.known_or(&COALESCING, name, "its moderation", moderation, absent) else { return };
    let usecs = moderation.rx_usecs;
    if moderation.adaptive_rx {
        let seen = format!("adaptive, now {usecs} µs");
        report.warn(&COALESCING, name, seen, format!("ethtool -C {name} adaptive-rx off rx-usecs 20"));
    } else if usecs > DELAY_US_MAX {
        report.warn(&COALESCING, name, format!("{usecs} µs"), format!("ethtool -C {name} rx-usecs 20"));
    } else {
        report.ok(&COALESCING, name, format!("at most {usecs} µs, {}", counted(moderation.rx_frames.into(), "frame")));
    }
}
