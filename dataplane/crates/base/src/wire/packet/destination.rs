//! Reads the destination of a frame from its headers alone, also of an incomplete frame and of one with wrong lengths.
//!
//! [`crate::wire::packet::udp`] refuses such frames. This module is for callers that store them.

use core::net::{IpAddr, SocketAddr};

use super::tunnel::{IPV4, IPV6};
use super::{ETHERNET_BYTES, IPV4_BYTES, IPV6_BYTES, LinkType, PacketReason, VLAN_BYTES, VLAN_TAGS_MAX};
use crate::wire::packet;

const UDP: u8 = 17;

/// A frame's destination, if its headers show it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    /// UDP to this address. The port is `None` in a later fragment, and in a frame that ends before it.
    Udp(IpAddr, Option<u16>),
    /// Another protocol.
    Other,
    /// The frame ends before its destination, or its headers are invalid.
    Unreadable,
}

impl Destination {
    /// Whether the frame can be for `group`. Also true if the destination cannot be read.
    pub fn may_be(self, group: SocketAddr) -> bool {
        match self {
            Destination::Udp(to, port) => to == group.ip() && port.is_none_or(|port| port == group.port()),
            Destination::Other => false,
            Destination::Unreadable => true,
        }
    }
}

/// The destination of `frame`, inside of tunnels: as [`packet::udp`] reads it, but also of frames that it refuses. Off the path of
/// every good one.
#[cold]
pub fn destination(frame: &[u8], link: LinkType) -> Destination {
    match packet::udp_or_cut(frame, link) {
        Ok(datagram) => Destination::Udp(datagram.view.dst, Some(datagram.view.dst_port)),
        Err(stop) => match outer(frame, link) {
            // A tunnel whose inner packet was not captured.
            Destination::Other if stop.reason == PacketReason::Truncated => Destination::Unreadable,
            outer => outer,
        },
    }
}

/// The destination in the first IP header, as the XDP program reads it: for a tunnel, the end of the tunnel.
#[cold]
pub fn outer(frame: &[u8], link: LinkType) -> Destination {
    let to = match network(frame, link) {
        Ok(Network { kind: IPV4, packet, .. }) => udp_v4(packet),
        Ok(Network { kind: IPV6, packet, .. }) => udp_v6(packet),
        Ok(_) => return Destination::Other,
        Err(Short) => None,
    };
    to.unwrap_or(Destination::Unreadable)
}

/// Whether the frame can belong to this VLAN (0: none), by its outer tag. Also true if the frame ends before its tag.
#[cold]
pub fn may_be_on(vlan: u16, frame: &[u8], link: LinkType) -> bool {
    network(frame, link).map_or(true, |network| network.vlan == vlan)
}

/// The frame's VLAN (0: none), and the length that it has by its first IP header, with the link's header.
#[cold]
pub fn vlan_and_length(frame: &[u8], link: LinkType) -> Option<(u16, usize)> {
    let Network { vlan, kind, packet } = network(frame, link).ok()?;
    let field = |at: usize| Some(usize::from(u16::from_be_bytes(*packet.get(at..)?.first_chunk()?)));
    let packet_bytes = match kind {
        IPV4 => field(2)?,
        IPV6 => IPV6_BYTES + field(4)?,
        _ => return None,
    };
    Some((vlan, frame.len() - packet.len() + packet_bytes))
}

/// The frame ends too early.
struct Short;

/// The content of a frame's link layer.
struct Network<'a> {
    /// The outer tag's VLAN; 0 without a tag.
    vlan: u16,
    /// Its ether type.
    kind: u16,
    packet: &'a [u8],
}

fn network(frame: &[u8], link: LinkType) -> Result<Network<'_>, Short> {
    let from = |at: usize| frame.get(at..).ok_or(Short);
    let word = |at: usize| frame.get(at..at + 2).map(|b| u16::from_be_bytes([b[0], b[1]])).ok_or(Short);
    let by_version = |packet: &'_ [u8]| match packet.first().map(|first| first >> 4) {
        Some(6) => Ok(IPV6),
        Some(4) => Ok(IPV4),
        Some(_) => Ok(0),
        None => Err(Short),
    };
    let (mut kind, mut at) = match link {
        LinkType::Ethernet => (word(12)?, ETHERNET_BYTES),
        LinkType::LinuxSll => (word(14)?, 16),
        LinkType::LinuxSll2 => (word(0)?, 20),
        LinkType::Raw => (by_version(frame)?, 0),
        LinkType::Null => (by_version(from(4)?)?, 4),
        // The place of its headers is unknown.
        LinkType::Other(_) => return Err(Short),
    };
    let mut vlan = 0;
    for tag in 0..VLAN_TAGS_MAX {
        if !matches!(kind, 0x8100 | 0x88a8 | 0x9100) {
            break;
        }
        if tag == 0 {
            vlan = word(at)? & 0x0fff;
        }
        kind = word(at + 2)?;
        at += VLAN_BYTES;
    }
    Ok(Network { vlan, kind, packet: from(at)? })
}

/// For a frame of another link: the Ethernet header that it would have, and its bytes after that header. `None` for Ethernet, and if
/// the link's header cannot be read.
#[inline]
pub fn as_ethernet(frame: &[u8], link: LinkType) -> Option<([u8; ETHERNET_BYTES], &[u8])> {
    let (kind, rest) = match link {
        LinkType::Ethernet | LinkType::Other(_) => return None,
        // VLAN tags stay.
        LinkType::LinuxSll => (*frame.get(14..)?.first_chunk()?, frame.get(16..)?),
        LinkType::LinuxSll2 => (*frame.first_chunk()?, frame.get(20..)?),
        LinkType::Raw | LinkType::Null => network(frame, link).ok().map(|ip| (ip.kind.to_be_bytes(), ip.packet))?,
    };
    // The address of a group follows from its IP address (RFC 1112, 6.4; RFC 2464, 7). The others are locally administered.
    let to = match outer(frame, link) {
        Destination::Udp(IpAddr::V4(group), _) if group.is_multicast() => {
            let [_, a, b, c] = group.octets();
            [1, 0, 0x5e, a & 0x7f, b, c]
        }
        Destination::Udp(IpAddr::V6(group), _) if group.is_multicast() => {
            let [.., a, b, c, d] = group.octets();
            [0x33, 0x33, a, b, c, d]
        }
        _ => [2, 0, 0, 0, 0, 2],
    };
    let mut header = [0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 1, kind[0], kind[1]];
    header[..6].copy_from_slice(&to);
    Some((header, rest))
}

fn udp_v4(header: &[u8]) -> Option<Destination> {
    let header_bytes = usize::from(header.first()? & 0x0f) * 4;
    if header[0] >> 4 != 4 || header_bytes < IPV4_BYTES {
        return None;
    }
    if *header.get(9)? != UDP {
        return Some(Destination::Other);
    }
    let address: [u8; 4] = header.get(16..20)?.try_into().ok()?;
    let later_fragment = u16::from_be_bytes([header[6], header[7]]) & 0x1fff != 0;
    Some(Destination::Udp(address.into(), port(header, header_bytes).filter(|_| !later_fragment)))
}

/// Skips at most one extension header, like the XDP program.
fn udp_v6(header: &[u8]) -> Option<Destination> {
    const FRAGMENT: u8 = 44;
    if header.first()? >> 4 != 6 {
        return None;
    }
    let address: [u8; 16] = header.get(24..IPV6_BYTES)?.try_into().ok()?;
    let next = header[6];
    if next == UDP {
        return Some(Destination::Udp(address.into(), port(header, IPV6_BYTES)));
    }
    if !matches!(next, 0 | 43 | FRAGMENT | 60) {
        return Some(Destination::Other);
    }
    let extension = header.get(IPV6_BYTES..).unwrap_or_default();
    if extension.first().is_some_and(|behind| *behind != UDP) {
        return Some(Destination::Other);
    }
    let port = extension.first_chunk::<4>().and_then(|[_, units, offset @ ..]| match next {
        FRAGMENT if u16::from_be_bytes(*offset) >> 3 != 0 => None,
        FRAGMENT => port(extension, 8),
        _ => port(extension, 8 * (1 + usize::from(*units))),
    });
    Some(Destination::Udp(address.into(), port))
}

/// The destination port of the datagram at `at`.
fn port(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at + 2..at + 4).map(|port| u16::from_be_bytes([port[0], port[1]]))
}

#[cfg(test)]
mod tests {
    use core::net::{Ipv4Addr, Ipv6Addr};

    use super::*;
    use crate::wire::packet::{UdpHeader, VLAN_NONE, udp};

    const GROUP: IpAddr = IpAddr::V4(Ipv4Addr::new(239, 192, 0, 1));
    const GROUP_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xff3e, 0, 0, 0, 0, 0, 0, 0x1234));

    fn frame(vlan: u16) -> Vec<u8> {
        frame_to(GROUP, vlan)
    }

    fn frame_to(dst: IpAddr, vlan: u16) -> Vec<u8> {
        let header: UdpHeader<IpAddr> = UdpHeader {
            src_mac: [2, 0, 0, 0, 0, 1],
            vlan,
            src: if dst.is_ipv4() { Ipv4Addr::new(10, 0, 0, 1).into() } else { Ipv6Addr::LOCALHOST.into() },
            dst,
            src_port: 1,
            dst_port: 10_378,
            identification: 0,
        };
        let mut frame = Vec::new();
        header.write_frame(b"some payload", &mut frame);
        frame
    }

    #[test]
    fn a_frame_has_a_destination_as_far_as_it_goes() {
        let cases =
            [(GROUP, VLAN_NONE, 14, 20), (GROUP, 7, 18, 20), (GROUP_V6, VLAN_NONE, 14, 40), (GROUP_V6, 7, 18, 40)];
        for (group, vlan, ip, header_bytes) in cases {
            let whole = frame_to(group, vlan);
            for cut in 0..=whole.len() {
                let expected = match cut {
                    cut if cut < ip + header_bytes => Destination::Unreadable,
                    cut if cut < ip + header_bytes + 4 => Destination::Udp(group, None),
                    _ => Destination::Udp(group, Some(10_378)),
                };
                assert_eq!(
                    destination(&whole[..cut], LinkType::Ethernet),
                    expected,
                    "{group}, VLAN {vlan}, {cut} bytes"
                );
                assert_eq!(destination(&whole[ip..], LinkType::Raw), Destination::Udp(group, Some(10_378)));
            }
        }
    }

    #[test]
    fn false_lengths_and_fragments_keep_their_destination() {
        let mut wrong = frame(VLAN_NONE);
        wrong[38] = 0xff;
        assert!(udp(&wrong, LinkType::Ethernet).is_err());
        assert_eq!(destination(&wrong, LinkType::Ethernet), Destination::Udp(GROUP, Some(10_378)));
        let mut fragment = frame(VLAN_NONE);
        fragment[21] = 9;
        assert_eq!(destination(&fragment, LinkType::Ethernet), Destination::Udp(GROUP, None));
        assert!(destination(&fragment, LinkType::Ethernet).may_be(SocketAddr::new(GROUP, 1)));
        let mut other = frame(VLAN_NONE);
        other[23] = 6;
        assert_eq!(destination(&other, LinkType::Ethernet), Destination::Other);
        other[13] = 0x06;
        assert_eq!(destination(&other, LinkType::Ethernet), Destination::Other);
        assert!(!destination(&wrong, LinkType::Ethernet).may_be(SocketAddr::new(GROUP, 1)));
    }

    #[test]
    fn an_extension_header_hides_no_destination() {
        let plain = frame_to(GROUP_V6, VLAN_NONE);
        let behind = |kind: u8, extension: &[u8]| {
            let mut frame = [&plain[..54], extension, &plain[54..]].concat();
            frame[20] = kind;
            outer(&frame, LinkType::Ethernet)
        };
        let whole = Destination::Udp(GROUP_V6, Some(10_378));
        assert_eq!(behind(0, &[17, 0, 1, 4, 0, 0, 0, 0]), whole);
        assert_eq!(behind(60, &[&[17, 1][..], &[0; 14]].concat()), whole);
        assert_eq!(behind(44, &[17, 0, 0, 1, 0, 0, 0, 9]), whole, "a first fragment");
        assert_eq!(behind(44, &[17, 0, 0, 9, 0, 0, 0, 9]), Destination::Udp(GROUP_V6, None), "a later one");
        assert_eq!(behind(0, &[58, 0, 5, 2, 0, 0, 1, 0]), Destination::Other, "an MLD query");
        assert_eq!(behind(6, &[]), Destination::Other);
    }

    #[test]
    fn the_outer_tag_is_the_vlan() {
        for (vlan, on) in [(VLAN_NONE, 0), (7, 7), (0xe007, 7), (0xe000, 0)] {
            let frame = frame(vlan);
            let found = [0, 7, 8].map(|vlan| may_be_on(vlan, &frame, LinkType::Ethernet));
            assert_eq!(found, [on == 0, on == 7, false], "{vlan:#x}");
        }
        let (two, inner) = (frame(7), frame(8));
        let two = [&two[..16], &inner[12..]].concat();
        assert!(may_be_on(7, &two, LinkType::Ethernet) && !may_be_on(8, &two, LinkType::Ethernet));
        assert!(may_be_on(8, &two[..14], LinkType::Ethernet), "it ends before the tag");
    }
}
