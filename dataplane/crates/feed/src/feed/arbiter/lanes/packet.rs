//! The packets that lanes take, and how each kind of protocol is read.

use crate::feed::arbiter::short_path::contents::has_usual_kind;
use crate::wire::framing::plan::Plan;
use crate::wire::framing::segment::PlanId;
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

/// Reads the packets of one protocol. Each reader gets its own copy of the lanes' code, without the branches of other protocols.
pub(super) trait Reader: Copy {
    /// The protocol can have an end message.
    const MAY_END: bool = true;

    fn protocol(self) -> Protocol;

    /// As [`segment`].
    #[inline(always)]
    fn read(self, payload: &[u8]) -> Option<Segment<'_>> {
        segment(self.protocol(), payload)
    }
}

#[derive(Clone, Copy)]
pub(super) struct IexTp;

impl Reader for IexTp {
    #[inline(always)]
    fn protocol(self) -> Protocol {
        Protocol::IexTp
    }
}

#[derive(Clone, Copy)]
pub(super) struct MoldUdp64;

impl Reader for MoldUdp64 {
    #[inline(always)]
    fn protocol(self) -> Protocol {
        Protocol::MoldUdp64
    }
}

/// A described protocol whose plan [is bare](Plan::is_bare).
#[derive(Clone, Copy)]
pub(super) struct Bare(pub PlanId, pub &'static Plan);

impl Reader for Bare {
    const MAY_END: bool = false;

    #[inline(always)]
    fn protocol(self) -> Protocol {
        Protocol::Described(self.0)
    }

    #[inline(always)]
    fn read(self, payload: &[u8]) -> Option<Segment<'_>> {
        self.1.parse_bare(self.protocol(), payload)
    }
}

/// Any protocol whose headers the store keeps.
#[derive(Clone, Copy)]
pub(super) struct Other(pub Protocol);

impl Reader for Other {
    #[inline(always)]
    fn protocol(self) -> Protocol {
        assert!(!has_derived_header(self.0), "that protocol has its own reader");
        self.0
    }
}

/// Any protocol, for rare packets.
impl Reader for Protocol {
    #[inline(always)]
    fn protocol(self) -> Protocol {
        self
    }
}
