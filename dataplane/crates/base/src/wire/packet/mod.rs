//! Finds the UDP payload of a captured frame. A fast path reads frames of one fixed shape. The general path ([`layers`]) reads
//! all others, and gives the payload of the innermost datagram of a tunnel.
//!
//! Lengths come from the UDP header, never from the frame: padding, frame check sequences and trailers exist.
//! This module does not check checksums, because captures with changed addresses have wrong ones; see [`ipv4_checksum_ok`] and
//! [`udp_checksum_ok`].

pub mod checksum;
pub mod destination;
pub mod layers;
pub mod lent;
pub mod trailer;
pub(crate) mod tunnel;

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use etherparse::EtherType;

use self::checksum::{Checksum, fold, pseudo_header, sum};
use self::layers::Datagram;

/// Bytes of an Ethernet II header.
pub const ETHERNET_BYTES: usize = 14;
/// Bytes of an IPv4 header without options.
pub const IPV4_BYTES: usize = 20;
/// Bytes of an IPv6 header without extension headers.
pub(crate) const IPV6_BYTES: usize = 40;
/// Bytes of a UDP header.
pub const UDP_BYTES: usize = 8;
/// Bytes of one VLAN tag.
pub const VLAN_BYTES: usize = 4;
/// Bytes before the payload of a fast-path frame.
pub const FAST_HEADER_BYTES: usize = ETHERNET_BYTES + IPV4_BYTES + UDP_BYTES;
/// The value of `UdpView::vlan` without a tag (0xffff is not a 12-bit VLAN id).
pub const VLAN_NONE: u16 = 0xffff;
/// VLAN ids that a view lists: 802.1ad allows a service tag and a customer tag.
pub const VLAN_TAGS_MAX: usize = 2;

/// The link layer of a frame, from a capture file's LINKTYPE value (tcpdump.org/linktypes.html).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LinkType {
    /// 1: Ethernet.
    Ethernet,
    /// 101 (and the DLT values 12 and 14, 228, 229): the frame begins with an IP header.
    Raw,
    /// 0 and 108: a four-byte address family before the IP header, in either byte order.
    Null,
    /// 113: Linux cooked capture.
    LinuxSll,
    /// 276: Linux cooked capture, version 2.
    LinuxSll2,
    Other(u16),
}

impl LinkType {
    /// The type for a capture file's LINKTYPE value.
    pub fn from_value(value: u16) -> LinkType {
        match value {
            1 => LinkType::Ethernet,
            12 | 14 | 101 | 228 | 229 => LinkType::Raw,
            0 | 108 => LinkType::Null,
            113 => LinkType::LinuxSll,
            276 => LinkType::LinuxSll2,
            other => LinkType::Other(other),
        }
    }

    /// The LINKTYPE value to write into a capture file.
    pub fn value(self) -> u16 {
        match self {
            LinkType::Ethernet => 1,
            LinkType::Raw => 101,
            LinkType::Null => 0,
            LinkType::LinuxSll => 113,
            LinkType::LinuxSll2 => 276,
            LinkType::Other(value) => value,
        }
    }
}

/// Why a frame has no UDP payload for us. Closed set: it is a label of counters and JSON.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum PacketReason {
    /// Neither IPv4 nor IPv6.
    NotIp = 0,
    /// IP, but not UDP.
    NotUdp = 1,
    /// A fragment, also the first one: its datagram is incomplete.
    Fragment = 2,
    /// The frame ends before its headers or before the length that they state.
    Truncated = 3,
    /// A header states a length that contradicts itself or the header around it.
    BadLength = 4,
    /// An invalid header (IP version, IPv4 header length), or more than 32 headers inside one another.
    BadHeader = 5,
    /// More than eight VLAN tags.
    VlanTags = 6,
    /// A link type that is not understood.
    LinkType = 7,
}

impl PacketReason {
    /// Every reason, in order of its number.
    pub const ALL: [PacketReason; 8] = [
        PacketReason::NotIp,
        PacketReason::NotUdp,
        PacketReason::Fragment,
        PacketReason::Truncated,
        PacketReason::BadLength,
        PacketReason::BadHeader,
        PacketReason::VlanTags,
        PacketReason::LinkType,
    ];

    pub fn label(self) -> &'static str {
        match self {
            PacketReason::NotIp => "not_ip",
            PacketReason::NotUdp => "not_udp",
            PacketReason::Fragment => "fragment",
            PacketReason::Truncated => "truncated",
            PacketReason::BadLength => "bad_length",
            PacketReason::BadHeader => "bad_header",
            PacketReason::VlanTags => "vlan_tags",
            PacketReason::LinkType => "link_type",
        }
    }
}

/// Why a frame has no UDP payload, and what it has instead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stop {
    pub reason: PacketReason,
    /// The number of the protocol found instead, if it has one.
    pub found: Found,
}

/// The content of a frame without a UDP datagram.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Found {
    Nothing,
    /// A frame of this ether type (a length of IEEE 802.3 where it is at most 1,500).
    EtherType(u16),
    IpProtocol(u8),
    LinkType(u16),
}

impl From<PacketReason> for Stop {
    fn from(reason: PacketReason) -> Stop {
        Stop { reason, found: Found::Nothing }
    }
}

/// A UDP datagram inside a frame, borrowed from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UdpView<'a> {
    /// Source address.
    pub src: IpAddr,
    /// Destination address.
    pub dst: IpAddr,
    pub src_port: u16,
    pub dst_port: u16,
    /// The first two VLAN ids, outer first; [`VLAN_NONE`] where there is no tag.
    pub vlan: [u16; VLAN_TAGS_MAX],
    /// The UDP payload, by the UDP header's length.
    pub payload: &'a [u8],
    /// Position of the payload in the frame, in bytes.
    pub payload_offset: u32,
}

impl UdpView<'_> {
    /// Destination address and port: they name a feed, and often its side.
    #[inline]
    pub fn to(&self) -> SocketAddr {
        SocketAddr::new(self.dst, self.dst_port)
    }

    /// The VLAN that it was sent on, by the outer tag; 0 for none, as a tag that only gives a priority has it (IEEE 802.1Q).
    #[inline]
    pub fn vlan_id(&self) -> u16 {
        if self.vlan[0] == VLAN_NONE { 0 } else { self.vlan[0] }
    }
}

/// Reads the usual shape of a feed's frame: Ethernet II without a tag, IPv4 without options,
/// not a fragment, UDP, with consistent lengths. `None` for all others, which [`general`] reads.
#[inline(always)]
pub fn fast(frame: &[u8]) -> Option<UdpView<'_>> {
    shaped::<0>(frame, [VLAN_NONE; VLAN_TAGS_MAX])
}

/// As [`fast`], over IPv6 without extension headers or behind one VLAN tag or two.
#[inline]
fn fast_other(frame: &[u8]) -> Option<UdpView<'_>> {
    let tags: &[u8; 10] = frame.get(12..)?.first_chunk()?;
    let u16_at = |at: usize| u16::from_be_bytes([tags[at], tags[at + 1]]);
    let id = |at: usize| u16_at(at) & 0x0fff;
    match (tunnel::is_vlan(u16_at(0)), tunnel::is_vlan(u16_at(4))) {
        (false, _) => shaped_v6::<0>(frame, [VLAN_NONE; VLAN_TAGS_MAX]),
        (true, false) => either_shape::<VLAN_BYTES>(frame, [id(2), VLAN_NONE]),
        (true, true) => either_shape::<{ 2 * VLAN_BYTES }>(frame, [id(2), id(6)]),
    }
}

#[inline(always)]
fn either_shape<const TAGS: usize>(frame: &[u8], vlan: [u16; VLAN_TAGS_MAX]) -> Option<UdpView<'_>> {
    shaped::<TAGS>(frame, vlan).or_else(|| shaped_v6::<TAGS>(frame, vlan))
}

/// The fixed shape after `TAGS` bytes of VLAN tags.
#[inline(always)]
fn shaped<const TAGS: usize>(frame: &[u8], vlan: [u16; VLAN_TAGS_MAX]) -> Option<UdpView<'_>> {
    // Counted as in a frame without tags.
    let header: &[u8; FAST_HEADER_BYTES] = frame.get(TAGS..)?.first_chunk()?;
    let u16_at = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let total = usize::from(u16_at(16));
    let length = usize::from(u16_at(38));
    // Fragment field: reserved and don't-fragment may be set, more-fragments and offset may not.
    let shape = u16_at(12) == 0x0800 && header[14] == 0x45 && header[23] == 17 && u16_at(20) & 0x3fff == 0;
    let lengths = TAGS + total + ETHERNET_BYTES <= frame.len() && length >= UDP_BYTES && length + IPV4_BYTES <= total;
    if !(shape && lengths) {
        return None;
    }
    let payload = frame.get(TAGS + FAST_HEADER_BYTES..TAGS + ETHERNET_BYTES + IPV4_BYTES + length)?;
    Some(UdpView {
        src: IpAddr::V4(Ipv4Addr::new(header[26], header[27], header[28], header[29])),
        dst: IpAddr::V4(Ipv4Addr::new(header[30], header[31], header[32], header[33])),
        src_port: u16_at(34),
        dst_port: u16_at(36),
        vlan,
        payload,
        payload_offset: (TAGS + FAST_HEADER_BYTES) as u32,
    })
}

/// The same of IPv6.
#[inline(always)]
fn shaped_v6<const TAGS: usize>(frame: &[u8], vlan: [u16; VLAN_TAGS_MAX]) -> Option<UdpView<'_>> {
    const UDP_AT: usize = ETHERNET_BYTES + IPV6_BYTES;
    let header: &[u8; UDP_AT + UDP_BYTES] = frame.get(TAGS..)?.first_chunk()?;
    let u16_at = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let address = |at: usize| IpAddr::V6(Ipv6Addr::from(*header[at..].first_chunk().expect("inside the header")));
    let bytes = usize::from(u16_at(18));
    let length = usize::from(u16_at(UDP_AT + 4));
    let shape = u16_at(12) == 0x86dd && header[14] >> 4 == 6 && header[20] == 17;
    let lengths = TAGS + UDP_AT + bytes <= frame.len() && (UDP_BYTES..=bytes).contains(&length);
    if !(shape && lengths) {
        return None;
    }
    let payload_at = TAGS + UDP_AT + UDP_BYTES;
    Some(UdpView {
        src: address(22),
        dst: address(38),
        src_port: u16_at(UDP_AT),
        dst_port: u16_at(UDP_AT + 2),
        vlan,
        payload: frame.get(payload_at..payload_at - UDP_BYTES + length)?,
        payload_offset: payload_at as u32,
    })
}

/// As [`fast`], for any link. `None` also for a datagram that can be a tunnel.
#[inline(always)]
pub fn plain(frame: &[u8], link: LinkType) -> Option<UdpView<'_>> {
    if link != LinkType::Ethernet {
        return None;
    }
    let view = fast(frame)?;
    if tunnel::is_tunnel_port(view.dst_port) { None } else { Some(view) }
}

/// Uses the fast path if possible, else the general path.
#[inline]
pub fn udp(frame: &[u8], link: LinkType) -> Result<UdpView<'_>, PacketReason> {
    udp_with(frame, link, |view| view)
}

/// As [`udp`], and gives the datagram to `read`. Each path has its own call, so on the fast path the view stays in registers.
#[inline(always)]
pub fn udp_with<'a, R>(
    frame: &'a [u8],
    link: LinkType,
    read: impl FnOnce(UdpView<'a>) -> R,
) -> Result<R, PacketReason> {
    if let Some(view) = plain(frame, link) {
        return Ok(read(view));
    }
    less_common(frame, link).map(read)
}

fn less_common(frame: &[u8], link: LinkType) -> Result<UdpView<'_>, PacketReason> {
    match fast_other(frame) {
        Some(view) if link == LinkType::Ethernet && !tunnel::is_tunnel_port(view.dst_port) => Ok(view),
        _ => general(frame, link),
    }
}

/// Any frame that can carry UDP: VLAN tags, IPv4 with options, IPv6 with extension headers, tunnels (see [`layers`]),
/// every [`LinkType`] that is known.
pub fn general(frame: &[u8], link: LinkType) -> Result<UdpView<'_>, PacketReason> {
    match layers::walk(frame, link, false) {
        Ok(datagram) => Ok(datagram.view),
        Err(stop) => Err(stop.reason),
    }
}

/// Like [`udp`], but also accepts a datagram whose payload is incomplete because of a snap length. Its headers are complete, and
/// its payload ends with the capture.
///
/// Errors: the reason, and what the frame has instead.
pub fn udp_or_cut(frame: &[u8], link: LinkType) -> Result<Datagram<'_>, Stop> {
    layers::walk(frame, link, true)
}

/// Whether an IPv4 header (with its options, without its payload) carries the checksum that belongs to it.
pub fn ipv4_checksum_ok(header: &[u8]) -> bool {
    header.len() >= IPV4_BYTES && fold(sum(0, header)) == 0xffff
}

/// Whether the datagram's UDP checksum is right. Over IPv4 a zero field means "no checksum", which is allowed.
/// `frame` is the frame of `view`.
pub fn udp_checksum_ok(frame: &[u8], view: &UdpView<'_>) -> bool {
    let end = view.payload_offset as usize + view.payload.len();
    let Some(datagram) = frame.get(view.payload_offset as usize - UDP_BYTES..end) else { return false };
    if datagram[6] == 0 && datagram[7] == 0 {
        return view.dst.is_ipv4();
    }
    Checksum::adds_up(frame, view)
}

/// The headers of a UDP frame that we write ourselves: Ethernet II, at most one VLAN tag, IPv4 without options or IPv6 without
/// extension headers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UdpHeader<A = Ipv4Addr> {
    /// Source MAC address.
    pub src_mac: [u8; 6],
    /// VLAN id of an 802.1Q tag; [`VLAN_NONE`] for none.
    pub vlan: u16,
    /// Source address, of the destination's family.
    pub src: A,
    /// Destination address. The MAC address is made from a multicast one.
    pub dst: A,
    pub src_port: u16,
    pub dst_port: u16,
    /// IPv4 identification.
    pub identification: u16,
}

impl UdpHeader {
    /// The largest payload that an IPv4 total length can state.
    pub const PAYLOAD_BYTES_MAX: usize = u16::MAX as usize - IPV4_BYTES - UDP_BYTES;
}

impl<A: Copy + Into<IpAddr>> UdpHeader<A> {
    /// Appends the whole frame with right checksums to `out`. Asserts that the payload is at most
    /// [`UdpHeader::PAYLOAD_BYTES_MAX`], and that both addresses are of one family.
    pub fn write_frame(&self, payload: &[u8], out: &mut Vec<u8>) {
        assert!(payload.len() <= UdpHeader::PAYLOAD_BYTES_MAX, "UDP payload of {} bytes", payload.len());
        let (src, dst): (IpAddr, IpAddr) = (self.src.into(), self.dst.into());
        out.extend_from_slice(&multicast_mac(dst));
        out.extend_from_slice(&self.src_mac);
        if self.vlan != VLAN_NONE {
            out.extend_from_slice(&EtherType::VLAN_TAGGED_FRAME.0.to_be_bytes());
            out.extend_from_slice(&self.vlan.to_be_bytes());
        }
        let udp_bytes = (UDP_BYTES + payload.len()) as u16;
        match (src, dst) {
            (IpAddr::V4(src), IpAddr::V4(dst)) => self.write_ipv4(src, dst, udp_bytes, out),
            (IpAddr::V6(src), IpAddr::V6(dst)) => {
                out.extend_from_slice(&EtherType::IPV6.0.to_be_bytes());
                out.extend_from_slice(&[0x60, 0, 0, 0]);
                out.extend_from_slice(&udp_bytes.to_be_bytes());
                // UDP; hop limit 64.
                out.extend_from_slice(&[17, 64]);
                out.extend_from_slice(&src.octets());
                out.extend_from_slice(&dst.octets());
            }
            (src, dst) => panic!("a packet from {src} to {dst}"),
        }
        let udp_at = out.len();
        out.extend_from_slice(&self.src_port.to_be_bytes());
        out.extend_from_slice(&self.dst_port.to_be_bytes());
        out.extend_from_slice(&udp_bytes.to_be_bytes());
        out.extend_from_slice(&[0, 0]);
        out.extend_from_slice(payload);
        let checksum = !fold(sum(pseudo_header(src, dst, udp_bytes.into()), &out[udp_at..]));
        // A computed zero is sent as all ones: zero means "no checksum" (RFC 768).
        let checksum = if checksum == 0 { 0xffff } else { checksum };
        out[udp_at + 6..udp_at + 8].copy_from_slice(&checksum.to_le_bytes());
    }

    fn write_ipv4(&self, src: Ipv4Addr, dst: Ipv4Addr, udp_bytes: u16, out: &mut Vec<u8>) {
        out.extend_from_slice(&EtherType::IPV4.0.to_be_bytes());
        let ip_at = out.len();
        out.extend_from_slice(&[0x45, 0]);
        out.extend_from_slice(&(udp_bytes + IPV4_BYTES as u16).to_be_bytes());
        out.extend_from_slice(&self.identification.to_be_bytes());
        // Don't fragment; time to live 64; UDP; checksum to come.
        out.extend_from_slice(&[0x40, 0, 64, 17, 0, 0]);
        out.extend_from_slice(&src.octets());
        out.extend_from_slice(&dst.octets());
        let checksum = !fold(sum(0, &out[ip_at..]));
        out[ip_at + 10..ip_at + 12].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// The MAC address of a multicast group (RFC 1112 §6.4, RFC 2464 §7); a locally administered one made from a unicast address.
pub fn multicast_mac(group: impl Into<IpAddr>) -> [u8; 6] {
    let group = group.into();
    let [a, b, c, d] = last_bytes(group);
    match group {
        IpAddr::V4(group) if group.is_multicast() => [0x01, 0x00, 0x5e, b & 0x7f, c, d],
        IpAddr::V6(group) if group.is_multicast() => [0x33, 0x33, a, b, c, d],
        _ => [0x02, 0x00, a, b, c, d],
    }
}

/// The last four bytes of an address: an IPv4 address is all of them.
pub fn last_bytes(address: IpAddr) -> [u8; 4] {
    match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(address) => (address.to_bits() as u32).to_be_bytes(),
    }
}
