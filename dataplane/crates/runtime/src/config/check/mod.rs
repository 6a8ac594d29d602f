//! The rules across sections: finds all errors that do not depend on the host.

mod cores;
pub mod ledger;
mod parts;
mod protocols;
mod publish;
mod recover;
mod report;
pub mod ring;
mod shared;
mod sides;
mod times;
pub mod warnings;

use std::collections::BTreeSet;

use sluice_base::units::SIDES_MAX;
use sluice_base::wire::url_secrets::without_secrets;

use super::capture::side::SourceKind;
use super::capture::{AttachMode, COPY_FRAME_BYTES, Feed, Idle, Interface, Record, Store, Through, ZeroCopy};
use super::check::cores::check_cores;
use super::check::ledger::check_ledger;
use super::check::protocols::{check_feed_protocol, check_protocols};
use super::check::recover::check_recover;
use super::check::report::check_report;
use super::check::ring::check_rings;
use super::check::shared::check_shared;
use super::check::sides::{check_quiet, check_side};
use super::check::times::check_times;
use super::finding::{Finding, KeyNames};
use super::limits::{Amount, RING_MIN, limit};
use super::root::Config;
use super::umem::frames_needed;
use crate::values::Bytes;

/// Longest name: an interface's other name has 127 bytes at most (ALTIFNAMSIZ).
const NAME_BYTES_MAX: usize = 127;

/// Every finding of a configuration, in the order of the file.
pub fn check(config: &Config) -> Vec<Finding> {
    let mut findings = Findings { names: config.names, ..Findings::default() };
    check_names(config, &mut findings);
    for interface in &config.interfaces {
        check_interface(config, interface, &mut findings);
    }
    for feed in &config.feeds {
        check_feed(config, feed, &mut findings);
    }
    check_protocols(config, &mut findings);
    for store in &config.stores {
        check_store(config, store, &mut findings);
    }
    check_rings(config, &mut findings);
    check_ledger(config, &mut findings);
    check_shared(config, &mut findings);
    check_report(config, &mut findings);
    findings.found
}

#[derive(Default)]
struct Findings {
    names: KeyNames,
    found: Vec<Finding>,
}

impl Findings {
    fn add(&mut self, key: impl Into<String>, what: impl Into<String>) {
        self.found.push(Finding { key: key.into(), what: without_secrets(&what.into()) });
    }

    /// Adds each of these keys whose value is outside of its limits. `title` is the section with its name.
    fn limits(&mut self, section: &str, title: &str, values: &[(&str, Amount)]) {
        for (key, value) in values {
            let limit = limit(section, key).unwrap_or_else(|| panic!("{section}.{key} has no limit"));
            if let Some(what) = limit.problem(*value) {
                self.add(format!("{title}: {key}"), what);
            }
        }
    }

    fn core(&mut self, config: &Config, key: String, core: &str) {
        if core.is_empty() {
            self.add(key, "is missing: name the core of this worker");
        } else if !config.cores.iter().any(|c| c.name == core) {
            let known: Vec<&str> = config.cores.iter().map(|c| c.name.as_str()).collect();
            self.add(key, format!("no [[core]] is named \"{core}\"; there are {known:?}"));
        }
    }
}

fn check_names(config: &Config, findings: &mut Findings) {
    if config.cores.is_empty() {
        findings.add("core", "is missing: add [[core]] with a name");
    }
    if config.feeds.is_empty() && config.ring.is_empty() && config.ledger.is_empty() {
        findings.add(
            "feed",
            "is missing, and there is no ring or ledger section either: add [[feed]] with at least one [[feed.side]], [[ring.serve]], [[ring.mirror]] or [ledger.serve]",
        );
    }
    let kinds: [(&str, Vec<&str>); 6] = [
        ("core", config.cores.iter().map(|c| c.name.as_str()).collect()),
        ("interface", config.interfaces.iter().map(|c| c.name.as_str()).collect()),
        ("feed", config.feeds.iter().map(|c| c.name.as_str()).collect()),
        ("store", config.stores.iter().map(|c| c.name.as_str()).collect()),
        ("ring.serve", config.ring.serves.iter().map(|c| c.name.as_str()).collect()),
        ("ring.mirror", config.ring.mirrors.iter().map(|c| c.name.as_str()).collect()),
    ];
    for (kind, names) in kinds {
        let mut seen = BTreeSet::new();
        for name in names {
            check_name(kind, name, findings);
            if !seen.insert(name) {
                findings.add(format!("{kind} \"{name}\""), "this name is used twice: rename one");
            }
        }
    }
    check_cores(config, findings);
}

/// Names are used in metrics, reports and thread names.
fn check_name(kind: &str, name: &str, findings: &mut Findings) {
    if name.is_empty() {
        findings.add(format!("{kind}: name"), "is empty: give it a name");
    } else if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        findings.add(
            format!("{kind}: name"),
            format!(
                "{name:?} has {} bytes, but a name has at most {NAME_BYTES_MAX} and no control character",
                name.len()
            ),
        );
    }
}

fn check_interface(config: &Config, interface: &Interface, findings: &mut Findings) {
    let key = |field: &str| format!("interface \"{}\": {field}", interface.name);
    if interface.cores.is_empty() {
        findings.add(key("cores"), "is missing: name the core that serves each receive queue");
    }
    for core in &interface.cores {
        findings.core(config, key("cores"), core);
    }
    let title = format!("interface \"{}\"", interface.name);
    findings.limits("interface", &title, &[("ring", interface.ring.into()), ("frames", interface.frames.into())]);
    if interface.ring != 0 && (!interface.ring.is_power_of_two() || interface.ring < RING_MIN) {
        let what =
            format!("is {}, but must be a power of two from {RING_MIN} on, or 0 to let sluice choose", interface.ring);
        findings.add(key("ring"), what);
    }
    if !super::umem::FRAME_BYTES.contains(&interface.frame_bytes) {
        let what = format!("is {}, but must be 2048 or 4096, or 0 to let sluice choose", interface.frame_bytes);
        findings.add(key("frame_bytes"), what);
    }
    if interface.mode == AttachMode::Generic && interface.zero_copy == ZeroCopy::Require {
        findings.add(key("zero_copy"), "is \"require\", but mode = \"generic\" always copies: change one of them");
    }
    let spins = |name: &String| config.cores.iter().any(|core| core.name == *name && core.idle == Idle::Spin);
    if let (true, Some(core)) = (interface.busy_poll, interface.cores.iter().find(|core| !spins(core))) {
        findings.add(
            key("busy_poll"),
            format!("is true, but core \"{core}\" can sleep: set its idle = \"spin\", or remove busy_poll"),
        );
    }
    if interface.busy_poll && interface.mode == AttachMode::Generic {
        findings.add(
            key("busy_poll"),
            "is true, but with mode = \"generic\" there is no driver queue to poll: change one of them",
        );
    }
    let needed = frames_needed(config, interface);
    if interface.frames != 0 && u64::from(interface.frames) < needed {
        findings.add(
            key("frames"),
            format!(
                "is {}, but the receive ring, the NIC's ring and the links can use {needed} at a time: remove it, raise it to {needed}, or lower ring or link",
                interface.frames
            ),
        );
    }
    if interface.through == Through::Libpcap {
        check_libpcap(interface, findings);
    }
    check_times(interface, findings);
    let used =
        config.feeds.iter().flat_map(|f| &f.sides).any(|s| s.interface.as_deref() == Some(interface.name.as_str()));
    if !used {
        findings.add(title, "no feed side uses it: remove it, or use it in a [[feed.side]]");
    }
}

fn check_libpcap(interface: &Interface, findings: &mut Findings) {
    let key = |field: &str| format!("interface \"{}\": {field}", interface.name);
    if !cfg!(feature = "libpcap") {
        findings.add(
            key("through"),
            "is \"libpcap\", but this build has no libpcap: build with --features libpcap, or write \"af_xdp\"",
        );
    }
    if interface.queues > 1 {
        findings.add(
            key("queues"),
            format!("is {}, but with libpcap an interface has only one queue: write 0 or 1", interface.queues),
        );
    }
}

/// Bytes of the reorder window for each of its messages: two slots of 128.
pub const WINDOW_BYTES_PER_MESSAGE: u64 = 2 * 128;

/// The most copy frames that a full reorder window needs: two 128-byte slots for each message, and a gap after each message
/// (the arbiter's slot count, a record's 32-byte header, a gap's 40 bytes).
fn copy_frames_needed(window: u32) -> u64 {
    let bytes = u64::from(window) * (WINDOW_BYTES_PER_MESSAGE + 32 + 40);
    bytes.div_ceil(u64::from(COPY_FRAME_BYTES)) + 1
}

fn check_feed(config: &Config, feed: &Feed, findings: &mut Findings) {
    let key = |field: &str| format!("feed \"{}\": {field}", feed.name);
    parts::check_feed_cores(config, feed, findings);
    publish::check_rings_of_parts(config, feed, findings);
    if let Some(store) = &feed.store
        && !config.stores.iter().any(|s| &s.name == store)
    {
        findings.add(key("store"), format!("no [[store]] is named \"{store}\": add it, or remove the setting"));
    }
    if feed.store.is_none() && feed.record != Record::Merged {
        findings.add(
            key("record"),
            "is set, but the feed has no store, so nothing is recorded: set store, or remove record",
        );
    }
    if feed.sides.is_empty() || feed.sides.len() > SIDES_MAX {
        findings.add(key("side"), format!("there are {}, but a feed has 1 to {SIDES_MAX}", feed.sides.len()));
    }
    let title = format!("feed \"{}\"", feed.name);
    let values = [
        ("window", feed.window.into()),
        ("link", feed.link.into()),
        ("copy_frames", feed.copy_frames.into()),
        ("streams_max", feed.streams_max.into()),
        ("runs_max", feed.runs_max.into()),
        ("fingerprints", feed.fingerprints.into()),
        ("publish_capacity", feed.publish_capacity.into()),
        ("publish_arena", feed.publish_arena.into()),
    ];
    findings.limits("feed", &title, &values);
    if let Some(hold) = feed.hold {
        findings.limits("feed", &title, &[("hold", hold.into())]);
    }
    if let Some(timeout) = feed.group_timeout {
        findings.limits("feed", &title, &[("group_timeout", timeout.into())]);
    }
    check_feed_protocol(config, feed, findings);
    check_publish(feed, findings);
    check_recover(config, feed, findings);
    let copies = copy_frames_needed(feed.window);
    if u64::from(feed.copy_frames) < copies {
        findings.add(
            key("copy_frames"),
            format!(
                "is {}, but a full window of {} messages can need {copies}: raise it, or lower window",
                feed.copy_frames, feed.window
            ),
        );
    }
    if feed.sides.iter().any(|s| s.source == SourceKind::File)
        && feed.sides.iter().any(|s| s.source != SourceKind::File)
    {
        findings.add(
            key("side"),
            "some sides are files and some are live: their clocks differ; use only files or only live sides",
        );
    }
    for (index, side) in feed.sides.iter().enumerate() {
        check_name(&format!("feed \"{}\" side", feed.name), &side.name, findings);
        if feed.sides[..index].iter().any(|other| other.name == side.name) {
            findings
                .add(format!("feed \"{}\" side \"{}\"", feed.name, side.name), "this name is used twice: rename one");
        }
        check_side(config, feed, side, findings);
    }
    check_quiet(feed, findings);
}

fn check_publish(feed: &Feed, findings: &mut Findings) {
    let key = |field: &str| format!("feed \"{}\": {field}", feed.name);
    if !feed.publish_capacity.is_power_of_two() {
        findings.add(key("publish_capacity"), format!("is {}, but must be a power of two", feed.publish_capacity));
    }
    if !feed.publish_arena.0.is_power_of_two() {
        findings.add(key("publish_arena"), format!("is {}, but must be a power of two", feed.publish_arena));
    }
    let Some(path) = &feed.publish else { return };
    if !path.is_absolute() {
        let what = format!("is \"{}\", but must be an absolute path: write \"/dev/shm/{0}\"", path.display());
        findings.add(key("publish"), what);
    }
}

fn check_store(config: &Config, store: &Store, findings: &mut Findings) {
    let key = |field: &str| format!("store \"{}\": {field}", store.name);
    parts::check_store_core(config, store, findings);
    let values = [
        ("block", store.block.into()),
        ("segment", store.segment.into()),
        ("blocks_in_flight", store.blocks_in_flight.into()),
        ("flush", store.flush.into()),
        ("fsync_interval", store.fsync_interval.into()),
        ("format", store.format.unwrap_or(2).into()),
        ("zstd", store.zstd.into()),
    ];
    findings.limits("store", &format!("store \"{}\"", store.name), &values);
    check_store_sizes(store, findings);
    if store.path.as_os_str().is_empty() {
        findings.add(key("path"), "is empty: name the directory of the store");
    }
    check_store_feeds(config, store, findings);
    check_on_seal(store, findings);
    check_tables(config, store, findings);
    if let Some(url) = store.search.as_deref().filter(|url| !is_web_address(url)) {
        findings.add(
            key("search"),
            format!("\"{url}\" is not the URL of a web server: write http://HOST:PORT or https://HOST:PORT"),
        );
    }
}

/// Whether a browser can open it, and add a query.
fn is_web_address(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://")).unwrap_or_default();
    let (server, _) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = match server.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().is_ok()),
        _ => (server, true),
    };
    !host.is_empty() && port && rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte))
}

/// Checks the command for sealed segments.
fn check_on_seal(store: &Store, findings: &mut Findings) {
    let key = format!("store \"{}\": on_seal", store.name);
    let Some(program) = store.on_seal.first() else { return };
    if !program.starts_with('/') {
        let what = format!(
            "begins with \"{program}\", but must begin with the program's absolute path: [\"/usr/local/bin/archive\"]"
        );
        findings.add(key, what);
    }
}

/// Checks the keys for the tables. The program itself reads the schemas.
fn check_tables(config: &Config, store: &Store, findings: &mut Findings) {
    let key = |field: &str| format!("store \"{}\": {field}", store.name);
    if store.tables.is_none() {
        let others = [("tables_feed", store.tables_feed.is_some()), ("tables_box", store.tables_box.is_some())];
        for (field, _) in
            others.into_iter().chain([("schemas", !store.schemas.is_empty())]).filter(|(_, is_set)| *is_set)
        {
            findings.add(key(field), "is set, but tables is missing: name a directory or a bucket there");
        }
        return;
    }
    for (field, name) in [("tables_feed", Some(config.tables_feed(store))), ("tables_box", store.tables_box.as_deref())]
    {
        if let Some((name, Err(what))) = name.map(|name| (name, super::capture::tables::folder_name(name))) {
            findings.add(key(field), format!("is \"{name}\": {what}"));
        }
    }
}

/// Checks blocks, segments and retention limits.
fn check_store_sizes(store: &Store, findings: &mut Findings) {
    let key = |field: &str| format!("store \"{}\": {field}", store.name);
    if !store.block.0.is_multiple_of(4_096) {
        findings.add(key("block"), format!("is {}, but must be a multiple of 4KiB", store.block));
    }
    let blocks = Bytes(store.block.0.saturating_mul(4));
    if store.segment < blocks {
        findings.add(
            key("segment"),
            format!("is {}, but must have space for at least four blocks ({blocks})", store.segment),
        );
    }
    let two = Bytes(store.segment.0.saturating_mul(2));
    if store.retain.0 != 0 && store.retain < two {
        findings.add(
            key("retain"),
            format!(
                "is {}, but must be 0 or at least two sealed segments ({two}); the two open segments are not counted",
                store.retain
            ),
        );
    }
}

/// Checks a store together with its feeds.
fn check_store_feeds(config: &Config, store: &Store, findings: &mut Findings) {
    let key = |field: &str| format!("store \"{}\": {field}", store.name);
    let feeds = config.feeds.iter().filter(|feed| feed.store.as_deref() == Some(store.name.as_str()));
    let (files, live): (Vec<&Feed>, Vec<&Feed>) =
        feeds.partition(|feed| feed.sides.iter().any(|side| side.source == SourceKind::File));

    // A feed that misspells the store's name has its own error.
    let is_unknown = |name: &String| config.stores.iter().all(|store| store.name != *name);
    let is_misspelt = config.feeds.iter().filter_map(|feed| feed.store.as_ref()).any(is_unknown);
    if files.is_empty() && live.is_empty() && !is_misspelt {
        let name = &store.name;
        findings.add(
            format!("store \"{name}\""),
            format!(
                "no feed writes to it, so it would store nothing: set store = \"{name}\" in a [[feed]], or remove it"
            ),
        );
    }

    if let (Some(file), Some(live)) = (files.first(), live.first()) {
        findings.add(
            key("name"),
            format!(
                "feed \"{}\" reads files and feed \"{}\" is live: their timestamps are from different clocks; give each feed its own store",
                file.name, live.name
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Ledger, LedgerServe, Mirror, Ring, Serve, parse};

    const GOOD: &str = r#"
        [[core]]
        name = "rx"
        cpu = 0
        [[core]]
        name = "disk"
        cpu = 1
        [[interface]]
        name = "eth1"
        cores = ["rx"]
        [[feed]]
        name = "deep"
        protocol = "iex-tp"
        core = "rx"
        store = "main"
        [[feed.side]]
        name = "A"
        interface = "eth1"
        groups = ["233.215.21.4:10378"]
        [[store]]
        name = "main"
        path = "/tmp/x"
        core = "disk"
    "#;

    #[test]
    fn a_good_file_has_no_finding() {
        let config = parse(GOOD).expect("parses");
        assert_eq!(check(&config), []);
        assert_eq!(crate::config::frames_needed(&config, &config.interfaces[0]), 77_824);
    }

    #[test]
    fn the_annotated_file_equals_the_defaults() {
        let annotated = parse(include_str!("../../../../../../config/default.toml")).expect("parses");
        let bare = GOOD.replace("path = \"/tmp/x\"", "path = \"/var/lib/sluice/main\"").to_string();
        let mut bare = parse(&bare).expect("parses");
        bare.feeds[0].sides[0].source = SourceKind::AfXdp;
        // Written out in the annotated file: what a live feed gets that does not give them.
        bare.feeds[0].hold = Some(Feed::HOLD_LIVE);
        bare.feeds[0].side_timeout = Some(Feed::SIDE_TIMEOUT_LIVE);
        // The one that the annotated file describes.
        bare.protocols = annotated.protocols.clone();
        bare.ring = ring_with_every_default();
        bare.ledger = Ledger { serve: Some(LedgerServe::new("rx")) };
        // Its cores also have these rings and ledgers.
        bare.cores.iter_mut().for_each(|core| core.idle = Idle::Park);
        assert_eq!(annotated, bare);
        let text = toml::to_string(&bare).expect("prints");
        for line in text.lines().filter(|line| line.contains('=')) {
            let key = line.split('=').next().unwrap_or("").trim();
            assert!(
                include_str!("../../../../../../config/default.toml").contains(&format!("{key} = ")),
                "{key} is not in the annotated file"
            );
        }
        assert_eq!(check(&annotated), []);
        assert_eq!(check(&parse(include_str!("../../../../../../config/demo.toml")).expect("parses")), []);
    }

    /// The ring's sections of the annotated file; what has no default is as written there.
    fn ring_with_every_default() -> Ring {
        let bind = "127.0.0.1:7400".parse().expect("an address");
        let serve = Serve { udp: Some(7403), ..Serve::new("ticks", "rx", "/dev/shm/ticks".into(), bind) };
        let mirror = Mirror::new("book", "disk", "127.0.0.1:7400", "/dev/shm/book".into());
        Ring { serves: vec![serve], mirrors: vec![mirror] }
    }

    #[test]
    fn every_rule_names_its_key() {
        let cases = [
            ("cores = [\"rx\"]", "cores = [\"no\"]", "interface \"eth1\": cores"),
            ("cores = [\"rx\"]", "cores = [\"rx\"]\nring = 100", "interface \"eth1\": ring"),
            ("cores = [\"rx\"]", "cores = [\"rx\"]\nframes = 16383", "interface \"eth1\": frames"),
            (
                "cores = [\"rx\"]",
                "cores = [\"rx\"]\nmode = \"generic\"\nstamp = \"hardware\"",
                "interface \"eth1\": stamp",
            ),
            ("cores = [\"rx\"]", "cores = [\"rx\"]\ntrailer = \"arista\"", "interface \"eth1\": trailer"),
            ("cpu = 1", "cpu = 0", "core \"disk\": cpu"),
            ("name = \"disk\"\n", "name = \"rx\"\n", "core \"rx\""),
            ("store = \"main\"", "store = \"other\"", "feed \"deep\": store"),
            ("store = \"main\"", "", "store \"main\""),
            ("store = \"main\"", "record = \"both\"", "feed \"deep\": record"),
            ("store = \"main\"", "store = \"main\"\nwindow = 0", "feed \"deep\": window"),
            ("interface = \"eth1\"", "interface = \"eth9\"", "feed \"deep\" side \"A\": interface"),
            ("233.215.21.4:10378", "233.215.21.4", "feed \"deep\" side \"A\": groups"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nblock = \"100KiB\"", "store \"main\": block"),
            ("store = \"main\"", "store = \"main\"\ncopy_frames = 100", "feed \"deep\": copy_frames"),
            ("store = \"main\"", "publish = \"deep\"", "feed \"deep\": publish"),
            ("store = \"main\"", "publish_capacity = 1000", "feed \"deep\": publish_capacity"),
            ("store = \"main\"", "publish_arena = \"64KiB\"", "feed \"deep\": publish_arena"),
            ("store = \"main\"", "store = \"main\"\ncopy_frames = 100000", "feed \"deep\": copy_frames"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nblock = \"32MiB\"", "store \"main\": block"),
            ("core = \"disk\"", "core = \"rx\"\nzstd = 20", "store \"main\": zstd"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nsegment = \"500KiB\"", "store \"main\": segment"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nretain = \"1GiB\"", "store \"main\": retain"),
            ("cpu = 1", "cpu = 1024", "core \"disk\": cpu"),
            ("name = \"disk\"\n        cpu", "name = \"di\\u0000sk\"\n        cpu", "core: name"),
            ("cores = [\"rx\"]", "cores = [\"rx\"]\nframes = 3000000", "interface \"eth1\": frames"),
            ("cores = [\"rx\"]", "cores = [\"rx\"]\nthrough = \"libpcap\"\nqueues = 2", "interface \"eth1\": queues"),
            ("store = \"main\"", "store = \"main\"\nlink = 4000000", "feed \"deep\": link"),
            ("store = \"main\"", "store = \"main\"\nruns_max = 65", "feed \"deep\": runs_max"),
            ("233.215.21.4:10378", "233.215.21.4:0", "feed \"deep\" side \"A\": groups"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nflush = \"0s\"", "store \"main\": flush"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nsegment = \"2TiB\"", "store \"main\": segment"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nsearch = \"javascript:alert(1)\"", "store \"main\": search"),
            ("path = \"/tmp/x\"", "path = \"/tmp/x\"\nsearch = \"http://a:70000\"", "store \"main\": search"),
        ];
        for (from, to, key) in cases {
            assert!(GOOD.contains(from), "{from}");
            let config = parse(&GOOD.replace(from, to)).expect("parses");
            let findings = check(&config);
            assert!(findings.iter().any(|f| f.key == key), "{to}: {findings:?}");
        }
    }

    #[test]
    fn unknown_keys_are_refused_with_their_line() {
        let error = parse(&GOOD.replace("cpu = 0", "cpu = 0\ncolour = 3")).expect_err("unknown setting");
        assert!(error.to_string().contains("colour"), "{error}");
    }
}
