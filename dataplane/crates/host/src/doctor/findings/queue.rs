//! Receive queues: their number, their feeds, and their sockets.

use core::net::SocketAddr;

use sluice_base::sys::net::steering::astray;
use sluice_base::sys::xdp::added_queues::adds_queues;
use sluice_base::units::{counted, quoted, size_text};
use sluice_runtime::config::{AttachMode, Config, Through};

use super::{Captured, Report, Rule};
use crate::doctor::drivers;
use crate::doctor::host::{Nic, ReadError};
use crate::needs::reach::{self, QueueChoice, ShortRings};
use crate::needs::steering::{self, Detour, Remedy};

const COUNT: Rule = Rule {
    id: "queue.count",
    why: "each receive queue needs a socket, because frames of a queue without one are not captured. All packets of a group use one queue, but all queues that the NIC can choose share the buffer. If a core pauses for longer than a ring lasts, frames are lost",
};
const ROOM: Rule = Rule {
    id: "queue.room",
    why: "some drivers need a second set of queues for XDP. If too many queues are in use, they refuse the program",
};
const SPREAD: Rule = Rule {
    id: "queue.rss",
    why: "the NIC uses this table to choose the queue of a frame. If an entry names a queue that is not in use, frames are lost. A queue without an entry gets no frames",
};
const RULES_OF_FLOWS: Rule = Rule {
    id: "queue.flow_rules",
    why: "the NIC checks steering rules before its table. If a rule drops a group, or names a missing queue, the feed is lost and no counter shows it",
};
const CORES: Rule = Rule {
    id: "queue.cores",
    why: "a frame that arrives on another core than that of its arbiter is passed over a link. This takes more CPU time, and a full link loses frames",
};

pub(super) const RULES: &[&Rule] = &[&COUNT, &ROOM, &SPREAD, &RULES_OF_FLOWS, &CORES];

pub(super) fn judge(report: &mut Report<'_>) {
    for interface in report.interfaces.clone() {
        count(report, &interface);
        room(report, &interface);
        spread(report, &interface);
        flow_rules(report, &interface);
        cores(report, &interface);
    }
}

fn count(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, asked) = (interface.name(), interface.section.queues);
    let (adding, generic) = (before_adding(interface), interface.section.mode == AttachMode::Generic);
    let has = adding.filter(|_| generic).unwrap_or(interface.nic.link.rx_queues);
    let queues = counted(has.into(), "receive queue");
    let groups = counted(report.groups(interface).len() as u64, "group");
    if asked != 0 && asked < has && is_steered(report, interface) {
        report.ok(&COUNT, name, format!("{asked} of {queues} get a socket; steering rules send {groups} to them"));
    } else if asked != 0 && asked != has {
        let seen = format!("it has {queues}, but queues = {asked}: run refuses this");
        match adding.is_some() || asked < has {
            true => report.fail(&COUNT, name, seen, super::advice("set queues = 0")),
            false => report.fail(&COUNT, name, seen, format!("ethtool -L {name} {} {asked}", channel_word(interface))),
        }
    } else if let Some(config) = report.config {
        let added = if adding.is_some() && !generic { " with the XDP program," } else { "" };
        let on = counted(interface.section.cores.len() as u64, "core");
        buffer(report, config, interface, has, &format!("{queues}{added} on {on}, {groups}"));
    } else {
        report.ok(&COUNT, name, queues);
    }
}

/// Judges the rings of an interface with `has` queues. `layout` describes them.
fn buffer(report: &mut Report<'_>, config: &Config, interface: &Captured<'_>, has: u32, layout: &str) {
    let Captured { section, nic, .. } = interface;
    let name = interface.name();
    match reach::short_rings(config, section, section.opened_queues(has), &choice(nic)) {
        Some(ShortRings { seen, command: Some(command), .. }) => report.warn(&COUNT, name, seen, command),
        Some(ShortRings { seen, ring, .. }) => {
            report.warn(&COUNT, name, seen, super::advice(format!("set ring = {ring}")));
        }
        None => {
            let memory = size_text(report.umem_bytes(interface));
            let lasts = reach::lasts(report.links().sized(config, section).ring);
            report.ok(&COUNT, name, format!("{layout}, {memory} locked; {lasts}"));
        }
    }
}

pub(super) fn choice(nic: &Nic) -> QueueChoice {
    QueueChoice {
        name: nic.link.name.clone(),
        driver: nic.told.driver.as_ref().map(|driver| driver.name.clone()).unwrap_or_default(),
        is_up: nic.link.up,
        table: nic.told.indirection.clone().unwrap_or_default(),
        rules: nic.told.flow_rules.clone().unwrap_or_default(),
        channels: nic.told.channels.ok(),
    }
}

/// The present number of queues, if the driver can add more with the XDP program. `rx_queues` contains the added ones, and
/// `ethtool` cannot remove them.
fn before_adding(interface: &Captured<'_>) -> Option<u32> {
    let channels = interface.nic.told.channels.as_ref().ok()?;
    adds_queues(interface.driver(), channels.combined_max).then_some(channels.combined)
}

/// Whether a rule sends each group to a queue with a socket.
fn is_steered(report: &Report<'_>, interface: &Captured<'_>) -> bool {
    let Ok(rules) = &interface.nic.told.flow_rules else { return false };
    let queues = interface.section.queues;
    report.groups(interface).into_iter().all(|group| astray(rules, group, queues).is_none())
}

/// The word of `ethtool -L` for this driver's receive queues.
fn channel_word(interface: &Captured<'_>) -> &'static str {
    interface.nic.told.channels.as_ref().map_or("combined", reach::channel_word)
}

fn room(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, driver) = (interface.name(), interface.driver());
    let absent = "the driver's number of queues is fixed";
    let channels = &interface.nic.told.channels;
    let Some(channels) = report.known_or(&ROOM, name, "its channels", channels, absent) else { return };
    let (now, max) = (channels.combined.max(channels.rx), channels.combined_max.max(channels.rx_max));
    let halved = drivers::note_of(driver).is_some_and(|note| note.half_of_queues);
    if halved && now > max / 2 {
        let seen = format!("{now} of {max} queues in use: with more than {}, {driver} refuses XDP", max / 2);
        report.fail(&ROOM, name, seen, format!("ethtool -L {name} {} {}", channel_word(interface), (max / 2).max(1)));
    } else {
        report.ok(&ROOM, name, format!("{now} of {max} queues in use"));
    }
}

fn spread(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, has) = (interface.name(), before_adding(interface).unwrap_or(interface.nic.link.rx_queues));
    let absent = if has == 1 { "it has only one queue" } else { "the driver shows no table" };
    let table = &interface.nic.told.indirection;
    let Some(table) = report.known_or(&SPREAD, name, "its RSS table", table, absent) else { return };
    if table.is_empty() {
        report.ok(&SPREAD, name, absent);
        return;
    }
    let named = (0..has).filter(|queue| table.contains(queue)).count();
    let useful = report.config.map_or(1, |config| reach::useful_queues(config, &interface.section)).min(has);
    let beyond = table.iter().copied().filter(|queue| *queue >= has).max();
    if let Some(beyond) = beyond {
        let seen = format!("its table has queue {beyond}, but there are only {has} queues");
        let queues = if report.config.is_some() { useful } else { has };
        report.fail(&SPREAD, name, seen, format!("ethtool -X {name} equal {queues}"));
    } else if (named as u32) < useful && interface.nic.told.flow_rules.as_ref().is_ok_and(Vec::is_empty) {
        let seen = format!(
            "its table has only {named} of {has} queues, and no steering rule uses the others: a core gets no frames"
        );
        report.warn(&SPREAD, name, seen, format!("ethtool -X {name} equal {useful}"));
    } else {
        report.ok(&SPREAD, name, format!("{} entries for {named} of {has} queues", table.len()));
    }
}

fn flow_rules(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, has) = (interface.name(), interface.nic.link.rx_queues);
    let absent = "the driver has no steering rules";
    let rules = &interface.nic.told.flow_rules;
    let Some(rules) = report.known_or(&RULES_OF_FLOWS, name, "its rules", rules, absent) else { return };
    let groups = report.groups(interface);
    let mut bad = 0;
    for rule in rules {
        let group = groups.iter().find(|group| rule.takes(**group));
        let seen = match (rule.queue, group) {
            (None, Some(group)) => format!("rule {} drops {group}", rule.location),
            (Some(queue), _) if queue >= has => {
                format!("rule {} sends frames to queue {queue}, but there are only {has} queues", rule.location)
            }
            _ => continue,
        };
        bad += 1;
        report.fail(&RULES_OF_FLOWS, name, seen, format!("ethtool -N {name} delete {}", rule.location));
    }
    if bad == 0 {
        let is_led = |group: SocketAddr| rules.iter().any(|rule| rule.takes(group));
        let steered = groups.iter().filter(|group| is_led(**group)).count();
        let (rules, groups) = (counted(rules.len() as u64, "rule"), counted(groups.len() as u64, "group"));
        report.ok(&RULES_OF_FLOWS, name, format!("{rules} for {steered} of {groups}"));
    }
}

fn cores(report: &mut Report<'_>, interface: &Captured<'_>) {
    let (name, section) = (interface.name(), &interface.section);
    let Some(config) = report.config.filter(|_| section.through == Through::AfXdp) else { return };
    let rules = match &interface.nic.told.flow_rules {
        Ok(rules) => Some(&rules[..]),
        Err(ReadError::Absent) => None,
        // `queue.flow_rules` reports that the rules are unknown.
        Err(_) => return,
    };
    let queues = section.opened_queues(interface.nic.link.rx_queues);
    let detours = steering::detours(config, section, queues, interface.driver(), rules);
    if detours.is_empty() {
        report.ok(&CORES, name, "no steering rule sends a group to the wrong core");
    }
    for Detour { seen, remedy } in detours {
        match remedy {
            Remedy::Steer => report.warn(&CORES, name, seen, format!("sluice steer {} | sudo sh", quoted(report.path))),
            Remedy::Advice(text) => report.warn(&CORES, name, seen, super::advice(text)),
        }
    }
}
