//! The header bits that all frames of one sender, group and session share. One comparison with them replaces parsing and look-ups.
//!
//! Only for Ethernet with at most two VLAN tags, IPv4 without options, and UDP. Positions are those of a frame without tags.

use super::{ETHERNET_BYTES, FAST_HEADER_BYTES, IPV4_BYTES, LinkType, UDP_BYTES, VLAN_BYTES, tunnel};
use crate::wire::framing::segment::Protocol;

const TYPE_AT: usize = 12;
const TOTAL_LENGTH_AT: usize = 16;
const SOURCE_AT: usize = 26;
const GROUP_AT: usize = 30;
const PORT_AT: usize = 36;
const UDP_LENGTH_AT: usize = 38;
/// The compared bytes begin here. So the headers below the feed's fill two vectors of 16 bytes.
const FROM: usize = FAST_HEADER_BYTES - 32;

#[rustfmt::skip]
const NETWORK_BITS: [u8; 32] = [
    0, 0, 255, 255, // Ethernet: type
    255, 0, 0, 0, 0, 0, 0x3f, 255, 0, 255, 0, 0, // IPv4 (RFC 791): version, header length, fragment, protocol
    255, 255, 255, 255, 255, 255, 255, 255, // source and destination
    0, 0, 255, 255, 0, 0, 0, 0, // UDP (RFC 768): destination port
];

/// Bytes at the start of a protocol's header that name the session. Other protocols have their own code for that.
#[inline(always)]
fn session_bytes(protocol: Protocol) -> usize {
    match protocol {
        // Version, reserved byte, message protocol, channel, session.
        Protocol::IexTp => 12,
        Protocol::MoldUdp64 => 10,
        _ => 0,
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
        let word = u64::from_le_bytes(*frame.get(TYPE_AT..)?.first_chunk()?);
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

    /// The bytes that its UDP checksum covers, for [`super::checksum::Usual::has_v4`].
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
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(align(16))]
pub struct Template([[u8; 16]; 3]);

impl Template {
    /// `None` unless the general parser finds the same datagram in the frame.
    pub fn of(frame: &[u8], protocol: Protocol) -> Option<Template> {
        let (untagged, view) = (Untagged::of(frame)?, super::udp(frame, LinkType::Ethernet).ok()?);
        let is_plain = super::plain(untagged.bytes, LinkType::Ethernet).is_some();
        let tags = frame[TYPE_AT..untagged.bytes.as_ptr().addr() - frame.as_ptr().addr() + TYPE_AT].chunks(VLAN_BYTES);
        let has_vlans = tags.into_iter().all(|tag| tunnel::is_vlan(u16::from_be_bytes([tag[0], tag[1]])));
        Template::bits(untagged, protocol)
            .filter(|_| is_plain && has_vlans && std::ptr::eq(view.payload, untagged.payload()))
    }

    /// The bits of a frame that are compared.
    #[inline(always)]
    pub fn bits(frame: Untagged<'_>, protocol: Protocol) -> Option<Template> {
        let (mut bits, session) = (Template::default(), session_bytes(protocol));
        let bytes = frame.bytes[FROM..].get(..if session == 0 { NETWORK_BITS.len() } else { size_of::<Template>() })?;
        for (at, (bits, byte)) in bits.0.as_flattened_mut().iter_mut().zip(bytes).enumerate() {
            let of_session = if at < NETWORK_BITS.len() + session { 255 } else { 0 };
            *bits = byte & NETWORK_BITS.get(at).copied().unwrap_or(of_session);
        }
        Some(bits)
    }

    /// As `==`. The compiler makes three vector comparisons of this.
    #[inline(always)]
    pub fn matches(&self, other: &Template) -> bool {
        let pairs = self.0.as_flattened().iter().zip(other.0.as_flattened());
        pairs.fold(0, |differences, (own, other)| differences | (own ^ other)) == 0
    }
}
