//! `sluice run --explain`: shows a configuration as text: cores with their workers, links, memory, threads, descriptors, ports, and
//! the rate that the cores can take.

pub(crate) mod cost;
pub(crate) mod rate;

use std::fmt::Write;

use sluice_base::units::size_text;
use sluice_base::wire::url_secrets::url_without_secrets;
use sluice_ring::feed::publish_worker::LinkSize;
use sluice_runtime::config::{self, Config, Feed, Idle, LedgerSource, Record, SourceKind, Through};
use sluice_runtime::metrics::fields::counted;

use super::resources;
use super::resources::{Kind, Links};

pub fn explain(config: &Config) -> String {
    let (mut text, in_parts) = (String::new(), config.in_parts());
    for core in &config.cores {
        let idle = match core.idle() {
            Idle::Spin => "spins".into(),
            Idle::Backoff => "backs off".into(),
            Idle::Park => "parks".into(),
            Idle::Nap(time) => format!("naps for {time}"),
        };
        let cpu = core.pinned_cpu().map_or("not pinned".into(), |cpu| format!("cpu {cpu}"));
        let _ = writeln!(text, "core {} ({cpu}, {idle})", core.name);
        lines(&mut text, workers(&in_parts, &core.name));
    }
    for (title, part) in [("links", links(config)), ("memory", memory(config)), ("threads", threads(config))] {
        section(&mut text, title, part);
    }
    section(&mut text, "descriptors", descriptors(config));
    section(&mut text, "listens", listens(config));
    let rate = rate::rate(config);
    if !rate.is_empty() {
        section(&mut text, "rate", rate);
    }
    text
}

fn section(text: &mut String, title: &str, part: Vec<String>) {
    let _ = writeln!(text, "{title}");
    lines(text, part);
}

fn lines(text: &mut String, lines: Vec<String>) {
    for line in lines {
        let _ = writeln!(text, "  {}", line.trim_end());
    }
}

/// The number of queues in the file; 0 means all queues of the host.
fn queues(interface: &config::Interface) -> String {
    match interface.queues {
        0 => "every queue".into(),
        count => format!("queues 0..{}", count - 1),
    }
}

/// `config` has a feed and a store for each part.
fn workers(config: &Config, core: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for interface in config.interfaces.iter().filter(|i| i.cores.iter().any(|name| name == core)) {
        let share = match interface.cores.len() {
            1 => String::new(),
            count => format!(" (one of {count} cores in turn)"),
        };
        lines.push(match interface.through {
            Through::AfXdp => {
                let (name, bytes) = (&interface.name, Links::here(config).frame_bytes(interface));
                format!(
                    "rx {name}: {}{share}, one AF_XDP socket and UMEM each, frames of {bytes} bytes",
                    queues(interface)
                )
            }
            Through::Libpcap => format!("rx {}: libpcap, one queue", interface.name),
        });
    }
    for feed in &config.feeds {
        let files = feed.sides.iter().any(|side| side.source == SourceKind::File);
        if files && feed.sides[0].core.as_deref().unwrap_or(&feed.core) == core {
            lines.push(format!("files {}: {} merged by stamp", feed.name, feed.sides.len()));
        }
    }
    for feed in config.feeds.iter().filter(|feed| feed.core == core) {
        lines.push(format!(
            "arbiter {}: {}{}, window {} messages, hold {}, side timeout {}",
            feed.name,
            part(feed),
            counted(feed.sides.len() as u64, "side"),
            feed.window,
            feed.hold().map_or("no limit".into(), |hold| hold.to_string()),
            feed.side_timeout().map_or("none".into(), |timeout| timeout.to_string())
        ));
        if let Some(recover) = &feed.recover {
            lines.push(format!("recover {}: requests lost messages from {}", feed.name, recover.server));
        }
        lines.extend(ring(feed).filter(|_| feed.publish_core.is_none()).map(|ring| format!("  publishes in {ring}")));
    }
    for feed in config.feeds.iter().filter(|feed| feed.publish_core.as_deref() == Some(core)) {
        lines.extend(ring(feed).map(|ring| format!("publish {}: all parts in {ring}", feed.name)));
    }
    for store in config.stores.iter().filter(|store| store.core == core) {
        lines.push(format!(
            "store {}: {} blocks of {}, segments of {} in {}",
            store.name,
            store.blocks_in_flight,
            store.block,
            store.segment,
            store.path.display()
        ));
    }
    lines.extend(ring_workers(config, core));
    lines.extend(ledger_workers(config, core));
    if lines.is_empty() {
        lines.push("no worker".into());
    }
    lines
}

/// Which part of its feed this is, and the positions of its groups in each side's list. Empty for a feed with one core.
fn part(feed: &Feed) -> String {
    let Some(part) = feed.part() else { return String::new() };
    let places = (0..feed.sides.first().map_or(0, |side| side.groups.len())).filter(|at| feed.part_of(*at) == part);
    let places: Vec<String> = places.map(|place| place.to_string()).collect();
    format!("part {part} of {} (groups at {}), ", feed.cores.len(), places.join(", "))
}

fn ring(feed: &Feed) -> Option<String> {
    let path = feed.publish.as_ref()?.display();
    Some(format!("{path}: {} records, arena {}", feed.publish_capacity, feed.publish_arena))
}

fn ring_workers(config: &Config, core: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for mirror in config.ring.mirrors.iter().filter(|mirror| mirror.core == core) {
        let (ring, most) = (mirror.ring.display(), mirror.geometry_max);
        lines.push(format!("mirror {}: {} -> {ring}, at most {most}", mirror.name, mirror.source));
    }
    for serve in config.ring.serves.iter().filter(|serve| serve.core == core) {
        let mut ways = format!("TCP {}", serve.bind);
        if let Some(group) = serve.multicast {
            let _ = write!(ways, ", multicast {group}");
        }
        if let Some(port) = serve.udp {
            let _ = write!(ways, ", UDP from port {port}");
        }
        lines.push(format!("serve {}: {} -> {ways}", serve.name, serve.ring.display()));
    }
    lines
}

fn ledger_workers(config: &Config, core: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let Some(serve) = &config.ledger.serve else { return lines };
    if serve.source_core() == core {
        lines.push(match serve.source {
            _ if config.serves_only_stored_ledgers() => "ledger source: none, only stored ledgers are served".into(),
            LedgerSource::Follow => {
                format!("ledger relay: {}, sends chunks on as they arrive", url_without_secrets(&serve.upstream_list()))
            }
            source => {
                format!("ledger source: {source}, chunks of {}, the last of {}", serve.chunk_size, serve.tail_size())
            }
        });
    }
    let encoders = serve.encoder_cores().iter().filter(|name| **name == core).count();
    if encoders > 0 {
        let (compress, level) = (serve.compress, serve.compress_level);
        lines.push(format!("ledger encoders: {encoders}, zstd {level}, compress \"{compress}\""));
    }
    if serve.core == core {
        let tls = if serve.cert.is_some() { "TLS" } else { "no TLS" };
        let tokens = if serve.tokens.is_some() { "tokens" } else { "no tokens" };
        lines.push(format!(
            "ledger fan-out: {}, {tls}, {tokens}, at most {} subscribers; {} ledgers in segments of {} in {}",
            serve.listen,
            serve.subscribers_max,
            serve.expected_retention().map_or_else(|| "any number of".into(), |count| count.to_string()),
            serve.segment_bytes,
            serve.segments_dir().display()
        ));
        if let Some(listen) = config.rpc.listen {
            let clients = config.rpc.clients_max;
            lines.push(format!(
                "JSON-RPC, on threads outside this core: {listen}, {tls}, {tokens}, at most {clients} clients"
            ));
        }
    }
    lines
}

fn links(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    for feed in &config.feeds {
        let each = if feed.cores.is_empty() { "" } else { " (each part)" };
        for side in feed.sides.iter().filter(|side| side.source == SourceKind::AfXdp) {
            let interface = side.interface.as_deref().unwrap_or("?");
            let to = format!("arbiter {}{each} side {}", feed.name, side.name);
            lines.push(format!("rx {interface} (each queue) -> {to}: {} items", feed.queue_link()));
        }
        if feed.is_files() {
            let sides: Vec<&str> = feed.sides.iter().map(|side| side.name.as_str()).collect();
            lines.push(format!(
                "files {0} -> arbiter {0} sides {1}: {2} items",
                feed.name,
                sides.join(", "),
                feed.link
            ));
        }
        if let Some(store) = &feed.store {
            let what = match feed.record {
                Record::Merged => "messages",
                Record::Raw => "frames",
                Record::Both => "messages and frames",
            };
            lines.push(format!("arbiter {}{each} -> store {store}: {} items ({what})", feed.name, feed.link));
        }
        let mut writer = format!("arbiter {}{each}", feed.name);
        if feed.publish_core.is_some() {
            lines.push(format!("{writer} -> publish {}: {} records", feed.name, LinkSize::of(feed).records));
            writer = format!("publish {}", feed.name);
        }
        if let Some(ring) = &feed.publish {
            let name = match feed.ring_files().len() {
                1 => String::new(),
                parts => format!("/part-K-of-{parts}"),
            };
            let (ring, records) = (ring.display(), feed.publish_capacity);
            lines.push(format!("{writer} -> ring {ring}{name}: {records} records, for any reader"));
        }
    }
    let links = Links::here(config);
    for interface in &config.interfaces {
        let frames = links.sized(config, interface).frames;
        lines.push(format!("arbiters, stores -> rx {} (each queue): {frames} free frames back, each", interface.name));
        if let Some((count, config::Interface { name, frames, .. })) = links.spare(interface) {
            let queues = sluice_base::units::counted(count, "spare queue");
            lines.push(format!("arbiters, stores -> rx {name} ({queues}): only {frames} free frames back, each"));
        }
    }
    lines.extend(ring_links(config));
    lines.extend(ledger_links(config));
    if lines.is_empty() {
        lines.push("none".into());
    }
    lines
}

/// Rings are files in shared memory. Shows who writes and reads them.
fn ring_links(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    for mirror in &config.ring.mirrors {
        let ring = mirror.ring.display();
        lines.push(format!(
            "{} -> mirror {} -> ring {ring}: as many records as the source has",
            mirror.source, mirror.name
        ));
    }
    for serve in &config.ring.serves {
        let own = config.feeds.iter().find(|feed| feed.ring_files().contains(&serve.ring));
        let copy = config.ring.mirrors.iter().find(|mirror| mirror.ring == serve.ring);
        let from = match (own, copy) {
            (Some(feed), _) => format!(" (written by feed {})", feed.name),
            (None, Some(mirror)) => format!(" (written by mirror {})", mirror.name),
            (None, None) => " (written by another process)".into(),
        };
        lines.push(format!("ring {}{from} -> serve {} -> mirrors", serve.ring.display(), serve.name));
    }
    lines
}

fn ledger_links(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    let Some(serve) = &config.ledger.serve else { return lines };
    let items = sluice_ledger::plan::order_capacity(serve);
    let from = if serve.source == LedgerSource::Follow { "relay" } else { "source" };
    lines.push(format!("ledger {from} -> fan-out: {items} items, in order"));
    for (index, core) in serve.encoder_cores().iter().enumerate() {
        lines.push(format!(
            "ledger source -> encoder {index} ({core}): {} chunks, more are sent uncompressed; -> fan-out: {items} items",
            sluice_ledger::source::source_worker::encoder_queue(serve.chunk_size.0.max(1) as usize)
        ));
    }
    lines
}

fn memory(config: &Config) -> Vec<String> {
    let rows = resources::memory(config);
    let mut lines: Vec<String> = rows
        .iter()
        .map(|row| {
            let what = format!("{}: {}", row.worker, row.what);
            format!("{what:<52} {:>10}  {}", size_text(row.bytes), row.kind.word())
        })
        .collect();
    let mut sum = |what: &str, bytes| lines.push(format!("{what:<52} {:>10}", size_text(bytes)));
    sum("total before the first packet", resources::total(&rows, Kind::is_at_start));
    sum("  of it locked (LimitMEMLOCK)", resources::locked(config, &rows));
    sum("  of it in /dev/shm", resources::total(&rows, |kind| kind == Kind::Shared));
    sum("total at most", resources::total(&rows, |_| true));
    let links = Links::here(config);
    if config.interfaces.iter().any(|interface| !links.knows_queues(interface)) {
        lines.push("queues = 0 counts as one queue here: each further queue adds its row".into());
    }
    if config.interfaces.iter().any(|interface| links.assumes_frame_bytes(interface)) {
        lines.push("for a missing interface, sluice assumes frames of 4096 bytes: some drivers need half".into());
    }
    lines
}

fn threads(config: &Config) -> Vec<String> {
    let threads = resources::threads(config);
    vec![format!("{}: {}", threads.len(), threads.join(", "))]
}

fn descriptors(config: &Config) -> Vec<String> {
    let rows = resources::descriptors(config);
    let mut lines: Vec<String> = rows.iter().map(|(what, count)| format!("{what:<52} {count:>10}")).collect();
    let all: u64 = rows.iter().map(|(_, count)| count).sum();
    lines.push(format!("{:<52} {all:>10}", "total at most (LimitNOFILE)"));
    lines
}

fn listens(config: &Config) -> Vec<String> {
    let mut lines: Vec<String> = config::sockets(config)
        .iter()
        .map(|socket| {
            let reach = if socket.address.is_loopback() { "this host" } else { "every host that reaches it" };
            let proof = socket.proof.map_or("without authentication".into(), |proof| format!("needs {proof}"));
            format!("{} {:<24} {}: {reach}, {proof}", socket.transport, socket.address.to_string(), socket.owner)
        })
        .collect();
    for feed in &config.feeds {
        for side in feed.sides.iter().filter(|side| side.source == SourceKind::AfXdp) {
            let interface = side.interface.as_deref().unwrap_or("?");
            let vlan = side.vlan.map_or_else(String::new, |vlan| format!(" on VLAN {vlan}"));
            let groups = side.groups.join(", ") + &vlan;
            lines
                .push(format!("XDP on {interface}: {groups} (feed {} side {}), from any sender", feed.name, side.name));
        }
    }
    for mirror in &config.ring.mirrors {
        lines.push(format!("UDP from {}: mirror {}, if the source sends datagrams", mirror.source, mirror.name));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demo_is_drawn_with_every_worker() {
        let config = config::parse(include_str!("../../../config/demo.toml")).expect("parses");
        let text = explain(&config);
        for part in
            ["core work (cpu 1", "rx sluice-a", "arbiter deep: 2 sides", "store demo", "-> store demo", "total at most"]
        {
            assert!(text.contains(part), "{part} in\n{text}");
        }
    }

    #[test]
    fn one_ring_for_all_parts_is_drawn_once_and_limits_the_rate() {
        let text = include_str!("../../../config/capture-100g.toml")
            .replace("\npublish = ", "\npublish_core = \"c3\"\npublish = ");
        let text = explain(&config::parse(&text).expect("parses"));
        for part in [
            "publish opra: all parts in /dev/shm/opra:",
            "arbiter opra (each part) -> publish opra:",
            "publish opra -> ring /dev/shm/opra:",
            "links to publish_core",
            "ring file of feed opra",
            "the limit is core c3\n",
        ] {
            assert_eq!(text.matches(part).count(), 1, "{part} in\n{text}");
        }
        assert!(!text.contains("publishes in"), "{text}");
    }

    /// `cargo xtask golden --explain` writes them again.
    #[test]
    fn each_example_is_drawn_as_its_golden_says() {
        let package = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        for entry in std::fs::read_dir(package.join("../config")).expect("config/") {
            let path = entry.expect("an entry").path();
            let config =
                sluice_runtime::config::parse(&std::fs::read_to_string(&path).expect("reads")).expect("parses");
            let drawing = explain(&config);

            let golden = package.join("fixtures/explain").join(path.file_name().expect("a name")).with_extension("txt");
            if std::env::var_os("SLUICE_WRITE_GOLDENS").is_some() {
                std::fs::write(&golden, &drawing).expect("writes");
            }
            let wanted = std::fs::read_to_string(&golden).unwrap_or_default();
            assert_eq!(drawing, wanted, "{}: \"cargo xtask golden --explain\" writes it again", golden.display());
            for core in &config.cores {
                assert!(drawing.contains(&format!("core {} (cpu {}", core.name, core.cpu)), "{drawing}");
            }
        }
    }
}
