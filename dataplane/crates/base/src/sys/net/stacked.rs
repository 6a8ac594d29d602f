//! Interfaces on top of others: bonds and bridges with their ports, VLAN interfaces with their links.

use super::interface::{Interface, link_message};
use super::netlink;
use crate::sys::process::host;

// linux/if_link.h: the link below a VLAN interface, the master of a port, and the mark of a link in another namespace.
const IFLA_LINK: u16 = 5;
const IFLA_MASTER: u16 = 10;
const IFLA_LINK_NETNSID: u16 = 37;
/// The kernel stacks at most this many interfaces (`MAX_NEST_DEV`).
const DEPTH_MAX: usize = 8;
/// Drivers whose `rx_handler` takes the frames of their ports. A VRF is a master too, but its ports keep their frames.
const MASTERS: [&str; 5] = ["bonding", "bridge", "hv_netvsc", "net_failover", "team"];

impl Interface {
    /// The top bond or bridge above this port. It gets the port's IGMP and MLD queries.
    pub fn top_master(&self) -> Option<Interface> {
        std::iter::successors(self.master(), Interface::master).take(DEPTH_MAX).last()
    }

    /// The ports that run a native XDP program in its place (`bond_xdp_set`, `netvsc_vf_setxdp`). `None` if it runs the program itself.
    /// Its sockets get no frame of such a port, and no counter shows it (`xsk_rcv_check`).
    pub fn xdp_ports(&self) -> Option<Vec<String>> {
        let ports = || all().filter(|port| port.attribute(IFLA_MASTER) == Some(self.index)).map(|port| port.name);
        match self.driver().as_str() {
            "bonding" => Some(ports().collect()),
            "hv_netvsc" => Some(ports().collect::<Vec<_>>()).filter(|ports| !ports.is_empty()),
            _ => None,
        }
    }

    /// This interface, and all that get frames through it.
    pub fn with_uppers(&self) -> Vec<Interface> {
        let stacked: Vec<(u32, Interface)> = all().filter_map(|upper| Some((upper.lower()?, upper))).collect();
        let (mut found, mut next) = (Vec::<Interface>::new(), vec![self.clone()]);
        while let Some(one) = next.pop() {
            if found.iter().all(|known| known.index != one.index) {
                next.extend(one.master());
                next.extend(stacked.iter().filter(|(lower, _)| *lower == one.index).map(|(_, upper)| upper.clone()));
                found.push(one);
            }
        }
        found
    }

    fn master(&self) -> Option<Interface> {
        let master = Interface { index: self.attribute(IFLA_MASTER)?, ..self.clone() }.refresh().ok()?;
        MASTERS.contains(&master.driver().as_str()).then_some(master)
    }

    /// The peer of a veth and the device of a tunnel are in `IFLA_LINK` too, so the kind decides.
    fn lower(&self) -> Option<u32> {
        let lower = self.attribute(IFLA_LINK).filter(|_| self.attribute(IFLA_LINK_NETNSID).is_none())?;
        let is_stacked =
            matches!(self.vlan_id(), Ok(Some(_))) || matches!(self.driver().as_str(), "macvlan" | "ipvlan");
        is_stacked.then_some(lower)
    }

    fn attribute(&self, wanted: u16) -> Option<u32> {
        let link = link_message(&self.name, &netlink::ifinfo(self.index)).ok()?;
        let mut attributes = netlink::attributes(link.get(netlink::IFINFO_BYTES..)?);
        attributes.find(|(kind, _)| *kind == wanted).and_then(|(_, value)| netlink::word(value))
    }
}

fn all() -> impl Iterator<Item = Interface> {
    host::interface_names().unwrap_or_default().into_iter().filter_map(|name| Interface::find(&name).ok())
}
