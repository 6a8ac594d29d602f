//! The marks with which a feed ends its session.

use crate::wire::framing::iextp;
use crate::wire::framing::segment::{Protocol, Segment, SegmentKind, SessionKey};

/// Whether the protocol of this session marks its end.
pub fn has_mark(session: &SessionKey) -> bool {
    match session.protocol {
        Protocol::IexTp => iextp::known_messages(session.protocol_id),
        Protocol::MoldUdp64 => true,
        Protocol::Described(plan) => plan.get().form().end.is_some(),
        Protocol::T7Fast | Protocol::Sola => false,
    }
}

/// Whether this packet ends its session: by its header, or with the system event "End of Messages".
///
/// That event is the last message of a day ("System Event Message" in IEX's TOPS and DEEP, and in TotalView-ITCH 5.0).
/// It has the type `S` and the code `C`. The bytes before the type are the message's length.
#[inline(always)]
pub fn is_mark(segment: &Segment<'_>) -> bool {
    let event_bytes = match (segment.session.protocol, segment.block) {
        (Protocol::IexTp, [.., 10, 0, b'S', b'C', _, _, _, _, _, _, _, _]) => 10,
        (Protocol::MoldUdp64, [.., 0, 12, b'S', _, _, _, _, _, _, _, _, _, _, b'C']) => 12,
        _ => return segment.kind == SegmentKind::EndOfSession,
    };
    last_message_has(segment, event_bytes)
}

/// A longer message can end with the same bytes as the event.
#[cold]
fn last_message_has(segment: &Segment<'_>, bytes: usize) -> bool {
    segment.messages().last().is_some_and(|message| message.len() == bytes)
}
