//! How far a replay has come in a stream. Its ring gets a gap for each number that the store should have, and cannot give.

use std::collections::HashMap;

use sluice_store::Answer;
use sluice_store::coverage::Cause;
use sluice_store::streams::number_set::NumberSet;

#[derive(Clone, Default)]
pub(super) struct Progress {
    /// After its last played message or gap.
    pub next: Option<u64>,
    /// The numbers that the verdict or damage has named as lost.
    pub lost: NumberSet,
    /// The first number that is missing before its first record.
    start: Option<u64>,
    pub has_ended: bool,
}

impl Progress {
    /// Each stream of an answer, with the losses of its selection. At an edge, their gap record can lie outside it, or not exist.
    pub fn of_streams(answer: &Answer, by_key: &HashMap<&str, usize>) -> Vec<Progress> {
        let mut all = vec![Progress::default(); answer.streams().len()];
        for start in answer.missing_starts() {
            by_key.get(start.stream.as_str()).into_iter().for_each(|&stream| all[stream].lose(start.first, start.last));
        }

        for loss in answer.losses() {
            let Some(&stream) = loss.stream.as_deref().and_then(|key| by_key.get(key)) else { continue };
            let end = answer.streams()[stream].sequences.and_then(|(_, highest)| highest.checked_add(1));
            let numbers = if loss.cause == Cause::EndMissing { end.zip(end) } else { loss.first.zip(loss.last) };
            numbers.into_iter().for_each(|numbers| all[stream].lost.add(numbers));
        }
        all
    }

    /// Notes lost numbers. 0 stands for an unknown beginning. If their end is unknown, at least the next one is lost.
    pub fn lose(&mut self, first: u64, last: Option<u64>) {
        let first = first.max(1);
        self.start.get_or_insert(first);
        self.lost.add((first, last.unwrap_or(first.max(self.next.unwrap_or(0))).max(first)));
    }

    /// The numbers between its last record and this one.
    #[inline]
    pub fn skipped_before(&self, sequence: u64) -> Option<(u64, u64)> {
        self.next.or(self.start).filter(|first| *first < sequence).map(|first| (first, sequence - 1))
    }
}
