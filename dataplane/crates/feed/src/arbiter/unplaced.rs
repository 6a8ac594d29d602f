//! Packets that are neither messages of a stream nor proved copies. They are kept whole, with their reason.

use core::net::SocketAddr;

use sluice_base::units::{CaptureClock, SIDES_MAX, Side, StreamId};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::segment::{Protocol, Segment, SegmentError};
use sluice_base::wire::packet::PacketReason;
use xxhash_rust::xxh3::xxh3_64;

/// On the link to a store, a frame with messages of this stream has [encoded](Unplaced::encode) packets.
pub const UNPLACED_PACKETS: StreamId = StreamId(u32::MAX);

/// Why a packet is unplaced. Closed set: it is a label of counters and JSON, and a part of a stream's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    Differs,
    Old,
    Unnumbered,
    Implausible,
    Misfit,
    Cut,
    Limit,
    Other,
    Checksum,
    Sender,
}

impl Reason {
    pub const ALL: [Reason; 10] = [
        Reason::Differs,
        Reason::Old,
        Reason::Unnumbered,
        Reason::Implausible,
        Reason::Misfit,
        Reason::Cut,
        Reason::Limit,
        Reason::Other,
        Reason::Checksum,
        Reason::Sender,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Reason::Differs => "differs",
            Reason::Old => "old",
            Reason::Unnumbered => "unnumbered",
            Reason::Implausible => "implausible",
            Reason::Misfit => "misfit",
            Reason::Cut => "cut",
            Reason::Limit => "limit",
            Reason::Other => "other",
            Reason::Checksum => "checksum",
            Reason::Sender => "sender",
        }
    }

    /// The cause, and the next step if there is one.
    pub fn cause(self) -> &'static str {
        match self {
            Reason::Differs => {
                "the stream has other messages with these sequence numbers: compare the groups of the sides. The log of a capture and \"sluice FILE\" show wrong UDP checksums"
            }
            Reason::Old => "too old for a comparison, or older than the first packet since the start",
            Reason::Unnumbered => "the protocol gives them no sequence number",
            Reason::Implausible => {
                "no second packet confirmed the sequence number: check the protocol, and other senders to the group"
            }
            Reason::Misfit => "the bytes do not fit the protocol: check the protocol, and other senders to the group",
            Reason::Cut => "only a part arrived: check the snap length and the MTU",
            Reason::Limit => "too many streams were open: raise streams_max, or split the groups between feeds",
            Reason::Other => "no packet of their group fits the protocol: it may be another feed",
            Reason::Checksum => "the UDP checksum is wrong, or a tap reports damage: check the cables and switches",
            Reason::Sender => "join_from does not name their sender: the log has its address",
        }
    }

    /// Whether it points to a fault. The others change neither health nor exit code.
    pub fn is_fault(self) -> bool {
        !matches!(self, Reason::Old | Reason::Unnumbered | Reason::Other | Reason::Checksum | Reason::Sender)
    }

    /// For a frame of a feed's group without a datagram. `None`: it is no packet of a feed, such as IGMP.
    pub fn of_frame(reason: PacketReason) -> Option<Reason> {
        match reason {
            PacketReason::Truncated | PacketReason::Fragment => Some(Reason::Cut),
            PacketReason::BadLength => Some(Reason::Misfit),
            _ => None,
        }
    }

    pub fn of_error(error: SegmentError) -> Reason {
        if error == SegmentError::Unnumbered { Reason::Unnumbered } else { Reason::Misfit }
    }

    /// For the first packet in `payload`, if its messages are not all that it has.
    pub fn of_packet(protocol: Protocol, payload: &[u8], parsed: &Result<Segment<'_>, SegmentError>) -> Option<Reason> {
        match parsed {
            // A heartbeat without a number.
            Err(SegmentError::Unnumbered) if protocol.is_only_header(payload) => None,
            Err(error) => Some(Reason::of_error(*error)),
            Ok(segment) if !protocol.leaves_bytes(payload, segment) => None,
            Ok(segment) => Some(if segment.count == 0 { Reason::Unnumbered } else { Reason::Misfit }),
        }
    }
}

/// The frame that brought a packet.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// From the Ethernet header on.
    pub bytes: &'a [u8],
    /// Bytes that were not captured.
    pub cut: u16,
    /// The group and port.
    pub to: Option<SocketAddr>,
    /// The envelope of the packet. Its bytes are slices of the frame.
    pub envelope: Option<Envelope<'a>>,
}

/// An unplaced packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unplaced<'a> {
    pub side: Side,
    pub reason: Reason,
    pub capture_ns: i64,
    pub clock: CaptureClock,
    pub cut: u16,
    pub frame: &'a [u8],
}

/// Bytes before the frame of an encoded packet.
const HEADER_BYTES: usize = 17;
/// The longest frame that is kept whole. The longest datagram fits with its headers.
pub(super) const FRAME_BYTES_MAX: usize = 65 << 10;

impl Unplaced<'_> {
    pub fn encoded_bytes(&self) -> usize {
        HEADER_BYTES + self.frame.len()
    }

    /// Appends length u32, side u8, reason u8, clock u8, cut u16, capture time i64, frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.frame.len() as u32).to_le_bytes());
        out.extend_from_slice(&[self.side.0, self.reason as u8, self.clock as u8]);
        out.extend_from_slice(&self.cut.to_le_bytes());
        out.extend_from_slice(&self.capture_ns.to_le_bytes());
        out.extend_from_slice(self.frame);
    }

    /// The packets in bytes that [`Unplaced::encode`] wrote.
    pub fn decode(mut bytes: &[u8]) -> impl Iterator<Item = Unplaced<'_>> {
        std::iter::from_fn(move || {
            let (head, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
            let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*head.first_chunk()?) as usize)?;
            bytes = rest;
            Some(Unplaced {
                side: Side(head[4]),
                reason: *Reason::ALL.get(usize::from(head[5]))?,
                clock: CaptureClock::of(head[6]),
                cut: u16::from_le_bytes([head[7], head[8]]),
                capture_ns: i64::from_le_bytes(*head.last_chunk()?),
                frame,
            })
        })
    }
}

/// Unplaced packets by side and reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UnplacedCounts([[u64; Reason::ALL.len()]; SIDES_MAX]);

impl UnplacedCounts {
    pub fn of(&self, side: Side, reason: Reason) -> u64 {
        self.0[side.index()][reason as usize]
    }

    pub fn add(&mut self, other: &UnplacedCounts) {
        self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened()).for_each(|(own, other)| *own += other);
    }

    /// The sum of all sides for each reason.
    pub fn reasons(&self) -> impl Iterator<Item = (Reason, u64)> {
        Reason::ALL.into_iter().map(|reason| (reason, self.0.iter().map(|side| side[reason as usize]).sum()))
    }
}

/// The unplaced packets that the arbiter's owner has not taken yet.
#[derive(Default)]
pub(super) struct Outbox {
    pub counts: UnplacedCounts,
    /// `None` if the owner does not store unplaced packets. Then they are only counted.
    pub encoded: Option<Vec<u8>>,
    /// The newest one, and whether its reason is a fault. A frame with several packets of the feed is kept once.
    last: Option<((Side, i64, u64), bool)>,
}

impl Outbox {
    pub fn add(&mut self, packet: Unplaced<'_>) {
        let (name, is_fault) = ((packet.side, packet.capture_ns, xxh3_64(packet.frame)), packet.reason.is_fault());
        if self.last.is_some_and(|(last, was_fault)| last == name && (was_fault || !is_fault)) {
            return;
        }
        self.last = Some((name, is_fault));
        self.counts.0[packet.side.index()][packet.reason as usize] += 1;
        let (frame, over) = packet.frame.split_at(packet.frame.len().min(FRAME_BYTES_MAX));
        let cut = packet.cut.saturating_add(u16::try_from(over.len()).unwrap_or(u16::MAX));
        if let Some(encoded) = &mut self.encoded {
            Unplaced { frame, cut, ..packet }.encode(encoded);
        }
    }
}
