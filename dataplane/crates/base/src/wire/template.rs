//! The header bits that all frames of one sender, group and session share. One comparison with them replaces parsing and look-ups.
//!
//! Only for Ethernet with at most two VLAN tags, IPv4 without options, and UDP. Positions are those of a frame without tags.

use super::packet::{self, ETHERNET_BYTES, FAST_HEADER_BYTES, IPV4_BYTES, LinkType, UDP_BYTES, VLAN_BYTES, tunnel};
use crate::wire::framing::segment::Protocol;

const TYPE_AT: usize = 12;
const TOTAL_LENGTH_AT: usize = 16;
const SOURCE_AT: usize = 26;
const GROUP_AT: usize = 30;
const PORT_AT: usize = 36;
const UDP_LENGTH_AT: usize = 38;
/// The compared bytes begin here. So the headers below the feed's fill two vectors of 16 bytes.
const FROM: usize = FAST_HEADER_BYTES - NETWORK_BITS.len();
const TEMPLATE_BYTES: usize = 48;

#[rustfmt::skip]
const NETWORK_BITS: [u8; 32] = [
    0, 0, 255, 255, // Ethernet: type
    255, 0, 0, 0, 0, 0, 0x3f, 255, 0, 255, 0, 0, // IPv4 (RFC 791): version, header length, fragment, protocol
    255, 255, 255, 255, 255, 255, 255, 255, // source and destination
    0, 0, 255, 255, 0, 0, 0, 0, // UDP (RFC 768): destination port
];

/// The bits that are compared. IEX-TP and MoldUDP64 begin with their session. Other protocols have their own code for that.
#[inline(always)]
fn mask(protocol: Protocol) -> &'static [u8] {
    const fn with_session(bytes: usize) -> [u8; TEMPLATE_BYTES] {
        let (mut mask, mut at) = ([0; TEMPLATE_BYTES], 0);
        while at < NETWORK_BITS.len() + bytes {
            mask[at] = if at < NETWORK_BITS.len() { NETWORK_BITS[at] } else { 255 };
            at += 1;
        }
        mask
    }
    match protocol {
        // Version, reserved byte, message protocol, channel, session.
        Protocol::IexTp => &const { with_session(12) },
        Protocol::MoldUdp64 => &const { with_session(10) },
        _ => &NETWORK_BITS,
    }
}

/// A frame without its VLAN tags, up to the end of what would be its UDP datagram. Only a [`Template`] shows that it is one.
#[derive(Clone, Copy)]
pub struct Untagged<'a> {
    bytes: &'a [u8],
    /// The types and ids of the tags; 0 without one.
    pub tags: u64,
}

impl<'a> Untagged<'a> {
    /// `None` if the lengths of IP and UDP disagree, or do not fit the frame.
    #[inline(always)]
    pub fn of(frame: &'a [u8]) -> Option<Untagged<'a>> {
        // The first four bits of a tag's second half are its priority (IEEE 802.1Q).
        const TAG_BITS: u64 = u32::from_le_bytes([255, 255, 0x0f, 255]) as u64;
        let word = u64::from_le_bytes(*frame.get(TYPE_AT..FAST_HEADER_BYTES)?.first_chunk()?);
        let is_ipv4 = |word: u64| word as u16 == tunnel::IPV4.swap_bytes();
        let (bytes, tags) = match word {
            _ if is_ipv4(word) => (frame, 0),
            _ if is_ipv4(word >> 32) => (&frame[VLAN_BYTES..], word & TAG_BITS | 1 << 63),
            _ => (&frame[2 * VLAN_BYTES..], word & (TAG_BITS << 32 | TAG_BITS) | 1 << 23),
        };
        let header: &[u8; FAST_HEADER_BYTES] = bytes.first_chunk()?;
        let length = |at: usize| usize::from(u16::from_be_bytes([header[at], header[at + 1]]));
        let datagram = length(UDP_LENGTH_AT);
        let bytes = bytes.get(..ETHERNET_BYTES + IPV4_BYTES + datagram)?;
        (length(TOTAL_LENGTH_AT) == IPV4_BYTES + datagram && datagram >= UDP_BYTES).then_some(Untagged { bytes, tags })
    }

    #[inline(always)]
    pub fn payload(self) -> &'a [u8] {
        &self.bytes[FAST_HEADER_BYTES..]
    }

    /// The bytes that its UDP checksum covers, for [`packet::checksum::Usual::has_v4`].
    #[inline(always)]
    pub fn summed(self) -> &'a [u8] {
        &self.bytes[SOURCE_AT..]
    }

    /// Its destination address and port, as one number.
    #[inline(always)]
    pub fn destination(self) -> u64 {
        const _: () = assert!(PORT_AT == GROUP_AT + 6);
        u64::from_le_bytes(*self.bytes[GROUP_AT..].first_chunk().expect("whole headers")) & 0xffff_0000_ffff_ffff
    }
}

/// The shared bits of a frame. All others are 0.
#[derive(Clone, Copy)]
#[repr(align(16))]
pub struct Template([u8; TEMPLATE_BYTES]);

impl Template {
    /// `None` unless the general parser finds the same datagram in the frame.
    pub fn of(frame: &[u8], protocol: Protocol) -> Option<Template> {
        let (untagged, view) = (Untagged::of(frame)?, packet::udp(frame, LinkType::Ethernet).ok()?);
        let tags = &frame[TYPE_AT..][..untagged.bytes.as_ptr().addr() - frame.as_ptr().addr()];
        let has_vlans = tags.chunks(VLAN_BYTES).all(|tag| tunnel::is_vlan(u16::from_be_bytes([tag[0], tag[1]])));
        let is_plain = has_vlans && packet::plain(untagged.bytes, LinkType::Ethernet).is_some();
        let (mut bits, mask) = ([0; TEMPLATE_BYTES], mask(protocol));
        let bytes = untagged.bytes[FROM..].get(..mask.len())?;
        (0..mask.len()).for_each(|at| bits[at] = bytes[at] & mask[at]);
        (is_plain && std::ptr::eq(view.payload, untagged.payload())).then_some(Template(bits))
    }

    /// Whether a frame has these bits. The compiler makes three vector comparisons of a whole template, but not of a shorter one.
    #[inline(always)]
    pub fn matches(&self, frame: Untagged<'_>, protocol: Protocol) -> bool {
        let mask = mask(protocol);
        let Some(bytes) = frame.bytes.get(FROM..FROM + mask.len()) else { return false };
        if mask.len() == TEMPLATE_BYTES {
            let mut differences = 0;
            for at in 0..TEMPLATE_BYTES {
                differences |= bytes[at] & mask[at] ^ self.0[at];
            }
            return differences == 0;
        }
        let word = |bytes: &[u8], at: usize| u64::from_le_bytes(bytes.as_chunks().0[at]);
        let differences =
            (0..mask.len() / 8).fold(0, |all, at| all | word(bytes, at) & word(mask, at) ^ word(&self.0, at));
        differences == 0
    }
}
