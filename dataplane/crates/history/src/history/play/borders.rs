//! Plays the late fills at the borders of a selection. Their gap's record can lie outside it, or damage can have taken that record.

use super::{Player, made_up};
use crate::history::HistoryError;
use crate::store::{Answer, RecordKind};

/// The sequences of a stream that are still to be played.
#[derive(Clone, Copy)]
pub(super) struct Unplayed {
    /// `None` before the stream's first record, unless the selection names it.
    pub first: Option<u64>,
    /// Lower sequences were sent before the selected time, also if they came within it.
    pub begin: Option<u64>,
    /// The first sequence that is not selected, if a gap can reach it.
    pub end: Option<u64>,
}

impl Unplayed {
    pub fn pass(&mut self, last: u64) {
        self.first = self.first.max(Some(last.saturating_add(1)));
    }

    /// Whether a late fill is played at the end of the selection, at the latest.
    pub fn awaits(&self, sequence: u64) -> bool {
        self.first <= Some(sequence) && Some(sequence) < self.end
    }
}

/// A stream that has late fills.
#[derive(Clone, Copy)]
pub(super) struct Filled<'a> {
    pub stream: usize,
    /// In the ring, and in the store.
    pub key: &'a str,
    pub stored_key: &'a str,
}

impl Player<'_> {
    /// Turns the selected times of a stream into sequences. Plays the rest of a gap that was recorded before them.
    pub(super) fn begin_by_time(&mut self, answer: &Answer, filled: Filled<'_>) -> Result<(), HistoryError> {
        let (from_ns, to_ns) = answer.selected_times_of(filled.stored_key);
        if from_ns > to_ns {
            return Ok(());
        }

        let begin = self.fills.border(filled.stored_key, from_ns)?;
        let end = self.fills.border(filled.stored_key, to_ns.saturating_add(1))?.filter(|end| end.is_among_fills);
        let late_end = answer.last_late_message(filled.stored_key).map_or(0, |last| last.saturating_add(1));
        let end = end.map(|end| end.next.max(late_end));
        let first = begin.map(|begin| begin.next);
        self.unplayed[filled.stream] = Unplayed { first, begin: first, end };

        match begin.filter(|begin| begin.gap_ns < Some(from_ns) && !answer.moves_fill(filled.stream, begin.next)) {
            Some(begin) => self.fill_until(filled, begin.fills_end),
            None => Ok(()),
        }
    }

    /// Plays the late fills below `end` with which a selection by number begins or ends.
    pub(super) fn fill_edge(&mut self, filled: Filled<'_>, end: u64) -> Result<(), HistoryError> {
        let Some(first) = self.unplayed[filled.stream].first.filter(|first| *first < end) else { return Ok(()) };
        let Some((lowest, fill)) = self.fills.lowest(filled.stored_key, first, end - 1)?.pop_first() else {
            return Ok(());
        };

        // The numbers before the stream's first played message can be those of another run.
        let has_begun = self.tally.has_given(filled.stream);
        let first = if has_begun { first } else { lowest };
        let gap = made_up(RecordKind::Gap, filled.stream, first, fill.header.capture_ns);
        self.fill_gap(&gap, filled.key, filled.stored_key, (first, end - 1))
    }

    /// Plays the selected late fills below `end` that no gap record has brought.
    pub(super) fn fill_until(&mut self, filled: Filled<'_>, end: u64) -> Result<(), HistoryError> {
        let unplayed = self.unplayed[filled.stream];
        let (first, end) = (unplayed.first.unwrap_or(0), end.min(unplayed.end.unwrap_or(end)));
        if first >= end {
            return Ok(());
        }

        let Some((lowest, fill)) = self.fills.lowest(filled.stored_key, first, end - 1)?.pop_first() else {
            return Ok(());
        };
        let first = unplayed.first.unwrap_or(lowest);
        let gap = made_up(RecordKind::Gap, filled.stream, first, fill.header.capture_ns);
        self.fill_gap(&gap, filled.key, filled.stored_key, (first, end - 1))
    }
}
