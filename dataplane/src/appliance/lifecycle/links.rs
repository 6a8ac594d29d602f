//! The part of the control loop that watches the interfaces.

use std::sync::MutexGuard;

use sluice_base::sys::net::interface::{Interface, NicError};
use sluice_base::sys::net::multicast::{LinkEvent, LinkWatcher};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};

use super::Appliance;
use crate::appliance::interface::HostInterface;
use crate::appliance::interface::joins::{Joins, Users};
use crate::appliance::interface::listeners::{Listeners, Receivers};

/// Time for the service manager to close the sockets of the earlier process. Until then they would look like another program's.
const OLD_JOINS_NS: i64 = 5 * sluice_base::units::NANOS_PER_SECOND;

/// The other programs on an interface with an XDP program.
struct OtherPrograms<'a> {
    host: &'a HostInterface,
    listeners: Listeners,
    /// Those of the last check, and their sign. To name their processes is too slow for each check.
    receivers: Receivers,
    sign: Option<Sign>,
}

impl OtherPrograms<'_> {
    fn check(&mut self, own: &Users) {
        let HostInterface { config, interface, groups, .. } = self.host;
        self.listeners.warnings(interface, own).iter().for_each(|warning| tracing::warn!("{warning}"));
        if config.force {
            return;
        }

        let receivers = Receivers::find(interface, groups, |membership| own.get(&membership).copied().unwrap_or(0));
        if receivers != self.receivers {
            let name = &config.name;
            let what = receivers.fault().map(|fault| format!("interface \"{name}\": {fault}"));
            self.sign = what.map(|what| Sign::new(HealthReason::OtherProgram, SignRule::Holds, name, what));
            self.receivers = receivers;
        }
    }
}

pub(super) struct LinkWatch<'a> {
    appliance: &'a Appliance,
    events: Option<LinkWatcher>,
    joins: MutexGuard<'a, Joins>,
    others: Vec<OtherPrograms<'a>>,
    /// When the search for other sockets begins.
    listeners_from_ns: i64,
}

impl<'a> LinkWatch<'a> {
    pub fn begin(appliance: &'a Appliance, now_ns: i64) -> LinkWatch<'a> {
        let mut joins = appliance.guards.joins();
        joins.begin(now_ns);
        let with_program = appliance.interfaces.iter().filter(|host| host.program.is_some());
        let others = with_program
            .map(|host| OtherPrograms {
                host,
                listeners: Listeners::of(&host.groups),
                receivers: Receivers::default(),
                sign: None,
            })
            .collect();
        let listeners_from_ns = if appliance.replaces_joins { now_ns + OLD_JOINS_NS } else { now_ns };
        let mut watch = LinkWatch { appliance, events: LinkWatcher::open().ok(), joins, others, listeners_from_ns };
        watch.refresh_links();
        watch.check_other_programs(now_ns);
        watch
    }

    /// Takes the changes of the links. After one, or if `is_due`, it checks all interfaces. Returns a reason to end.
    pub fn check(&mut self, is_due: bool, now_ns: i64) -> Option<String> {
        let Appliance { interfaces, presence, monitors, .. } = self.appliance;
        let has_changed = self.take_events(now_ns);
        if is_due && self.events.is_none() {
            self.refresh_links();
        }
        if has_changed || is_due {
            self.joins.follow(now_ns);
            presence.show(interfaces, &self.joins, &monitors.links);
        }
        if is_due {
            self.check_other_programs(now_ns);
        }
        self.joins.send(now_ns);
        presence.nothing_left(interfaces).or_else(|| self.open().filter(|_| is_due).find_map(HostInterface::changed))
    }

    /// Each feed with an interface that is back and has a link, but that only a start can open.
    pub fn returned(&self) -> Vec<(&'a str, Interface)> {
        self.appliance.presence.returned(&self.appliance.interfaces, &self.joins)
    }

    fn open(&self) -> impl Iterator<Item = &HostInterface> {
        self.appliance.interfaces.iter().filter(|host| !host.is_lost())
    }

    /// Returns whether there was an event.
    fn take_events(&mut self, now_ns: i64) -> bool {
        let mut has_changed = false;
        while let Some(event) = self.events.as_mut().and_then(|events| events.change().ok()?) {
            has_changed = true;
            self.joins.note(event, now_ns);
            let of = |index| self.open().filter(move |host| host.interface.index == index);
            match event {
                LinkEvent::State { interface, up, carrier } => {
                    of(interface).for_each(|host| self.link(host, up, carrier))
                }
                LinkEvent::Removed { interface } => of(interface).for_each(|host| self.lose(host)),
                // The kernel has dropped some changes.
                LinkEvent::Overrun => self.refresh_links(),
            }
        }
        has_changed
    }

    fn refresh_links(&self) {
        for host in self.open() {
            match host.interface.refresh() {
                Ok(now) => self.link(host, now.up, now.carrier),
                Err(NicError::Unknown { .. }) => self.lose(host),
                Err(error) => tracing::warn!("{error}"),
            }
        }
    }

    fn lose(&self, host: &HostInterface) {
        host.lose();
        self.appliance.monitors.links.set(&host.config.name, false);
    }

    /// Stores the state of a link, and logs a change.
    fn link(&self, host: &HostInterface, up: bool, carrier: bool) {
        if self.appliance.monitors.links.set(&host.config.name, up && carrier) {
            match up && carrier {
                true => tracing::info!(interface = host.config.name, "link is up"),
                false => tracing::warn!(interface = host.config.name, up, carrier, "link is down: nothing is captured"),
            }
        }
    }

    fn check_other_programs(&mut self, now_ns: i64) {
        if now_ns < self.listeners_from_ns {
            return;
        }

        let own = self.joins.users();
        self.others.retain(|others| !others.host.is_lost());
        self.others.iter_mut().for_each(|others| others.check(&own));
        let signs = self.others.iter().filter_map(|others| others.sign.clone());
        self.appliance.monitors.links.set_other_programs(signs.collect());
    }
}
