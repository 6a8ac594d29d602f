//! Reads the ring, and copies the records that it would overwrite while the reader is in the store.

use std::time::Duration;

use super::{Head, Offer, SingleReader, Step, without_record};
use crate::history::HistoryError;
use crate::history::streams::Place;
use crate::ring::feed::follow::{FeedFollower, Followed};
use crate::ring::{Received, StartAt, Wait};
use crate::sys::clock;
use crate::units::NANOS_PER_MILLI;
use crate::wire::feed_record::{FeedMeta, FeedRecord};

/// Pause between two checks for a ring that does not exist yet.
pub(in crate::history) const ATTACH_EVERY_NS: i64 = 20 * NANOS_PER_MILLI;

/// Records that were read from the ring and not returned yet.
pub(super) enum Copied {
    Record(Head, Vec<u8>),
    Event(Received<()>),
}

/// The next thing in the ring. The body of a record is in [`SingleReader::ring_body`].
enum Fresh {
    /// A record, and whether others before it were overwritten.
    Record(Head, bool),
    /// A record of a stream whose beginning was overwritten.
    Nameless,
    /// A record of a stream that was not selected.
    Unwanted,
    Event(Received<()>),
    Nothing,
}

impl SingleReader {
    /// Attaches to the ring that the reader waits for, if it exists now.
    pub(super) fn attach(&mut self, now_ns: i64) -> Result<(), HistoryError> {
        if self.attach_at.is_none_or(|at| now_ns < at) {
            return Ok(());
        }
        self.attach_at = Some(clock::monotonic_ns() + ATTACH_EVERY_NS);
        match FeedFollower::open(&self.ring_path, StartAt::Oldest, &self.settings.ring) {
            Ok(ring) => {
                (self.ring, self.attach_at, self.idle_since, self.parts_check_ns) = (Some(ring), None, now_ns, 0);
            }
            Err(error) if error.is_not_yet() => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Reads one record of the ring, beginning with copied ones.
    pub(super) fn step_ring(&mut self, wait: Wait, timeout: Duration) -> Result<Step, HistoryError> {
        if self.copied.is_empty() {
            if self.streams.forget_old() {
                self.last_stream = None;
            }
            match self.fresh(wait, timeout)? {
                Fresh::Nothing => return Ok(Step::Wait),
                Fresh::Unwanted => return Ok(Step::Again),
                Fresh::Event(event) => return Ok(Step::Event(event)),
                Fresh::Nameless => return self.join_store(),
                Fresh::Record(head, was_lapped) => {
                    let offer = if was_lapped { Offer::Hole } else { self.offer(&head, self.may_miss)? };
                    match offer {
                        Offer::Given => {
                            std::mem::swap(&mut self.body, &mut self.ring_body);
                            return Ok(self.given());
                        }
                        Offer::Known => return Ok(Step::Again),
                        Offer::GapFirst => {
                            self.copy(head);
                            return Ok(Step::Record);
                        }
                        Offer::Hole => {
                            self.copy(head);
                            return self.join_store();
                        }
                    }
                }
            }
        }
        let Some(Copied::Record(head, _)) = self.copied.front() else {
            let Some(Copied::Event(event)) = self.copied.pop_front() else { return Ok(Step::Again) };
            return Ok(Step::Event(event));
        };
        let head = *head;
        match self.offer(&head, self.may_miss)? {
            Offer::GapFirst => return Ok(Step::Record),
            Offer::Hole => return self.join_store(),
            Offer::Known => {
                self.take_copied();
                return Ok(Step::Again);
            }
            Offer::Given => self.take_copied(),
        }
        Ok(self.given())
    }

    /// The record comes from the ring. After the first one with a sequence, the store may have the missing records.
    fn given(&mut self) -> Step {
        self.may_miss &= !self.head.place().is_some_and(|place| place.has_sequence());
        Step::Record
    }

    fn take_copied(&mut self) {
        if let Some(Copied::Record(_, body)) = self.copied.pop_front() {
            self.copied_bytes -= size_of::<Copied>() + body.len();
            self.body = body;
        }
    }

    /// Keeps the last record of the ring.
    fn copy(&mut self, head: Head) {
        self.copied_bytes += size_of::<Copied>() + self.ring_body.len();
        self.copied.push_back(Copied::Record(head, self.ring_body.clone()));
    }

    fn forget_copied(&mut self) {
        self.copied.retain(|copied| matches!(copied, Copied::Event(_)));
        self.copied_bytes = 0;
    }

    /// The copied records with a sequence.
    pub(super) fn copied_places(&self) -> impl Iterator<Item = Place> {
        let places = self.copied.iter().filter_map(|copied| match copied {
            Copied::Record(head, _) => head.place(),
            Copied::Event(_) => None,
        });
        places.filter(Place::has_sequence)
    }

    /// The first copied record with a sequence. From there on, the ring is complete.
    pub(super) fn oldest_copied(&self) -> Option<Place> {
        self.copied_places().next()
    }

    /// Records of the ring that the reader has neither returned nor copied.
    pub(super) fn lag(&self) -> u64 {
        self.ring.as_ref().map_or(0, FeedFollower::lag)
    }

    /// Copies records that the ring would overwrite before the reader reaches them.
    pub(super) fn copy_ahead(&mut self) -> Result<(), HistoryError> {
        let Some(enough) = self.ring.as_ref().map(|ring| ring.capacity() / 4) else { return Ok(()) };
        while (self.lag() > enough || self.oldest_copied().is_none()) && self.copy_one()? {}
        Ok(())
    }

    /// Copies the records that the ring has now.
    pub(super) fn copy_all(&mut self) -> Result<(), HistoryError> {
        for _ in 0..self.lag() {
            if !self.copy_one()? {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if the ring has nothing now.
    fn copy_one(&mut self) -> Result<bool, HistoryError> {
        match self.fresh(Wait::Spin, Duration::ZERO)? {
            Fresh::Nothing => return Ok(false),
            Fresh::Unwanted => {}
            Fresh::Nameless => self.forget_copied(),
            Fresh::Event(event) => self.copied.push_back(Copied::Event(event)),
            Fresh::Record(head, was_lapped) => {
                if was_lapped || self.copied_bytes > self.settings.copied_bytes_max {
                    self.forget_copied();
                }
                self.copy(head);
            }
        }
        Ok(true)
    }

    /// Reads the next record of the ring.
    fn fresh(&mut self, wait: Wait, timeout: Duration) -> Result<Fresh, HistoryError> {
        let Some(ring) = &mut self.ring else { return Ok(Fresh::Nothing) };
        let record = match ring.recv(wait, timeout)? {
            Received::Record { record, .. } => record,
            Received::TimedOut => return Ok(Fresh::Nothing),
            event => {
                (self.last_stream, self.parts_check_ns) = (None, 0);
                return Ok(Fresh::Event(without_record(&event)));
            }
        };
        let was_lapped = std::mem::replace(&mut self.lapped, record.lapped) != record.lapped;
        if record.record == Some(FeedRecord::StreamBegin) {
            self.last_stream = None;
        }
        let index = (record.meta.stream_index, record.meta.pad);
        let stream = match (self.last_stream, record.stream) {
            (Some((known, place)), _) if known == index => Some(place),
            (_, Some(key)) => {
                super::note_protocol(&mut self.protocols, key);
                if let Some(arrival) = self.resumed_at.filter(|_| !self.streams.knows(key))
                    && let Some(next) = self.store.next_before(key, arrival)?
                {
                    self.streams.ended_at(key, next);
                }
                let place = self.streams.place(key);
                self.last_stream = Some((index, place));
                Some(place)
            }
            (_, None) => None,
        };
        if stream.is_some_and(|stream| !self.streams.is_wanted(stream)) {
            return Ok(Fresh::Unwanted);
        }
        if stream.is_none() && record.record != Some(FeedRecord::SideState) {
            return Ok(Fresh::Nameless);
        }
        self.ring_body.clear();
        self.ring_body.extend_from_slice(record.body);
        let stream_index = stream.map_or(FeedMeta::NO_STREAM, |stream| stream as u32);
        let meta = FeedMeta { stream_index, pad: [0; 6], ..record.meta };
        let Followed { ring_sequence, record, gap_last, .. } = record;
        Ok(Fresh::Record(Head { ring_sequence, meta, record, gap_last }, was_lapped))
    }
}
