//! The rules for things that several sections use: sockets, directories, ring files, groups, the control server.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use super::Findings;
use super::sides::check_groups;
use crate::config::capture::Feed;
use crate::config::ledger::LedgerSource;
use crate::config::listen::Listen;
use crate::config::listen::port::{Guard, Port};
use crate::config::root::Config;
use crate::config::sockets::sockets;

pub(super) fn check_shared(config: &Config, findings: &mut Findings) {
    check_control(config, findings);
    check_sockets(config, findings);
    check_directories(config, findings);
    check_ring_files(config, findings);
    check_groups(config, findings);
}

pub(super) fn control_port(config: &Config) -> Port {
    let (address, insecure) = (Listen::Address(config.control.listen), config.control.insecure);
    Port { key: "control: listen".into(), address, guard: Guard::None, insecure }
}

fn check_control(config: &Config, findings: &mut Findings) {
    let control = &config.control;
    findings.found.extend(control_port(config).check(findings.names));
    for host in control.hosts.iter().filter(|host| !is_host_name(host)) {
        findings.add(
            "control: hosts",
            format!(
                "has \"{host}\": write only the name of this host, such as \"box7.example.net\", without a scheme, a port or a path (addresses always work)"
            ),
        );
    }
    findings.limits("control", "control", &[("drain", control.drain.into()), ("stall", control.stall.into())]);
}

/// Whether a text is a valid host name: parts of letters, digits, `-` and `_`, with points between them.
fn is_host_name(text: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(legal);
    text.len() <= 253 && text.trim_suffix('.').split('.').all(label)
}

fn check_sockets(config: &Config, findings: &mut Findings) {
    let sockets = sockets(config);
    for (index, socket) in sockets.iter().enumerate() {
        for other in sockets[..index].iter().filter(|other| other.collides(socket)) {
            findings.add(
                socket.key.clone(),
                format!(
                    "is \"{}\", but {} already listens on {}: set another port",
                    socket.address, other.owner, other.address
                ),
            );
        }
    }
}

/// A directory that a section writes to, and its owner.
struct Written {
    key: String,
    owner: String,
    path: PathBuf,
}

fn written(config: &Config) -> Vec<Written> {
    let store = |store: &crate::config::capture::Store| Written {
        key: format!("store \"{}\": path", store.name),
        owner: format!("the directory of store \"{}\"", store.name),
        path: lexical(&store.path),
    };
    let mut written: Vec<Written> = config.stores.iter().map(store).collect();
    if let Some(serve) = &config.ledger.serve {
        let ledger = |key: &str, owner: &str, path: &Path| Written {
            key: format!("ledger.serve: {key}"),
            owner: owner.into(),
            path: lexical(path),
        };
        written.push(ledger("data_dir", "the directory of the stored ledgers", &serve.segments_dir()));
        if serve.source == LedgerSource::Captive {
            written.push(ledger("storage_dir", "the directory of stellar-core", &serve.storage_dir()));
        }
    }
    if let Some(dir) = &config.report.dir {
        written.push(Written {
            key: "report: dir".into(),
            owner: "the directory of the reports".into(),
            path: lexical(dir),
        });
    }
    written
}

/// Each store, the stored ledgers, a ledger node and the reports need separate directories, and none inside another. Otherwise
/// one could delete or copy the files of another.
fn check_directories(config: &Config, findings: &mut Findings) {
    let written = written(config);
    check_uploads(config, &written, findings);
    for (index, one) in written.iter().enumerate() {
        for other in &written[..index] {
            let (path, theirs) = (one.path.display(), other.path.display());
            let (key, what) = if one.path == other.path {
                (&one.key, format!("is \"{path}\", which is already {}", other.owner))
            } else if one.path.starts_with(&other.path) {
                (&one.key, format!("is \"{path}\", inside \"{theirs}\", which is {}", other.owner))
            } else if other.path.starts_with(&one.path) {
                (&one.key, format!("is \"{path}\", but \"{theirs}\" inside it is {}", other.owner))
            } else {
                continue;
            };
            findings.add(key.clone(), format!("{what}: set separate directories"));
        }
    }
}

/// A copy inside a store is no copy: retention deletes it, or the disk fails with both. The check of the host follows links.
fn check_uploads(config: &Config, written: &[Written], findings: &mut Findings) {
    let places =
        config.stores.iter().flat_map(|store| [(store, "upload", &store.upload), (store, "tables", &store.tables)]);
    for (store, field, place) in places {
        let Some(upload) = place.as_deref() else { continue };
        let key = format!("store \"{}\": {field}", store.name);
        let directory = lexical(Path::new(upload.trim_prefix("file://")));
        let is_around = |other: &&Written| other.path.file_name().is_some() && directory.starts_with(&other.path);
        if upload.trim().is_empty() {
            findings.add(key, "is empty: name a directory or a bucket, or remove the setting");
        } else if let Some(other) = written.iter().find(is_around) {
            findings.add(key, format!("is \"{upload}\", which is in {}: set a directory outside of it", other.owner));
        }
    }
}

/// A ring has one writer. A mirror of a ring of the same process would copy itself.
fn check_ring_files(config: &Config, findings: &mut Findings) {
    let mut writers: BTreeMap<PathBuf, String> = BTreeMap::new();
    // The directory of a feed's rings is also taken.
    let paths = |feed: &Feed| feed.publish.iter().cloned().chain(feed.ring_files()).collect::<BTreeSet<_>>();
    let feeds = config
        .feeds
        .iter()
        .flat_map(|feed| paths(feed).into_iter().map(|path| (format!("feed \"{}\"", feed.name), "publish", path)));
    let mirrors = config
        .ring
        .mirrors
        .iter()
        .map(|mirror| (format!("ring.mirror \"{}\"", mirror.name), "ring", mirror.ring.clone()));
    for (owner, key, path) in feeds.chain(mirrors) {
        if let Some(other) = writers.get(&lexical(&path)) {
            findings.add(
                format!("{owner}: {key}"),
                format!(
                    "is \"{}\", which {other} already writes: a ring can have only one writer; set another file",
                    path.display()
                ),
            );
            continue;
        }
        writers.insert(lexical(&path), owner);
    }
}

/// The path without `.`, `..` and double slashes. Does not read links or the working directory, because this check does not
/// use the host.
pub(crate) fn lexical(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if plain.file_name().is_some_and(|name| name != "..") => drop(plain.pop()),
            other => plain.push(other),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use crate::config::{check, parse};

    const ALL: &str = r#"
        [[core]]
        name = "c"
        cpu = 0
        [[core]]
        name = "d"
        cpu = 1
        [[interface]]
        name = "eth1"
        cores = ["c"]
        frames = 65536
        [[feed]]
        name = "x"
        protocol = "iex-tp"
        core = "c"
        store = "one"
        publish = "/dev/shm/x"
        [[feed.side]]
        name = "A"
        interface = "eth1"
        groups = ["239.1.1.1:1"]
        [[feed]]
        name = "y"
        protocol = "iex-tp"
        core = "c"
        store = "two"
        publish = "/dev/shm/y"
        [[feed.side]]
        name = "A"
        interface = "eth1"
        groups = ["239.1.1.2:1"]
        [[store]]
        name = "one"
        path = "/data/one"
        core = "c"
        [[store]]
        name = "two"
        path = "/data/two"
        core = "d"
        [[ring.serve]]
        name = "s"
        core = "c"
        ring = "/dev/shm/x"
        bind = "0.0.0.0:7400"
        udp = 7403
        insecure = true
        [[ring.mirror]]
        name = "m"
        core = "c"
        source = "10.0.0.9:7400"
        ring = "/dev/shm/m"
        [ledger.serve]
        core = "c"
        data_dir = "/data/ledgers"
        [control]
        listen = "127.0.0.1:9480"
    "#;

    #[test]
    fn what_two_sections_cannot_both_have_is_told_with_both_names() {
        assert_eq!(check(&parse(ALL).expect("parses")), []);
        let named = ALL.replace("[control]", "[control]\nhosts = [\"box7.example.net\", \"box_7.\"]");
        assert_eq!(check(&parse(&named).expect("parses")), []);
        for (from, to, expected) in [
            ("127.0.0.1:9480", "0.0.0.0:9480", "control: listen: is \"0.0.0.0:9480\", which other hosts reach"),
            (
                "[control]",
                "[control]\nhosts = [\"box7:9480\"]",
                "control: hosts: has \"box7:9480\": write only the name of this host",
            ),
            (
                "0.0.0.0:7400",
                "127.0.0.1:9480",
                "ring.serve \"s\": bind: is \"127.0.0.1:9480\", but [control] already listens on 127.0.0.1:9480",
            ),
            ("0.0.0.0:7400", "[::]:9480", "ring.serve \"s\": bind: is \"[::]:9480\", but [control] already listens"),
            (
                "0.0.0.0:7400",
                "0.0.0.0:8462",
                "ledger.serve: listen: is \"127.0.0.1:8462\", but ring.serve \"s\" already listens",
            ),
            (
                "/data/two",
                "/data/./one/",
                "store \"two\": path: is \"/data/one\", which is already the directory of store \"one\"",
            ),
            ("/data/two", "/data/one/two", "inside \"/data/one\", which is the directory of store \"one\""),
            (
                "/data/one",
                "/data/two/one",
                "store \"two\": path: is \"/data/two\", but \"/data/two/one\" inside it is the directory of store \"one\"",
            ),
            (
                "[control]",
                "[report]\ndir = \"/data/one/reports\"\n[control]",
                "report: dir: is \"/data/one/reports\", inside \"/data/one\", which is the directory of store \"one\"",
            ),
            ("/data/ledgers", "/data/two", "ledger.serve: data_dir: is \"/data/two/ledgers\", inside \"/data/two\""),
            (
                "/data/two",
                "/data/ledgers/ledgers",
                "ledger.serve: data_dir: is \"/data/ledgers/ledgers\", which is already the directory of store",
            ),
            (
                "/dev/shm/y",
                "/dev/shm/../shm/x",
                "feed \"y\": publish: is \"/dev/shm/../shm/x\", which feed \"x\" already writes",
            ),
            ("/dev/shm/m", "/dev/shm/y", "ring.mirror \"m\": ring: is \"/dev/shm/y\", which feed \"y\" already writes"),
            (
                "239.1.1.2:1",
                "239.1.1.1:1",
                "feed \"y\" side \"A\": groups: feed \"x\" side \"A\" already uses 239.1.1.1:1 on eth1",
            ),
            (
                "\"239.1.1.2:1\"",
                "\"239.1.1.2:1\", \"239.1.1.2:1\"",
                "feed \"y\" side \"A\": groups: 239.1.1.2:1 is there twice",
            ),
        ] {
            assert!(ALL.contains(from), "{from}");
            let findings = check(&parse(&ALL.replace(from, to)).expect("parses"));
            let texts: Vec<String> = findings.iter().map(ToString::to_string).collect();
            assert!(texts.len() == 1 && texts[0].contains(expected), "{to}: {expected}: {texts:#?}");
        }
    }

    #[test]
    fn the_control_server_listens_beyond_the_host_only_when_told() {
        let open = ALL.replace("127.0.0.1:9480", "0.0.0.0:9480").replace("[control]", "[control]\ninsecure = true");
        assert_eq!(check(&parse(&open).expect("parses")), []);
    }

    #[test]
    fn more_groups_than_the_program_has_room_for_are_counted() {
        let many: Vec<String> = (0..2_049).map(|port| format!("\"239.1.1.2:{}\"", port + 1)).collect();
        let fits = ALL.replace("\"239.1.1.2:1\"", &many.join(", "));
        assert_eq!(check(&parse(&fits).expect("parses")), []);
        let hosts: Vec<String> = (0..2_049).map(|at| format!("\"239.2.{}.{}:1\"", at / 250, at % 250)).collect();
        let findings = check(&parse(&ALL.replace("\"239.1.1.2:1\"", &hosts.join(", "))).expect("parses"));
        assert!(findings.len() == 1 && findings[0].what.contains("4100 entries"), "{findings:?}");
    }
}
