//! How far a replay has come in a stream. Its ring gets a gap for each number that the store should have, and cannot give.

use std::collections::HashMap;

use crate::store::Answer;
use crate::store::coverage::Cause;

#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// After its last played message or gap.
    pub next: Option<u64>,
    /// Around the numbers that the verdict or damage has named as lost.
    lost: Option<(u64, u64)>,
    /// The first number that is missing before its first record.
    start: Option<u64>,
    pub has_ended: bool,
}

impl Progress {
    /// Each stream of an answer, with the losses at the edges of its selection. Their gap record lies outside it, or does not exist.
    pub fn of_streams(answer: &Answer, by_key: &HashMap<&str, usize>) -> Vec<Progress> {
        let mut all = vec![Progress::default(); answer.streams().len()];
        for start in answer.missing_starts() {
            by_key.get(start.stream.as_str()).into_iter().for_each(|&stream| all[stream].lose(start.first, start.last));
        }

        for loss in answer.losses() {
            let Some(&stream) = loss.stream.as_deref().and_then(|key| by_key.get(key)) else { continue };
            let end = answer.streams()[stream].sequences.and_then(|(_, highest)| highest.checked_add(1));
            let numbers = match loss.cause {
                Cause::EndMissing => end.zip(end),
                Cause::LostOnAllSides | Cause::NotRunning => loss.first.zip(loss.last),
                _ => None,
            };
            numbers.into_iter().for_each(|numbers| all[stream].widen(numbers));
        }
        all
    }

    /// Notes lost numbers. 0 stands for an unknown beginning. If their end is unknown, at least the next one is lost.
    pub fn lose(&mut self, first: u64, last: Option<u64>) {
        let first = first.max(1);
        self.start.get_or_insert(first);
        self.widen((first, last.unwrap_or(first.max(self.next.unwrap_or(0)))));
    }

    fn widen(&mut self, (first, last): (u64, u64)) {
        self.lost = Some(self.lost.map_or((first, last), |lost| (lost.0.min(first), lost.1.max(last))));
    }

    /// The missing numbers before a record. A selection `is_by_time` can leave out single messages, so only a named loss counts there.
    pub fn missing_before(&self, sequence: u64, is_by_time: bool) -> Option<(u64, u64)> {
        let first = self.next.or(self.start).filter(|first| *first < sequence)?;
        let is_named = self.lost.is_some_and(|lost| lost.0 < sequence && first <= lost.1);
        (is_named || !is_by_time).then_some((first, sequence - 1))
    }

    /// The missing numbers after its last record.
    pub fn missing_rest(&self) -> Option<(u64, u64)> {
        self.lost.map(|(first, last)| (self.next.unwrap_or(first), last))
    }
}
