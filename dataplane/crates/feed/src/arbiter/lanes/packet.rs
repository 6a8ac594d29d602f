//! The packets that lanes take, and how each kind of protocol is read.

use std::ops::Range;

use sluice_base::wire::framing::envelope::{Envelope, is_padding};
use sluice_base::wire::framing::plan::data::{DataPlan, Neighbours};
use sluice_base::wire::framing::segment::{Messages, PlanId, Protocol, Segment};
use sluice_base::wire::framing::{iextp, moldudp64};

use crate::arbiter::short_path::contents::has_usual_kind;
use crate::fingerprint::Keys;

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

/// The first packet of a datagram that a lane can take.
#[inline(always)]
pub fn first_segment(protocol: Protocol, payload: &[u8]) -> Option<Segment<'_>> {
    match data_plan(protocol) {
        Some(plan) if plan.has_several && protocol.next(payload).is_some() => protocol.first_of_several(payload),
        _ => segment(protocol, payload),
    }
}

#[inline(always)]
pub(super) fn data_plan(protocol: Protocol) -> Option<&'static DataPlan> {
    let Protocol::Described(id) = protocol else { return None };
    id.get().data()
}

/// A packet that has passed the checks of its lane. Its messages may not be checked yet.
#[derive(Clone, Copy)]
pub(super) struct Arrived<'a, R> {
    pub reader: R,
    /// That of the whole datagram.
    pub payload: &'a [u8],
    pub neighbours: Neighbours,
    pub segment: Segment<'a>,
    /// By the arbiter's clock.
    pub capture_ns: i64,
}

impl<'a, R: Reader> Arrived<'a, R> {
    /// The only packet of a datagram.
    #[inline(always)]
    pub fn alone(reader: R, payload: &'a [u8], segment: Segment<'a>, capture_ns: i64) -> Self {
        Arrived { reader, payload, neighbours: Neighbours::default(), segment, capture_ns }
    }

    #[inline(always)]
    pub fn sequences(&self) -> Range<u64> {
        self.segment.first..self.segment.first + u64::from(self.segment.count)
    }

    #[inline(always)]
    pub fn envelope(&self) -> Option<Envelope<'a>> {
        match self.reader.plan() {
            Some(plan) => plan.envelope(self.payload, &self.segment, self.neighbours),
            None => Envelope::alone(self.payload, &self.segment),
        }
    }

    /// As [`Segment::may_have_end_message`], for a block without padding.
    #[inline(always)]
    pub fn may_have_end_message(&self) -> bool {
        match self.reader.plan() {
            Some(plan) => plan.has_end_message(&self.segment),
            None => self.segment.may_have_end_message(),
        }
    }

    /// The packet without its padding, after `walked` has passed its last message. `None` if other bytes follow that message.
    #[inline(always)]
    pub fn without_padding(&self, walked: &Messages<'a>) -> Option<Self> {
        let (block, rest) = (self.segment.block, walked.rest());
        if !R::LEAVES_PADDING {
            return rest.is_empty().then_some(*self);
        }
        let segment = Segment { block: block.get(..block.len() - rest.len())?, ..self.segment };
        is_padding(rest).then_some(Arrived { segment, ..*self })
    }

    /// As [`Arrived::without_padding`], for a step that must know that before it begins. The result's messages are checked.
    #[inline(always)]
    pub fn checked(&self) -> Option<Self> {
        if R::IS_WHOLE {
            return Some(*self);
        }
        let mut messages = self.segment.messages();
        for _ in 0..self.segment.count {
            self.reader.next_message(&mut messages)?;
        }
        self.without_padding(&messages)
    }
}

/// Reads the packets of one protocol. Each reader gets its own copy of the lanes' code, without the branches of other protocols.
pub(super) trait Reader: Copy {
    /// The first record of each packet has all its bytes, and the others are empty.
    const IS_WHOLE: bool = false;
    /// Its blocks can end with padding, which only the walk through their messages shows.
    const LEAVES_PADDING: bool = false;

    fn protocol(self) -> Protocol;

    /// Only [`Described`] has one.
    #[inline(always)]
    fn plan(self) -> Option<&'static DataPlan> {
        None
    }

    /// As [`Protocol::tells_no_session`].
    #[inline(always)]
    fn tells_no_session(self) -> bool {
        match self.plan() {
            Some(plan) => plan.tells_no_session,
            None => self.protocol().tells_no_session(),
        }
    }

    /// As [`segment`].
    #[inline(always)]
    fn read(self, payload: &[u8]) -> Option<Segment<'_>> {
        segment(self.protocol(), payload)
    }

    #[inline(always)]
    fn next_message<'a>(self, messages: &mut Messages<'a>) -> Option<&'a [u8]> {
        messages.next()
    }

    #[inline(always)]
    fn fingerprint(self, keys: &Keys, body: &[u8]) -> u64 {
        if self.plan().is_some() { keys.fingerprint_of_mixed(body) } else { keys.fingerprint(body) }
    }

    #[inline(always)]
    fn copy_with_fingerprint(self, keys: &Keys, body: &[u8], to: &mut [u8]) -> u64 {
        match self.plan() {
            Some(_) => keys.copy_with_fingerprint_of_mixed(body, to),
            None => keys.copy_with_fingerprint(body, to),
        }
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

#[derive(Clone, Copy)]
pub(super) struct T7Fast;

impl Reader for T7Fast {
    const IS_WHOLE: bool = true;

    #[inline(always)]
    fn protocol(self) -> Protocol {
        Protocol::T7Fast
    }
}

/// The usual data packets of a described protocol. `WHOLE` is [`DataPlan::is_whole`].
#[derive(Clone, Copy)]
pub(super) struct Described<const WHOLE: bool> {
    pub id: PlanId,
    pub plan: &'static DataPlan,
}

impl<const WHOLE: bool> Reader for Described<WHOLE> {
    const IS_WHOLE: bool = WHOLE;
    const LEAVES_PADDING: bool = !WHOLE;

    #[inline(always)]
    fn protocol(self) -> Protocol {
        Protocol::Described(self.id)
    }

    #[inline(always)]
    fn plan(self) -> Option<&'static DataPlan> {
        Some(self.plan)
    }

    #[inline(always)]
    fn read(self, payload: &[u8]) -> Option<Segment<'_>> {
        let header = self.plan.read(payload).filter(|header| header.bytes == payload.len())?;
        self.plan.segment::<WHOLE>(self.protocol(), payload, header)
    }

    #[inline(always)]
    fn next_message<'a>(self, messages: &mut Messages<'a>) -> Option<&'a [u8]> {
        let block = messages.rest();
        let (body, rest) = if WHOLE { (block, &[][..]) } else { self.plan.cut(block)? };
        *messages = Messages::new(rest, messages.framing());
        Some(body)
    }
}

/// Any protocol, for rare packets and for SOLA.
impl Reader for Protocol {
    #[inline(always)]
    fn protocol(self) -> Protocol {
        self
    }
}
