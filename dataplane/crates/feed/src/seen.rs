//! Counts frames that are not packets of a feed, by kind, for a command that finds no feed.
//!
//! [`Seen::frame`] counts one frame; [`Seen::lines`] lists the kinds, the most frequent first.

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::fmt;

use sluice_base::wire::framing::{iextp, moldudp64};
use sluice_base::wire::packet::{self, Found, LinkType, PacketReason};

/// UDP destinations that are counted separately. Further ones count as one kind, so that memory is bounded.
const DESTINATIONS_MAX: usize = 1_024;

/// The content of a frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// A UDP packet to this destination.
    Udp(SocketAddr, Looks),
    /// A UDP packet to a destination beyond that limit.
    UdpElsewhere,
    /// An IP packet of another protocol.
    IpProtocol(u8),
    /// A frame that is not IP, by its ether type.
    EtherType(u16),
    /// A frame with a link type that sluice cannot read.
    LinkType(u16),
    /// A frame that cannot be read, for this reason ([`PacketReason`] as its number).
    Unread(u8),
}

/// The probable protocol of the first UDP payload to a destination.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Looks {
    /// IEX-TP with this message protocol id.
    IexTp(u16),
    /// MoldUDP64.
    MoldUdp64,
    /// Nothing known: the first bytes, and how many there are (at most four).
    Bytes([u8; 4], u8),
}

/// Frames by kind.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    frames: u64,
    /// Destinations with what their first payload looked like, and their packets.
    destinations: BTreeMap<SocketAddr, (Looks, u64)>,
    others: BTreeMap<Kind, u64>,
    /// Frames whose payload a snap length has cut, and the longest of them in bytes.
    cut: (u64, usize),
}

impl Seen {
    /// Counts one frame.
    pub fn frame(&mut self, frame: &[u8], link: LinkType) {
        self.frames += 1;
        let kind = match packet::udp_or_cut(frame, link) {
            Ok(datagram) => {
                let view = datagram.view;
                if datagram.is_cut() {
                    self.cut = (self.cut.0 + 1, self.cut.1.max(frame.len()));
                }
                let known = self.destinations.len();
                match self.destinations.entry(SocketAddr::new(view.dst, view.dst_port)) {
                    std::collections::btree_map::Entry::Occupied(mut entry) => {
                        entry.get_mut().1 += 1;
                        return;
                    }
                    std::collections::btree_map::Entry::Vacant(entry) if known < DESTINATIONS_MAX => {
                        entry.insert((looks(view.payload), 1));
                        return;
                    }
                    std::collections::btree_map::Entry::Vacant(_) => Kind::UdpElsewhere,
                }
            }
            Err(stop) => match stop.found {
                Found::IpProtocol(protocol) => Kind::IpProtocol(protocol),
                Found::EtherType(ether_type) => Kind::EtherType(ether_type),
                Found::LinkType(link) => Kind::LinkType(link),
                Found::Nothing => Kind::Unread(stop.reason as u8),
            },
        };
        *self.others.entry(kind).or_default() += 1;
    }

    /// Adds the frames of another input.
    pub fn add(&mut self, other: &Seen) {
        self.frames += other.frames;
        self.cut = (self.cut.0 + other.cut.0, self.cut.1.max(other.cut.1));
        for (destination, (looks, count)) in &other.destinations {
            self.destinations.entry(*destination).or_insert((*looks, 0)).1 += count;
        }
        other.others.iter().for_each(|(kind, count)| *self.others.entry(*kind).or_default() += count);
    }

    /// Frames counted.
    pub fn frames(&self) -> u64 {
        self.frames
    }

    /// At how many bytes the capture cut its frames, where that happened to most of them.
    pub fn cut_at(&self) -> Option<usize> {
        (2 * self.cut.0 > self.frames).then_some(self.cut.1)
    }

    /// Every kind and its frames, the most frequent first.
    pub fn kinds(&self) -> Vec<(Kind, u64)> {
        let udp =
            self.destinations.iter().map(|(destination, (looks, count))| (Kind::Udp(*destination, *looks), *count));
        let mut kinds: Vec<(Kind, u64)> = udp.chain(self.others.iter().map(|(kind, count)| (*kind, *count))).collect();
        kinds.sort_by_key(|(kind, count)| (std::cmp::Reverse(*count), *kind));
        kinds
    }

    /// At most `most` lines such as `199 UDP to 233.252.0.1:26477 (MoldUDP64)`, the most frequent kind first; a last one
    /// for the rest.
    pub fn lines(&self, most: usize) -> Vec<String> {
        let kinds = self.kinds();
        let mut lines: Vec<String> = kinds.iter().take(most).map(|(kind, count)| format!("{count} {kind}")).collect();
        let rest = &kinds[lines.len()..];
        if !rest.is_empty() {
            let frames: u64 = rest.iter().map(|(_, count)| count).sum();
            lines.push(format!("{frames} of {}", sluice_base::units::counted(rest.len() as u64, "other kind")));
        }
        lines
    }
}

fn looks(payload: &[u8]) -> Looks {
    if let Some(header) = iextp::Header::read(payload)
        && header.version == iextp::VERSION
        && header.reserved == 0
        && header.protocol_id & 0x8000 != 0
        && header.count <= header.payload_length / 2
    {
        return Looks::IexTp(header.protocol_id);
    }
    if let Some(header) = moldudp64::Header::read(payload)
        && header.session.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b' ')
        && header.sequence < 1 << 48
        && moldudp64::parse(payload).is_ok_and(|segment| segment.block.len() + moldudp64::HEADER_BYTES == payload.len())
    {
        return Looks::MoldUdp64;
    }
    let mut first = [0; 4];
    let count = payload.len().min(first.len());
    first[..count].copy_from_slice(&payload[..count]);
    Looks::Bytes(first, count as u8)
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Udp(destination, looks) => write!(f, "UDP to {destination} ({looks})"),
            Kind::UdpElsewhere => write!(f, "UDP to other destinations"),
            Kind::IpProtocol(protocol) => match protocol {
                1 => write!(f, "ICMP"),
                2 => write!(f, "IGMP"),
                6 => write!(f, "TCP"),
                50 => write!(f, "IPsec"),
                58 => write!(f, "ICMPv6"),
                103 => write!(f, "PIM"),
                other => write!(f, "IP of protocol {other}"),
            },
            Kind::EtherType(ether_type) => match ether_type {
                0..=1_500 => write!(f, "IEEE 802.3 without IP"),
                0x0806 => write!(f, "ARP"),
                0x8809 => write!(f, "LACP"),
                0x88cc => write!(f, "LLDP"),
                0x88f7 => write!(f, "PTP"),
                other => write!(f, "not IP (ether type 0x{other:04x})"),
            },
            Kind::LinkType(link) => write!(f, "of link type {link}, which sluice cannot read"),
            Kind::Unread(reason) => match PacketReason::ALL.get(usize::from(*reason)) {
                Some(PacketReason::Fragment) => write!(f, "IP fragments"),
                Some(PacketReason::Truncated) => write!(f, "cut before the end of their headers"),
                Some(PacketReason::NotIp) => write!(f, "not IP"),
                Some(PacketReason::BadLength) => write!(f, "with lengths that do not match"),
                reason => write!(f, "damaged ({})", reason.map_or("unknown", |reason| reason.label())),
            },
        }
    }
}

impl fmt::Display for Looks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Looks::IexTp(id) => write!(f, "IEX-TP, message protocol 0x{id:04x}"),
            Looks::MoldUdp64 => write!(f, "MoldUDP64"),
            Looks::Bytes(_, 0) => write!(f, "empty"),
            Looks::Bytes(bytes, count) => {
                write!(f, "begins with")?;
                bytes.iter().take(usize::from(*count)).try_for_each(|byte| write!(f, " {byte:02x}"))
            }
        }
    }
}
