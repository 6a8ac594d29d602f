//! What the short path needs of a packet. A [`Digest`] has all of it, so an arbiter can merge a packet without its bytes.

use crate::feed::fingerprint::fingerprint;
use crate::feed::session_runs::PacketRange;
use crate::wire::framing::segment::{Messages, Protocol, Segment, SegmentKind, SessionKey};

/// Where the message time lies in an IEX message body: type u8, flags u8, then i64.
const MESSAGE_TIME_OFFSET: usize = 2;

/// What the short path needs of a packet's messages.
#[doc(hidden)]
pub trait Contents: Copy {
    /// A fingerprint for each message. More may follow.
    fn prints(self) -> impl Iterator<Item = u64>;
    /// Send time − time of the first message, if the protocol has both.
    fn age_ns(self) -> Option<i64>;
}

/// The adapters of the standard library are too large to be inlined here.
struct Prints<'a>(Messages<'a>);

impl Iterator for Prints<'_> {
    type Item = u64;

    #[inline(always)]
    fn next(&mut self) -> Option<u64> {
        Some(fingerprint(self.0.next().unwrap_or_default()))
    }
}

impl Contents for &Segment<'_> {
    #[inline(always)]
    fn prints(self) -> impl Iterator<Item = u64> {
        Prints(self.messages())
    }

    #[inline(always)]
    fn age_ns(self) -> Option<i64> {
        let send_ns = self.send_ns.filter(|_| self.session.protocol == Protocol::IexTp)?;
        let [low, high, _, _, time @ ..] = *self.block.first_chunk::<{ 2 + MESSAGE_TIME_OFFSET + 8 }>()?;
        let has_time = usize::from(u16::from_le_bytes([low, high])) >= MESSAGE_TIME_OFFSET + time.len();
        has_time.then(|| send_ns.wrapping_sub(i64::from_le_bytes(time)))
    }
}

/// Whether the short path can take a packet. Only the general path notes an end mark.
#[inline(always)]
pub(super) fn is_usual(segment: &Segment<'_>) -> bool {
    has_usual_kind(segment) && !segment.may_have_end_message()
}

/// Whether a packet has messages, or is a heartbeat.
#[inline(always)]
pub(in crate::feed::arbiter) fn has_usual_kind(segment: &Segment<'_>) -> bool {
    segment.kind == if segment.count == 0 { SegmentKind::Heartbeat } else { SegmentKind::Data }
}

/// The header of a packet, in 64 bytes. A separate list has the fingerprints of its messages.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Digest {
    pub first: u64,
    offset: u64,
    send_ns: i64,
    age_ns: i64,
    session: SessionKey,
    pub count: u16,
    /// Bytes of its messages, with their lengths.
    pub block_bytes: u16,
    has_offset: bool,
    has_send_time: bool,
    has_age: bool,
    reset: bool,
}

impl Digest {
    /// Most messages of a packet with a digest. A frame of 1,500 bytes has more only if they are shorter than 10 bytes.
    pub const MESSAGES_MAX: usize = 128;

    /// Reads a packet, and adds its fingerprints to `prints`. `None`, and no change, for a packet that the arbiter must read itself.
    ///
    /// It also checks the lengths of the messages, so [a header](Protocol::parse_again) is enough.
    #[inline(always)]
    pub fn of(segment: &Segment<'_>, prints: &mut Vec<u64>) -> Option<Digest> {
        let block_bytes = u16::try_from(segment.block.len()).ok()?;
        if !is_usual(segment) || segment.count as usize > Digest::MESSAGES_MAX {
            return None;
        }
        PacketRange::of(segment, 0)?;
        let (mut messages, before) = (segment.messages(), prints.len());
        for _ in 0..segment.count {
            let Some(body) = messages.next() else { break };
            prints.push(fingerprint(body));
        }
        if prints.len() - before != segment.count as usize
            || (segment.session.protocol == Protocol::IexTp && !messages.rest().is_empty())
        {
            prints.truncate(before);
            return None;
        }
        let age_ns = segment.age_ns();
        Some(Digest {
            first: segment.first,
            offset: segment.offset.unwrap_or(0),
            send_ns: segment.send_ns.unwrap_or(0),
            age_ns: age_ns.unwrap_or(0),
            session: segment.session,
            count: segment.count as u16,
            block_bytes,
            has_offset: segment.offset.is_some(),
            has_send_time: segment.send_ns.is_some(),
            has_age: age_ns.is_some(),
            reset: segment.reset,
        })
    }

    /// Its session. `protocol` is the feed's: the compiler [may know it](Protocol::specialise), and then leaves out branches.
    #[inline(always)]
    pub fn session(&self, protocol: Protocol) -> SessionKey {
        SessionKey { protocol, ..self.session }
    }

    #[inline(always)]
    pub fn send_ns(&self) -> Option<i64> {
        self.has_send_time.then_some(self.send_ns)
    }

    /// The same as [`PacketRange::of`] the packet.
    #[inline(always)]
    pub fn range(&self, protocol: Protocol, capture_ns: i64) -> PacketRange {
        let (has_offset, has_send_time) = match protocol {
            Protocol::IexTp => (true, true),
            Protocol::MoldUdp64 => (false, false),
            _ => (self.has_offset, self.has_send_time),
        };
        PacketRange {
            first: self.first,
            end: self.first + u64::from(self.count),
            offset: has_offset.then_some(self.offset),
            offset_end: if has_offset { self.offset + u64::from(self.block_bytes) } else { 0 },
            send_ns: has_send_time.then_some(self.send_ns),
            capture_ns,
            reset: self.reset,
            by_capture: !has_send_time && protocol.tells_no_session(),
        }
    }
}

/// A digest, and its fingerprints.
impl Contents for (&Digest, &[u64]) {
    #[inline(always)]
    fn prints(self) -> impl Iterator<Item = u64> {
        self.1.iter().copied()
    }

    #[inline(always)]
    fn age_ns(self) -> Option<i64> {
        self.0.has_age.then_some(self.0.age_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_needs_messages_that_fill_their_packet() {
        // IEX-TP 1.25, "Outbound Segment": the payload length is at byte 12, and the count at byte 14.
        let packet = |count: u8, block: &[u8]| {
            [&[1, 0, 3, 0x80, 1, 0, 0, 0, 1, 0, 0, 0, block.len() as u8, 0, count, 0][..], &[0; 24], block].concat()
        };
        let block = [2, 0, b'a', b'b', 1, 0, b'c'];
        for (count, bytes) in (0..4).flat_map(|count| (0..=block.len()).map(move |bytes| (count, bytes))) {
            let (payload, mut prints) = (packet(count, &block[..bytes]), vec![1]);
            let digest = Digest::of(&Protocol::IexTp.only_header(&payload).unwrap(), &mut prints);
            let is_whole = [(0, 0), (1, 4), (2, 7)].contains(&(count, bytes));
            assert_eq!((digest.is_some(), prints.len()), (is_whole, 1 + usize::from(count) * usize::from(is_whole)));
        }
    }
}
