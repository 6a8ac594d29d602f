//! Turns what the parts cannot give into gaps, or into an error if no sequence is known.

use sluice_base::wire::feed_record::FeedMeta;
use sluice_store::coverage::Cause;
use sluice_store::scan::{Damage, LostSequences};
use sluice_store::{RecordKind, Select, StoreError};

use super::head::Head;
use super::{Host, Reader};
use crate::history::streams::{Extent, Streams};
use crate::history::{HistoryError, Position, is_late, ring_key};

/// The text for records that retention has deleted before they were read.
fn deleted_text(streams: &Streams) -> String {
    let after = streams.anchor().map(|(key, sequence, _)| format!(" after message {sequence} of {key}"));
    format!(
        "the records{} were deleted before they were read: read on to continue with the oldest stored one",
        after.unwrap_or_default()
    )
}

impl<H: Host> Reader<H> {
    /// Makes the new part of a gap ready.
    pub(super) fn give_gap(&mut self, gap: &Head) {
        let Some(extent) = gap.extent() else { return };
        let given = Extent { first: self.streams.first_new(&extent), ..extent };
        self.head = Head { meta: FeedMeta { sequence: given.first, ..gap.meta }, ..*gap };

        if given.flags & FeedMeta::FLAG_NOT_HELD != 0 {
            let count = if self.is_pruned(&given) { 0 } else { (given.last - given.first).saturating_add(1) };
            self.not_held = self.not_held.saturating_add(count);
            // The next reader could not find such a gap in the store.
            self.streams.keeps_anchor |= self.streams.anchor().is_some();
        }
        self.streams.pass(&given);
    }

    /// Whether retention had deleted a gap's messages before the reader began. It keeps a repair longer than the time that it fills.
    fn is_pruned(&self, gap: &Extent) -> bool {
        let key = self.key(gap.stream);
        let is_above_fill =
            self.store.sequences(&key).is_some_and(|(lowest, highest)| lowest < gap.first && gap.last < highest);
        let has_lost_some = self.has_lost_records || self.store.all().any(|records| records.lost(&key).is_some());
        let is_before_others = self.first_stored(&key).is_none_or(|first| gap.last < first);
        !self.is_selective && !has_lost_some && self.store.deleted() > 0 && is_above_fill && is_before_others
    }

    /// The capture time at which a reader begins with this sequence, if the store has it.
    pub(super) fn time_of(&mut self, sequence: u64) -> Option<i64> {
        let key = self.key(self.begun_stream?);

        // A live capture's fill is later than the messages after it. The reader meets an error again when it reads.
        let own_ns = self.message_ns(&key, sequence).ok()?;
        let later = self.find(&key, sequence, u64::MAX).ok()?;
        let next_ns = later.filter(|(first, ..)| *first >= sequence || own_ns.is_none()).map(|(_, ns, ..)| ns);
        own_ns.into_iter().chain(next_ns).min()
    }

    /// Notes damage at the reader's place in a part.
    pub(super) fn note_damage(&mut self, index: usize, damage: &Damage, now_ns: i64) -> Result<(), HistoryError> {
        self.has_lost_records = true;

        // Nothing is missing, but one of two copies is wrong, or in the wrong run.
        if damage.is_of_second_copies() {
            self.note_loss(self.store.path.clone(), damage.to_string());
            return Ok(());
        }

        // The ring may still have the messages.
        self.copy_all(now_ns)?;
        let part = &mut self.store.parts[index];
        // Of several damaged files in a row, the first one has the lost sequences of all.
        part.is_in_damage |= !damage.lost.is_empty();
        let (mut is_placed, mut is_named) = (part.is_in_damage && !Cause::ImportNotEnded.explains(damage), false);
        for lost in &damage.lost {
            if let Some(key) = ring_key(&lost.stream).filter(|key| self.is_ours(key)) {
                is_named = true;
                is_placed &= self.note_lost(&key, lost, now_ns)?;
            }
        }
        // A lost file can also have had streams that its neighbours do not show.
        if !is_named && !damage.lost.is_empty() && damage.offset == 0 && !Cause::LostOnThisHost.explains(damage) {
            let open: Vec<(String, u64)> = self.streams.open().map(|(key, next)| (key.into(), next)).collect();
            is_placed &= self.store.keys().any(|key| self.is_ours(key))
                && open.iter().all(|(key, next)| self.continues(key, *next));
        }
        if !is_placed {
            self.note_loss(self.store.path.clone(), format!("records are missing: {damage}"));
        }
        Ok(())
    }

    /// Whether a later record of the stream will show which of the messages from `next` on are missing.
    fn continues(&mut self, key: &str, next: u64) -> bool {
        self.store.sequences(key).is_some_and(|(_, highest)| highest >= next)
            || self.live.has_stream(self.streams.index_of(key))
    }

    /// Notes the lost sequences of one stream. Returns false if no gap can show the loss.
    fn note_lost(&mut self, key: &str, lost: &LostSequences, now_ns: i64) -> Result<bool, HistoryError> {
        let stream = self.streams.index_of(key);
        let next = self.streams.next(stream);
        // 0 stands for an unknown beginning.
        let first = next.map_or_else(|| self.lowest_unread(key, lost.first.max(1)), Ok)?;
        if let Some(last) = lost.last.filter(|last| *last < first) {
            // Either the reader has passed these messages, or they are late fills or doubled.
            return Ok(self.streams.is_below_floor(stream, last));
        }
        if let Some(last) = lost.last
            && self.is_in_recorded_gap(key, first.max(lost.first), last)?
        {
            return Ok(false);
        }
        let end = lost.last.map_or(first, |last| last.saturating_add(1));
        let highest = self.store.sequences(key).map(|(_, highest)| highest);
        let is_stored = highest >= Some(end);
        // Only a message above its beginning can show a loss without a known end.
        if lost.last.is_none() && highest < Some(first.max(lost.first)) && !self.live.has_stream(stream) {
            return Ok(false);
        }
        // The damage of an emptied part comes first. The stream must not pass the messages that other parts still have.
        if self.has_parts() && self.has_unread_before(key, next, lost.first)? {
            return Ok(is_stored);
        }
        // A position can omit an ended stream. If its gap waited for its next message, the next reader would not see it.
        if next.is_none() || self.streams.has_ended(stream) {
            // In a common order the gap comes at once. A later run can still bring a beginning of the stream.
            let in_ring = self.live.with_sequence().find(|extent| extent.stream == stream);
            let last = lost.last.into_iter().chain(in_ring.map(|extent| extent.first.saturating_sub(1))).min();
            if let Some(last) = last.filter(|last| *last >= first && !self.has_parts()) {
                self.queue_gap(stream, first, last);
                return Ok(true);
            }
            self.streams.begin_at(key, first);
        }
        // In a common order, the stream's oldest copy shows the gap when its turn comes.
        let is_shown = is_stored || (!self.has_parts() && self.live.has_stream(stream));
        if let Some(last) = lost.last.filter(|_| !is_shown) {
            self.rescue(stream, (first, last), i64::MAX, now_ns)?;
            self.queue_gap(stream, first, last);
        }
        Ok(true)
    }

    /// The number at which a stream begins whose first record is lost. Late fills below it are stored behind the damage.
    fn lowest_unread(&mut self, key: &str, first_lost: u64) -> Result<u64, StoreError> {
        let mut lowest = first_lost;
        for records in self.store.all_mut() {
            let Some((stream, _)) = records.stream(key).filter(|(_, info)| info.late_fills > 0) else { continue };
            let offset = records.next_arrival();
            records.find(Select::Sequence { stream, first: 0, last: first_lost - 1 }, |found| {
                if is_late(&found.header) && found.arrival >= offset && found.header.capture_ns >= self.since_ns {
                    lowest = lowest.min(found.header.sequence);
                }
                None::<()>
            })?;
        }
        Ok(lowest)
    }

    /// Whether the next message of a stream in some part is below `end`.
    fn has_unread_before(&mut self, key: &str, next: Option<u64>, end: u64) -> Result<bool, HistoryError> {
        for records in self.store.all_mut() {
            let (Some((stream, _)), offset) = (records.stream(key), records.next_arrival()) else { continue };
            let select = match next {
                Some(first) if first >= end => break,
                Some(first) => Select::Sequence { stream, first, last: end - 1 },
                None => Select::Time { from: self.from_ns.unwrap_or(i64::MIN), to: i64::MAX, stream: Some(stream) },
            };
            let is_before = records.find(select, |found| {
                let is_message = found.header.kind == RecordKind::Message && !is_late(&found.header);
                is_message.then_some(found.arrival >= offset && found.header.sequence < end)
            })?;
            if is_before == Some(true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a gap record covers these sequences. A start behind a lost end writes one, and it looks like a gap of the feed.
    fn is_in_recorded_gap(&mut self, key: &str, first: u64, last: u64) -> Result<bool, HistoryError> {
        let gaps = self.store.find(key, (last, last), |_, found| {
            (found.header.kind == RecordKind::Gap && found.header.sequence <= first).then_some(())
        })?;
        Ok(!gaps.is_empty())
    }

    /// Makes a gap ready that no record shows. It gets the last known time.
    fn queue_gap(&mut self, stream: usize, first: u64, last: u64) {
        let known_ns = self.streams.anchor().map(|(.., capture_ns)| capture_ns).or(self.from_ns);
        let capture_ns = known_ns.or_else(|| Some(self.stored_times()?.0)).unwrap_or(0);
        let meta = FeedMeta { stream_index: stream as u32, capture_ns, ..FeedMeta::default() };
        self.ready.push_back((Head::not_held(meta, first, last), Vec::new()));
    }

    /// Notes an error if retention has deleted records since the reader of a position began at the oldest one.
    pub(super) fn note_deleted_since(&mut self, position: &Position) {
        if position.deleted.is_some_and(|before| before < self.store.deleted()) {
            self.note_loss(self.store.path.clone(), deleted_text(&self.streams));
        }
    }

    /// Retention has deleted the reader's place in a part. Notes an error, unless the stored sequences show what is missing.
    /// `was_unread`: the reader knows that the part had more records.
    #[cold]
    pub(super) fn note_deleted(&mut self, index: usize, was_unread: bool) {
        self.has_lost_records = true;
        let part = &self.store.parts[index];
        let is_empty = part.segments().next().is_none();
        let is_own = |key| is_empty || part.records.as_ref().is_some_and(|records| records.stream(key).is_some());
        let lowest = |key| self.first_stored(key);
        let (mut open, ended) = (Vec::from_iter(self.streams.open()), self.streams.ended(false));
        if open.is_empty() && self.has_parts() {
            // A stop ends all streams, and the next start continues them.
            open.extend(ended.iter().map(|stream| (stream.key.as_str(), stream.next)));
            open.retain(|&(key, next)| self.store.sequences(key).is_some_and(|(_, highest)| highest >= next));
        }
        let has_gap = open.iter().any(|&(key, next)| is_own(key) && lowest(key).is_some_and(|lowest| lowest > next));
        let continues = open.iter().any(|&(key, _)| is_own(key)) && open.iter().all(|&(key, _)| lowest(key).is_some());
        // An empty part shows nothing of the streams that it had.
        if !has_gap && (!continues || (is_empty && was_unread)) {
            self.note_loss(part.path.clone(), deleted_text(&self.streams));
        }
    }
}
