//! ERF, the record format of Endace's capture cards ("Endace ERF types"; types and flags as in Wireshark's
//! `wiretap/erf_record.h`): a header of 16 bytes before each frame, in a file of its own or as a link type of pcap.

use super::packet::LinkType;
use super::pcap::PCAP_HEADER_BYTES;

/// Bytes of a record header.
pub const HEADER_BYTES: usize = 16;
pub const LINK_ERF: u16 = 197;

/// Record types that hold an Ethernet frame, with two bytes before it.
const ETHERNET: [u8; 4] = [2, 11, 16, 20];
/// IPv4 and IPv6 without a link header.
const IP: [u8; 2] = [22, 23];
/// A flag in the record header's type: an extension header follows.
const EXTENDED: u8 = 0x80;
/// The largest record type there is: padding.
const TYPE_MAX: u8 = 48;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    /// Capture time, UTC ns.
    pub capture_ns: i64,
    /// The record's type, without the mark of extension headers.
    pub kind: u8,
    /// Whether extension headers follow.
    pub extended: bool,
    /// The port of the card.
    pub interface: u8,
    /// Bytes of the record, this header included.
    pub record_bytes: usize,
    /// Bytes that the frame had, its check sequence included.
    pub wire_bytes: u32,
}

impl Record {
    pub fn read(bytes: &[u8; HEADER_BYTES]) -> Record {
        let field = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        // Seconds and a binary fraction, rounded to the nearest nanosecond.
        let fraction = (u64::from(field(0)) * 1_000_000_000 + (1 << 31)) >> 32;
        Record {
            capture_ns: i64::from(field(4)) * 1_000_000_000 + fraction as i64,
            kind: bytes[8] & !EXTENDED,
            extended: bytes[8] & EXTENDED != 0,
            interface: bytes[9] & 3,
            record_bytes: usize::from(u16::from_be_bytes([bytes[10], bytes[11]])),
            wire_bytes: u32::from(u16::from_be_bytes([bytes[14], bytes[15]])),
        }
    }

    /// Seconds since the Unix epoch; padding has none.
    pub fn seconds(&self) -> Option<i64> {
        (self.kind != TYPE_MAX).then_some(self.capture_ns / 1_000_000_000)
    }

    /// Whether this can be the next record after one of `last` seconds. ERF has no magic number to check.
    pub fn follows(&self, last: Option<i64>) -> bool {
        /// 2000: no card wrote this format before.
        const SECONDS_MIN: i64 = 946_684_800;
        /// A year.
        const PAUSE_MAX: i64 = 366 * 86_400;
        // Ports of a card are not in strict order among themselves.
        let in_time =
            |seconds| seconds >= SECONDS_MIN && last.is_none_or(|last| (last - 2..last + PAUSE_MAX).contains(&seconds));
        (1..=TYPE_MAX).contains(&self.kind) && self.record_bytes >= HEADER_BYTES && self.seconds().is_none_or(in_time)
    }

    /// Position of the frame in the record (`record` begins with this header), and its link layer. `None` for a record of
    /// another kind, and for one that ends before its frame.
    pub fn frame(&self, record: &[u8]) -> Option<(LinkType, core::ops::Range<usize>)> {
        let mut at = HEADER_BYTES;
        let mut extended = self.extended;
        while extended {
            extended = record.get(at)? & EXTENDED != 0;
            at += 8;
        }
        let link = if ETHERNET.contains(&self.kind) {
            at += 2;
            LinkType::Ethernet
        } else if IP.contains(&self.kind) {
            LinkType::Raw
        } else {
            return None;
        };
        let end = record.len().min(at + self.wire_bytes as usize);
        (at <= end).then_some((link, at..end))
    }
}

/// Whether `bytes`, the start of a file, are ERF records: three whole ones, or all of a file (`ended`) that has fewer,
/// or those before `another` file that is joined to it. `None`: more bytes are needed.
pub fn begins(bytes: &[u8], ended: bool, another: impl Fn(&[u8]) -> bool) -> Option<bool> {
    let (mut at, mut whole, mut last) = (0, 0, None);
    while whole < 3 {
        let Some(header) = bytes.get(at..).and_then(|rest| rest.first_chunk()) else { break };
        let record = Record::read(header);
        if !record.follows(last) {
            if whole > 0 && !ended && bytes.len() - at < PCAP_HEADER_BYTES {
                return None;
            }
            return Some(whole > 0 && another(&bytes[at..]));
        }
        last = record.seconds().or(last);
        at += record.record_bytes;
        whole += u32::from(at <= bytes.len());
    }
    if whole == 3 || ended { Some(whole > 0) } else { None }
}
