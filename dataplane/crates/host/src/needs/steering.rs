//! The receive queue that each group should have: one on the core of its arbiter. Also finds the groups that a NIC sends elsewhere.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use sluice_base::sys::net::steering::{self, Astray, FlowRule, RuleKind};
use sluice_base::units::counted;
use sluice_runtime::config::{self, Config, Feed, Interface};

/// One group of one side.
pub struct Flow<'a> {
    pub group: SocketAddr,
    pub feed: &'a Feed,
    /// The core of its arbiter.
    pub core: &'a str,
}

/// The groups of an interface, in the order of the file.
pub fn flows<'a>(config: &'a Config, interface: &Interface) -> Vec<Flow<'a>> {
    let mut flows = Vec::new();
    for feed in &config.feeds {
        for side in feed.sides.iter().filter(|side| side.interface.as_ref() == Some(&interface.name)) {
            for (place, text) in side.groups.iter().enumerate() {
                // A wrong file can have both `core` and `cores`.
                let core = feed.arbiter_cores().get(feed.part_of(place)).unwrap_or(&feed.core);
                flows.extend(config::group(text).map(|group| Flow { group, feed, core }));
            }
        }
    }
    flows
}

/// The core that serves a queue.
pub fn core_of(interface: &Interface, queue: u32) -> &str {
    interface.cores.get(queue as usize % interface.cores.len().max(1)).map_or("", String::as_str)
}

/// A group with the queue that it should have.
pub struct Placed<'a> {
    pub flow: Flow<'a>,
    pub queue: u32,
    /// Whether the arbiter's core serves this queue. If not, it serves no queue of the interface.
    pub is_local: bool,
}

/// A queue for each address and port, in their order. A group gets the emptiest queue of its arbiter's core. The groups of a core
/// without a queue then get the emptiest of all queues. Feeds can share a group on different VLANs: the first feed decides.
pub fn place<'a>(config: &'a Config, interface: &Interface, queues: u32) -> Vec<Placed<'a>> {
    let mut by_group = BTreeMap::new();
    for flow in flows(config, interface) {
        by_group.entry(flow.group).or_insert(Placed { flow, queue: 0, is_local: false });
    }
    let mut placed: Vec<Placed<'a>> = by_group.into_values().collect();
    let mut groups_of: BTreeMap<u32, usize> = BTreeMap::new();
    // More queues than this cannot get a group.
    let queues = queues.min((placed.len() * interface.cores.len().max(1)) as u32);
    for is_local in [true, false] {
        for one in placed.iter_mut().filter(|one| !one.is_local) {
            let allowed = (0..queues).filter(|queue| !is_local || core_of(interface, *queue) == one.flow.core);
            if let Some(queue) = allowed.min_by_key(|queue| groups_of.get(queue).copied().unwrap_or(0)) {
                *groups_of.entry(queue).or_default() += 1;
                (one.queue, one.is_local) = (queue, is_local);
            }
        }
    }
    placed
}

/// A reason why frames arrive on another core than that of their arbiter.
#[derive(PartialEq, Eq, Debug)]
pub struct Detour {
    pub seen: String,
    pub remedy: Remedy,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Remedy {
    /// The commands of `sluice steer`.
    Steer,
    /// A text for the user.
    Advice(String),
}

/// The parts whose core serves no queue of the interface. A feed with one core may have that core for its arbiter alone.
pub fn parts_without_queue(interface: &Interface, placed: &[Placed<'_>]) -> Option<Detour> {
    let remote = || placed.iter().filter(|one| !one.is_local && one.flow.feed.arbiter_cores().len() > 1);
    let Flow { feed, core, .. } = remote().next()?.flow;
    let (groups, cores) = (counted(remote().count() as u64, "group"), feed.arbiter_cores().len());
    Some(Detour {
        seen: format!("core \"{core}\" of feed \"{}\" serves no queue, so other cores pass on {groups}", feed.name),
        remedy: Remedy::Advice(format!(
            "give the interface the cores of the feed, and at least {cores} queues (ethtool -L {} combined {cores})",
            interface.name
        )),
    })
}

/// Every detour on an interface with `queues` sockets. `rules` is `None` if the driver has no rules.
pub fn detours(
    config: &Config,
    interface: &Interface,
    queues: u32,
    driver: &str,
    rules: Option<&[FlowRule]>,
) -> Vec<Detour> {
    let placed = place(config, interface, queues);
    let mut found = Vec::from_iter(parts_without_queue(interface, &placed));
    let (mut wrong, mut hashed, mut unsteerable) = (Vec::new(), Vec::new(), Vec::new());
    let serves_all =
        |core: &str| (0..queues.min(interface.cores.len() as u32)).all(|at| core_of(interface, at) == core);
    for Placed { flow, .. } in placed.iter().filter(|one| one.is_local && !serves_all(one.flow.core)) {
        // Other checks report the rules that lose frames.
        let is_right = |queue| queue >= queues || core_of(interface, queue) == flow.core;
        match steering::astray_from(rules.unwrap_or_default(), flow.group, is_right) {
            Some(Astray::By(FlowRule { location, queue: Some(queue), .. })) => wrong.push((flow, location, queue)),
            Some(Astray::NoRule) if flow.feed.arbiter_cores().len() > 1 => {
                match rules.ok_or(steering::NO_RULES).and_then(|_| RuleKind::of(driver, flow.group)) {
                    Ok(RuleKind::AddressAndPort) => hashed.push(flow.group),
                    // A `FlowRule` has no MAC address, so such a rule may exist.
                    Ok(RuleKind::Mac) => {}
                    Err(reason) => unsteerable.push(reason),
                }
            }
            _ => {}
        }
    }
    let more = |count: usize| match count {
        1 => String::new(),
        _ => format!(" (and {})", counted(count as u64 - 1, "more group")),
    };
    if let Some((Flow { group, core, .. }, location, queue)) = wrong.first() {
        let (other, more) = (core_of(interface, *queue), more(wrong.len()));
        let seen = format!(
            "rule {location} sends {group} to queue {queue} on core \"{other}\", but its arbiter is on \"{core}\"{more}"
        );
        found.push(Detour { seen, remedy: Remedy::Steer });
    }
    if let Some(group) = hashed.first() {
        let seen = format!("no rule sends {group}{} to the core of its arbiter", more(hashed.len()));
        found.push(Detour { seen, remedy: Remedy::Steer });
    }
    if let Some(reason) = unsteerable.first() {
        let seen = format!("{} can arrive on any core, because {reason}", counted(unsteerable.len() as u64, "group"));
        let advice = "the cores pass such frames on, which takes more CPU time; for the full rate use a NIC with rules";
        found.push(Detour { seen, remedy: Remedy::Advice(advice.into()) });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Side B has its groups in falling order, and its interface has the cores in another order.
    fn config(feed_cores: &str) -> Config {
        let text = format!(
            r#"interface = [{{ name = "a", cores = ["x", "y"] }}, {{ name = "b", cores = ["y", "x"] }}]
            [[feed]]
            name = "f"
            protocol = "opra"
            {feed_cores}
            side = [
                {{ name = "A", interface = "a", groups = ["239.0.0.1:1", "239.0.0.2:1", "239.0.0.3:1"] }},
                {{ name = "B", interface = "b", groups = ["239.0.1.9:1", "239.0.1.8:1", "239.0.1.7:1"] }},
            ]"#
        );
        config::parse(&text).expect("parses")
    }

    fn queues(config: &Config, interface: usize, queues: u32) -> Vec<(u32, bool)> {
        place(config, &config.interfaces[interface], queues).iter().map(|one| (one.queue, one.is_local)).collect()
    }

    #[test]
    fn both_sides_of_a_channel_get_a_queue_of_its_core() {
        let parts = config("cores = [\"x\", \"y\"]");
        assert_eq!(queues(&parts, 0, 4), [(0, true), (1, true), (2, true)]);
        assert_eq!(queues(&parts, 1, 4), [(1, true), (0, true), (3, true)]);
        assert_eq!(queues(&parts, 0, 1), [(0, true), (0, false), (0, true)]);
        assert_eq!(queues(&config("core = \"y\""), 0, 4), [(1, true), (3, true), (1, true)]);
        assert_eq!(queues(&config("core = \"z\""), 0, 2), [(0, false), (1, false), (0, false)]);
    }

    fn rule(location: u32, last: u8, queue: u32) -> FlowRule {
        let address = Some([239, 0, 0, last].into());
        FlowRule { location, udp: true, address, port: Some(1), queue: Some(queue), partial: false }
    }

    #[test]
    fn each_cause_of_a_detour_is_named() {
        let seen = |config: &Config, queues, driver, rules: Option<&[FlowRule]>| {
            let found = detours(config, &config.interfaces[0], queues, driver, rules);
            found.into_iter().map(|detour| detour.seen).collect::<Vec<_>>().join("; ")
        };
        let (parts, plain) = (config("cores = [\"x\", \"y\"]"), config("core = \"x\""));
        let right = [rule(1, 1, 2), rule(2, 2, 3), rule(3, 3, 2)];
        assert_eq!(seen(&parts, 4, "ice", Some(&right)), "");
        let wrong = "rule 2 sends 239.0.0.2:1 to queue 3 on core \"y\", but its arbiter is on \"x\"";
        assert_eq!(seen(&plain, 4, "ice", Some(&right)), wrong);
        let missing = "no rule sends 239.0.0.2:1 (and 1 more group) to the core of its arbiter";
        assert_eq!(seen(&parts, 4, "ice", Some(&right[..1])), missing);
        assert_eq!(seen(&plain, 4, "ice", Some(&[])), "", "one core for the arbiter needs no rules");
        assert!(seen(&parts, 4, "igb", Some(&[])).starts_with("3 groups can arrive on any core, because igb"));
        assert!(seen(&parts, 4, "veth", None).ends_with(steering::NO_RULES));
        let remote = "core \"y\" of feed \"f\" serves no queue, so other cores pass on 1 group";
        assert_eq!(seen(&parts, 1, "veth", None), remote);
    }
}
