//! The rules for the rings of a feed with `cores`: the key `publish_core`, and the serves of these rings.

use std::path::Path;

use super::Findings;
use super::shared::lexical;
use crate::config::capture::Feed;
use crate::config::limits::STREAMS_MAX;
use crate::config::root::Config;

pub(super) fn check_rings_of_parts(config: &Config, feed: &Feed, findings: &mut Findings) {
    if let Some(core) = &feed.publish_core {
        check_publish_core(config, feed, core, findings);
    }
    if let Some(path) = &feed.publish {
        check_serves(config, feed, path, findings);
    }
}

fn check_publish_core(config: &Config, feed: &Feed, core: &str, findings: &mut Findings) {
    let key = format!("feed \"{}\": publish_core", feed.name);
    let (parts, each) = (feed.cores.len() as u64, u64::from(feed.streams_max()));
    if feed.publish.is_none() {
        findings.add(key, "is given without publish: name the ring in publish, or remove publish_core");
    } else if parts == 0 {
        findings.add(key, "is only for a feed with cores: one arbiter writes its ring itself; remove publish_core");
    } else if parts * each > u64::from(STREAMS_MAX) {
        let what = format!(
            "makes one ring for {parts} cores with {each} streams each, but a ring has at most {STREAMS_MAX}: lower streams_max, or remove publish_core"
        );
        findings.add(key, what);
    } else {
        findings.core(config, key, core);
    }
}

/// A serve waits for a ring that does not exist yet. So it would wait for ever for a wrong name.
fn check_serves(config: &Config, feed: &Feed, path: &Path, findings: &mut Findings) {
    let (path, rings) = (lexical(path), Vec::from_iter(feed.ring_files().iter().map(|ring| lexical(ring))));
    for serve in &config.ring.serves {
        let ring = lexical(&serve.ring);
        let is_part = ring.file_name().is_some_and(|name| name.to_string_lossy().starts_with("part-"));
        if rings.contains(&ring) || !(ring == path || (is_part && ring.parent() == Some(&path))) {
            continue;
        }
        let (name, first, last) = (&feed.name, rings[0].display(), rings[rings.len() - 1].display());
        let right = match rings.len() {
            1 => format!("has one ring: write \"{first}\""),
            _ => format!(
                "has a ring for each core, from \"{first}\" to \"{last}\": give each ring its own [[ring.serve]], or set publish_core for one ring"
            ),
        };
        let what = format!("is \"{}\", but feed \"{name}\" {right}", serve.ring.display());
        findings.add(format!("ring.serve \"{}\": ring", serve.name), what);
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{check, has_work, parse};

    const ONE_RING: &str = r#"
        core = [{ name = "a", cpu = 0 }, { name = "b", cpu = 1 }, { name = "p", cpu = 2 }]
        interface = [{ name = "eth1", cores = ["a", "b"] }]
        ring.serve = [{ name = "out", core = "a", ring = "/dev/shm/opra", bind = "127.0.0.1:7400" }]
        [[feed]]
        name = "opra"
        protocol = "opra"
        side = [{ name = "A", interface = "eth1", groups = ["239.1.1.1:1", "239.1.1.2:1"] }]
        cores = ["a", "b"] # of the feed
        publish = "/dev/shm/opra"
        publish_core = "p"
    "#;

    #[test]
    fn each_mistake_has_one_finding() {
        let config = parse(ONE_RING).expect("parses");
        assert!(check(&config).is_empty() && has_work(&config, "p"));
        let (core, served) = ("publish_core = \"p\"", "ring = \"/dev/shm/opra");
        let of_part = ONE_RING.replace(core, "").replace(served, "ring = \"/dev/shm/opra/part-1-of-2");
        assert_eq!(check(&parse(&of_part).expect("parses")), []);
        for (text, finding) in [
            (ONE_RING.replace(core, "publish_core = \"q\""), "no [[core]] is named \"q\""),
            (ONE_RING.replace("publish = ", "# "), "publish_core: is given without publish"),
            (ONE_RING.replace("cores = [\"a\", \"b\"] #", "core = \"a\" #"), "is only for a feed with cores"),
            (format!("{ONE_RING}streams_max = 2049"), "2 cores with 2049 streams each"),
            (ONE_RING.replace(core, ""), "from \"/dev/shm/opra/part-0-of-2\" to \"/dev/shm/opra/part-1-of-2\""),
            (of_part.replace("of-2", "of-3"), "has a ring for each core"),
            (format!("{of_part}{core}"), "has one ring: write \"/dev/shm/opra\""),
        ] {
            let found = check(&parse(&text).expect("parses"));
            assert!(matches!(&found[..], [one] if one.to_string().contains(finding)), "{finding}: {found:?}");
        }
    }
}
