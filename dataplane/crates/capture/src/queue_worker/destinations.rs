//! Finds the feed and side of a frame by its address, port and VLAN, in constant time.

use std::net::{IpAddr, SocketAddr};

use foldhash::HashMap;
use sluice_base::units::Side;
use sluice_base::wire::packet::destination::{self, Destination as Sent};
use sluice_base::wire::packet::{LinkType, UdpView};
use sluice_runtime::metrics::counter::CounterWriter;

use crate::stats::SideCounter;

/// The feed and side of an address, port and VLAN.
pub struct Destination {
    /// Address and UDP port.
    pub to: SocketAddr,
    /// The VLAN, 0 for no tag; `None`: any VLAN.
    pub vlan: Option<u16>,
    /// The number of the feed in the worker's list.
    pub feed: usize,
    /// The side of the feed.
    pub side: Side,
    /// Its position in the side's list of groups, from 0.
    pub group: u16,
    /// Its counters.
    pub counters: CounterWriter<SideCounter>,
}

/// The destinations of a queue. If several fit a frame, the first one gets it.
pub(super) struct Destinations {
    pub list: Vec<Destination>,
    /// The first destination of each address and port.
    v4: HashMap<u64, usize>,
    v6: HashMap<(u128, u16), usize>,
    /// For each destination, the next one with the same address and port.
    next_vlan: Vec<Option<usize>>,
}

#[inline(always)]
fn v4_key(address: u32, port: u16) -> u64 {
    u64::from(address) << 16 | u64::from(port)
}

impl Destinations {
    pub fn new(list: Vec<Destination>) -> Destinations {
        let (mut v4, mut v6, mut next_vlan) = (HashMap::default(), HashMap::default(), vec![None; list.len()]);
        for (place, Destination { to, .. }) in list.iter().enumerate().rev() {
            next_vlan[place] = match to.ip() {
                IpAddr::V4(address) => v4.insert(v4_key(address.to_bits(), to.port()), place),
                IpAddr::V6(address) => v6.insert((address.to_bits(), to.port()), place),
            };
        }
        Destinations { list, v4, v6, next_vlan }
    }

    /// The place of a datagram's destination.
    #[inline(always)]
    pub fn find(&self, view: &UdpView<'_>) -> Option<usize> {
        let mut place = *match view.dst {
            IpAddr::V4(address) => self.v4.get(&v4_key(address.to_bits(), view.dst_port)),
            IpAddr::V6(address) => self.v6.get(&(address.to_bits(), view.dst_port)),
        }?;
        while self.list[place].vlan.is_some_and(|vlan| vlan != view.vlan_id()) {
            place = self.next_vlan[place]?;
        }
        Some(place)
    }

    /// The destination of a frame without a datagram of a feed. The XDP program has chosen it by its first IP header, and the
    /// store may want it as a raw frame.
    #[cold]
    pub fn guess(&self, frame: &[u8], link: LinkType) -> Option<usize> {
        let on_its_vlan = |to: &Destination| to.vlan.is_none_or(|vlan| destination::may_be_on(vlan, frame, link));
        let is = |sent: Sent| {
            let readable = sent != Sent::Unreadable;
            self.list.iter().position(|to| readable && sent.may_be(to.to) && on_its_vlan(to))
        };
        is(destination::destination(frame, link)).or_else(|| is(destination::outer(frame, link)))
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::packet::VLAN_NONE;
    use sluice_runtime::metrics::counter::counters;

    use super::*;

    #[test]
    fn the_first_destination_with_the_address_port_and_vlan_gets_the_frame() {
        let (v4, v6) = ("239.1.1.1:7", "[ff05::1]:7");
        let list = [(v4, Some(5)), (v6, Some(0)), (v4, None), (v4, Some(6))].map(|(to, vlan)| Destination {
            to: to.parse().unwrap(),
            vlan,
            feed: 0,
            side: Side::A,
            group: 0,
            counters: counters().0,
        });
        let destinations = Destinations::new(list.into());
        let find = |to: &str, vlan: u16| {
            let to: SocketAddr = to.parse().unwrap();
            let (dst, dst_port, vlan) = (to.ip(), to.port(), [vlan, VLAN_NONE]);
            destinations.find(&UdpView { src: dst, dst, src_port: 1, dst_port, vlan, payload: &[], payload_offset: 0 })
        };
        assert_eq!([find(v4, 5), find(v6, VLAN_NONE), find(v4, VLAN_NONE), find(v4, 6)], [0, 1, 2, 2].map(Some));
        assert_eq!([find(v6, 5), find("239.1.1.1:8", 5), find("[::ffff:239.1.1.1]:7", 5)], [None; 3]);
    }
}
