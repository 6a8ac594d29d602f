//! Merges the results of a store's parts by their capture times.

use super::tournament::Tournament;
use super::{Answer, Part};
use crate::{RecordKind, StoreError};

/// The parts by the times of their next results.
#[derive(Default)]
pub(super) struct Merge {
    times: Tournament,
    /// The parts whose next result can have changed.
    changed: Vec<usize>,
}

impl Merge {
    pub fn new(parts: usize) -> Merge {
        Merge { times: Tournament::new(parts), changed: (0..parts).rev().collect() }
    }
}

impl Answer {
    /// The records of the earliest part come before those of all others, until this capture time.
    pub(super) fn alone_until_ns(&self, part: usize) -> i64 {
        match self.merge.times.second() {
            _ if self.filters_frames() || self.merge.times.winner() != Some(part) => i64::MIN,
            Some((other, time_ns)) => (time_ns as i64).saturating_add(i64::from(part < other)),
            None => i64::MAX,
        }
    }

    /// Whether [`Answer::earliest`] must choose the raw frames of a channel.
    #[inline(always)]
    pub(super) fn filters_frames(&self) -> bool {
        self.stream_times.as_ref().is_some_and(|times| times.frames.is_some())
    }

    /// The part with the next result. Damage comes as soon as its part reaches it.
    ///
    /// Until the next call, the caller may change only that part.
    pub(super) fn earliest(&mut self) -> Result<Option<usize>, StoreError> {
        let frames = self.stream_times.as_ref().and_then(|times| times.frames.as_ref());
        while let Some(&index) = self.merge.changed.last() {
            let part = &mut self.parts[index];
            while let Some(search) = &mut part.search
                && search.fill(&mut part.reader)?
            {
                let is_left_out = match search.records().first() {
                    Some(record) => frames.is_some_and(|frames| {
                        record.header.kind != RecordKind::Raw || !frames.has(search.body(record))
                    }),
                    None if search.next_damage().is_some_and(|damage| damage.records == Some(0)) => true,
                    None => return Ok(Some(index)),
                };
                if !is_left_out {
                    break;
                }
                self.harmless.extend(search.take(1).err().map(|damage| *damage));
            }

            self.merge.times.set(index, part.next_ns().map(i128::from));
            self.merge.changed.pop();
        }

        let Some(mut index) = self.merge.times.winner() else { return Ok(None) };
        if self.parts[index].waits_for(&self.parts) {
            index = self.earliest_ready().unwrap_or(index);
        }
        self.merge.changed.push(index);
        Ok(Some(index))
    }

    /// The earliest part that waits for no other one. Imports in a wrong order can leave none.
    #[cold]
    fn earliest_ready(&self) -> Option<usize> {
        let ready = self.parts.iter().enumerate().filter(|(_, part)| !part.waits_for(&self.parts));
        ready.filter_map(|(place, part)| Some((part.position()?.1, place))).min().map(|(_, place)| place)
    }
}

impl Part {
    /// The capture time of its next record, if that is in memory.
    #[inline]
    pub(super) fn next_ns(&self) -> Option<i64> {
        Some(self.search.as_ref()?.records().first()?.header.capture_ns)
    }

    /// The segment and the capture time of its next record.
    fn position(&self) -> Option<(usize, i64)> {
        Some((self.search.as_ref()?.segment, self.next_ns()?))
    }

    /// Whether another part still has messages that come before its next record.
    #[inline]
    fn waits_for(&self, parts: &[Part]) -> bool {
        let is_unread = |(&part, &last): (&usize, &usize)| parts[part].position().is_some_and(|(at, _)| at <= last);
        let earlier = self.search.as_ref().and_then(|search| self.predecessors.get(search.segment));
        earlier.is_some_and(|earlier| earlier.iter().any(is_unread))
    }
}
