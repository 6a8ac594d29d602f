//! VLANs that separate two sides on one port: their numbers, and whether the NIC leaves the tags in the frames.

use sluice_base::sys::net::interface::Interface;
use sluice_host::needs::filters::VLANS;
use sluice_runtime::config::{self, Config, Finding, Through};

/// Adds the missing `vlan` of each side that shares a group. The kernel knows the number of the VLAN interface on which the side joins.
/// If that interface is missing, the side gets a number that no frame has.
///
/// # Errors
/// The interface has no VLAN, or two sides have the same VLAN.
pub fn numbered(config: &Config) -> Result<Config, Finding> {
    let mut unused = VLANS..u16::MAX;
    numbered_by(config, |name| match Interface::find(name) {
        Ok(interface) => interface.vlan_id().ok()?,
        Err(_) => unused.next(),
    })
}

fn numbered_by(config: &Config, mut number: impl FnMut(&str) -> Option<u16>) -> Result<Config, Finding> {
    let mut numbered = config.clone();
    for (feed, written) in numbered.feeds.iter_mut().zip(&config.feeds) {
        for (side, written) in feed.sides.iter_mut().zip(&written.sides) {
            if written.vlan.is_some() || !config.shares_a_group(written) {
                continue;
            }
            let join = written.join.as_deref().unwrap_or_default();
            side.vlan = number(join);
            if side.vlan.is_none() {
                let key = format!("feed \"{}\" side \"{}\": vlan", feed.name, side.name);
                let what = format!(
                    "is missing: another side has the same group, and join = \"{join}\" is not a VLAN interface of this host: set the VLAN's number (vlan = 100)"
                );
                return Err(Finding { key, what });
            }
        }
    }
    match config::check(&numbered).into_iter().find(|finding| finding.key.ends_with(": groups")) {
        Some(finding) => Err(finding),
        None => Ok(numbered),
    }
}

/// The next step if the NIC removes the VLAN tags that sides need. `None` if it keeps them, or if no side needs them.
pub fn stripped(config: &Config, settings: &config::Interface, interface: &Interface) -> Option<String> {
    // libpcap puts the tag back.
    if settings.through == Through::Libpcap || !config.needs_tags(&settings.name) {
        return None;
    }
    let features = interface.features().ok()?;
    features.get("rx-vlan-hw-parse").filter(|strip| strip.on).map(|_| {
        format!(
            "the VLAN tag decides to which side a frame belongs, but the NIC may remove the tag before the XDP program runs: run \"ethtool -K {} rxvlan off\"",
            interface.name
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = r#"
        [[core]]
        name = "c"
        cpu = 0
        [[interface]]
        name = "eth1"
        cores = ["c"]
        [[feed]]
        name = "x"
        protocol = "iex-tp"
        core = "c"
        [[feed.side]]
        name = "A"
        interface = "eth1"
        groups = ["239.1.1.1:1"]
        join = "feed-a"
        [[feed.side]]
        name = "B"
        interface = "eth1"
        groups = ["239.1.1.1:1"]
        join = "feed-b"
    "#;

    fn vlans(text: &str, number: impl Fn(&str) -> Option<u16>) -> Result<Vec<Option<u16>>, String> {
        let config = config::parse(text).expect("parses");
        assert_eq!(config::check(&config), []);
        let numbered = numbered_by(&config, number).map_err(|finding| finding.to_string())?;
        Ok(numbered.feeds[0].sides.iter().map(|side| side.vlan).collect())
    }

    #[test]
    fn sides_with_one_group_get_the_numbers_of_their_vlan_interfaces() {
        let number = |name: &str| Some(if name == "feed-a" { 100 } else { 200 });
        assert_eq!(vlans(TWO, number), Ok(vec![Some(100), Some(200)]));
        let given = TWO.replace("join = \"feed-a\"", "vlan = 7");
        assert_eq!(vlans(&given, number), Ok(vec![Some(7), Some(200)]));
        let apart = TWO.replacen("239.1.1.1:1", "239.1.1.2:1", 1);
        assert_eq!(vlans(&apart, number), Ok(vec![None, None]), "the NIC may remove tags that no side needs");
    }

    #[test]
    fn a_number_that_is_missing_or_there_twice_is_told() {
        let written = vlans(TWO, |_| None).expect_err("no VLAN interface");
        assert!(written.contains("side \"A\": vlan: is missing") && written.contains("join = \"feed-a\""), "{written}");
        let written = vlans(TWO, |_| Some(100)).expect_err("the same VLAN");
        assert!(
            written.contains("side \"B\": groups: feed \"x\" side \"A\" already uses 239.1.1.1:1 on eth1"),
            "{written}"
        );
    }
}
