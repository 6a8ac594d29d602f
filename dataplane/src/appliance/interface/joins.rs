//! Keeps the multicast groups joined. Joins again when an interface returns or gets another master, which needs no capability.
//! Announces the groups again when a link comes up: a switch that forgot the port sends nothing until then.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::IpAddr;

use sluice_base::sys::net::interface::{Interface, NicError};
use sluice_base::sys::net::multicast::{Joined, LinkEvent, Memberships, SocketError};
use sluice_base::sys::net::multicast::{igmp, mld};
use sluice_base::sys::xdp::program::keep_joins;
use sluice_runtime::config::Config;

use crate::appliance::exit::Failure;

const SECOND: i64 = 1_000_000_000;
/// When the groups are announced after a link came up. At first, a switch port with spanning tree forwards nothing: 2 s are enough for the
/// rapid protocol, 35 s for the old one (15 s listening, 15 s learning).
const AFTER_NS: [i64; 3] = [0, 2 * SECOND, 35 * SECOND];
/// The groups of one socket, and the senders of each: the defaults of `igmp_max_memberships` and `igmp_max_msf`.
/// With fixed numbers the configuration tells how many users of a group are sluice's own.
const GROUPS_MAX: usize = 20;
const SENDERS_MAX: usize = 10;

/// Groups with their senders. `None`: any sender.
pub(crate) type Groups = BTreeMap<IpAddr, BTreeSet<Option<IpAddr>>>;
/// An interface's index, and a group on it.
pub(crate) type Membership = (u32, IpAddr);
/// The number of sockets that have each membership.
pub(crate) type Users = BTreeMap<Membership, usize>;

/// The groups of all sides, by the interface that the configuration names for their joins.
pub(crate) fn wanted(config: &Config) -> BTreeMap<&str, Groups> {
    let mut wanted: BTreeMap<&str, Groups> = BTreeMap::new();
    for side in config.feeds.iter().flat_map(|feed| &feed.sides).filter(|side| side.interface.is_some()) {
        let Some(name) = side.joined_on() else { continue };
        let groups = wanted.entry(name).or_default();
        for group in side.destinations().map(|to| to.ip()).filter(IpAddr::is_multicast) {
            let senders = groups.entry(group).or_default();
            senders.extend(side.senders(group));
            if senders.contains(&None) {
                senders.retain(Option::is_none);
            }
        }
    }
    wanted
}

/// The memberships of a process that runs with this configuration.
pub(crate) fn users_of(config: &Config) -> Users {
    let wanted = wanted(config);
    users(wanted.iter().filter_map(|(name, groups)| Some((answering(&Interface::find(name).ok()?).index, groups))))
}

fn users<'a>(joins: impl Iterator<Item = (u32, &'a Groups)>) -> Users {
    let mut users = Users::new();
    for (index, groups) in joins {
        for (group, senders) in groups {
            *users.entry((index, *group)).or_default() += senders.len().div_ceil(SENDERS_MAX);
        }
    }
    users
}

/// The interface that answers the queries for `named`. Without answers a switch ends the groups.
fn answering(named: &Interface) -> Interface {
    named.top_master().unwrap_or_else(|| named.clone())
}

/// The announcements of one link.
struct Schedule {
    up_ns: i64,
    sent: usize,
}

impl Schedule {
    fn begin(now_ns: i64) -> Schedule {
        Schedule { up_ns: now_ns, sent: 0 }
    }

    /// Whether an announcement is due. Then it counts as sent.
    fn due(&mut self, now_ns: i64) -> bool {
        let due = AFTER_NS.get(self.sent).is_some_and(|after| now_ns - self.up_ns >= *after);
        self.sent += usize::from(due);
        due
    }
}

/// The memberships on one interface.
struct Port {
    interface: Interface,
    sockets: Vec<Memberships>,
    memberships: Joined,
    /// How often the link came up, by the kernel's counter.
    ups: Option<u32>,
    schedule: Schedule,
}

impl Port {
    fn join(interface: Interface, groups: &Groups, now_ns: i64) -> Result<Port, SocketError> {
        let mut sockets: BTreeMap<(usize, usize), Memberships> = BTreeMap::new();
        for (group_at, (group, senders)) in groups.iter().enumerate() {
            for (sender_at, sender) in senders.iter().enumerate() {
                let socket = sockets.entry((group_at / GROUPS_MAX, sender_at / SENDERS_MAX)).or_default();
                socket.join(*group, interface.index, *sender)?;
            }
        }
        let mut memberships = Joined::default();
        for Joined { v4, v6 } in sockets.values().map(|socket| socket.on(interface.index)) {
            memberships.v4.extend(v4);
            memberships.v6.extend(v6);
        }
        let (ups, schedule) = (interface.carrier_ups().ok(), Schedule::begin(now_ns));
        Ok(Port { interface, sockets: sockets.into_values().collect(), memberships, ups, schedule })
    }
}

/// The groups of one name in the configuration.
struct Join {
    name: String,
    groups: Groups,
    /// The interface that has the name, or had it last.
    named: Option<Interface>,
    port: Option<Port>,
    /// Why the last try failed.
    error: Option<String>,
    /// Its sockets are not those that the service manager has.
    has_changed: bool,
}

impl Join {
    /// Ends the memberships. To close the sockets is not enough: the service manager closes its copies later, and that would take
    /// the groups from an interface that has returned with the same index (`ip_mc_drop_socket`).
    fn leave(&mut self) {
        self.port.take().into_iter().flat_map(|port| port.sockets).for_each(Memberships::leave);
        self.has_changed = true;
    }

    /// Moves the memberships to the interface that needs them now. Returns whether it has joined.
    fn follow(&mut self, now_ns: i64) -> Result<bool, String> {
        let renamed = |error| self.named.as_ref().map_or(Err(error), Interface::refresh);
        self.named = match Interface::find(&self.name).or_else(renamed) {
            Ok(named) => Some(named),
            Err(NicError::Unknown { .. }) => None,
            Err(error) => return Err(error.to_string()),
        };
        let on = self.named.as_ref().map(answering);
        if on.as_ref().map(|on| on.index) == self.port.as_ref().map(|port| port.interface.index) {
            return Ok(false);
        }
        self.leave();
        let joined = on.map(|on| Port::join(on, &self.groups, now_ns)).transpose();
        self.port = joined.map_err(|error| format!("interface \"{}\": {error}", self.name))?;
        Ok(self.port.is_some())
    }
}

/// The memberships of a capture. They end when this is dropped, unless the service manager [keeps](Joins::keep) them.
pub(crate) struct Joins {
    /// The sockets for IPv4 and IPv6 reports. `None` without groups, or if the socket is refused.
    igmp: Option<igmp::Announcer>,
    mld: Option<mld::Announcer>,
    joins: Vec<Join>,
    is_kept: bool,
}

impl Joins {
    /// Joins on the interfaces that exist. Without the right to send reports it only warns, because the capture can work without them.
    pub fn open(wanted: BTreeMap<&str, Groups>) -> Result<Joins, Failure> {
        let [v4, v6] = [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|is| wanted.values().flat_map(Groups::keys).any(is));
        let mut joins = Vec::new();
        for (name, groups) in wanted {
            let mut join = Join { name: name.into(), groups, named: None, port: None, error: None, has_changed: false };
            join.follow(0).map_err(Failure::host)?;
            joins.push(join);
        }
        let warn = |error: SocketError| {
            tracing::warn!("{error}: multicast groups are not announced again after a link loss");
        };
        Ok(Joins {
            igmp: v4.then(igmp::Announcer::open).and_then(|opened| opened.map_err(warn).ok()),
            mld: v6.then(mld::Announcer::open).and_then(|opened| opened.map_err(warn).ok()),
            joins,
            is_kept: false,
        })
    }

    /// Lets the service manager hold the memberships through a restart or a crash, also those of later joins.
    pub fn keep(&mut self) {
        let memberships = self.joins.iter().flat_map(|join| &join.port).flat_map(|port| &port.sockets);
        keep_joins(&Vec::from_iter(memberships.flat_map(Memberships::sockets)));

        self.joins.iter_mut().for_each(|join| join.has_changed = false);
        self.is_kept = true;
    }

    /// Begins with every interface: some drivers drop the link when the XDP program is attached, after the groups were joined.
    pub fn begin(&mut self, now_ns: i64) {
        self.joins.iter_mut().flat_map(|join| &mut join.port).for_each(|port| port.schedule = Schedule::begin(now_ns));
    }

    /// Takes a change of a link. Announcements wait for it, because the kernel drops earlier packets.
    pub fn note(&mut self, event: LinkEvent, now_ns: i64) {
        for join in &mut self.joins {
            let Some(port) = &mut join.port else { continue };
            match event {
                LinkEvent::State { interface, .. } | LinkEvent::Removed { interface }
                    if interface != port.interface.index => {}
                // It can return with the same index, but without its memberships.
                LinkEvent::Removed { .. } => join.leave(),
                LinkEvent::State { .. } | LinkEvent::Overrun => {
                    let ups = port.interface.carrier_ups().ok();
                    if ups.is_some() && ups != port.ups {
                        (port.ups, port.schedule) = (ups, Schedule::begin(now_ns));
                    }
                }
            }
        }
    }

    /// Joins wherever the groups are missing now.
    pub fn follow(&mut self, now_ns: i64) {
        for join in &mut self.joins {
            let joined = join.follow(now_ns);
            if let (Ok(true), Some(port), groups @ 1..) = (&joined, &join.port, join.groups.len()) {
                tracing::info!(interface = port.interface.name, groups, "joined the multicast groups again");
            }
            join.error = joined.err();
        }

        if self.is_kept && self.joins.iter().any(|join| join.has_changed) {
            self.keep();
        }
    }

    /// The interface of this name if its groups are joined. Otherwise the kernel's refusal, if there was one.
    pub fn joined(&self, name: &str) -> Result<&Interface, Option<&str>> {
        let join = self.joins.iter().find(|join| join.name == name).ok_or(None)?;
        join.port.as_ref().and(join.named.as_ref()).ok_or(join.error.as_deref())
    }

    pub fn users(&self) -> Users {
        users(self.joins.iter().filter_map(|join| Some((join.port.as_ref()?.interface.index, &join.groups))))
    }

    /// Sends the announcements that are due.
    pub fn send(&mut self, now_ns: i64) {
        for port in self.joins.iter_mut().flat_map(|join| &mut join.port) {
            if !port.schedule.due(now_ns) {
                continue;
            }
            let (index, Joined { v4, v6 }) = (port.interface.index, &port.memberships);
            if let Some(announcer) = self.igmp.as_ref().filter(|_| !v4.is_empty()) {
                tell(port, v4.len(), "IGMP", announcer.announce(index, v4));
            }
            if let Some(announcer) = self.mld.as_ref().filter(|_| !v6.is_empty()) {
                tell(port, v6.len(), "MLD", announcer.announce(index, v6));
            }
        }
    }
}

/// Logs the result of an announcement.
fn tell(port: &Port, groups: usize, protocol: &str, sent: io::Result<()>) {
    let interface = port.interface.name.as_str();
    let Err(error) = sent else {
        return tracing::debug!(interface, groups, protocol, "announced the multicast groups again");
    };
    match error.kind() {
        // The link is down again. The next announcement follows when it comes up.
        ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown => {}
        // First, the kernel checks for one or two seconds whether another host has the link-local address (RFC 4862).
        ErrorKind::AddrNotAvailable if port.schedule.sent < AFTER_NS.len() => {}
        _ => tracing::warn!(
            interface,
            groups,
            "cannot announce the multicast groups again: {error}; the feed may stay silent until the next {protocol} query"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_announced_at_once_and_when_its_switch_forwards() {
        let mut schedule = Schedule::begin(100 * SECOND);
        let sent: Vec<i64> = (100..200).filter(|second| schedule.due(second * SECOND)).collect();
        assert_eq!(sent, [100, 102, 135]);
    }
}
