//! Finds the other programs that use the captured groups. The XDP program takes their packets away.
//!
//! The kernel counts the memberships of a group, and lists the bound sockets, but does not show which socket has joined.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::process::host;
use sluice_runtime::config::{self, Config, Finding, Through, Transport};

use super::groups;
use super::joins::{Membership, Users};
use crate::appliance::holder::{self, BoundSocket};

/// The most groups or programs that one message names.
const NAMED_MAX: usize = 8;
/// The kernel itself joins these on each interface.
const ALL_HOSTS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(224, 0, 0, 1)), IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1))];
/// The manual's section that shows how to serve both programs.
const MANUAL: &str = "docs/capture.md#beside-another-program";

/// The UDP sockets that lose packets to the capture of one interface.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Receivers {
    sockets: BTreeSet<BoundSocket>,
    destinations: BTreeSet<SocketAddr>,
}

impl Receivers {
    /// A socket receives a destination if it is bound to it, and the interface accepts that address without sluice
    /// (`__udp_is_mcast_sock`, `ip_mc_sf_allow`). `own` counts the sockets of sluice that have a membership.
    pub fn find(captured: &Interface, destinations: &[SocketAddr], own: impl Fn(Membership) -> usize) -> Receivers {
        let ports: BTreeSet<u16> = destinations.iter().map(SocketAddr::port).collect();
        let mut sockets = holder::bound_sockets(Transport::Udp);
        sockets.retain(|socket| ports.contains(&socket.address.port()));
        let mut found = Receivers::default();
        if sockets.is_empty() {
            return found;
        }

        let users = users();
        let has_other_member = |membership| users.get(&membership).is_some_and(|count| *count > own(membership));
        for on in captured.with_uppers() {
            let addresses = host::addresses(&on.name).unwrap_or_default();
            let accepts = |to: IpAddr| addresses.contains(&to) || has_other_member((on.index, to));
            for &destination in destinations {
                let mut bound = sockets.iter().filter(|socket| is_bound_to(socket.address, destination)).peekable();
                if bound.peek().is_some() && accepts(destination.ip()) {
                    found.sockets.extend(bound);
                    found.destinations.insert(destination);
                }
            }
        }
        found
    }

    /// Names the programs and their groups. This searches the descriptors of all processes.
    pub fn text(&self) -> Option<String> {
        let destinations = named(self.destinations.iter())?;
        let holders = holder::of_sockets(&self.sockets);
        let hint = if holders.iter().any(|holder| holder.process == 0) { " (\"sudo ss -uanp\" names it)" } else { "" };
        Some(format!("{destinations} from {}{hint}", named(holders.iter())?))
    }

    /// The reason against a capture. `force` is the setting or flag that overrides it.
    pub fn refusal(&self, force: &str) -> Option<String> {
        Some(format!(
            "a capture would take the packets of {}: to serve both programs, capture a copy of the frames ({MANUAL}); {force} takes the packets anyway",
            self.text()?
        ))
    }

    /// The same for a running capture.
    pub fn fault(&self) -> Option<String> {
        let text = self.text()?;
        Some(format!(
            "sluice takes the packets of {text}: to serve both programs, capture a copy of the frames ({MANUAL})"
        ))
    }
}

/// An IPv6 socket on all addresses also receives IPv4, as Java's sockets do. /proc does not show `IPV6_V6ONLY`.
fn is_bound_to(socket: SocketAddr, destination: SocketAddr) -> bool {
    let is_wildcard = socket.ip().is_unspecified() && (socket.is_ipv6() || destination.is_ipv4());
    socket.port() == destination.port() && (is_wildcard || socket.ip() == destination.ip())
}

/// Why `run` does not capture on this interface. libpcap only copies the frames.
pub(crate) fn refusal(
    config: &Config,
    settings: &config::Interface,
    own: impl Fn(Membership) -> usize,
) -> Option<Finding> {
    if settings.force || settings.through != Through::AfXdp {
        return None;
    }

    let interface = Interface::find(&settings.name).ok()?;
    let receivers = Receivers::find(&interface, &groups(config, &settings.name), own);
    let what = receivers.refusal("force = true in [[interface]]")?;
    Some(Finding { key: format!("interface \"{}\"", settings.name), what })
}

/// The other memberships of one captured interface. A membership alone loses nothing, but a program can read its group with libpcap.
pub(crate) struct Listeners {
    groups: BTreeSet<IpAddr>,
    /// Their memberships at the last check, on any interface.
    known: BTreeSet<Membership>,
}

impl Listeners {
    pub fn of(groups: &[SocketAddr]) -> Listeners {
        let groups = groups.iter().map(SocketAddr::ip).filter(|group| !ALL_HOSTS.contains(group));
        Listeners { groups: groups.collect(), known: BTreeSet::new() }
    }

    /// Warns of the memberships that are new since the last call. `own` are those of sluice.
    pub fn warnings(&mut self, captured: &Interface, own: &Users) -> Vec<Finding> {
        let mut users = users();
        users.retain(|key, count| self.groups.contains(&key.1) && *count > own.get(key).copied().unwrap_or(0));
        let before = std::mem::replace(&mut self.known, users.into_keys().collect());
        if self.known.is_subset(&before) {
            return Vec::new();
        }

        let warning = |on: Interface| {
            let new = self.known.difference(&before).filter(|(index, _)| *index == on.index);
            let what = format!(
                "another socket has joined {} on {}, but gets none of the packets that sluice captures: see {MANUAL}",
                named(new.map(|(_, group)| group))?,
                on.name
            );
            Some(Finding { key: format!("interface \"{}\"", captured.name), what })
        };
        captured.with_uppers().into_iter().filter_map(warning).collect()
    }
}

/// The first names, and the number of the others.
fn named(mut names: impl Iterator<Item = impl ToString>) -> Option<String> {
    let first = names.by_ref().take(NAMED_MAX).map(|name| name.to_string()).reduce(|a, b| format!("{a}, {b}"))?;
    Some(match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}

/// The memberships of all sockets of this network namespace.
fn users() -> Users {
    let table = |name| std::fs::read(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
    let mut users = users_v4(&String::from_utf8_lossy(&table("igmp")));
    users.extend(users_v6(&String::from_utf8_lossy(&table("igmp6"))));
    users
}

/// A line with the index of each interface, then an indented one for each group: `030201EF 2 …` (`igmp_mc_seq_show`).
fn users_v4(table: &str) -> Users {
    let mut index = None;
    let row = |line: &str| {
        let mut words = line.split_whitespace();
        if !line.starts_with('\t') {
            index = words.next()?.parse().ok();
            return None;
        }
        let group = u32::from_str_radix(words.next()?, 16).ok()?.to_ne_bytes();
        Some(((index?, group.into()), words.next()?.parse().ok()?))
    };
    table.lines().filter_map(row).collect()
}

/// Each line begins with index, interface, group and users (`igmp6_mc_seq_show`).
fn users_v6(table: &str) -> Users {
    let row = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let (index, group) = (words.next()?.parse().ok()?, u128::from_str_radix(words.nth(1)?, 16).ok()?);
        Some(((index, group.to_be_bytes().into()), words.next()?.parse().ok()?))
    };
    table.lines().filter_map(row).collect()
}
