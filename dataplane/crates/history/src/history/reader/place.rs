//! Continues a position. The numbers of its streams decide what comes, so a place that is too early only costs time.
//!
//! The place matters for the streams that the position does not name: their messages before it count as read.

use sluice_store::{FoundRecord, RecordKind, Segment, Select, StampSource, StoreError};

use super::begin::Found;
use super::part::OWN;
use super::{Host, Reader};
use crate::history::position::{ENDED_MAX, PartPosition};
use crate::history::{DISORDER_NS, HistoryError, Position, StreamPosition, is_late};

/// The last block of a capture's segment can be from a repair.
fn is_of_capture(file: &Segment) -> bool {
    file.info.stamp_source != StampSource::File || file.summary.stamp_source != StampSource::File
}

fn time_of_message(_part: usize, found: &FoundRecord<'_>) -> Option<i64> {
    (found.header.kind == RecordKind::Message).then_some(found.header.capture_ns)
}

impl<H: Host> Reader<H> {
    /// Continues after a position. A part that the position does not have is new, and is read from its beginning.
    pub(super) fn resume(&mut self, position: &Position) -> Result<(), HistoryError> {
        self.streams.resume(position);
        self.later_repairs.resume(position);
        self.from_ns = position.from_ns;
        if position.has_parts() {
            for saved in &position.parts {
                let index = self.store.part(saved.part)?;
                self.resume_part(index, saved, position.capture_ns)?;
            }
            // A part of the position can be missing.
            return Ok(self.list_parts()?);
        }

        let after = self.go_to_the_last(position.arrival)?;
        if let Some(order) = &mut self.order {
            order.resumed_at = Some(after);
            if let Some((records, read_to)) = self.store.parts[OWN].records.as_mut().zip(position.arrival) {
                order.last_marks = records.last_marks(after..read_to)?;
                order.last_marks.retain(|key, _| self.streams.progress(key).1.is_some());
            }
        }
        if position.ended.is_none() { self.name_ended_runs(position) } else { Ok(()) }
    }

    /// Takes over the time before which a position's reader wanted no further stream, or has forgotten its streams.
    pub(super) fn resume_since(&mut self, position: &Position) -> Result<(), StoreError> {
        self.since_ns = self.since_ns.max(position.since_ns.unwrap_or(i64::MIN));
        let oldest = position.ended.as_ref().filter(|ended| ended.len() >= ENDED_MAX).and_then(|ended| ended.first());
        if let Some(StreamPosition { key, next }) = oldest
            && let Some(end_ns) = self.message_ns(key, next.saturating_sub(1))?
        {
            self.since_ns = self.since_ns.max(end_ns.saturating_add(1));
        }
        Ok(())
    }

    /// Converts a cursor of release 0.7.0 or earlier, which names only its open streams.
    fn name_ended_runs(&mut self, position: &Position) -> Result<(), HistoryError> {
        let is_kept = self.kept_last(position.arrival)?.is_some();
        let (place, passed) = (self.store.parts[OWN].offset(), self.store.passed()?);
        let is_unnamed = |key: &&str| self.is_ours(key) && self.streams.progress(key).1.is_none();
        for key in Vec::from_iter(self.store.keys().filter(is_unnamed).map(String::from)) {
            let lost = self.store.parts[OWN].records.as_ref().and_then(|records| records.lost(&key));
            let after_lost = lost.filter(|lost| lost.ends.1 <= place).map(|lost| lost.numbers.1.saturating_add(1));
            let next = passed.get(key.as_str()).copied().max(after_lost);
            if let Some(next) = next {
                self.streams.ended_at(&key, next);
            }

            // Without its last message, nothing shows whether the reader has had the runs of that time.
            let first = self.store.sequences(&key).map(|(lowest, _)| next.unwrap_or(lowest));
            if let Some(first) = first.filter(|_| !is_kept)
                && self.message_ns(&key, first)?.is_some_and(|ns| ns <= position.capture_ns.saturating_add(DISORDER_NS))
            {
                let time = jiff::Timestamp::from_nanosecond(position.capture_ns.into()).unwrap_or_default();
                let what = format!(
                    "the cursor is of release 0.7.0 or earlier, and the store has lost its place: \
                     delete the cursor, and begin at the time of its last message, with --from {time}"
                );
                return Err(HistoryError::loss(&self.store.path, what));
            }
        }
        Ok(())
    }

    /// The capture time of the first stored message of a stream with this number, or else with a higher one.
    pub(super) fn message_ns(&mut self, key: &str, first: u64) -> Result<Option<i64>, StoreError> {
        let times = self.store.find(key, (first, first), time_of_message)?;
        let times = if times.is_empty() { self.store.find(key, (first, u64::MAX), time_of_message)? } else { times };
        Ok(times.into_iter().min())
    }

    pub(super) fn resume_part(
        &mut self,
        index: usize,
        saved: &PartPosition,
        capture_ns: i64,
    ) -> Result<(), StoreError> {
        let is_before_store = self.stored_times().is_none_or(|(earliest, _)| capture_ns < earliest);
        let part = &mut self.store.parts[index];
        part.saved = *saved;
        let (first, end) = part.records.as_ref().map_or((0, 0), |records| (records.first(), records.end()));
        let oldest_ns = part.segments().next().map(|segment| segment.info.created_ns);
        // Retention has emptied the part. A later writer began with the arrival index 0 again.
        let was_emptied = saved.created_ns.is_some_and(|known| {
            oldest_ns.is_none_or(|oldest| oldest > known && (first < saved.arrival || (first == 0 && !saved.at_end)))
        });
        if !part.path.is_dir() {
            return Ok(());
        }
        if was_emptied {
            part.saved = PartPosition::of_empty(saved.part);
            if !saved.at_end || is_before_store {
                self.note_deleted(index, !saved.at_end);
            }
        } else if saved.arrival > end && part.records.as_ref().is_some_and(|records| !records.has_unsettled()) {
            // A power failure has destroyed the end of the part, or this is an earlier copy of the store.
            self.go_to_time(index, capture_ns.saturating_sub(DISORDER_NS))?;
        } else {
            part.seek(saved.arrival);
        }
        Ok(())
    }

    /// The last returned message or gap.
    pub(super) fn find_the_last(&mut self) -> Result<Option<Found>, StoreError> {
        let Some((key, sequence, _)) = self.streams.anchor() else { return Ok(None) };
        let key = key.to_owned();
        self.find(&key, sequence, sequence)
    }

    /// The same, if it is the record that the reader has got, and so shows its place. `read_to`: see [`Position::arrival`].
    ///
    /// A live reader is ahead of the store, so a crash usually takes its last message. The gap of the next start, or a repair, then
    /// stores that number behind records that the reader has not seen.
    pub(super) fn kept_last(&mut self, read_to: Option<u64>) -> Result<Option<Found>, StoreError> {
        let last = self.find_the_last()?;
        let is_unproved = last.is_some_and(|(.., part, arrival)| part == OWN && read_to < Some(arrival));
        let (Some((key, sequence, capture_ns)), Some(records), true) =
            (self.streams.anchor(), &mut self.store.parts[OWN].records, is_unproved)
        else {
            return Ok(last);
        };
        let Some((stream, _)) = records.stream(key) else { return Ok(last) };

        // With the stamps of a shared tap, a repair even brings back the same time. But the reader has not met that repair.
        let has_capture = records.reader().segments().iter().any(is_of_capture);
        let known_to = self.later_repairs.settled_to().unwrap_or(if has_capture { 0 } else { u64::MAX });
        let kept = records.find(Select::Sequence { stream, first: sequence, last: sequence }, |found| {
            let is_live = found.stamp_source != StampSource::File;
            let is_same = found.header.capture_ns == capture_ns && (is_live || found.arrival < known_to);
            let is_kept = match found.header.kind {
                RecordKind::Message => is_same || (is_live && !is_late(&found.header)),
                kind => kind == RecordKind::Gap && is_same,
            };
            is_kept.then_some(())
        })?;
        Ok(kept.and(last))
    }

    /// Goes to the last record from a time without parts, and returns the arrival index after it. `read_to`: see [`Position::arrival`].
    pub(super) fn go_to_the_last(&mut self, read_to: Option<u64>) -> Result<u64, StoreError> {
        self.merged = None;
        self.streams.set_floors();
        self.store.parts[OWN].forget_deleted();
        if let Some((_, capture_ns, index, arrival)) = self.kept_last(read_to)? {
            if index != OWN {
                // The reader of the position was given one part.
                self.go_to_time(OWN, capture_ns)?;
            }

            // A part of a gap can remain.
            self.go_to(index, arrival);
            return Ok(arrival.saturating_add(1));
        }

        let Some((key, sequence, capture_ns)) = self.streams.anchor() else { return self.go_to_the_beginning() };
        let (first, records) = (self.store.parts[OWN].first, self.store.parts[OWN].records.as_ref());
        let (oldest_ns, newest_ns) = records.and_then(|records| records.first_and_latest_ns()).unzip();
        let stream = records.and_then(|records| records.stream(key));

        // Retention keeps the fills of a stream longer than its own messages.
        let is_pruned = self.first_stored(key).map_or(newest_ns >= Some(capture_ns), |lowest| lowest > sequence)
            && (stream.is_none() || records.is_some_and(|records| records.lost(key).is_none()));
        let is_before = oldest_ns >= Some(capture_ns) || is_pruned || read_to.is_some_and(|read_to| read_to < first);
        if oldest_ns.map_or(self.has_parts(), |_| first > 0 && is_before) {
            let was_read = |read_to| read_to == first || (read_to > first && (stream.is_some() || self.has_parts()));
            if oldest_ns.is_none() || !read_to.is_some_and(was_read) {
                self.note_deleted(OWN, false);
            }
            self.store.parts[OWN].seek(0);
            return Ok(first);
        }

        // The store does not have the record yet, or it has lost it and has later ones. An open stream needs no clock.
        let has_later = stream.and_then(|(_, info)| info.sequences).is_some_and(|(_, last)| last >= sequence);
        self.go_to_time(OWN, capture_ns.saturating_sub(if has_later { DISORDER_NS } else { 0 }))?;
        let by_time = self.store.parts[OWN].offset();
        let mut place = by_time.min(read_to.unwrap_or(by_time)).max(first);
        for (key, next) in Vec::from_iter(self.streams.open().map(|(key, next)| (key.to_owned(), next))) {
            let unread = self.find(&key, next, u64::MAX)?.filter(|(.., part, _)| *part == OWN);
            place = unread.map_or(place, |(.., arrival)| arrival.min(place));
        }

        place = self.start_with_earlier_clock(place).unwrap_or(place);
        if place < by_time {
            self.go_to(OWN, place);
        }
        Ok(place)
    }

    /// The first record of a start with a clock that was set back, if it lies between the last returned stream and `place`.
    fn start_with_earlier_clock(&self, place: u64) -> Option<u64> {
        let records = self.store.parts[OWN].records.as_ref()?;
        let (_, info) = records.stream(self.streams.anchor()?.0)?;
        let segments = records.reader().segments();
        let last_own = *info.segments.iter().rfind(|&&at| segments[at].summary.arrivals.1 < place)?;

        let set_back = segments[last_own..].windows(2).find(|pair| {
            let times = pair[0].summary.times().zip(pair[1].summary.times());
            is_of_capture(&pair[1])
                && times.is_some_and(|(before, after)| after.0.saturating_add(DISORDER_NS) < before.1)
        })?;
        Some(set_back[1].summary.arrivals.0).filter(|start| *start < place)
    }

    /// Goes to the place of a reader that has returned no message yet, and returns it.
    fn go_to_the_beginning(&mut self) -> Result<u64, StoreError> {
        if let Some(head_ns) = self.order.as_ref().and_then(|order| order.head_ns) {
            self.go_to_time(OWN, head_ns)?;
        } else if let Some(records) = &self.store.parts[OWN].records {
            let (read_to, end) = (records.read_to(), records.end());
            if read_to.is_none() {
                self.note_deleted(OWN, false);
            }
            self.go_to(OWN, read_to.filter(|read_to| *read_to <= end).unwrap_or(0));
        }
        Ok(self.store.parts[OWN].offset())
    }
}
