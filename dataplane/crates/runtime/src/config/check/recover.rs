//! The rules of `[feed.recover]`.

use sluice_base::units::SIDES_MAX;
use sluice_base::wire::framing::segment::Protocol;

use super::Findings;
use crate::config::capture::Feed;
use crate::config::root::Config;

pub(super) fn check_recover(config: &Config, feed: &Feed, findings: &mut Findings) {
    let Some(recover) = &feed.recover else { return };
    let key = |field: &str| format!("feed \"{}\": {field}", feed.name);
    let port =
        recover.server.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    if !matches!(port, Some(Ok(1..))) {
        let what = format!("\"{}\" is not a host and port: write for example \"10.0.0.5:17000\"", recover.server);
        findings.add(key("recover.server"), what);
    }
    if config.protocol(feed.protocol).is_ok_and(|protocol| protocol != Protocol::MoldUdp64) {
        findings.add(
            key("recover"),
            "only MoldUDP64 feeds have a request server: remove [feed.recover], or correct protocol",
        );
    }
    if feed.sides.iter().any(|side| side.groups.len() > 1) {
        // Channels can share a session. An answer does not name its channel, and could fill the gap of another one.
        findings.add(
            key("recover"),
            "a side has several groups, but a request cannot select one: configure one feed for each group",
        );
    }
    if feed.is_files() {
        findings
            .add(key("recover"), "the sides are files, so it is too late to request messages: remove [feed.recover]");
    }
    if feed.sides.len() >= SIDES_MAX {
        let what = format!("it counts as one more side, and a feed has at most {SIDES_MAX}: remove a side");
        findings.add(key("recover"), what);
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{check, parse};

    /// The findings of a feed with this protocol and these groups.
    fn findings(protocol: &str, groups: &str, server: &str) -> String {
        let text = format!(
            "[[core]]\nname = \"rx\"\ncpu = 0\n[[interface]]\nname = \"eth1\"\ncores = [\"rx\"]\n\
             [[feed]]\nname = \"itch\"\nprotocol = \"{protocol}\"\ncore = \"rx\"\nrecover = {{ server = \"{server}\" }}\n\
             [[feed.side]]\nname = \"A\"\ninterface = \"eth1\"\ngroups = [{groups}]\n"
        );
        check(&parse(&text).expect("parses")).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn requests_need_moldudp64_one_group_and_a_port() {
        let one = "\"239.1.1.1:5000\"";
        assert_eq!(findings("moldudp64", one, "10.0.0.5:17000"), "");
        assert!(findings("iex-tp", one, "10.0.0.5:17000").contains("only MoldUDP64 feeds have a request server"));
        assert!(findings("moldudp64", one, "10.0.0.5").contains("is not a host and port"));
        let two = "\"239.1.1.1:5000\", \"239.1.1.2:5000\"";
        assert!(findings("moldudp64", two, "10.0.0.5:17000").contains("configure one feed for each group"));
    }
}
