//! The past and the present of a feed as one stream: first its store, then its ring.
//!
//! Never does: write to its store or ring.

use std::io;
use std::path::{Path, PathBuf};

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
use sluice_base::wire::tri::{
    FLAG_DEVICE_TIME, FLAG_LATE_FILL, FLAG_NIC_TIME, RangeClass, RecordHeader, RecordKind, StampSource,
};
use sluice_ring::RingError;
use sluice_store::segments::summary::StreamTotals;
use sluice_store::{FLAG_LAPPED, StoreError, is_of_feed, reported_name, some_keys};

#[cfg(feature = "capture")]
pub mod answer;
mod cursor;
mod disk_thread;
mod identity;
#[cfg(feature = "capture")]
mod play;
mod position;
mod reader;
mod record;
mod returned_gaps;
mod ring_records;
mod stored;
mod stream_name;
mod streams;
mod whole;

pub use cursor::{CursorReader, Save};
#[cfg(feature = "capture")]
pub use play::{PlaySettings, Played};
#[cfg(feature = "cli")]
pub use play::{is_feed, play};
pub use position::{Position, StreamPosition};
pub use reader::{Begin, HistorySettings};
// For the simulation.
pub use reader::{Host, Reader, Step};
pub use record::RingRecorder;
pub use returned_gaps::ReturnedGaps;
pub use whole::HistoryReader;

#[cfg(feature = "tables")]
pub use crate::tables::{Decoder, Entries, Fields, Schemas, TableAnswer, Value};

/// Messages are captured on several cores, so a later record can have an earlier time by this much.
const DISORDER_NS: i64 = 10 * NANOS_PER_SECOND;

/// Why a feed's history cannot be read.
#[derive(thiserror::Error, Debug)]
#[non_exhaustive]
pub enum HistoryError {
    /// The ring.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Several streams have a message with this sequence number.
    #[error("the feed has {} streams for a message {sequence}: choose one of them ({})", streams.len(), some_keys(streams))]
    Streams {
        /// The sequence that was asked for.
        sequence: u64,
        /// The streams.
        streams: Vec<String>,
    },
    /// The file with the position cannot be read or written.
    #[error("cursor file {}: {source}", path.display())]
    Cursor {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// Only records of one type can be in a ring.
    #[error("the store has records of several rings or feeds: add --stream with a part of one of: {}", some_keys(.0))]
    Rings(Vec<String>),
    /// The store has lost records whose sequences are unknown, so that no gap can show them. The reader can continue.
    #[error("cannot read all of {}: {what}", store.display())]
    Loss {
        /// The store, or its damaged file.
        store: PathBuf,
        /// The loss.
        what: String,
    },
    /// The verdict lacks a time before, between or after the runs, so no gap shows the loss. The reader can continue.
    #[error("{}: {what}", store.display())]
    Outage {
        /// The store.
        store: PathBuf,
        /// The cause and the time.
        what: String,
    },
}

impl HistoryError {
    fn loss(store: &Path, what: String) -> HistoryError {
        HistoryError::Loss { store: store.into(), what }
    }

    /// Whether it is [`HistoryError::Loss`] or [`HistoryError::Outage`]. The reader can continue after these errors.
    pub fn is_loss(&self) -> bool {
        matches!(self, HistoryError::Loss { .. } | HistoryError::Outage { .. })
    }

    /// Whether the ring or the store may exist soon: its writer has not made it yet.
    pub fn is_not_yet(&self) -> bool {
        match self {
            HistoryError::Ring(error) => error.is_not_yet(),
            HistoryError::Store(StoreError::NoStore(_)) => true,
            HistoryError::Store(StoreError::Io { source, .. }) => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }
}

/// Counters of a recorder.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Taken {
    /// Messages written, or records of a ring that is not of a feed.
    pub messages: u64,
    /// Messages that the ring had overwritten before they were read.
    pub missed: u64,
    /// Records that are too long for a store.
    pub too_long: u64,
    /// Records of the ring that were gone before they were read. Of a feed, not all of them are messages of a known stream.
    pub lapped: u64,
    /// Records of a kind that this version does not know.
    pub unknown: u64,
    /// Messages that are stored without the key of their stream.
    pub unnamed: u64,
}

/// The name of a stream in a published ring, from its key in the store; `None` for raw frames.
pub fn ring_key(key: &str) -> Option<String> {
    // The description of a user's own protocol can be unknown here. The keys of such a feed are the same in both places.
    reported_name(key).or_else(|| is_of_feed(key).then(|| key.into()))
}

/// The last sequence of a stream in a segment, if it has data.
fn stored_last(totals: &StreamTotals) -> Option<u64> {
    let span = |class| totals.class(class).span().map(|(_, last)| last);
    // A mark after the last message is a gap. Before it, it can be the beginning of the stream.
    span(RangeClass::Data).map(|data| data.max(span(RangeClass::Mark).unwrap_or(0)))
}

/// Whether a record is a late fill.
fn is_late(header: &RecordHeader) -> bool {
    header.kind == RecordKind::Message && header.flags & FLAG_LATE_FILL != 0
}

/// A stored record as in a published ring; `None` for records that are never published. For a gap, both have the last sequence in the body.
fn published(header: &RecordHeader, stamp_source: StampSource, clock_epoch: u8) -> Option<(FeedMeta, FeedRecord)> {
    let (record, flags) = match header.kind {
        RecordKind::Message => (FeedRecord::Message, 0),
        RecordKind::Gap if header.flags & FLAG_LAPPED == 0 => (FeedRecord::Gap, 0),
        RecordKind::Gap | RecordKind::Lost => (FeedRecord::Gap, FeedMeta::FLAG_NOT_HELD),
        RecordKind::StreamBegin => (FeedRecord::StreamBegin, 0),
        RecordKind::StreamEnd => (FeedRecord::StreamEnd, 0),
        RecordKind::SideState => (FeedRecord::SideState, 0),
        _ => return None,
    };
    let origin = match stamp_source {
        _ if header.flags & FLAG_DEVICE_TIME != 0 => StampOrigin::Device,
        _ if header.flags & FLAG_NIC_TIME != 0 => StampOrigin::Hardware,
        StampSource::File | StampSource::Unknown => StampOrigin::File,
        StampSource::Software => StampOrigin::Software,
        StampSource::Hardware => StampOrigin::Hardware,
    };
    let meta = FeedMeta {
        kind: record as u8,
        side: header.side.0,
        flags,
        sequence: header.sequence,
        capture_ns: header.capture_ns,
        send_ns: header.send_ns,
        stamp_source: origin as u8,
        clock_epoch,
        ..FeedMeta::default()
    };
    Some((meta, record))
}
