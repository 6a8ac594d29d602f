//! The rate that a layout can take: arithmetic from measured costs.

use std::collections::{BTreeMap, BTreeSet};

use sluice_capture::packet_cost::{self, AssumedPacket};
use sluice_host::needs::steering::{self, Flow};
use sluice_host::needs::{Links, compressor};
use sluice_runtime::config::{Config, Feed, Interface, Record, Store};
use sluice_runtime::metrics::fields::counted;

use super::cost;

/// The costs were measured with so many sides.
const MEASURED_SIDES: f64 = 2.0;
/// The time that raw records add on the arbiter's core.
const RAW: u32 = cost::WITH_RAW.saturating_sub(cost::TOGETHER);

/// The traffic of [`cost::LATE_LINE_FACTOR`].
const LATE_LINE: &str = "side A lacks one packet in 1,000, and side B is 2,000 packets late";

/// The highest rates of a layout, in million packets a second of all sides together.
pub(crate) struct Limits {
    pub clean: f64,
    /// `None` if no live feed has a second side.
    pub late_line: Option<f64>,
}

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

/// The steps of one packet, with their cores and costs. The arbiter takes `factor` times as long as with clean lines.
fn steps<'a>(config: &'a Config, flow: &Flow<'a>, queue_core: &'a str, factor: f64) -> Vec<(&'a str, Role, f64)> {
    let Flow { feed, core, .. } = *flow;
    let packet = AssumedPacket::of(feed.protocol.name());
    let (queue, arbiter) = match queue_core == core {
        true => (cost::XDP, packet.capture_ns()),
        false => (cost::XDP + cost::QUEUE, packet.scaled_by_time(cost::ARBITER)),
    };
    let factor = if feed.sides.len() > 1 { factor } else { 1.0 };
    let mut steps = vec![(queue_core, Role::Queue, queue.into()), (core, Role::Arbiter, factor * f64::from(arbiter))];
    if let Some(store) = config.stores.iter().find(|store| feed.store.as_ref() == Some(&store.name)) {
        // The arbiter's core fills the blocks, also for a store on another core.
        let has_raw = feed.record != Record::Merged;
        steps.extend(has_raw.then_some((core, Role::Arbiter, packet.scaled_by_time(RAW).into())));
        steps.push(match store.core.is_empty() || store.core == core {
            true => (core, Role::Store, 0.0),
            false => (&store.core, Role::Store, packet.scaled_by_bytes(cost::STORE).into()),
        });
    }
    if feed.publish.is_some() {
        // Only the first copy of a message is published. The link to `publish_core` costs about as much as a ring.
        let ns = f64::from(packet.publish_ns()) * MEASURED_SIDES / feed.sides.len() as f64;
        steps.extend([core].into_iter().chain(feed.publish_core.as_deref()).map(|core| (core, Role::Publish, ns)));
    }
    steps
}

/// The load of each core, and the number of all packets. The groups are on the queues that `sluice steer` gives them.
fn loads(config: &Config, factor: f64, queues: impl Fn(&Interface) -> u32) -> (BTreeMap<&str, Load>, usize) {
    let (mut loads, mut packets) = (BTreeMap::<&str, Load>::new(), 0);
    for interface in &config.interfaces {
        let placed = steering::place(config, interface, queues(interface));
        let queue_of: BTreeMap<_, _> = placed.iter().map(|one| (one.flow.group, one.queue)).collect();
        for flow in steering::flows(config, interface) {
            for (core, role, ns) in steps(config, &flow, steering::core_of(interface, queue_of[&flow.group]), factor) {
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

/// As [`loads`], with the queues of this host.
fn loads_here(config: &Config, factor: f64) -> (BTreeMap<&str, Load>, usize) {
    let links = Links::here(config);
    loads(config, factor, |interface| match links.knows_queues(interface) {
        true => links.queues(interface) as u32,
        false => interface.cores.len() as u32,
    })
}

/// The rate is 0 without a live feed.
pub(crate) fn limits(config: &Config) -> Limits {
    let million = |factor| {
        let (loads, packets) = loads_here(config, factor);
        loads.values().map(|load| load.ns).max_by(f64::total_cmp).map_or(0.0, |most_ns| packets as f64 * 1e3 / most_ns)
    };
    let has_two_sides = config.feeds.iter().any(|feed| !feed.is_files() && feed.sides.len() > 1);
    Limits { clean: million(1.0), late_line: has_two_sides.then(|| million(cost::LATE_LINE_FACTOR)) }
}

/// The section `rate`. It is empty without a live feed.
pub(super) fn rate(config: &Config) -> Vec<String> {
    let (loads, packets) = loads_here(config, 1.0);
    let busy: Vec<(&str, &Load)> =
        config.cores.iter().filter_map(|core| Some((core.name.as_str(), loads.get(core.name.as_str())?))).collect();
    let Some(most_ns) = busy.iter().map(|(_, load)| load.ns).max_by(f64::total_cmp) else { return Vec::new() };
    let mut lines: Vec<String> = busy.iter().map(|(core, load)| line(core, load, packets, most_ns)).collect();
    let full: Vec<&str> = busy.iter().filter(|(_, load)| most_ns - load.ns < 0.5).map(|(core, _)| *core).collect();
    let others = match full.len() - 1 {
        0 => String::new(),
        more => format!(" and {}", counted(more as u64, "more core")),
    };
    let Limits { clean, late_line } = limits(config);
    lines.push(format!(
        "at most {clean:.1} million packets/s, all sides together; the limit is core {}{others}",
        full[0]
    ));
    lines.extend(
        late_line.map(|million| format!("{million:.1} million packets/s with a late, lossy side: {LATE_LINE}")),
    );
    lines.extend(compressor::stores(config).filter_map(|store| compressor_line(config, store)));
    for feed in config.feeds.iter().filter(|feed| !feed.is_files()) {
        lines.push(format!("feed {}: {}", feed.name, AssumedPacket::of(feed.protocol.name()).description()));
    }
    lines.push(
        "this is arithmetic, not a measurement: evenly busy groups, on the queues that sluice steer gives them".into(),
    );
    lines.push("the costs were measured on a virtual machine, without a NIC's driver: see docs/benchmarks.md".into());
    lines.push(format!("the CPU of the benchmark was {}", packet_cost::CPU));
    if cost::CPU != packet_cost::CPU {
        lines.push(format!("XDP, raw records, links between cores and compression were measured on {}", cost::CPU));
    }
    if config.feeds.iter().any(|feed| has_other_work(config, feed)) {
        lines.push("IPv6 and a store for several cores take more time than these costs".into());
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

/// The rate above which a live store grows faster. It is no limit of the capture.
fn compressor_line(config: &Config, store: &Store) -> Option<String> {
    let feeds = config.feeds.iter().filter(|feed| !feed.is_files() && feed.store.as_ref() == Some(&store.name));
    let ns = |feed: &Feed| {
        let packet = AssumedPacket::of(feed.protocol.name());
        let messages = f64::from(packet.scaled_by_bytes(cost::ZSTD)) * MEASURED_SIDES / feed.sides.len() as f64;
        let raw = if feed.record == Record::Merged { 0 } else { cost::ZSTD_WITH_RAW.saturating_sub(cost::ZSTD) };
        messages + f64::from(packet.scaled_by_bytes(raw))
    };
    let million = 1e3 / feeds.map(ns).max_by(f64::total_cmp)?;
    let Store { name, zstd, .. } = store;
    let slower = if *zstd > 1 { format!("; its level {zstd} is slower") } else { String::new() };
    let cpus = if compressor::threads_max(config, store) > 1 { "on each free CPU" } else { "with a free CPU" };
    Some(format!("store {name}: {cpus}, zstd = 1 compresses up to {million:.1} million packets/s{slower}"))
}

fn has_other_work(config: &Config, feed: &Feed) -> bool {
    let is_shared = config.feeds.iter().any(|other| other.store == feed.store && other.core != feed.core);
    let has_ipv6 = feed.sides.iter().flat_map(|side| &side.groups).any(|group| group.starts_with('['));
    has_ipv6 || (feed.store.is_some() && is_shared)
}

#[cfg(test)]
mod tests {
    use sluice_runtime::config::parse;

    use super::cost::*;
    use super::*;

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
        let (loads, packets) = loads(&config, 1.0, |interface| interface.cores.len() as u32);
        assert_eq!(packets, 8);
        loads.into_iter().map(|(core, load)| (core.into(), load.ns.round() as u32)).collect()
    }

    #[test]
    fn each_step_counts_for_its_core() {
        let packet = AssumedPacket::of("opra");
        let [together, publish] = [packet.capture_ns(), packet.publish_ns()];
        let [arbiter, raw] = [ARBITER, RAW].map(|ns| packet.scaled_by_time(ns));
        let store = packet.scaled_by_bytes(STORE);

        let named = |times: &[(&str, u32)]| Vec::from_iter(times.iter().map(|(core, ns)| (core.to_string(), *ns)));
        let (both, parts, half) = ("[\"x\", \"y\"]", "cores = [\"x\", \"y\"]", 4 * (XDP + together));
        assert_eq!(times("[\"x\"]", "core = \"x\"", ", core = \"x\""), named(&[("x", 2 * half)]));
        assert_eq!(times(both, parts, ""), named(&[("x", half), ("y", half)]));
        assert_eq!(times("[\"x\"]", parts, ""), named(&[("x", half + 4 * (XDP + QUEUE)), ("y", 4 * arbiter)]));
        let apart = [("s", 8 * store), ("x", 4 * (XDP + QUEUE)), ("y", 4 * (XDP + QUEUE)), ("z", 8 * arbiter)];
        assert_eq!(times(both, "core = \"z\"", ", core = \"s\""), named(&apart));
        let store_apart = [("s", 8 * store), ("x", 8 * (XDP + together))];
        assert_eq!(times("[\"x\"]", "core = \"x\"", ", core = \"s\""), named(&store_apart));
        let compressed = [("s", 8 * store), ("x", 8 * (XDP + together + raw))];
        assert_eq!(times("[\"x\"]", "core = \"x\"\nrecord = \"both\"", ", core = \"s\", zstd = 1"), named(&compressed));
        let one_ring = format!("{parts}\npublish = \"/r\"\npublish_core = \"p\"");
        let published = [("p", 8 * publish), ("x", half + 4 * publish), ("y", half + 4 * publish)];
        assert_eq!(times(both, &one_ring, ""), named(&published));
    }
}
