//! Compares the lanes' reader of a described protocol with the general one. A fuzz target uses this file too.

use sluice::internal::wire::framing::envelope::is_padding;
use sluice::internal::wire::framing::segment::{PlanId, Protocol, SegmentKind, SessionKey};

/// Returns the packet's session, if the lanes' reader accepts the packet. The general reader must then find the same.
pub fn compare(id: PlanId, payload: &[u8]) -> Option<SessionKey> {
    let protocol = Protocol::Described(id);
    let plan = id.get().data().expect("each built-in protocol has lanes");
    let header = plan.read(payload)?;

    let mut rest = &payload[id.get().header_bytes()..header.bytes];
    let mut messages = Vec::new();
    for _ in 0..header.count {
        let (message, later) = if plan.is_whole() { (rest, &[][..]) } else { plan.cut(rest)? };
        messages.push(message);
        rest = later;
    }
    is_padding(rest).then_some(())?;

    let general = protocol.parse(payload).expect("the general reader accepts it too");
    assert_eq!(general.kind, SegmentKind::Data);
    assert_eq!((general.first, general.send_ns), (header.first, header.send_ns));
    assert_eq!(general.messages().collect::<Vec<_>>(), messages);
    let has_next = plan.has_several && header.bytes < payload.len();
    assert_eq!(protocol.next(payload), has_next.then(|| &payload[plan.start_after(header.bytes)..]));
    Some(general.session)
}
