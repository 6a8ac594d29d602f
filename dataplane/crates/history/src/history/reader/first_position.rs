//! The position of a reader that has returned nothing yet. With it, the next reader begins at the same place.
//!
//! If the ring has a message before the reader's first record, this is the usual position after that message.
//! Otherwise it is a [`Beginning`].

use std::path::{Path, PathBuf};

use sluice_base::wire::feed_record::{FeedMeta, FeedRecord};
use sluice_ring::{RingError, StartAt};
use sluice_store::StoreError;

use super::begin::{GLANCE_RECORDS, glance, unseen};
use super::{Begin, Host, Reader};
use crate::history::identity::digest;
use crate::history::position::{Beginning, Move, Moved, STREAMS_MAX};
use crate::history::{Position, StreamPosition};

impl<H: Host> Reader<H> {
    /// The position of a reader that was just opened at `begin`. `rings`: each of its rings, with the next record there.
    pub(in crate::history) fn first_position(
        &self,
        begin: &Begin,
        rings: &[(PathBuf, u64)],
    ) -> Result<Position, RingError> {
        let beginning = match (begin, self.from_ns) {
            (Begin::After(position), _) => return Ok(position.clone()),
            (Begin::Oldest, _) => Beginning::Oldest,
            (Begin::Sequence(sequence), _) => Beginning::Sequence(*sequence),
            (Begin::Time(time), _) => Beginning::Time(*time),
            (Begin::Ring(_), Some(from_ns)) if self.in_store => Beginning::Time(from_ns),
            (Begin::Ring(_), _) => return self.live_position(rings),
        };
        let streams = self.streams.open().map(|(key, next)| StreamPosition { key: key.into(), next }).collect();
        Ok(Position::new(String::new(), 0, 0, streams).into_beginning(beginning))
    }

    fn live_position(&self, rings: &[(PathBuf, u64)]) -> Result<Position, RingError> {
        let mut position = Position::new(String::new(), 0, 0, Vec::new());
        if self.has_parts() {
            position.set_checkpoint(self.checkpoint());
        }
        let mut from_ns = self.order.as_ref().map_or(self.from_ns, |order| order.head_ns);
        for (path, next) in rings {
            from_ns = from_ns.into_iter().chain(self.pass_earlier(path, *next, &mut position)?).min();
        }
        if !position.stream.is_empty() {
            return Ok(position);
        }
        let Some(latest_ns) = self.stored_times().map(|(_, latest)| latest).or(from_ns) else {
            return Ok(position.into_beginning(Beginning::Oldest));
        };
        position.parts = self.checkpoint().parts;
        position.from_ns = from_ns;
        position.capture_ns = latest_ns;
        Ok(position.into_beginning(Beginning::Live))
    }

    /// Moves `position` over the last records of a ring before `next`. Returns the earliest capture time around that place.
    fn pass_earlier(&self, path: &Path, next: u64, position: &mut Position) -> Result<Option<i64>, RingError> {
        let start = StartAt::Sequence(next.saturating_sub(GLANCE_RECORDS as u64));
        let mut ring = match self.host.open(path, start, &unseen(&self.settings.ring)) {
            Err(error) if error.is_not_yet() => return Ok(None),
            ring => ring?,
        };
        let mut earliest_ns = None;
        glance::<H>(&mut ring, 2 * GLANCE_RECORDS, |record| {
            let (first, capture_ns) = (record.meta.sequence, record.meta.capture_ns);
            let has_sequence = matches!(record.record, Some(FeedRecord::Message | FeedRecord::Gap));
            if has_sequence {
                earliest_ns = Some(capture_ns.min(earliest_ns.unwrap_or(capture_ns)));
            }
            let Some(key) = record.stream.filter(|key| self.streams.wants(key)) else { return true };
            if record.ring_sequence >= next {
                // The messages of a packet have one time, so only the sequence shows the first one.
                if has_sequence && record.ring_sequence == next {
                    position.begin_stream(key, first);
                }
                return !has_sequence;
            }
            if has_sequence {
                let digest = record.gap_last.is_none().then(|| digest(record.body));
                let next = record.gap_last.unwrap_or(first).saturating_add(1);
                position.apply(&Move { key: key.into(), next, moved: Moved::Passed { capture_ns, digest } });
            } else if record.record == Some(FeedRecord::StreamBegin) && record.meta.flags & FeedMeta::FLAG_REPEATED == 0
            {
                position.begin_stream(key, first);
            } else if record.record == Some(FeedRecord::StreamEnd)
                && let Some(open) = position.streams.iter().find(|stream| stream.key == key)
            {
                position.apply(&Move { key: key.into(), next: open.next, moved: Moved::Ended });
            }
            true
        })?;
        Ok(earliest_ns)
    }

    /// Goes to the place that a position with [`Beginning::Live`] names.
    pub(super) fn resume_live(&mut self, position: &Position) -> Result<(), StoreError> {
        self.began_in_ring = true;
        if let Some(from_ns) = position.from_ns {
            self.forget_deleted();
            self.begin_at_time(from_ns)?;
        } else {
            let has_parts = self.has_parts();
            for saved in position.parts.iter().filter(|saved| has_parts || saved.part.is_none()) {
                let index = self.store.part(saved.part)?;
                self.resume_part(index, saved, position.capture_ns)?;
            }
        }
        for StreamPosition { key, next } in position.streams.iter().take(STREAMS_MAX) {
            self.streams.begin_at(key, *next);
            if let Some((.., index, arrival)) = self.find(key, *next, u64::MAX)?
                && arrival < self.store.parts[index].offset()
            {
                self.go_to(index, arrival);
            }
        }
        self.streams.set_floors();
        self.list_parts()
    }
}
