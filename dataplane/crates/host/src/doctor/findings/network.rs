//! Settings of the network stack for multicast groups, mirrors and servers.

use core::net::SocketAddr;

use sluice_base::units::{counted, size_text};

use super::{Report, Rule};

const RP_FILTER: Rule = Rule {
    id: "net.rp_filter",
    why: "the strict check drops packets from a sender to which the host would answer on another interface. This includes the router's IGMP queries, and without answers the feed stops",
};
const MEMBERSHIPS: Rule = Rule {
    id: "net.igmp_memberships",
    why: "the kernel limits the groups of each socket. sluice uses several sockets, so only the value 0 is a problem",
};
const RECEIVE: Rule = Rule {
    id: "net.rmem_max",
    why: "a mirror needs a large receive buffer for the time in which its core does not run. With a smaller one, bursts cause lost datagrams and repairs",
};
const SEND: Rule =
    Rule { id: "net.wmem_max", why: "many datagrams can wait in the send buffer. If it is too small, some are lost" };

pub(super) const RULES: &[&Rule] = &[&RP_FILTER, &MEMBERSHIPS, &RECEIVE, &SEND];

/// The send buffer of `[[ring.serve]]`.
const SEND_BYTES: u64 = 1 << 20;

pub(super) fn judge(report: &mut Report<'_>) {
    rp_filter(report);
    memberships(report);
    buffers(report);
}

/// These settings are only for IPv4: IPv6 has neither the check nor the limit.
fn is_ipv4_group(group: &SocketAddr) -> bool {
    group.is_ipv4() && group.ip().is_multicast()
}

fn rp_filter(report: &mut Report<'_>) {
    let host = report.host;
    for interface in report.interfaces.clone() {
        let (name, _) = interface.nic.link.joined_on();
        let joined = report.groups(&interface).iter().any(is_ipv4_group);
        if report.config.is_some() && !joined {
            report.ok(&RP_FILTER, name, "no group is joined on it");
            continue;
        }
        let all = report.known(&RP_FILTER, name, "net.ipv4.conf.all.rp_filter", &host.network.rp_filter_all).copied();
        let Some(all) = all else { continue };
        let own = &interface.nic.rp_filter;
        let Some(own) = report.known(&RP_FILTER, name, "its rp_filter", own).copied() else { continue };
        // The kernel uses the larger of the two values; 2 is the loose check.
        match all.max(own) {
            1 if joined => {
                let seen = format!("strict (all {all}, own {own})");
                report.warn(
                    &RP_FILTER,
                    name,
                    seen,
                    format!("sysctl -w net.ipv4.conf.{name}.rp_filter=2   # add this to /etc/sysctl.d too"),
                );
            }
            _ => report.ok(&RP_FILTER, name, format!("all {all}, own {own}")),
        }
    }
}

fn memberships(report: &mut Report<'_>) {
    let host = report.host;
    let most = report
        .interfaces
        .iter()
        .map(|interface| report.groups(interface).iter().filter(|group| is_ipv4_group(group)).count() as u32);
    let most = most.sum::<u32>();
    let max = &host.network.memberships_max;
    let Some(max) = report.known(&MEMBERSHIPS, "", "net.ipv4.igmp_max_memberships", max).copied() else { return };
    let groups = counted(most.into(), "group");
    if max == 0 && most > 0 {
        report.fail(&MEMBERSHIPS, "", format!("{groups}, 0 allowed"), "sysctl -w net.ipv4.igmp_max_memberships=20");
    } else {
        let sockets = counted(most.div_ceil(max.max(1)).into(), "socket");
        report.ok(&MEMBERSHIPS, "", format!("{groups}, {max} for each socket: {sockets}"));
    }
}

fn buffers(report: &mut Report<'_>) {
    let host = report.host;
    let Some(config) = report.config else { return };
    let wanted = config.ring.mirrors.iter().map(|mirror| mirror.receive_buffer.0).max();
    let served = (!config.ring.serves.is_empty()).then_some(SEND_BYTES);
    for (rule, key, wanted, fact) in [
        (&RECEIVE, "net.core.rmem_max", wanted, &host.network.receive_bytes_max),
        (&SEND, "net.core.wmem_max", served, &host.network.send_bytes_max),
    ] {
        let Some(wanted) = wanted else {
            report.ok(rule, "", "this configuration does not need it");
            continue;
        };
        // Only the first network namespace shows this value, but it is valid for all.
        let absent = "this network namespace does not show it";
        let Some(max) = report.known_or(rule, "", key, fact, absent).copied() else { continue };
        let seen = format!("the configuration needs {}; the limit is {}", size_text(wanted), size_text(max));
        if max < wanted {
            report.warn(rule, "", seen, format!("sysctl -w {key}={wanted}   # add this to /etc/sysctl.d too"));
        } else {
            report.ok(rule, "", seen);
        }
    }
}
