//! The rules of `[[feed.side]]`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use super::Findings;
use crate::config::capture::Feed;
use crate::config::capture::side::{Side, SourceKind, Tags, group};
use crate::config::root::Config;

/// Entries of each of the XDP program's two maps of groups (`sluice-bpf-common::GROUPS_MAX`). A map has one entry for each address
/// and port, and one more for each address, which counts frames that cannot be captured.
const GROUP_ENTRIES_MAX: usize = 4_096;

pub(super) fn check_side(config: &Config, feed: &Feed, side: &Side, findings: &mut Findings) {
    let key = |field: &str| format!("feed \"{}\" side \"{}\": {field}", feed.name, side.name);
    for text in side.groups.iter().filter(|text| group(text).is_none()) {
        findings.add(
            key("groups"),
            format!(
                "\"{text}\" is not an IP address and port: write for example \"233.215.21.4:10378\" or \"[ff3e::1234]:10378\""
            ),
        );
    }
    if let Some(vlan) = side.vlan {
        let title = format!("feed \"{}\" side \"{}\"", feed.name, side.name);
        findings.limits("feed.side", &title, &[("vlan", vlan.into())]);
    }
    check_join(side, &key, findings);
    match side.source {
        SourceKind::AfXdp => {
            match &side.interface {
                None => findings.add(key("interface"), "is missing: name the interface that receives this side"),
                Some(name) if !config.interfaces.iter().any(|i| &i.name == name) => {
                    findings
                        .add(key("interface"), format!("no [[interface]] is named \"{name}\": add one with its cores"));
                }
                Some(_) => {}
            }
            if side.groups.is_empty() {
                findings.add(key("groups"), "is empty: name the groups (or addresses) and ports that carry this side");
            }
        }
        SourceKind::File => {
            if side.file.as_deref() == Some(Path::new("-")) {
                findings.add(
                    key("file"),
                    "is \"-\": a pinned core never waits for input; name a file, or use \"sluice feed arbitrate\"",
                );
            }
            if side.file.is_none() {
                findings.add(key("file"), "is missing: name the capture file");
            }
            match &side.core {
                None => findings.add(key("core"), "is missing: name the core that reads the file"),
                Some(core) => findings.core(config, key("core"), core),
            }
        }
    }
}

/// Each entry of `quiet` is a group of the feed.
pub(super) fn check_quiet(feed: &Feed, findings: &mut Findings) {
    let key = || format!("feed \"{}\": quiet", feed.name);
    if feed.quiet.len() > GROUP_ENTRIES_MAX {
        findings.add(key(), format!("has {} groups, but the limit is {GROUP_ENTRIES_MAX}", feed.quiet.len()));
        return;
    }
    let listed: BTreeSet<SocketAddr> = feed.sides.iter().flat_map(Side::destinations).collect();
    // A file without a list can have any group.
    let takes_any = feed.sides.iter().any(|side| side.groups.is_empty());
    for text in &feed.quiet {
        let what = match group(text) {
            None => "is not an IP address and port: write for example \"233.215.21.4:10378\"",
            Some(to) if takes_any || listed.contains(&to) => continue,
            Some(_) => "is not a group of this feed: add it to the groups of a side, or remove it",
        };
        findings.add(key(), format!("\"{text}\" {what}"));
    }
}

fn check_join(side: &Side, key: &dyn Fn(&str) -> String, findings: &mut Findings) {
    if let Some(sender) = side.join_from.iter().find(|sender| sender.is_multicast() || sender.is_unspecified()) {
        findings.add(
            key("join_from"),
            format!("\"{sender}\" is not the address of a sender: the exchange's list of groups has it"),
        );
    }
    if side.join.is_some() && side.joined_on().is_none() && !side.join_from.is_empty() {
        findings.add(key("join_from"), "is set, but join = \"off\" joins nothing: remove one of them");
    }
    let mut groups = side.destinations().filter(|to| to.ip().is_multicast());
    if let Some(to) = groups.find(|to| side.senders(to.ip()).is_empty()) {
        let (own, other) = if to.is_ipv4() { ("IPv4", "IPv6") } else { ("IPv6", "IPv4") };
        findings.add(
            key("join_from"),
            format!(
                "has only {other} senders, but {to} is an {own} group: add its sender, or configure a separate side for it"
            ),
        );
    }
    if side.source == SourceKind::File && (side.join.is_some() || !side.join_from.is_empty()) {
        findings.add(key("join"), "is set, but nothing is joined for a file: remove join and join_from");
    }
}

/// A group and port on one VLAN of an interface can belong to only one side. The XDP program has a limit for their number.
pub(super) fn check_groups(config: &Config, findings: &mut Findings) {
    let mut owners: BTreeMap<(&str, SocketAddr), Vec<(Tags<'_>, String)>> = BTreeMap::new();
    for feed in &config.feeds {
        for side in feed.sides.iter().filter(|side| side.source == SourceKind::AfXdp) {
            let owner = format!("feed \"{}\" side \"{}\"", feed.name, side.name);
            let Some(interface) = side.interface.as_deref() else { continue };
            for to in side.destinations() {
                let known = owners.entry((interface, to)).or_default();
                if let Some((_, other)) = known.iter().find(|(tags, _)| tags.meet(side.tags())) {
                    let what = match *other == owner {
                        true => format!("{to} is there twice: remove one"),
                        false => format!(
                            "{other} already uses {to} on {interface}: a group and port can belong to only one side, unless the sides have different VLANs (vlan = 100)"
                        ),
                    };
                    findings.add(format!("{owner}: groups"), what);
                }
                known.push((side.tags(), owner.clone()));
            }
        }
    }
    for interface in &config.interfaces {
        for (family, v4) in [("IPv4", true), ("IPv6", false)] {
            let of_it = owners.keys().filter(|(name, to)| *name == interface.name && to.is_ipv4() == v4);
            let addresses: BTreeSet<IpAddr> = of_it.clone().map(|(_, to)| to.ip()).collect();
            let entries = of_it.count() + addresses.len();
            if entries > GROUP_ENTRIES_MAX {
                findings.add(
                    format!("interface \"{}\"", interface.name),
                    format!(
                        "its {family} groups need {entries} entries (one for each address and port, one more for each address), but the limit is {GROUP_ENTRIES_MAX}: use another port of the NIC for some of the feeds"
                    ),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{check, parse};

    /// Two sides on one port with these lines.
    fn sides(a: &str, b: &str) -> Config {
        let side =
            |name: &str, lines: &str| format!("[[feed.side]]\nname = \"{name}\"\ninterface = \"eth1\"\n{lines}\n");
        let text = format!(
            "[[core]]\nname = \"c\"\ncpu = 0\n[[interface]]\nname = \"eth1\"\ncores = [\"c\"]\n\
             [[feed]]\nname = \"x\"\nprotocol = \"iex-tp\"\ncore = \"c\"\n{}{}",
            side("A", a),
            side("B", b)
        );
        parse(&text).expect("parses")
    }

    const GROUP: &str = "groups = [\"239.1.1.1:1\"]";

    #[test]
    fn a_group_is_an_address_that_packets_have() {
        for right in ["233.215.21.4:10378", "[ff3e::1234]:10378", "[2001:db8::1]:1"] {
            assert_eq!(group(right).map(|to| to.to_string()).as_deref(), Some(right));
        }
        assert_eq!(group("[FF3E:0:0::1234]:1"), group("[ff3e::1234]:1"));
        for wrong in [
            "239.1.1.1",
            "239.1.1.1:0",
            "0.0.0.0:1",
            "ff3e::1234:10378",
            "[::]:1",
            "[ff02::1%2]:1",
            "[::ffff:10.0.0.1]:1",
        ] {
            assert_eq!(group(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn quiet_names_a_channel_by_one_of_its_groups() {
        let mut config =
            sides("groups = [\"239.1.1.1:1\", \"239.1.1.2:1\"]", "groups = [\"239.2.1.1:1\", \"239.2.1.2:1\"]");
        config.feeds[0].quiet = vec!["239.1.1.2:1".into()];
        assert_eq!(check(&config), []);
        let feed = &config.feeds[0];
        let groups = feed.sides.iter().flat_map(Side::destinations);
        assert_eq!(Vec::from_iter(groups.map(|to| feed.is_quiet(to))), [false, true, false, true]);
        for (entry, words) in [("239.1.1.2", "not an IP address and port"), ("239.1.1.3:1", "not a group of this feed")]
        {
            config.feeds[0].quiet = vec![entry.into()];
            let findings = check(&config);
            assert!(findings.len() == 1 && findings[0].what.contains(words), "{findings:?}");
        }
    }

    #[test]
    fn two_sides_have_one_group_if_their_vlans_differ() {
        let message = |a: &str, b: &str| {
            let config = sides(&format!("{GROUP}\n{a}"), &format!("{GROUP}\n{b}"));
            assert!(config.needs_tags("eth1") && !config.needs_tags("eth2"));
            check(&config).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
        };
        for (a, b) in [
            ("vlan = 100", "vlan = 200"),
            ("vlan = 0", "vlan = 200"),
            ("join = \"eth1.100\"", "join = \"eth1.200\""),
            ("vlan = 100", "join = \"eth1.200\""),
        ] {
            assert_eq!(message(a, b), "", "{a}, {b}");
        }
        for (a, b) in [
            ("", ""),
            ("vlan = 100", ""),
            ("vlan = 100", "vlan = 100"),
            ("join = \"eth1.100\"", "join = \"eth1.100\""),
            ("join = \"eth1.100\"", "join = \"off\""),
        ] {
            let message = message(a, b);
            assert!(
                message.contains("side \"B\": groups: feed \"x\" side \"A\" already uses 239.1.1.1:1 on eth1"),
                "{a}, {b}: {message}"
            );
        }
        assert!(message("vlan = 4095", "vlan = 1").contains("side \"A\": vlan: is 4095, but must be at most 4094"));
    }

    #[test]
    fn only_sides_that_name_a_vlan_or_share_a_group_need_the_tags() {
        let other = "groups = [\"239.1.1.2:1\"]";
        assert!(!sides(GROUP, &format!("{other}\njoin = \"eth1.100\"")).needs_tags("eth1"));
        assert!(sides(GROUP, &format!("{other}\nvlan = 100")).needs_tags("eth1"));
    }

    #[test]
    fn each_group_is_joined_from_the_senders_of_its_family() {
        let six = "groups = [\"[ff3e::1]:1\"]\njoin_from = [\"2001:db8::9\", \"10.0.0.9\"]";
        let config = sides(GROUP, six);
        assert_eq!(check(&config), []);
        let group = "ff3e::1".parse().expect("an address");
        assert_eq!(config.feeds[0].sides[1].senders(group), [Some("2001:db8::9".parse().expect("an address"))]);
        let wrong = check(&sides(GROUP, &six.replace("\"2001:db8::9\", ", "")));
        assert!(
            wrong.len() == 1 && wrong[0].what.contains("has only IPv4 senders, but [ff3e::1]:1 is an IPv6 group"),
            "{wrong:?}"
        );
    }
}
