//! Finds the messages that a store should have and cannot give, so that a replay has a gap in their place.

use std::collections::HashMap;

use crate::store::Answer;
use crate::store::coverage::Cause;
use crate::wire::tri::{RecordHeader, RecordKind};

/// The losses at the edges of a selection. Their gap record lies outside it, or does not exist.
pub(super) struct Edges {
    /// A stream, with the first and the last missing number.
    pub starts: Vec<(usize, u64, u64)>,
    /// For each stream, its last gap.
    pub last_gaps: Vec<Option<(u64, u64)>>,
    /// For each stream that lacks its end mark, the number after its last message.
    pub missing_ends: Vec<Option<u64>>,
}

impl Edges {
    pub(super) fn of(answer: &Answer, by_key: &HashMap<&str, usize>) -> Edges {
        let starts = answer.missing_starts().iter();
        let starts = starts.filter_map(|lost| Some((*by_key.get(lost.stream.as_str())?, lost.first, lost.last?)));

        let mut last_gaps = vec![None; answer.streams().len()];
        let mut missing_ends = vec![None; answer.streams().len()];
        for loss in answer.losses() {
            let Some(&stream) = loss.stream.as_deref().and_then(|key| by_key.get(key)) else { continue };
            match loss.cause {
                Cause::EndMissing => {
                    missing_ends[stream] = answer.streams()[stream].sequences.and_then(|(_, last)| last.checked_add(1));
                }
                Cause::LostOnAllSides | Cause::NotRunning => {
                    last_gaps[stream] = last_gaps[stream].max(loss.first.zip(loss.last));
                }
                _ => {}
            }
        }
        Edges { starts: starts.collect(), last_gaps, missing_ends }
    }
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The next sequence, if it is known.
    next: Option<u64>,
    /// The sequence of its first message or gap.
    first: Option<u64>,
    has_ended: bool,
    /// Damage came after its last record, and may reach this sequence.
    lost_to: Option<u64>,
}

/// The progress of each stream in a replay.
pub(super) struct Holes {
    streams: Vec<Progress>,
    /// The selected sequences.
    range: (u64, u64),
    /// A selection by time can leave out single messages, because their capture times are not exactly in order.
    is_by_time: bool,
    /// Damage came whose streams are unknown.
    has_unknown: bool,
}

impl Holes {
    pub(super) fn new(streams: usize, range: (u64, u64), is_by_time: bool) -> Holes {
        Holes { streams: vec![Progress::default(); streams], range, is_by_time, has_unknown: false }
    }

    /// Notes the lost sequences of a stream.
    pub(super) fn lose(&mut self, stream: usize, first: u64, last: Option<u64>) {
        let progress = &mut self.streams[stream];
        // 0 stands for an unknown beginning.
        let next = *progress.next.get_or_insert(first.max(1).max(self.range.0));
        progress.lost_to = progress.lost_to.max(Some(last.unwrap_or(next.max(first))));
    }

    /// The stream ends here. If its end mark is `missing` at this number, that becomes a gap of one message.
    pub(super) fn lose_end(&mut self, stream: usize, missing: Option<u64>) {
        if let Some(next) = missing.filter(|&next| self.streams[stream].next == Some(next)) {
            self.lose(stream, next, Some(next));
        }
    }

    /// After the last record: notes a loss that no record has shown.
    pub(super) fn lose_last(&mut self, stream: usize, loss: Option<(u64, u64)>) {
        let Progress { next, lost_to, .. } = &mut self.streams[stream];
        let Some((first, last)) = loss.filter(|&(_, last)| *next <= Some(last)) else { return };
        if lost_to.is_none() {
            *next = (*next).max(Some(first));
        }
        self.lose(stream, first, Some(last));
    }

    /// Notes damage that may concern every stream.
    pub(super) fn lose_unknown(&mut self) {
        self.has_unknown = true;
        for progress in self.streams.iter_mut().filter(|progress| !progress.has_ended) {
            progress.lost_to = progress.lost_to.max(progress.next);
        }
    }

    /// Whether the stream has passed this sequence, and has not ended.
    pub(super) fn is_open_beyond(&self, stream: usize, sequence: u64) -> bool {
        !self.streams[stream].has_ended && Some(sequence) < self.streams[stream].next
    }

    /// Whether the replay has passed these sequences in order, so it has played each one or a gap for it.
    pub(super) fn has_passed(&self, stream: usize, (first, last): (u64, u64)) -> bool {
        let progress = self.streams[stream];
        !self.is_by_time && progress.first.is_some_and(|own| own <= first) && Some(last) < progress.next
    }

    /// Passes a record that is no late fill. Returns the missing sequences before it.
    pub(super) fn pass(&mut self, stream: usize, header: &RecordHeader, body: &[u8]) -> Option<(u64, u64)> {
        match header.kind {
            RecordKind::Message | RecordKind::Gap => {}
            RecordKind::StreamEnd => {
                self.streams[stream].has_ended = true;
                return self.rest(stream);
            }
            RecordKind::StreamBegin if self.has_unknown => {
                self.streams[stream].next.get_or_insert(header.sequence.max(self.range.0));
                return None;
            }
            _ => return None,
        }
        let Progress { next, first: begun, lost_to, .. } = self.streams[stream];
        let is_after_damage = lost_to.is_some() || (next.is_none() && self.has_unknown);
        let first = next.or(is_after_damage.then_some(self.range.0.max(1)));
        let after = header.sequence_last(body).saturating_add(1);
        self.streams[stream] = Progress {
            next: next.max(Some(after)),
            first: begun.or(Some(header.sequence)),
            has_ended: false,
            lost_to: None,
        };
        let first = first.filter(|first| *first < header.sequence && (is_after_damage || !self.is_by_time))?;
        Some((first, header.sequence - 1))
    }

    /// The missing sequences at the end of a stream. If their number is unknown, this is only the next one.
    pub(super) fn rest(&mut self, stream: usize) -> Option<(u64, u64)> {
        let progress = &mut self.streams[stream];
        let (first, last) = (progress.next?, progress.lost_to.take()?.min(self.range.1));
        progress.next = Some(first.max(last.saturating_add(1)));
        (first <= last).then_some((first, last))
    }
}
