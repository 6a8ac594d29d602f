//! Finds captured groups that other sockets have joined. The XDP program takes their packets away from these sockets.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::joins::Users;
use crate::config::Finding;
use crate::sys::net::interface::Interface;

/// The most groups that one warning names.
const NAMED_MAX: usize = 8;
/// The kernel itself joins these on each interface.
const ALL_HOSTS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(224, 0, 0, 1)), IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1))];

/// The other sockets of one captured interface.
pub(crate) struct Listeners {
    groups: BTreeSet<IpAddr>,
    /// Their memberships at the last check, on any interface.
    known: BTreeSet<(u32, IpAddr)>,
}

impl Listeners {
    pub fn of(groups: &[SocketAddr]) -> Listeners {
        let groups = groups.iter().map(SocketAddr::ip).filter(|group| !ALL_HOSTS.contains(group));
        Listeners { groups: groups.collect(), known: BTreeSet::new() }
    }

    /// Warns of the memberships that are new since the last call. `own` are those of sluice.
    pub fn warnings(&mut self, captured: &Interface, own: &Users) -> Vec<Finding> {
        let table = |name| std::fs::read(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
        let mut users = users_v4(&String::from_utf8_lossy(&table("igmp")));
        users.extend(users_v6(&String::from_utf8_lossy(&table("igmp6"))));
        users.retain(|key, count| self.groups.contains(&key.1) && *count > own.get(key).copied().unwrap_or(0));
        let before = std::mem::replace(&mut self.known, users.into_keys().collect());
        if self.known.is_subset(&before) {
            return Vec::new();
        }
        let warning = |on: Interface| {
            let mut new = self.known.difference(&before).filter(|(index, _)| *index == on.index);
            let named: Vec<String> = new.by_ref().take(NAMED_MAX).map(|(_, group)| group.to_string()).collect();
            let more = match new.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            let what = format!(
                "another socket has joined {}{more} on {}, but gets none of the packets that sluice captures: see docs/capture.md#beside-another-program",
                named.join(", "),
                on.name
            );
            (!named.is_empty()).then(|| Finding { key: format!("interface \"{}\"", captured.name), what })
        };
        captured.with_uppers().into_iter().filter_map(warning).collect()
    }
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
