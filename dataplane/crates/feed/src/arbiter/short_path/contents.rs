//! What the short path needs of a packet.

use sluice_base::wire::framing::segment::{Framing, Messages, Protocol, Segment, SegmentKind};

use crate::fingerprint::fingerprint;

/// Where the message time lies in an IEX message body: type u8, flags u8, then i64.
const MESSAGE_TIME_OFFSET: usize = 2;

/// The adapters of the standard library are too large to be inlined here.
struct Prints<'a>(Messages<'a>);

impl Iterator for Prints<'_> {
    type Item = u64;

    #[inline(always)]
    fn next(&mut self) -> Option<u64> {
        Some(fingerprint(self.0.next().unwrap_or_default()))
    }
}

/// A fingerprint for each message. More may follow.
#[inline(always)]
pub(in crate::arbiter) fn prints_of(segment: &Segment<'_>) -> impl Iterator<Item = u64> {
    Prints(segment.messages())
}

/// Send time − time of the first message, if the protocol has both.
#[inline(always)]
pub(in crate::arbiter) fn age_ns(segment: &Segment<'_>) -> Option<i64> {
    let send_ns = segment.send_ns.filter(|_| segment.session.protocol == Protocol::IexTp)?;
    if let Framing::Whole(_) = segment.framing {
        // A message from a store has no length before it, and need not have been the first of its packet.
        return None;
    }
    let [low, high, _, _, time @ ..] = *segment.block.first_chunk::<{ 2 + MESSAGE_TIME_OFFSET + 8 }>()?;
    let has_time = usize::from(u16::from_le_bytes([low, high])) >= MESSAGE_TIME_OFFSET + time.len();
    has_time.then(|| send_ns.wrapping_sub(i64::from_le_bytes(time)))
}

/// Whether the short path can take a packet. Only the general path notes an end mark.
#[inline(always)]
pub(super) fn is_usual(segment: &Segment<'_>) -> bool {
    has_usual_kind(segment) && !segment.may_have_end_message()
}

/// Whether a packet has messages, or is a heartbeat.
#[inline(always)]
pub(in crate::arbiter) fn has_usual_kind(segment: &Segment<'_>) -> bool {
    segment.kind == if segment.count == 0 { SegmentKind::Heartbeat } else { SegmentKind::Data }
}
