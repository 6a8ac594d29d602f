//! The number of a VLAN interface, as `ip -details link` shows it.

use super::interface::{Interface, NicError, link_message};
use super::netlink::{self, attributes};

// linux/if_link.h: what kind of link it is, and the kind's own data.
const IFLA_LINKINFO: u16 = 18;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_VLAN_ID: u16 = 1;

impl Interface {
    /// The number of its VLAN; `None` for an interface of another kind.
    pub fn vlan_id(&self) -> Result<Option<u16>, NicError> {
        Ok(decode(&link_message(&self.name, &netlink::ifinfo(self.index))?))
    }
}

fn decode(body: &[u8]) -> Option<u16> {
    let of = |bytes: &'_ [u8], wanted: u16| -> Option<Vec<u8>> {
        attributes(bytes).find(|(kind, _)| *kind == wanted).map(|(_, value)| value.to_vec())
    };
    let info = of(body.get(netlink::IFINFO_BYTES..)?, IFLA_LINKINFO)?;
    if netlink::text(&of(&info, IFLA_INFO_KIND)?) != "vlan" {
        return None;
    }
    let id = of(&of(&info, IFLA_INFO_DATA)?, IFLA_VLAN_ID)?;
    Some(u16::from_ne_bytes(id.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A link of this kind with an attribute 1 in the kind's data, as the kernel answers.
    fn link(kind: &str, data: &[u8]) -> Vec<u8> {
        let (mut body, mut info, mut own) = (netlink::ifinfo(7), Vec::new(), Vec::new());
        netlink::push_attribute(&mut own, IFLA_VLAN_ID, data);
        netlink::push_attribute(&mut info, IFLA_INFO_KIND, kind.as_bytes());
        netlink::push_attribute(&mut info, IFLA_INFO_DATA, &own);
        netlink::push_attribute(&mut body, 3, b"eth1.100\0");
        netlink::push_attribute(&mut body, IFLA_LINKINFO, &info);
        body
    }

    #[test]
    fn a_vlan_interface_has_a_number() {
        assert_eq!(decode(&link("vlan\0", &100_u16.to_ne_bytes())), Some(100));
        assert_eq!(decode(&link("vxlan", &100_u32.to_ne_bytes())), None);
        assert_eq!(decode(&link("vlan", &[])), None);
        assert_eq!(decode(&netlink::ifinfo(7)), None, "a real interface has no kind");
    }

    #[test]
    fn the_loopback_is_no_vlan() {
        let lo = Interface::find("lo").expect("every namespace has lo");
        assert_eq!(lo.vlan_id().expect("the kernel answers"), None);
    }
}
