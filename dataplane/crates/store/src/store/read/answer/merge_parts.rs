//! Merges the results of a store's parts by their capture times.

use super::{Answer, Part};
use crate::store::StoreError;
use crate::store::read::query::Next;

impl Answer {
    /// The next result, and the index of its part.
    #[inline(always)]
    pub(super) fn take_next(&mut self) -> Result<Option<(usize, Next)>, StoreError> {
        // The only part needs no comparison, so its record is not written to memory and read again.
        while let [Part { next: None, search: Some(search), reader, .. }] = &mut self.parts[..] {
            match search.next(reader)? {
                Some(Next::Damage(damage)) if damage.records == Some(0) => self.harmless.push(*damage),
                next => return Ok(next.map(|next| (0, next))),
            }
        }
        Ok(self.earliest()?.and_then(|part| Some((part, self.parts[part].next.take()?))))
    }

    /// The part with the next result. Damage comes as soon as its part reaches it.
    pub(super) fn earliest(&mut self) -> Result<Option<usize>, StoreError> {
        let mut earliest: Option<(usize, i64)> = None;
        for (place, part) in self.parts.iter_mut().enumerate() {
            while let (None, Some(search)) = (&part.next, &mut part.search) {
                match search.next(&mut part.reader)? {
                    Some(Next::Damage(damage)) if damage.records == Some(0) => self.harmless.push(*damage),
                    None => break,
                    next => part.next = next,
                }
            }
            let time = match &part.next {
                Some(Next::Record(record)) => part.filled_until_ns.unwrap_or(record.header.capture_ns),
                Some(Next::Damage(_)) => return Ok(Some(place)),
                None => continue,
            };
            earliest = earliest.filter(|(_, known)| *known <= time).or(Some((place, time)));
        }
        let Some((place, _)) = earliest else { return Ok(None) };
        Ok(Some(if self.parts[place].waits_for(&self.parts) { self.earliest_ready().unwrap_or(place) } else { place }))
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
