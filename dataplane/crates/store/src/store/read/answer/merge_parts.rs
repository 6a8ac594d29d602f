//! Merges the results of a store's parts by their capture times.

use super::tournament::Tournament;
use super::{Answer, Part};
use crate::store::read::query::Next;
use crate::store::{RecordKind, StoreError};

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
    /// The next result, and the index of its part.
    #[inline(always)]
    pub(super) fn take_next(&mut self) -> Result<Option<(usize, Next)>, StoreError> {
        // The only part needs no comparison, so its record is not written to memory and read again.
        while !self.filters_frames()
            && let [Part { next: None, search: Some(search), reader, .. }] = &mut self.parts[..]
        {
            match search.next(reader)? {
                Some(Next::Damage(damage)) if damage.records == Some(0) => self.harmless.push(*damage),
                next => return Ok(next.map(|next| (0, next))),
            }
        }
        Ok(self.earliest()?.and_then(|part| Some((part, self.parts[part].next.take()?))))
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
            while let (None, Some(search)) = (&part.next, &mut part.search) {
                match search.next(&mut part.reader)? {
                    Some(Next::Damage(damage)) if damage.records == Some(0) => self.harmless.push(*damage),
                    Some(Next::Record(record))
                        if frames.is_some_and(|frames| {
                            record.header.kind != RecordKind::Raw || !frames.has(search.body(&record))
                        }) => {}
                    None => break,
                    next => part.next = next,
                }
            }

            let time_ns = match &part.next {
                Some(Next::Record(record)) => Some(record.header.capture_ns),
                Some(Next::Damage(_)) => return Ok(Some(index)),
                None => None,
            };
            self.merge.times.set(index, time_ns.map(i128::from));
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
    /// The segment and the capture time of its next record.
    fn position(&self) -> Option<(usize, i64)> {
        let (Some(search), Some(Next::Record(record))) = (&self.search, &self.next) else { return None };
        Some((search.segment, record.header.capture_ns))
    }

    /// Whether another part still has messages that come before its next record.
    #[inline]
    fn waits_for(&self, parts: &[Part]) -> bool {
        let is_unread = |(&part, &last): (&usize, &usize)| parts[part].position().is_some_and(|(at, _)| at <= last);
        let earlier = self.search.as_ref().and_then(|search| self.predecessors.get(search.segment));
        earlier.is_some_and(|earlier| earlier.iter().any(is_unread))
    }
}
