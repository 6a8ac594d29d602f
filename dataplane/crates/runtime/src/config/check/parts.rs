//! The rules of a feed with `cores`, and of its store.

use super::Findings;
use crate::config::capture::{Feed, Store};
use crate::config::cores::parts::CORES_MAX;
use crate::config::root::Config;

/// Checks `core` and `cores` of a feed.
pub(super) fn check_feed_cores(config: &Config, feed: &Feed, findings: &mut Findings) {
    let key = |field: &str| format!("feed \"{}\": {field}", feed.name);
    let count = feed.cores.len();
    match (feed.core.is_empty(), count) {
        (true, 0) => return findings.add(key("core"), "is missing: name the arbiter's core, or several in cores"),
        (false, 0) => return findings.core(config, key("core"), &feed.core),
        (false, _) => return findings.add(key("cores"), "is given together with core: remove one of them"),
        (true, 1) => return findings.add(key("cores"), format!("has one core: write core = \"{}\"", feed.cores[0])),
        (true, 2..=CORES_MAX) => {}
        (true, _) => {
            return findings.add(key("cores"), format!("has {count} cores, but a feed has at most {CORES_MAX}"));
        }
    }
    for (place, core) in feed.cores.iter().enumerate() {
        findings.core(config, key("cores"), core);
        if feed.cores[..place].contains(core) {
            findings.add(key("cores"), format!("has core \"{core}\" twice: remove one"));
        }
    }
    if feed.is_files() {
        return findings.add(key("cores"), "is only for live feeds, but the sides are files: write core instead");
    }
    let Some((first, others)) = feed.sides.split_first() else { return };
    let groups = first.groups.len();
    if let Some(other) = others.iter().find(|side| side.groups.len() != groups) {
        let (a, b, more) = (&first.name, &other.name, other.groups.len());
        let what = format!(
            "needs the same channels on all sides, but side \"{a}\" has {groups} groups and side \"{b}\" has {more}: list them in the same order"
        );
        findings.add(key("cores"), what);
    } else if groups < count {
        let groups = sluice_base::units::counted(groups as u64, "group");
        findings
            .add(key("cores"), format!("has {count} cores for {groups}, but a core takes whole groups: name fewer"));
    }
}

/// Checks `core` of a store, and what a store in parts must not share.
pub(super) fn check_store_core(config: &Config, store: &Store, findings: &mut Findings) {
    let key = |field: &str| format!("store \"{}\": {field}", store.name);
    let mut feeds = config.feeds.iter().filter(|feed| feed.store.as_ref() == Some(&store.name));
    let Some(feed) = feeds.clone().find(|feed| !feed.cores.is_empty()) else {
        return match store.core.is_empty() {
            true => findings.add(key("core"), "is missing: name the core that writes the store"),
            false => findings.core(config, key("core"), &store.core),
        };
    };
    let writers = format!("each core of feed \"{}\" writes its own part", feed.name);
    if config.parted_feed_of(store).is_none() {
        // The feed has the finding.
        return;
    }
    if !store.core.is_empty() {
        findings.add(key("core"), format!("is \"{}\", but {writers}: remove it", store.core));
    }
    if let Some(other) = feeds.find(|other| !std::ptr::eq(*other, feed)) {
        let what = format!("feed \"{}\" also writes it, but {writers}: give each feed its own store", other.name);
        findings.add(key("name"), what);
    }
    let is_a_part = |other: &&Store| (0..feed.cores.len()).any(|part| store.part(part).name == other.name);
    if let Some(other) = config.stores.iter().find(is_a_part) {
        findings.add(format!("store \"{}\"", other.name), "this is the name of a part of another store: rename it");
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{check, parse};

    const TWO: &str = r#"
        core = [{ name = "a", cpu = 0 }, { name = "b", cpu = 1 }]
        interface = [{ name = "eth1", cores = ["a", "b"] }]
        [[store]]
        name = "main"
        path = "/data/main"
        upload = "s3://bucket/day/"
        [[feed]]
        name = "opra"
        protocol = "iex-tp"
        cores = ["a", "b"]
        store = "main"
        publish = "/dev/shm/opra"
        [[feed.side]]
        name = "A"
        interface = "eth1"
        groups = ["239.1.1.1:1", "239.1.1.2:1", "239.1.1.3:1"]
        [[feed.side]]
        name = "B"
        interface = "eth1"
        groups = ["239.1.2.1:1", "239.1.2.2:1", "239.1.2.3:1"]
    "#;

    #[test]
    fn each_core_gets_a_feed_a_store_and_a_ring() {
        let config = parse(TWO).expect("parses");
        assert_eq!(check(&config), []);
        let parts = config.in_parts();
        let (feed, store) = (&parts.feeds[1], &parts.stores[1]);
        assert_eq!((parts.feeds.len(), feed.core.as_str(), feed.part()), (2, "b", Some(1)));
        assert_eq!(feed.publish, Some("/dev/shm/opra/part-1-of-2".into()));
        assert_eq!((feed.store.as_ref(), store.core.as_str()), (Some(&store.name), "b"));
        assert_eq!(store.path.to_str(), Some("/data/main/part-1"));
        assert_eq!(store.upload.as_deref(), Some("s3://bucket/day/part-1"));
        assert_eq!(parts.in_parts(), parts);
    }

    #[test]
    fn each_mistake_has_one_finding() {
        let cores = "\n        cores = [\"a\", \"b\"]";
        for (old, new, finding) in [
            (cores, "\ncores = [\"a\"]", "cores: has one core: write core = \"a\""),
            (cores, "\ncores = [\"a\", \"c\"]", "no [[core]] is named \"c\""),
            (cores, "\ncores = [\"a\", \"b\"]\ncore = \"a\"", "cores: is given together with core"),
            (", \"239.1.2.3:1\"", "", "side \"A\" has 3 groups and side \"B\" has 2"),
            ("upload =", "core = \"a\"\nupload =", "core: is \"a\", but each core of feed \"opra\" writes its own"),
        ] {
            let found = check(&parse(&TWO.replacen(old, new, 1)).expect("parses"));
            assert!(matches!(&found[..], [one] if one.to_string().contains(finding)), "{new}: {found:?}");
        }
    }
}
