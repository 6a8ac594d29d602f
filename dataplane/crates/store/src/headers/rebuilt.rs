//! Builds a packet and a frame around a message whose own ones the store does not have.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use sluice_base::units::Side;
use sluice_base::wire::framing::iextp;
use sluice_base::wire::framing::segment::{Protocol, SessionId, SessionKey};
use sluice_base::wire::framing::write::{Packet, write};
use sluice_base::wire::packet::{UdpHeader, VLAN_NONE};
use sluice_base::wire::tri::NO_TIME;

/// UDP port of generated frames if the store has none. No service uses it, and the decoders accept any port.
const PORT: u16 = 10_378;

/// For a stream without stored groups: a group of the organisation-local scope (RFC 2365). The last byte is the side.
pub(crate) fn invented_group(side: Side, session: Option<SessionKey>) -> SocketAddr {
    // If only the group names the stream, each stream has a group of its own, for both sides.
    let group = session.filter(|session| session.protocol.by_group()).map(|session| session.group().to_be_bytes());
    let group = group.map_or([192, 0, 1 + side.0], |[high, low]| [193 + high.min(60), low, 1]);
    SocketAddr::new(Ipv4Addr::new(239, group[0], group[1], group[2]).into(), PORT)
}

/// The store has no source addresses. These are private ones; the last byte is the side.
pub(crate) fn frame_of(side: Side, group: SocketAddr) -> UdpHeader<IpAddr> {
    let last = 1 + side.0;
    UdpHeader {
        src_mac: [0x02, 0, 0, 0, 0, last],
        vlan: VLAN_NONE,
        src: match group {
            SocketAddr::V4(_) => Ipv4Addr::new(10, 0, 0, last).into(),
            SocketAddr::V6(_) => Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last.into()).into(),
        },
        dst: group.ip(),
        src_port: group.port(),
        dst_port: group.port(),
        identification: 0,
    }
}

/// A message that needs a packet of its own.
pub(crate) struct Message<'a> {
    pub sequence: u64,
    pub send_ns: i64,
    /// The stored header of its packet, or empty.
    pub head: &'a [u8],
    pub body: &'a [u8],
    /// Its place in a stream of IEX-TP.
    pub offset: u64,
}

/// The header of the feed for one message, and the message. Returns false if it is too long for a datagram.
pub(crate) fn payload_of(out: &mut Vec<u8>, session: Option<SessionKey>, message: &Message<'_>) -> bool {
    let Message { sequence: first, send_ns, head, body, offset } = *message;
    let unknown = SessionId([b' '; 10]);
    let unknown = SessionKey { protocol: Protocol::MoldUdp64, protocol_id: 0, channel: 0, session: unknown };
    let session = session.unwrap_or(unknown);
    if head.len() + body.len() > UdpHeader::PAYLOAD_BYTES_MAX - iextp::HEADER_BYTES - 2 {
        return false;
    }
    out.clear();
    let send_ns = (send_ns != NO_TIME).then_some(send_ns);
    let packet = Packet { first, count: 1, send_ns, messages: &[body] };
    match session.protocol {
        Protocol::IexTp => {}
        Protocol::Described(plan) => return plan.get().write_over(head, &session, &packet, out),
        _ => return write(&session, &packet, out),
    }
    let (payload_length, send_ns) = ((2 + body.len()) as u16, send_ns.unwrap_or(0));
    let header = iextp::Header { payload_length, count: 1, offset, first, send_ns, ..iextp::Header::of(&session) };
    out.extend_from_slice(&header.encode());
    iextp::write_message(body, out);
    true
}
