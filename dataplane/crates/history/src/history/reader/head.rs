//! A record without its body, whether it comes from the ring or from the store.

use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};
use sluice_base::wire::tri::{RecordHeader, StampSource};
use sluice_ring::Received;
use sluice_ring::feed::follow::Followed;

use crate::history::published;
use crate::history::streams::{Extent, Streams};

/// A record without its body.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Head {
    /// 0 for a record of the store.
    pub ring_sequence: u64,
    pub meta: FeedMeta,
    pub record: Option<FeedRecord>,
    pub gap_last: Option<u64>,
}

impl Head {
    /// A gap for messages that neither the ring nor the store has. `meta` gives its stream and its time.
    pub fn not_held(meta: FeedMeta, first: u64, last: u64) -> Head {
        let (kind, flags, send_ns) = (FeedRecord::Gap as u8, FeedMeta::FLAG_NOT_HELD, FeedMeta::NO_SEND_TIME);
        let meta = FeedMeta { kind, flags, sequence: first, send_ns, ..meta };
        Head { ring_sequence: 0, meta, record: Some(FeedRecord::Gap), gap_last: Some(last) }
    }

    /// The record as the caller gets it.
    pub fn followed<'a>(&self, streams: &'a Streams, body: &'a [u8]) -> Received<Followed<'a>> {
        let Head { ring_sequence, meta, record, gap_last } = *self;
        let stream = streams.key(meta.stream_index as usize);
        let body = if record == Some(FeedRecord::Message) { body } else { &[] };
        let record = Followed { ring_sequence, meta, record, stream, body, gap_last, lapped: 0, skipped: 0 };
        Received::Record { sequence: ring_sequence, record }
    }

    /// `None` for an unknown kind of record, and for one without a stream.
    pub fn extent(&self) -> Option<Extent> {
        let FeedMeta { stream_index, flags, sequence, capture_ns, .. } = self.meta;
        let (stream, first, last) = (stream_index as usize, sequence, self.gap_last.unwrap_or(sequence));
        let has_stream = stream_index != FeedMeta::NO_STREAM;
        Some(Extent { stream, kind: self.record.filter(|_| has_stream)?, flags, first, last, capture_ns })
    }
}

/// A stored record with its last sequence, as in a ring; `None` for records that are no part of the merged stream.
pub(super) fn head_of(header: &RecordHeader, stamp_source: StampSource, clock_epoch: u8, last: u64) -> Option<Head> {
    // The change to the ring is found by sequences, and side states have none.
    let (meta, record) = published(header, stamp_source, clock_epoch)?;
    let gap_last = (record == FeedRecord::Gap).then_some(last);
    (record != FeedRecord::SideState).then_some(Head { ring_sequence: 0, meta, record: Some(record), gap_last })
}
