//! Headers of tunnels: which packet follows each of them, and where.

use etherparse::{IpNumber, ether_type};

use super::{ETHERNET_BYTES, Found, IPV6_BYTES, LinkType, PacketReason, Stop, ipv4_checksum_ok};

pub(crate) const IPV4: u16 = ether_type::IPV4.0;
pub(crate) const IPV6: u16 = ether_type::IPV6.0;
/// Ether type of a whole Ethernet frame ("transparent Ethernet bridging").
const BRIDGED: u16 = 0x6558;
/// Ether types of MPLS (RFC 5332).
const MPLS: [u16; 2] = [0x8847, 0x8848];
/// Ether type of an IEEE 802.1ah service tag. A customer's frame follows it.
const BACKBONE: u16 = 0x88e7;
/// Ether type of the header that Arista's switches insert (tcpdump, `print-arista.c`).
pub(crate) const ARISTA: u16 = 0xd28b;
/// The subtype of Arista's header with a time.
pub(crate) const ARISTA_TIME: u16 = 1;
/// The largest value that is a length, not an ether type (IEEE 802.3 §3.2.6).
const LENGTH_MAX: u16 = 1_500;
/// A SNAP header (IEEE 802.2) up to its ether type.
const SNAP: [u8; 6] = [0xaa, 0xaa, 3, 0, 0, 0];
/// Ether types of VLAN tags: 802.1Q, 802.1ad, and two that older switches write for QinQ.
const VLAN: [u16; 4] = [0x8100, 0x88a8, 0x9100, 0x9200];

/// GRE protocol types of ERSPAN (draft-foschiano-erspan-03): types I and II, and type III.
const ERSPAN: [u16; 2] = [0x88be, 0x22eb];

/// VXLAN's port (RFC 7348), the one that Linux took before there was a number, and that of its generic extension
/// (draft-ietf-nvo3-vxlan-gpe).
const VXLAN_PORTS: [u16; 3] = [4_789, 8_472, 4_790];
/// Geneve's port (RFC 8926).
const GENEVE_PORT: u16 = 6_081;
/// MPLS in UDP (RFC 7510).
const MPLS_PORT: u16 = 6_635;

/// The next layer in a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Layer {
    Ethernet,
    EtherType(u16),
    /// An IP header, whose first half byte is its version.
    Ip,
    /// The link type of a capture file.
    Link(LinkType),
}

/// The two bytes at `at`, in network order.
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Result<u16, Stop> {
    match bytes.get(at..at + 2) {
        Some(field) => Ok(u16::from_be_bytes([field[0], field[1]])),
        None => Err(PacketReason::Truncated.into()),
    }
}

/// Whether this ether type is a VLAN tag's.
#[inline]
pub(crate) fn is_vlan(ether_type: u16) -> bool {
    VLAN.contains(&ether_type)
}

/// Whether a datagram to this port can be a tunnel. It runs for every frame, so a test of one bit decides nearly all.
#[inline]
pub(crate) fn is_tunnel_port(port: u16) -> bool {
    const LAST_BITS: u64 =
        1 << (4_789 % 64) | 1 << (4_790 % 64) | 1 << (6_081 % 64) | 1 << (6_635 % 64) | 1 << (8_472 % 64);
    LAST_BITS >> (port % 64) & 1 == 1 && matches!(port, 4_789 | 4_790 | 6_081 | 6_635 | 8_472)
}

/// Bytes of the time in Arista's header. The last byte of the version gives the size: 1 for 64 bits, 2 for 48, on the older switches
/// and on those with Jericho 2 (Wireshark, `packet-avsp.c`).
pub(crate) fn arista_time_bytes(version: u16) -> Option<usize> {
    match version & 0xff {
        0x10 | 0x11 => Some(8),
        0x20 | 0x21 => Some(6),
        _ => None,
    }
}

/// The layer after a header of this `ether_type`, except IP and VLAN tags.
pub(crate) fn in_ether_type(bytes: &[u8], ether_type: u16) -> Result<(Layer, usize), Stop> {
    match ether_type {
        BRIDGED => Ok((Layer::Ethernet, 0)),
        // The ether type names the tag; its four bytes and a whole frame follow.
        BACKBONE => Ok((Layer::Ethernet, 4)),
        ARISTA => match (u16_at(bytes, 0)?, arista_time_bytes(u16_at(bytes, 2)?)) {
            // Subtype, version, the time, the frame's own ether type.
            (ARISTA_TIME, Some(time_bytes)) => Ok((Layer::EtherType(u16_at(bytes, 4 + time_bytes)?), 6 + time_bytes)),
            _ => Err(not_ip(ether_type)),
        },
        0..=LENGTH_MAX if bytes.starts_with(&SNAP) => Ok((Layer::EtherType(u16_at(bytes, 6)?), 8)),
        _ if MPLS.contains(&ether_type) => mpls(bytes),
        _ => Err(not_ip(ether_type)),
    }
}

fn not_ip(ether_type: u16) -> Stop {
    Stop { reason: PacketReason::NotIp, found: Found::EtherType(ether_type) }
}

/// The layer after an IP header of this protocol, except UDP.
pub(crate) fn in_ip(bytes: &[u8], protocol: IpNumber) -> Result<(Layer, usize), Stop> {
    match protocol {
        IpNumber::IPV4 => Ok((Layer::EtherType(IPV4), 0)),
        IpNumber::IPV6 => Ok((Layer::EtherType(IPV6), 0)),
        IpNumber::GRE => gre(bytes),
        other => Err(Stop { reason: PacketReason::NotUdp, found: Found::IpProtocol(other.0) }),
    }
}

/// GRE (RFC 2784, with the key and sequence of RFC 2890).
fn gre(bytes: &[u8]) -> Result<(Layer, usize), Stop> {
    const CHECKSUM: u16 = 0x8000;
    const ROUTING: u16 = 0x4000;
    const KEY: u16 = 0x2000;
    const SEQUENCE: u16 = 0x1000;
    let (flags, protocol) = (u16_at(bytes, 0)?, u16_at(bytes, 2)?);
    if flags & 7 != 0 || flags & ROUTING != 0 {
        // Version 1 is PPTP's; source routes are withdrawn.
        return Err(Stop { reason: PacketReason::NotUdp, found: Found::IpProtocol(IpNumber::GRE.0) });
    }
    let options = [CHECKSUM, KEY, SEQUENCE].into_iter().filter(|option| flags & option != 0).count();
    let at = 4 + 4 * options;
    // Type I has no header of its own, and no sequence either.
    if !ERSPAN.contains(&protocol) {
        return Ok((Layer::EtherType(protocol), at));
    }
    if protocol == ERSPAN[0] && flags & SEQUENCE == 0 {
        return Ok((Layer::Ethernet, at));
    }
    match u16_at(bytes, at)? >> 12 {
        1 => Ok((Layer::Ethernet, at + 8)),
        2 => {
            let last = u16_at(bytes, at + 10)?;
            let at = at + if last & 1 == 0 { 12 } else { 20 };
            match last >> 10 & 0x1f {
                0 => Ok((Layer::Ethernet, at)),
                2 => Ok((Layer::Ip, at)),
                _ => Err(PacketReason::NotIp.into()),
            }
        }
        _ => Err(PacketReason::BadHeader.into()),
    }
}

/// The packet inside a UDP payload; `None` if the datagram is not a tunnel.
#[inline]
pub(crate) fn in_udp(port: u16, payload: &[u8]) -> Option<(Layer, usize)> {
    if !is_tunnel_port(port) {
        return None;
    }
    if port == MPLS_PORT {
        return mpls(payload).ok();
    }
    let header: &[u8; 8] = payload.first_chunk()?;
    if port == GENEVE_PORT {
        // Version 0; options in units of four bytes; two flags; six reserved bits; an ether type.
        let (options, inner) = (usize::from(header[0] & 0x3f) * 4, u16::from_be_bytes([header[2], header[3]]));
        let ours = header[0] >> 6 == 0 && header[1] & 0x3f == 0 && header[7] == 0;
        return (ours && matches!(inner, BRIDGED | IPV4 | IPV6)).then_some((Layer::EtherType(inner), 8 + options));
    }
    debug_assert!(VXLAN_PORTS.contains(&port));
    // The flag "a network id is there"; beside it only those of two extensions: group policy, and a next protocol.
    if header[0] & 0x08 == 0 || header[0] & 0x73 != 0 || header[7] != 0 {
        return None;
    }
    let next = if header[0] & 0x04 == 0 { 3 } else { header[3] };
    match next {
        1 => Some((Layer::EtherType(IPV4), 8)),
        2 => Some((Layer::EtherType(IPV6), 8)),
        3 => Some((Layer::Ethernet, 8)),
        _ => None,
    }
}

/// A stack of MPLS labels (RFC 3032). IP or an Ethernet pseudowire (RFC 4448) follows it, with or without a control
/// word. The labels do not show which one, so the next bytes decide.
fn mpls(bytes: &[u8]) -> Result<(Layer, usize), Stop> {
    let labels = bytes.as_chunks::<4>().0.iter().position(|label| label[2] & 1 == 1).ok_or(PacketReason::Truncated)?;
    let at = 4 * (labels + 1);
    let rest = &bytes[at..];
    let version = rest.first().ok_or(PacketReason::Truncated)? >> 4;
    match version {
        4 if ipv4_checksum_ok(&rest[..rest.len().min(4 * usize::from(rest[0] & 0x0f))]) => Ok((Layer::Ip, at)),
        6 if u16_at(rest, 4).is_ok_and(|length| IPV6_BYTES + usize::from(length) <= rest.len()) => Ok((Layer::Ip, at)),
        // A control word begins with four zero bits; so does the address of a multicast group.
        0 if is_ethernet(&rest[4.min(rest.len())..]) => Ok((Layer::Ethernet, at + 4)),
        _ if is_ethernet(rest) => Ok((Layer::Ethernet, at)),
        4 | 6 => Ok((Layer::Ip, at)),
        _ => Err(PacketReason::NotIp.into()),
    }
}

/// Whether these bytes begin with an Ethernet header before something that is stepped over here.
fn is_ethernet(bytes: &[u8]) -> bool {
    let Ok(ether_type) = u16_at(bytes, ETHERNET_BYTES - 2) else { return false };
    let inner = &bytes[ETHERNET_BYTES..];
    match ether_type {
        IPV4 => inner.first().is_some_and(|byte| byte >> 4 == 4),
        IPV6 => inner.first().is_some_and(|byte| byte >> 4 == 6),
        BACKBONE | ARISTA => true,
        0..=LENGTH_MAX => inner.starts_with(&SNAP),
        _ => is_vlan(ether_type) || MPLS.contains(&ether_type),
    }
}
