//! The rate that a layout can take: arithmetic from measured costs.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::{Config, Feed, Interface};
use crate::metrics::fields::counted;
use crate::needs::Links;
use crate::needs::steering::{self, Flow};

/// CPU time in ns. docs/sizes.md has the same table, and a test compares the two.
///
/// The first five are for a packet of any side: `cargo xtask bench ab OLD NEW --part capture`, real frames on a tap device, AMD EPYC.
mod cost {
    /// The XDP program.
    pub const XDP: u32 = 130;
    /// Queue, arbiter and store on one core, in a lane.
    pub const TOGETHER: u32 = 158;
    /// Each of them without a lane.
    pub const QUEUE: u32 = 216;
    pub const ARBITER: u32 = 181;
    pub const STORE: u32 = 120;
    /// Publishing, for a message: the difference of a core with and without `publish`.
    pub const PUBLISH: u32 = 38;
}

/// Messages in a packet: IEX's sample of TOPS has 1.7.
const MESSAGES_PER_PACKET: f64 = 2.0;

/// The workers of the capture, in the order of a packet's way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Queue,
    Arbiter,
    Publish,
    Store,
}

/// The work of one core while each group of each side brings one packet.
#[derive(Default)]
struct Load {
    roles: BTreeSet<Role>,
    /// The packets that it works on, by their number among all.
    packets: BTreeSet<usize>,
    ns: f64,
}

/// The steps of one packet, with their cores and costs.
fn steps<'a>(config: &'a Config, flow: &Flow<'a>, queue_core: &'a str) -> Vec<(&'a str, Role, f64)> {
    let Flow { feed, core, .. } = *flow;
    let store = config.stores.iter().find(|store| feed.store.as_ref() == Some(&store.name));
    let store_core = store.map(|store| if store.core.is_empty() { core } else { &store.core });
    let (queue, arbiter, store) = match queue_core == core && store_core.is_none_or(|it| it == core) {
        true => (cost::XDP, cost::TOGETHER, 0),
        false => (cost::XDP + cost::QUEUE, cost::ARBITER, cost::STORE),
    };
    let mut steps = vec![(queue_core, Role::Queue, queue.into()), (core, Role::Arbiter, arbiter.into())];
    steps.extend(store_core.map(|core| (core, Role::Store, store.into())));
    if feed.publish.is_some() {
        // Only the first copy of a message is published. The link to `publish_core` costs about as much as a ring.
        let ns = f64::from(cost::PUBLISH) * MESSAGES_PER_PACKET / feed.sides.len() as f64;
        steps.extend([core].into_iter().chain(feed.publish_core.as_deref()).map(|core| (core, Role::Publish, ns)));
    }
    steps
}

/// The load of each core, and the number of all packets. The groups are on the queues that `sluice steer` gives them.
fn loads(config: &Config, queues: impl Fn(&Interface) -> u32) -> (BTreeMap<&str, Load>, usize) {
    let (mut loads, mut packets) = (BTreeMap::<&str, Load>::new(), 0);
    for interface in &config.interfaces {
        let placed = steering::place(config, interface, queues(interface));
        let queue_of: BTreeMap<_, _> = placed.iter().map(|one| (one.flow.group, one.queue)).collect();
        for flow in steering::flows(config, interface) {
            for (core, role, ns) in steps(config, &flow, steering::core_of(interface, queue_of[&flow.group])) {
                let load = loads.entry(core).or_default();
                load.roles.insert(role);
                load.packets.insert(packets);
                load.ns += ns;
            }
            packets += 1;
        }
    }
    (loads, packets)
}

/// The section `rate`. It is empty without a live feed.
pub(super) fn rate(config: &Config) -> Vec<String> {
    let links = Links::here(config);
    let (loads, packets) = loads(config, |interface| match links.knows_queues(interface) {
        true => links.queues(interface) as u32,
        false => interface.cores.len() as u32,
    });
    let busy: Vec<(&str, &Load)> =
        config.cores.iter().filter_map(|core| Some((core.name.as_str(), loads.get(core.name.as_str())?))).collect();
    let Some(most_ns) = busy.iter().map(|(_, load)| load.ns).max_by(f64::total_cmp) else { return Vec::new() };
    let mut lines: Vec<String> = busy.iter().map(|(core, load)| line(core, load, packets, most_ns)).collect();
    let full: Vec<&str> = busy.iter().filter(|(_, load)| most_ns - load.ns < 0.5).map(|(core, _)| *core).collect();
    let others = match full.len() - 1 {
        0 => String::new(),
        more => format!(" and {}", counted(more as u64, "more core")),
    };
    let million = packets as f64 * 1e3 / most_ns;
    lines.push(format!(
        "at most {million:.1} million packets/s, all sides together; the limit is core {}{others}",
        full[0]
    ));
    lines.push(
        "this is arithmetic, not a measurement: evenly busy groups, on the queues that sluice steer gives them".into(),
    );
    lines.push("the costs were measured on a virtual machine, without a NIC's driver: see docs/sizes.md".into());
    if config.feeds.iter().any(|feed| has_other_work(config, feed)) {
        lines.push("raw frames and zstd take more time, which is not in these costs".into());
    }
    lines
}

fn line(core: &str, load: &Load, packets: usize, most_ns: f64) -> String {
    let word = |role: &Role| match role {
        Role::Queue => "XDP, queue",
        Role::Arbiter => "arbiter",
        Role::Publish => "publish",
        Role::Store => "store",
    };
    let (roles, own) = (load.roles.iter().map(word).collect::<Vec<_>>().join(", "), load.packets.len());
    let (ns, percent) = (load.ns / own as f64, 100.0 * load.ns / most_ns);
    format!(
        "core {core}: {roles}: {ns:.0} ns a packet, for {own} of {packets} groups; {percent:.0} % busy at the limit"
    )
}

fn has_other_work(config: &Config, feed: &Feed) -> bool {
    let store = config.stores.iter().find(|store| feed.store.as_ref() == Some(&store.name));
    store.is_some_and(|store| store.zstd != 0 || feed.record != crate::config::Record::Merged)
}

#[cfg(test)]
mod tests {
    use super::cost::*;
    use super::*;
    use crate::config::parse;

    /// The time of each core while 8 packets arrive: 4 channels on two sides.
    fn times(queue_cores: &str, feed: &str, store: &str) -> Vec<(String, u32)> {
        let groups: Vec<String> = (1..=4).map(|last| format!("239.0.0.{last}:1")).collect();
        let text = format!(
            r#"interface = [{{ name = "a", cores = {queue_cores} }}, {{ name = "b", cores = {queue_cores} }}]
            store = [{{ name = "s", path = "/s"{store} }}]
            [[feed]]
            name = "f"
            protocol = "opra"
            store = "s"
            side = [{{ name = "A", interface = "a", groups = {groups:?} }}, {{ name = "B", interface = "b", groups = {groups:?} }}]
            {feed}"#
        );
        let config = parse(&text).expect("parses");
        let (loads, packets) = loads(&config, |interface| interface.cores.len() as u32);
        assert_eq!(packets, 8);
        loads.into_iter().map(|(core, load)| (core.into(), load.ns.round() as u32)).collect()
    }

    #[test]
    fn each_step_counts_for_its_core() {
        let named = |times: &[(&str, u32)]| Vec::from_iter(times.iter().map(|(core, ns)| (core.to_string(), *ns)));
        let (both, parts, half) = ("[\"x\", \"y\"]", "cores = [\"x\", \"y\"]", 4 * (XDP + TOGETHER));
        assert_eq!(times("[\"x\"]", "core = \"x\"", ", core = \"x\""), named(&[("x", 2 * half)]));
        assert_eq!(times(both, parts, ""), named(&[("x", half), ("y", half)]));
        assert_eq!(
            times("[\"x\"]", parts, ""),
            named(&[("x", half + 4 * (XDP + QUEUE)), ("y", 4 * (ARBITER + STORE))])
        );
        let apart = [("s", 8 * STORE), ("x", 4 * (XDP + QUEUE)), ("y", 4 * (XDP + QUEUE)), ("z", 8 * ARBITER)];
        assert_eq!(times(both, "core = \"z\"", ", core = \"s\""), named(&apart));
        let store_apart = [("s", 8 * STORE), ("x", 8 * (XDP + QUEUE + ARBITER))];
        assert_eq!(times("[\"x\"]", "core = \"x\"", ", core = \"s\""), named(&store_apart));
        let one_ring = format!("{parts}\npublish = \"/r\"\npublish_core = \"p\"");
        let published = [("p", 8 * PUBLISH), ("x", half + 4 * PUBLISH), ("y", half + 4 * PUBLISH)];
        assert_eq!(times(both, &one_ring, ""), named(&published));
    }

    /// After a change of the costs, the message of this test has the new rows.
    #[test]
    fn the_sizing_page_follows_from_the_costs() {
        let page = include_str!("../../../../docs/sizes.md");
        let packet = XDP + TOGETHER;
        let (million, cores) = (1e3 / f64::from(packet), (60 * packet).div_ceil(1_000));
        let rows = [
            format!("| XDP program | {XDP} ns |"),
            format!("| queue, arbiter and store on one core | {TOGETHER} ns |"),
            format!("| otherwise: the queue | {QUEUE} ns |"),
            format!("| otherwise: the arbiter | {ARBITER} ns |"),
            format!("| otherwise: the store | {STORE} ns |"),
            format!("| `publish`, for a message | {PUBLISH} ns |"),
            format!("| a packet | {XDP} + {TOGETHER} | {packet} ns |"),
            format!("| one core | 10⁹ ÷ {packet} | {million:.2} million packets/s |"),
            format!("| 16 cores | 16 × 10⁹ ÷ {packet} | {:.1} million packets/s |", 16.0 * million),
            format!("| cores for 60 million | 60·10⁶ × {packet} ÷ 10⁹ | {cores} |"),
        ];
        let missing: Vec<String> = rows.into_iter().filter(|row| !page.contains(row)).collect();
        assert!(missing.is_empty(), "sizes.md lacks these rows:\n{}", missing.join("\n"));
    }
}
