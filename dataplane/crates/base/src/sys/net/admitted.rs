//! The frames that the host itself has asked a NIC's filters to let through: VLANs, all groups, or everything.

use serde::{Deserialize, Serialize};

use super::interface::{Interface, NicError, link_message};
use super::netlink;

/// The settings of an interface that open its filters without sluice.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Admitted {
    /// Set by `ip link set promisc on`. The request of a program does not count, because it ends with the program.
    pub promiscuous: bool,
    /// The same for `ip link set allmulticast on`.
    pub all_multicast: bool,
    /// The VLANs that have an interface on this one, or on its bond.
    pub vlans: Vec<u16>,
}

impl Admitted {
    pub fn is_nothing(&self) -> bool {
        *self == Admitted::default()
    }
}

impl Interface {
    pub fn admitted(&self) -> Result<Admitted, NicError> {
        let own = link_message(&self.name, &netlink::ifinfo(self.index))?;
        let flags = own.get(8..).and_then(netlink::word).unwrap_or(0);
        Ok(Admitted {
            promiscuous: flags & libc::IFF_PROMISC as u32 != 0,
            all_multicast: flags & libc::IFF_ALLMULTI as u32 != 0,
            vlans: self.with_uppers().iter().skip(1).filter_map(|upper| upper.vlan_id().ok()?).collect(),
        })
    }
}
