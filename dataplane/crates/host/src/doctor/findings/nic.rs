//! The interfaces: whether they exist, are up, have an address, and are not the host's main connection.

use core::net::IpAddr;

use sluice_base::units::counted;

use super::{Captured, Report, Rule};
use crate::doctor::host::ReadError;
use crate::needs::filters::{FilteredSide, NicFilters, filtered_sides};

const PRESENT: Rule = Rule {
    id: "nic.present",
    why: "sluice cannot capture on a missing interface, or twice on an interface with two names",
};
const LINK: Rule = Rule { id: "nic.link", why: "without a link nothing arrives" };
const DEFAULT_ROUTE: Rule = Rule {
    id: "nic.default_route",
    why: "a capture takes frames away from the kernel. On the interface with the default route, this can disconnect the host",
};
const ADDRESS: Rule = Rule {
    id: "nic.address",
    why: "the kernel answers the router's IGMP queries only on an interface with an IPv4 address. Without answers the feed stops some minutes after the join",
};
const PROMISCUOUS: Rule = Rule {
    id: "nic.promiscuous",
    why: "the NIC drops frames that are not for its own address or a joined group. Such a feed arrives only while another program (tcpdump) sets promiscuous mode",
};

pub(super) const RULES: &[&Rule] = &[&PRESENT, &LINK, &DEFAULT_ROUTE, &ADDRESS, &PROMISCUOUS];

pub(super) fn judge(report: &mut Report<'_>) {
    let host = report.host;
    for (name, nic) in &host.interfaces {
        match nic {
            Ok(_) => {}
            Err(ReadError::Absent) => {
                report.fail(&PRESENT, name, "no such interface in this network namespace", "ip -br link");
            }
            Err(unread) => report.unknown(&PRESENT, name, "the interface", *unread),
        }
    }
    for interface in report.interfaces.clone() {
        present(report, &interface);
    }
    // An interface with two names is checked once.
    let mut seen = std::collections::BTreeSet::new();
    report.interfaces.retain(|interface| seen.insert(interface.nic.link.index));
    for interface in report.interfaces.clone() {
        link(report, &interface);
        default_route(report, &interface);
        if report.config.is_some() {
            address(report, &interface);
            promiscuous(report, &interface);
        }
    }
}

fn present(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, asked) = (interface.name(), interface.section.name.as_str());
    let mut twins = report.interfaces.iter().filter(|other| other.nic.link.index == interface.nic.link.index);
    let twin = twins.find(|other| other.section.name != asked).map(|other| other.section.name.clone());
    if let Some(twin) = twin {
        let seen = format!("[[interface]] \"{asked}\" and \"{twin}\" are the same interface, {name}");
        report.fail(&PRESENT, asked, seen, format!("ip link show dev {name}   # then remove one of the two sections"));
        return;
    }
    let driver = match &interface.nic.told.driver {
        Ok(driver) if driver.firmware.is_empty() => format!("{} {}", driver.name, driver.version),
        Ok(driver) => format!("{} {}, firmware {}", driver.name, driver.version, driver.firmware),
        Err(_) => "unknown driver".into(),
    };
    let kernel_name = if name == asked { String::new() } else { format!("the kernel's name is {name}; ") };
    report.ok(&PRESENT, asked, format!("{kernel_name}{driver}"));
}

fn link(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, link) = (interface.name(), &interface.nic.link);
    match (link.up, link.carrier) {
        (false, _) => report.fail(&LINK, name, "it is down", format!("ip link set dev {name} up")),
        (true, false) => {
            report.warn(
                &LINK,
                name,
                "up, but without a link",
                format!("ethtool {name}   # cable, optics, switch port"),
            );
        }
        (true, true) => report.ok(&LINK, name, "up, with a link"),
    }
}

fn default_route(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, host) = (interface.name(), report.host);
    let Some(routes) = report.known(&DEFAULT_ROUTE, name, "the routes", &host.network.default_routes) else { return };
    let carries = routes.iter().any(|route| route == name);
    match (carries, report.config.is_some(), interface.section.force) {
        (false, ..) => report.ok(&DEFAULT_ROUTE, name, "it has no default route"),
        (true, false, _) => report.ok(&DEFAULT_ROUTE, name, "it has the default route: do not capture on it"),
        (true, true, false) => {
            let seen = "it has the default route, so run refuses it";
            let remedy = report.set("capture on another interface, or set force = true in its section");
            report.fail(&DEFAULT_ROUTE, name, seen, remedy);
        }
        (true, true, true) => {
            let seen = "it has the default route (force = true)";
            report.warn(
                &DEFAULT_ROUTE,
                name,
                seen,
                "ip route show default   # make sure that you can reach the host in another way",
            );
        }
    }
}

fn address(report: &mut Report<'_>, interface: &Captured<'_>) {
    let [v4, v6] = report.joined(interface);
    let (name, addresses) = interface.nic.link.joined_on();
    if v4 + v6 == 0 {
        report.ok(&ADDRESS, name, "no group is joined on it");
    } else if v6 > 0 && !addresses.iter().any(IpAddr::is_ipv6) {
        let seen = format!("{v6} IPv6 groups are joined on it, but it has no IPv6 address");
        report.warn(&ADDRESS, name, seen, format!("sysctl -w net.ipv6.conf.{name}.disable_ipv6=0"));
    } else if v4 > 0 && !addresses.iter().any(IpAddr::is_ipv4) {
        let seen = format!("{v4} groups are joined on it, but it has no IPv4 address");
        report.warn(
            &ADDRESS,
            name,
            seen,
            format!("ip address add ADDRESS/LENGTH dev {name}   # an address of the feed's subnet"),
        );
    } else {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        report.ok(&ADDRESS, name, format!("{}, address {}", counted((v4 + v6) as u64, "group"), addresses.join(", ")));
    }
}

fn promiscuous(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, link) = (interface.name(), &interface.nic.link);
    let nic = NicFilters {
        name,
        driver: interface.driver(),
        filters_vlans: interface.feature("rx-vlan-filter").is_ok_and(|filter| filter.on),
        addresses: &link.addresses,
        admitted: &link.admitted,
    };
    let filtered = report.config.map(|config| filtered_sides(config, &interface.section, &nic)).unwrap_or_default();
    if filtered.is_empty() {
        report.ok(&PROMISCUOUS, name, "the NIC accepts all destinations of the feeds");
    }
    for FilteredSide { feed, side, cause, remedy } in filtered {
        let remedy = report.set(remedy);
        report.warn(&PROMISCUOUS, name, format!("feed \"{feed}\" side \"{side}\": {cause}"), remedy);
    }
}
