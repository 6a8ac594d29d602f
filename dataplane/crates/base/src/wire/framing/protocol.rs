//! The names of protocols and sessions, and the choice of the codec that reads a packet.

use std::fmt;

use super::segment::{Framing, Protocol, Segment, SegmentError, SessionId, SessionKey};
use super::{emdi, iextp, moldudp64, sola};

impl Protocol {
    /// The protocol's name in configuration, reports and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::IexTp => "iex-tp",
            Protocol::MoldUdp64 => "moldudp64",
            Protocol::Described(plan) => &plan.get().form().name,
            Protocol::T7Fast => "t7-fast",
            Protocol::Sola => "sola",
        }
    }

    /// Reads the first segment of a UDP payload ([`Protocol::next`] gives the others).
    ///
    /// Errors: those of the protocol's own codec.
    #[inline(always)]
    pub fn parse(self, payload: &[u8]) -> Result<Segment<'_>, SegmentError> {
        match self {
            Protocol::IexTp => iextp::parse(payload),
            Protocol::MoldUdp64 => moldudp64::parse(payload),
            Protocol::Described(plan) => plan.get().parse(self, payload),
            Protocol::T7Fast => {
                let packet = emdi::read(payload)?;
                let block = &payload[usize::from(packet.header_bytes)..];
                Ok(Segment::numbered(self, &packet, Framing::Whole(1), block))
            }
            Protocol::Sola => {
                let (payload, _) = sola::split(payload);
                let packet = sola::read(payload)?;
                let block = if packet.heartbeat { &payload[..0] } else { payload };
                Ok(Segment::numbered(self, &packet, Framing::Marked, block))
            }
        }
    }

    /// As [`Protocol::parse`], for a payload that it has accepted before. May leave out checks.
    #[inline(always)]
    pub fn parse_again(self, payload: &[u8]) -> Result<Segment<'_>, SegmentError> {
        if self == Protocol::IexTp { iextp::parse_header(payload) } else { self.parse(payload) }
    }

    /// Calls `work` with this protocol. The compiler makes a copy of an inlined `work` for IEX-TP and for MoldUDP64, without the
    /// branches of other protocols.
    #[inline(always)]
    pub fn specialise<R>(self, work: impl FnOnce(Protocol) -> R) -> R {
        match self {
            Protocol::IexTp => work(Protocol::IexTp),
            Protocol::MoldUdp64 => work(Protocol::MoldUdp64),
            other => work(other),
        }
    }

    /// The rest of the datagram after its first segment, if the protocol puts several into one.
    #[inline(always)]
    pub fn next(self, payload: &[u8]) -> Option<&[u8]> {
        match self {
            Protocol::Described(plan) => plan.get().next(payload),
            Protocol::Sola => Some(sola::split(payload).1).filter(|rest| !rest.is_empty()),
            _ => None,
        }
    }

    /// The segment, if `payload` is one readable segment and nothing else.
    #[inline(always)]
    #[doc(hidden)]
    pub fn only_segment(self, payload: &[u8]) -> Option<Segment<'_>> {
        self.alone(payload, self.parse(payload).ok()?)
    }

    /// As [`Protocol::only_segment`], but it may not check the lengths of the messages. The caller does that, or has done it.
    #[inline(always)]
    #[doc(hidden)]
    pub fn only_header(self, payload: &[u8]) -> Option<Segment<'_>> {
        self.alone(payload, self.parse_again(payload).ok()?)
    }

    /// The first segment, if `payload` has several, and they are data of one session with consecutive numbers.
    #[doc(hidden)]
    pub fn first_of_several(self, payload: &[u8]) -> Option<Segment<'_>> {
        let rest = self.next(payload)?;
        let first = self.parse(payload).ok().filter(|first| first.count > 0)?;

        let mut end = first.end()?;
        for later in self.segments(rest) {
            end = later.ok().filter(|it| it.count > 0 && it.first == end && it.session == first.session)?.end()?;
        }
        Some(first)
    }

    #[inline(always)]
    fn alone<'a>(self, payload: &[u8], segment: Segment<'a>) -> Option<Segment<'a>> {
        if self.next(payload).is_some() || self.leaves_bytes(payload, &segment) { None } else { Some(segment) }
    }

    /// Whether `payload` has bytes that belong neither to the header of its first segment nor to a message. Zeros are padding.
    #[inline(always)]
    #[doc(hidden)]
    pub fn leaves_bytes(self, payload: &[u8], segment: &Segment<'_>) -> bool {
        let end = segment.block.as_ptr_range().end.addr().wrapping_sub(payload.as_ptr().addr());
        end != payload.len() && self.has_more(payload, (segment.count > 0).then_some(end))
    }

    /// Whether the first packet in `payload` is a whole header and nothing else.
    #[doc(hidden)]
    pub fn is_only_header(self, payload: &[u8]) -> bool {
        let Protocol::Described(plan) = self else { return false };
        let header = plan.get().header_bytes();
        payload.len() >= header && !self.has_more(payload, Some(header))
    }

    /// `end` is that of the last message; a heartbeat has none.
    #[inline(never)]
    fn has_more(self, payload: &[u8], end: Option<usize>) -> bool {
        let packet = &payload[..payload.len() - self.next(payload).map_or(0, <[u8]>::len)];
        let end = end.unwrap_or_else(|| match self {
            Protocol::IexTp => iextp::HEADER_BYTES,
            Protocol::MoldUdp64 => moldudp64::HEADER_BYTES,
            Protocol::Described(plan) => plan.get().header_bytes() + usize::from(plan.get().form().heartbeat_bytes),
            // Their codecs know a heartbeat by its message.
            Protocol::T7Fast | Protocol::Sola => packet.len(),
        });
        packet.get(end..).is_some_and(|rest| rest.iter().any(|byte| *byte != 0))
    }

    /// Bytes before the messages of a packet, if that is always the same number.
    #[inline(always)]
    #[doc(hidden)]
    pub fn header_bytes(self) -> Option<usize> {
        match self {
            Protocol::IexTp => Some(iextp::HEADER_BYTES),
            Protocol::MoldUdp64 => Some(moldudp64::HEADER_BYTES),
            Protocol::Described(plan) => Some(plan.get().header_bytes()),
            Protocol::Sola => Some(0),
            Protocol::T7Fast => None,
        }
    }

    /// Whether the packets name their session.
    #[doc(hidden)]
    pub fn names_session(self) -> bool {
        match self {
            Protocol::IexTp | Protocol::MoldUdp64 => true,
            Protocol::Described(plan) => plan.get().names_session,
            Protocol::T7Fast | Protocol::Sola => false,
        }
    }

    /// Whether each day has a new numbering, and no session id shows that.
    #[doc(hidden)]
    pub fn is_daily(self) -> bool {
        match self {
            Protocol::IexTp | Protocol::MoldUdp64 => false,
            Protocol::Described(plan) => !plan.get().names_session && plan.get().form().is_daily(),
            // For T7 it is assumed. SOLA: BOX HSVF Multicast 1.9, 2.4.
            Protocol::T7Fast | Protocol::Sola => true,
        }
    }

    /// Whether a field shows each restart within a day, but can be equal on two days.
    #[doc(hidden)]
    pub fn counts_restarts(self) -> bool {
        matches!(self, Protocol::Described(plan) if !plan.get().form().session.is_none()) && !self.names_session()
    }

    /// Whether a packet can say that the numbers begin again.
    #[doc(hidden)]
    pub fn has_reset_mark(self) -> bool {
        matches!(self, Protocol::Described(plan) if plan.get().form().reset.is_some())
    }

    pub fn segments(self, payload: &[u8]) -> impl Iterator<Item = Result<Segment<'_>, SegmentError>> {
        let mut rest = Some(payload);
        std::iter::from_fn(move || {
            let payload = rest?;
            rest = self.next(payload);
            Some(self.parse(payload))
        })
    }

    /// Reads the session from the text after the protocol's name in a key. `None` if this protocol does not write such a text, or
    /// has its own format.
    pub fn key(self, text: &str) -> Option<SessionKey> {
        let (channel, session) = match self {
            Protocol::Described(plan) => plan.get().parse_names(text)?,
            Protocol::T7Fast => (text.parse().ok()?, SessionId::default()),
            Protocol::Sola if text.is_empty() => Default::default(),
            _ => return None,
        };
        Some(SessionKey { protocol: self, protocol_id: 0, channel, session })
    }

    /// The first number of a session.
    pub fn first_number(self) -> u64 {
        match self {
            Protocol::Described(plan) => plan.get().form().start,
            _ => 1,
        }
    }

    /// Whether neither a send time nor a session shows that the numbers begin again.
    #[inline]
    pub fn tells_no_session(self) -> bool {
        match self {
            Protocol::IexTp | Protocol::MoldUdp64 | Protocol::T7Fast => false,
            Protocol::Described(plan) => plan.get().tells_no_session(),
            Protocol::Sola => true,
        }
    }

    /// Whether each multicast group has a numbering of its own, so that the group is a part of the stream's name. The packets of
    /// IEX-TP and MoldUDP64 name their stream themselves.
    #[inline]
    pub fn by_group(self) -> bool {
        !matches!(self, Protocol::IexTp | Protocol::MoldUdp64)
    }
}

impl SessionKey {
    /// The session id as text: `0x43cd0000` for IEX-TP, the trimmed ASCII text for MoldUDP64 (other bytes escaped), the fields of the
    /// form for others. Empty without a session.
    pub fn session_text(&self) -> String {
        match self.protocol {
            Protocol::IexTp => format!("0x{:08x}", self.session.as_u32()),
            Protocol::MoldUdp64 => self.session.0.escape_ascii().to_string().trim().to_string(),
            Protocol::Described(plan) => plan.get().session_text(self.session),
            Protocol::T7Fast | Protocol::Sola => String::new(),
        }
    }
}

impl fmt::Display for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol {
            Protocol::IexTp => {
                write!(f, "iex-tp/0x{:04x}/{}/{}", self.protocol_id, self.channel, self.session_text())?;
            }
            Protocol::MoldUdp64 => write!(f, "moldudp64/{}", self.session_text())?,
            Protocol::Described(plan) => {
                let plan = plan.get();
                f.write_str(&plan.form().name)?;
                let parts = [plan.channel_text(self.channel), plan.session_text(self.session)];
                parts.iter().filter(|part| !part.is_empty()).try_for_each(|part| write!(f, "/{part}"))?;
            }
            Protocol::T7Fast => write!(f, "t7-fast/{}", self.channel)?,
            Protocol::Sola => f.write_str("sola")?,
        }
        match self.group() {
            0 => Ok(()),
            group => write!(f, "/g{}", group + 1),
        }
    }
}
