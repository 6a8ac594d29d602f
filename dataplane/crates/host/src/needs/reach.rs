//! The receive queues to which a NIC can send the configured groups, by its steering rules and its RSS table.
//!
//! These queues share the default buffer. The others are *spare*: they keep a small socket, because the table can change.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use sluice_base::sys::net::ethtool::Channels;
use sluice_base::sys::net::interface as nic;
use sluice_base::sys::net::steering::{Astray, FlowRule, astray_from};
use sluice_base::sys::xdp::added_queues::adds_queues;
use sluice_base::sys::xdp::drivers::{follows_rss_table, has_fixed_queues};
use sluice_base::units::counted;
use sluice_runtime::config::{self, Config, Interface, Through};

use super::steering::flows;

/// More receive queues than any device has. A larger number in a captured host is wrong.
pub(super) const QUEUES_MAX: u32 = 1 << 16;

/// What a NIC reports about its choice of a queue. A list is empty if the driver does not report it.
pub struct QueueChoice {
    /// The kernel's name of the interface, which ethtool needs.
    pub name: String,
    pub driver: String,
    pub is_up: bool,
    pub table: Vec<u32>,
    pub rules: Vec<FlowRule>,
    pub channels: Option<Channels>,
}

impl QueueChoice {
    /// Asks the kernel. Needs no privilege.
    pub fn of(interface: &nic::Interface) -> QueueChoice {
        QueueChoice {
            name: interface.name.clone(),
            driver: interface.driver(),
            is_up: interface.up,
            table: interface.indirection().unwrap_or_default(),
            rules: interface.flow_rules().unwrap_or_default(),
            channels: interface.channels().ok(),
        }
    }

    /// Whether `ethtool -X` decides the queues of a capture.
    pub fn has_table(&self) -> bool {
        !self.table.is_empty() && follows_rss_table(&self.driver)
    }

    /// The command after which the NIC's hash uses only so many queues.
    fn narrowing(&self, queues: u32) -> Option<String> {
        if self.has_table() {
            return Some(format!("ethtool -X {} equal {queues}", self.name));
        }
        let channels = self.channels?;
        let is_settable = !has_fixed_queues(&self.driver) && !adds_queues(&self.driver, channels.combined_max);
        is_settable.then(|| format!("ethtool -L {} {} {queues}", self.name, channel_word(&channels)))
    }

    /// The first rule that can match a frame of the group.
    fn first_rule(&self, group: SocketAddr) -> Option<FlowRule> {
        match astray_from(&self.rules, group, |_| false)? {
            Astray::By(rule) => Some(rule),
            Astray::NoRule => None,
        }
    }

    /// The queues of a group without a rule. igb fills its table only when the link is first set up (`igb_setup_mrqc`).
    fn hashed(&self, sockets: u32) -> BTreeSet<u32> {
        match self.has_table() && self.is_up {
            true => self.table.iter().copied().collect(),
            false => (0..sockets).collect(),
        }
    }
}

/// The word of `ethtool -L` for a driver's receive queues.
pub(crate) fn channel_word(channels: &Channels) -> &'static str {
    if channels.combined_max == 0 && channels.rx_max > 0 { "rx" } else { "combined" }
}

/// The number of queues that the NIC's hash should use: a group needs only one, and so does a core.
pub fn useful_queues(config: &Config, section: &Interface) -> u32 {
    flows(config, section).len().min(section.cores.len()).max(1) as u32
}

/// The time for which a ring takes frames while its core does not run, at the rate for which the default is made.
pub fn lasts(ring: u32) -> String {
    const FRAMES_PER_MS: f64 = 400.0;
    format!("a ring of {ring} frames lasts {:.0} ms at 400,000 frames a second", f64::from(ring) / FRAMES_PER_MS)
}

/// The queues of one interface that can get frames of its groups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reach {
    sockets: u32,
    /// Never empty.
    reached: BTreeSet<u32>,
}

impl Reach {
    /// Each of so many queues.
    pub fn all(sockets: u32) -> Reach {
        let sockets = sockets.clamp(1, QUEUES_MAX);
        Reach { sockets, reached: (0..sockets).collect() }
    }

    /// For an interface whose first `sockets` queues have a socket. libpcap has one socket for all queues.
    pub fn of(config: &Config, section: &Interface, sockets: u32, choice: &QueueChoice) -> Reach {
        let all = Reach::all(if section.through == Through::Libpcap { 1 } else { sockets });
        let rules = first_rules(config, section, choice);
        // A partial rule can name an RSS context, which has a table of its own (`FLOW_RSS`, linux/ethtool.h).
        if rules.iter().flatten().any(|rule| rule.partial) {
            return all;
        }
        // A rule without address and port, such as one for a MAC address, may match any group.
        let unread = choice.rules.iter().filter(|rule| !rule.udp && rule.address.is_none());
        let mut reached: BTreeSet<u32> = rules.iter().flatten().chain(unread).filter_map(|rule| rule.queue).collect();
        if rules.is_empty() || rules.contains(&None) {
            reached.extend(choice.hashed(all.sockets));
        }
        reached.retain(|queue| *queue < all.sockets);
        if reached.is_empty() { all } else { Reach { reached, ..all } }
    }

    pub fn count(&self) -> u32 {
        self.reached.len() as u32
    }

    pub fn contains(&self, queue: u32) -> bool {
        self.reached.contains(&queue)
    }
}

fn first_rules(config: &Config, section: &Interface, choice: &QueueChoice) -> Vec<Option<FlowRule>> {
    flows(config, section).iter().map(|flow| choice.first_rule(flow.group)).collect()
}

/// Rings that are short, because the NIC can use more queues than the capture needs.
pub struct ShortRings {
    pub seen: String,
    /// `None` if only the key `ring` helps.
    pub command: Option<String>,
    /// The length that the rings could have.
    pub ring: u32,
}

/// `None` if the file sets `ring`, or if each queue beyond the useful ones has a rule that sends frames to it.
pub fn short_rings(config: &Config, section: &Interface, sockets: u32, choice: &QueueChoice) -> Option<ShortRings> {
    let reach = Reach::of(config, section, sockets, choice);
    let useful = useful_queues(config, section);
    let [now, ring] = [reach.count(), useful].map(|queues| config::sized(config, section, queues).ring);
    let rules = first_rules(config, section, choice);
    let is_partial = rules.iter().flatten().any(|rule| rule.partial);
    let is_wide = rules.contains(&None) && choice.hashed(reach.sockets).len() > useful as usize;
    (now < ring && (is_partial || is_wide)).then(|| ShortRings {
        seen: format!(
            "{} can arrive on any of {} receive queues, which share the buffer, so {}",
            counted(rules.len() as u64, "group"),
            reach.count(),
            lasts(now)
        ),
        command: choice.narrowing(useful).filter(|_| !is_partial),
        ring,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::needs::{Kind, Link, Links, memory, total};

    fn config(keys: &str) -> Config {
        let text = format!(
            "[[interface]]\nname = \"eth1\"\ncores = [\"c\"]\n{keys}\n[[feed]]\nname = \"f\"\nprotocol = \"opra\"\ncore = \"c\"\n\
             side = [{{ name = \"A\", interface = \"eth1\", groups = [\"239.0.0.1:1\", \"239.0.0.2:1\"] }}]"
        );
        config::parse(&text).expect("parses")
    }

    fn card(driver: &str, table: &[u32], rules: &[FlowRule]) -> QueueChoice {
        QueueChoice {
            name: "eth1".into(),
            driver: driver.into(),
            is_up: true,
            table: table.into(),
            rules: rules.into(),
            channels: Some(Channels { rx_max: 0, combined_max: 8, rx: 0, combined: 4 }),
        }
    }

    fn rule(last: u8, queue: u32) -> FlowRule {
        let address = Some([239, 0, 0, last].into());
        FlowRule { location: last.into(), udp: true, address, port: Some(1), queue: Some(queue), partial: false }
    }

    #[test]
    fn rules_and_the_table_decide_the_queues_and_the_remedy() {
        let config = config("");
        let all = &[0, 1, 2, 3][..];
        let mac = FlowRule { queue: Some(1), partial: true, ..FlowRule::default() };
        for (choice, reached, remedy) in [
            (card("ice", &[2, 2], &[]), &[2][..], ""),
            (card("sfc", all, &[]), all, "ethtool -X eth1 equal 1"),
            (card("ice", &[2], &[rule(1, 3), rule(9, 0)]), &[2, 3], ""),
            (card("ice", all, &[rule(1, 3), rule(2, 1)]), &[1, 3], ""),
            (card("ice", &[2], &[FlowRule { partial: true, ..rule(1, 3) }]), all, "ring"),
            (card("ice", &[7], &[]), all, ""),
            (card("igc", &[2], &[mac]), &[1, 2], ""),
            (QueueChoice { is_up: false, ..card("igb", &[0], &[]) }, all, "ethtool -X eth1 equal 1"),
            (card("ixgbe", &[0], &[]), all, "ethtool -L eth1 combined 1"),
            (card("vmxnet3", &[0], &[]), all, "ring"),
            (card("virtio_net", &[], &[]), all, "ring"),
        ] {
            let reach = Reach::of(&config, &config.interfaces[0], 4, &choice);
            let short = short_rings(&config, &config.interfaces[0], 4, &choice);
            let named = short.map_or(String::new(), |short| short.command.unwrap_or("ring".into()));
            assert_eq!((&Vec::from_iter(reach.reached)[..], &named[..]), (reached, remedy), "{}", choice.driver);
        }
    }

    #[test]
    fn a_narrow_table_needs_no_more_memory_and_a_given_ring_is_for_each_queue() {
        let locked = |keys, queues, table: &[u32]| {
            let config = config(keys);
            let reach = Reach::of(&config, &config.interfaces[0], queues, &card("ice", table, &[]));
            let links = Links::from_iter([("eth1".into(), Link { queues, mtu: 1_500 })]);
            total(&memory(&config, &links.with_reach([("eth1".into(), reach)])), |kind| kind == Kind::Locked)
        };
        for queues in 2..=64 {
            assert!(locked("", queues, &[1]) < locked("", queues, &[]), "{queues} queues");
        }
        assert_eq!(locked("ring = 8192", 8, &[1]), locked("ring = 8192", 8, &[]));
    }
}
