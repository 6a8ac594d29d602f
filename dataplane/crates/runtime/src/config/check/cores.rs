//! The rules for `[[core]]`.

use std::collections::BTreeMap;

use super::Findings;
use crate::config::capture::{Core, Idle};
use crate::config::root::Config;

pub(super) fn check_cores(config: &Config, findings: &mut Findings) {
    let mut cpus: BTreeMap<usize, &str> = BTreeMap::new();
    for core in &config.cores {
        let title = format!("core \"{}\"", core.name);
        findings.limits("core", &title, &[("cpu", core.pinned_cpu().unwrap_or(0).into()), ("nap", core.nap.into())]);
        if let Some(other) = core.pinned_cpu().and_then(|cpu| cpus.insert(cpu, &core.name)) {
            findings.add(
                format!("{title}: cpu"),
                format!(
                    "core \"{other}\" already uses CPU {}: set another CPU, or let the workers share one [[core]]",
                    core.cpu
                ),
            );
        }
        if matches!(core.idle, Idle::Nap(_)) {
            check_nap(config, core, findings);
        }
    }
    check_store_cores(config, findings);
}

/// A socket does not end a nap. Workers that wait for sockets or readers would always be late.
fn check_nap(config: &Config, core: &Core, findings: &mut Findings) {
    if let Some(worker) = config.woken_on(core) {
        findings.add(
            format!("core \"{}\": idle", core.name),
            format!(
                "is \"nap\", but {worker} runs on it and must wake up at once: use \"park\", or move it to another core"
            ),
        );
    }
}

fn check_store_cores(config: &Config, findings: &mut Findings) {
    let mut store_cores = BTreeMap::new();
    for store in &config.stores {
        for core in config.writer_cores(store).iter().filter(|core| !core.is_empty()) {
            let Some(other) = store_cores.insert(core, &store.name).filter(|other| **other != store.name) else {
                continue;
            };
            let (key, verb) = match config.parted_feed_of(store) {
                Some(feed) => (format!("feed \"{}\": cores", feed.name), "has"),
                None => (format!("store \"{}\": core", store.name), "is"),
            };
            findings.add(
                key,
                format!("{verb} core \"{core}\", which store \"{other}\" already uses: a core can write only one store; give each store its own core"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Idle, Span, check, parse};

    const NAPS: &str = "[[core]]\nname = \"c\"\ncpu = 0\nidle = \"nap\"\n";

    fn found(text: &str) -> Vec<String> {
        check(&parse(text).expect("parses")).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_core_naps_for_its_own_time() {
        let config = parse(&format!("{NAPS}nap = \"100us\"")).expect("parses");
        assert_eq!(config.cores[0].idle(), Idle::Nap(Span(std::time::Duration::from_micros(100))));
        let config = parse(NAPS).expect("parses");
        assert_eq!(config.cores[0].idle(), Idle::Nap(Span(std::time::Duration::from_millis(1))));
    }

    #[test]
    fn a_nap_has_limits() {
        for (nap, refused) in [("10us", false), ("10ms", false), ("9us", true), ("11ms", true)] {
            let found = found(&format!("{NAPS}nap = \"{nap}\""));
            let message = "config core \"c\": nap: is ";
            assert_eq!(found.iter().any(|line| line.starts_with(message)), refused, "{nap}: {found:#?}");
        }
    }

    #[test]
    fn workers_that_must_wake_up_at_once_get_no_core_that_naps() {
        for (section, worker) in [
            ("[[ring.serve]]\nname = \"s\"\ncore = \"c\"\nring = \"/r\"\nbind = \"127.0.0.1:1\"", "ring.serve \"s\""),
            (
                "[[ring.mirror]]\nname = \"m\"\ncore = \"c\"\nring = \"/r\"\nsource = \"127.0.0.1:1\"",
                "ring.mirror \"m\"",
            ),
            ("[ledger.serve]\ncore = \"c\"", "ledger.serve"),
        ] {
            let found = found(&format!("{NAPS}{section}"));
            let message = format!("config core \"c\": idle: is \"nap\", but {worker} runs on it");
            assert!(found.iter().any(|line| line.starts_with(&message)), "{worker}: {found:#?}");
        }
    }
}
