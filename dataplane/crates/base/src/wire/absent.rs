//! Tells a store which records it does not get, and why. This travels as an event, which is never lost and needs no frame.

use crate::units::{SIDES_MAX, Side, StreamId};
use crate::wire::framing::segment::{Protocol, SessionId, SessionKey};
use crate::wire::output::StoreItem;
use crate::wire::tri::Extent;

/// The highest byte of the item's stream number is this plus the cause. No arbiter has so many streams.
const TAG: u32 = 0xf0;
/// The other three bytes name the owner: a stream, this plus a side, or `UNKNOWN`.
const FIRST_SIDE: u32 = UNKNOWN - SIDES_MAX as u32;
const UNKNOWN: u32 = 0x00ff_ffff;

/// Why records are absent. For a loss, the number is the reason in its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Cause {
    /// The messages were sent before the start. Gap records follow for those that do not arrive.
    NotRunning = 0,
    LinkFull = 6,
    CopyPool = 7,
}

impl Cause {
    pub fn label(self) -> &'static str {
        match self {
            Cause::NotRunning => "not_running",
            Cause::LinkFull => "link_full",
            Cause::CopyPool => "copy_pool",
        }
    }
}

/// The owner of absent records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    Stream(StreamId),
    /// The raw frames of a side. The store gives them their numbers.
    Side(Side),
    /// Streams whose beginning the store did not get.
    Unknown,
}

/// Records that a store does not get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Absent {
    pub owner: Owner,
    pub cause: Cause,
    /// A gap is one record for many sequences.
    pub records: u32,
    pub extent: Extent,
}

impl Absent {
    /// Whether `next` directly follows these records.
    pub fn is_followed_by(&self, next: &Absent) -> bool {
        let is_next = !matches!(self.owner, Owner::Stream(_)) || self.extent.is_followed_by(&next.extent);
        (self.owner, self.cause) == (next.owner, next.cause) && is_next
    }

    pub fn joined(self, other: &Absent) -> Absent {
        Absent {
            records: self.records.saturating_add(other.records),
            extent: self.extent.joined(&other.extent),
            ..self
        }
    }

    /// The item for the link. [`StoreItem`] can get no new variant, so this uses the fields of a beginning.
    pub fn item<T>(&self) -> StoreItem<T> {
        let owner = match self.owner {
            Owner::Stream(stream) => stream.0,
            Owner::Side(side) => FIRST_SIDE + u32::from(side.0),
            Owner::Unknown => UNKNOWN,
        };
        let Extent { first, last, from_ns, to_ns } = self.extent;
        let [session @ .., a, b, c, d, e, f] = (u128::from(last) << 64 | u128::from(to_ns as u64)).to_le_bytes();
        let (protocol_id, channel) = (u16::from_le_bytes([a, b]), u32::from_le_bytes([c, d, e, f]));
        let key = SessionKey { protocol: Protocol::IexTp, protocol_id, channel, session: SessionId(session) };
        let stream = StreamId((TAG + self.cause as u32) << 24 | owner);
        StoreItem::StreamBegin { stream, run: self.records, base: first, capture_ns: from_ns, key }
    }

    /// Reads an [`Absent::item`]. `None` for any other item.
    pub fn of<T>(item: &StoreItem<T>) -> Option<Absent> {
        let StoreItem::StreamBegin { stream, run, base, capture_ns, key } = *item else { return None };
        let causes = [Cause::NotRunning, Cause::LinkFull, Cause::CopyPool];
        let cause = causes.into_iter().find(|&cause| TAG + cause as u32 == stream.0 >> 24)?;
        let owner = match stream.0 & UNKNOWN {
            UNKNOWN => Owner::Unknown,
            side @ FIRST_SIDE.. => Owner::Side(Side((side - FIRST_SIDE) as u8)),
            stream => Owner::Stream(StreamId(stream)),
        };
        let [to_ns @ .., a, b] = key.session.0;
        let last =
            u64::from(u16::from_le_bytes([a, b])) | u64::from(key.protocol_id) << 16 | u64::from(key.channel) << 32;
        let extent = Extent { first: base, last, from_ns: capture_ns, to_ns: i64::from_le_bytes(to_ns) };
        Some(Absent { owner, cause, records: run, extent })
    }
}
