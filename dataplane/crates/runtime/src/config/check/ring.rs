//! The rules of the ring job's sections.

use std::collections::BTreeMap;
use std::net::{SocketAddr, SocketAddrV4};
use std::path::Path;

use super::Findings;
use super::ledger::warn_ledger;
use crate::config::capture::Idle;
use crate::config::finding::{Finding, KeyNames};
use crate::config::listen::port::needless_insecure;
use crate::config::ring::{Linger, Mirror, Serve};
use crate::config::root::Config;
use crate::values::Span;

const NO_RING: &str = "is empty: name the ring's file, for example \"/dev/shm/ticks\"";

pub(super) fn check_rings(config: &Config, findings: &mut Findings) {
    for serve in &config.ring.serves {
        check_serve(config, serve, findings);
    }
    for mirror in &config.ring.mirrors {
        check_mirror(config, mirror, findings);
    }
    check_among(config, findings);
}

/// The warnings: `run` starts anyway. This process may run on `cpus` CPUs.
pub fn warn(config: &Config, cpus: usize) -> Vec<Finding> {
    let mut warnings = Findings { names: config.names, ..Findings::default() };
    let spins = |core: &str| config.cores.iter().any(|c| c.name == core && c.idle == Idle::Spin);
    let mut rings: BTreeMap<&Path, &str> = BTreeMap::new();
    for serve in &config.ring.serves {
        warnings.found.extend(needless_insecure(&format!("ring.serve \"{}\"", serve.name), &serve.ports()));
        if let Some(other) = rings.insert(&serve.ring, &serve.name) {
            warnings.add(
                format!("ring.serve \"{}\": ring", serve.name),
                format!(
                    "is also served by \"{other}\", so every record is sent twice: remove one; a serve can have any number of mirrors"
                ),
            );
        }
    }
    for core in config.cores.iter().filter(|core| core.idle == Idle::Spin) {
        let serves = config.ring.serves.iter().filter(|serve| serve.core == core.name).count();
        let workers = serves + config.ring.mirrors.iter().filter(|mirror| mirror.core == core.name).count();
        if workers > 1 {
            warnings.add(
                format!("core \"{}\": idle", core.name),
                format!(
                    "is \"spin\" with {workers} ring workers on one core: they delay each other; give each its own [[core]]"
                ),
            );
        }
    }
    let spinning = config.cores.iter().filter(|core| core.idle == Idle::Spin).count();
    let park = if config.names == KeyNames::Toml { "idle = \"park\"" } else { "no --spin" };
    if let Some(mirror) = config.ring.mirrors.iter().find(|mirror| spins(&mirror.core))
        && spinning >= cpus
    {
        warnings.add(
            format!("ring.mirror \"{}\": core", mirror.name),
            format!(
                "always polls, and {spinning} of {cpus} CPUs do this: its readers have no free CPU and can be late by milliseconds; use two CPUs for a mirror with readers, or {park}"
            ),
        );
    } else if let Some(serve) = config.ring.serves.iter().find(|serve| spins(&serve.core))
        && spinning >= cpus
    {
        warnings.add(
            format!("ring.serve \"{}\": core", serve.name),
            format!(
                "always polls, and {spinning} of {cpus} CPUs do this: the producer has no free CPU and can be late by milliseconds; use {park}, or more CPUs"
            ),
        );
    }
    warnings.found.extend(warn_ledger(config, cpus));
    warnings.found
}

fn check_serve(config: &Config, serve: &Serve, findings: &mut Findings) {
    let key = |field: &str| format!("ring.serve \"{}\": {field}", serve.name);
    findings.core(config, key("core"), &serve.core);
    if serve.ring.as_os_str().is_empty() {
        findings.add(key("ring"), NO_RING);
    }
    let names = findings.names;
    findings.found.extend(serve.ports().iter().filter_map(|port| port.check(names)));
    if let Some(group) = serve.multicast {
        if !group.ip().is_multicast() || group.port() == 0 {
            findings.add(
                key("multicast"),
                format!(
                    "{group} is not a multicast group and port: write one from 224.0.0.0/4, for example \"239.255.0.1:7401\""
                ),
            );
        }
        if Some(group.port()) == serve.udp {
            findings.add(
                key("udp"),
                format!(
                    "{} is also the port of the group: mirrors on this host could not use it; set another port",
                    group.port()
                ),
            );
        }
    }
    let datagrams = serve.multicast.is_some() || serve.udp.is_some();
    if datagrams && serve.bind.is_ipv6() && !serve.bind.ip().is_unspecified() {
        findings.add(key("bind"), format!("is {}, but multicast and UDP are IPv4: bind an IPv4 address", serve.bind));
    }
    if serve.interface.is_multicast() || serve.interface.is_broadcast() {
        findings.add(
            key("interface"),
            format!("{} is not the address of an interface: write an address of this host", serve.interface),
        );
    }
    if serve.udp == Some(0) {
        findings.add(key("udp"), "is 0, but mirrors must know the port: write a fixed one, for example 7403");
    }
    let title = format!("ring.serve \"{}\"", serve.name);
    let values = [
        ("mtu", serve.mtu.into()),
        ("dup", serve.dup.into()),
        ("batch", serve.batch.into()),
        ("connections_max", serve.connections_max.into()),
        ("connections_per_address_max", serve.connections_per_address_max.into()),
        ("punch_rate", serve.punch_rate.into()),
        ("hello_timeout", serve.hello_timeout.into()),
        ("dead_after", serve.dead_after.into()),
        ("repair_rate", serve.repair_rate.into()),
    ];
    findings.limits("ring.serve", &title, &values);
    if let Linger::Fixed(time) = serve.linger {
        findings.limits("ring.serve", &title, &[("linger", Span(time).into())]);
    }
}

fn check_mirror(config: &Config, mirror: &Mirror, findings: &mut Findings) {
    let key = |field: &str| format!("ring.mirror \"{}\": {field}", mirror.name);
    findings.core(config, key("core"), &mirror.core);
    if mirror.ring.as_os_str().is_empty() {
        findings.add(key("ring"), NO_RING);
    }
    let port = mirror.source.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    if !matches!(port, Some(Ok(1..))) {
        findings.add(
            key("source"),
            format!("\"{}\" is not a host and port: write for example \"10.0.0.5:7400\"", mirror.source),
        );
    }
    if mirror.interface.is_multicast() || mirror.interface.is_broadcast() {
        findings.add(
            key("interface"),
            format!("{} is not the address of an interface: write an address of this host", mirror.interface),
        );
    }
    let values = [
        ("geometry_max", mirror.geometry_max.into()),
        ("hold_back", mirror.hold_back.into()),
        ("reconnect", mirror.reconnect.into()),
        ("silence", mirror.silence.into()),
        ("silence_stream", mirror.silence_stream.into()),
    ];
    findings.limits("ring.mirror", &format!("ring.mirror \"{}\"", mirror.name), &values);
    if mirror.reconnect_max < mirror.reconnect {
        findings.add(
            key("reconnect_max"),
            format!("is {}, but reconnect is {}: it is the longest pause", mirror.reconnect_max, mirror.reconnect),
        );
    }
}

/// Checks settings that two rings cannot share.
fn check_among(config: &Config, findings: &mut Findings) {
    let mut groups: BTreeMap<SocketAddrV4, &str> = BTreeMap::new();
    for serve in &config.ring.serves {
        let key = |field: &str| format!("ring.serve \"{}\": {field}", serve.name);
        if let Some(group) = serve.multicast
            && let Some(other) = groups.insert(group, &serve.name)
        {
            findings.add(
                key("multicast"),
                format!(
                    "serve \"{other}\" already uses {group}: mirrors would get both rings; set another group or port"
                ),
            );
        }
        for mirror in config.ring.mirrors.iter().filter(|mirror| mirror.ring == serve.ring) {
            let own = mirror.source.parse::<SocketAddr>().is_ok_and(|source| reaches(serve.bind, source));
            if own {
                findings.add(
                    format!("ring.mirror \"{}\": source", mirror.name),
                    format!("{} is serve \"{}\" of this file, which sends the same ring: the ring would copy itself; set the host of the original ring", mirror.source, serve.name),
                );
            }
        }
    }
}

/// Whether a connection to `source` reaches the socket at `bind` on this host, as far as the addresses show.
fn reaches(bind: SocketAddr, source: SocketAddr) -> bool {
    let same = bind.ip() == source.ip() || (bind.ip().is_unspecified() && source.ip().is_loopback());
    same && bind.port() == source.port()
}

#[cfg(test)]
mod tests {
    use crate::config::{check, parse, warn};

    const GOOD: &str = r#"
        [[core]]
        name = "ring"
        cpu = 0
        [[core]]
        name = "other"
        cpu = 1
        [[ring.serve]]
        name = "ticks"
        core = "ring"
        ring = "/dev/shm/ticks"
        bind = "0.0.0.0:7400"
        multicast = "239.255.0.1:7401"
        udp = 7403
        insecure = true
        [[ring.serve]]
        name = "bars"
        core = "ring"
        ring = "/dev/shm/bars"
        bind = "0.0.0.0:7410"
        key_file = "key"
        [[ring.mirror]]
        name = "book"
        core = "ring"
        source = "10.0.0.5:7400"
        ring = "/dev/shm/book"
        [[ring.mirror]]
        name = "news"
        core = "other"
        source = "source.example:7500"
        ring = "/dev/shm/news"
    "#;

    #[test]
    fn a_good_file_has_neither_finding_nor_warning() {
        let config = parse(GOOD).expect("parses");
        assert_eq!(check(&config), []);
        assert_eq!(warn(&config, 2), []);
    }

    #[test]
    fn every_rule_names_its_key_and_several_are_told_at_once() {
        let cases = [
            ("239.255.0.1:7401", "10.0.0.1:7401", "ring.serve \"ticks\": multicast"),
            ("239.255.0.1:7401", "239.255.0.1:0", "ring.serve \"ticks\": multicast"),
            ("239.255.0.1:7401", "239.255.0.1:7403", "ring.serve \"ticks\": udp"),
            ("insecure = true", "", "ring.serve \"ticks\": bind"),
            ("insecure = true", "key_file = \"key\"", "ring.serve \"ticks\": multicast"),
            ("key_file = \"key\"", "", "ring.serve \"bars\": bind"),
            ("udp = 7403", "udp = 0", "ring.serve \"ticks\": udp"),
            ("udp = 7403", "mtu = 23", "ring.serve \"ticks\": mtu"),
            ("udp = 7403", "mtu = 65508", "ring.serve \"ticks\": mtu"),
            ("udp = 7403", "dup = 0", "ring.serve \"ticks\": dup"),
            ("udp = 7403", "dup = 17", "ring.serve \"ticks\": dup"),
            ("udp = 7403", "batch = 65536", "ring.serve \"ticks\": batch"),
            ("udp = 7403", "linger = \"101ms\"", "ring.serve \"ticks\": linger"),
            ("udp = 7403", "connections_max = 0", "ring.serve \"ticks\": connections_max"),
            ("udp = 7403", "hello_timeout = \"1ms\"", "ring.serve \"ticks\": hello_timeout"),
            ("udp = 7403", "interface = \"239.255.0.1\"", "ring.serve \"ticks\": interface"),
            ("0.0.0.0:7400", "[2001:db8::1]:7400", "ring.serve \"ticks\": bind"),
            ("0.0.0.0:7410", "0.0.0.0:7400", "ring.serve \"bars\": bind"),
            ("0.0.0.0:7410", "10.0.0.1:7400", "ring.serve \"bars\": bind"),
            ("0.0.0.0:7410\"", "0.0.0.0:7410\"\nmulticast = \"239.255.0.1:7401\"", "ring.serve \"bars\": multicast"),
            ("0.0.0.0:7410\"", "0.0.0.0:7410\"\nudp = 7403", "ring.serve \"bars\": udp"),
            ("core = \"other\"", "core = \"no\"", "ring.mirror \"news\": core"),
            ("10.0.0.5:7400", "10.0.0.5", "ring.mirror \"book\": source"),
            ("10.0.0.5:7400", ":7400", "ring.mirror \"book\": source"),
            ("/dev/shm/news", "/dev/shm/book", "ring.mirror \"news\": ring"),
            ("/dev/shm/news", "", "ring.mirror \"news\": ring"),
            ("/dev/shm/bars", "", "ring.serve \"bars\": ring"),
            ("/dev/shm/news", "/dev/shm/news\"\ngeometry_max = \"1KiB", "ring.mirror \"news\": geometry_max"),
            ("/dev/shm/news", "/dev/shm/news\"\nhold_back = \"1KiB", "ring.mirror \"news\": hold_back"),
            ("/dev/shm/news", "/dev/shm/news\"\nreconnect = \"0s", "ring.mirror \"news\": reconnect"),
            ("/dev/shm/news", "/dev/shm/news\"\nreconnect_max = \"1ms", "ring.mirror \"news\": reconnect_max"),
            ("/dev/shm/news", "/dev/shm/news\"\nsilence = \"1ms", "ring.mirror \"news\": silence"),
            ("/dev/shm/news", "/dev/shm/news\"\nsilence_stream = \"200ms", "ring.mirror \"news\": silence_stream"),
            (
                "10.0.0.5:7400\"\n        ring = \"/dev/shm/book",
                "127.0.0.1:7400\"\n        ring = \"/dev/shm/ticks",
                "ring.mirror \"book\": source",
            ),
            ("name = \"bars\"", "name = \"ticks\"", "ring.serve \"ticks\""),
            ("name = \"news\"", "name = \"book\"", "ring.mirror \"book\""),
        ];
        for (from, to, key) in cases {
            assert!(GOOD.contains(from), "{from}");
            let findings = check(&parse(&GOOD.replace(from, to)).expect("parses"));
            assert!(findings.iter().any(|f| f.key == key), "{to}: {findings:?}");
        }
        let several = GOOD.replace("udp = 7403", "dup = 0\nmtu = 1\nbatch = 0");
        assert_eq!(check(&parse(&several).expect("parses")).len(), 3);
    }

    #[test]
    fn a_hub_serves_what_it_mirrors() {
        let hub = GOOD.replace("/dev/shm/book", "/dev/shm/ticks");
        assert_eq!(check(&parse(&hub).expect("parses")), []);
    }

    #[test]
    fn workers_that_spin_are_told_what_they_lack() {
        let spin = GOOD.replace("cpu = 0", "cpu = 0\nidle = \"spin\"");
        let message = warn(&parse(&spin).expect("parses"), 8);
        assert!(message.len() == 1 && message[0].what.contains("3 ring workers"), "{message:?}");
        let message = warn(&parse(&spin).expect("parses"), 1);
        assert!(message.iter().any(|w| w.key == "ring.mirror \"book\": core"), "{message:?}");
        let twice = GOOD.replace("/dev/shm/bars", "/dev/shm/ticks");
        assert!(warn(&parse(&twice).expect("parses"), 8).iter().any(|w| w.key == "ring.serve \"bars\": ring"));
    }

    #[test]
    fn unknown_keys_are_refused() {
        for section in ["bind = \"0.0.0.0:7400\"", "source = \"10.0.0.5:7400\""] {
            assert!(GOOD.contains(section));
            let error = parse(&GOOD.replace(section, &format!("{section}\ncolour = 3"))).expect_err("unknown setting");
            assert!(error.to_string().contains("colour"), "{error}");
        }
    }
}
