//! The marks with which a feed ends its session: a packet without messages, or the session's last message.
//!
//! IEX and Nasdaq end a day with the event "End of Messages", of type `S` and code `C`.
//! See "System Event Message" in IEX's TOPS and DEEP, and in TotalView-ITCH 5.0.

use super::segment::{Protocol, Segment, SegmentKind, SessionKey};
use super::{iextp, moldudp64};

impl SessionKey {
    /// Whether the protocol of this session marks its end.
    #[doc(hidden)]
    pub fn has_end_mark(&self) -> bool {
        match self.protocol {
            Protocol::IexTp => iextp::known_messages(self.protocol_id),
            Protocol::MoldUdp64 => true,
            Protocol::Described(plan) => plan.get().end.is_some() || plan.get().end_message.is_some(),
            Protocol::T7Fast | Protocol::Sola => false,
        }
    }

    /// Whether this message is the event "End of Messages" of IEX or Nasdaq.
    #[doc(hidden)]
    pub fn is_end_event(&self, message: &[u8]) -> bool {
        match (self.protocol, message) {
            (Protocol::IexTp, [b'S', b'C', ..]) => message.len() == 10 && self.has_end_mark(),
            (Protocol::MoldUdp64, [b'S', .., b'C']) => message.len() == 12,
            _ => false,
        }
    }

    /// The packet without messages that ends this session before `next`, if the protocol has one.
    ///
    /// `head` is the header of another packet of the session. It gives the bytes that no description names.
    #[doc(hidden)]
    pub fn end_packet(&self, head: &[u8], next: u64) -> Option<Vec<u8>> {
        let packet = match self.protocol {
            Protocol::MoldUdp64 => {
                let header =
                    moldudp64::Header { session: self.session.0, sequence: next, count: moldudp64::END_OF_SESSION };
                header.encode().to_vec()
            }
            Protocol::Described(plan) => plan.get().end_packet(head, next)?,
            Protocol::IexTp | Protocol::T7Fast | Protocol::Sola => return None,
        };
        let read = self.protocol.parse(&packet).ok()?;
        let is_exact = read.kind == SegmentKind::EndOfSession && read.first == next && read.session == self.in_group(0);
        is_exact.then_some(packet)
    }
}

impl Segment<'_> {
    /// Whether this packet ends its session. All numbers below [`Segment::end`] were then sent.
    #[inline(always)]
    #[doc(hidden)]
    pub fn is_end_mark(&self) -> bool {
        self.kind == SegmentKind::EndOfSession || (self.may_have_end_message() && self.confirms_end_message())
    }

    /// A test in a few instructions. It is true for each packet with an end message, and for very few others.
    #[inline(always)]
    #[doc(hidden)]
    pub fn may_have_end_message(&self) -> bool {
        // The bytes before the type are the message's length.
        match self.session.protocol {
            Protocol::IexTp => self.block.last_chunk::<12>().is_some_and(|last| last.starts_with(b"\x0a\0SC")),
            Protocol::MoldUdp64 => may_end_mold_session(self.block),
            Protocol::Described(plan) => {
                plan.get().end_message.as_ref().is_some_and(|end| end.is_last_of(self.block, self.count))
            }
            Protocol::T7Fast | Protocol::Sola => false,
        }
    }

    /// A longer message can end with the same bytes as the event. The test of a description is exact already.
    #[cold]
    fn confirms_end_message(self) -> bool {
        matches!(self.session.protocol, Protocol::Described(_))
            || self.messages().last().is_some_and(|message| self.session.is_end_event(message))
    }
}

/// As [`Segment::may_have_end_message`], for the messages of a MoldUDP64 packet.
#[inline(always)]
pub(super) fn may_end_mold_session(block: &[u8]) -> bool {
    block.last_chunk::<14>().is_some_and(|last| last[13] == b'C' && last.starts_with(b"\0\x0cS"))
}
