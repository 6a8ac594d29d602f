//! The sides that lack an interface, as signs for the health. The other sides continue.

use std::collections::BTreeMap;

use sluice_base::sys::net::interface::Interface;
use sluice_capture::link_state::Links;
use sluice_runtime::config::{self, Config};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};

use super::joins::Joins;
use super::{HostInterface, can_open, interface_gone};

/// The interfaces that one side needs.
struct SideNeeds {
    feed: String,
    side: String,
    captured: config::Interface,
    join: Option<String>,
    /// The VLAN that the start took from `join`.
    vlan: Option<u16>,
}

/// Why an interface does not serve a side.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Lack {
    Gone,
    Down,
    /// Only a start can open it: the process has no capabilities.
    Back,
    /// The kernel's refusal of a join.
    Refused(String),
}

impl Lack {
    fn cause(&self, interface: &str) -> String {
        match self {
            Lack::Gone => format!("interface \"{interface}\" is gone"),
            Lack::Down => format!("interface \"{interface}\" is down"),
            Lack::Back => format!("interface \"{interface}\" is back, but only a restart can open it"),
            Lack::Refused(error) => error.clone(),
        }
    }
}

impl SideNeeds {
    fn is_open(&self, interfaces: &[HostInterface]) -> bool {
        interfaces.iter().any(|host| host.config.name == self.captured.name && !host.is_lost())
    }

    fn lack(&self, interfaces: &[HostInterface], joins: &Joins) -> Option<(&str, Lack)> {
        if !self.is_open(interfaces) {
            let lack = match Interface::find(&self.captured.name) {
                Ok(interface) if can_open(&self.captured, &interface) => Lack::Back,
                Ok(_) => Lack::Down,
                Err(_) => Lack::Gone,
            };
            return Some((&self.captured.name, lack));
        }
        let name = self.join.as_deref()?;
        match joins.joined(name) {
            Ok(on) => (self.vlan.is_some() && on.vlan_id().ok()? != self.vlan).then_some((name, Lack::Back)),
            Err(error) => Some((name, error.map_or(Lack::Gone, |error| Lack::Refused(error.into())))),
        }
    }
}

/// The live sides of a configuration, feed by feed.
pub(crate) struct Presence(Vec<SideNeeds>);

impl Presence {
    /// `numbered` is `written` with the VLANs that the host has added.
    pub fn new(written: &Config, numbered: &Config) -> Presence {
        let sides = written.feeds.iter().flat_map(|feed| feed.sides.iter().map(move |side| (feed, side)));
        let vlans = numbered.feeds.iter().flat_map(|feed| &feed.sides).map(|side| side.vlan);
        let needs = sides.zip(vlans).filter_map(|((feed, side), vlan)| {
            Some(SideNeeds {
                feed: feed.name.clone(),
                side: side.name.clone(),
                captured: written.interfaces.iter().find(|one| Some(&one.name) == side.interface.as_ref())?.clone(),
                join: side.joined_on().map(String::from),
                vlan: vlan.filter(|_| side.vlan.is_none()),
            })
        });
        Presence(needs.collect())
    }

    fn feeds(&self) -> impl Iterator<Item = &[SideNeeds]> {
        self.0.chunk_by(|a, b| a.feed == b.feed)
    }

    /// The message if no side has an open interface. Then a restart loses nothing more, and is the only way back.
    pub fn nothing_left(&self, interfaces: &[HostInterface]) -> Option<String> {
        all_gone(&self.0, interfaces)
    }

    /// The same for the sides of any one feed.
    pub fn feed_lost(&self, interfaces: &[HostInterface]) -> Option<String> {
        self.feeds().find_map(|sides| all_gone(sides, interfaces))
    }

    /// Each feed with an interface that is back and has a link.
    pub fn returned(&self, interfaces: &[HostInterface], joins: &Joins) -> Vec<(&str, Interface)> {
        let returned = self.0.iter().filter_map(|side| {
            let (name, Lack::Back) = side.lack(interfaces, joins)? else { return None };
            let interface = Interface::find(name).ok().filter(|interface| interface.carrier)?;
            Some((side.feed.as_str(), interface))
        });
        returned.collect()
    }

    /// Gives the present state to the health and the metrics.
    pub fn show(&self, interfaces: &[HostInterface], joins: &Joins, links: &Links) {
        // By this rule a reason ends at once, so no interface is both gone and back.
        let sign = |reason, subject: &str, what: String| Sign::new(reason, SignRule::NotBegun, subject, what);
        let (mut signs, mut lacking) = (Vec::new(), BTreeMap::<_, Vec<String>>::new());
        for sides in self.feeds() {
            let (feed, mut causes) = (&sides[0].feed, Vec::new());
            for side in sides {
                let Some((name, lack)) = side.lack(interfaces, joins) else { continue };
                causes.push(lack.cause(name));
                lacking.entry((name, lack)).or_default().push(format!("feed \"{feed}\" side \"{}\"", side.side));
            }
            if causes.len() == sides.len() {
                causes.dedup();
                let what = format!("feed \"{feed}\" has no side left: {}", causes.join("; "));
                signs.push(sign(HealthReason::NoInterface, feed, what));
            }
        }
        let names = self.0.iter().flat_map(|side| side.join.iter().chain([&side.captured.name]));
        let mut lost: BTreeMap<String, bool> = names.map(|name| (name.clone(), false)).collect();
        for ((name, lack), sides) in lacking {
            let (cause, get, sides) =
                (lack.cause(name), if sides.len() == 1 { "gets" } else { "get" }, sides.join(", "));
            let reason = if lack == Lack::Back { HealthReason::RestartNeeded } else { HealthReason::InterfaceMissing };
            signs.push(sign(reason, name, format!("{cause}: {sides} {get} no packets")));
            lost.insert(name.into(), true);
        }
        links.set_lost(lost, signs);
    }
}

fn all_gone(sides: &[SideNeeds], interfaces: &[HostInterface]) -> Option<String> {
    if sides.iter().any(|side| side.is_open(interfaces)) {
        return None;
    }
    // One of them can be back already.
    let name = sides.iter().map(|side| &side.captured.name).min_by_key(|name| Interface::find(name).is_ok())?;
    Some(interface_gone(name))
}
