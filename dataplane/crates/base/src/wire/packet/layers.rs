//! Finds the innermost UDP datagram of a frame, behind link headers, tags, labels and tunnels.
//!
//! Supported are VLAN tags, MPLS (also as an Ethernet pseudowire), provider backbone bridges, the timestamp header that some
//! switches insert, IP in IP, GRE with ERSPAN of types I to III, VXLAN, Geneve, PPI and SNAP. At most [`HEADERS_MAX`]
//! headers are read.

use core::net::IpAddr;

use etherparse::{
    IpAuthHeaderSlice, IpNumber, Ipv4HeaderSlice, Ipv6FragmentHeaderSlice, Ipv6HeaderSlice, Ipv6RawExtHeaderSlice,
};

use super::tunnel::{self, Layer, u16_at};
use super::{
    ETHERNET_BYTES, Found, LinkType, PacketReason, Stop, UDP_BYTES, UdpView, VLAN_BYTES, VLAN_NONE, VLAN_TAGS_MAX,
};

/// Most headers inside one another, each tag and each label stack counted as one. A mirrored packet of a tunnel has
/// about twelve.
pub(crate) const HEADERS_MAX: usize = 32;
/// Most VLAN tags of one Ethernet header: two of the provider's, and those that mirror ports add.
const TAGS_WALKED_MAX: usize = 8;
/// Most extension headers of an IPv6 packet: RFC 8200 §4.1 recommends at most seven.
const IPV6_EXTENSIONS_MAX: usize = 8;
/// Linux cooked capture v1 header (LINKTYPE_LINUX_SLL): protocol at 14.
const SLL_BYTES: usize = 16;
/// Linux cooked capture v2 header (LINKTYPE_LINUX_SLL2): protocol at 0.
const SLL2_BYTES: usize = 20;
/// LINKTYPE_PPI: a header that names the link type of what follows it.
const LINK_PPI: u16 = 192;

/// The captured part of a UDP datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Datagram<'a> {
    /// The datagram; its payload ends where the capture ends.
    pub view: UdpView<'a>,
    /// Bytes of the payload as the UDP header states them.
    pub payload_bytes: usize,
}

impl Datagram<'_> {
    /// Whether bytes of the payload were not captured.
    pub fn is_cut(&self) -> bool {
        self.view.payload.len() < self.payload_bytes
    }
}

/// Finds the innermost UDP datagram. With `cut`, its payload may be incomplete.
pub fn walk(frame: &[u8], link: LinkType, cut: bool) -> Result<Datagram<'_>, Stop> {
    let (mut layer, mut at, mut end) = match link {
        LinkType::Ethernet => (Layer::EtherType(u16_at(frame, 12)?), ETHERNET_BYTES, frame.len()),
        link => (Layer::Link(link), 0, frame.len()),
    };
    let (mut vlan, mut tags) = ([VLAN_NONE; VLAN_TAGS_MAX], 0);
    for _ in 0..HEADERS_MAX {
        let bytes = frame.get(at..end).ok_or(PacketReason::Truncated)?;
        let step;
        (layer, step) = match layer {
            Layer::Link(link) => link_header(bytes, link)?,
            Layer::Ethernet => {
                (vlan, tags) = ([VLAN_NONE; VLAN_TAGS_MAX], 0);
                (Layer::EtherType(u16_at(bytes, 12)?), ETHERNET_BYTES)
            }
            Layer::EtherType(tunnel::IPV4 | tunnel::IPV6) | Layer::Ip => {
                let packet = match (layer, bytes.first().ok_or(PacketReason::Truncated)? >> 4) {
                    (Layer::EtherType(tunnel::IPV4), _) | (Layer::Ip, 4) => ipv4(bytes)?,
                    (Layer::EtherType(_), _) | (Layer::Ip, 6) => ipv6(bytes)?,
                    _ => return Err(PacketReason::NotIp.into()),
                };
                let whole = packet.end <= bytes.len();
                end = at + packet.end.min(bytes.len());
                if packet.protocol != IpNumber::UDP {
                    let rest = frame.get(at + packet.at..end).ok_or(PacketReason::Truncated)?;
                    let (layer, step) = tunnel::in_ip(rest, packet.protocol)?;
                    (layer, packet.at + step)
                } else if !whole && !cut {
                    return Err(PacketReason::Truncated.into());
                } else {
                    let udp_at = at + packet.at;
                    let datagram = udp(frame, udp_at, end, packet, vlan)?;
                    let view = &datagram.view;
                    match tunnel::in_udp(view.dst_port, view.payload) {
                        Some((layer, step)) => (layer, packet.at + UDP_BYTES + step),
                        None => return Ok(datagram),
                    }
                }
            }
            Layer::EtherType(ether_type) if tunnel::is_vlan(ether_type) => {
                if tags == TAGS_WALKED_MAX {
                    return Err(PacketReason::VlanTags.into());
                }
                if let Some(id) = vlan.get_mut(tags) {
                    *id = u16_at(bytes, 0)? & 0x0fff;
                }
                tags += 1;
                (Layer::EtherType(u16_at(bytes, 2)?), VLAN_BYTES)
            }
            Layer::EtherType(ether_type) => tunnel::in_ether_type(bytes, ether_type)?,
        };
        at += step;
    }
    Err(PacketReason::BadHeader.into())
}

/// The next layer after the header of a capture's link type, and its position.
fn link_header(frame: &[u8], link: LinkType) -> Result<(Layer, usize), Stop> {
    let cooked = |at: usize, header_bytes: usize| {
        if frame.len() < header_bytes {
            return Err(PacketReason::Truncated.into());
        }
        Ok((Layer::EtherType(u16_at(frame, at)?), header_bytes))
    };
    match link {
        LinkType::Ethernet => Ok((Layer::Ethernet, 0)),
        LinkType::LinuxSll => cooked(14, SLL_BYTES),
        LinkType::LinuxSll2 => cooked(0, SLL2_BYTES),
        LinkType::Raw => Ok((Layer::Ip, 0)),
        LinkType::Null => {
            let family = frame.first_chunk::<4>().ok_or(PacketReason::Truncated)?;
            // AF_INET is 2 everywhere; AF_INET6 is 10 (Linux), 24, 28 or 30 (the BSDs). The writer's byte order is
            // unknown.
            let known = [u32::from_le_bytes(*family), u32::from_be_bytes(*family)]
                .into_iter()
                .any(|family| matches!(family, 2 | 10 | 24 | 28 | 30));
            if known { Ok((Layer::Ip, 4)) } else { Err(PacketReason::NotIp.into()) }
        }
        LinkType::Other(LINK_PPI) => {
            // Version, flags, length of all of the header, link type; little-endian throughout (CACE's "PPI Packet
            // Header" 1.0.7, §3.1).
            let header = frame.first_chunk::<8>().ok_or(PacketReason::Truncated)?;
            let bytes = usize::from(u16::from_le_bytes([header[2], header[3]]));
            let inner = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
            if header[0] != 0 || bytes < header.len() {
                return Err(PacketReason::BadHeader.into());
            }
            Ok((Layer::Link(LinkType::from_value(inner as u16)), bytes))
        }
        LinkType::Other(value) => Err(Stop { reason: PacketReason::LinkType, found: Found::LinkType(value) }),
    }
}

/// An IP packet's addresses, and where its payload lies; both counted from the IP header, as the header states them.
#[derive(Clone, Copy)]
struct IpPacket {
    src: IpAddr,
    dst: IpAddr,
    protocol: IpNumber,
    at: usize,
    end: usize,
}

/// Whether the walk continues after this protocol's header.
fn carries(protocol: IpNumber) -> bool {
    matches!(protocol, IpNumber::UDP | IpNumber::GRE | IpNumber::IPV4 | IpNumber::IPV6)
}

fn not_udp(protocol: IpNumber) -> Stop {
    Stop { reason: PacketReason::NotUdp, found: Found::IpProtocol(protocol.0) }
}

#[inline(always)]
fn ipv4(packet: &[u8]) -> Result<IpPacket, Stop> {
    use etherparse::err::ipv4::{HeaderError, HeaderSliceError};
    let header = Ipv4HeaderSlice::from_slice(packet).map_err(|error| match error {
        HeaderSliceError::Len(_) => PacketReason::Truncated,
        HeaderSliceError::Content(
            HeaderError::UnexpectedVersion { .. } | HeaderError::HeaderLengthSmallerThanHeader { .. },
        ) => PacketReason::BadHeader,
    })?;
    let mut protocol = header.protocol();
    if !carries(protocol) && protocol != IpNumber::AUTHENTICATION_HEADER {
        return Err(not_udp(protocol));
    }
    if header.is_fragmenting_payload() {
        return Err(PacketReason::Fragment.into());
    }
    let end = usize::from(header.total_len());
    let mut at = header.slice().len();
    if end < at {
        return Err(PacketReason::BadLength.into());
    }
    if protocol == IpNumber::AUTHENTICATION_HEADER {
        (protocol, at) = authentication(&packet[..end.min(packet.len())], at)?;
        if !carries(protocol) {
            return Err(not_udp(protocol));
        }
    }
    let (src, dst) = (IpAddr::V4(header.source_addr()), IpAddr::V4(header.destination_addr()));
    Ok(IpPacket { src, dst, protocol, at, end })
}

fn ipv6(packet: &[u8]) -> Result<IpPacket, Stop> {
    use etherparse::err::ipv6::HeaderSliceError;
    let header = Ipv6HeaderSlice::from_slice(packet).map_err(|error| match error {
        HeaderSliceError::Len(_) => PacketReason::Truncated,
        HeaderSliceError::Content(_) => PacketReason::BadHeader,
    })?;
    let mut at = header.slice().len();
    let end = at + usize::from(header.payload_length());
    // Reads the extension headers that are there, so that the reason names the right layer.
    let bytes = packet.get(..end).unwrap_or(packet);
    let mut next = header.next_header();
    for _ in 0..IPV6_EXTENSIONS_MAX {
        match next {
            protocol if carries(protocol) => {
                let (src, dst) = (IpAddr::V6(header.source_addr()), IpAddr::V6(header.destination_addr()));
                return Ok(IpPacket { src, dst, protocol, at, end });
            }
            IpNumber::AUTHENTICATION_HEADER => (next, at) = authentication(bytes, at)?,
            IpNumber::IPV6_FRAGMENTATION_HEADER => (next, at) = fragmentation(bytes, at)?,
            other if Ipv6RawExtHeaderSlice::header_type_supported(other) => {
                let rest = bytes.get(at..).ok_or(PacketReason::BadLength)?;
                let extension = Ipv6RawExtHeaderSlice::from_slice(rest).map_err(|_| PacketReason::BadLength)?;
                at += extension.slice().len();
                next = extension.next_header();
            }
            other => return Err(not_udp(other)),
        }
    }
    Err(PacketReason::BadHeader.into())
}

/// Steps over an authentication header (RFC 4302).
fn authentication(bytes: &[u8], at: usize) -> Result<(IpNumber, usize), PacketReason> {
    let rest = bytes.get(at..).ok_or(PacketReason::BadLength)?;
    let header = IpAuthHeaderSlice::from_slice(rest).map_err(|_| PacketReason::BadLength)?;
    Ok((header.next_header(), at + header.slice().len()))
}

/// Steps over an IPv6 fragment header that says "whole" (an atomic fragment, RFC 6946).
fn fragmentation(bytes: &[u8], at: usize) -> Result<(IpNumber, usize), PacketReason> {
    let rest = bytes.get(at..).ok_or(PacketReason::BadLength)?;
    let header = Ipv6FragmentHeaderSlice::from_slice(rest).map_err(|_| PacketReason::BadLength)?;
    if header.is_fragmenting_payload() {
        return Err(PacketReason::Fragment);
    }
    Ok((header.next_header(), at + header.slice().len()))
}

/// The datagram whose header is at `at`; `end` is where its IP payload or the capture ends, whichever is first.
#[inline(always)]
fn udp(
    frame: &[u8],
    at: usize,
    end: usize,
    packet: IpPacket,
    vlan: [u16; VLAN_TAGS_MAX],
) -> Result<Datagram<'_>, Stop> {
    let stated =
        packet.end.checked_sub(packet.at).filter(|&bytes| bytes >= UDP_BYTES).ok_or(PacketReason::BadLength)?;
    let datagram = frame.get(at..end).ok_or(PacketReason::Truncated)?;
    let header: &[u8; UDP_BYTES] = datagram.first_chunk().ok_or(PacketReason::Truncated)?;
    let field = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let length = usize::from(field(4));
    if !(UDP_BYTES..=stated).contains(&length) {
        return Err(PacketReason::BadLength.into());
    }
    let view = UdpView {
        src: packet.src,
        dst: packet.dst,
        src_port: field(0),
        dst_port: field(2),
        vlan,
        payload: &datagram[UDP_BYTES..length.min(datagram.len())],
        payload_offset: (at + UDP_BYTES) as u32,
    };
    Ok(Datagram { view, payload_bytes: length - UDP_BYTES })
}
