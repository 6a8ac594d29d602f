//! The sides whose frames a NIC's filters will drop. `run`, `check --here` and `doctor` all use this.

use std::net::IpAddr;

use sluice_base::sys::net::admitted::Admitted;
use sluice_runtime::config::{self, Config, Promiscuous, Side, Through};

/// A tag has 12 bits for the VLAN, so no frame has this number or a higher one.
pub const VLANS: u16 = 1 << 12;

/// The filters of a NIC.
pub struct NicFilters<'a> {
    /// The kernel's name of the interface.
    pub name: &'a str,
    pub driver: &'a str,
    /// `rx-vlan-filter` is on.
    pub filters_vlans: bool,
    pub addresses: &'a [IpAddr],
    pub admitted: &'a Admitted,
}

/// A side that will get no frames.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FilteredSide {
    pub feed: String,
    pub side: String,
    pub cause: String,
    pub remedy: String,
}

/// The sides of an interface whose frames its NIC drops.
pub fn filtered_sides(config: &Config, section: &config::Interface, nic: &NicFilters<'_>) -> Vec<FilteredSide> {
    // libpcap has only one such mode.
    let by_libpcap = section.through == Through::Libpcap && section.promiscuous != Promiscuous::Off;
    // `veth_xmit` passes on every frame.
    if section.promiscuous == Promiscuous::On || by_libpcap || nic.admitted.promiscuous || nic.driver == "veth" {
        return Vec::new();
    }
    let all_multicast = section.promiscuous == Promiscuous::AllMulticast || nic.admitted.all_multicast;
    let sides = config.feeds.iter().flat_map(|feed| feed.sides.iter().map(move |side| (feed, side)));
    let sides = sides.filter(|(_, side)| side.interface.as_ref() == Some(&section.name));
    let joining = sides.clone().map(|(_, side)| side).filter(|side| side.joined_on().is_some());
    let joined: Vec<IpAddr> = joining.flat_map(Side::destinations).map(|to| to.ip()).collect();
    let set = |mode: &str| format!("set promiscuous = \"{mode}\" in [[interface]] \"{}\"", section.name);
    let dropped = |side: &Side| {
        let mut addresses = side.destinations().map(|to| to.ip());
        let unjoined = addresses.clone().find(|to| to.is_multicast() && !all_multicast && !joined.contains(to));
        // The addresses of a VLAN interface are not known here.
        let on_the_port = side.vlan.is_none_or(|vlan| !nic.admitted.vlans.contains(&vlan));
        if let Some(to) = addresses.find(|to| on_the_port && !to.is_multicast() && !nic.addresses.contains(to)) {
            return Some((format!("the NIC drops frames for {to}, which is not its address"), set("on")));
        }
        if let Some(vlan) = side.vlan.filter(|vlan| (1..VLANS).contains(vlan) && nic.filters_vlans && on_the_port) {
            let name = nic.name;
            let cause =
                format!("the NIC's VLAN filter drops VLAN {vlan}, because {name} has no interface for this VLAN");
            // A name has at most 15 characters, so the interface's own cannot be a part of it.
            let add = format!("ip link add link {name} name vlan{vlan} up type vlan id {vlan}");
            let remedy = if unjoined.is_some() { set("on") } else { format!("{}, or run \"{add}\"", set("on")) };
            return Some((cause, remedy));
        }
        let cause = format!("the NIC's filter drops the group {}, because join = \"off\"", unjoined?);
        Some((cause, set("all_multicast")))
    };
    let filtered = |(feed, side): (&config::Feed, &Side)| {
        let (cause, remedy) = dropped(side)?;
        Some(FilteredSide { feed: feed.name.clone(), side: side.name.clone(), cause, remedy })
    };
    sides.filter_map(filtered).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: &str = "groups = [\"239.1.1.1:1\"]";

    /// Cause and remedy for a side on an igb with the address 192.0.2.10.
    fn message(interface: &str, side: &str, change: impl FnOnce(&mut Admitted, &mut bool)) -> Vec<String> {
        let text = format!(
            "[[core]]\nname = \"c\"\ncpu = 0\n[[interface]]\nname = \"eth1\"\ncores = [\"c\"]\n{interface}\n\
             [[feed]]\nname = \"x\"\nprotocol = \"iex-tp\"\ncore = \"c\"\n\
             [[feed.side]]\nname = \"A\"\ninterface = \"eth1\"\n{side}"
        );
        let config = config::parse(&text).expect("parses");
        let (mut admitted, mut filters_vlans) = (Admitted::default(), true);
        change(&mut admitted, &mut filters_vlans);
        let addresses = &["192.0.2.10".parse().expect("an address")];
        let nic = NicFilters { name: "eth1", driver: "igb", filters_vlans, addresses, admitted: &admitted };
        let sides = filtered_sides(&config, &config.interfaces[0], &nic);
        sides.iter().map(|side| format!("{}: {}", side.cause, side.remedy)).collect()
    }

    #[test]
    fn a_vlan_needs_its_interface_or_promiscuous_mode() {
        let side = &format!("{GROUP}\nvlan = 100");
        let expected = "the NIC's VLAN filter drops VLAN 100, because eth1 has no interface for this VLAN: \
            set promiscuous = \"on\" in [[interface]] \"eth1\", or run \"ip link add link eth1 name vlan100 up type vlan id 100\"";
        assert_eq!(message("", side, |_, _| ()), [expected]);
        assert_eq!(message("promiscuous = \"all_multicast\"", side, |host, _| host.vlans = vec![200]), [expected]);
        assert_eq!(message("promiscuous = \"on\"", side, |_, _| ()), [""; 0]);
        assert_eq!(message("", side, |host, _| host.vlans = vec![100]), [""; 0]);
        assert_eq!(message("", side, |host, _| host.promiscuous = true), [""; 0]);
        assert_eq!(message("", side, |_, filters_vlans| *filters_vlans = false), [""; 0]);
        assert_eq!(message("", &format!("{GROUP}\nvlan = 0"), |_, _| ()), [""; 0]);
        let both = message("", &format!("{side}\njoin = \"off\""), |_, _| ());
        assert!(both[0].ends_with("\"on\" in [[interface]] \"eth1\""), "a VLAN interface is not enough: {both:?}");
    }

    #[test]
    fn a_group_needs_a_join_or_an_open_filter() {
        let side = &format!("{GROUP}\njoin = \"off\"");
        let expected = "the NIC's filter drops the group 239.1.1.1, because join = \"off\": \
            set promiscuous = \"all_multicast\" in [[interface]] \"eth1\"";
        assert_eq!(message("", side, |_, _| ()), [expected]);
        assert_eq!(message("", GROUP, |_, _| ()), [""; 0]);
        assert_eq!(message("promiscuous = \"all_multicast\"", side, |_, _| ()), [""; 0]);
        assert_eq!(message("", side, |host, _| host.all_multicast = true), [""; 0]);
        let other = "[[feed.side]]\nname = \"B\"\ninterface = \"eth1\"\ngroups = [\"239.1.1.1:2\"]";
        assert_eq!(message("", &format!("{side}\n{other}"), |_, _| ()), [""; 0], "the other side joins the address");
    }

    #[test]
    fn the_address_of_another_host_needs_promiscuous_mode() {
        let foreign = message("promiscuous = \"all_multicast\"", "groups = [\"192.0.2.11:1\"]", |_, _| ());
        assert!(foreign[0].starts_with("the NIC drops frames for 192.0.2.11, which is not its address"), "{foreign:?}");
        assert_eq!(message("", "groups = [\"192.0.2.10:1\"]", |_, _| ()), [""; 0]);
    }
}
