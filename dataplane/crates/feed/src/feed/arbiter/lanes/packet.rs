//! The packets that lanes take.

use crate::feed::arbiter::short_path::contents::has_usual_kind;
use crate::wire::framing::segment::{Protocol, Segment};
use crate::wire::framing::{iextp, moldudp64};

/// Whether the template has the session, and the store derives the header. These protocols leave their lengths to the lane.
#[inline(always)]
pub(super) fn has_derived_header(protocol: Protocol) -> bool {
    matches!(protocol, Protocol::IexTp | Protocol::MoldUdp64)
}

/// The packet of a datagram that has only one, with messages or a heartbeat.
#[inline(always)]
pub fn segment(protocol: Protocol, payload: &[u8]) -> Option<Segment<'_>> {
    let segment = match protocol {
        Protocol::IexTp => iextp::parse_exact(payload)?,
        Protocol::MoldUdp64 => moldudp64::parse_header(payload).ok()?,
        _ => protocol.only_header(payload)?,
    };
    (has_usual_kind(&segment) && segment.count <= u16::MAX.into()).then_some(segment)
}
