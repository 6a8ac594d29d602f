//! Turns what the store cannot give into gaps, or into an error if no sequence is known. Puts late fills in the place of their gap.

use super::{Head, SingleReader};
use crate::history::fills::Fill;
use crate::history::streams::Streams;
use crate::history::{HistoryError, published, ring_key};
use crate::store::scan::{Damage, LostSequences};
use crate::wire::feed_record::{FeedMeta, FeedRecord};

impl Head {
    /// A gap for messages that neither the ring nor the store has. `meta` gives its stream and its time.
    pub fn not_held(meta: FeedMeta, first: u64, last: u64) -> Head {
        let (kind, flags, send_ns) = (FeedRecord::Gap as u8, FeedMeta::FLAG_NOT_HELD, FeedMeta::NO_SEND_TIME);
        let meta = FeedMeta { kind, flags, sequence: first, send_ns, ..meta };
        Head { ring_sequence: 0, meta, record: Some(FeedRecord::Gap), gap_last: Some(last) }
    }
}

/// The part of a gap that begins at `first`: the late `fill`, or the messages before it. The body of a fill goes into `body`.
///
/// Also returns the number of its messages that count as not held. Those of the stream in `before_store` below its sequence do not.
pub(in crate::history) fn gap_part(
    gap: &Head,
    first: u64,
    fill: Option<&Fill>,
    before_store: Option<(usize, u64)>,
    body: &mut Vec<u8>,
) -> (Head, u64) {
    let stream_index = gap.meta.stream_index;
    if let Some(fill) = fill.filter(|fill| fill.header.sequence == first)
        && let Some((meta, record)) = published(&fill.header, fill.stamp_source, fill.clock_epoch)
    {
        body.clone_from(&fill.body);
        let meta = FeedMeta { stream_index, ..meta };
        return (Head { ring_sequence: 0, meta, record: Some(record), gap_last: None }, 0);
    }
    let last = fill.map_or(gap.gap_last.unwrap_or(gap.meta.sequence), |fill| fill.header.sequence.saturating_sub(1));
    let is_before = before_store.is_some_and(|(stream, lowest)| stream == stream_index as usize && last < lowest);
    let counts = gap.meta.flags & FeedMeta::FLAG_NOT_HELD != 0 && !is_before;
    let head = Head { meta: FeedMeta { sequence: first, ..gap.meta }, gap_last: Some(last), ..*gap };
    (head, if counts { last.saturating_sub(first).saturating_add(1) } else { 0 })
}

/// The text for records that retention has deleted before they were read.
pub(in crate::history) fn deleted_text(streams: &Streams) -> String {
    let place = streams.anchor().map(|(key, sequence, _)| format!(" after message {sequence} of {key}"));
    format!(
        "the records{} were deleted before they were read: read on to continue with the oldest stored one",
        place.unwrap_or_default()
    )
}

impl SingleReader {
    /// Makes the next part of a gap ready: a late fill, or the messages before the next one. Returns whether no part remains.
    pub(super) fn give_gap(&mut self, gap: &Head) -> Result<bool, HistoryError> {
        let Some(place) = gap.place() else { return Ok(true) };
        let (first, key) = (self.streams.first_new(&place), self.streams.key(place.stream).unwrap_or_default());
        let fill = self.store.first_fill(key, first, place.last)?;
        let not_held;
        (self.head, not_held) = gap_part(gap, first, fill, self.before_store, &mut self.body);
        self.not_held = self.not_held.saturating_add(not_held);
        let given = self.head.place().unwrap_or(place);
        self.streams.pass(&given);
        Ok(given.last >= place.last)
    }

    /// Notes damage at the reader's place in the store.
    pub(super) fn note_damage(&mut self, damage: &Damage) -> Result<(), HistoryError> {
        // The ring may still have the messages.
        self.copy_all()?;
        // Of several damaged files in a row, the first one has the lost sequences of all.
        self.is_in_damage |= !damage.lost.is_empty();
        let (mut is_placed, mut is_named) = (self.is_in_damage, false);
        for lost in &damage.lost {
            if let Some(key) = ring_key(&lost.stream).filter(|key| self.is_ours(key)) {
                (self.before_store, is_named) = (None, true);
                is_placed &= self.note_lost(&key, lost);
            }
        }
        // A lost file can also have had streams that its neighbours do not show.
        if !is_named && !damage.lost.is_empty() && damage.offset == 0 {
            is_placed &= self.continues_after_damage();
        }
        if !is_placed {
            self.loss = Some(HistoryError::loss(self.store.reader().path(), format!("records are missing: {damage}")));
        }
        Ok(())
    }

    /// Whether a selected stream is known, and the store or the ring has a later message of each open one.
    fn continues_after_damage(&self) -> bool {
        let is_in_ring = |key| self.copied_places().any(|place| self.streams.key(place.stream) == Some(key));
        let is_stored = |key, next| self.store.sequences(key).is_some_and(|(_, highest)| highest >= next);
        self.store.keys().any(|key| self.is_ours(key))
            && self.streams.open().all(|(key, next)| is_stored(key, next) || is_in_ring(key))
    }

    /// Notes the lost sequences of one stream. Returns false if no gap can show the loss.
    fn note_lost(&mut self, key: &str, lost: &LostSequences) -> bool {
        let stream = self.streams.place(key);
        let next = self.streams.next(stream);
        // 0 stands for an unknown beginning.
        let first = next.unwrap_or(lost.first.max(1));
        if let Some(last) = lost.last.filter(|last| *last < first) {
            // Either the reader began after these messages, or they are late fills or doubled.
            return self.streams.is_below_floor(stream, last);
        }
        let end = lost.last.map_or(first, |last| last.saturating_add(1));
        if next.is_some() && self.store.sequences(key).is_some_and(|(_, highest)| highest >= end) {
            // The next record of the stream shows exactly which messages are missing.
            return true;
        }
        let in_ring = self.copied_places().find(|place| place.stream == stream);
        let before_ring = in_ring.map(|place| place.first.saturating_sub(1));
        let Some(last) = lost.last.into_iter().chain(before_ring).min() else { return false };
        if last >= first {
            let known_ns = self.streams.anchor().map(|(.., capture_ns)| capture_ns).or(self.begin_ns);
            let capture_ns = known_ns.or_else(|| Some(self.store.reader().times()?.0)).unwrap_or(0);
            let meta = FeedMeta { stream_index: stream as u32, capture_ns, ..FeedMeta::default() };
            self.gaps.push_back(Head::not_held(meta, first, last));
        }
        true
    }

    /// Retention has deleted the reader's place. Notes an error, unless the stored sequences show what is missing.
    pub(super) fn note_deleted(&mut self) {
        self.before_store = None;
        let lowest = |key| self.store.sequences(key).map(|(lowest, _)| lowest);
        let open: Vec<(Option<u64>, u64)> = self.streams.open().map(|(key, next)| (lowest(key), next)).collect();
        let has_gap = open.iter().any(|(lowest, next)| lowest.is_some_and(|lowest| lowest > *next));
        let continues = !open.is_empty() && open.iter().all(|(lowest, _)| lowest.is_some());
        if has_gap || continues {
            return;
        }
        self.loss = Some(HistoryError::loss(self.store.reader().path(), deleted_text(&self.streams)));
    }
}
