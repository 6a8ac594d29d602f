//! Warnings about a complete file, with which `run` can start: cores without work, keys without effect, groups that are used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::Findings;
use super::shared::control_port;
use crate::config::capture::side::{Side, SourceKind};
use crate::config::capture::{Feed, Idle, Stamp, Through};
use crate::config::finding::Finding;
use crate::config::listen::port::needless_insecure;
use crate::config::root::Config;

/// All warnings about a configuration. `cpus` are the CPUs that this process may use. They matter only on the host that the file is for.
pub fn warn_whole(config: &Config, cpus: &[usize]) -> Vec<Finding> {
    let mut warnings = Findings::default();
    warn_cores(config, cpus, &mut warnings);
    warn_capture(config, &mut warnings);
    warn_groups(config, &mut warnings);
    if config.rpc.listen.is_some() && cpus.iter().all(|cpu| config.cores.iter().any(|core| core.cpu == *cpu)) {
        warnings.add(
            "rpc: listen",
            "is given, but each CPU has a core: JSON-RPC is slow and can delay them; leave one CPU free",
        );
    }
    if config.process.group.is_some() && config.process.user.is_none() {
        warnings.add("process: group", "has no effect without user: set the user, or remove it");
    }
    warnings.found.extend(needless_insecure("control", &[control_port(config)]));
    warnings.found
}

/// The cores that workers use.
fn with_work(config: &Config) -> BTreeSet<&str> {
    let mut cores = BTreeSet::new();
    for interface in &config.interfaces {
        let count = match interface.queues {
            0 => interface.cores.len(),
            queues => interface.cores.len().min(queues as usize),
        };
        cores.extend(interface.cores[..count].iter().map(String::as_str));
    }
    for feed in &config.feeds {
        cores.extend(feed.arbiter_cores().iter().map(String::as_str));
        cores.extend(feed.publish_core.as_deref());
        if feed.is_files() {
            cores.extend(feed.sides.first().and_then(|side| side.core.as_deref()));
        }
    }
    cores.extend(config.stores.iter().map(|store| store.core.as_str()));
    cores.extend(config.ring.serves.iter().map(|serve| serve.core.as_str()));
    cores.extend(config.ring.mirrors.iter().map(|mirror| mirror.core.as_str()));
    if let Some(serve) = &config.ledger.serve {
        cores.extend([serve.core.as_str(), serve.source_core()]);
        cores.extend(serve.encoder_cores());
    }
    cores
}

/// Whether a worker uses the core.
pub fn has_work(config: &Config, core: &str) -> bool {
    with_work(config).contains(core)
}

fn warn_cores(config: &Config, cpus: &[usize], warnings: &mut Findings) {
    let used = with_work(config);
    for core in &config.cores {
        if !used.contains(core.name.as_str()) {
            warnings.add(
                format!("core \"{}\"", core.name),
                "has no worker, so it does not start: use it in a section, or remove it",
            );
        }
    }
    let unpinned = config.cores.iter().filter(|core| core.pinned_cpu().is_none() && core.idle == Idle::Spin).count();
    let left = cpus.iter().filter(|cpu| config.cores.iter().all(|core| core.cpu != **cpu)).count() > unpinned;
    let spinning = config.cores.iter().find(|core| core.idle == Idle::Spin && used.contains(core.name.as_str()));
    if let (false, Some(core)) = (left, spinning) {
        warnings.add(
            format!("core \"{}\": idle", core.name),
            format!(
                "is \"spin\", and every CPU of {cpus:?} has a [[core]]: the control thread, the file threads and the kernel's workers have no free CPU; leave one CPU without a core, or use \"park\""
            ),
        );
    }
}

/// The counters and the store name the sides A, B, … by their order. Warns of the first side that has the letter of another one.
fn warn_side_order(feed: &Feed, warnings: &mut Findings) {
    let letters = || ('A'..='Z').take(feed.sides.len()).map(String::from);
    let is_other = |(side, own): &(&Side, String)| {
        letters().any(|letter| letter != *own && letter.eq_ignore_ascii_case(&side.name))
    };
    if let Some((side, own)) = feed.sides.iter().zip(letters()).find(is_other) {
        warnings.add(
            format!("feed \"{}\" side \"{}\": name", feed.name, side.name),
            format!("the counters and the store call this side {own}, by its place in the file: list A first, then B"),
        );
    }
}

fn warn_capture(config: &Config, warnings: &mut Findings) {
    for feed in config.feeds.iter().filter(|feed| feed.is_arena_reduced) {
        let what = "because the default does not fit the ring's file system: set a size, or enlarge the file system (--shm-size)";
        warnings.add(format!("feed \"{}\": publish_arena", feed.name), format!("is {}, {what}", feed.publish_arena));
    }
    for store in &config.stores {
        if store.format == Some(1) {
            let key = format!("store \"{}\": format", store.name);
            warnings.add(key, "is 1, but format 2 is written, which needs readers of 0.7.0 or later: remove the key");
        }
    }
    for interface in &config.interfaces {
        let libpcap = interface.through == Through::Libpcap;
        let of_xdp =
            interface.huge_pages || interface.busy_poll || interface.replace || interface.stamp != Stamp::Software;
        if libpcap && of_xdp {
            warnings.add(
                format!("interface \"{}\": through", interface.name),
                "is \"libpcap\", so huge_pages, busy_poll, replace and stamp have no effect: they need \"af_xdp\"",
            );
        }
        if libpcap && interface.frame_bytes != 0 {
            let key = format!("interface \"{}\": frame_bytes", interface.name);
            warnings.add(key, "has no effect with through = \"libpcap\": remove it");
        }
    }
    for feed in &config.feeds {
        warn_side_order(feed, warnings);
        for side in &feed.sides {
            let keys = match side.source {
                SourceKind::AfXdp => {
                    [("file", side.file.is_some()), ("core", side.core.is_some()), ("trailer", side.trailer.is_some())]
                }
                SourceKind::File => [("interface", side.interface.is_some()), ("", false), ("", false)],
            };
            for (key, _) in keys.iter().filter(|(_, given)| *given) {
                let kind = if side.source == SourceKind::File { "file" } else { "af_xdp" };
                warnings.add(
                    format!("feed \"{}\" side \"{}\": {key}", feed.name, side.name),
                    format!("has no effect, because source is \"{kind}\""),
                );
            }
        }
        let readers: BTreeSet<&str> = feed.sides.iter().filter_map(|side| side.core.as_deref()).collect();
        let first_core = feed.sides.first().and_then(|side| side.core.as_deref());
        if let (true, 2.., Some(first)) = (feed.is_files(), readers.len(), first_core) {
            warnings.add(
                format!("feed \"{}\": side", feed.name),
                format!(
                    "names {} cores, but one worker merges all files, on the first side's \"{first}\"",
                    readers.len()
                ),
            );
        }
    }
}

/// The same group and port in two feeds, or sent and captured by the same process. This is usually a mistake.
fn warn_groups(config: &Config, warnings: &mut Findings) {
    let mut feeds: BTreeMap<SocketAddr, &str> = BTreeMap::new();
    for feed in &config.feeds {
        for group in feed.sides.iter().flat_map(Side::destinations) {
            match feeds.get(&group) {
                Some(other) if *other != feed.name => warnings.add(
                    format!("feed \"{}\": groups", feed.name),
                    format!(
                        "feed \"{other}\" also has {group}, on another interface or VLAN: both would store every message"
                    ),
                ),
                Some(_) => {}
                None => drop(feeds.insert(group, &feed.name)),
            }
        }
    }
    for serve in &config.ring.serves {
        if let Some((group, feed)) = serve.multicast.and_then(|group| Some((group, feeds.get(&group.into())?))) {
            warnings.add(
                format!("ring.serve \"{}\": multicast", serve.name),
                format!("feed \"{feed}\" also captures {group}: set another group or port"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{check, parse};

    const GOOD: &str = r#"
        [[core]]
        name = "c"
        cpu = 0
        [[core]]
        name = "d"
        cpu = 1
        [[interface]]
        name = "eth1"
        cores = ["c"]
        [[feed]]
        name = "x"
        protocol = "iex-tp"
        core = "c"
        store = "one"
        [[feed.side]]
        name = "A"
        interface = "eth1"
        groups = ["239.1.1.1:1"]
        [[store]]
        name = "one"
        path = "/data/one"
        core = "d"
    "#;

    #[test]
    fn what_is_hardly_meant_is_told_and_refused_by_nobody() {
        let cpus = [0, 1, 2];
        assert_eq!(warn_whole(&parse(GOOD).expect("parses"), &cpus), []);
        let more = |text: &str| format!("{GOOD}\n{text}");
        for (text, message) in [
            (more("[[core]]\nname = \"e\"\ncpu = 2"), "core \"e\": has no worker"),
            (
                GOOD.replace("cores = [\"c\"]", "cores = [\"c\"]\nqueues = 1\n[[core]]\nname = \"e\"\ncpu = 2"),
                "core \"e\": has no worker",
            ),
            (
                GOOD.replace("interface = \"eth1\"", "interface = \"eth1\"\nfile = \"/x\""),
                "feed \"x\" side \"A\": file: has no effect, because source is \"af_xdp\"",
            ),
            (more("[process]\ngroup = \"sluice\""), "process: group: has no effect without user"),
            (
                more("[control]\ninsecure = true"),
                "control: insecure: is true, but \"127.0.0.1:9480\" needs no exception",
            ),
            (
                more(
                    "[[ring.serve]]\nname = \"s\"\ncore = \"c\"\nring = \"/r\"\nbind = \"127.0.0.1:1\"\nmulticast = \"239.1.1.1:1\"\ninsecure = true",
                ),
                "ring.serve \"s\": multicast: feed \"x\" also captures 239.1.1.1:1",
            ),
        ] {
            let config = parse(&text).expect("parses");
            assert_eq!(check(&config), [], "{message}");
            let warnings: Vec<String> = warn_whole(&config, &cpus).iter().map(ToString::to_string).collect();
            assert!(warnings.iter().any(|warning| warning.contains(message)), "{message}: {warnings:#?}");
        }
    }

    #[test]
    fn a_core_that_spins_leaves_a_cpu_to_the_rest() {
        let spin = GOOD.replace("cpu = 0", "cpu = 0\nidle = \"spin\"");
        let message = |cpus: &[usize]| warn_whole(&parse(&spin).expect("parses"), cpus).len();
        assert_eq!((message(&[0, 1, 2]), message(&[0, 1])), (0, 1));
    }

    #[test]
    fn the_same_group_in_two_feeds_is_told_once() {
        let two = format!(
            "{GOOD}\n[[interface]]\nname = \"eth2\"\ncores = [\"c\"]\n[[feed]]\nname = \"y\"\nprotocol = \"iex-tp\"\ncore = \"c\"\n\
             [[feed.side]]\nname = \"A\"\ninterface = \"eth2\"\ngroups = [\"239.1.1.1:1\"]"
        );
        let config = parse(&two).expect("parses");
        assert_eq!(check(&config), []);
        let message = warn_whole(&config, &[0, 1, 2]);
        assert!(message.len() == 1 && message[0].what.contains("feed \"x\" also has"), "{message:?}");
    }
}
